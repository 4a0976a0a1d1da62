//! Upkeep: makes the next segment in small steps before it is needed, and removes segments that the log no
//! longer needs.

use quorate_marks::reached;

use crate::error::{DiskError, WriteError};
use crate::format::{SECTOR, SegmentHeader, SegmentId};
use crate::log::{FLOOR_FRAME, Space, Wal};
use crate::record::Record;
use crate::segment::{self, Preparation, Segment};

impl Wal {
    /// Whether [`maintain`](Wal::maintain) has something to do. It is also true while the log [is
    /// stuck](Wal::is_stuck), so call `maintain` seldom then.
    pub fn needs_maintenance(&self) -> bool {
        self.closed.is_none() && (self.lacks_spare() || self.can_free_space() || self.must_leave_segment())
    }

    fn can_free_space(&self) -> bool {
        self.has_removable() || self.lacks_floor() || self.cleaner.is_on() && self.can_clean()
    }

    fn lacks_spare(&self) -> bool {
        self.spare.is_none() && !self.leaves_room
    }

    /// Says whether the caller needs the free space of the disk, for example to flush its state machine.
    /// While it does, the log makes no segment before it needs one, and discards the one that it was filling.
    pub fn leave_room(&mut self, leave: bool) -> Result<(), WriteError> {
        self.check_open()?;
        // Space counts as low until the next attempt to make a segment.
        self.low_on_space |= self.leaves_room && !leave && self.spare.is_none();
        self.leaves_room = leave;
        let done = if leave { self.discard_preparation() } else { Ok(()) };
        self.close_on_error(done)
    }

    /// Does one short step of upkeep in an idle moment: removes an old segment, fills a piece of the next one,
    /// or [cleans](Wal::set_budget). A full disk is [`Space::Low`] here, not an error, and the step can be
    /// tried again. If cleaning finds corruption, the source of the disk error is a [`Damage`](crate::Damage).
    pub fn maintain(&mut self) -> Result<Space, WriteError> {
        self.check_open()?;
        let done = if self.has_removable() {
            self.remove_oldest()
        } else if self.must_leave_segment() {
            self.leave_segment()
        } else if self.lacks_floor() {
            self.raise_floor()
        } else if self.cleans_next() {
            self.clean()
        } else if self.lacks_spare() {
            match self.prepare_step(self.segment_bytes) {
                Err(error) if error.is_full() && self.closed.is_none() => {
                    reached!("wal.full.no_room_for_next_segment");
                    (self.low_on_space, self.stuck) = (true, true);
                    self.discard_preparation()
                }
                done => {
                    reached!("wal.full.room_again", self.low_on_space && self.spare.is_some());
                    self.low_on_space &= self.spare.is_none();
                    self.stuck = false;
                    done
                }
            }
        } else {
            Ok(())
        };
        self.close_on_error(done)?;
        Ok(if self.stuck { Space::Low } else { Space::Ok })
    }

    /// Discards the unfinished segment, for which there is no space. The store may need that space to finish
    /// a flush, and only after a flush can old segments be removed.
    fn discard_preparation(&mut self) -> Result<(), DiskError> {
        self.preparation.take().map_or(Ok(()), Preparation::release_space)
    }

    /// Whether the disk was full at the last attempt to make a segment, and no segment was or can be removed
    /// since.
    pub fn is_stuck(&self) -> bool {
        self.stuck && !self.can_free_space()
    }

    /// Whether the disk has space, as far as the log knows.
    pub fn space(&self) -> Space {
        if (self.low_on_space || self.leaves_room) && self.spare.is_none() {
            Space::Low
        } else {
            Space::Ok
        }
    }

    /// Returns the next segment, with room for a first frame of `frame` bytes. It makes the segment now if
    /// there is no spare.
    pub(crate) fn take_next(&mut self, frame: u64) -> Result<Segment, DiskError> {
        let needed = u32::try_from(SECTOR as u64 + frame).expect("batches are bounded");
        if self.spare.as_ref().is_some_and(|spare| spare.length < needed) {
            reached!("wal.spare.too_short");
            // The longer segment replaces this one by an atomic rename.
            self.spare = None;
        }
        loop {
            if let Some(spare) = self.spare.take() {
                reached!("wal.spare.taken", spare.length >= needed);
                return Ok(spare);
            }
            reached!("wal.spare.made_while_writing");
            self.prepare_step(needed.max(self.segment_bytes))?;
        }
    }

