//! Reads the buckets of a file. Whatever the file holds, the result is rows or an error.

use std::io::{self, Read, Seek, SeekFrom};

use bytes::Bytes;

use super::*;

/// No tree that fits on a disk is deeper.
const MAX_DEPTH: usize = 32;
/// A longer page than bbolt's longest row is damage.
const MAX_PAGE: u64 = 1 << 31;

/// An open file.
pub(in super::super) struct Reader<R> {
    file: R,
    tree: Meta,
}

/// What a meta page says.
#[derive(Clone, Copy)]
struct Meta {
    transaction: u64,
    page_size: u64,
    pages: u64,
    root: u64,
}

impl<R: Read + Seek> Reader<R> {
    /// Finds the tree of the last transaction.
    pub fn open(mut file: R) -> io::Result<Reader<R>> {
        let len = file.seek(SeekFrom::End(0))?;
        let mut found: Vec<Meta> = Vec::new();
        // The second copy is on the second page, whose place depends on the size of the first.
        for at in std::iter::once(0).chain((9..17).map(|bits| 1 << bits)) {
            let mut page = [0; PAGE_HEADER + CHECKED + 8];
            file.seek(SeekFrom::Start(at))?;
            if file.read_exact(&mut page).is_ok() {
                let meta = Meta::parse(&page[PAGE_HEADER..]);
                found.extend(meta.filter(|meta| at == 0 || at == meta.page_size));
            }
        }
        let last = found.into_iter().max_by_key(|meta| meta.transaction);
        let tree = last.ok_or_else(|| invalid("not an etcd database"))?;
        let needed = tree.pages * tree.page_size;
        if len < needed {
            return Err(invalid(&format!(
                "the file is truncated: it has {len} of {needed} bytes"
            )));
        }
        Ok(Reader { file, tree })
    }

    /// The file.
    pub fn file(&self) -> &R {
        &self.file
    }

    /// The bytes that the pages take. A checksum may follow.
    pub fn len(&self) -> u64 {
        self.tree.pages * self.tree.page_size
    }

    /// The names of the buckets, in order.
    pub fn buckets(&mut self) -> io::Result<Vec<Bytes>> {
        self.tree(self.tree.root)?.map(|row| Ok(row?.0)).collect()
    }

    /// The rows of a bucket, in order. A bucket that is not there has none.
    pub fn rows(&mut self, bucket: &[u8]) -> io::Result<Rows<'_, R>> {
        let mut header = None;
        for row in self.tree(self.tree.root)? {
            let (name, value) = row?;
            if name == bucket {
                header = Some(value);
            }
        }
        let Some(header) = header else {
            return Ok(Rows::of(self, Vec::new()));
        };
        match u64_at(&header, 0)? {
            // A small bucket stands in the value itself.
            0 => {
                let page = header
                    .get(BUCKET_HEADER..)
                    .and_then(|page| Page::new(header.slice_ref(page)));
                let page = page.ok_or_else(|| invalid("a bucket is corrupt"))?;
                Ok(Rows::of(self, vec![(page, 0)]))
            }
            root => self.tree(root),
        }
    }

    fn tree(&mut self, root: u64) -> io::Result<Rows<'_, R>> {
        let page = self.page(root)?;
        Ok(Rows::of(self, vec![(page, 0)]))
    }

    fn page(&mut self, id: u64) -> io::Result<Page> {
        let Meta { page_size, pages, .. } = self.tree;
        let damaged = || invalid(&format!("page {id} is corrupt"));
        if id < 2 || id >= pages {
            return Err(invalid(&format!(
                "a page refers to page {id}, which does not exist"
            )));
        }
        self.file.seek(SeekFrom::Start(id * page_size))?;
        let mut bytes = vec![0; page_size as usize];
        self.file.read_exact(&mut bytes)?;
        let more = u64::from(u32_at(&bytes, 12)?);
        if u64_at(&bytes, 0)? != id || id + more >= pages || (1 + more) * page_size > MAX_PAGE {
            return Err(damaged());
        }
        bytes.resize(((1 + more) * page_size) as usize, 0);
        self.file.read_exact(&mut bytes[page_size as usize..])?;
        Page::new(bytes.into()).ok_or_else(damaged)
    }
}

