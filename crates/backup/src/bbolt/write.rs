//! Writes a file in one go, in constant memory. The first pages say where everything is, so the content is
//! produced twice: once to count its pages, once to write them.

use std::io::{self, Write};

use super::*;

/// The first pages: two copies of the meta page, and an empty list of free pages.
const FIRST: u64 = 3;

/// A leaf grows by overflow pages until its padding is at most one part in this many. Otherwise a snapshot of 4 KiB
/// values would be one third padding, which every backup and restore has to hash.
const PADDING_SHARE: usize = 16;

/// Where things will be in a file.
#[derive(Clone, Copy, Debug)]
pub(in super::super) struct Layout {
    /// The page of the list of buckets.
    root: u64,
    pages: u64,
}

impl Layout {
    /// Counts the pages of the buckets that `fill` writes.
    pub fn of(fill: impl FnOnce(&mut Buckets<'_>) -> io::Result<()>) -> io::Result<Layout> {
        let mut buckets = Buckets::new(None);
        fill(&mut buckets)?;
        buckets.finish()
    }

    /// The length of the file.
    pub fn len(&self) -> u64 {
        self.pages * PAGE as u64
    }

    /// Writes the file. `fill` must write the same buckets as before.
    pub fn write(
        &self,
        fill: impl FnOnce(&mut Buckets<'_>) -> io::Result<()>,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        for page in [0, 1] {
            out.write_all(&self.meta(page))?;
        }
        out.write_all(&page(2, FREE, 0, 0, &[]))?;
        let mut buckets = Buckets::new(Some(out));
        fill(&mut buckets)?;
        let written = buckets.finish()?;
        assert_eq!(
            (written.root, written.pages),
            (self.root, self.pages),
            "the content changed"
        );
        Ok(())
    }

    /// A meta page. Its id is also the number of its transaction: readers use the page with the higher one.
    fn meta(&self, id: u64) -> Vec<u8> {
        let mut body = Vec::with_capacity(CHECKED + 8);
        for word in [MAGIC, VERSION, PAGE as u32, 0] {
            body.extend_from_slice(&word.to_le_bytes());
        }
        // The root bucket and its counter, the list of free pages, the end of the file, the transaction.
        for word in [self.root, 0, 2, self.pages, id] {
            body.extend_from_slice(&word.to_le_bytes());
        }
        body.extend_from_slice(&checksum(&body).to_le_bytes());
        page(id, META, 0, 0, &body)
    }
}

/// Takes the buckets of a file, one after the other.
pub(in super::super) struct Buckets<'a> {
    pages: Pages<'a>,
    current: Option<(String, Tree)>,
    /// Finished buckets, by name, with their first pages.
    roots: std::collections::BTreeMap<String, u64>,
}

impl<'a> Buckets<'a> {
    fn new(out: Option<&'a mut dyn Write>) -> Buckets<'a> {
        Buckets {
            pages: Pages { out, next: FIRST },
            current: None,
            roots: Default::default(),
        }
    }

    /// Begins a bucket.
    pub fn begin(&mut self, name: &str) {
        assert!(self.current.is_none(), "the last bucket has not ended");
        self.current = Some((name.to_owned(), Tree::default()));
    }

    /// Writes a row. Keys come in order, and none is empty.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let (_, tree) = self.current.as_mut().expect("a bucket has begun");
        tree.put(&mut self.pages, key, value, 0)
    }

    /// Ends the bucket.
    pub fn end(&mut self) -> io::Result<()> {
        let (name, tree) = self.current.take().expect("a bucket has begun");
        let root = tree.finish(&mut self.pages)?;
        self.roots.insert(name, root);
        Ok(())
    }

    fn finish(mut self) -> io::Result<Layout> {
        let mut root = Tree::default();
        for (name, first) in &self.roots {
            let mut value = [0; BUCKET_HEADER];
            value[..8].copy_from_slice(&first.to_le_bytes());
            root.put(&mut self.pages, name.as_bytes(), &value, IS_BUCKET)?;
        }
        let root = root.finish(&mut self.pages)?;
        let pages = self.pages.next;
        Ok(Layout { root, pages })
    }
}

/// Writes pages in their order, or only counts them.
struct Pages<'a> {
    out: Option<&'a mut dyn Write>,
    next: u64,
}

impl Pages<'_> {
    /// Writes a page, and returns its id.
    fn write(&mut self, kind: u16, count: usize, body: &[u8]) -> io::Result<u64> {
        let id = self.next;
        let overflow = (PAGE_HEADER + body.len()).div_ceil(PAGE) - 1;
        self.next += 1 + overflow as u64;
        if let Some(out) = &mut self.out {
            let overflow = u32::try_from(overflow).expect("rows are shorter than 2^44 bytes");
            out.write_all(&page(id, kind, count as u16, overflow, body))?;
        }
        Ok(id)
    }
}

