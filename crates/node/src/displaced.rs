//! Decides whether data that a repair has displaced may be deleted. Nothing automatic deletes what may be the only
//! copy of an acknowledged write, so the answer is no unless there is a proof.

use quorate_base::{DamageKind, Index, LogId};
use quorate_marks::reached;

use quorate_wal::{Item, OpenError, Record};

use crate::entry;
use crate::history::{History, HistoryFile};
use crate::stored::LogStart;

/// Data that a repair has replaced.
#[derive(Clone, Copy, Debug)]
pub enum Displaced<'a> {
    /// A state machine's files. The member keeps its ID and its log, and follows the cluster's leader.
    State(DamageKind),
    /// Such files, after a snapshot or a repair has replaced them with another member's state.
    Replaced {
        /// They, or the state that replaced them, have differed from another member's.
        is_disputed: bool,
        /// An independent copy agrees with the new state.
        is_confirmed: bool,
    },
    /// The files of a member whose ID was replaced.
    Directory {
        /// What they contain.
        content: Content,
        /// The history among them. It is empty if there is none.
        own: &'a History,
        /// The cluster's history at the time of the replacement.
        cluster: &'a History,
    },
    /// Such files, of which it was proven earlier that the cluster had everything.
    Proven {
        /// That cluster and its history.
        proof: &'a HistoryFile,
        /// The member's cluster now. A recovery may have replaced it.
        cluster: u64,
        /// Its history now. It may have forked.
        now: &'a History,
    },
}

/// What is known about the files in a data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Content {
    /// No entry was ever written, or neither a log nor a state is left.
    Nothing,
    /// The log ends with this entry, which need not be committed. The state was derived from that log.
    EndsAt(LogId),
    /// The end of the log is missing or unreadable.
    EndUnknown,
    /// The state may not follow from the log, or the files belong to another cluster.
    #[default]
    Foreign,
}

/// Whether the cluster provably has every write that this data has.
pub fn may_delete(data: Displaced<'_>) -> bool {
    match data {
        // The log that it was derived from stays, and a state that cannot be read has no opinion of its own.
        Displaced::State(DamageKind::Corrupt | DamageKind::Missing) => true,
        // It passes its checksums, and the majority may be wrong.
        Displaced::State(_) => false,
        // Even a corrupt state may have the only right copy of a value in its other blocks.
        Displaced::Replaced {
            is_disputed,
            is_confirmed,
        } => is_confirmed && !is_disputed,
        Displaced::Proven { proof, cluster, now } => {
            proof.cluster == cluster && !proof.provenance.history.relation_to(now).is_conflict()
        }
        Displaced::Directory {
            content,
            own,
            cluster,
        } => {
            let is_ancestor = match content {
                Content::Nothing => return true,

                // Entries beyond the known commit index count, since the member may have acknowledged them.
                Content::EndsAt(last) => cluster.shares(own, last),
                // If the leader of its last term still leads, everything that it got since came from that leader.
                Content::EndUnknown => own.last().is_some_and(|last| {
                    cluster.shares(own, last) && cluster.last().is_some_and(|now| now.term == last.term)
                }),
                Content::Foreign => false,
            };
            reached!("node.displaced.kept", !is_ancestor);
            is_ancestor && !own.relation_to(cluster).is_conflict()
        }
    }
}

/// What becomes of a state that a snapshot or a repair replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disposal {
    /// [`may_delete`] allows its deletion.
    Delete,
    /// It stays without a warning, and gives way to a later one or to a need for disk space.
    Spare,
    /// It stays until an operator deletes it.
    Keep,
}

impl Disposal {
    /// The verdict for [`Displaced::Replaced`].
    pub fn of(is_disputed: bool, is_confirmed: bool) -> Disposal {
        if may_delete(Displaced::Replaced {
            is_disputed,
            is_confirmed,
        }) {
            Disposal::Delete
        } else if is_disputed {
            Disposal::Keep
        } else {
            Disposal::Spare
        }
    }
}