/// The rows of a tree, in order. A key or value keeps its whole page in memory.
pub(in super::super) struct Rows<'a, R> {
    reader: &'a mut Reader<R>,
    /// The pages from the root down, each with the element that comes next.
    path: Vec<(Page, usize)>,
    /// How many more pages may be read. A tree that needs more than the file has leads in a circle.
    unread: u64,
}

impl<'a, R: Read + Seek> Rows<'a, R> {
    fn of(reader: &'a mut Reader<R>, path: Vec<(Page, usize)>) -> Rows<'a, R> {
        let unread = reader.tree.pages;
        Rows { reader, path, unread }
    }

    fn find(&mut self) -> io::Result<Option<(Bytes, Bytes)>> {
        while let depth @ 1.. = self.path.len() {
            let (page, next) = &mut self.path[depth - 1];
            let index = *next;
            *next += 1;
            match page.kind {
                _ if index == page.count => {
                    self.path.pop();
                }
                LEAF => return page.row(index).map(Some),
                BRANCH if depth < MAX_DEPTH && self.unread > 0 => {
                    let lower = u64_at(&page.bytes, PAGE_HEADER + index * ELEMENT + 8)?;
                    self.unread -= 1;
                    self.path.push((self.reader.page(lower)?, 0));
                }
                BRANCH => return Err(invalid("the page tree contains a cycle")),
                kind => {
                    return Err(invalid(&format!(
                        "expected a branch or leaf page, found page type {kind}"
                    )));
                }
            }
        }
        Ok(None)
    }
}

impl<R: Read + Seek> Iterator for Rows<'_, R> {
    type Item = io::Result<(Bytes, Bytes)>;

    fn next(&mut self) -> Option<Self::Item> {
        let found = self.find();
        if found.is_err() {
            self.path.clear();
        }
        found.transpose()
    }
}

struct Page {
    kind: u16,
    count: usize,
    bytes: Bytes,
}

impl Page {
    fn new(bytes: Bytes) -> Option<Page> {
        let word = |at: usize| Some(u16::from_le_bytes(bytes.get(at..at + 2)?.try_into().ok()?));
        let (kind, count) = (word(8)?, usize::from(word(10)?));
        (PAGE_HEADER + count * ELEMENT <= bytes.len()).then_some(Page { kind, count, bytes })
    }

    /// The key and value of an element of a leaf.
    fn row(&self, index: usize) -> io::Result<(Bytes, Bytes)> {
        let at = PAGE_HEADER + index * ELEMENT;
        let word = |n: usize| Ok::<_, io::Error>(u32_at(&self.bytes, at + n * 4)? as usize);
        let key = at + word(1)?;
        let value = key + word(2)?;
        let end = value + word(3)?;
        if end > self.bytes.len() {
            let id = u64_at(&self.bytes, 0)?;
            return Err(invalid(&format!("an element extends past the end of page {id}")));
        }
        Ok((self.bytes.slice(key..value), self.bytes.slice(value..end)))
    }
}

impl Meta {
    /// `None` if this is no valid meta page.
    fn parse(body: &[u8]) -> Option<Meta> {
        let long = |at| u64_at(body, at).ok();
        let known = u32_at(body, 0).ok()? == MAGIC && u32_at(body, 4).ok()? == VERSION;
        let meta = Meta {
            page_size: u32_at(body, 8).ok()?.into(),
            root: long(16)?,
            pages: long(40)?,
            transaction: long(48)?,
        };
        let sound = (512..=1 << 16).contains(&meta.page_size) && meta.page_size.is_power_of_two();
        let whole = long(CHECKED)? == checksum(&body[..CHECKED]);
        (known && whole && sound && meta.pages < 1 << 47).then_some(meta)
    }
}

fn u32_at(bytes: &[u8], at: usize) -> io::Result<u32> {
    let found = bytes.get(at..at + 4).and_then(|word| word.try_into().ok());
    found
        .map(u32::from_le_bytes)
        .ok_or_else(|| invalid("a page is truncated"))
}

fn u64_at(bytes: &[u8], at: usize) -> io::Result<u64> {
    let found = bytes.get(at..at + 8).and_then(|word| word.try_into().ok());
    found
        .map(u64::from_le_bytes)
        .ok_or_else(|| invalid("a page is truncated"))
}

fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}
