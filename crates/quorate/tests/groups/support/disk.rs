//! A sparse disk in memory that loses everything unsynced when its host ends. The disks of `quorate-conformance`
//! and `quorate-testkit` track each sector, which takes a second for each host's preallocated segments.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use quorate::{Disk, DiskFile};

const PAGE: usize = 64 << 10;
static ZEROS: [u8; PAGE] = [0; PAGE];

/// Clones are the same disk.
#[derive(Clone, Debug, Default)]
pub struct SparseDisk(Arc<Mutex<Synced<Names>>>);

type Names = BTreeMap<String, Arc<File>>;

#[derive(Debug, Default)]
struct File(Mutex<Synced<Content>>);

#[derive(Debug, Default)]
struct Synced<T> {
    now: T,
    durable: T,
}

/// Absent pages are zero.
#[derive(Clone, Debug, Default)]
struct Content {
    len: usize,
    pages: BTreeMap<usize, Arc<Vec<u8>>>,
}

impl<T: Clone> Synced<T> {
    fn new(durable: T) -> Mutex<Synced<T>> {
        let now = durable.clone();
        Mutex::new(Synced { now, durable })
    }

    fn sync(&mut self) -> io::Result<()> {
        self.durable = self.now.clone();
        Ok(())
    }
}

impl SparseDisk {
    /// Another disk with what would survive a power failure now.
    pub fn durable_copy(&self) -> SparseDisk {
        let names = self.0.lock().unwrap();
        // All files are locked together, so that the copy is of one moment.
        let files = Vec::from_iter(names.durable.values().map(|file| file.0.lock().unwrap()));
        let copies = files
            .iter()
            .map(|file| Arc::new(File(Synced::new(file.durable.clone()))));
        let copy = names.durable.keys().cloned().zip(copies).collect();
        SparseDisk(Arc::new(Synced::new(copy)))
    }
}

impl Disk for SparseDisk {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let names = &mut self.0.lock().unwrap().now;
        if create {
            names.entry(name.to_owned()).or_default();
        }
        Ok(names.get(name).ok_or(io::ErrorKind::NotFound)?.clone())
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.0.lock().unwrap().now.keys().cloned().collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let names = &mut self.0.lock().unwrap().now;
        let file = names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        names.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let removed = self.0.lock().unwrap().now.remove(name);
        removed.map(drop).ok_or(io::ErrorKind::NotFound.into())
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.0.lock().unwrap().sync()
    }
}

/// Splits an access into page numbers, each with its range in the page and in the caller's buffer.
fn parts(start: usize, len: usize) -> impl Iterator<Item = (usize, Range<usize>, Range<usize>)> {
    (start / PAGE..(start + len).div_ceil(PAGE)).map(move |page| {
        let base = page * PAGE;
        let (from, to) = (start.max(base), (start + len).min(base + PAGE));
        (page, from - base..to - base, from - start..to - start)
    })
}

impl DiskFile for File {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.lock().unwrap().now.len as u64)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let content = &self.0.lock().unwrap().now;
        if offset as usize + buf.len() > content.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        for (page, in_page, in_buf) in parts(offset as usize, buf.len()) {
            let page = content.pages.get(&page).map_or(&ZEROS[..], |page| page);
            buf[in_buf].copy_from_slice(&page[in_page]);
        }
        Ok(())
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let content = &mut self.0.lock().unwrap().now;
        content.len = content.len.max(offset as usize + data.len());
        for (page, in_page, in_data) in parts(offset as usize, data.len()) {
            let data = &data[in_data];
            if content.pages.contains_key(&page) || *data != ZEROS[..data.len()] {
                let page = content.pages.entry(page).or_insert_with(|| vec![0; PAGE].into());
                Arc::make_mut(page)[in_page].copy_from_slice(data);
            }
        }
        Ok(())
    }

    fn write_vectored_at(&self, mut offset: u64, parts: &[io::IoSlice<'_>]) -> io::Result<()> {
        for part in parts {
            self.write_at(offset, part)?;
            offset += part.len() as u64;
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.0.lock().unwrap().sync()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let (content, len) = (&mut self.0.lock().unwrap().now, len as usize);
        content.len = len;
        content.pages.retain(|page, _| page * PAGE < len);
        if let Some(page) = content.pages.get_mut(&(len / PAGE)) {
            Arc::make_mut(page)[len % PAGE..].copy_from_slice(&ZEROS[len % PAGE..]);
        }
        Ok(())
    }
}
