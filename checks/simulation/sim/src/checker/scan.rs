//! The full scan. Now and then it sets the checker's state aside and computes it again from what is there:
//! the bytes on every disk that a crash could not take, the bodies of all entries, and the cores of the
//! running nodes. It is slow and complete. It does not depend on the checks of each step, so it finds their
//! mistakes.
//!
//! | invariant | what is computed again |
//! | --- | --- |
//! | S1, S4 | who leads which term now, and whether its log has what was committed before |
//! | S2 | prefixes of each two disks, up to the last place where they have the same term |
//! | S3 | every disk's committed prefix against C; C's own chain from the bodies of its entries |
//! | S5 | which disks hold all of C, against every configuration that may decide |
//! | S6, S20 | each disk against what was reported durable; what a core takes for durable against its disk |
//! | S7 | each leader's match indexes against the followers' disks |
//! | S8 | durable votes and terms |
//! | S9 | commit and applied indexes against logs and disks |
//! | S10 | terms along every log |
//! | S11 | configurations in C and in every log: order, intersection, how many are not committed, which one is in force |
//! | S12 | where each log starts |
//!
//! S13 is not here: it is about moments, not states. It is checked when a read is served, and again over the
//! whole history. S14 compares stores; the world does that, since it has them.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use quorate_base::{Index, LogId, NodeId, Term};
use quorate_node::entry;
use quorate_raft::{HardState, Membership, Raft, RoleKind};

use super::commits::Commits;
use super::log::{Recovered, chain, config_in};
use super::membership::check_succession;
use super::quorum::is_quorum;
use super::{Checker, Violation};

/// One node during a scan.
pub struct Scanned<'a> {
    /// What a crash cannot take from its disk.
    pub found: Recovered,
    /// Its core, if it runs and all its effects were taken.
    pub raft: Option<&'a Raft>,
    /// The applied index of a running node's state machine, and the durable one.
    pub applied: Option<(Index, Index)>,
}

/// The hashes of C from some index on, computed from bytes.
struct CommitHashes {
    from: Index,
    hashes: Vec<u64>,
}

impl CommitHashes {
    fn hash_at(&self, index: Index) -> Option<u64> {
        let slot = index.0.checked_sub(self.from.0)? as usize;
        self.hashes.get(slot).copied()
    }
}

/// A log, computed from bytes.
struct DiskLog {
    base: LogId,
    hard: HardState,
    terms: Vec<Term>,
    /// The hash of the log up to each entry. The first hash is that of the base.
    hashes: Vec<u64>,
    configs: Vec<(Index, Membership)>,
}

impl DiskLog {
    fn last(&self) -> Index {
        Index(self.base.index.0 + self.terms.len() as u64)
    }

    fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        let slot = index.0.checked_sub(self.base.index.0 + 1)? as usize;
        self.terms.get(slot).copied()
    }

    fn hash_at(&self, index: Index) -> Option<u64> {
        let slot = index.0.checked_sub(self.base.index.0)? as usize;
        self.hashes.get(slot).copied()
    }

    /// Whether it agrees with C up to `index`. Everything below its base does.
    fn holds(&self, index: Index, c: &CommitHashes) -> bool {
        index < self.base.index
            || self
                .hash_at(index)
                .is_some_and(|hash| c.hash_at(index) == Some(hash))
    }
}

