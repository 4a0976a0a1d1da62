//! Which history a member's committed entries belong to, and how two histories are related.
//!
//! Cluster and member IDs are derived from flags, so unrelated clusters can share them. Equal terms and indexes prove
//! nothing either, because copies of a cluster assign them independently. So each leader gives its term a random
//! number, and each cluster has a random *history ID*. A [`History`] lists the terms of the committed entries, with
//! their ranges and numbers, and outlives the compaction of the log.
//!
//! A history contains only statements of the form "these committed entries have this term". Such a statement never
//! becomes false, so a history may be outdated or have gaps without being wrong. That is why it need not be written
//! atomically with the log: what a crash loses makes a comparison [`Relation::Unknown`], and never a conflict.
//!
//! `file` stores a history, and the crate's `history_tracker` keeps that of a running node up to date.

mod file;

use std::collections::BTreeMap;

use quorate_base::{Index, LogId, NodeId, Term};
use quorate_raft::Raft;

use crate::codec::{DecodeError, Put, Reader, length};

pub use file::{FILE, HistoryFile};

/// From this feature level on, leaders choose random numbers, and handshakes carry histories.
pub const HISTORY_LEVEL: u32 = 6;
/// A history keeps this many terms. Only terms with a committed entry count.
pub const MAX_EPOCHS: usize = 256;
/// The size of an encoded epoch.
const EPOCH_LEN: usize = 32;

/// How one history is related to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Relation {
    /// The other history has all entries of this one.
    Ancestor,
    /// This history has all entries of the other one, and more.
    Descendant,
    /// Both began as one history, and have committed different entries since.
    Forked,
    /// They belong to different clusters.
    Unrelated,
    /// No contradiction is known, but the lists do not reach far enough for a proof.
    Unknown,
}

impl Relation {
    /// Whether members with these histories must not work together.
    pub fn is_conflict(self) -> bool {
        matches!(self, Relation::Forked | Relation::Unrelated)
    }
}

/// What a node knows about its history and its peers'.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryStatus {
    /// The history ID. A cluster has none until its upgrade is finalized.
    pub id: Option<u64>,
    /// The members at whose addresses a process of a conflicting history was found.
    pub conflicts: BTreeMap<NodeId, Relation>,
    /// This member has bootstrapped alone, and another cluster with its cluster ID lists its address. It serves
    /// nothing meanwhile, since it is probably that cluster's founder and has lost its data.
    pub is_suspended: bool,
    /// Its state was copied from another member's, and no comparison has confirmed it yet.
    pub is_copy: bool,
    /// Its state has differed from another member's, and no comparison has confirmed it since.
    pub is_disputed: bool,
}

/// Committed entries of one term. The term may have more, before and after them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Epoch {
    term: Term,
    first: Index,
    last: Index,
    /// The random number of the term's leader, if it is known. It is never 0.
    number: Option<u64>,
}

/// What a member knows about the entries that it has seen committed. See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    id: Option<u64>,
    /// Terms and indexes ascend strictly.
    epochs: Vec<Epoch>,
}

impl History {
    /// The history ID. A cluster gets it from its first leader at [`HISTORY_LEVEL`].
    pub fn id(&self) -> Option<u64> {
        self.id
    }

    /// The last entry that is known to be committed.
    pub fn last(&self) -> Option<LogId> {
        let epoch = self.epochs.last()?;
        Some(LogId {
            term: epoch.term,
            index: epoch.last,
        })
    }

