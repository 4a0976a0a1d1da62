//! Lists the pages of a commit's tables in file order. All leaves of a B-tree have the same depth, so this reads the
//! branches and only one leaf of each table.

use std::io;
use std::ops::Range;

use super::{Pages, Subtree};

/// See the module. It takes one byte for each block of the file.
pub(crate) struct PageList {
    /// For the first block of each page: 1 + the logarithm of its number of blocks. Other blocks have 0.
    sizes: Vec<u8>,
    /// The pages that are not listed yet, with their heights above the leaves.
    unvisited: Vec<(Subtree, usize)>,
}

impl PageList {
    pub(crate) fn new(pages: &Pages) -> io::Result<PageList> {
        let mut unvisited = Vec::new();
        for root in pages.roots() {
            let (mut first, mut height) = (root.clone(), 0);
            while let node = pages.read(&first, [None; 2])?
                && !node.is_leaf()
            {
                (first, height) = (first.child(&node, 0), height + 1);
            }
            unvisited.push((root, height));
        }
        let sizes = vec![0; pages.blocks as usize];
        Ok(PageList { sizes, unvisited })
    }

    /// Lists up to `count` more pages. Returns whether the list is complete.
    pub(crate) fn extend(&mut self, pages: &Pages, count: usize) -> io::Result<bool> {
        for _ in 0..count {
            let Some((subtree, height)) = self.unvisited.pop() else {
                break;
            };
            let blocks = pages.locate(subtree.link)?;
            self.sizes[blocks.start as usize] = 1 + (blocks.end - blocks.start).ilog2() as u8;
            if height > 0 {
                let node = pages.read(&subtree, [None; 2])?;
                if node.is_leaf() {
                    return Err(pages.damaged(&blocks, "a leaf is in the place of a branch"));
                }
                let children = (0..=node.len())
                    .rev()
                    .map(|index| (subtree.child(&node, index), height - 1));
                self.unvisited.extend(children);
            }
        }
        Ok(self.unvisited.is_empty())
    }

    /// The blocks of each page from this block on.
    pub(crate) fn from(&self, block: u64) -> impl Iterator<Item = Range<u64>> {
        let starts = (block..)
            .zip(&self.sizes[block as usize..])
            .filter(|(_, size)| **size > 0);
        starts.map(|(start, size)| start..start + (1 << (size - 1)))
    }
}
