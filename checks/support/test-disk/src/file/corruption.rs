//! Faults that break a disk's promises: flipped bits, and lost or misdirected writes.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use crate::rng::Rng;
use crate::{Contents, SECTOR};

/// The number of recent writes of a file that a disk may lose later.
const RECENT: usize = 48;

#[derive(Clone, Debug, Default)]
pub(super) struct Corruption {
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

impl Corruption {
    pub fn synced(&mut self) {
        for sector in std::mem::take(&mut self.renewed) {
            self.corrupt.remove(&sector);
        }
        self.recent.iter_mut().for_each(|written| written.synced = true);
    }

    pub fn truncated(&mut self) {
        self.recent.clear();
    }

    /// Forgets the recent writes, since the medium may not have them.
    pub fn interrupted(&mut self) {
        self.recent.clear();
        self.renewed.clear();
    }
}

impl Contents {
    /// Keeps the last writes from now on, for [`lose_write`](Contents::lose_write).
    pub fn remember_writes(&mut self) {
        self.corruption.remembers = true;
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
        self.corruption.renewed.retain(|sector| !sectors.contains(sector));
        self.corruption.corrupt.extend(sectors);
    }

    /// Whether the medium lacks the last write of some sector.
    pub fn is_corrupt(&self) -> bool {
        !self.corruption.corrupt.is_empty()
    }

    /// The sectors whose last write is not on the medium.
    pub fn corrupt_sectors(&self) -> impl Iterator<Item = usize> + '_ {
        self.corruption.corrupt.iter().copied()
    }

    /// Loses one of the last synced writes, except those at `but`. The medium then has the earlier contents,
    /// and reads show them unless `cached` is set. With `astray`, the write is in another place instead.
    /// Returns whether there was such a write.
    pub fn lose_write(&mut self, but: usize, cached: bool, astray: bool, rng: &mut Rng) -> bool {
        let may_go =
            |written: &Written| written.synced && written.offset != but && written.old != written.new;
        let able: Vec<usize> = (0..self.corruption.recent.len())
            .filter(|n| may_go(&self.corruption.recent[*n]))
            .collect();
        if able.is_empty() {
            return false;
        }
        let Written {
            mut offset,
            mut old,
            mut new,
            ..
        } = self
            .corruption
            .recent
            .remove(rng.pick(&able))
            .expect("just found");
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
    pub(super) fn remember(&mut self, offset: usize, data: &[u8]) {
        let whole = offset.div_ceil(SECTOR)..(offset + data.len()) / SECTOR;
        let renewed = self
            .corruption
            .corrupt
            .iter()
            .filter(|sector| whole.contains(sector));
        self.corruption
            .renewed
            .extend(renewed.copied().collect::<Vec<_>>());
        if !self.corruption.remembers {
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
        self.corruption.recent.retain(apart);
        self.corruption.recent.push_back(written);
        if self.corruption.recent.len() > RECENT {
            self.corruption.recent.pop_front();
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
}
