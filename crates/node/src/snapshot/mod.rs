//! Snapshot transfers (§5.3). [`outgoing`] sends the state machine to followers that are too far behind,
//! [`incoming`] stages what a leader sends, and [`staging`] is the file for that. The core decides who needs
//! a snapshot, and whether a staged one is installed.
//!
//! The leader opens a view of its state machine and sends
//! [`SnapshotBegin`](crate::PeerMessage::SnapshotBegin). The follower answers how much of this transfer it
//! has staged durably, at first nothing. The leader sends the pieces from there on, with a window of
//! unacknowledged ones. The last piece is empty and marked. All transfers take turns and share a [`budget`]
//! of bytes per second. When everything is staged and synced, the follower's core logs the install. Once that
//! is durable, the follower answers `Done`.
//!
//! A view can be read only once, from the beginning. So the leader keeps the pieces that are not
//! acknowledged, and a follower acknowledges only what is durable. A transfer therefore continues after a
//! broken link: the leader sends `SnapshotBegin` again and goes on from the answer. It also continues after a
//! restart of the follower, which first reads what it had staged (`Checking`). A restart of the leader ends
//! its transfers. One that fails begins again after a pause, which doubles as long as no transfer gets
//! further than before.

use bytes::Bytes;
use quorate_base::{NodeId, Term};

use crate::event::StreamId;

pub(crate) mod budget;
pub(crate) mod incoming;
pub(crate) mod outgoing;
pub mod staging;

/// The term of the transfers that a [repair](crate::repair) pulls from any voter. No leader has it.
pub(crate) const REPAIR_TERM: Term = Term::ZERO;

/// The sender of the transfer that a staging file describes, and its number there. `None` if the description
/// cannot be read.
pub fn transfer_in(about: Bytes) -> Option<(NodeId, StreamId)> {
    let id = incoming::Identity::decode(about).ok()?;
    Some((id.from, id.stream))
}
