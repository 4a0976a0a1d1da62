//! One file: what programs read now, what is durable, and what a crash leaves of the difference.

mod corruption;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use crate::image::{Image, PAGE, SECTOR, Sector};
use crate::{Crash, Tally};
use corruption::Corruption;

/// The contents of a file.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    /// What reads see. Views share it, since they are many, short-lived and write little.
    now: Arc<Image>,
    /// What a crash cannot take.
    durable: Arc<Image>,
    /// The lengths since the last sync. A crash may leave any of them. A length that one call sets is kept or
    /// lost as a whole, as on every file system with a journal. Growth by a write may end anywhere in it.
    lengths: Vec<usize>,
    /// Sectors that may differ from the medium, with older unsynced versions that may be on it.
    dirty: BTreeMap<usize, Vec<Sector>>,
    /// After [`fail_sync`](Contents::fail_sync), sectors that are not dirty may be undecided too.
    has_failed_sync: bool,
    corruption: Corruption,
}

fn is_zero(data: &[u8]) -> bool {
    data.first() == Some(&0) && data[1..] == data[..data.len() - 1]
}

impl Contents {
    /// A file with these bytes, which are durable.
    pub fn of(bytes: &[u8]) -> Contents {
        let mut image = Image::default();
        image.set_len(bytes.len());
        for (number, page) in bytes.chunks(PAGE).enumerate().filter(|(_, page)| !is_zero(page)) {
            image.write(number * PAGE, page);
        }
        Contents::synced(Arc::new(image))
    }

    fn synced(image: Arc<Image>) -> Contents {
        Contents {
            now: image.clone(),
            durable: image,
            ..Contents::default()
        }
    }

    /// The file after a crash that loses all unsynced data.
    pub fn durable_only(&self) -> Contents {
        Contents::synced(self.durable.clone())
    }

    /// The length that reads see.
    pub fn len(&self) -> usize {
        self.now.len()
    }

    /// Whether the file is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Fills `buf` from the bytes at `offset`. Returns whether the file has so many.
    pub fn read(&self, offset: usize, buf: &mut [u8]) -> bool {
        self.now.read(offset, buf)
    }

