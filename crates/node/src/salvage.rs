//! Decides what a damaged log still gives to a state machine: the entries that follow its last one without a gap.
//! The result may lack votes and acknowledged entries, so it only serves to begin a new cluster.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_base::{Index, LogId, Term};
use quorate_raft::{HardState, Membership, SnapMeta};
use quorate_wal::{Intact, Record};

use crate::entry::{Content, Entry};
use crate::stored::{LogStart, Origin, decode_state, state_record};

/// Gathers what is [intact](quorate_wal::read_intact) in a log.
#[derive(Debug, Default)]
pub struct Salvage {
    /// The last entry in the state machine.
    base: LogId,
    /// The entries after it that no intact record has truncated.
    entries: BTreeMap<Index, Found>,
    /// The last configuration up to `base`, and the first one after it.
    config: (Option<Membership>, Option<Membership>),
    /// The index at which the first of these was found.
    config_index: Index,
    term: Term,
    start: Index,
    last: Index,
    /// Records may be missing since the last one that told where the log ends.
    is_after_gap: bool,
    /// The same since the last entry.
    is_cut_off: bool,
}

#[derive(Debug)]
struct Found {
    at: LogId,
    body: Bytes,
    /// Lost records before this one may have replaced the previous entry.
    is_cut_off: bool,
}

/// What can be kept of a log, and what cannot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Salvaged {
    /// The records of a log that begins at the state machine's last entry and ends with `kept`.
    pub records: Vec<Record>,
    /// The last entry that is kept.
    pub kept: LogId,
    /// The damaged log starts after this entry.
    pub start: Index,
    /// The last index that its intact records name.
    pub last: Index,
    /// Whether the damage may hide later entries.
    pub may_continue: bool,
    /// The intact entries after `kept`. They cannot be applied without the missing ones before them.
    pub stranded: Vec<Bytes>,
}

impl Salvage {
    /// Begins with a state machine that has applied the entry `base`.
    pub fn new(base: LogId) -> Salvage {
        Salvage {
            base,
            term: base.term,
            ..Salvage::default()
        }
    }

    /// Takes the next finding. A record that cannot be decoded counts as missing.
    pub fn take(&mut self, intact: Intact) {
        let is_gap = match intact {
            Intact::Record(record) => self.record(record).is_none(),
            Intact::Last(last) => {
                self.end_at(last);
                false
            }
            other => other == Intact::Gap,
        };
        self.is_after_gap |= is_gap;
        self.is_cut_off |= is_gap;
    }

    fn record(&mut self, record: Record) -> Option<()> {
        match record {
            Record::Entry { index, body } => {
                let Entry { at, content } = Entry::decode(&body)
                    .ok()
                    .filter(|entry| entry.at.index == index)?;
                self.end_at(index);
                self.term = self.term.max(at.term);
                if let Content::Config(config) = content {
                    self.note_config(index, config);
                }
                let is_cut_off = std::mem::take(&mut self.is_cut_off);
                if index > self.base.index {
                    self.entries.insert(index, Found { at, body, is_cut_off });
                }
            }
            Record::State(body) => self.term = self.term.max(decode_state(&body).ok()?.term),
            // A node never truncates beyond the end of its log.
            Record::Truncate { after } => self.end_at(after),
            Record::Mark { index, body } => {
                let (start, checkpoint) = LogStart::decode_with_checkpoint(index, &body).ok()?;
                (self.start, self.last) = (index, self.last.max(index));
                for meta in [start.meta].into_iter().chain(checkpoint) {
                    self.note_config(meta.last.index, meta.config);
                }
            }
        }
        Some(())
    }

    fn end_at(&mut self, last: Index) {
        while self.entries.last_entry().is_some_and(|entry| *entry.key() > last) {
            self.entries.pop_last();
        }
        (self.last, self.is_after_gap) = (last, false);
    }

    fn note_config(&mut self, index: Index, config: Membership) {
        if index > self.base.index {
            self.config.1.get_or_insert(config);
        } else if index >= self.config_index {
            // Every segment repeats the mark, which is older than the entries before it.
            (self.config.0, self.config_index) = (Some(config), index);
        }
    }

