//! The unapplied entries that a confirmation of leadership must wait for.
//!
//! A read waits until everything committed is applied, which one long command can delay for seconds. Some
//! requests, such as the renewal of a lease, depend on few commands. The state machine marks those with a
//! *conflict key*, and the leader notes the last entry with each key as it appends them.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_base::Index;

/// Returns the conflict key of a command, if it has one.
pub type ConflictKey = fn(&Bytes) -> Option<u64>;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Conflicts {
    key_of: Option<ConflictKey>,
    /// The first entry of this leader's term. The keys of earlier entries are unknown.
    term_start: Index,
    /// The last entry with each key, until it is applied.
    latest: BTreeMap<u64, Index>,
    /// The unapplied entries that have a key, in order.
    order: VecDeque<(Index, u64)>,
}

impl Conflicts {
    pub(crate) fn classify_with(&mut self, key_of: ConflictKey) {
        self.key_of = Some(key_of);
    }

    /// This node has become the leader and appended its first entry at `index`.
    pub(crate) fn begin_term(&mut self, index: Index) {
        self.term_start = index;
        self.latest.clear();
        self.order.clear();
    }

    /// This leader has appended a command at `index`.
    pub(crate) fn appended(&mut self, index: Index, command: &Bytes) {
        if let Some(key) = self.key_of.and_then(|key_of| key_of(command)) {
            self.latest.insert(key, index);
            self.order.push_back((index, key));
        }
    }

    pub(crate) fn applied(&mut self, applied: Index) {
        while let Some((index, key)) = self.order.pop_front_if(|first| first.0 <= applied) {
            if self.latest.get(&key) == Some(&index) {
                self.latest.remove(&key);
            }
        }
    }

    /// How far the log must be applied to include all commands with these keys up to `read_index`.
    pub(crate) fn needed(&self, keys: &[u64], read_index: Index) -> Index {
        let entries = keys.iter().filter_map(|key| self.latest.get(key).copied());
        entries.fold(self.term_start, Index::max).min(read_index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_earlier_terms_and_entries_with_the_keys_are_needed() {
        let mut conflicts = Conflicts::default();
        conflicts.classify_with(|command| command.first().map(|key| u64::from(*key)));
        conflicts.begin_term(Index(3));
        for (index, command) in [(4, &[1][..]), (5, &[]), (6, &[2]), (7, &[]), (8, &[1])] {
            conflicts.appended(Index(index), &Bytes::copy_from_slice(command));
        }
        assert_eq!(conflicts.needed(&[9], Index(7)), Index(3));
        assert_eq!(conflicts.needed(&[9, 2], Index(7)), Index(6));
        assert_eq!(
            conflicts.needed(&[1], Index(7)),
            Index(7),
            "entry 8 hides entry 4"
        );
        conflicts.applied(Index(6));
        assert_eq!(conflicts.needed(&[2], Index(9)), Index(3));
        assert_eq!(conflicts.needed(&[1], Index(9)), Index(8));
        conflicts.applied(Index(8));
        assert!(conflicts.latest.is_empty() && conflicts.order.is_empty());
    }
}