impl Checker {
    /// Scans everything. `nodes` leaves out machines whose disks are known to be damaged. A scan recomputes
    /// the part of C that is still in some log, or all of it if `all` is set.
    pub fn scan(&self, nodes: &BTreeMap<NodeId, Scanned<'_>>, all: bool) -> Result<(), Violation> {
        let starts = nodes.values().map(|node| node.found.mark.as_ref());
        let lowest = starts
            .map(|mark| mark.map_or(Index::ZERO, |mark| mark.last.index))
            .min();
        let from = lowest.filter(|_| !all).unwrap_or(Index::ZERO);
        let c = self.scan_commits(from.min(self.commits.last()))?;
        let mut logs = BTreeMap::new();
        for (id, node) in nodes {
            let log = self.scan_disk(*id, &node.found, &c)?;
            logs.insert(*id, log);
        }
        scan_prefixes(&logs)?;
        self.scan_quorums(&logs, &c)?;
        let mut leaders = BTreeMap::new();
        for (id, node) in nodes {
            let log = &logs[id];
            if let Some((applied, durable)) = node.applied
                && applied >= log.base.index
                && durable < log.base.index
            {
                let base = log.base;
                return Violation::because("S12", format!("{id} compacted to {base}, and stores {durable}"));
            }
            let Some(raft) = node.raft else { continue };
            self.scan_core(
                *id,
                raft,
                log,
                node.applied.map_or(Index::ZERO, |applied| applied.0),
            )?;
            if raft.role() == RoleKind::Leader {
                self.scan_leader(*id, raft, &logs)?;
                let other = leaders.insert(raft.term(), *id);
                if let Some(other) = other.or_else(|| self.leaders.get(&raft.term()).copied())
                    && other != *id
                {
                    let term = raft.term();
                    return Violation::because("S1", format!("{id} and {other} both lead term {term}"));
                }
            }
        }
        Ok(())
    }

    /// Recomputes C after `from` from the bodies of its entries.
    fn scan_commits(&self, from: Index) -> Result<CommitHashes, Violation> {
        let (mut since, mut config) = self.commits.config_at(from);
        let mut before = self.commits.term_at(from).unwrap_or_default();
        let start = self.commits.hash_at(from).expect("it is in C");
        let mut chained = CommitHashes {
            from,
            hashes: vec![start],
        };
        for index in from.0 + 1..=self.commits.last().0 {
            let index = Index(index);
            let term = self.commits.term_at(index).unwrap_or_default();
            let Some(body) = self.commits.body(LogId { term, index }) else {
                return Violation::because("S3", format!("nobody knows the entry C[{index}] of term {term}"));
            };
            if term < before {
                return Violation::because("S10", format!("terms fall in C at {index}"));
            }
            let hash = chain(*chained.hashes.last().expect("it has a start"), body);
            if self.commits.hash_at(index) != Some(hash) {
                return Violation::because("S3", format!("C[{index}] has changed"));
            }
            if let Some(next) = config_in(body) {
                check_succession(NodeId(0), config, &next)?;
                (since, config) = self.commits.config_at(index);
                if since != index || *config != next {
                    return Violation::because(
                        "S11",
                        format!("C[{index}] is another configuration: {next:?}"),
                    );
                }
            }
            chained.hashes.push(hash);
            before = term;
        }
        if since != self.commits.config_at(self.commits.last()).0 {
            return Violation::because("S11", format!("C has a configuration after {since} in no entry"));
        }
        Ok(chained)
    }

