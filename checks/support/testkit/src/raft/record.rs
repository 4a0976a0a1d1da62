//! A record that no node has: everything that was ever committed (C), and who led. With it come the
//! invariants of the whole cluster that need it (S1, S3 to S5, S7, S11 to S14). This file counts majorities
//! itself, so that it also checks the core's counting. The invariants of one node are in
//! `quorate_raft::invariants`.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::{Index, LogId, NodeId, Term};
use quorate_raft::{Membership, Names, Raft};

use super::image::{Bodies, Machine, Payload, digest};

/// A committed entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Committed {
    /// Its term and index.
    pub id: LogId,
    /// Its payload.
    pub payload: Payload,
    /// The term of the leader that committed it.
    pub by: Term,
    /// The state machine's digest after it.
    digest: u64,
}

/// The record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Record {
    /// C: everything ever committed. It never becomes shorter.
    pub committed: Vec<Committed>,
    /// The initial configuration, then those in C.
    configs: Vec<(LogId, Membership)>,
    /// Who led in each term.
    leaders: BTreeMap<Term, NodeId>,
    /// The length of C when each open read began, by node and number.
    reads: BTreeMap<(NodeId, u64), Index>,
}

/// Whether `holds` is true for more than half of the members, or there are none.
fn majority(of: &BTreeSet<NodeId>, holds: impl Fn(NodeId) -> bool) -> bool {
    of.is_empty() || 2 * of.iter().filter(|id| holds(**id)).count() > of.len()
}

/// Whether the nodes for which `holds` is true are a quorum. Both majorities are counted apart.
pub fn can_decide(config: &Membership, holds: impl Fn(NodeId) -> bool) -> bool {
    !config.voters.is_empty() && majority(&config.voters, &holds) && majority(&config.outgoing, &holds)
}

/// Whether every quorum of one configuration shares a member with every quorum of the other.
fn quorums_intersect(a: &Membership, b: &Membership) -> bool {
    let all: Vec<NodeId> = a.members().union(&b.members()).copied().collect();
    (0..1_u32 << all.len()).all(|set| {
        let inside = |id| set >> all.iter().position(|one| *one == id).expect("listed") & 1 == 1;
        !can_decide(a, inside) || !can_decide(b, |id| !inside(id))
    })
}

/// Checks an acknowledgement (S7). `from` has acknowledged the log of its term's leader up to `upto`, where
/// its disk has an entry of the term `held`. The leader must have the same one.
pub fn check_match(leader: &Raft, from: NodeId, upto: Index, held: Option<Term>) {
    let log = leader.log();
    assert!(
        upto <= log.last_index(),
        "n{from} acknowledges {upto}, its leader's log ends at {} (S7)",
        log.last_index()
    );
    if let (Some(held), Some(leads)) = (held, log.term_at(upto)) {
        assert_eq!(
            held, leads,
            "n{from} acknowledges {upto}, which it holds in another term (S7)"
        );
    }
}

impl Record {
    /// The record of a new cluster with this configuration.
    pub fn founded(config: Membership) -> Record {
        Record {
            configs: vec![(LogId::ZERO, config)],
            ..Record::default()
        }
    }

    /// The length of C.
    pub fn len(&self) -> Index {
        Index(self.committed.len() as u64)
    }

    /// Whether nothing was ever committed.
    pub fn is_empty(&self) -> bool {
        self.committed.is_empty()
    }

    /// The entry of C at `index`.
    pub fn at(&self, index: Index) -> Option<&Committed> {
        self.committed.get((index.0 as usize).checked_sub(1)?)
    }

    /// The last configuration of C, and its term and index.
    ///
    /// # Panics
    /// If there is none yet, and the cluster was not [`founded`](Record::founded) with one.
    pub fn last_config(&self) -> (LogId, &Membership) {
        let last = self.configs.last();
        last.map(|(at, config)| (*at, config)).expect("a configuration")
    }

    /// The configuration in force at `index` of C, if it is known.
    fn config_at(&self, index: Index) -> Option<&Membership> {
        let earlier = self.configs.iter().rev().find(|(at, _)| at.index <= index);
        earlier.map(|(_, config)| config)
    }

    /// Gives all nodes new ids. The membership must stay equal.
    pub fn rename(&mut self, names: Names) {
        let mut configs = self.configs.iter();
        assert!(
            configs.all(|(_, config)| config.is_unchanged_by(names)),
            "the new names change a configuration"
        );
        self.leaders.values_mut().for_each(|id| *id = names(*id));
        let reads = std::mem::take(&mut self.reads).into_iter();
        self.reads = reads
            .map(|((at, token), begun)| ((names(at), token), begun))
            .collect();
    }

    /// A client sends a read to a node.
    pub fn read_begun(&mut self, node: NodeId, token: u64) {
        self.reads.insert((node, token), self.len());
    }

    /// A node has answered a read. If it may be served, it is so at `index` (S13).
    pub fn read_answered(&mut self, node: NodeId, token: u64, index: Option<Index>) {
        let begun = self
            .reads
            .remove(&(node, token))
            .unwrap_or_else(|| panic!("read {token} at n{node} was answered twice or never asked (S13)"));
        if let Some(index) = index {
            assert!(
                index >= begun,
                "read {token} at n{node} is stale: index {index}, but {begun} was committed before it came (S13)"
            );
        }
    }

    /// The node of each open read.
    pub fn open_reads(&self) -> impl Iterator<Item = NodeId> {
        self.reads.keys().map(|(at, _)| *at)
    }

    /// A node has crashed, so its reads get no answer.
    pub fn crashed(&mut self, node: NodeId) {
        self.reads.retain(|(at, _), _| *at != node);
    }

