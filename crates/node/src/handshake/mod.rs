//! The first words on a connection between two members: who speaks to whom, in which cluster, in which
//! protocol, and what the dialler's data directory looks like. This module has only the bytes, and the rules
//! that need no memory of earlier greetings. [`known_peers`](crate::known_peers) remembers peers; the driver
//! owns the connection.
//!
//! The dialler sends a [`Hello`], the listener an [`Answer`]. Later versions must keep how both begin, so
//! that members of different releases can at least refuse each other with a reason.
//!
//! A node that is no member yet sends an *inquiry* ([`Hello::inquiry`]). It is told the membership, and the
//! connection ends.

mod answer;
mod certificate;
mod founding;
mod gathering;
mod hello;
mod refusal;
mod stranger;

pub use answer::{ANSWER_HEAD, Answer, Verdict, Welcome, answer_len};
pub use certificate::Certificate;
pub(crate) use founding::mix;
pub use founding::{Founding, Served};
pub use gathering::Gathering;
pub use hello::{HELLO_LEN, Hello, MAGIC, MAX_NONCES, NodeInfo};
pub use refusal::{Local, Older, Refusal, UPGRADE_PATH};
pub use stranger::Stranger;

/// The protocol version that this program speaks.
pub const PROTOCOL: u32 = 2;

/// The feature level of this program. Level 2 brought membership changes, level 3 users and roles, level 4
/// ZooKeeper's sessions and nodes, level 5 the formats and commands of version 0.2.0, level 6 those of 0.3.0, such as
/// [histories](crate::history), level 7 format 2 of the witness's record and snapshots by pages, and level 8
/// anonymous ZooKeeper writes that are checked when they are applied.
pub const FEATURE_LEVEL: u32 = 8;

/// The feature level of 0.4.0, the oldest release that may run in a cluster with this one. A greeting with a lower level
/// does not prove an older release, since a program can be configured to claim less than it supports.
pub const OLDEST_RELEASE_LEVEL: u32 = 7;

/// The highest feature level that a cluster reaches without finalizing its upgrade.
pub const AUTOMATIC_LEVEL: u32 = 4;
