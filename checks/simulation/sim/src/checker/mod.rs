//! The invariants of the whole cluster, checked after every step. The checker keeps a state that no node has:
//! C (everything ever committed), who led which term, who voted for whom, and what is durable on each disk.
//!
//! | invariant | where |
//! | --- | --- |
//! | S1 one leader a term; S4 a new leader has what was committed before | [`Checker::stepped`] |
//! | S2 log matching, by entry bytes and by chained hashes | [`Checker::emitted`], [`Commits::name`](commits::Commits::name) |
//! | S3 committed prefix; S9 transitions of one run; S10 | [`Checker::stepped`], with the core's own `invariants` |
//! | S5 C is durable on a quorum; S11 configurations | [`Checker::check_durable_quorum`] in `membership` |
//! | S6 nothing leaves before it is durable; S8 votes and terms | [`Checker::sent`] and [`Checker::acknowledged`] in `sending` |
//! | S7 match index | [`Checker::stepped`] |
//! | S12 snapshots and compaction; S14 state hashes; S15 revisions | `applying` |
//! | S13 reads | [`Checker::check_read`], and the reader's state in `applying` |
//! | S16 watches | `watches`, against the model |
//! | S17 leases; S18 client sessions | `leases`, `sessions` |
//! | S21 to S23 ZooKeeper's sessions | [`zookeeper`](crate::zookeeper) |
//! | S24 Consul's locks | `consul` |
//! | everything, computed again from bytes | [`Checker::scan`] in `scan` |
//! | S20 recovery | [`Checker::recovered`], [`Checker::check_image`] |
//!
//! No fault switches a check off, with one exception: S5 does not count on a disk that was found damaged
//! ([`Checker::lost`]), nor on one that may have lost data that it confirmed ([`Checker::distrust`]). The
//! invariants are stated for all other faults. An impostor, which is a member that comes back with older
//! data, starts only when every peer is certain to refuse it.

pub mod applying;
pub mod commits;
pub mod leases;
pub mod log;
mod membership;
pub mod quorum;
pub mod scan;
mod sending;
pub mod sessions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_base::{Index, LogId, NodeId, Term};
use quorate_node::entry;
use quorate_node::event::StreamId;
use quorate_raft::{Membership, Raft, RoleKind, WriteId};
use quorate_wal::Record;
use thiserror::Error;

use applying::Machines;
use commits::Commits;
use leases::Leases;
use log::{ExpectedLog, Recovered, config_in};
use sessions::Sessions;

/// A broken invariant.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{rule}: {what}")]
pub struct Violation {
    /// Its number in the table above.
    pub rule: &'static str,
    /// What happened.
    pub what: String,
}

impl Violation {
    pub(crate) fn new(rule: &'static str, what: String) -> Violation {
        Violation { rule, what }
    }

    pub(crate) fn because<T>(rule: &'static str, what: String) -> Result<T, Violation> {
        Err(Violation { rule, what })
    }
}

/// What the checker knows of one node.
#[derive(Clone, Debug, Default)]
struct Member {
    /// The log as the running node sees it: all records that it has handed out.
    volatile: ExpectedLog,
    /// The log on the disk: all records of completed appends.
    durable: ExpectedLog,
    /// Writes that the node has handed out and the log has not begun to append.
    waiting: VecDeque<(WriteId, Vec<Record>)>,
    /// Batches that the log is appending now. After a crash the disk has the first few of them, perhaps none
    /// or all.
    appending: Vec<Vec<Record>>,
    /// Its commit index at the last check; `None` before the first check of a run.
    commit: Option<Index>,
    /// Its match indexes as a leader after its last step.
    matched: BTreeMap<NodeId, Index>,
    leads: Option<Term>,
    /// It has truncated its log since the last check.
    truncated: bool,
    /// It has appended a configuration since the last check.
    reconfigured: bool,
}

