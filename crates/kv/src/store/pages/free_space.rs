//! The blocks that redb may overwrite: those that its allocator has, and those that it will get when the last reader of
//! an earlier commit ends. A table that uses such a block reads correctly now, and is destroyed later.

use std::io;
use std::ops::Range;

use super::Pages;
use super::node::number;

const ALLOCATOR: &[u8] = b"allocator_state";
/// The first byte of its keys.
const REGION: u8 = 3;
const TRANSACTION: u8 = 5;
/// Their values are lists of pages.
const PENDING: [&[u8]; 2] = [b"data_pages_unreachable", b"system_pages_unreachable"];

/// One bit for each block of the file.
#[derive(Default)]
pub(super) struct FreeSpace(Vec<u64>);

impl FreeSpace {
    /// Reads all of redb's own tables.
    pub(super) fn read(pages: &Pages) -> io::Result<FreeSpace> {
        let (root, transaction) = pages.system;
        let mut free = FreeSpace(vec![0; pages.blocks.div_ceil(64) as usize]);
        let invalid = || pages.inconsistent("the list of free pages is malformed, or has a page twice");
        let (mut regions, mut is_current) = (Vec::new(), false);
        for (name, tree) in pages.read_tables(root)? {
            for row in pages.walk(tree, &[]) {
                let (key, value) = row?;
                match (&name[..], key.first()) {
                    (ALLOCATOR, Some(&REGION)) => regions.push((key, value)),
                    (ALLOCATOR, Some(&TRANSACTION)) => is_current = number(&value, 0, 8) == Some(transaction),
                    (name, _) if PENDING.contains(&name) => {
                        free.add_list(pages, &value).ok_or_else(invalid)?
                    }
                    _ => {}
                }
            }
        }
        // redb ignores the allocator's state of another commit, and derives a new one from the tables.
        for (key, state) in regions.iter().filter(|_| is_current) {
            let added =
                number(key, 1, 2).and_then(|region| free.add_region(pages.regions.start(region), state));
            added.ok_or_else(invalid)?;
        }
        Ok(free)
    }

    pub(super) fn overlaps(&self, mut blocks: Range<u64>) -> bool {
        blocks.any(|block| {
            self.0
                .get(block as usize / 64)
                .is_some_and(|word| word >> (block % 64) & 1 != 0)
        })
    }

    /// `None` if a block is free already. The allocator's state is saved before the file is cut, so it may go beyond
    /// the end.
    fn add(&mut self, blocks: Range<u64>) -> Option<()> {
        let mut block = blocks.start;
        while block < blocks.end
            && let Some(word) = self.0.get_mut(block as usize / 64)
        {
            let count = (64 - block % 64).min(blocks.end - block);
            let bits = u64::MAX >> (64 - count) << (block % 64);
            if *word & bits != 0 {
                return None;
            }
            *word |= bits;
            block += count;
        }
        Some(())
    }

    /// A list is a count (2 bytes) and page numbers (8 each).
    fn add_list(&mut self, pages: &Pages, list: &[u8]) -> Option<()> {
        (0..number(list, 0, 2)? as usize)
            .try_for_each(|index| self.add(pages.blocks_of(number(list, 2 + 8 * index, 8)?)))
    }

    /// A region's buddy allocator has a tree of bitmaps for each page size. The last level of a tree is a length
    /// (4 bytes) and one bit for each page, which is 0 if the page is free.
    fn add_region(&mut self, start: u64, state: &[u8]) -> Option<()> {
        let orders = usize::from(*state.first().filter(|max_order| **max_order < 32)?) + 1;
        for order in 0..orders {
            let tree = section(state, 8, orders, order)?;
            let levels = number(tree, 0, 4)? as usize;
            let bitmap = section(tree, 4, levels, levels.checked_sub(1)?)?;
            let len = number(bitmap, 0, 4)?;
            for word in 0..len.div_ceil(64) {
                let mut free = !number(bitmap, 4 + 8 * word as usize, 8)?;
                while free != 0 {
                    let page = 64 * word + u64::from(free.trailing_zeros());
                    free &= free - 1;
                    if page < len {
                        self.add(start + (page << order)..start + ((page + 1) << order))?;
                    }
                }
            }
        }
        Some(())
    }
}

/// One of `count` sections. They follow the list of their end offsets, which begins at `ends`.
fn section(bytes: &[u8], ends: usize, count: usize, index: usize) -> Option<&[u8]> {
    let end = |index: usize| Some(number(bytes, ends + 4 * index, 4)? as usize);
    let start = index.checked_sub(1).map_or(Some(ends + 4 * count), end)?;
    bytes.get(start..end(index)?)
}
