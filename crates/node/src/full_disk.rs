//! What a member does when its disk has no room for the log. It should not lead, but the cluster needs a
//! leader, and every election costs each member a part of its reserve. So:
//!
//! - A member without room answers heartbeats with the lowest priority.
//! - A leader without room transfers leadership to a voter with a higher priority, which therefore has room.
//!   If all are full, the leader stays.
//! - When its reserve is nearly used up, a leader transfers to any voter, once. A member that is configured
//!   with the lowest priority may have room, and its answers do not show that.
//! - A member whose reserve is nearly used up takes no commands, neither from clients nor from the leader. It
//!   still takes other entries, such as a new leader's no-op: no linearizable read is served before that
//!   no-op is committed.
//! - A follower that has room again says so, since the leader pauses ever longer between snapshots that fail.
//! - A member that uses its reserve limits the entries on their way to the disk, so that they cannot overrun it.

use std::collections::BTreeSet;

use quorate_base::{Backoff, Index, NodeId};
use quorate_marks::reached;
use quorate_raft::{Body, Message, Priority, Raft, RoleKind};

use crate::entry;
use crate::event::{Nanos, Reason, Space, StreamId};
use crate::message::{PeerMessage, SnapshotOutcome};
use crate::outbox::Outbox;

/// The first and the longest pause between two attempts to transfer leadership, in election timeouts.
const PAUSES: (Nanos, Nanos) = (2, 128);

/// A member without room takes no commands while this many bytes are not durable yet. The driver reports
/// [`Space::Out`] only after a write, and the last reserve is no larger than what a leader may have in flight.
const MAX_UNWRITTEN: u64 = 4 << 20;

/// An acknowledgement for this stream says that its sender has room again. No transfer has the number.
pub(crate) const ROOM_AGAIN: StreamId = 0;

/// The state of this node's disk, and what it knows of the others'.
#[derive(Debug)]
pub(crate) struct FullDisk {
    space: Space,
    /// Peers with a connection.
    connected: BTreeSet<NodeId>,
    /// Peers that last answered with more than the lowest priority, so they have room. Noted only while this
    /// member has none.
    with_room: BTreeSet<NodeId>,
    /// The pauses between attempts to transfer leadership. They grow, since a leader takes no proposals during one.
    backoff: Backoff<Nanos>,
    next_attempt: Nanos,
    /// With its reserve used up, this node has tried to transfer leadership to any voter.
    tried_any: bool,
    /// The commit index at which a snapshot last found no room.
    snapshot_failed_at: Option<Index>,
    /// The most bytes that a transfer has staged since the last complete one.
    most_staged: u64,
}

impl FullDisk {
    pub(crate) fn new(election: Nanos) -> FullDisk {
        FullDisk {
            space: Space::Ok,
            connected: BTreeSet::new(),
            with_room: BTreeSet::new(),
            backoff: Backoff::new(PAUSES.0 * election, PAUSES.1 * election),
            next_attempt: 0,
            tried_any: false,
            snapshot_failed_at: None,
            most_staged: 0,
        }
    }

    /// The room for the log has changed.
    pub(crate) fn set(&mut self, space: Space) {
        self.space = space;
        self.tried_any &= space == Space::Out;
        if space == Space::Ok {
            self.backoff.reset();
            self.next_attempt = 0;
            self.with_room.clear();
        }
    }

    /// Whether the disk has room for the log.
    pub(crate) fn has_room(&self) -> bool {
        self.space == Space::Ok
    }

    /// Whether this node refuses commands.
    pub(crate) fn is_out(&self) -> bool {
        self.space == Space::Out
    }

    /// Whether this node refuses commands, permanently or until its writes have completed.
    pub(crate) fn refuses_commands(&self, raft: &Raft) -> bool {
        let unwritten = || {
            let (log, last) = (raft.log(), raft.log().last_index());
            log.bytes_between(raft.durable().clamp(log.base().last.index, last), last)
        };
        !self.has_room() && (self.is_out() || unwritten() > MAX_UNWRITTEN)
    }

    /// Asks the leader to repeat a snapshot that found no room, if there is room now.
    pub(crate) fn ask_for_snapshot(&self, raft: &Raft, out: &mut Outbox) {
        if let Some(leader) = raft.leader()
            && self.has_room()
            && self.blocks_snapshot(raft)
            && leader != raft.id()
        {
            let (stream, len, outcome) = (ROOM_AGAIN, 0, SnapshotOutcome::More);
            out.send(leader, PeerMessage::SnapshotAck { stream, len, outcome });
        }
    }

    pub(crate) fn snapshot_failed(&mut self, raft: &Raft) {
        self.snapshot_failed_at = Some(raft.commit());
    }

    /// A transfer that gets further than those that have failed shows that there is more space now.
    pub(crate) fn snapshot_staged(&mut self, len: u64, is_finished: bool) {
        if len > self.most_staged {
            (self.most_staged, self.snapshot_failed_at) = (len, None);
        }
        if is_finished {
            self.most_staged = 0;
        }
    }

    /// A repair has received its snapshot. That does not advance the commit index.
    pub(crate) fn snapshot_fitted(&mut self) {
        self.snapshot_failed_at = None;
    }

    /// Whether a snapshot has found no room, and this node has made no progress since.
    pub(crate) fn blocks_snapshot(&self, raft: &Raft) -> bool {
        self.snapshot_failed_at == Some(raft.commit())
    }

    pub(crate) fn link_up(&mut self, peer: NodeId) {
        self.connected.insert(peer);
    }

    pub(crate) fn link_down(&mut self, peer: NodeId) {
        self.connected.remove(&peer);
    }

