//! Reads the last commit of a store's file without redb, for scrubs, salvages and copies. All knowledge of redb's file format
//! (version 3, as its design document describes it) is in this module.
//!
//! redb trusts its pages: it panics on a malformed one, and takes the rows of a misplaced one as they are. This
//! verifies each page that it reads, reports a bad one as damage, and can continue after it. The file must not change
//! meanwhile, unless the commit is [pinned](crate::store::pin).

mod audit;
mod free_space;
mod list;
mod node;
mod orphans;
pub(crate) mod scan;
mod walk;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::DiskFile;
use redb::TableHandle;

use crate::store::checked::{ChecksummedFile, damage_error};
use crate::store::file::FILE;
use crate::store::layout::{BLOCK, place};
use crate::store::row::Definition;
pub(crate) use audit::Audit;
use free_space::FreeSpace;
pub(crate) use list::PageList;
use node::{Link, Node, Widths, number};
pub(crate) use orphans::RowAddress;
use walk::{PageSource, RawRow, Walk};

const FORMAT_VERSION: u8 = 3;
pub(crate) const HEADER_BYTES: usize = 320;
/// A page has at most two to this power of blocks.
pub(crate) const MAX_ORDER: u8 = 20;
/// Look-ups keep about this many bytes of pages.
const CACHE_BYTES: usize = 4 << 20;

/// How much a reader verifies besides the checksums of blocks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Checks {
    /// Each page is well-formed, and its keys lie within the range that its parent gives it.
    Structure,
    /// It also has the checksum that its parent expects, and does not count as free. redb's own tables are read too.
    All,
}

/// See the module.
pub(crate) struct Pages {
    file: Arc<ChecksummedFile>,
    checks: Checks,
    /// The length of the file.
    blocks: u64,
    regions: Regions,
    tables: Tables,
    /// The root of redb's own tables, and the ID of the commit.
    system: (Option<Link>, u64),
    /// Empty without [`Checks::All`].
    free: FreeSpace,
    bytes_read: Cell<u64>,
    /// Pages by their numbers, and their total size.
    cache: RefCell<(BTreeMap<u64, Node>, usize)>,
    /// While this is set, it gets each page that is read.
    preamble: RefCell<Option<Preamble>>,
}

/// What a commit has besides the pages of its tables.
pub(crate) struct Preamble {
    /// The length of the file.
    pub(crate) blocks: u64,
    pub(crate) header: [u8; HEADER_BYTES],
    /// The blocks and used bytes of redb's own pages, including the list of tables.
    pub(crate) pages: Vec<(Range<u64>, Bytes)>,
}

/// The offset of the last complete commit, since commits have two phases. `None` if the format is unknown.
fn primary_slot(header: &[u8; HEADER_BYTES]) -> Option<usize> {
    let slot = 64 + 128 * usize::from(header[9] & 1);
    (header[slot] == FORMAT_VERSION && number(header, 12, 4)? == BLOCK).then_some(slot)
}

/// The blocks of each region's header, and of its pages.
struct Regions {
    header: u64,
    pages: u64,
}

impl Regions {
    fn of(header: &[u8; HEADER_BYTES]) -> Regions {
        let [header, pages] = [16, 20].map(|at| number(header, at, 4).expect("it is within the header"));
        Regions { header, pages }
    }

    /// The first block of a region's pages.
    fn start(&self, region: u64) -> u64 {
        1 + region * (self.header + self.pages) + self.header
    }

    fn blocks_of(&self, page: u64) -> Range<u64> {
        let order = page >> 59;
        let first = self.start(page >> 20 & 0xf_ffff) + ((page & 0xf_ffff >> order) << order);
        first..first + (1 << order)
    }
}

/// Tables by their names.
type Tables = BTreeMap<Bytes, Tree>;

/// A B-tree. The default is an empty one.
#[derive(Clone, Copy, Default)]
struct Tree {
    root: Option<Link>,
    rows: u64,
    widths: Widths,
}

impl Tree {
    /// Decodes a row of the tree of tables.
    fn of_table(definition: &[u8]) -> Option<Tree> {
        let width = |at| Some((*definition.get(at)? != 0).then_some(number(definition, at + 1, 4)? as usize));
        Some(Tree {
            root: (*definition.get(9)? != 0).then_some(Link::of_root(definition, 10)?),
            rows: number(definition, 1, 8)?,
            widths: [width(42)?, width(47)?],
        })
    }

    fn whole(&self) -> Option<Subtree> {
        self.root.map(|link| Subtree {
            link,
            after: None,
            through: None,
        })
    }
}

