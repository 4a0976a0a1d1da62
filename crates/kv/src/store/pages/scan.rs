//! Scans whole tables of an open store, for hashes and defragmentations. redb would read one page at a time, and
//! displace the pages that clients need from its cache. This reads consecutive pages together, and keeps none.

use std::io;
use std::ops::Range;
use std::sync::Weak;

use bytes::Bytes;
use redb::{StorageBackend, TableHandle};

use super::node::{Link, Node};
use super::{FORMAT_VERSION, HEADER_BYTES, Regions, Subtree, Tree, primary_slot};
use crate::store::backend::Backend;
use crate::store::checked::damage_error;
use crate::store::file::{Engine, engine};
use crate::store::layout::{BLOCK, place};
use crate::store::row::Definition;

/// Pages are read together up to this many blocks, which stay in the processor's cache until they are used.
const RUN_BLOCKS: u64 = 16;

/// The tables as of one commit. If the file changes meanwhile, a read transaction of that commit must pin the pages.
pub(crate) struct Committed {
    open: Weak<()>,
    backend: Backend,
    regions: Regions,
    /// The root of the list of tables.
    root: Option<Link>,
}

impl Committed {
    /// The last commit. No other may be under way. This does not read the disk.
    pub(crate) fn last(db: &Engine, backend: &Backend) -> io::Result<Committed> {
        let mut header = [0; HEADER_BYTES];
        backend.read(0, &mut header)?;
        let slot = &header[primary_slot(&header)..];
        if slot[0] != FORMAT_VERSION {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "unknown format of the storage engine",
            ));
        }
        Ok(Committed {
            open: db.while_open(),
            backend: backend.clone(),
            regions: Regions::of(&header),
            root: Link::of_root(slot, 8).filter(|_| slot[1] != 0),
        })
    }

    /// The encoded rows of a table in order, from this key on. A missing table has none.
    pub(crate) fn rows<'a>(&'a self, table: Definition, from: &'a [u8]) -> io::Result<Scan<'a>> {
        let tables = Tree {
            root: self.root,
            ..Tree::default()
        };
        let name = table.name().as_bytes();
        let tree = match self.scan(tables, name)?.next().transpose()? {
            Some((found, definition)) if found == name => Tree::of_table(&definition)
                .ok_or_else(|| self.damaged(0..0, "the list of tables is malformed"))?,
            _ => Tree::default(),
        };
        self.scan(tree, from)
    }

    fn scan<'a>(&'a self, tree: Tree, from: &'a [u8]) -> io::Result<Scan<'a>> {
        Ok(Scan {
            commit: self,
            file_blocks: self.backend.len()? / BLOCK,
            from,
            pending: Vec::from_iter(tree.whole()),
            leaf: None,
            ahead: (0, Bytes::new()),
        })
    }

    fn read(&self, blocks: Range<u64>) -> io::Result<Bytes> {
        // Nothing pins the pages of a closed database.
        if self.open.strong_count() == 0 {
            return Err(engine(redb::Error::DatabaseClosed));
        }
        let mut bytes = vec![0; ((blocks.end - blocks.start) * BLOCK) as usize];
        self.backend.read(blocks.start * BLOCK, &mut bytes)?;
        Ok(bytes.into())
    }

    fn damaged(&self, bytes: Range<u64>, why: &str) -> io::Error {
        damage_error(self.backend.damage().record_at(bytes, why))
    }
}

/// The keys and values of a table. Each shares its memory with the pages that were read together.
pub(crate) struct Scan<'a> {
    commit: &'a Committed,
    file_blocks: u64,
    from: &'a [u8],
    /// The pages to enter. The next one is last.
    pending: Vec<Subtree>,
    /// The current leaf, and its rows that are left.
    leaf: Option<(Node, Range<usize>)>,
    /// The number of the first block that was read ahead, and whole pages from there on.
    ahead: (u64, Bytes),
}