/// What no node knows: the state of the whole cluster, for the checks.
#[derive(Clone, Debug)]
pub struct Checker {
    commits: Commits,
    /// The configuration of the node that was first to commit the end of C. It may be the new half of a joint
    /// configuration that this node is leaving.
    counted_by: Membership,
    leaders: BTreeMap<Term, NodeId>,
    /// Every vote in a message or in a durable hard state.
    votes: BTreeMap<(NodeId, Term), NodeId>,
    durable_votes: BTreeMap<(NodeId, Term), NodeId>,
    members: BTreeMap<NodeId, Member>,
    /// The last index of each offered snapshot, by its sender and the sender's number for it.
    transfers: BTreeMap<(NodeId, StreamId), Index>,
    /// The member that each impostor claims to be.
    aliases: BTreeMap<NodeId, NodeId>,
    /// Members with damaged disks. They never start again.
    lost: BTreeSet<NodeId>,
    /// Members whose disks may have lost data that they confirmed.
    distrusted: BTreeSet<NodeId>,
    /// What the state machines did.
    pub machines: Machines,
    /// The promises and proposals about leases.
    pub leases: Leases,
    /// The commands that were executed for client sessions.
    pub sessions: Sessions,
}

impl Checker {
    /// The state before the first event of a cluster with this configuration.
    pub fn new(config: Membership) -> Checker {
        let mut checker = Checker {
            commits: Commits::founded(config.clone()),
            counted_by: config.clone(),
            leaders: BTreeMap::new(),
            votes: BTreeMap::new(),
            durable_votes: BTreeMap::new(),
            members: BTreeMap::new(),
            machines: Machines::default(),
            leases: Leases::default(),
            sessions: Sessions::default(),
            lost: BTreeSet::new(),
            distrusted: BTreeSet::new(),
            aliases: BTreeMap::new(),
            transfers: BTreeMap::new(),
        };
        for id in config.members() {
            checker.join(id, config.clone());
        }
        checker
    }

    /// A new node has an empty disk. It starts with `config`, which is empty for a node that joins.
    pub fn join(&mut self, id: NodeId, config: Membership) {
        let log = ExpectedLog::founded(config);
        let member = Member {
            volatile: log.clone(),
            durable: log,
            ..Member::default()
        };
        self.members.insert(id, member);
    }

    /// A node is destroyed with its disk. It is no longer a member.
    pub fn destroyed(&mut self, id: NodeId) -> Result<(), Violation> {
        self.members.remove(&id);
        self.distrusted.remove(&id);
        self.check_durable_quorum()
    }

    /// A member's disk is damaged, and the node never starts again. It does not hold C any more, and never
    /// votes. S5 is not stated for this fault, so the check leaves this disk out.
    pub fn lost(&mut self, id: NodeId) -> Result<(), Violation> {
        self.members.remove(&id);
        self.distrusted.remove(&id);
        self.lost.insert(id);
        self.check_durable_quorum()
    }

    /// This member's disk may have lost data that it confirmed. S5 does not count on it until that is known.
    pub fn distrust(&mut self, id: NodeId) {
        self.distrusted.insert(id);
    }

    /// A distrusted disk turns out to be undamaged.
    pub fn trust(&mut self, id: NodeId) -> Result<(), Violation> {
        self.distrusted.remove(&id);
        self.check_durable_quorum()
    }

    /// C, and all entries.
    pub fn commits(&self) -> &Commits {
        &self.commits
    }

    /// The machine that led in `term`.
    pub fn leader_of(&self, term: Term) -> Option<NodeId> {
        self.leaders.get(&term).copied()
    }

    /// The number of terms with a leader.
    pub fn elections(&self) -> usize {
        self.leaders.len()
    }

    /// An impostor claims to be `member`. If a peer hears its votes, they count as the member's.
    pub fn alias(&mut self, machine: NodeId, member: NodeId) {
        self.aliases.insert(machine, member);
    }

    /// The durable log of a node.
    pub fn durable_log(&self, id: NodeId) -> &ExpectedLog {
        &self.members[&id].durable
    }

