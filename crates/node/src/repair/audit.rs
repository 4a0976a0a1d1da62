//! Compares the states of all members. The leader names an entry, every member reports its digest after that entry
//! as it would for a repair, and the member that asked tells each one the [detector](super::detector)'s finding.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::{LogId, NodeId};
use quorate_marks::reached;
use quorate_raft::Membership;

use super::detector::{Comparison, Finding};
use super::{Context, RepairMessage, RepairOp, Report, SILENCE, Sources};
use crate::event::Nanos;

/// Another member may take this many times as long for its digest as this one.
const TIME_FACTOR: Nanos = 4;
/// It may take this many election timeouts in any case.
const MIN_WAIT: Nanos = 15;

/// Why a member's state was not compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Absence {
    /// It is not connected, or did not respond in time.
    Silent,
    /// It is under repair.
    Damaged,
    /// It could not open its state at the chosen entry, for example because it is far behind.
    Elsewhere,
}

/// What the digests of a comparison show.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// All states that were compared are equal.
    Consistent,
    /// These members differ from a majority of independent copies.
    Outliers(BTreeSet<NodeId>),
    /// The states differ, and there is no such majority. Nothing may be repaired.
    Undecided,
}

/// The result of a comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Audit {
    /// The entry after which the states were compared.
    pub at: LogId,
    /// The digests of the members that took part.
    pub digests: BTreeMap<NodeId, u64>,
    /// The other members.
    pub missing: BTreeMap<NodeId, Absence>,
    /// What the digests show. Outliers that can repair their state begin to do so.
    pub verdict: Verdict,
    /// The members that agree with a majority, which includes another origin than theirs or else all voters.
    pub confirmed: BTreeSet<NodeId>,
}

/// The finding for each member that has a digest, and their summary.
pub(super) struct Judgment {
    findings: BTreeMap<NodeId, Finding>,
    pub verdict: Verdict,
    pub confirmed: BTreeSet<NodeId>,
}

impl Judgment {
    pub(super) fn of(sources: &Sources, config: &Membership, digests: &BTreeMap<NodeId, u64>) -> Judgment {
        let compare = |member| Comparison {
            config,
            member,
            rivals: Vec::from_iter(
                digests
                    .keys()
                    .copied()
                    .filter(|id| digests[id] != digests[&member]),
            ),
            are_equal: |a, b| Some(digests.get(&a)? == digests.get(&b)?),
        };
        let findings = BTreeMap::from_iter(digests.keys().map(|&id| (id, compare(id).finding(sources))));
        let all = |finding| BTreeSet::from_iter(digests.keys().copied().filter(|id| findings[id] == finding));
        let (confirmed, outliers) = (all(Finding::Confirmed), all(Finding::Outvoted));
        let verdict = if !outliers.is_empty() {
            reached!("node.audit.outvotes");
            Verdict::Outliers(outliers)
        } else if all(Finding::Disputed).is_empty() {
            Verdict::Consistent
        } else {
            reached!("node.repair.undecided");
            Verdict::Undecided
        };
        Judgment {
            findings,
            verdict,
            confirmed,
        }
    }
}

/// A comparison in progress.
#[derive(Debug)]
pub(crate) struct Round {
    number: u64,
    began: Nanos,
    next_poll: Nanos,
    /// When to stop waiting for slow members. It is set once this member has its own digest.
    deadline: Option<Nanos>,
    /// The latest report of each member that may still take part, and when it came.
    reports: BTreeMap<NodeId, (Report, Nanos)>,
    missing: BTreeMap<NodeId, Absence>,
}