    /// A node becomes leader. A term has at most one leader (S1), and it has everything that was committed
    /// before (S4).
    pub fn leads(&mut self, raft: &Raft, term: Term) {
        let (id, log) = (raft.id(), raft.log());
        let known = *self.leaders.entry(term).or_insert(id);
        assert_eq!(known, id, "two leaders in term {term} (S1)");
        for c in self.committed.iter().filter(|c| c.by < term) {
            let covered = c.id.index <= log.base().last.index;
            assert!(
                covered || log.contains(c.id),
                "n{id} leads term {term} without {}, committed in term {} (S4)",
                c.id,
                c.by
            );
        }
    }

    /// A node commits `index`: State Machine Safety (S3). The leader of the term `by` is the first to commit
    /// an entry.
    pub fn commits(&mut self, raft: &Raft, bodies: &Bodies, index: Index, by: Option<Term>) {
        let (node, log) = (raft.id(), raft.log());
        let id = log.id_at(index).expect("committed entries are in the log");
        let body = bodies.get(&index).filter(|body| body.0 == id.term);
        let payload = body
            .unwrap_or_else(|| panic!("n{node} has no payload for {id}"))
            .1;
        if let Some(c) = self.at(index) {
            assert_eq!(
                (c.id, c.payload),
                (id, payload),
                "n{node} commits something else at {index} (S3)"
            );
            return;
        }
        let by = by.unwrap_or_else(|| panic!("n{node} commits {id} before any leader (S3)"));
        let before = self.committed.last().map_or(0, |c| c.digest);
        let digest = digest(before, id, payload);
        self.committed.push(Committed {
            id,
            payload,
            by,
            digest,
        });
        self.configs
            .extend(log.config_entry(index).map(|config| (id, config.clone())));
    }

    /// A node's disk has dropped an entry. It must not be in C, otherwise a quorum could lose it (S5).
    pub fn dropped(&self, node: NodeId, id: LogId, payload: Payload) {
        let lost = self
            .at(id.index)
            .is_some_and(|c| c.id == id && c.payload == payload);
        assert!(!lost, "n{node} lost the committed entry {id} (S5)");
    }

    /// A node's state machine has applied an entry or was replaced (S12, S14).
    pub fn machine(&self, node: NodeId, machine: Machine) {
        let expected = self.at(machine.applied).map_or(0, |c| c.digest);
        assert_eq!(
            machine.digest, expected,
            "n{node}'s state at {} is not C's (S14)",
            machine.applied
        );
    }

    /// Checks that a node's log starts after an entry of C (S12).
    pub fn check_base(&self, raft: &Raft) {
        let base = raft.log().base().last;
        if let Some(c) = self.at(base.index) {
            let id = raft.id();
            assert_eq!(
                c.id, base,
                "n{id}'s log starts after something that is not in C (S12)"
            );
        }
    }

    /// Checks a change of the membership (S11). The leader has appended a configuration that follows `was`,
    /// at index `at`. `was` must be committed, the leader must have committed an entry of its own term, and
    /// quorums of the two configurations must intersect.
    pub fn check_change(&self, raft: &Raft, at: Index, was: &Membership) {
        let id = raft.id();
        assert!(
            self.committed.iter().any(|c| c.id.term == raft.term()),
            "n{id} changes the membership before an entry of its own term is committed (S11)"
        );
        // A deposed leader may be behind C, but never ahead.
        assert!(
            at <= self.len() && self.config_at(at) == Some(was),
            "n{id} starts from what is committed (S11)"
        );
        assert!(
            quorums_intersect(was, raft.config()),
            "quorums of {was:?} and {:?} could decide apart (S11)",
            raft.config()
        );
    }

    /// Checks that the latest configuration in log or snapshot is in force, that at most one is uncommitted
    /// (S11), and that the snapshot has the one of C (S12).
    pub fn check_latest(&self, raft: &Raft) {
        let (id, log) = (raft.id(), raft.log());
        let entries = (log.first().0..=log.last_index().0).map(Index);
        let configs: Vec<Index> = entries.filter(|at| log.config_entry(*at).is_some()).collect();
        let latest = configs.last().and_then(|at| log.config_entry(*at));
        assert_eq!(
            log.config(),
            latest.unwrap_or(&log.base().config),
            "n{id}'s configuration is the latest in its log (S11)"
        );
        let open = configs
            .iter()
            .filter(|at| self.at(**at).map(|c| c.id) != log.id_at(**at));
        assert!(
            open.count() <= 1,
            "n{id} has two uncommitted configurations (S11)"
        );
        let base = log.base();
        // A new node starts with an empty configuration, since it cannot know those before the entry that
        // added it.
        if base.config != Membership::default()
            && base.last.index <= self.len()
            && let Some(config) = self.config_at(base.last.index)
        {
            assert_eq!(
                base.config, *config,
                "n{id}'s snapshot has C's configuration (S12)"
            );
        }
    }

    /// Checks that every quorum of every active configuration has a member whose disk `holds` all of C (S5).
    /// Active are the last committed one, and those in force at running nodes whose logs have that one. With
    /// an older one nobody can be elected.
    pub fn check_quorums_hold_c<'a>(
        &self,
        running: impl Iterator<Item = &'a Raft>,
        holds: impl Fn(NodeId, LogId) -> bool,
    ) {
        let (Some(last), Some((at, committed))) = (self.committed.last(), self.configs.last()) else {
            return;
        };
        let current = |raft: &&Raft| {
            let log = raft.log();
            log.base().last.index >= at.index || log.contains(*at)
        };
        let in_force = running.filter(current).map(|raft| raft.config());
        for config in std::iter::once(committed).chain(in_force) {
            assert!(
                !can_decide(config, |id| !holds(id, last.id)),
                "a quorum of {config:?} could decide without {} (S5)",
                last.id
            );
        }
    }
}