    /// A machine starts with a copy of another machine's disk, which has this log.
    pub fn put_back(&mut self, id: NodeId, log: ExpectedLog) {
        if let Some(vote) = log.hard.vote {
            self.durable_votes.insert((id, log.hard.term), vote);
        }
        let member = self.member(id);
        member.volatile = log.clone();
        member.durable = log;
    }

    /// The last durable entry of a node.
    pub fn last(&self, id: NodeId) -> LogId {
        self.members
            .get(&id)
            .map_or(LogId::ZERO, |member| member.durable.last())
    }

    fn member(&mut self, id: NodeId) -> &mut Member {
        self.members.get_mut(&id).expect("a member of the cluster")
    }

    /// The node hands a write to its log.
    pub fn emitted(&mut self, id: NodeId, write: WriteId, records: &[Record]) -> Result<(), Violation> {
        let member = self.members.get_mut(&id).expect("a member of the cluster");
        if member.waiting.back().is_some_and(|last| last.0 >= write) {
            return Violation::because("S9", format!("{id} numbered a write {write} after a later one"));
        }
        for record in records {
            if let Record::Truncate { after } = record {
                member.truncated |= *after < member.volatile.last().index;
            }
            if let Record::Entry { index, body } = record {
                let Some(at) = entry::id_of(body) else {
                    return Violation::because("records", format!("{id} wrote nonsense at {index}"));
                };
                self.commits.name(at, body)?;
                member.reconfigured |= config_in(body).is_some();
            }
            member.volatile.carry_out(record, &self.commits)?;
        }
        member.waiting.push_back((write, records.to_vec()));
        Ok(())
    }

    /// The node's log begins to append its oldest writes up to `last`.
    pub fn appending(&mut self, id: NodeId, last: WriteId) {
        let member = self.member(id);
        while member.waiting.front().is_some_and(|write| write.0 <= last) {
            member
                .appending
                .extend(member.waiting.pop_front().map(|write| write.1));
        }
    }

    /// The node's log reports that the current append is durable.
    pub fn appended(&mut self, id: NodeId) -> Result<(), Violation> {
        let batches = std::mem::take(&mut self.member(id).appending);
        let member = self.members.get_mut(&id).expect("a member of the cluster");
        let mut shrunk = false;
        for record in batches.iter().flatten() {
            shrunk |= matches!(record, Record::Truncate { .. });
            member.durable.carry_out(record, &self.commits)?;
            if let Record::State(_) = record {
                check_hard(id, &member.durable, &mut self.durable_votes)?;
            }
        }
        if shrunk {
            self.check_durable_quorum()
        } else {
            Ok(())
        }
    }

    /// The process has ended.
    pub fn crashed(&mut self, id: NodeId) {
        let member = self.member(id);
        member.waiting.clear();
        member.matched.clear();
        member.leads = None;
        member.commit = None;
    }

    /// The node has read `found` from its log after a restart. This must be the durable records, perhaps with
    /// the first few of the batches that were being appended (S20).
    pub fn recovered(&mut self, id: NodeId, found: &Recovered) -> Result<(), Violation> {
        let member = self.members.get_mut(&id).expect("a member of the cluster");
        let batches = std::mem::take(&mut member.appending);
        let mut candidate = member.durable.clone();
        let mut more = batches.iter();
        loop {
            candidate.follow_repair(found, &self.commits)?;
            if candidate.matches(found) {
                break;
            }
            let Some(batch) = more.next() else {
                let (expected, hard) = (member.durable.last(), member.durable.hard);
                return Violation::because("S20", describe_loss(id, found, &format!("{expected}, {hard:?}")));
            };
            for record in batch {
                candidate.carry_out(record, &self.commits)?;
            }
        }
        if candidate.hard.term < member.durable.hard.term {
            return Violation::because("S8", format!("the durable term of {id} fell"));
        }
        member.durable = candidate;
        member.volatile = member.durable.clone();
        check_hard(id, &member.durable, &mut self.durable_votes)?;
        self.check_durable_quorum()
    }