    /// Filters a peer's message for a member without room, before the node sees it. Returns what the node may
    /// take. The leader sends the rest again.
    pub(crate) fn receive(
        &mut self,
        from: NodeId,
        message: PeerMessage,
        refuses_commands: bool,
        out: &mut Outbox,
    ) -> Option<PeerMessage> {
        if let PeerMessage::Raft(Message {
            body: Body::HeartbeatResponse { priority, .. },
            ..
        }) = &message
        {
            match priority {
                Priority::Low => self.with_room.remove(&from),
                Priority::Normal | Priority::High => self.with_room.insert(from),
            };
        }
        if !refuses_commands {
            return Some(message);
        }
        match message {
            PeerMessage::Forward { request, .. } => {
                reached!("node.full.refuses_forwarded");
                let why = Reason::Busy;
                out.send(from, PeerMessage::Refuse { request, why });
                None
            }
            other => without_commands(other),
        }
    }

    /// Gives an outgoing heartbeat response the priority of a member without room.
    pub(crate) fn set_priority(&self, message: &mut Message) {
        if self.space != Space::Ok
            && let Body::HeartbeatResponse { priority, .. } = &mut message.body
        {
            *priority = Priority::Low;
        }
    }

    /// Whether this leader should transfer leadership now, and to whom. `Some(None)` means any voter.
    pub(crate) fn transfer_target(&mut self, now: Nanos, raft: &Raft) -> Option<Option<NodeId>> {
        if raft.role() != RoleKind::Leader {
            return None;
        }
        let connected_voters = raft
            .peers()
            .filter(|(id, _)| raft.config().voters.contains(id) && self.connected.contains(id));
        let connected_voters: Vec<_> = connected_voters.map(|(id, peer)| (id, peer.matched)).collect();
        let with_room = connected_voters
            .iter()
            .filter(|(id, _)| self.with_room.contains(id));
        match with_room.max_by_key(|(_, matched)| matched) {
            Some((successor, _)) if now >= self.next_attempt => {
                reached!("node.full.hands_over");
                self.next_attempt = now + self.backoff.advance();
                Some(Some(*successor))
            }
            None if self.is_out() && !connected_voters.is_empty() && !self.tried_any => {
                reached!("node.full.hands_over_to_any");
                self.tried_any = true;
                Some(None)
            }
            _ => None,
        }
    }
}

/// Cuts a leader's entries before the first command, for a member without room.
pub(crate) fn without_commands(mut message: PeerMessage) -> Option<PeerMessage> {
    if let PeerMessage::Append { entries, .. } = &mut message {
        let all = entries.len();
        let taken = entries.iter().take_while(|body| !entry::is_command(body)).count();
        entries.truncate(taken);
        reached!("node.full.takes_no_command", taken < all);
        // An answer would make the leader send the entries again at once.
        if taken == 0 && all > 0 {
            return None;
        }
    }
    Some(message)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_base::{Index, LogId, Term};

    use super::*;
    use crate::message::RequestId;

    fn answer(priority: Priority) -> Message {
        let body = Body::HeartbeatResponse {
            round: 1,
            verified: Index(5),
            matched: Index(5),
            priority,
        };
        let term = Term(1);
        Message { term, body }
    }

    /// Without this, a leader would transfer leadership to a full member because of its configured priority.
    #[test]
    fn a_full_member_of_any_priority_answers_with_the_lowest() {
        let mut full = FullDisk::new(100);
        let high = answer(Priority::High);
        let sent = |full: &FullDisk| {
            let mut message = high.clone();
            full.set_priority(&mut message);
            message
        };
        assert_eq!(sent(&full), high);
        for space in [Space::Low, Space::Out] {
            full.set(space);
            assert_eq!(sent(&full), answer(Priority::Low));
        }
    }

    #[test]
    fn without_room_a_member_takes_only_entries_before_the_first_command() {
        let at = |index| LogId::new(2, index);
        let append = |entries: &[Bytes]| PeerMessage::Append {
            term: Term(2),
            prev: at(6),
            entries: entries.to_vec(),
            commit: at(6).index,
        };
        let noop = entry::encode_noop(at(7));
        let command = |index| entry::encode_command(at(index), RequestId::default(), b"put");
        let mut full = FullDisk::new(100);
        let mut taken = |space, entries: &[Bytes]| {
            full.set(space);
            full.receive(NodeId(2), append(entries), full.is_out(), &mut Outbox::default())
        };
        let both = [noop.clone(), command(8)];
        assert_eq!(taken(Space::Low, &both), Some(append(&both)));
        assert_eq!(taken(Space::Out, &[]), Some(append(&[])));
        assert_eq!(taken(Space::Out, &both), Some(append(&both[..1])));
        assert_eq!(taken(Space::Out, &[command(7), entry::encode_noop(at(8))]), None);
    }

    #[test]
    fn a_shortage_ends_when_a_transfer_gets_further() {
        let mut full = FullDisk::new(100);
        for _ in 0..2 {
            full.snapshot_staged(20, false);
            full.snapshot_failed_at = Some(Index(1));
            for (len, lasts) in [(10, true), (20, true), (30, false)] {
                full.snapshot_staged(len, false);
                assert_eq!(full.snapshot_failed_at.is_some(), lasts, "{len}");
            }
            full.snapshot_staged(40, true);
        }
    }

    #[test]
    fn a_forwarded_command_is_refused_without_room() {
        let mut full = FullDisk::new(100);
        full.set(Space::Out);
        let request = RequestId::default();
        let forward = PeerMessage::Forward {
            term: Term(2),
            request,
            command: Bytes::from_static(b"put"),
        };
        let mut out = Outbox::default();
        assert_eq!(full.receive(NodeId(2), forward, true, &mut out), None);
        let why = Reason::Busy;
        assert_eq!(
            out.effects.send,
            [(NodeId(2), PeerMessage::Refuse { request, why })]
        );
    }
}
