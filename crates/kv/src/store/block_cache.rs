//! A direct-mapped cache of the store's blocks. A block enters when it is read for the second time, so a single scan
//! neither takes memory nor evicts anything.

use std::ops::Range;
use std::sync::Mutex;

use crate::store::layout::BLOCK;
use crate::store::lock::lock;

/// See the module.
#[derive(Debug)]
pub(crate) struct BlockCache {
    /// Grows on demand, up to `capacity`.
    slots: Mutex<Vec<Slot>>,
    capacity: u64,
}

/// Block 0 is never cached, so it stands for none.
#[derive(Debug, Default)]
struct Slot {
    block: u64,
    data: Option<Box<[u8; BLOCK as usize]>>,
    /// The block that missed last, unless there has been a hit since.
    candidate: u64,
}

impl BlockCache {
    pub(crate) fn new(bytes: usize) -> BlockCache {
        BlockCache {
            slots: Mutex::default(),
            capacity: (bytes / (BLOCK as usize + size_of::<Slot>())) as u64,
        }
    }

    fn position(&self, block: u64) -> Option<usize> {
        Some(block.checked_rem(self.capacity)? as usize)
    }

    /// Fills `out` with the blocks from `first` on. Returns whether all of them were cached.
    pub(crate) fn read(&self, first: u64, out: &mut [u8]) -> bool {
        let read = |block, out: &mut [u8; BLOCK as usize]| {
            let mut slots = lock(&self.slots);
            let slot = slots
                .get_mut(self.position(block)?)
                .filter(|slot| slot.block == block)?;
            out.copy_from_slice(slot.data.as_deref()?);
            slot.candidate = 0;
            Some(())
        };
        (first..)
            .zip(out.as_chunks_mut().0)
            .all(|(block, out)| read(block, out).is_some())
    }

    /// Reports blocks that were read from the file.
    pub(crate) fn offer(&self, first: u64, data: &[u8]) {
        for (block, data) in (first..).zip(data.as_chunks().0) {
            let Some(position) = self.position(block) else {
                return;
            };
            let mut slots = lock(&self.slots);
            if slots.len() <= position {
                slots.resize_with(position + 1, Slot::default);
            }
            let slot = &mut slots[position];
            if std::mem::replace(&mut slot.candidate, block) == block {
                slot.block = block;
                match &mut slot.data {
                    Some(cached) => **cached = *data,
                    empty => *empty = Some(Box::new(*data)),
                }
            }
        }
    }

    /// Forgets blocks that are about to be overwritten.
    pub(crate) fn invalidate(&self, blocks: Range<u64>) {
        let mut slots = lock(&self.slots);
        for block in blocks {
            match self.position(block).and_then(|position| slots.get_mut(position)) {
                Some(slot) if slot.block == block => *slot = Slot::default(),
                Some(slot) if slot.candidate == block => slot.candidate = 0,
                _ => {}
            }
        }
    }

    /// Forgets the blocks from `end` on.
    pub(crate) fn truncate(&self, end: u64) {
        for slot in lock(&self.slots).iter_mut().filter(|slot| slot.block >= end) {
            *slot = Slot::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_neither_enters_nor_evicts() {
        let (cache, mut out) = (BlockCache::new(64 << 10), [0; BLOCK as usize]);
        (0..2).for_each(|_| cache.offer(1, &[7; BLOCK as usize]));
        (2..100).for_each(|block| cache.offer(block, &[8; BLOCK as usize]));
        let cached: Vec<u64> = (1..100).filter(|block| cache.read(*block, &mut out)).collect();
        assert_eq!((cached, out), (vec![1], [7; BLOCK as usize]));
    }
}
