//! One file of the simulated disk: what programs see now, what a crash would leave, and the sectors that
//! differ. Names and directories are in the parent module.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use crate::parts::disk::image::Image;
use crate::parts::rng::Rng;

/// The unit of writes to the medium. A crash keeps a sector or loses it.
pub const SECTOR: usize = 512;

type Sector = [u8; SECTOR];

/// The number of recent writes of a file that a disk may lose later.
const RECENT: usize = 48;

/// The number of older versions of an unsynced sector that a crash may leave.
const VERSIONS: usize = 2;

/// The contents of a file.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    /// What reads see. Views share it, since they are many, short-lived and write little.
    pub(super) now: Arc<Image>,
    /// What a crash cannot take.
    durable: Arc<Image>,
    /// The lengths since the last sync. A crash may leave any of them. A length that one call sets is kept or
    /// lost as a whole, as on every file system with a journal. Growth by a write may end anywhere in it.
    lengths: Vec<usize>,
    /// Sectors that may differ from the medium, with older unsynced versions that may be on it.
    dirty: BTreeMap<usize, Vec<Sector>>,
    /// Whether the last writes are kept in `recent`.
    remembers: bool,
    recent: VecDeque<Written>,
    /// Sectors whose last write is not on the medium.
    corrupt: BTreeSet<usize>,
    /// Corrupt sectors that were overwritten, but not synced yet.
    renewed: BTreeSet<usize>,
}

/// A write to the store, which writes whole sectors.
#[derive(Clone, Debug)]
struct Written {
    offset: usize,
    /// The earlier contents.
    old: Vec<u8>,
    new: Vec<u8>,
    synced: bool,
}

impl Written {
    fn sectors(&self) -> Range<usize> {
        self.offset / SECTOR..(self.offset + self.new.len()).div_ceil(SECTOR)
    }
}

/// What a crash keeps of the unsynced data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// It keeps nothing.
    Nothing,
    /// It keeps everything.
    Everything,
    /// It keeps each sector with this chance, per million.
    Some(u32),
}

impl Keep {
    pub fn draw(self, rng: &mut Rng) -> bool {
        match self {
            Keep::Nothing => false,
            Keep::Everything => true,
            Keep::Some(chance) => rng.chance(chance),
        }
    }
}

/// The numbers of unsynced sectors that a crash kept and lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub kept: u64,
    pub lost: u64,
}

fn sector_at(image: &Image, number: usize) -> Sector {
    let mut sector = [0; SECTOR];
    let start = number * SECTOR;
    let len = image.len().saturating_sub(start).min(SECTOR);
    image.read(start, &mut sector[..len]);
    sector
}

/// Writes as much of the sector as the file has room for.
fn write_sector(image: &mut Image, number: usize, sector: &Sector) {
    let start = number * SECTOR;
    let len = image.len().saturating_sub(start).min(SECTOR);
    if len > 0 {
        image.write(start, &sector[..len]);
    }
}

impl Contents {
    /// A new file. If `remembers` is set, it keeps its last writes, so that the disk can lose one later.
    pub fn empty(remembers: bool) -> Contents {
        Contents {
            remembers,
            ..Contents::default()
        }
    }

    /// The file after a crash that loses all unsynced data.
    pub fn durable_only(&self) -> Contents {
        Contents {
            now: self.durable.clone(),
            durable: self.durable.clone(),
            ..Contents::default()
        }
    }

