//! Finds leaves without their trees. A damaged branch hides hundreds of them, which are intact and still allocated.

use std::io;
use std::ops::Range;

use bytes::Bytes;

use super::Pages;
use super::free_space::FreeSpace;
use super::node::Node;
use crate::store::checked::if_intact;
use crate::store::layout::BLOCK;

/// The blocks of a leaf, and the number of a row in it.
#[derive(Clone, Debug)]
pub(crate) struct RowAddress(Range<u64>, usize);

impl Pages {
    /// Visits the rows of every allocated leaf, of whichever table. Free blocks are left out: they may be remains of
    /// a long value, in which a client can put anything.
    pub(crate) fn scan_leaves(
        &self,
        mut visit: impl FnMut(Bytes, Bytes, RowAddress) -> io::Result<()>,
    ) -> io::Result<()> {
        let free = FreeSpace::read(self)?;
        let mut next = 1;
        while next < self.blocks {
            let first = next..next + 1;
            next = first.end;
            if !free.overlaps(first.clone())
                && let Some(length) =
                    if_intact(self.read_blocks(&first))?.and_then(|block| Node::leaf_length(&block))
                && let blocks = (first.start..first.start + length.div_ceil(BLOCK).next_power_of_two())
                && blocks.end <= self.blocks
                && let Some(leaf) = if_intact(self.read_leaf(&blocks))?
            {
                for row in 0..leaf.len() {
                    visit(leaf.key(row), leaf.value(row), RowAddress(blocks.clone(), row))?;
                }
                next = blocks.end;
            }
        }
        Ok(())
    }

    /// The value of a row that [`scan_leaves`](Pages::scan_leaves) has found.
    pub(crate) fn value_at(&self, RowAddress(blocks, row): &RowAddress) -> io::Result<Bytes> {
        Ok(self.read_leaf(blocks)?.value(*row))
    }

    fn read_leaf(&self, blocks: &Range<u64>) -> io::Result<Node> {
        Node::parse(self.read_blocks(blocks)?, [None; 2]).ok_or_else(|| self.inconsistent("malformed page"))
    }
}