impl Round {
    /// `None` without a leader.
    pub(crate) fn begin(cx: &mut Context, number: u64) -> Option<Round> {
        let leader = cx.raft.leader()?;
        let (mut reports, mut missing) = (BTreeMap::new(), BTreeMap::new());
        for id in cx.raft.config().members() {
            if cx.levels.is_connected(id) {
                reports.insert(id, (Report::Working, cx.now));
            } else {
                missing.insert(id, Absence::Silent);
            }
        }
        cx.send(leader, RepairMessage::Audit(number));
        Some(Round {
            number,
            began: cx.now,
            next_poll: cx.now + cx.config.election / 2,
            deadline: None,
            reports,
            missing,
        })
    }

    pub(crate) fn next_deadline(&self) -> Nanos {
        self.next_poll
    }

    pub(crate) fn report(&mut self, now: Nanos, from: NodeId, round: u64, report: Report) {
        if let Some(known) = self.reports.get_mut(&from).filter(|_| round == self.number) {
            // A digest stays valid after its view is closed.
            let has_digest = matches!(known.0, Report::Ready { .. });
            *known = (if has_digest { known.0 } else { report }, now);
        }
    }

    /// Takes every step that is possible now. Returns whether the round has ended.
    pub(crate) fn update(&mut self, cx: &mut Context) -> bool {
        let (now, election) = (cx.now, cx.config.election);
        let is_working =
            |(report, at): &(Report, Nanos)| *report == Report::Working && now < at + SILENCE * election;
        let own = match self.reports.get(&cx.raft.id()) {
            Some(&(Report::Ready { at, .. }, _)) => Some(at),
            Some(own) if is_working(own) => None,
            _ => {
                reached!("node.audit.without_own_digest");
                self.abandon(cx);
                return true;
            }
        };
        if let Some(at) = own {
            let wait = ((now - self.began) * TIME_FACTOR).max(MIN_WAIT * election);
            if now >= *self.deadline.get_or_insert(now + wait) || !self.reports.values().any(is_working) {
                self.conclude(cx, at);
                return true;
            }
        }
        if now >= self.next_poll {
            self.next_poll = now + election / 2;
            for id in self.reports.keys() {
                cx.send(*id, RepairMessage::Poll(self.number));
            }
        }
        false
    }

    /// Ends the round without a result.
    pub(crate) fn abandon(&self, cx: &mut Context) {
        for id in self.reports.keys() {
            cx.send(*id, RepairMessage::Release(self.number));
        }
        cx.ops.push(RepairOp::Audited(None));
    }

    fn conclude(&mut self, cx: &mut Context, own: LogId) {
        let (mut digests, mut missing) = (BTreeMap::new(), std::mem::take(&mut self.missing));
        for (&id, &(report, _)) in &self.reports {
            let absence = match report {
                Report::Ready { at, digest } if at == own => {
                    digests.insert(id, digest);
                    continue;
                }
                Report::Ready { .. } | Report::Idle => Absence::Elsewhere,
                Report::Damaged | Report::Unreadable => Absence::Damaged,
                Report::Working => Absence::Silent,
            };
            missing.insert(id, absence);
        }
        let judgment = Judgment::of(cx.sources, cx.raft.config(), &digests);
        for &id in self.reports.keys() {
            match judgment.findings.get(&id) {
                Some(Finding::Confirmed) => cx.send(id, RepairMessage::Confirmed(self.number)),
                Some(Finding::Disputed) => cx.send(id, RepairMessage::Disputed(self.number)),
                Some(Finding::Outvoted) => cx.send(id, RepairMessage::Outvoted(self.number)),
                Some(Finding::Agreed) | None => {}
            }
            cx.send(id, RepairMessage::Release(self.number));
        }
        cx.ops.push(RepairOp::Audited(Some(Audit {
            at: own,
            digests,
            missing,
            verdict: judgment.verdict,
            confirmed: judgment.confirmed,
        })));
    }
}

/// The leader names its last entry to all members, including itself. No member has applied a later one.
pub(crate) fn announce(cx: &mut Context, target: NodeId, round: u64) {
    let index = cx.raft.last().index;
    for id in cx.raft.config().members() {
        cx.send(id, RepairMessage::Inspect { round, target, index });
    }
}