/// A page, and the range of the keys in and below it.
#[derive(Clone)]
struct Subtree {
    link: Link,
    after: Option<Bytes>,
    through: Option<Bytes>,
}

impl Subtree {
    fn child(&self, branch: &Node, index: usize) -> Subtree {
        Subtree {
            link: branch.child(index),
            after: if index > 0 {
                Some(branch.key(index - 1))
            } else {
                self.after.clone()
            },
            through: if index < branch.len() {
                Some(branch.key(index))
            } else {
                self.through.clone()
            },
        }
    }

    /// Whether the keys of a sorted page are within the range. No page passes this below itself, or in two places of
    /// one tree, so every walk ends.
    fn admits(&self, node: &Node) -> bool {
        let (first, last) = (node.key(0), node.key(node.len() - 1));
        self.after.as_ref().is_none_or(|after| *after < first)
            && self
                .through
                .as_ref()
                .is_none_or(|end| last < *end || node.is_leaf() && last == *end)
    }
}

impl Pages {
    /// Reads the headers and the list of tables.
    pub(crate) fn open(file: Arc<dyn DiskFile>, checks: Checks) -> io::Result<Pages> {
        Pages::of(Arc::new(ChecksummedFile::open(FILE, file)?), checks)
    }

    /// The same for a file that is open.
    pub(crate) fn of(file: Arc<ChecksummedFile>, checks: Checks) -> io::Result<Pages> {
        Pages::load(file, checks).inspect(|pages| drop(pages.preamble.take()))
    }

    /// Opens a file with [`Checks::All`], and returns what that has read.
    pub(crate) fn with_preamble(file: Arc<ChecksummedFile>) -> io::Result<(Pages, Preamble)> {
        let pages = Pages::load(file, Checks::All)?;
        let preamble = pages.preamble.take().expect("it was just read");
        Ok((pages, preamble))
    }

    fn load(file: Arc<ChecksummedFile>, checks: Checks) -> io::Result<Pages> {
        let mut header = [0; HEADER_BYTES];
        file.read_at(0, &mut header)?;
        let field = |at, len| number(&header, at, len).expect("it is within the header");
        let Some(slot) = primary_slot(&header) else {
            let text = format!("the file `{FILE}` has an unknown format of the storage engine");
            return Err(io::Error::new(io::ErrorKind::Unsupported, text));
        };
        let root = |flag, at| Link::of_root(&header, slot + at).filter(|_| header[slot + flag] != 0u8);
        let blocks = file.len()? / BLOCK;
        let mut pages = Pages {
            blocks,
            file,
            checks,
            regions: Regions::of(&header),
            tables: Tables::new(),
            system: (root(2, 40), field(slot + 104, 8)),
            free: FreeSpace::default(),
            bytes_read: Cell::new(0),
            cache: RefCell::default(),
            preamble: RefCell::new(Some(Preamble {
                blocks,
                header,
                pages: Vec::new(),
            })),
        };
        if checks == Checks::All {
            pages.free = FreeSpace::read(&pages)?;
        }
        pages.tables = pages.read_tables(root(1, 8))?;
        pages.bytes_read.set(0);
        Ok(pages)
    }

    fn read_tables(&self, root: Option<Link>) -> io::Result<Tables> {
        let table = |(name, definition): (Bytes, Bytes)| match Tree::of_table(&definition) {
            Some(tree) => Ok((name, tree)),
            None => Err(self.inconsistent("the list of tables is malformed")),
        };
        self.walk(
            Tree {
                root,
                ..Tree::default()
            },
            &[],
        )
        .map(|row| table(row?))
        .collect()
    }

    /// Stores of earlier releases lack some tables.
    fn tree(&self, table: Definition) -> Tree {
        let tree = self
            .tables
            .get(table.name().as_bytes())
            .copied()
            .unwrap_or_default();
        // Only redb's own tables have fixed widths.
        Tree {
            widths: [None; 2],
            ..tree
        }
    }

    fn roots(&self) -> impl Iterator<Item = Subtree> {
        self.tables.values().filter_map(Tree::whole)
    }

    /// See [`ChecksummedFile`].
    pub(crate) fn generation(&self) -> u64 {
        self.file.generation()
    }

    /// Whether the file has this table.
    pub(crate) fn has(&self, table: Definition) -> bool {
        self.tables.contains_key(table.name().as_bytes())
    }

    /// The number of rows that the table should have.
    pub(crate) fn row_count(&self, table: Definition) -> u64 {
        self.tree(table).rows
    }

