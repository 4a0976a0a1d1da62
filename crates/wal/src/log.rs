//! The log itself: opening, appending, and what it holds now. `upkeep` makes and removes segments, and `read`
//! reads entries.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Disk, Index};
use quorate_marks::reached;

use crate::clean::Cleaner;
use crate::entries::{Entries, Extent};
use crate::error::{DiskError, OpenError, WriteError};
use crate::format::{FRAME_HEADER, Position, SECTOR, SegmentHeader, SegmentId};
use crate::frame::{self, FrameWriter};
use crate::groups::Groups;
use crate::record::{self, FLOOR_GROUP, GROUP_HEADER, Parts, Record};
use crate::recover::{self, Replay};
use crate::repair::Pending;
use crate::segment::{Preparation, Segment};
use crate::shared::GROUP_0;

/// The settings of a log. Values with only one safe choice are not here.
#[derive(Clone, Debug)]
pub struct Options {
    /// Identifies this log, for example by a random number drawn when the data directory was made. Every
    /// segment stores it and every checksum covers it, so segments of another log are refused.
    pub identity: u64,
    /// Length of a segment file in bytes, rounded up to whole sectors. A batch that does not fit gets a
    /// longer segment.
    pub segment_bytes: u32,
    /// Set this when the directory is known to have held a log. An absent log is then [`OpenError::Missing`]
    /// instead of a fresh start.
    pub must_exist: bool,
}

impl Options {
    /// The defaults for the log named `identity`: segments of 16 MiB, fresh start allowed.
    pub fn new(identity: u64) -> Options {
        Options {
            identity,
            segment_bytes: 16 << 20,
            must_exist: false,
        }
    }
}

/// Whether the disk has room for the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Space {
    /// No shortage is known.
    Ok,
    /// There is no spare segment, since the disk was full at the last attempt to make one, or since the log
    /// [leaves the free space](Wal::leave_room) to its caller. Appends continue in the
    /// [reserved](Wal::reserved) space.
    Low,
}

/// The most bytes that one batch may take. Segments and frames store their lengths in 32 bits.
pub(crate) const MAX_BATCH: u64 = 1 << 30;

/// Bytes of a frame with only a floor record. In a shared log, every other frame leaves this much of its
/// segment unused, so that old segments can be removed even if the disk has no space for a new one.
pub(crate) const FLOOR_FRAME: u32 = 2 * SECTOR as u32;

/// Records that are written atomically.
pub(crate) trait Batch {
    fn is_empty(&self) -> bool;

    /// Bytes of the records in a segment.
    fn size(&self) -> u64;

    fn push_to<'a>(&'a self, writer: &mut FrameWriter<'a>);

    /// Updates the index with the records, which are durable at `offset` of the active segment, and advances
    /// `offset` past them.
    fn apply_to(&self, wal: &mut Wal, offset: &mut u32);
}

/// A batch of group 0.
impl Batch for Vec<Record> {
    fn is_empty(&self) -> bool {
        self[..].is_empty()
    }

    fn size(&self) -> u64 {
        size_of_batch(self)
    }

    fn push_to<'a>(&'a self, writer: &mut FrameWriter<'a>) {
        for record in self {
            writer.push(&record.parts());
        }
    }

    fn apply_to(&self, wal: &mut Wal, offset: &mut u32) {
        wal.apply_batch(self, offset);
    }
}

/// A durable log on a [`Disk`], owned by one thread.
#[derive(Debug)]
pub struct Wal {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) segment_id: SegmentId,
    pub(crate) segment_bytes: u32,
    /// The full segments before the active one, oldest first.
    pub(crate) sealed: VecDeque<Segment>,
    /// The sum of their lengths.
    pub(crate) sealed_bytes: u64,
    /// Where their frames end.
    pub(crate) ends: BTreeMap<u64, u32>,
    /// Damage that is still on the disk.
    pub(crate) pending: Option<Pending>,
    /// The segment that is written to.
    pub(crate) active: Segment,
    /// The complete next segment, if there is one.
    pub(crate) spare: Option<Segment>,
    /// The next segment while it is being filled.
    pub(crate) preparation: Option<Preparation>,
    /// The disk was full at the last attempt to make a segment, and there is still no spare.
    pub(crate) low_on_space: bool,
    /// The last step of upkeep found the disk full.
    pub(crate) stuck: bool,
    /// The caller needs the free space of the disk, so no segment is made before the log needs it.
    pub(crate) leaves_room: bool,
    /// The error that closed the log for writing.
    pub(crate) closed: Option<String>,
    /// The end of the last frame.
    pub(crate) end: Position,
    /// The entries of group 0.
    pub(crate) entries: Entries,
    pub(crate) groups: Groups,
    /// The newest durable floor record: no segment from this one on may be removed. It is `None` until a group
    /// other than 0 is created, which makes this a *shared* log, and 0 until the first record is durable.
    pub(crate) floor: Option<u64>,
    pub(crate) cleaner: Cleaner,
    /// Bytes of all frames that this process wrote.
    pub(crate) written: u64,
    /// Where the next frame begins in the active segment.
    pub(crate) at: u32,
    sequence: u64,
    /// The offset and the sequence number of the first frame that this process writes to the active segment.
    first_here: (u32, u64),
    /// Whether the frames of the last full segment had at least [`LONG`] bytes on average.
    pub(crate) has_long_frames: bool,
    mark: Option<(Index, Bytes)>,
    state: Option<Bytes>,
    /// A buffer for frames, kept for reuse.
    pub(crate) scratch: Vec<u8>,
}

