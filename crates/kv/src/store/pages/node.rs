//! One page of a B-tree. All numbers are little-endian.
//!
//! | page | bytes |
//! | --- | --- |
//! | leaf | 1, padding, count (2), the end offsets of the keys and then of the values (4 each), the keys, the values |
//! | branch | 2, padding, count (2), padding (4), the children's checksums (16 each) and numbers (8 each), the end offsets of the keys, the keys |
//!
//! A branch has one child more than keys, and a key is an upper bound of the child before it. Keys or values of a
//! fixed width have no offsets.

use bytes::Bytes;
use twox_hash::XxHash3_128;

const LEAF: u8 = 1;
const BRANCH: u8 = 2;

/// The fixed widths of a tree's keys and values.
pub(super) type Widths = [Option<usize>; 2];

/// The number in `len` bytes from `at` on.
#[inline]
pub(super) fn number(bytes: &[u8], at: usize, len: usize) -> Option<u64> {
    let mut number = [0; 8];
    number[..len].copy_from_slice(bytes.get(at..)?.get(..len)?);
    Some(u64::from_le_bytes(number))
}

/// A reference to a page.
#[derive(Clone, Copy)]
pub(super) struct Link {
    pub page: u64,
    pub checksum: u128,
}

impl Link {
    fn read(bytes: &[u8], page_at: usize, checksum_at: usize) -> Option<Link> {
        Some(Link {
            page: number(bytes, page_at, 8)?,
            checksum: u128::from_le_bytes(*bytes.get(checksum_at..)?.first_chunk()?),
        })
    }

    /// The reference to a tree's root that begins at this byte.
    pub(super) fn of_root(bytes: &[u8], at: usize) -> Option<Link> {
        Link::read(bytes, at, at + 8)
    }
}

/// A well-formed page. It has at least one key.
pub(super) struct Node {
    bytes: Bytes,
    keys: usize,
    /// Where each key and then each value begins, and where the last one ends. They ascend, and lie within the page.
    offsets: Vec<usize>,
}

impl Node {
    pub(super) fn parse(bytes: Bytes, widths: Widths) -> Option<Node> {
        let keys = number(&bytes, 2, 2).filter(|keys| *keys > 0)? as usize;
        let (mut at, widths) = match bytes[0] {
            LEAF => (4, &widths[..]),
            BRANCH => (8 + 24 * (keys + 1), &widths[..1]),
            _ => return None,
        };
        let mut end = at + 4 * keys * widths.iter().filter(|width| width.is_none()).count();
        let mut offsets = Vec::with_capacity(1 + keys * widths.len());
        offsets.push(end);
        for width in widths {
            for _ in 0..keys {
                if let Some(width) = width {
                    end += width;
                } else {
                    end = number(&bytes, at, 4)? as usize;
                    at += 4;
                }
                offsets.push(end);
            }
        }
        (offsets.is_sorted() && end <= bytes.len()).then_some(Node { bytes, keys, offsets })
    }

    /// The used bytes of a leaf without fixed widths, if this may be its first block.
    pub(super) fn leaf_length(block: &[u8]) -> Option<u64> {
        let rows = number(block, 2, 2).filter(|rows| block[0] == LEAF && *rows > 0)?;
        number(block, 8 * rows as usize, 4)
    }

    pub(super) fn is_leaf(&self) -> bool {
        self.bytes[0] == LEAF
    }

    /// The number of keys.
    pub(super) fn len(&self) -> usize {
        self.keys
    }

    /// The bytes of the page.
    pub(super) fn size(&self) -> usize {
        self.bytes.len()
    }

    /// The page without the rest, which may hold deleted rows.
    pub(super) fn used(&self) -> Bytes {
        self.bytes.slice(..self.offsets[self.offsets.len() - 1])
    }

    /// redb's checksum, which covers the used bytes.
    pub(super) fn checksum(&self) -> u128 {
        XxHash3_128::oneshot(&self.bytes[..self.offsets[self.offsets.len() - 1]])
    }

    fn field(&self, index: usize) -> &[u8] {
        &self.bytes[self.offsets[index]..self.offsets[index + 1]]
    }

    pub(super) fn key(&self, index: usize) -> Bytes {
        self.bytes.slice_ref(self.field(index))
    }

    pub(super) fn value(&self, index: usize) -> Bytes {
        self.bytes.slice_ref(self.field(self.keys + index))
    }

    pub(super) fn child(&self, index: usize) -> Link {
        Link::read(&self.bytes, 8 + 16 * (self.keys + 1) + 8 * index, 8 + 16 * index)
            .expect("the children come before the keys")
    }

    pub(super) fn is_sorted(&self) -> bool {
        (1..self.keys).all(|index| self.field(index - 1) < self.field(index))
    }

    /// The number of keys before `key`.
    pub(super) fn search(&self, key: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.keys);
        while low < high {
            let middle = low.midpoint(high);
            (low, high) = if self.field(middle) < key {
                (middle + 1, high)
            } else {
                (low, middle)
            };
        }
        low
    }
}