    /// `config` is used if no record with a configuration is left.
    pub fn finish(self, config: Membership) -> Salvaged {
        let config = self.config.0.or(self.config.1).unwrap_or(config);
        // Only another leader replaces entries.
        let mut is_alone = config.members().len() == 1;
        let origin = if self.base == LogId::ZERO {
            Origin::Founded
        } else {
            Origin::Compacted
        };
        let meta = SnapMeta {
            last: self.base,
            config,
        };
        let mut records = vec![LogStart { origin, meta }.record()];
        let (mut kept, mut stranded) = (self.base, Vec::new());
        for Found { at, body, is_cut_off } in self.entries.into_values() {
            // Entries of one term come from one leader, and the state machine's last entry was never replaced.
            let follows = !is_cut_off || is_alone || at.term == kept.term || kept == self.base;
            if follows && at.index == kept.index.next() && at.term >= kept.term {
                is_alone &= !matches!(Entry::decode(&body), Ok(Entry { content: Content::Config(config), .. }) if config.members().len() > 1);
                records.push(Record::Entry {
                    index: at.index,
                    body,
                });
                kept = at;
            } else {
                stranded.push(body);
            }
        }
        records.push(state_record(&HardState {
            term: self.term,
            vote: None,
            commit: kept.index,
        }));
        Salvaged {
            records,
            kept,
            start: self.start,
            last: self.last,
            may_continue: self.is_after_gap,
            stranded,
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::NodeId;

    use super::*;
    use crate::entry::encode_noop;

    fn entry(term: u64, index: u64) -> Intact {
        let at = LogId::new(term, index);
        let (index, body) = (at.index, encode_noop(at));
        Intact::Record(Record::Entry { index, body })
    }

    /// The last kept index, the last known one, whether more may follow, and the number of stranded entries.
    fn salvaged(members: u64, found: &[Intact]) -> (u64, u64, bool, usize) {
        let mut salvage = Salvage::new(LogId::new(1, 2));
        found.iter().for_each(|intact| salvage.take(intact.clone()));
        let it = salvage.finish(Membership::of((1..=members).map(NodeId)));
        (it.kept.index.0, it.last.0, it.may_continue, it.stranded.len())
    }

    #[test]
    fn entries_are_kept_up_to_the_first_missing_one() {
        use Intact::Gap;
        assert_eq!(
            salvaged(1, &[entry(1, 1), Gap, entry(2, 3), entry(2, 4)]),
            (4, 4, false, 0)
        );
        assert_eq!(
            salvaged(1, &[entry(1, 3), Gap, entry(1, 5), entry(1, 6)]),
            (3, 6, false, 2)
        );
        assert_eq!(salvaged(1, &[entry(1, 3), Gap]), (3, 3, true, 0));
        assert_eq!(
            salvaged(1, &[entry(1, 3), Gap, Intact::Last(Index(4))]),
            (3, 4, false, 0)
        );
    }

    #[test]
    fn the_newest_configuration_counts_wherever_it_is_found() {
        let mark = |index, members| {
            let meta = SnapMeta {
                last: LogId::new(1, index),
                config: Membership::of((1..=members).map(NodeId)),
            };
            let origin = Origin::Compacted;
            LogStart { origin, meta }.record()
        };
        let mut salvage = Salvage::new(LogId::new(1, 9));
        for record in [mark(2, 1), mark(7, 3), mark(2, 1)] {
            salvage.take(Intact::Record(record));
        }
        assert_eq!(salvage.finish(Membership::default()).records[0], mark(9, 3));
    }

    #[test]
    fn two_histories_are_never_joined() {
        // The gap may hide another leader's entry 3.
        let found = [entry(1, 3), entry(1, 4), Intact::Gap, entry(2, 4)];
        assert_eq!(salvaged(3, &found), (3, 4, false, 1));
        assert_eq!(salvaged(1, &found), (4, 4, false, 0));
        let truncated = Intact::Record(Record::Truncate { after: Index(2) });
        assert_eq!(salvaged(3, &[entry(1, 3), truncated]), (2, 2, false, 0));
    }
}