    /// Whether `found` has all durable records, perhaps with whole batches of the append that was under way.
    pub fn is_whole(&self, id: NodeId, found: &Recovered) -> bool {
        let member = &self.members[&id];
        let mut candidate = member.durable.clone();
        let mut more = member.appending.iter();
        while candidate.follow_repair(found, &self.commits).is_err() || !candidate.matches(found) {
            let Some(batch) = more.next() else { return false };
            let carried = batch
                .iter()
                .try_for_each(|record| candidate.carry_out(record, &self.commits));
            if carried.is_err() {
                return false;
            }
        }
        true
    }

    /// The node has read `found` from a disk that lost the end of its log. Fewer records than the durable
    /// ones are allowed, but no record that never was (S19).
    pub fn recovered_less(&self, id: NodeId, found: &Recovered) -> Result<(), Violation> {
        let durable = &self.members[&id].durable;
        if found.hard.unwrap_or_default().term > durable.hard.term {
            return Violation::because("S19", format!("the disk of {id} shows a term that never was"));
        }
        let start = found.mark.as_ref().map_or(Index::ZERO, |meta| meta.last.index);
        for (index, body) in (start.0 + 1..).zip(&found.entries) {
            let known = entry::id_of(body).filter(|at| at.index == Index(index));
            if known.and_then(|at| self.commits.body(at)) != Some(body) {
                return Violation::because(
                    "S19",
                    format!("the disk of {id} shows an entry {index} that never was"),
                );
            }
        }
        Ok(())
    }

    /// `found` is what a copy of the node's disk without unsynced data holds. It must be exactly the durable
    /// records (S6, S20).
    pub fn check_image(&self, id: NodeId, found: &Recovered) -> Result<(), Violation> {
        let durable = &self.members[&id].durable;
        if durable.matches(found) {
            return Ok(());
        }
        let expected = format!("{}, {:?}", durable.last(), durable.hard);
        Violation::because("S6", describe_loss(id, found, &expected))
    }

    /// Checks a running node after its effects were taken.
    pub fn stepped(&mut self, id: NodeId, after: &Raft) -> Result<(), Violation> {
        let Member { volatile, commit, .. } = &self.members[&id];
        if volatile.last() != after.last() {
            let (log, shape) = (volatile.last(), after.last());
            return Violation::because(
                "S2",
                format!("{id} wrote its log up to {log}, and believes {shape}"),
            );
        }
        if *commit != Some(after.commit()) {
            self.check_commit(id, after)?;
        }
        let config = self.members[&id].volatile.config();
        if after.config() != config {
            let believed = after.config();
            return Violation::because(
                "S11",
                format!("{id} acts on {believed:?}, the latest in its log is {config:?}"),
            );
        }
        if std::mem::take(&mut self.member(id).reconfigured) {
            self.check_configs(id, after)?;
            self.check_durable_quorum()?;
        }
        let truncated = std::mem::take(&mut self.member(id).truncated);
        match after.role() {
            RoleKind::Leader if truncated && self.members[&id].leads == Some(after.term()) => {
                Violation::because(
                    "S9",
                    format!("{id} leads and truncates its log to {}", after.last()),
                )
            }
            RoleKind::Leader => self.check_leader(id, after),
            _ => {
                let member = self.member(id);
                member.leads = None;
                member.matched.clear();
                Ok(())
            }
        }
    }

    /// The commit index has moved. The node's log must agree with C, or extend it (S3).
    fn check_commit(&mut self, id: NodeId, raft: &Raft) -> Result<(), Violation> {
        let commit = raft.commit();
        if self
            .member(id)
            .commit
            .replace(commit)
            .is_some_and(|before| before > commit)
        {
            return Violation::because("S9", format!("the commit index of {id} fell to {commit}"));
        }
        let volatile = &self.members[&id].volatile;
        let shared = commit.min(self.commits.last());
        if !volatile.holds(shared, &self.commits) {
            return Violation::because(
                "S3",
                format!("{id} commits {shared}, and holds another entry there than C"),
            );
        }
        if commit <= self.commits.last() {
            return Ok(());
        }
        for index in self.commits.last().0 + 1..=commit.0 {
            let index = Index(index);
            let (Some(term), Some(hash)) = (volatile.term_at(index), volatile.hash_at(index)) else {
                return Violation::because("S3", format!("{id} commits {index}, which it does not have"));
            };
            self.commits.push(term, hash, raft.term());
        }
        self.counted_by.clone_from(raft.config());
        self.check_durable_quorum()
    }