    /// Like [`read`](Contents::read), with the error of a real file.
    pub fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let is_inside = usize::try_from(offset).is_ok_and(|offset| self.read(offset, buf));
        is_inside.then_some(()).ok_or(io::ErrorKind::UnexpectedEof.into())
    }

    /// Up to `len` bytes from `offset`.
    pub fn get(&self, offset: usize, len: usize) -> Vec<u8> {
        let offset = offset.min(self.len());
        self.now.get(offset, len.min(self.len() - offset))
    }

    /// The size of the pages that are not holes.
    pub fn allocated(&self) -> usize {
        self.now.written(0..self.len()).len() * PAGE
    }

    /// The sectors of this file that read differently in `other`.
    pub fn differences(&self, other: &Contents) -> Vec<usize> {
        self.now.differences(&other.now).collect()
    }

    /// The offsets at which the file has these bytes, the first of which must not be zero.
    pub fn find(&self, bytes: &[u8]) -> Vec<usize> {
        self.now.find(bytes)
    }

    /// Whether there is unsynced data.
    pub fn is_dirty(&self) -> bool {
        !self.dirty.is_empty() || self.now.len() != self.durable.len()
    }

    /// Writes `data`, and extends the file if needed.
    pub fn write(&mut self, offset: usize, data: &[u8]) {
        if data.is_empty() {
            return;
        }
        let end = offset + data.len();
        if end > self.now.len() {
            let boundaries = (self.now.len() / SECTOR + 1..end.div_ceil(SECTOR)).map(|n| n * SECTOR);
            self.lengths.extend(boundaries);
            self.set_len(end);
        }
        for number in offset / SECTOR..=(end - 1) / SECTOR {
            let versions = self.dirty.entry(number);
            versions
                .and_modify(|it| it.push(*self.now.sector(number)))
                .or_default();
        }
        self.remember(offset, data);
        Arc::make_mut(&mut self.now).write(offset, data);
    }

    /// Like [`write`](Contents::write), but a write of only zeros leaves holes alone and sets the length at once. The
    /// log preallocates many megabytes.
    pub fn write_sparse(&mut self, offset: usize, data: &[u8]) {
        if !is_zero(data) {
            return self.write(offset, data);
        }
        let end = offset + data.len();
        if end > self.len() {
            self.set_len(end);
        }
        for part in self.now.written(offset..end) {
            self.write(part.start, &data[..part.len()]);
        }
    }

    /// Truncates the file, or extends it with zeros.
    pub fn set_len(&mut self, len: usize) {
        let before = self.now.len();
        self.lengths.push(before);
        Arc::make_mut(&mut self.now).set_len(len);
        if len < before {
            self.corruption.truncated();
            self.dirty.split_off(&len.div_ceil(SECTOR));
        }
        // Old durable bytes beyond the shorter length must not reappear when the file grows again.
        let from = before.min(len) / SECTOR;
        for number in from..self.durable.len().min(len).div_ceil(SECTOR) {
            self.dirty.entry(number).or_default();
        }
    }

    /// Makes everything durable.
    pub fn sync(&mut self) {
        self.corruption.synced();
        self.write_back(|| true);
    }

    /// Ends a sync that ran beside other calls. It covers only `begun`, a clone from when it began.
    pub fn finish_sync(&mut self, begun: &Contents) {
        self.durable = begun.now.clone();
        self.lengths.clear();
        self.dirty = self
            .now
            .differences(&self.durable)
            .map(|n| (n, Vec::new()))
            .collect();
    }

    /// Fails a sync. As on Linux, reads still show the sectors but no later sync writes them. The next crash decides
    /// which of them had reached the medium.
    pub fn fail_sync(&mut self) {
        self.corruption.interrupted();
        self.dirty.clear();
        self.has_failed_sync = true;
    }

    /// Like [`fail_sync`](Contents::fail_sync), but `is_written` decides now.
    pub fn fail_sync_with(&mut self, is_written: impl FnMut() -> bool) {
        self.corruption.interrupted();
        self.write_back(is_written);
    }

    fn write_back(&mut self, mut is_written: impl FnMut() -> bool) {
        let dirty = std::mem::take(&mut self.dirty).into_keys();
        let written: Vec<usize> = dirty.filter(|_| is_written()).collect();
        Arc::make_mut(&mut self.durable).copy_from(&self.now, &written);
        self.lengths.clear();
    }

    /// A crashed copy.
    pub fn after_crash(&self, crash: &mut Crash) -> Contents {
        Contents::synced(self.survivor(crash, &mut Tally::default()))
    }

    pub(crate) fn crash(&mut self, crash: &mut Crash, tally: &mut Tally) {
        self.corruption.interrupted();
        *self = Contents {
            corruption: std::mem::take(&mut self.corruption),
            ..Contents::synced(self.survivor(crash, tally))
        };
    }

    /// Decides what a crash leaves of the file.
    fn survivor(&self, crash: &mut Crash, tally: &mut Tally) -> Arc<Image> {
        let (old, new) = (&self.durable, &self.now);
        let mut image = old.clone();
        let length = crash.length(old.len(), &self.lengths, new.len());
        if length != old.len() {
            Arc::make_mut(&mut image).set_len(length);
        }
        let mut undecided: Vec<usize> = self.dirty.keys().copied().collect();
        if self.has_failed_sync {
            undecided.extend(new.differences(old).filter(|n| !self.dirty.contains_key(n)));
        }
        // A truncation whose length is lost either had no effect, or had begun to discard data.
        let mut end = length.min(new.len());
        if end < length && crash.keeps() {
            undecided.extend(end.div_ceil(SECTOR)..length.div_ceil(SECTOR));
            end = length;
        }
        for number in undecided {
            let between = self.dirty.get(&number).map_or(&[][..], Vec::as_slice);
            match crash.sector(old.sector(number), between, new.sector(number)) {
                Some(sector) => {
                    Arc::make_mut(&mut image).write_sector(number, sector, end);
                    tally.kept += 1;
                }
                None => tally.lost += 1,
            }
        }
        image
    }
}