    /// How this history is related to `other`.
    pub fn relation_to(&self, other: &History) -> Relation {
        if union(&self.epochs, &other.epochs).is_none() {
            return if self.id == other.id {
                Relation::Forked
            } else {
                Relation::Unrelated
            };
        }
        let (Some(ours), Some(theirs)) = (self.last(), other.last()) else {
            return Relation::Unknown;
        };
        let (shorter, end, longer, proven) = if ours.index <= theirs.index {
            (self, ours, other, Relation::Ancestor)
        } else {
            (other, theirs, self, Relation::Descendant)
        };
        if longer.shares(shorter, end) {
            return proven;
        }
        // If the leader that chose the ID crashes before anybody has heard it, the next one chooses another. The
        // lists then still overlap, which those of two clusters cannot do without a contradiction.
        let ids_differ = self.id.zip(other.id).is_some_and(|(ours, theirs)| ours != theirs);
        if ids_differ && longer.epoch(end.term).is_none() {
            return Relation::Unrelated;
        }
        Relation::Unknown
    }

    /// Whether this history provably has the entry `at` of a log that belongs to `other`, and so all entries before
    /// it. A leader never replaces its own entries, so that follows if both got the term from the same leader.
    pub(crate) fn shares(&self, other: &History, at: LogId) -> bool {
        let both = self.epoch(at.term).zip(other.epoch(at.term));
        both.is_some_and(|(ours, theirs)| {
            ours.number.is_some() && ours.number == theirs.number && at.index <= ours.last
        })
    }

    /// Records that `index` is committed, if it is known to belong to the last term of this history.
    pub fn extend(&mut self, term: Term, index: Index) {
        if let Some(epoch) = self.epochs.last_mut().filter(|epoch| epoch.term == term) {
            epoch.last = epoch.last.max(index);
        }
    }

    fn epoch(&self, term: Term) -> Option<&Epoch> {
        let at = self.epochs.binary_search_by_key(&term, |epoch| epoch.term);
        at.ok().map(|at| &self.epochs[at])
    }

    /// Adds the committed entries of this log. If they contradict the history, the log was rewritten, for example by
    /// a salvage, and the list begins again.
    pub(crate) fn observe(&mut self, raft: &Raft) {
        let (log, mut end, mut seen) = (raft.log(), raft.commit(), Vec::new());
        while seen.len() < MAX_EPOCHS
            && let Some(term) = log.term_at(end).filter(|term| *term > Term::ZERO)
        {
            let before = log.last_at_or_below(end, Term(term.0 - 1));
            let first = before.map_or(log.base().last.index, |before| before.index.next());
            let (last, number) = (end, None);
            seen.push(Epoch {
                term,
                first,
                last,
                number,
            });
            end = first.prev();
        }
        seen.reverse();
        self.set_epochs(union(&self.epochs, &seen).unwrap_or(seen));
    }

    /// Takes the ID and the numbers of a leader whose history does not conflict with this one, and the terms that a
    /// snapshot has skipped. Entries that this member has not seen committed are left out.
    pub(crate) fn learn_from(&mut self, leader: &History) {
        let Some(end) = self.last().map(|last| last.index) else {
            return;
        };
        let begun = leader.epochs.iter().filter(|epoch| epoch.first <= end);
        let clip = |epoch: &Epoch| Epoch {
            last: epoch.last.min(end),
            ..*epoch
        };
        let epochs = union(&self.epochs, &begun.map(clip).collect::<Vec<_>>());
        self.set_epochs(epochs.expect("the histories do not conflict"));
        self.id = leader.id.or(self.id);
    }

    /// Gives the last term its number, as its leader. `id` is used if the history has none.
    pub(crate) fn number_last_term(&mut self, number: u64, id: u64) {
        assert!(number != 0 && id != 0, "0 means that there is no number");
        let epoch = self
            .epochs
            .last_mut()
            .expect("a leader's term has a committed entry");
        epoch.number.get_or_insert(number);
        self.id.get_or_insert(id);
    }

    fn set_epochs(&mut self, mut epochs: Vec<Epoch>) {
        epochs.drain(..epochs.len().saturating_sub(MAX_EPOCHS));
        assert!(is_ordered(&epochs), "terms and indexes ascend along a log");
        self.epochs = epochs;
    }