impl Wal {
    /// Opens the log on `disk`, or creates it. `visit` receives the newest [`Record::Mark`] if there is one,
    /// then the newest [`Record::State`] if there is one, then all entries of the log in index order without
    /// gaps. Truncations are already applied.
    ///
    /// `open` cuts off a frame that a crash tore. Any other difference from what was written is an error, and
    /// the log stays as it is.
    pub fn open(
        disk: Arc<dyn Disk>,
        options: Options,
        visit: &mut dyn FnMut(Record),
    ) -> Result<Wal, OpenError> {
        let wal = Wal::recover(disk, &options)?;
        wal.visit_group(GROUP_0, visit)?;
        Ok(wal)
    }

    pub(crate) fn recover(disk: Arc<dyn Disk>, options: &Options) -> Result<Wal, OpenError> {
        let segment_bytes = whole_sectors(options.segment_bytes);
        let mut segments = recover::open_segments(&*disk, Some(options.identity))?;
        if segments.is_empty() {
            if options.must_exist {
                reached!("wal.open.missing");
                return Err(OpenError::Missing);
            }
            segments.push(create_first(&*disk, options.identity, segment_bytes)?);
        }
        let replay = Replay::of(&segments)?;
        recover::repair(&disk, &segments, &replay)?;
        Ok(Wal::assemble(disk, options, segments, replay))
    }

    pub(crate) fn assemble(
        disk: Arc<dyn Disk>,
        options: &Options,
        segments: Vec<Segment>,
        replay: Replay,
    ) -> Wal {
        let (identity, segment_bytes) = (options.identity, whole_sectors(options.segment_bytes));
        let sequence = replay.next_sequence();
        let mut sealed: VecDeque<Segment> = segments.into();
        let last = sealed.pop_back().expect("a log has a segment");
        let (active, spare) = if last.number() > replay.end.segment {
            reached!("wal.open.finds_spare");
            (
                sealed.pop_back().expect("the segment of the last frame is there"),
                Some(last),
            )
        } else {
            (last, None)
        };
        assert_eq!(
            active.number(),
            replay.end.segment,
            "the log goes on after its last frame"
        );
        Wal {
            disk,
            segment_id: SegmentId { identity, segment: 0 },
            segment_bytes,
            sealed_bytes: sealed.iter().map(|segment| u64::from(segment.length)).sum(),
            sealed,
            ends: replay.ends,
            pending: None,
            spare,
            preparation: None,
            low_on_space: false,
            stuck: false,
            leaves_room: false,
            closed: None,
            at: replay.end.offset,
            active,
            end: replay.end,
            entries: replay.entries,
            groups: replay.shared.groups,
            floor: replay.shared.floor,
            cleaner: Cleaner::default(),
            written: 0,
            sequence,
            first_here: (replay.end.offset, sequence),
            has_long_frames: false,
            mark: replay.mark,
            state: replay.state,
            scratch: Vec::new(),
        }
    }

    /// The newest mark and state of group 0, in that order.
    pub(crate) fn mark_and_state(&self) -> impl Iterator<Item = Record> {
        let mark = self
            .mark
            .clone()
            .map(|(index, body)| Record::Mark { index, body });
        mark.into_iter().chain(self.state.clone().map(Record::State))
    }

    /// Appends the batches and makes them durable, normally with one write and one sync for all of them.
    /// After a crash each batch is there as a whole or not at all, and only if all batches before it are.
    /// After an error the log accepts nothing more.
    ///
    /// # Panics
    ///
    /// If a record does not continue the log (see [`Record`]), or a batch is larger than 1 GiB. Both are
    /// mistakes of the caller.
    pub fn append(&mut self, batches: &[Vec<Record>]) -> Result<(), WriteError> {
        self.check_open()?;
        self.check_batches(batches);
        self.append_checked(batches)
    }