    /// Checks one disk. Its log, read from bytes, must agree with C, with itself, and with the durable
    /// records.
    fn scan_disk(&self, id: NodeId, found: &Recovered, c: &CommitHashes) -> Result<DiskLog, Violation> {
        self.scan_image(id, found)?;
        let mark = found.mark.as_ref();
        let base = mark.map_or(LogId::ZERO, |mark| mark.last);
        let wrong = |rule, what: String| Violation::because(rule, format!("the disk of {id}: {what}"));
        let (since, right) = self.commits.config_at(base.index);
        let committed = base == LogId::ZERO || self.commits.term_at(base.index) == Some(base.term);
        let unlike = |mark: &quorate_raft::SnapMeta| since > Index::ZERO && mark.config != *right;
        if !committed || mark.is_some_and(unlike) {
            return wrong("S12", format!("the log starts after {mark:?}, unlike C"));
        }
        let mut log = DiskLog {
            base,
            hard: found.hard.unwrap_or_default(),
            terms: Vec::with_capacity(found.entries.len()),
            hashes: c.hash_at(base.index).into_iter().collect(),
            configs: Vec::new(),
        };
        let mut before = base;
        let Some(mut hash) = log.hashes.first().copied() else {
            return wrong("S12", format!("the log starts after {base}, beyond C"));
        };
        for body in &found.entries {
            let Some(at) = entry::id_of(body).filter(|at| at.index == before.index.next()) else {
                return wrong("S12", format!("after {before} comes no entry"));
            };
            if at.term < before.term || at.term > log.hard.term {
                let term = log.hard.term;
                return wrong("S10", format!("{at} after {before}, in term {term}"));
            }
            if self.commits.body(at) != Some(body) {
                return wrong("S2", format!("another entry named {at}"));
            }
            hash = chain(hash, body);
            log.terms.push(at.term);
            log.hashes.push(hash);
            log.configs
                .extend(config_in(body).map(|config| (at.index, config)));
            before = at;
        }
        let commit = log.hard.commit.min(self.commits.last());
        if log.hard.commit > log.last() || !log.holds(commit, c) {
            return wrong(
                "S3",
                format!("it records commit {commit} and holds another entry there than C"),
            );
        }
        // The checker has not yet seen a vote that was being appended when the node ended.
        if let Some(vote) = log.hard.vote
            && log.hard == self.members[&id].durable.hard
            && self.durable_votes.get(&(id, log.hard.term)) != Some(&vote)
        {
            let term = log.hard.term;
            return wrong(
                "S8",
                format!("a vote for {vote} in term {term} that nobody saw become durable"),
            );
        }
        let known = mark
            .map(|mark| &mark.config)
            .unwrap_or(self.commits.config_at(Index::ZERO).1);
        scan_configs(id, known, &log, &self.commits, c)?;
        Ok(log)
    }

    /// The disk has the durable records. It may also have the first of those batches that were being appended
    /// when the node ended (S6, S20).
    fn scan_image(&self, id: NodeId, found: &Recovered) -> Result<(), Violation> {
        let member = &self.members[&id];
        if member.durable.matches(found) {
            return Ok(());
        }
        let mut log = member.durable.clone();
        for batch in &member.appending {
            for record in batch {
                log.carry_out(record, &self.commits)?;
            }
            if log.matches(found) {
                return Ok(());
            }
        }
        self.check_image(id, found)
    }

    /// Every quorum that may decide has a member with all of C, and as many disks have it as the commit
    /// needed (S5).
    fn scan_quorums(&self, logs: &BTreeMap<NodeId, DiskLog>, c: &CommitHashes) -> Result<(), Violation> {
        let last = self.commits.last();
        let (have, lack): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
            logs.keys().partition(|id| logs[*id].holds(last, c));
        let whole: BTreeSet<NodeId> = have.union(&self.lost).copied().collect();
        let unseen = self.members.keys().filter(|id| !logs.contains_key(id));
        let whole: BTreeSet<NodeId> = whole.into_iter().chain(unseen.copied()).collect();
        let active = self.active_configs();
        if active.iter().any(|config| is_quorum(config, &lack)) || !self.could_commit(&active, &whole) {
            return Violation::because("S5", format!("C[{last}] is on the disks of {have:?} only"));
        }
        Ok(())
    }

