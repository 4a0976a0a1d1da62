//! The founders of a cluster, as a short number. Two nodes that were told of different founders count
//! different majorities, and each majority can elect a leader and take writes without the other. Such nodes
//! must never talk as members of one cluster, even if both were given the same cluster id.
//!
//! Only the founders' ids count, in any order. Addresses may differ: a founder can be reached by name and by
//! IP, and containers move. With the same ids majorities overlap, so there is only one cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_base::NodeId;

/// The room in a greeting.
const BITS: u32 = 23;

/// The founding members of a cluster, in 23 bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Founding(u32);

impl Founding {
    /// The node founded nothing, or does not say.
    pub const UNKNOWN: Founding = Founding(0);

    /// These nodes found a cluster together. Unknown if there are none.
    pub fn of(founders: impl IntoIterator<Item = NodeId>) -> Founding {
        let mut ids: Vec<u64> = founders.into_iter().map(|id| id.0).collect();
        ids.sort_unstable();
        ids.dedup();
        if ids.is_empty() {
            return Founding::UNKNOWN;
        }
        let sum = ids.into_iter().fold(0, |sum, id| mix(sum ^ id));
        // 0 means unknown.
        Founding(((sum >> (64 - BITS)) as u32).max(1))
    }

    /// Whether it says who the founders were.
    pub fn is_known(self) -> bool {
        self != Founding::UNKNOWN
    }

    pub(super) fn bits(self) -> u32 {
        self.0
    }

    /// From the bits of a greeting.
    pub(super) fn from_bits(bits: u32) -> Founding {
        Founding(bits)
    }
}

/// Whether a node has ever had a leader. If so, its cluster may have acknowledged writes. Clones share the
/// value, so that every greeting says what is true at its moment.
#[derive(Clone, Debug, Default)]
pub struct Served(Arc<AtomicBool>);

impl Served {
    /// The value at the start of the node.
    pub fn new(yet: bool) -> Served {
        Served(Arc::new(AtomicBool::new(yet)))
    }

    /// There is a leader now.
    pub fn note(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Whether there ever was one.
    pub fn yet(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl PartialEq for Served {
    fn eq(&self, other: &Served) -> bool {
        self.yet() == other.yet()
    }
}

impl Eq for Served {}

/// A step of splitmix64. Members of all releases compare the result, so it never changes.
pub(crate) fn mix(number: u64) -> u64 {
    let mut z = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn of(ids: &[u64]) -> Founding {
        Founding::of(ids.iter().copied().map(NodeId))
    }

    #[test]
    fn only_the_founders_ids_count_not_their_order() {
        assert_eq!(of(&[1, 2, 3]), of(&[3, 1, 2]));
        assert_eq!(of(&[1, 2, 3]), of(&[3, 1, 2, 1]));
        let others: [&[u64]; 8] = [
            &[1],
            &[2],
            &[1, 2],
            &[2, 3],
            &[1, 2, 3],
            &[1, 2, 4],
            &[1, 2, 3, 4],
            &[0],
        ];
        let distinct: BTreeSet<u32> = others.iter().map(|ids| of(ids).0).collect();
        assert_eq!(distinct.len(), others.len());
        assert!(others.iter().all(|ids| of(ids).is_known()));
        assert!(!of(&[]).is_known());
    }

    /// Members of different releases compare it.
    #[test]
    fn the_number_is_the_same_in_every_release() {
        assert_eq!(of(&[1, 2, 3]), Founding(0x6839a3));
    }
}