    pub(crate) fn append_checked(&mut self, batches: &[impl Batch]) -> Result<(), WriteError> {
        let done = self.append_frames(batches);
        self.close_on_error(done)
    }

    fn check_batches(&self, batches: &[Vec<Record>]) {
        let mut extent = self.entries.extent();
        for batch in batches {
            assert!(size_of_batch(batch) <= MAX_BATCH, "a batch fits a segment");
            for record in batch {
                if let Err(why) = extent.apply(record) {
                    panic!("the log's owner appends {why}: {record:?} to entries {extent:?}");
                }
            }
        }
    }

    pub(crate) fn append_frames(&mut self, mut batches: &[impl Batch]) -> Result<(), DiskError> {
        while let Some((first, rest)) = batches.split_first() {
            if first.is_empty() {
                // An empty batch must not begin a new segment: every segment but the last holds a frame.
                reached!("wal.append.empty_batch");
                batches = rest;
                continue;
            }
            match self.fitting(batches) {
                0 => self.switch_segment(self.first_frame_size(first.size()))?,
                count => {
                    reached!("wal.append.split_over_segments", count < batches.len());
                    let (now, later) = batches.split_at(count);
                    self.write_frame(now)?;
                    batches = later;
                }
            }
        }
        Ok(())
    }

    /// How many of the batches fit into one frame in the active segment.
    fn fitting(&self, batches: &[impl Batch]) -> usize {
        let (room, overhead) = (self.room(), self.frame_overhead());
        let mut bytes = 0;
        let fits = |size: &u64| {
            bytes += size;
            bytes <= MAX_BATCH && frame::size(overhead + bytes) <= room
        };
        batches.iter().map(Batch::size).take_while(fits).count()
    }

    /// Whether a frame with `bytes` of records fits the active segment.
    pub(crate) fn fits(&self, bytes: u64) -> bool {
        frame::size(self.frame_overhead() + bytes) <= self.room()
    }

    /// Bytes of the active segment that the next frame with batches may take.
    fn room(&self) -> u64 {
        u64::from((self.active.length - self.at).saturating_sub(self.floor_room()))
    }

    fn floor_room(&self) -> u32 {
        self.floor.map_or(0, |_| FLOOR_FRAME)
    }

    /// Bytes of a new segment that a first frame with `bytes` of records needs.
    pub(crate) fn first_frame_size(&self, bytes: u64) -> u64 {
        frame::size(self.first_frame_overhead() + bytes) + u64::from(self.floor_room())
    }

    /// The most bytes of the next frame before its first batch.
    pub(crate) fn frame_overhead(&self) -> u64 {
        if self.at as usize == SECTOR {
            self.first_frame_overhead()
        } else {
            (FRAME_HEADER + self.floor.map_or(0, |_| GROUP_HEADER)) as u64
        }
    }

    /// Bytes of a segment's first frame before its first batch: header, extent, newest mark, state and floor.
    fn first_frame_overhead(&self) -> u64 {
        let floor = self.floor.map_or(0, |_| GROUP_HEADER);
        let mark = self
            .mark
            .as_ref()
            .map_or(0, |(_, body)| record::HEADER + body.len());
        let state = self.state.as_ref().map_or(0, |body| record::HEADER + body.len());
        (FRAME_HEADER + record::HEADER + 8 + mark + state + floor) as u64
    }

    /// Writes the batches as one frame and makes it durable. The frame fits the active segment.
    pub(crate) fn write_frame(&mut self, batches: &[impl Batch]) -> Result<(), DiskError> {
        let start = self.at;
        let mut writer = FrameWriter::new(self.active.id, start, std::mem::take(&mut self.scratch));
        if start as usize == SECTOR {
            self.repeat_newest(&mut writer);
        }
        let floor = self.floor.map(|_| self.oldest_needed());
        if let Some(segment) = floor
            && (floor > self.floor || start as usize == SECTOR)
        {
            writer.push_copied_of(FLOOR_GROUP, &Parts::floor(segment));
        }
        let mut offset = writer.offset();
        for batch in batches {
            batch.push_to(&mut writer);
        }
        let frame = writer.finish(self.sequence, self.end);
        self.active
            .file
            .write_vectored_at(u64::from(start), &frame.slices())
            .map_err(DiskError::new("write", &self.active.name()))?;
        self.active.sync()?;

        self.at = start + frame.size;
        self.sequence += 1;
        self.written += u64::from(frame.size);
        self.floor = floor;
        self.end = Position {
            segment: self.active.number(),
            offset: self.at,
        };
        self.scratch = frame.into_scratch();
        for batch in batches {
            batch.apply_to(self, &mut offset);
        }
        Ok(())
    }

