//! Gets rid of a damaged segment while the log is open. The mark and the state are in memory, and every new segment
//! repeats them. So the log only has to continue in a new segment, and its owner has to discard the entries up to
//! there. Upkeep then removes the damaged segment like any other.

use bytes::Bytes;
use quorate_base::Index;
use quorate_marks::reached;

use crate::entries::EntryPlace;
use crate::error::{Damage, DiskError, ReadError};
use crate::format::SECTOR;
use crate::log::Wal;
use crate::record::Record;

/// Damage that is still on the disk, and what the log's owner must do about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repair {
    /// The first damage that was found.
    pub damage: Damage,
    /// The damaged segments are removed after a mark at this index or a later one.
    pub through: Index,
    /// The last entry that was requested and cannot be read.
    pub unreadable: Option<Index>,
}

#[derive(Debug)]
pub(crate) struct Pending {
    damage: Damage,
    /// The newest damaged segment that was written to, or 0.
    segment: u64,
    /// The spare was damaged, and a new one must replace its file.
    replaces_spare: bool,
    unreadable: Option<(Index, EntryPlace)>,
}

impl Wal {
    pub(crate) fn note_damage(&mut self, damage: Damage, segment: u64) -> &mut Pending {
        let pending = self.pending.get_or_insert(Pending {
            damage,
            segment: 0,
            replaces_spare: false,
            unreadable: None,
        });
        if segment > self.active.number() {
            reached!("wal.repair.spare_replaced");
            (self.spare, pending.replaces_spare) = (None, true);
        } else {
            pending.segment = pending.segment.max(segment);
        }
        pending
    }

    /// The repair that is under way, if any.
    pub fn repair(&self) -> Option<Repair> {
        let pending = self.pending.as_ref()?;
        Some(Repair {
            damage: pending.damage.clone(),
            through: self.entries.last_through(pending.segment),
            unreadable: self.unreadable(),
        })
    }

    /// Whether there is a [`repair`](Wal::repair).
    pub fn is_repairing(&self) -> bool {
        self.pending.is_some()
    }

    /// Ends the repair if the damage is gone from the disk, and returns that damage.
    pub fn finish_repair(&mut self) -> Option<Damage> {
        let oldest = self.sealed.front().unwrap_or(&self.active).number();
        let has_spare = self.spare.is_some();
        let is_done =
            |pending: &mut Pending| pending.segment < oldest && (has_spare || !pending.replaces_spare);
        self.pending.take_if(is_done).map(|pending| pending.damage)
    }

    fn unreadable(&self) -> Option<Index> {
        let (index, place) = self.pending.as_ref()?.unreadable?;
        (self.entries.get(index) == Some(place)).then_some(index)
    }

    /// Like [`read`](Wal::read), but stops before an entry that is damaged or cannot be read. If that is `first`, a
    /// [`repair`](Wal::repair) begins and the result is `None`: ask again until the entry is discarded. In a log that
    /// groups share, damage remains an error.
    pub fn read_or_repair(
        &mut self,
        first: Index,
        last: Index,
        max_bytes: usize,
    ) -> Result<Option<Vec<Bytes>>, ReadError> {
        if self.unreadable() == Some(first) {
            return Ok(None);
        }
        let mut read = self.read(first, last, max_bytes);
        if self.floor.is_some() {
            return read.map(Some);
        }
        // The next call begins at the damaged entry, or nearer to it.
        match &read {
            Err(ReadError::Damaged(Damage {
                index: Some(index), ..
            })) if *index > first => {
                read = self.read(first, index.prev(), max_bytes);
            }
            Err(ReadError::Disk(_)) => read = self.read(first, first, max_bytes),
            _ => {}
        }
        let place = self.entries.get(first);
        let (damage, place) = match (read, place) {
            (Err(ReadError::Damaged(damage)), Some(place)) if damage.index == Some(first) => (damage, place),
            (Err(ReadError::Disk(error)), Some(place)) => {
                (Damage::at(place.segment, place.offset, &error.to_string()), place)
            }
            (read, _) => return read.map(Some),
        };
        reached!("wal.repair.entry_unreadable");
        let is_last = self.unreadable() < Some(first);
        let pending = self.note_damage(damage, place.segment);
        if is_last {
            pending.unreadable = Some((first, place));
        }
        Ok(None)
    }

    /// Whether the active segment is damaged, and the log can continue in the spare.
    pub(crate) fn must_leave_segment(&self) -> bool {
        self.pending.as_ref().is_some_and(|pending| {
            // Every segment but the last must have a frame. Cleaning decides when a shared log moves on.
            let may_leave = self.spare.is_some() && self.at as usize > SECTOR && self.floor.is_none();
            may_leave && pending.segment == self.active.number()
        })
    }

    /// Begins the next segment with a frame that only repeats the extent, the mark and the state.
    pub(crate) fn leave_segment(&mut self) -> Result<(), DiskError> {
        reached!("wal.repair.leaves_segment");
        self.switch_segment(self.first_frame_size(0))?;
        self.write_frame(&[] as &[Vec<Record>])
    }
}
