//! The hash that etcd's `HashKV` gives, kept up to date while the store grows: reading a large store takes
//! seconds.
//!
//! It is the CRC32C of the older changes that are still in force, followed by all changes after the compacted
//! revision. So a new change can remove an old one from the middle. A tree holds the checksums over the old
//! ones, so that such a removal is quick.

use std::collections::HashMap;

use quorate_kv::{Event, EventKind};

use super::buckets::{KEYS, event_row};

/// CRC32C's polynomial, with the lowest power in the highest bit.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// The polynomial 1.
const ONE: u32 = 1 << 31;

/// The checksum of some bytes, and what it takes to append it to that of others.
#[derive(Clone, Copy)]
struct Sum {
    crc: u32,
    /// x to the power of the number of bits.
    shift: u32,
}

impl Sum {
    const EMPTY: Sum = Sum { crc: 0, shift: ONE };

    fn of(bytes: &[u8]) -> Sum {
        let (mut shift, mut power, mut rest) = (ONE, ONE >> 8, bytes.len());
        while rest > 0 {
            if rest % 2 == 1 {
                shift = product(shift, power);
            }
            power = product(power, power);
            rest /= 2;
        }
        let crc = crc32c::crc32c(bytes);
        Sum { crc, shift }
    }

    fn followed_by(self, next: Sum) -> Sum {
        Sum {
            crc: product(next.shift, self.crc) ^ next.crc,
            shift: product(next.shift, self.shift),
        }
    }
}

/// The product of two polynomials, modulo CRC32C's.
fn product(a: u32, mut b: u32) -> u32 {
    let mut sum = 0;
    for bit in (0..32).rev() {
        if a >> bit & 1 == 1 {
            sum ^= b;
        }
        b = b >> 1 ^ if b & 1 == 1 { POLYNOMIAL } else { 0 };
    }
    sum
}

fn sum_of(event: &Event) -> Sum {
    let (key, value) = event_row(event.clone());
    Sum::of(&key).followed_by(Sum::of(&value))
}

/// A row of etcd that [only records a revision](super::buckets::is_marker). The copy does not store it, but
/// etcd hashes it like a key that exists. It is never above the compacted revision.
pub(super) struct Marker {
    pub revision: i64,
    pub key: Vec<u8>,
    pub value: Vec<u8>,
}

/// The hash of all keys with their history.
pub(super) struct KeysHash {
    /// The compacted revision.
    pub compacted: i64,
    /// The last revision that was added.
    pub through: i64,
    /// The old changes: their revisions, and checksums of their keys.
    old: Vec<(i64, u32)>,
    /// A binary tree of checksums. The old changes are its leaves, from the middle on. Entry n covers the
    /// entries 2n and 2n + 1, so entry 1 covers all; entry 0 is unused.
    tree: Vec<Sum>,
    all_old: Sum,
    new: Sum,
    has_marker: bool,
}

impl KeysHash {
    /// `old` passes on, in order, the earlier changes that are still in force at the compacted revision, and
    /// all changes of that revision.
    pub fn new(
        compacted: i64,
        marker: Option<&Marker>,
        old: impl FnOnce(&mut dyn FnMut(Event)) -> std::io::Result<()>,
    ) -> std::io::Result<KeysHash> {
        let (mut names, mut sums) = (Vec::new(), Vec::new());
        let mut at_compacted = HashMap::new();
        old(&mut |event| {
            // A transaction may put a key and delete it again. etcd's compaction removes that put.
            if event.kv.mod_revision == compacted
                && let Some(superseded) = at_compacted.remove(&event.kv.key)
            {
                sums[superseded] = Sum::EMPTY;
            }
            // Some releases keep a deletion at the compacted revision, and some do not. So none counts it.
            if event.kind == EventKind::Put {
                if event.kv.mod_revision == compacted {
                    at_compacted.insert(event.kv.key.clone(), sums.len());
                }
                names.push(name(event.kv.mod_revision, &event.kv.key));
                sums.push(sum_of(&event));
            }
        })?;
        if let Some(marker) = marker {
            let at = names.partition_point(|name| name.0 < marker.revision);
            names.insert(at, name(marker.revision, b""));
            sums.insert(at, Sum::of(&marker.key).followed_by(Sum::of(&marker.value)));
        }
        let half = sums.len().next_power_of_two();
        let mut tree = vec![Sum::EMPTY; half];
        tree.append(&mut sums);
        tree.resize(2 * half, Sum::EMPTY);
        for at in (1..half).rev() {
            tree[at] = tree[2 * at].followed_by(tree[2 * at + 1]);
        }
        Ok(KeysHash {
            compacted,
            through: compacted.max(0),
            old: names,
            all_old: tree[1],
            tree,
            new: Sum::EMPTY,
            has_marker: marker.is_some(),
        })
    }

    /// Adds the next change, which must have its previous version.
    pub fn add(&mut self, event: &Event) {
        self.new = self.new.followed_by(sum_of(event));
        if let Some(before) = &event.prev_kv
            && before.mod_revision <= self.compacted
        {
            self.remove(name(before.mod_revision, &before.key));
        }
    }

    fn remove(&mut self, name: (i64, u32)) {
        let first = self.old.partition_point(|old| old.0 < name.0);
        let Some(at) = self.old[first..].iter().position(|old| *old == name) else {
            return;
        };
        let mut at = self.tree.len() / 2 + first + at;
        self.tree[at] = Sum::EMPTY;
        while at > 1 {
            at /= 2;
            self.tree[at] = self.tree[2 * at].followed_by(self.tree[2 * at + 1]);
        }
    }

    /// The hash. As in etcd, all old changes count if there is no key any more.
    pub fn value(&self, has_keys: bool) -> u32 {
        let old = if has_keys || self.has_marker {
            self.tree[1]
        } else {
            self.all_old
        };
        Sum::of(KEYS.as_bytes())
            .followed_by(old)
            .followed_by(self.new)
            .crc
    }
}

fn name(revision: i64, key: &[u8]) -> (i64, u32) {
    (revision, crc32c::crc32c(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_add_up_to_the_checksum_of_everything() {
        let bytes: Vec<u8> = (0..3000u32).map(|n| ((n * n) >> 3) as u8).collect();
        for cut in [0, 1, 7, 1500, 3000] {
            let (left, right) = bytes.split_at(cut);
            let sum = Sum::of(left).followed_by(Sum::of(right));
            assert_eq!(
                (sum.crc, sum.shift),
                (crc32c::crc32c(&bytes), Sum::of(&bytes).shift)
            );
        }
    }
}
