//! The bytes of a simulated file, in pages. A page that was never written is zero and takes no memory: a new
//! store has a mebibyte of them. Copies of a file share the pages that are equal.

use std::ops::Range;
use std::sync::Arc;

/// The unit of writes to the medium. A crash keeps a sector or loses it.
pub const SECTOR: usize = 512;
pub(super) const PAGE: usize = 4096;
const SECTORS_PER_PAGE: usize = PAGE / SECTOR;

pub(super) type Sector = [u8; SECTOR];

/// The bytes of a file.
#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    pages: Vec<Option<Arc<[u8; PAGE]>>>,
    len: usize,
}

/// The pages that `len` bytes at `offset` touch: the number of each, the part of it, and where that part is
/// among the bytes.
fn parts(offset: usize, len: usize) -> impl Iterator<Item = (usize, Range<usize>, Range<usize>)> {
    let end = offset + len;
    (offset / PAGE..end.div_ceil(PAGE)).map(move |page| {
        let (first, last) = (offset.max(page * PAGE), end.min((page + 1) * PAGE));
        let within = first - page * PAGE..last - page * PAGE;
        (page, within, first - offset..last - offset)
    })
}

impl Image {
    pub fn len(&self) -> usize {
        self.len
    }

    /// Cuts the file, or adds zeros.
    pub fn set_len(&mut self, len: usize) {
        self.pages.resize(len.div_ceil(PAGE), None);
        if len < self.len
            && let Some(Some(last)) = self.pages.get_mut(len / PAGE)
        {
            Arc::make_mut(last)[len % PAGE..].fill(0);
        }
        self.len = len;
    }

    /// Fills `buf` from the bytes at `offset`. Returns whether the file has so many.
    pub fn read(&self, offset: usize, buf: &mut [u8]) -> bool {
        let inside = offset.checked_add(buf.len()).is_some_and(|end| end <= self.len);
        if inside {
            for (page, within, place) in parts(offset, buf.len()) {
                match &self.pages[page] {
                    Some(page) => buf[place].copy_from_slice(&page[within]),
                    None => buf[place].fill(0),
                }
            }
        }
        inside
    }

    /// The bytes from `offset`, which the file must have.
    pub fn get(&self, offset: usize, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        assert!(
            self.read(offset, &mut bytes),
            "{len} bytes at {offset} of {}",
            self.len
        );
        bytes
    }

    /// Writes over bytes that the file has.
    pub fn write(&mut self, offset: usize, data: &[u8]) {
        assert!(offset + data.len() <= self.len, "a write beyond the end");
        for (page, within, place) in parts(offset, data.len()) {
            let page = self.pages[page].get_or_insert_with(|| Arc::new([0; PAGE]));
            Arc::make_mut(page)[within].copy_from_slice(&data[place]);
        }
    }

    /// A sector, with zeros after the end of the file.
    pub fn sector(&self, number: usize) -> &Sector {
        match self.pages.get(number / SECTORS_PER_PAGE) {
            Some(Some(page)) => &page.as_chunks().0[number % SECTORS_PER_PAGE],
            _ => &[0; SECTOR],
        }
    }

    /// Writes the part of a sector that is before `end`.
    pub fn write_sector(&mut self, number: usize, sector: &Sector, end: usize) {
        let start = number * SECTOR;
        if start < end {
            self.write(start, &sector[..SECTOR.min(end - start)]);
        }
    }

    /// Takes the length of `other`, and these of its sectors, in ascending order.
    pub fn copy_from(&mut self, other: &Image, sectors: &[usize]) {
        self.set_len(other.len);
        for run in sectors.chunk_by(|a, b| a / SECTORS_PER_PAGE == b / SECTORS_PER_PAGE) {
            if run.len() == SECTORS_PER_PAGE {
                let page = run[0] / SECTORS_PER_PAGE;
                self.pages[page].clone_from(&other.pages[page]);
            } else {
                run.iter()
                    .for_each(|n| self.write_sector(*n, other.sector(*n), other.len));
            }
        }
    }

    /// The sectors of this file that `other` does not have.
    pub fn differences(&self, other: &Image) -> impl Iterator<Item = usize> {
        (0..self.pages.len())
            .filter(|page| &self.pages[*page] != other.pages.get(*page).unwrap_or(&None))
            .flat_map(|page| page * SECTORS_PER_PAGE..(page + 1) * SECTORS_PER_PAGE)
            .filter(|n| n * SECTOR < self.len && self.sector(*n) != other.sector(*n))
    }

    /// The parts of these bytes that are in pages which have been written.
    pub fn written(&self, bytes: Range<usize>) -> Vec<Range<usize>> {
        let written = parts(bytes.start, bytes.len()).filter(|(page, ..)| self.pages[*page].is_some());
        written
            .map(|(.., place)| bytes.start + place.start..bytes.start + place.end)
            .collect()
    }

    /// The offsets at which the file has these bytes, the first of which must not be zero.
    pub fn find(&self, bytes: &[u8]) -> Vec<usize> {
        let (mut found, mut candidate) = (Vec::new(), vec![0; bytes.len()]);
        for (number, page) in self.pages.iter().enumerate() {
            let Some(page) = page.as_ref().filter(|page| page.contains(&bytes[0])) else {
                continue;
            };
            let starts = (0..PAGE)
                .filter(|at| page[*at] == bytes[0])
                .map(|at| number * PAGE + at);
            found.extend(starts.filter(|at| self.read(*at, &mut candidate) && candidate == bytes));
        }
        found
    }

    /// The places of all bytes that are not zero.
    pub fn used(&self) -> Vec<usize> {
        let pages = self.pages.iter().enumerate();
        pages
            .filter_map(|(number, page)| Some((number * PAGE, page.as_ref()?)))
            .flat_map(|(start, page)| (0..PAGE).filter(|at| page[*at] != 0).map(move |at| start + at))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{Image, PAGE};

    #[test]
    fn what_was_never_written_is_zero() {
        let mut image = Image::default();
        image.set_len(10);
        image.write(2, &[1, 2, 3]);
        assert_eq!(image.get(0, 10), [0, 0, 1, 2, 3, 0, 0, 0, 0, 0]);
        assert_eq!(image.get(7, 3), [0; 3]);
        assert_eq!(image.used(), [2, 3, 4]);
        image.set_len(4);
        image.set_len(6);
        assert_eq!(image.get(0, 6), [0, 0, 1, 2, 0, 0]);
        assert!(!image.read(4, &mut [0; 3]));
        assert!(!image.read(usize::MAX, &mut [0; 3]));
    }

    #[test]
    fn a_write_may_cross_pages() {
        let mut image = Image::default();
        image.set_len(3 * PAGE);
        let copy = image.clone();
        let data: Vec<u8> = (0..PAGE + 2).map(|n| n as u8 | 1).collect();
        image.write(PAGE - 1, &data);
        assert_eq!(image.get(PAGE - 1, PAGE + 2), data);
        assert_eq!(image.get(PAGE - 2, 1), [0]);
        assert_eq!(image.get(2 * PAGE + 1, PAGE - 1), [0; PAGE - 1]);
        assert!(copy.used().is_empty());
    }
}