/// Finds the last entry of a log that may be damaged, from what [`quorate_wal::inspect`] shows.
#[derive(Debug, Default)]
pub struct LogEnd {
    /// The last entry whose term is known.
    entry: LogId,
    /// The last index, as far as the readable records tell.
    last: Index,
    has_damage: bool,
    /// No record since the last damage says where the log ends.
    is_hidden: bool,
}

impl LogEnd {
    /// Takes the next item.
    pub fn visit(&mut self, item: &Item) {
        match item {
            Item::Record(Record::Entry { index, body }) => {
                (self.last, self.is_hidden) = (*index, false);
                self.entry = entry::id_of(body).unwrap_or_default();
            }
            Item::Base { last, .. } => (self.last, self.is_hidden) = (*last, false),
            Item::Record(Record::Truncate { after }) => self.last = *after,
            Item::Record(Record::Mark { index, body }) if *index >= self.last => {
                self.last = *index;
                self.entry = LogStart::decode(*index, body).map_or(LogId::ZERO, |mark| mark.meta.last);
            }
            Item::Damage(_) => (self.has_damage, self.is_hidden) = (true, true),
            _ => {}
        }
    }

    /// The last entry, if it is certain. `verdict` is the result of the inspection.
    pub fn finish(self, verdict: &Result<(), OpenError>) -> Option<LogId> {
        // Any other error means that segments are missing or foreign.
        let is_complete =
            verdict.is_ok() || (self.has_damage && matches!(verdict, Err(OpenError::Damaged(_))));
        (is_complete && !self.is_hidden && self.entry.index == self.last).then_some(self.entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::tests::history;

    fn deletes(content: Content, own: &History, cluster: &History) -> bool {
        may_delete(Displaced::Directory {
            content,
            own,
            cluster,
        })
    }

    fn ends_at(term: u64, index: u64) -> Content {
        Content::EndsAt(LogId::new(term, index))
    }

    #[test]
    fn only_a_proven_ancestor_is_deleted() {
        let own = history(9, &[(1, 1, 4, 11)]);
        let cluster = history(9, &[(1, 1, 10, 11), (2, 11, 20, 22)]);
        assert!(deletes(ends_at(1, 10), &own, &cluster));
        // The cluster has replaced entry 11, and the member may have acknowledged it.
        assert!(!deletes(ends_at(1, 11), &own, &cluster));
        // The member has not recorded who led in term 2.
        assert!(!deletes(ends_at(2, 12), &own, &cluster));
        assert!(!deletes(Content::Foreign, &own, &cluster));

        let twin = history(8, &[(1, 1, 10, 33)]);
        let unfinalized = history(0, &[(1, 1, 10, 0)]);
        let out_of_reach = history(9, &[(7, 50, 60, 77)]);
        for other in [&twin, &unfinalized, &out_of_reach, &History::default()] {
            assert!(!deletes(ends_at(1, 4), &own, other), "{other:?}");
            assert!(deletes(Content::Nothing, &own, other));
        }
        assert!(!deletes(ends_at(1, 4), &unfinalized, &unfinalized));
    }

    #[test]
    fn without_the_end_of_the_log_the_same_leader_must_still_lead() {
        let own = history(9, &[(1, 1, 4, 11)]);
        assert!(deletes(Content::EndUnknown, &own, &history(9, &[(1, 1, 10, 11)])));
        let later = history(9, &[(1, 1, 10, 11), (2, 11, 20, 22)]);
        assert!(!deletes(Content::EndUnknown, &own, &later));
        assert!(!deletes(Content::EndUnknown, &History::default(), &later));
    }

    #[test]
    fn a_proof_lapses_with_a_recovery_or_a_fork() {
        let mut proof = HistoryFile::new(7, 0, Default::default());
        proof.provenance.history = history(9, &[(1, 1, 10, 11)]);
        let deletes = |cluster, now: &History| {
            may_delete(Displaced::Proven {
                proof: &proof,
                cluster,
                now,
            })
        };
        let later = history(9, &[(1, 1, 12, 11), (2, 13, 20, 22)]);
        assert!(deletes(7, &later));
        assert!(!deletes(8, &later));
        assert!(!deletes(7, &history(9, &[(1, 1, 8, 11), (2, 9, 20, 22)])));
    }

    #[test]
    fn damage_hides_the_end_of_a_log_unless_an_entry_follows() {
        let entry = |index| {
            let body = entry::encode_noop(LogId::new(2, index));
            Item::Record(Record::Entry {
                index: Index(index),
                body,
            })
        };
        let damage = quorate_wal::Damage {
            file: String::new(),
            offset: 0,
            index: None,
            why: String::new(),
        };
        let end = |items: &[Item], verdict| {
            let mut end = LogEnd::default();
            items.iter().for_each(|item| end.visit(item));
            end.finish(&verdict).map(|last| last.index.0)
        };
        let (damaged, failed) = (Item::Damage(damage.clone()), || {
            Err(OpenError::Damaged(damage.clone()))
        });
        assert_eq!(end(&[entry(1), entry(2)], Ok(())), Some(2));
        assert_eq!(end(&[entry(1), damaged.clone(), entry(3)], failed()), Some(3));
        assert_eq!(end(&[entry(1), damaged], failed()), None);
        let base = Item::Base {
            start: Index(0),
            last: Index(5),
        };
        assert_eq!(end(&[entry(1), base], Ok(())), None);
        assert_eq!(end(&[], Err(OpenError::Missing)), None);
    }

    #[test]
    fn a_replaced_state_is_deleted_only_after_a_confirmation_without_a_dispute() {
        assert_eq!(Disposal::of(false, true), Disposal::Delete);
        assert_eq!(Disposal::of(false, false), Disposal::Spare);
        assert_eq!(Disposal::of(true, false), Disposal::Keep);
        assert_eq!(Disposal::of(true, true), Disposal::Keep);
    }

    #[test]
    fn an_outvoted_state_is_kept() {
        assert!(!may_delete(Displaced::State(DamageKind::Diverged)));
        assert!(may_delete(Displaced::State(DamageKind::Corrupt)));
    }

    #[test]
    fn an_equal_term_or_a_shared_entry_alone_proves_nothing() {
        let unfinalized = history(0, &[(1, 1, 10, 0)]);
        assert!(!deletes(Content::EndUnknown, &unfinalized, &unfinalized));
        // The log was rolled back, but the history shows that the member had committed entries of a fork.
        let own = history(9, &[(1, 1, 10, 11), (2, 11, 20, 22)]);
        let cluster = history(9, &[(1, 1, 10, 11), (2, 11, 20, 33)]);
        assert!(!deletes(ends_at(1, 4), &own, &cluster));
    }

    #[test]
    fn a_mark_ends_a_complete_log_unless_later_entries_remain() {
        let end = |marked, verdict| {
            let (mut end, origin) = (LogEnd::default(), crate::stored::Origin::Compacted);
            let (index, body) = (Index(5), entry::encode_noop(LogId::new(2, 5)));
            end.visit(&Item::Record(Record::Entry { index, body }));
            end.visit(&Item::Record(Record::Truncate { after: Index(4) }));
            let (last, config) = (LogId::new(2, marked), Default::default());
            let meta = quorate_raft::SnapMeta { last, config };
            end.visit(&Item::Record(LogStart { origin, meta }.record()));
            end.finish(&verdict).map(|last| last.index.0)
        };
        assert_eq!(
            [3, 4, 9].map(|marked| end(marked, Ok(()))),
            [None, Some(4), Some(9)]
        );
        // Damage that no item has shown may be anywhere.
        let unseen = quorate_wal::Damage {
            file: String::new(),
            offset: 0,
            index: None,
            why: String::new(),
        };
        assert_eq!(end(9, Err(OpenError::Damaged(unseen))), None);
    }
}