    /// Checks a running core against the records that it has handed out, and against C.
    fn scan_core(&self, id: NodeId, raft: &Raft, disk: &DiskLog, applied: Index) -> Result<(), Violation> {
        let member = &self.members[&id];
        let mut log = Cow::Borrowed(&member.durable);
        let waiting = member.waiting.iter().map(|(_, records)| records);
        for record in member.appending.iter().chain(waiting).flatten() {
            log.to_mut().carry_out(record, &self.commits)?;
        }
        let wrong = |rule, what: String| Violation::because(rule, format!("{id}: {what}"));
        if *log != member.volatile {
            return wrong(
                "S2",
                "its log is not what its disk and its writes amount to".to_owned(),
            );
        }
        let first = raft.log().base().last.index.max(log.mark.last.index);
        for index in first.0..=raft.last().index.0 {
            if raft.log().term_at(Index(index)) != log.term_at(Index(index)) {
                return wrong(
                    "S2",
                    format!("it takes the entry {index} for one of another term"),
                );
            }
        }
        let (commit, durable) = (raft.commit(), raft.durable());
        if commit > self.commits.last() || !log.holds(commit, &self.commits) {
            return wrong("S3", format!("it commits {commit} with another log than C"));
        }
        if durable > disk.last() || raft.term() < disk.hard.term {
            let (term, last) = (disk.hard.term, disk.last());
            return wrong(
                "S6",
                format!("it takes {durable} for durable; its disk has {last}, term {term}"),
            );
        }
        let most = commit.min(disk.last());
        if raft.applied() > most || applied > most {
            return wrong(
                "S9",
                format!("it has applied {applied}, where {most} is committed and durable"),
            );
        }
        if raft.log().last().term > raft.term() {
            return wrong("S10", format!("its log is of a later term than {}", raft.term()));
        }
        let latest = log
            .configs()
            .last()
            .map_or(&log.mark.config, |(_, config)| config);
        if raft.config() != latest {
            return wrong("S11", format!("it acts on another configuration than {latest:?}"));
        }
        Ok(())
    }

    /// A leader's log has every entry that was committed before its term, and its followers have what it
    /// believes they have (S4, S7).
    fn scan_leader(
        &self,
        id: NodeId,
        raft: &Raft,
        logs: &BTreeMap<NodeId, DiskLog>,
    ) -> Result<(), Violation> {
        let log = &self.members[&id].volatile;
        let needed = self.commits.known_before(raft.term());
        if !log.holds(needed, &self.commits) {
            let term = raft.term();
            return Violation::because("S4", format!("{id} leads term {term} without C[{needed}]"));
        }
        for (peer, status) in raft.peers() {
            let Some(disk) = logs.get(&peer).filter(|disk| disk.hard.term == raft.term()) else {
                continue;
            };
            let matched = status.matched;
            let same = match (log.hash_at(matched), disk.hash_at(matched)) {
                (Some(ours), Some(theirs)) => ours == theirs,
                // One of them has it below a snapshot, so it is in C. The other must then agree with C.
                (None, Some(theirs)) => self.commits.hash_at(matched) == Some(theirs),
                (_, None) => matched < disk.base.index && log.holds(matched, &self.commits),
            };
            if !same {
                return Violation::because(
                    "S7",
                    format!(
                        "{id} takes {matched} for matched by {peer}, whose disk has {}",
                        disk.last()
                    ),
                );
            }
        }
        Ok(())
    }
}

/// Two logs with the same term at an index are equal up to there (S2).
fn scan_prefixes(logs: &BTreeMap<NodeId, DiskLog>) -> Result<(), Violation> {
    for (one, log) in logs {
        for (other, others) in logs.range(..*one) {
            let first = log.base.index.max(others.base.index);
            let last = log.last().min(others.last());
            let mut common = (first.0..=last.0).rev().map(Index);
            let met = common.find(|index| log.term_at(*index) == others.term_at(*index));
            if let Some(index) = met
                && log.hash_at(index) != others.hash_at(index)
            {
                return Violation::because(
                    "S2",
                    format!("{one} and {other} have one term at {index}, and different logs"),
                );
            }
        }
    }
    Ok(())
}

/// The configurations in a log may follow each other, and at most one of them is not committed (S11).
fn scan_configs<'a>(
    id: NodeId,
    mut before: &'a Membership,
    log: &'a DiskLog,
    commits: &Commits,
    c: &CommitHashes,
) -> Result<(), Violation> {
    let pending = |index: Index| index > commits.last() || !log.holds(index, c);
    if log.configs.iter().filter(|(index, _)| pending(*index)).count() > 1 {
        return Violation::because(
            "S11",
            format!("the disk of {id} has several configurations in doubt"),
        );
    }
    for (_, config) in &log.configs {
        check_succession(id, before, config)?;
        before = config;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