    /// The bytes of the tables' pages that were read.
    pub(crate) fn bytes_read(&self) -> u64 {
        self.bytes_read.get()
    }

    /// The error for damage that is in no particular page.
    pub(crate) fn inconsistent(&self, why: impl ToString) -> io::Error {
        damage_error(self.file.damage().record(why))
    }

    /// The encoded rows of a table in order, from this key on.
    /// An error stands for the rows in and below one page, and the walk continues after them.
    pub(crate) fn rows<'a>(
        &'a self,
        table: Definition,
        from: &'a [u8],
    ) -> impl Iterator<Item = RawRow> + use<'a> {
        self.walk(self.tree(table), from)
    }

    fn walk<'a>(&'a self, tree: Tree, from: &'a [u8]) -> Walk<'a, (&'a Pages, Widths)> {
        Walk::new((self, tree.widths), tree, from)
    }

    /// The encoded value of a row.
    pub(crate) fn get(&self, table: Definition, key: &[u8]) -> io::Result<Option<Bytes>> {
        let Some(mut subtree) = self.tree(table).whole() else {
            return Ok(None);
        };
        let (cache, cached_bytes) = &mut *self.cache.borrow_mut();
        if *cached_bytes > CACHE_BYTES {
            // The branches above the leaves are needed again at once.
            cache.retain(|_, node| !node.is_leaf());
            *cached_bytes = cache.values().map(Node::size).sum();
            if *cached_bytes > CACHE_BYTES / 2 {
                (*cache, *cached_bytes) = Default::default();
            }
        }
        loop {
            let page = subtree.link.page;
            if !cache.get(&page).is_some_and(|node| subtree.admits(node)) {
                let node = self.read(&subtree, [None; 2])?;
                *cached_bytes += node.size();
                cache.insert(page, node);
            }
            let node = &cache[&page];
            let index = node.search(key);
            if node.is_leaf() {
                return Ok((index < node.len() && node.key(index) == key).then(|| node.value(index)));
            }
            subtree = subtree.child(node, index);
        }
    }

    /// The blocks of a page, which may lie outside the file.
    fn blocks_of(&self, page: u64) -> Range<u64> {
        self.regions.blocks_of(page)
    }

    pub(crate) fn read_blocks(&self, blocks: &Range<u64>) -> io::Result<Bytes> {
        let mut bytes = vec![0; ((blocks.end - blocks.start) * BLOCK) as usize];
        self.bytes_read.update(|read| read + bytes.len() as u64);
        self.file.read_at(blocks.start * BLOCK, &mut bytes)?;
        Ok(bytes.into())
    }

    /// The blocks of a page within the file.
    fn locate(&self, link: Link) -> io::Result<Range<u64>> {
        let blocks = self.blocks_of(link.page);
        if blocks.end > self.blocks || blocks.end - blocks.start > 1 << MAX_ORDER {
            return Err(self.inconsistent("a page lies beyond the end of the file"));
        }
        Ok(blocks)
    }

    fn read(&self, subtree: &Subtree, widths: Widths) -> io::Result<Node> {
        let blocks = self.locate(subtree.link)?;
        let bytes = self.read_blocks(&blocks)?;
        // Keys of a fixed width are numbers that do not sort like their bytes. There, the checksums rule out a cycle.
        let is_ordered = widths[0].is_none();
        let why = match Node::parse(bytes, widths) {
            None => "malformed page",
            Some(node) if is_ordered && !(node.is_sorted() && subtree.admits(&node)) => {
                "the page's keys do not belong there"
            }
            Some(node)
                if (self.checks == Checks::All || !is_ordered)
                    && node.checksum() != subtree.link.checksum =>
            {
                "the page is not the one that its parent expects"
            }
            Some(_) if self.free.overlaps(blocks.clone()) => "the page is in use, but counts as free",
            Some(node) => {
                if let Some(preamble) = &mut *self.preamble.borrow_mut() {
                    preamble.pages.push((blocks, node.used()));
                }
                return Ok(node);
            }
        };
        Err(self.damaged(&blocks, why))
    }

    fn damaged(&self, blocks: &Range<u64>, why: &str) -> io::Error {
        let bytes = place(blocks.start)..place(blocks.end - 1) + BLOCK;
        damage_error(self.file.damage().record_at(bytes, why))
    }
}

impl PageSource for (&Pages, Widths) {
    fn node(&mut self, subtree: &Subtree, _: impl Iterator<Item = Link>) -> io::Result<Node> {
        self.0.read(subtree, self.1)
    }
}

#[cfg(test)]
mod tests;