    /// Begins a segment's first frame with what would be lost once the segments before it are removed.
    fn repeat_newest(&self, writer: &mut FrameWriter<'_>) {
        let Extent { start, last } = self.entries.extent();
        writer.push_copied(&Parts::base(last, &record::base_body(start)));
        for record in self.mark_and_state() {
            writer.push_copied(&record.parts());
        }
    }

    /// [`Batch::apply_to`] for group 0.
    pub(crate) fn apply_batch(&mut self, records: &[Record], offset: &mut u32) {
        for record in records {
            self.apply(record, *offset);
            *offset += record.size() as u32;
        }
    }

    /// Applies a record that is now durable at `offset` of the active segment.
    fn apply(&mut self, record: &Record, offset: u32) {
        let applied = self.entries.apply(record, self.active.number(), offset);
        applied.expect("all records were checked before they were written");
        self.cleaner.note(record);
        match record {
            Record::Mark { index, body } => self.mark = Some((*index, body.clone())),
            Record::State(body) => self.state = Some(body.clone()),
            Record::Entry { .. } | Record::Truncate { .. } => {}
        }
    }

    /// Continues in the next segment, which has room for a first frame of `frame` bytes.
    pub(crate) fn switch_segment(&mut self, frame: u64) -> Result<(), DiskError> {
        let (at, sequence) = self.first_here;
        let frames = (self.sequence - sequence).max(1);
        self.has_long_frames = u64::from(self.at - at) / frames >= LONG;
        let next = self.take_next(frame)?;
        self.first_here = (SECTOR as u32, self.sequence);
        assert_eq!(
            next.number(),
            self.active.number() + 1,
            "segments are used in order"
        );
        self.ends.insert(self.active.number(), self.at);
        self.sealed_bytes += u64::from(self.active.length);
        self.sealed.push_back(std::mem::replace(&mut self.active, next));
        self.at = SECTOR as u32;
        self.remove_some()
    }

    pub(crate) fn check_open(&self) -> Result<(), WriteError> {
        match &self.closed {
            Some(why) => {
                reached!("wal.closed.refuses");
                Err(WriteError::Closed(why.clone()))
            }
            None => Ok(()),
        }
    }

    /// Closes the log after a failed write or sync. Nobody knows then what is durable, so nothing may be
    /// written after it.
    pub(crate) fn close_on_error<T>(&mut self, done: Result<T, DiskError>) -> Result<T, WriteError> {
        done.map_err(|error| {
            reached!("wal.closed.disk_full", error.is_full());
            reached!("wal.closed.disk_failed", !error.is_full());
            self.closed = Some(error.to_string());
            WriteError::Disk(error)
        })
    }

    /// The first index in the log, or the next one if the log is empty.
    pub fn first_index(&self) -> Index {
        self.entries.extent().start.next()
    }

    /// The last index in the log, or `first_index - 1` if the log is empty.
    pub fn last_index(&self) -> Index {
        self.entries.extent().last
    }

    /// Bytes that the log can still write without new space on the disk. Frame headers, footers and padding
    /// take some of them.
    pub fn reserved(&self) -> u64 {
        let spare = self
            .spare
            .as_ref()
            .map_or(0, |spare| spare.length - SECTOR as u32);
        u64::from(self.active.length - self.at) + u64::from(spare)
    }
}

/// Frames of this length and more are cheaper to write into reserved space than over written zeros.
const LONG: u64 = 64 << 10;

fn size_of_batch(batch: &[Record]) -> u64 {
    batch.iter().map(|record| record.size() as u64).sum()
}

/// A usable segment length: whole sectors, at least the header and one frame.
fn whole_sectors(bytes: u32) -> u32 {
    let sectors = bytes.div_ceil(SECTOR as u32).clamp(4, u32::MAX / SECTOR as u32);
    sectors * SECTOR as u32
}

fn create_first(disk: &dyn Disk, identity: u64, length: u32) -> Result<Segment, DiskError> {
    let segment_id = SegmentId { identity, segment: 1 };
    let mut preparation = Preparation::begin(
        disk,
        SegmentHeader {
            id: segment_id,
            length,
        },
        false,
    )?;
    while !preparation.is_filled() {
        preparation.fill()?;
    }
    // `repair` makes the name durable, as it does for every segment that it finds.
    preparation.publish(disk)
}
