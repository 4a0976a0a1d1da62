//! Scans whole tables of an open store, for hashes and defragmentations. redb would read one page at a time, and
//! displace the pages that clients need from its cache. This reads consecutive pages together, and keeps none.

use std::io;
use std::ops::Range;
use std::sync::Weak;

use bytes::Bytes;
use redb::{ReadTransaction, StorageBackend, TableHandle};

use super::node::{Link, Node};
use super::walk::{PageSource, RawRow, Walk};
use super::{HEADER_BYTES, Regions, Subtree, Tree, primary_slot};
use crate::store::backend::Backend;
use crate::store::checked::damage_error;
use crate::store::file::{Engine, engine, open_if_there};
use crate::store::layout::{BLOCK, place};
use crate::store::row::Definition;

/// Pages are read together up to this many blocks, which stay in the processor's cache until they are used.
const RUN_BLOCKS: u64 = 16;

/// The rows of a table in order. A row may share its memory with the pages that were read together.
pub(crate) type Scan<'a> = Box<dyn Iterator<Item = RawRow> + Send + Sync + 'a>;

/// Like [`Committed::rows`], but slower. It works with any format, and redb's cache may have a page that is damaged in the file.
pub(crate) fn through_engine<'a>(
    txn: &ReadTransaction,
    table: Definition,
    from: &'a [u8],
) -> io::Result<Scan<'a>> {
    let rows = open_if_there(txn, table)?.map(|table| table.range_owned(from..));
    let rows = rows.transpose().map_err(engine)?;
    Ok(Box::new(rows.into_iter().flatten().map(|row| {
        let (key, value) = row.map_err(engine)?;
        Ok([key, value].map(|raw| Bytes::copy_from_slice(raw.value())).into())
    })))
}

/// The tables as of one commit. If the file changes meanwhile, a read transaction of that commit must pin the pages.
pub(crate) struct Committed {
    open: Weak<()>,
    backend: Backend,
    regions: Regions,
    /// The root of the list of tables.
    root: Option<Link>,
}

impl Committed {
    /// The last commit, or `None` if its format is unknown. No other may be under way. This does not read the disk.
    pub(crate) fn last(db: &Engine, backend: &Backend) -> io::Result<Option<Committed>> {
        let mut header = [0; HEADER_BYTES];
        backend.read(0, &mut header)?;
        Ok(primary_slot(&header).map(|slot| Committed {
            open: db.while_open(),
            backend: backend.clone(),
            regions: Regions::of(&header),
            root: Link::of_root(&header, slot + 8).filter(|_| header[slot + 1] != 0),
        }))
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
        let source = ReadAhead {
            commit: self,
            file_blocks: self.backend.len()? / BLOCK,
            ahead: (0, Bytes::new()),
        };
        Ok(Box::new(Walk::new(source, tree, from)))
    }

    fn read(&self, blocks: Range<u64>) -> io::Result<Bytes> {
        // Nothing pins the pages of a closed database.
        if self.open.strong_count() == 0 {
            return Err(self.backend.damage().why_closed());
        }
        let mut bytes = vec![0; ((blocks.end - blocks.start) * BLOCK) as usize];
        self.backend.read(blocks.start * BLOCK, &mut bytes)?;
        Ok(bytes.into())
    }

    fn damaged(&self, bytes: Range<u64>, why: &str) -> io::Error {
        damage_error(self.backend.damage().record_at(bytes, why))
    }
}

struct ReadAhead<'a> {
    commit: &'a Committed,
    file_blocks: u64,
    /// The number of the first block that was read ahead, and whole pages from there on.
    ahead: (u64, Bytes),
}

impl PageSource for ReadAhead<'_> {
    /// Reads ahead only pages that come next in the tree. A free block may have a wrong checksum.
    fn node(&mut self, subtree: &Subtree, siblings: impl Iterator<Item = Link>) -> io::Result<Node> {
        let blocks = self.commit.regions.blocks_of(subtree.link.page);
        if blocks.end > self.file_blocks {
            return Err(self
                .commit
                .damaged(0..0, "a page lies beyond the end of the file"));
        }
        let len = ((blocks.end - blocks.start) * BLOCK) as usize;
        if self.ahead.0 != blocks.start || self.ahead.1.len() < len {
            let mut run = blocks.clone();
            for next in siblings {
                let next = self.commit.regions.blocks_of(next.page);
                if next.start != run.end || next.end > self.file_blocks.min(run.start + RUN_BLOCKS) {
                    break;
                }
                run.end = next.end;
            }
            self.ahead.1 = self.commit.read(run)?;
        }
        self.ahead.0 = blocks.end;
        let node = Node::parse(self.ahead.1.split_to(len), [None; 2]);
        node.filter(|node| node.is_sorted() && subtree.admits(node))
            .ok_or_else(|| {
                let bytes = place(blocks.start)..place(blocks.end - 1) + BLOCK;
                self.commit.damaged(bytes, "malformed or misplaced page")
            })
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
    fn a_scan_fails_at_a_misplaced_page_and_once_the_database_is_closed() {
        let file = File::begin(&MemDisk::default(), &Options::default(), None).unwrap();
        let txn = begin(&file.db).unwrap();
        for n in [8, 9] {
            txn.open_table(TABLES[0])
                .unwrap()
                .insert(&[n][..], &[n; 3000][..])
                .unwrap();
        }
        txn.commit().unwrap();
        let commit = Committed::last(&file.db, &file.backend).unwrap().unwrap();
        let [first, second] = [8, 9].map(|n| {
            (1..300)
                .find(|block| commit.read(*block..block + 1).is_ok_and(|page| page[2000] == n))
                .unwrap()
        });
        file.backend
            .write(second * BLOCK, &commit.read(first..first + 1).unwrap())
            .unwrap();
        let rows = commit.rows(TABLES[0], &[]).unwrap();
        assert_eq!(Vec::from_iter(rows.map(|row| row.is_ok())), [true, false]);
        drop(file);
        let closed = engine(redb::Error::DatabaseClosed).to_string();
        assert_eq!(commit.read(first..first + 1).unwrap_err().to_string(), closed);
    }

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
            let commit = Committed::last(&file.db, &file.backend).unwrap().unwrap();
            readers.insert(0, (file.db.begin_read().unwrap(), commit));
            readers.truncate(3);

            let (txn, commit) = readers.last().unwrap();
            let from = format!("{:0200}", random.below(300));
            let rows = through_engine(txn, TABLES[0], from.as_bytes()).unwrap();
            let scan = commit.rows(TABLES[0], from.as_bytes()).unwrap();
            assert!(scan.map(Result::unwrap).eq(rows.map(Result::unwrap)));
            assert_eq!(
                commit.rows(Definition::new("just missing"), &[]).unwrap().count(),
                0
            );
        }
    }
}