    /// Whether both say the same, except for how far the last term has come. The log has that after a restart.
    pub(crate) fn has_same_terms(&self, other: &History) -> bool {
        let start = |epoch: &Epoch| (epoch.term, epoch.first, epoch.number);
        self.id == other.id && self.epochs.iter().map(start).eq(other.epochs.iter().map(start))
    }

    /// The ID (8), the number of epochs (4), and the term, first index, last index and number of each (8 each).
    /// A missing ID or number is 0.
    pub(crate) fn write(&self, bytes: &mut Vec<u8>) {
        bytes.put_u64(self.id.unwrap_or(0));
        bytes.put_u32(length(self.epochs.len()));
        for epoch in &self.epochs {
            for number in [
                epoch.term.0,
                epoch.first.0,
                epoch.last.0,
                epoch.number.unwrap_or(0),
            ] {
                bytes.put_u64(number);
            }
        }
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<History, DecodeError> {
        let id = Some(reader.u64()?).filter(|id| *id != 0);
        let count = reader.count(EPOCH_LEN)?;
        if count > MAX_EPOCHS {
            return Err(DecodeError::Invalid("a history has too many terms"));
        }
        let mut epochs = Vec::with_capacity(count);
        for _ in 0..count {
            epochs.push(Epoch {
                term: reader.term()?,
                first: reader.index()?,
                last: reader.index()?,
                number: Some(reader.u64()?).filter(|number| *number != 0),
            });
        }
        if !is_ordered(&epochs) {
            return Err(DecodeError::Invalid("the terms of a history do not ascend"));
        }
        Ok(History { id, epochs })
    }
}

fn is_ordered(epochs: &[Epoch]) -> bool {
    let ascend = |pair: &[Epoch]| pair[0].term < pair[1].term && pair[0].last < pair[1].first;
    epochs.iter().all(|epoch| epoch.first <= epoch.last) && epochs.windows(2).all(ascend)
}

/// All that two lists say. `None` if no log can satisfy both: a term has two leaders, or terms fall along the log.
fn union(ours: &[Epoch], theirs: &[Epoch]) -> Option<Vec<Epoch>> {
    let mut terms: BTreeMap<Term, Epoch> = ours.iter().map(|epoch| (epoch.term, *epoch)).collect();
    for epoch in theirs {
        let known = terms.entry(epoch.term).or_insert(*epoch);
        if known.number.zip(epoch.number).is_some_and(|(a, b)| a != b) {
            return None;
        }
        // The entries of a term are contiguous, so those between two ranges have that term too.
        (known.first, known.last) = (known.first.min(epoch.first), known.last.max(epoch.last));
        known.number = known.number.or(epoch.number);
    }
    Some(terms.into_values().collect::<Vec<_>>()).filter(|epochs| is_ordered(epochs))
}

/// Where a member's data comes from. Members store this, and announce it to each other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Provenance {
    /// The history of its log.
    pub history: History,
    /// The member whose state it has copied, until a comparison confirms the copy. 0 if that member is not known.
    pub source: Option<NodeId>,
    /// Its state has differed from another member's, and has not been confirmed since. It may be the only right one.
    pub is_disputed: bool,
    /// The state that differed has been kept, and a snapshot has taken its place. This is not announced.
    pub(crate) is_dispute_inherited: bool,
}

impl Provenance {
    /// The history, whether there is a source (1), the source or 0 (8), and whether the state is disputed (1).
    pub(crate) fn write(&self, bytes: &mut Vec<u8>) {
        self.history.write(bytes);
        bytes.put_u8(self.source.is_some().into());
        bytes.put_u64(self.source.map_or(0, NodeId::get));
        bytes.put_u8(self.is_disputed.into());
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Provenance, DecodeError> {
        Ok(Provenance {
            history: History::read(reader)?,
            source: reader.bool()?.then_some(NodeId(reader.u64()?)),
            is_disputed: reader.bool()?,
            is_dispute_inherited: false,
        })
    }
}

#[cfg(test)]
pub(crate) mod tests;
