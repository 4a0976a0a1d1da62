//! The record of what was committed and who led ([`Record`]), and the invariants of the whole cluster that
//! need it. The record is part of every state. Invariants that follow from the states of two nodes alone,
//! such as Log Matching, are checked without it, since a longer record would keep equal states apart.

use quorate_base::{Index, LogId, NodeId, Term};
use quorate_raft::{Membership, RoleKind};
use quorate_testkit::raft::{Record, acknowledged, check_match};

use crate::node::{Event, Node};
use crate::parcel::Parcel;
use crate::witness::Version;

/// The record, and the last numbers used.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Ghost {
    /// The committed entries, the leaders, and the open reads.
    pub record: Record,
    /// The number of the last command.
    pub proposed: u8,
    /// The number of the last read.
    pub asked: u8,
    /// The current versions of the witness's records, if the model has them.
    pub witnesses: Vec<Version>,
}

impl Ghost {
    /// The record of a new cluster with this configuration.
    pub fn founded(config: Membership) -> Ghost {
        Ghost {
            witnesses: config.witness().map(|_| Version::initial()).unwrap_or_default(),
            record: Record::founded(config),
            ..Ghost::default()
        }
    }

    /// A client sends a read to a node.
    pub fn read_begun(&mut self, node: NodeId, token: u8) {
        self.record.read_begun(node, u64::from(token));
        self.asked = token;
    }

    /// Records an event of `node`. `nodes` are all nodes as they are after the stimulus.
    pub fn note(&mut self, nodes: &[&Node], node: &Node, event: &Event) {
        let (id, record) = (node.id(), &mut self.record);
        match event {
            Event::Leads(term) => record.leads(&node.raft, *term),
            Event::Commits(from, to, by) => {
                for index in from.0 + 1..=to.0 {
                    record.commits(&node.raft, &node.bodies, Index(index), *by);
                }
            }
            Event::Drops(gone) => gone
                .iter()
                .for_each(|(at, payload)| record.dropped(id, *at, *payload)),
            Event::Machine(machine) => {
                assert!(
                    machine.applied <= record.len(),
                    "n{id} has applied what is not committed (S9)"
                );
                record.machine(id, *machine);
            }
            Event::Answers(token, index) => record.read_answered(id, u64::from(*token), *index),
            Event::Crashes => record.crashed(id),
            Event::Swaps(next) => {
                if let Some(current) = self.witnesses.iter_mut().find(|current| next.follows(current)) {
                    *current = next.clone();
                }
            }
            Event::Sent(parcel, held) => check_sent(nodes, parcel, held.map(|held| held.term)),
            Event::Reconfigures(at, was) => record.check_change(&node.raft, *at, was),
        }
    }

    /// Every quorum of every active configuration has a member whose disk holds all of C (S5).
    pub fn check_quorums_hold_c(&self, nodes: &[&Node]) {
        let holds = |id: NodeId, last: LogId| {
            let mut nodes = nodes.iter();
            nodes.any(|node| node.id() == id && node.image.holds(last))
        };
        self.record
            .check_quorums_hold_c(nodes.iter().map(|node| &node.raft), holds);
    }

    /// Checks that what leaders believe about followers is true (S7). That concerns the matches that have
    /// `risen` at `node`. If the disk of `node` has changed, it also concerns what others believe about
    /// `node`.
    pub fn check_matches(&self, nodes: &[&Node], node: &Node, risen: &[(NodeId, Index)], disk_changed: bool) {
        for (id, matched) in risen {
            if let Some(follower) = nodes.iter().find(|other| other.id() == *id) {
                self.check_believed(node, follower, *matched);
            }
        }
        if disk_changed {
            for leader in nodes.iter().filter(|other| other.id() != node.id()) {
                let believed = leader.raft.peers().find(|(id, _)| *id == node.id());
                if let Some((_, peer)) = believed {
                    self.check_believed(leader, node, peer.matched);
                }
            }
        }
    }

    /// Checks that a leader's log and a follower's disk agree up to `matched` (S7). A deposed leader may be
    /// wrong about followers of a later term.
    fn check_believed(&self, leader: &Node, follower: &Node, matched: Index) {
        let (log, image) = (leader.raft.log(), &follower.image);
        let (at, id) = (leader.id(), follower.id());
        assert!(
            matched <= log.last_index(),
            "n{at} believes n{id} to hold {matched}, its own log ends at {} (S7)",
            log.last_index()
        );
        if matched == Index::ZERO || image.hard.term > leader.raft.term() {
            return;
        }
        // Compacted entries are committed, so the record has their terms.
        let in_c = || self.record.at(matched).map(|c| c.id.term);
        let known = |term: Option<Term>, base: Index| term.or_else(|| in_c().filter(|_| base > matched));
        let held = known(image.term_at(matched), image.base.last.index);
        let leads = known(log.term_at(matched), log.base().last.index);
        assert!(
            held.is_some() && held == leads,
            "n{at} believes n{id} to hold {matched} as it does, in term {leads:?}, but its disk has term {held:?} there (S7)"
        );
    }
}

/// Checks that an acknowledged entry is the one in the leader's log (S7). `held` is the term of the entry on
/// the follower's disk.
fn check_sent(nodes: &[&Node], parcel: &Parcel, held: Option<Term>) {
    let Some((term, upto)) = parcel
        .body()
        .and_then(|(term, body)| Some((term, acknowledged(body)?)))
    else {
        return;
    };
    let leads = |node: &&&Node| {
        node.id() == parcel.to && node.raft.role() == RoleKind::Leader && node.raft.term() == term
    };
    if let Some(leader) = nodes.iter().find(leads) {
        check_match(&leader.raft, parcel.from, upto, held);
    }
}

/// Log Matching (S2): if two logs have the same entry, they are the same up to there.
pub(crate) fn check_matching(a: &Node, b: &Node) {
    let (left, right) = (a.raft.log(), b.raft.log());
    let first = left.first().max(right.first()).0;
    let last = left.last_index().min(right.last_index()).0;
    let same = |i: &u64| left.term_at(Index(*i)) == right.term_at(Index(*i));
    let Some(agree) = (first..=last).rev().find(same) else {
        return;
    };
    for i in first..=agree {
        let at = Index(i);
        assert!(
            same(&i) && a.bodies.get(&at) == b.bodies.get(&at),
            "n{} and n{} agree at {agree} and differ at {at} (S2)",
            a.id(),
            b.id()
        );
    }
}
