//! The most work that one entry may cause. Every member does it while the entry is applied, where nothing can wait for
//! memory. These limits are rules of the state machine: changing one would make members diverge.

use std::collections::BTreeSet;

use super::transaction::Overlay;
use super::{KEY_PREFIX, Op, State, Verb, row_key};
use crate::error::Error;

/// The most that a transaction with writes may read.
pub const MAX_WRITE_TXN_READ_BYTES: usize = 8 << 20;

/// How many of its `get-tree` operations may overlap an earlier one. Each passes the same tombstones again, and those
/// cannot be counted, since members remove them at different times.
pub const MAX_OVERLAPPING_TREES: usize = 16;

/// A session cannot hold a large value if its keys would then have more than this size. Releasing them at its end
/// writes all of them again, in one revision.
pub const MAX_HELD_BYTES: usize = 16 << 20;

/// Smaller values are not checked: they cost about as much as any key of a lease.
const LARGE_VALUE_BYTES: usize = 1024;

/// What each held key counts besides its value. This also bounds the check itself.
const HELD_KEY_BYTES: usize = 512;

pub(super) fn has_too_many_trees(ops: &[Op]) -> bool {
    let trees: Vec<_> = ops
        .iter()
        .filter(|op| op.verb == Verb::GetTree)
        .map(|op| &op.key)
        .collect();
    let overlaps = |at: &usize| {
        trees[..*at]
            .iter()
            .any(|tree| tree.starts_with(trees[*at]) || trees[*at].starts_with(tree))
    };
    (0..trees.len()).filter(overlaps).count() > MAX_OVERLAPPING_TREES
}

impl State<'_> {
    /// Whether these writes would let a session exceed [`MAX_HELD_BYTES`].
    pub(super) fn holds_too_much(&self, overlay: &Overlay) -> Result<bool, Error> {
        let written = || overlay.entries.values().flatten();
        let large = written().filter(|entry| entry.value.len() > LARGE_VALUE_BYTES);
        for id in large.filter_map(|entry| entry.session).collect::<BTreeSet<_>>() {
            let held = written().filter(|entry| entry.session == Some(id));
            let mut bytes: usize = held.map(|entry| HELD_KEY_BYTES + entry.value.len()).sum();
            let mut from = row_key(KEY_PREFIX, b"");
            while bytes <= MAX_HELD_BYTES
                && let Some(row) = self.reader.first_attached(id.lease(), from)?
                && row.starts_with(KEY_PREFIX)
            {
                let key = row.slice(KEY_PREFIX.len()..);
                if !overlay.entries.contains_key(&key) {
                    bytes += HELD_KEY_BYTES + self.entry(&key)?.map_or(0, |entry| entry.value.len());
                }
                from = row_key(&row, &[0]);
            }
            if bytes > MAX_HELD_BYTES {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
