//! Moves leadership away from a state machine that has stopped applying entries.
//!
//! A long command stalls the machines of all members, and another leader would be no better. So a member whose
//! machine is stalled reports a low priority in its heartbeat responses, and a stalled leader hands over only
//! to a voter that reports a normal one. This needs no new message.

use std::collections::BTreeMap;

use quorate_base::{NodeId, Term};
use quorate_marks::reached;
use quorate_raft::{Body, Message, Priority, Raft, RoleKind};

use crate::event::Nanos;

// All in election timeouts.
/// A follower reports a low priority after its machine has been stalled for this long.
const REPORT: Nanos = 1;
/// A leader hands over after its machine has been stalled for this long.
const GIVE_UP: Nanos = 15;
/// The successor must have been healthy for this long, because members finish a long command at slightly
/// different times. This is also the pause after a failed attempt.
const HEALTHY: Nanos = 3;
/// The health of a voter that always reports a low priority is unknown. It takes over after this long.
const GIVE_UP_TO_ANY: Nanos = 60;

/// See the module.
#[derive(Debug)]
pub(crate) struct StalledMachine {
    election: Nanos,
    /// Since when the machine has had entries and has completed none.
    since: Option<Nanos>,
    /// The term in which `peers` was collected.
    term: Term,
    /// Whether each peer reports a low priority, and since when that has not changed.
    peers: BTreeMap<NodeId, (bool, Nanos)>,
    retry_at: Nanos,
}

impl StalledMachine {
    pub(crate) fn new(election: Nanos) -> StalledMachine {
        StalledMachine {
            election,
            since: None,
            term: Term::default(),
            peers: BTreeMap::new(),
            retry_at: 0,
        }
    }

    /// The machine has applied entries.
    pub(crate) fn progressed(&mut self) {
        self.since = None;
    }

    /// Notes whether the machine has entries to apply.
    pub(crate) fn update(&mut self, now: Nanos, has_entries: bool) {
        self.since = has_entries.then(|| self.since.unwrap_or(now));
    }

    fn has_lasted(&self, now: Nanos, since: Nanos, timeouts: Nanos) -> bool {
        now - since >= self.election.saturating_mul(timeouts)
    }

    /// Lowers the priority in a heartbeat response while the machine is stalled.
    pub(crate) fn set_priority(&self, now: Nanos, message: &mut Message) {
        if let Body::HeartbeatResponse { priority, .. } = &mut message.body
            && self
                .since
                .is_some_and(|since| self.has_lasted(now, since, REPORT))
        {
            reached!("node.machine.reports_stall");
            *priority = Priority::Low;
        }
    }

    /// Takes note of a peer's message. Returns whether this node should transfer leadership to that peer.
    pub(crate) fn yields_to(&mut self, now: Nanos, raft: &Raft, from: NodeId, message: &Message) -> bool {
        let Body::HeartbeatResponse { priority, .. } = message.body else {
            return false;
        };
        if raft.role() != RoleKind::Leader || message.term != raft.term() {
            return false;
        }
        if std::mem::replace(&mut self.term, message.term) != message.term {
            self.peers.clear();
        }
        let is_low = priority == Priority::Low;
        let peer = self.peers.entry(from).or_insert((is_low, now));
        if peer.0 != is_low {
            *peer = (is_low, now);
        }
        let (Some(stalled), (_, unchanged)) = (self.since, *peer) else {
            return false;
        };
        let is_better = if is_low {
            unchanged <= stalled && self.has_lasted(now, stalled, GIVE_UP_TO_ANY)
        } else {
            self.has_lasted(now, stalled, GIVE_UP) && self.has_lasted(now, unchanged, HEALTHY)
        };
        let can_hand_over = now >= self.retry_at && !raft.is_handing_over();
        if !(is_better && can_hand_over && raft.config().voters.contains(&from)) {
            return false;
        }
        reached!("node.machine.leader_yields");
        self.retry_at = now.saturating_add(self.election.saturating_mul(HEALTHY));
        true
    }
}
