//! Verifies that pages in file order are exactly those of a commit's tables, in constant memory.
//!
//! A page may come before or after its parent. So each reference adds a hash of the place and the checksum that it
//! expects to a sum, and each page subtracts the hash of its own. The sum ends at zero if every reference has its page,
//! and every page one reference.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use twox_hash::XxHash3_128;

use super::Pages;
use super::node::{Link, Node};

/// See the module.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Audit {
    /// The block after the last page.
    pub(crate) next: u64,
    pub(crate) sum: u64,
}

impl Audit {
    /// Takes the next page, and returns its used bytes. The rest of a page may hold deleted rows.
    pub(crate) fn add(&mut self, pages: &Pages, blocks: &Range<u64>, bytes: Bytes) -> io::Result<Bytes> {
        let node = Node::parse(bytes, [None; 2]).filter(Node::is_sorted);
        let node = node.ok_or_else(|| pages.damaged(blocks, "malformed page"))?;
        if blocks.start < self.next || pages.free.overlaps(blocks.clone()) {
            return Err(pages.damaged(blocks, "the page overlaps another one, or counts as free"));
        }
        self.next = blocks.end;
        self.sum = self.sum.wrapping_sub(hash(blocks, node.checksum()));
        if !node.is_leaf() {
            (0..=node.len()).for_each(|index| self.expect(pages, node.child(index)));
        }
        Ok(node.used())
    }

    /// Call this after the last page.
    pub(crate) fn finish(mut self, pages: &Pages) -> io::Result<()> {
        pages.roots().for_each(|root| self.expect(pages, root.link));
        if self.sum != 0 {
            return Err(pages.inconsistent("a page is missing, or is not the one that its parent expects"));
        }
        Ok(())
    }

    fn expect(&mut self, pages: &Pages, link: Link) {
        self.sum = self
            .sum
            .wrapping_add(hash(&pages.blocks_of(link.page), link.checksum));
    }
}

fn hash(blocks: &Range<u64>, checksum: u128) -> u64 {
    let fields = [u128::from(blocks.start) << 64 | u128::from(blocks.end), checksum];
    XxHash3_128::oneshot(fields.map(u128::to_le_bytes).as_flattened()) as u64
}