    /// Like [`durable_only`](Contents::durable_only) for reads. A crash would leave nothing.
    pub fn durable_view(&self) -> Contents {
        Contents {
            now: self.durable.clone(),
            ..Contents::default()
        }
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

    /// Like [`write`](Contents::write) with zeros. It skips the pages that were never written, since the log
    /// preallocates many megabytes.
    pub fn write_zeros(&mut self, bytes: Range<usize>) {
        if bytes.end > self.len() {
            self.set_len(bytes.end);
        }
        for part in self.now.written(bytes) {
            self.write(part.start, &vec![0; part.len()]);
        }
    }

    /// The offsets at which the file has these bytes, the first of which must not be zero.
    pub fn find(&self, bytes: &[u8]) -> Vec<usize> {
        self.now.find(bytes)
    }

    /// Shows `data` to reads, although the medium never gets it.
    pub fn pretend(&mut self, offset: usize, data: &[u8]) {
        Arc::make_mut(&mut self.now).write(offset, data);
    }

    /// The medium gets data here that was meant for another place. If `cached`, reads do not show it yet.
    pub fn stray(&mut self, offset: usize, data: &[u8], cached: bool) {
        let end = (offset + data.len()).min(self.durable.len());
        if let Some(part) = end.checked_sub(offset) {
            Arc::make_mut(&mut self.durable).write(offset, &data[..part]);
            if !cached {
                Arc::make_mut(&mut self.now).write(offset, &data[..part]);
            }
            self.mark_corrupt(offset..end);
        }
    }

    fn mark_corrupt(&mut self, bytes: Range<usize>) {
        let sectors = bytes.start / SECTOR..bytes.end.div_ceil(SECTOR);
        self.renewed.retain(|sector| !sectors.contains(sector));
        self.corrupt.extend(sectors);
    }

    /// Whether the medium lacks the last write of some sector.
    pub fn is_corrupt(&self) -> bool {
        !self.corrupt.is_empty()
    }

    /// The sectors whose last write is not on the medium.
    pub fn corrupt_sectors(&self) -> impl Iterator<Item = usize> + '_ {
        self.corrupt.iter().copied()
    }

    /// Loses one of the last synced writes, except those at `but`. The medium then has the earlier contents,
    /// and reads show them unless `cached` is set. With `astray`, the write is in another place instead.
    /// Returns whether there was such a write.
    pub fn lose_write(&mut self, but: usize, cached: bool, astray: bool, rng: &mut Rng) -> bool {
        let may_go =
            |written: &Written| written.synced && written.offset != but && written.old != written.new;
        let able: Vec<usize> = (0..self.recent.len())
            .filter(|n| may_go(&self.recent[*n]))
            .collect();
        if able.is_empty() {
            return false;
        }
        let Written {
            mut offset,
            mut old,
            mut new,
            ..
        } = self.recent.remove(rng.pick(&able)).expect("just found");
        let sectors = new.len() / SECTOR;
        if sectors > 1 && rng.coin() {
            // Only some sectors of the write are lost.
            let from = rng.below(sectors);
            let upto = from + 1 + rng.below(sectors - from);
            offset += from * SECTOR;
            old = old[from * SECTOR..upto * SECTOR].to_vec();
            new = new[from * SECTOR..upto * SECTOR].to_vec();
            if old == new {
                return false;
            }
        }
        self.stray(offset, &old, cached);
        if astray {
            let sectors = self.durable.len().saturating_sub(new.len()) / SECTOR;
            let place = rng.below(sectors + 1) * SECTOR;
            if place != offset {
                self.stray(place, &new, cached);
            }
        }
        true
    }

    /// Remembers a write of whole sectors. Earlier writes to these sectors can no longer be lost.
    fn remember(&mut self, offset: usize, data: &[u8]) {
        let whole = offset.div_ceil(SECTOR)..(offset + data.len()) / SECTOR;
        let renewed = self.corrupt.iter().filter(|sector| whole.contains(sector));
        self.renewed.extend(renewed.copied().collect::<Vec<_>>());
        if !self.remembers {
            return;
        }
        let written = Written {
            offset,
            old: self.now.get(offset, data.len()),
            new: data.to_vec(),
            synced: false,
        };
        let sectors = written.sectors();
        let apart =
            |other: &Written| other.sectors().end <= sectors.start || sectors.end <= other.sectors().start;
        self.recent.retain(apart);
        self.recent.push_back(written);
        if self.recent.len() > RECENT {
            self.recent.pop_front();
        }
    }