    /// Replaces the spare if it is shorter than `length`. Returns false if the disk is too full for that.
    pub(crate) fn lengthen_spare(&mut self, length: u32) -> Result<bool, DiskError> {
        while self.spare.as_ref().is_none_or(|spare| spare.length < length) {
            reached!("wal.clean.longer_spare");
            self.has_long_frames = true;
            match self.prepare_step(length) {
                Err(error) if error.is_full() && self.closed.is_none() => {
                    return self.discard_preparation().map(|()| false);
                }
                done => done?,
            }
        }
        Ok(true)
    }

    /// Does one step towards a spare segment of at least `length` bytes.
    fn prepare_step(&mut self, length: u32) -> Result<(), DiskError> {
        let usable =
            |preparation: &Preparation| !preparation.has_failed_sync() && preparation.length() >= length;
        if !self.preparation.as_ref().is_some_and(usable) {
            reached!("wal.prepare.begun_again", self.preparation.is_some());
            let segment_id = SegmentId {
                segment: self.active.number() + 1,
                ..self.segment_id
            };
            self.preparation = Some(Preparation::begin(
                &*self.disk,
                SegmentHeader {
                    id: segment_id,
                    length,
                },
                self.has_long_frames,
            )?);
        }
        let preparation = self.preparation.as_mut().expect("begun above");
        if !preparation.is_filled() {
            return preparation.fill();
        }
        // The rename replaces an older spare, and may have done so even if it fails.
        self.spare = None;
        let spare = preparation.publish(&*self.disk)?;
        self.preparation = None;
        if let Err(error) = segment::sync_dir(&*self.disk) {
            reached!("wal.prepare.name_in_doubt");
            // Nobody knows whether the name is durable, so even a full disk closes the log here.
            self.closed = Some(error.to_string());
            return Err(error);
        }
        self.spare = Some(spare);
        self.cleaner.note_spare();
        Ok(())
    }

    /// The oldest segment that the log needs. It and the later ones hold all live records, and a first frame
    /// to start from.
    pub(crate) fn oldest_needed(&self) -> u64 {
        let needed = self
            .entries
            .first_segment()
            .unwrap_or(self.end.segment)
            .min(self.end.segment);
        needed.min(self.groups.oldest_segment().unwrap_or(needed))
    }

    /// Whether the oldest segment can go. In a shared log a durable floor record must say so, because nothing
    /// else tells recovery whether a group vanished with a missing segment.
    pub(crate) fn has_removable(&self) -> bool {
        let needed = || self.floor.unwrap_or_else(|| self.oldest_needed());
        self.sealed
            .front()
            .is_some_and(|oldest| oldest.number() < needed())
    }

    /// Whether a new floor record would make a segment removable.
    pub(crate) fn lacks_floor(&self) -> bool {
        self.floor.is_some_and(|floor| floor < self.oldest_needed())
            && !self.sealed.is_empty()
            && self.active.length - self.at >= FLOOR_FRAME
    }

    /// Writes a frame with only a floor record, and then removes the oldest segment.
    fn raise_floor(&mut self) -> Result<(), DiskError> {
        reached!("wal.floor.own_frame");
        let before = self.written;
        self.write_frame(&[] as &[Vec<Record>])?;
        self.note_own_frame(self.written - before);
        self.remove_oldest()
    }

    /// Removes up to two segments. So the log stays bounded even if upkeep never gets an idle moment.
    pub(crate) fn remove_some(&mut self) -> Result<(), DiskError> {
        for _ in 0..2 {
            if self.has_removable() {
                self.remove_oldest()?;
            }
        }
        Ok(())
    }

    /// Removes the oldest segment. The removal is durable before the next one begins, since recovery takes a
    /// gap between segments for loss.
    fn remove_oldest(&mut self) -> Result<(), DiskError> {
        let oldest = self.sealed.pop_front().expect("asked before");
        reached!("wal.compact.removes_segment");
        self.stuck = false;
        self.sealed_bytes -= u64::from(oldest.length);
        self.ends.remove(&oldest.number());
        let name = oldest.name();
        self.disk.remove(&name).map_err(DiskError::new("remove", &name))?;
        segment::sync_dir(&*self.disk)
    }
}