impl Scan<'_> {
    /// Reads ahead only pages that come next in the tree. A free block may have a wrong checksum.
    fn read(&mut self, blocks: &Range<u64>) -> io::Result<Bytes> {
        if blocks.end > self.file_blocks {
            return Err(self
                .commit
                .damaged(0..0, "a page lies beyond the end of the file"));
        }
        let len = ((blocks.end - blocks.start) * BLOCK) as usize;
        if self.ahead.0 != blocks.start || self.ahead.1.len() < len {
            let mut run = blocks.clone();
            for next in self.pending.iter().rev() {
                let next = self.commit.regions.blocks_of(next.link.page);
                if next.start != run.end || next.end > self.file_blocks.min(run.start + RUN_BLOCKS) {
                    break;
                }
                run.end = next.end;
            }
            self.ahead.1 = self.commit.read(run)?;
        }
        self.ahead.0 = blocks.end;
        Ok(self.ahead.1.split_to(len))
    }

    fn enter(&mut self, subtree: &Subtree) -> io::Result<()> {
        let blocks = self.commit.regions.blocks_of(subtree.link.page);
        let node = Node::parse(self.read(&blocks)?, [None; 2]);
        let Some(node) = node.filter(|node| node.is_sorted() && subtree.admits(node)) else {
            let bytes = place(blocks.start)..place(blocks.end - 1) + BLOCK;
            return Err(self.commit.damaged(bytes, "malformed or misplaced page"));
        };
        let (first, len) = (node.search(self.from), node.len());
        if node.is_leaf() {
            self.leaf = Some((node, first..len));
        } else {
            let children = (first..=len).rev().map(|index| subtree.child(&node, index));
            self.pending.extend(children);
        }
        Ok(())
    }
}

impl Iterator for Scan<'_> {
    type Item = io::Result<(Bytes, Bytes)>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((leaf, left)) = &mut self.leaf
                && let Some(index) = left.next()
            {
                return Some(Ok((leaf.key(index), leaf.value(index))));
            }
            let subtree = self.pending.pop()?;
            if let Err(error) = self.enter(&subtree) {
                return Some(Err(error));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_testkit::Random;
    use quorate_testkit::disk::MemDisk;
    use redb::ReadableDatabase;

    use super::*;
    use crate::Options;
    use crate::store::file::{File, begin};
    use crate::store::row::TABLES;

    #[test]
    fn a_scan_has_the_rows_of_its_read_transaction_after_later_commits() {
        let file = File::begin(&MemDisk::default(), &Options::default(), None).unwrap();
        let (mut random, mut readers) = (Random(1), Vec::new());
        for round in 0..12 {
            let txn = begin(&file.db).unwrap();
            let mut table = txn.open_table(TABLES[0]).unwrap();
            for _ in 0..200 {
                let key = format!("{:0200}", random.below(600));
                let value = vec![round; (1 << random.below(15)) - 1];
                table.insert(key.as_bytes(), &value[..]).unwrap();
            }
            drop(table);
            txn.commit().unwrap();
            let commit = Committed::last(&file.db, &file.backend).unwrap();
            readers.insert(0, (file.db.begin_read().unwrap(), commit));
            readers.truncate(3);

            let (txn, commit) = readers.last().unwrap();
            let from = format!("{:0200}", random.below(300));
            let table = txn.open_table(TABLES[0]).unwrap();
            let rows = table.range(from.as_bytes()..).unwrap().map(Result::unwrap);
            let rows = rows.map(|(key, value)| [key, value].map(|raw| Bytes::copy_from_slice(raw.value())));
            let scan = commit.rows(TABLES[0], from.as_bytes()).unwrap();
            assert!(scan.map(|row| <[Bytes; 2]>::from(row.unwrap())).eq(rows));
            assert_eq!(
                commit.rows(Definition::new("just missing"), &[]).unwrap().count(),
                0
            );
        }
    }
}