    /// Whether there is unsynced data.
    pub fn is_dirty(&self) -> bool {
        !self.dirty.is_empty() || self.now.len() != self.durable.len()
    }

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
            match self.dirty.get_mut(&number) {
                Some(versions) if versions.len() < VERSIONS => versions.push(sector_at(&self.now, number)),
                Some(_) => {}
                None => drop(self.dirty.insert(number, Vec::new())),
            }
        }
        self.remember(offset, data);
        Arc::make_mut(&mut self.now).write(offset, data);
    }

    pub fn set_len(&mut self, len: usize) {
        let before = self.now.len();
        if len < before {
            self.recent.clear();
        }
        self.lengths.push(before);
        Arc::make_mut(&mut self.now).set_len(len);
        if len < before {
            self.dirty.split_off(&len.div_ceil(SECTOR));
        }
        // Old durable bytes beyond the shorter length must not reappear when the file grows again.
        let from = before.min(len) / SECTOR;
        for number in from..self.durable.len().min(len).div_ceil(SECTOR) {
            self.dirty.entry(number).or_default();
        }
    }

    /// Flips one bit of a non-zero byte, if there is one.
    pub fn flip(&mut self, rng: &mut Rng) {
        let used = self.now.used();
        if used.is_empty() {
            return;
        }
        let (at, bit) = (rng.pick(&used), 1 << rng.below(8));
        self.mark_corrupt(at..at + 1);
        for image in [&mut self.now, &mut self.durable] {
            let mut byte = [0];
            if image.read(at, &mut byte) {
                Arc::make_mut(image).write(at, &[byte[0] ^ bit]);
            }
        }
    }

    /// Makes everything durable.
    pub fn sync(&mut self) {
        for sector in std::mem::take(&mut self.renewed) {
            self.corrupt.remove(&sector);
        }
        self.recent.iter_mut().for_each(|written| written.synced = true);
        let dirty = std::mem::take(&mut self.dirty);
        self.lengths.clear();
        let durable = Arc::make_mut(&mut self.durable);
        durable.set_len(self.now.len());
        for number in dirty.into_keys() {
            write_sector(durable, number, &sector_at(&self.now, number));
        }
    }

    /// Fails a sync. Some sectors reach the medium. The others no longer count as dirty, so no later sync
    /// writes them. Reads still show them.
    pub fn fail_sync(&mut self, rng: &mut Rng) {
        self.forget();
        let dirty = std::mem::take(&mut self.dirty);
        self.lengths.clear();
        Arc::make_mut(&mut self.durable).set_len(self.now.len());
        for number in dirty.into_keys() {
            if rng.coin() {
                self.persist(number, &sector_at(&self.now, number));
            }
        }
    }

    /// Cuts the power. Each unsynced sector survives or not.
    pub fn crash(&mut self, keep: Keep, rng: &mut Rng) -> Tally {
        let mut tally = Tally::default();
        self.forget();
        let length = self.length_after_crash(keep, rng);
        let dirty = std::mem::take(&mut self.dirty);
        let full = self.durable.len().max(self.now.len());
        Arc::make_mut(&mut self.durable).set_len(full);
        for (number, versions) in dirty {
            if keep.draw(rng) {
                tally.kept += 1;
                let version = rng.below(versions.len() + 1);
                let sector = match versions.get(version) {
                    Some(older) if keep != Keep::Everything => *older,
                    _ => sector_at(&self.now, number),
                };
                self.persist(number, &sector);
            } else {
                tally.lost += 1;
            }
        }
        Arc::make_mut(&mut self.durable).set_len(length);
        self.lengths.clear();
        self.now = self.durable.clone();
        tally
    }

    /// Forgets the recent writes, since the medium may not have them.
    fn forget(&mut self) {
        self.recent.clear();
        self.renewed.clear();
    }

    fn length_after_crash(&self, keep: Keep, rng: &mut Rng) -> usize {
        let (old, new) = (self.durable.len(), self.now.len());
        match keep {
            Keep::Nothing => old,
            Keep::Everything => new,
            Keep::Some(_) => match rng.below(3) {
                0 => old,
                1 => new,
                _ => self
                    .lengths
                    .get(rng.below(self.lengths.len() + 1))
                    .copied()
                    .unwrap_or(new),
            },
        }
    }

    fn persist(&mut self, number: usize, sector: &Sector) {
        write_sector(Arc::make_mut(&mut self.durable), number, sector);
    }
}