    /// At most one node leads a term (S1).
    fn note_leader(&mut self, id: NodeId, term: Term) -> Result<(), Violation> {
        let other = *self.leaders.entry(term).or_insert(id);
        if other != id {
            return Violation::because("S1", format!("{id} and {other} both lead term {term}"));
        }
        Ok(())
    }

    fn check_leader(&mut self, id: NodeId, raft: &Raft) -> Result<(), Violation> {
        let term = raft.term();
        self.note_leader(id, term)?;
        let member = &self.members[&id];
        if member.leads != Some(term) {
            let needed = self.commits.known_before(term);
            if !member.volatile.holds(needed, &self.commits) {
                let last = member.volatile.last();
                return Violation::because(
                    "S4",
                    format!("{id} leads term {term} with a log to {last}, without C[{needed}]"),
                );
            }
            self.check_election(id, raft)?;
        }
        let mut matched = BTreeMap::new();
        for (peer, status) in raft.peers() {
            if member.matched.get(&peer) != Some(&status.matched) {
                self.check_match(id, raft, peer, status.matched)?;
            }
            matched.insert(peer, status.matched);
        }
        let member = self.member(id);
        member.leads = Some(term);
        member.matched = matched;
        Ok(())
    }

    /// A leader believes that `peer` matches up to `matched`. The peer's disk must agree, as long as the peer
    /// is in the same term (S7).
    fn check_match(&self, id: NodeId, raft: &Raft, peer: NodeId, matched: Index) -> Result<(), Violation> {
        let Some(follower) = self.members.get(&peer) else {
            return Ok(());
        };
        let (leader, follower) = (&self.members[&id].volatile, &follower.durable);
        if follower.hard.term != raft.term() || matched == Index::ZERO {
            return Ok(());
        }
        let same = match (leader.hash_at(matched), follower.hash_at(matched)) {
            (Some(ours), Some(theirs)) => ours == theirs,
            // The leader has it below an installed snapshot, so it is in C.
            (None, _) => follower.holds(matched, &self.commits),
            (_, None) => matched < follower.last().index && leader.holds(matched, &self.commits),
        };
        if same {
            return Ok(());
        }
        Violation::because(
            "S7",
            format!(
                "{id} takes {matched} for matched by {peer}, whose disk has {}",
                follower.last()
            ),
        )
    }

    /// A node serves a linearizable read at `applied`. C had length `floor` when the read began (S13).
    pub fn check_read(&self, id: NodeId, floor: Index, applied: Index) -> Result<(), Violation> {
        if applied < floor {
            return Violation::because(
                "S13",
                format!("{id} serves at {applied} a read that began after C[{floor}]"),
            );
        }
        Ok(())
    }
}

/// The vote in a durable hard state is the only one of its term (S8).
fn check_hard(
    id: NodeId,
    durable: &ExpectedLog,
    votes: &mut BTreeMap<(NodeId, Term), NodeId>,
) -> Result<(), Violation> {
    let Some(vote) = durable.hard.vote else {
        return Ok(());
    };
    let term = durable.hard.term;
    let before = *votes.entry((id, term)).or_insert(vote);
    if before != vote {
        return Violation::because(
            "S8",
            format!("{id} voted for {before} and {vote} in term {term}, durably"),
        );
    }
    Ok(())
}

fn describe_loss(id: NodeId, found: &Recovered, expected: &str) -> String {
    let start = found.mark.as_ref().map_or(Index::ZERO, |meta| meta.last.index);
    let last = Index(start.0 + found.entries.len() as u64);
    let hard = found.hard.unwrap_or_default();
    format!("the disk of {id} holds {start} to {last}, {hard:?}; durable was {expected}")
}

#[cfg(test)]
mod tests;