fn page(id: u64, kind: u16, count: u16, overflow: u32, body: &[u8]) -> Vec<u8> {
    let mut page = Vec::with_capacity((1 + overflow as usize) * PAGE);
    page.extend_from_slice(&id.to_le_bytes());
    page.extend_from_slice(&kind.to_le_bytes());
    page.extend_from_slice(&count.to_le_bytes());
    page.extend_from_slice(&overflow.to_le_bytes());
    page.extend_from_slice(body);
    page.resize((1 + overflow as usize) * PAGE, 0);
    page
}

/// A tree whose pages are written as soon as they are full: the leaves, and above them the branches that
/// point to them.
#[derive(Default)]
struct Tree {
    levels: Vec<Level>,
}

/// The page that is being filled on one level.
#[derive(Default)]
struct Level {
    elements: Vec<Element>,
    data: Vec<u8>,
    /// Whether pages of this level were written before.
    continues: bool,
}

/// A row of a leaf, or the first key of a lower page.
struct Element {
    key_len: usize,
    value_len: usize,
    flags: u32,
    /// The lower page.
    page: u64,
}

impl Tree {
    fn put(&mut self, pages: &mut Pages<'_>, key: &[u8], value: &[u8], flags: u32) -> io::Result<()> {
        let element = Element {
            key_len: key.len(),
            value_len: value.len(),
            flags,
            page: 0,
        };
        self.add(pages, 0, element, key, value)
    }

    fn add(
        &mut self,
        pages: &mut Pages<'_>,
        level: usize,
        element: Element,
        key: &[u8],
        value: &[u8],
    ) -> io::Result<()> {
        if self.levels.len() == level {
            self.levels.push(Level::default());
        }
        if !self.levels[level].has_room(key.len() + value.len(), level == 0) {
            self.write(pages, level)?;
        }
        let level = &mut self.levels[level];
        level.elements.push(element);
        level.data.extend_from_slice(key);
        level.data.extend_from_slice(value);
        Ok(())
    }

    /// Writes the page of a level, and names it on the level above.
    fn write(&mut self, pages: &mut Pages<'_>, level: usize) -> io::Result<()> {
        let (id, first_key) = self.levels[level].write(pages, level)?;
        self.levels[level].continues = true;
        let element = Element {
            key_len: first_key.len(),
            value_len: 0,
            flags: 0,
            page: id,
        };
        self.add(pages, level + 1, element, &first_key, &[])
    }

    /// Writes what is left, and returns the first page of the tree.
    fn finish(mut self, pages: &mut Pages<'_>) -> io::Result<u64> {
        if self.levels.is_empty() {
            self.levels.push(Level::default());
        }
        for level in 0.. {
            if !self.levels[level].continues {
                return Ok(self.levels[level].write(pages, level)?.0);
            }
            self.write(pages, level)?;
        }
        unreachable!("the highest level has one page")
    }
}

impl Level {
    /// Whether another element fits. A page has at least two, so that every level is shorter than the one
    /// below.
    fn has_room(&self, len: usize, is_leaf: bool) -> bool {
        let used = PAGE_HEADER + self.elements.len() * ELEMENT + self.data.len();
        let padding = used.next_multiple_of(PAGE) - used;
        self.elements.len() < 2 || ELEMENT + len <= padding || (is_leaf && padding > used / PADDING_SHARE)
    }

    /// Writes the page and begins an empty one. Returns its id and its first key.
    fn write(&mut self, pages: &mut Pages<'_>, level: usize) -> io::Result<(u64, Vec<u8>)> {
        let count = self.elements.len();
        let mut body = Vec::with_capacity(count * ELEMENT + self.data.len());
        let mut offset = 0;
        for (index, element) in self.elements.iter().enumerate() {
            // Counted from the element itself.
            let position = ((count - index) * ELEMENT + offset) as u32;
            let key_len = element.key_len as u32;
            if level == 0 {
                for word in [element.flags, position, key_len, element.value_len as u32] {
                    body.extend_from_slice(&word.to_le_bytes());
                }
            } else {
                body.extend_from_slice(&position.to_le_bytes());
                body.extend_from_slice(&key_len.to_le_bytes());
                body.extend_from_slice(&element.page.to_le_bytes());
            }
            offset += element.key_len + element.value_len;
        }
        body.extend_from_slice(&self.data);
        let first_key = self.elements.first().map_or(0, |first| first.key_len);
        let first_key = self.data[..first_key].to_vec();
        self.elements.clear();
        self.data.clear();
        let kind = if level == 0 { LEAF } else { BRANCH };
        Ok((pages.write(kind, count, &body)?, first_key))
    }
}
