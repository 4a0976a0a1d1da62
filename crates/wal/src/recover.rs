//! Reads a log back. It replays all segments in order, checks that each frame follows from the one before,
//! and decides whether a crash tore off what is missing at the end. `Replay` only reads. `repair` then makes
//! durable what was found, so that a second recovery finds the same. `resume` has the rules for continuing
//! after damage.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Disk, Index};
use quorate_marks::reached;

use crate::entries::{Entries, Extent, INDEX_OUT_OF_RANGE};
use crate::error::{Damage, DiskError, OpenError};
use crate::format::{Position, SECTOR, Sector, Shape, ZEROS};
use crate::record::{Record, Stored};
use crate::recover_groups::GroupReplay;
use crate::resume::Skips;
use crate::scan::{self, Found};
use crate::segment::{self, Segment};

/// The state of the log after the segments replayed so far.
#[derive(Debug)]
pub(crate) struct Replay {
    pub entries: Entries,
    pub mark: Option<(Index, Bytes)>,
    pub state: Option<Bytes>,
    /// The groups other than 0.
    pub shared: GroupReplay,
    /// The sequence number that the next frame must have. `None` before the first frame of a log whose
    /// beginning was removed.
    sequence: Option<u64>,
    /// The end of the last frame. Before the first frame it is where that one would begin.
    pub end: Position,
    /// Where the last frame begins, if there is one.
    last_frame: Option<Position>,
    /// Where the remains of a torn frame begin.
    pub torn: Option<Position>,
    /// Sectors that the disk lacks, but whose content is certain.
    pub restored: Vec<(Position, Sector)>,
    /// The end of the last frame of each segment that has one.
    pub ends: BTreeMap<u64, u32>,
    /// Present if the replay continues after damage.
    pub skips: Option<Skips>,
}

/// Opens all segments of a log, oldest first. None between two others may be missing.
pub(crate) fn open_segments(disk: &dyn Disk, identity: Option<u64>) -> Result<Vec<Segment>, OpenError> {
    let numbers = segment::list(disk)?;
    let mut segments: Vec<Segment> = Vec::with_capacity(numbers.len());
    for number in numbers {
        if let Some(before) = segments.last()
            && number != before.number() + 1
        {
            reached!("wal.damage.segment_missing_between");
            let file = segment::file_name(before.number() + 1);
            return Err(OpenError::MissingSegment { file });
        }
        let identity = identity.or(segments.last().map(|segment| segment.id.identity));
        segments.push(Segment::open(disk, number, identity)?);
    }
    Ok(segments)
}

impl Replay {
    /// Replays `segments`, which must be all segments of the log, oldest first and at least one.
    pub(crate) fn of(segments: &[Segment]) -> Result<Replay, OpenError> {
        let replay = Replay::run(segments, None)?;
        if replay.entries.has_unseen() || replay.shared.lacks_segment() {
            reached!("wal.damage.oldest_segment_missing");
            let file = segment::file_name(segments[0].number() - 1);
            return Err(OpenError::MissingSegment { file });
        }
        Ok(replay)
    }

    /// Like [`of`](Replay::of), but the caller checks that no entries are missing.
    pub(crate) fn run(segments: &[Segment], skips: Option<Skips>) -> Result<Replay, OpenError> {
        let first = segments.first().expect("a log has a segment").number();
        let mut replay = Replay {
            entries: Entries::unseen(Extent::EMPTY),
            mark: None,
            state: None,
            shared: GroupReplay::new(first),
            sequence: (first == 1).then_some(1),
            end: Position {
                segment: first,
                offset: SECTOR as u32,
            },
            last_frame: None,
            torn: None,
            restored: Vec::new(),
            ends: BTreeMap::new(),
            skips,
        };
        for segment in segments {
            replay.segment(segment)?;
        }
        replay.check_end(segments)?;
        Ok(replay)
    }

    /// The sequence number of the next frame.
    pub(crate) fn next_sequence(&self) -> u64 {
        self.sequence
            .expect("a log that replays has a first frame or begins at segment 1")
    }

    fn damage(&self, at: Position, why: &str) -> OpenError {
        let index = self.last_frame.map(|_| self.entries.extent().last.next());
        OpenError::Damaged(Damage {
            file: segment::file_name(at.segment),
            offset: u64::from(at.offset),
            index,
            why: why.to_owned(),
        })
    }

    fn segment(&mut self, segment: &Segment) -> Result<(), OpenError> {
        let mut image = match self.skips {
            Some(_) => segment.readable_image(),
            None => segment.image()?,
        };
        let segment_id = segment.id;
        let mut at = Position {
            segment: segment.number(),
            offset: SECTOR as u32,
        };
        loop {
            match scan::classify(segment_id, &image, at.offset) {
                Found::Nothing => return Ok(()),
                Found::Torn { shape } => {
                    let follows = shape.map_or(Ok(()), |shape| self.check_follows(at, &shape));
                    if let Err(error) = self.check_untorn().and(follows) {
                        return self.skip(error, at.segment);
                    }
                    reached!("wal.torn.at_head_of_segment", at.offset as usize == SECTOR);
                    reached!("wal.torn.behind_other_frames", at.offset as usize > SECTOR);
                    self.torn = Some(at);
                    return Ok(());
                }
                Found::Damaged { offset, why } => {
                    self.skip(self.damage(Position { offset, ..at }, why), at.segment)?;
                    match scan::next_frame(segment_id, &image, at.offset + SECTOR as u32) {
                        Some(next) => at.offset = next,
                        None => return Ok(()),
                    }
                }
                Found::Frame {
                    shape,
                    records,
                    end,
                    lacks,
                } => {
                    self.follow(at, &shape)?;
                    if let Some(bit) = lacks {
                        let (offset, sector) = bit.restore(&mut image);
                        self.restored.push((Position { offset, ..at }, sector));
                    }
                    self.frame(at, &image, segment, shape, records)?;
                    self.last_frame = Some(at);
                    self.sequence = Some(shape.sequence.saturating_add(1));
                    at.offset = end;
                    self.end = at;
                    self.ends.insert(at.segment, end);
                }
            }
        }
    }

    /// Notes damage up to `segment`, or returns it if the replay may not continue.
    fn skip(&mut self, error: OpenError, segment: u64) -> Result<(), OpenError> {
        match (&mut self.skips, error) {
            (Some(skips), OpenError::Damaged(damage)) => {
                skips.note(damage, segment);
                Ok(())
            }
            (_, error) => Err(error),
        }
    }

    /// Continues with the whole frame at `at`. If frames are lost before it, nothing is known of the log any more.
    fn follow(&mut self, at: Position, shape: &Shape) -> Result<(), OpenError> {
        let follows = self.check_follows(at, shape);
        let is_after_gap = follows.is_err();
        if let Err(error) = follows {
            if self.sequence.is_some_and(|next| shape.sequence <= next) {
                return Err(error);
            }
            self.skip(error, at.segment - u64::from(at.offset as usize == SECTOR))?;
            reached!("wal.resume.frames_lost");
            (self.entries, self.mark, self.state) = (Entries::unseen(Extent::EMPTY), None, None);
        }
        if let Some(skips) = &mut self.skips {
            skips.resume(is_after_gap);
        }
        // Remains before a whole frame are lost frames, or stray bits in unused space.
        self.torn = None;
        Ok(())
    }

    /// Refuses a second torn frame, since nothing can have been written after the first one. `check_follows`
    /// refuses a whole frame there, because that names its predecessor.
    fn check_untorn(&self) -> Result<(), OpenError> {
        match self.torn {
            Some(torn) => {
                reached!("wal.damage.torn_before_more");
                Err(self.damage(torn, "an incomplete frame is followed by later writes"))
            }
            None => Ok(()),
        }
    }

    /// Checks that the frame at `at`, whole or torn, was written right after the last one found.
    fn check_follows(&self, at: Position, shape: &Shape) -> Result<(), OpenError> {
        if at == self.end {
            // The predecessor of the oldest segment's first frame was removed, except in segment 1.
            let oldest = self.last_frame.is_none() && at.segment > 1;
            if !oldest && shape.synced != at {
                reached!("wal.damage.frame_of_elsewhere");
                return Err(self.damage(at, "a misplaced frame"));
            }
        } else if shape.synced != self.end || self.end.segment + 1 != at.segment {
            reached!("wal.damage.frames_missing");
            return Err(self.damage(self.end, "frames are missing before the next segment"));
        }
        match self.sequence {
            Some(expected) if expected != shape.sequence => {
                reached!("wal.damage.frame_out_of_sequence");
                Err(self.damage(at, "a frame's sequence number is not consecutive"))
            }
            _ => Ok(()),
        }
    }

    /// Applies the records of a whole frame.
    fn frame(
        &mut self,
        at: Position,
        image: &Bytes,
        segment: &Segment,
        shape: Shape,
        count: u32,
    ) -> Result<(), OpenError> {
        let mut of_group = None;
        let mut expect_base = at.offset as usize == SECTOR;
        let very_first = self.last_frame.is_none();
        let visit = &mut |offset, stored| match stored {
            Stored::Base { start, last } if expect_base => {
                expect_base = false;
                self.base(Extent { start, last }, very_first)
            }
            Stored::Record(record) if !expect_base => self.record(record, segment.number(), offset),
            Stored::Shared(record) if !expect_base => self.shared.apply(record, segment.number(), offset),
            Stored::OfGroup(group) => {
                reached!("wal.open.other_group");
                of_group = Some(group);
                Err("a record of a later release")
            }
            _ => {
                reached!("wal.damage.extent_misplaced");
                Err("the extent record is missing or is not the segment's first record")
            }
        };
        let visited = scan::records(segment.id, image, at.offset, &shape, count, visit);
        visited.map_err(|(offset, why)| match of_group {
            Some(group) => OpenError::Group {
                file: segment.name(),
                offset: u64::from(offset),
                group,
            },
            None => self.damage(Position { offset, ..at }, why),
        })
    }

    fn base(&mut self, extent: Extent, very_first: bool) -> Result<(), &'static str> {
        if extent.last < extent.start {
            reached!("wal.damage.extent_backwards");
            return Err("an extent that ends before it begins");
        }
        if extent.last.0 == u64::MAX {
            return Err(INDEX_OUT_OF_RANGE);
        }
        if let Some(skips) = &mut self.skips {
            skips.before_base(extent, &mut self.entries)?;
        }
        if very_first {
            self.entries = Entries::unseen(extent);
        }
        if self.entries.extent() == extent {
            Ok(())
        } else {
            reached!("wal.damage.extent_of_another_log");
            Err("the segment's extent record does not match the preceding segments")
        }
    }

    fn record(&mut self, record: Record, segment: u64, offset: u32) -> Result<(), &'static str> {
        if let Some(skips) = &mut self.skips {
            skips.before_record(&record, &mut self.entries);
        }
        self.entries.apply(&record, segment, offset)?;
        // A slice would keep the whole image of its segment in memory.
        match record {
            Record::Mark { index, body } => self.mark = Some((index, Bytes::copy_from_slice(&body))),
            Record::State(body) => self.state = Some(Bytes::copy_from_slice(&body)),
            Record::Entry { .. } | Record::Truncate { .. } => {}
        }
        Ok(())
    }

    /// Checks that need all segments.
    fn check_end(&self, segments: &[Segment]) -> Result<(), OpenError> {
        let (first, last) = (segments[0].number(), segments[segments.len() - 1].number());
        if self.last_frame.is_none() && first > 1 {
            reached!("wal.damage.oldest_lost_first_frame");
            return Err(self.damage(self.end, "the first frame of the oldest segment is missing"));
        }
        if last > self.end.segment + 1 {
            let lost = Position {
                segment: self.end.segment + 1,
                offset: SECTOR as u32,
            };
            reached!("wal.damage.empty_segment_between");
            return Err(self.damage(lost, "an empty segment is followed by another segment"));
        }
        Ok(())
    }
}

/// Makes durable what a replay found, and writes zeros after it.
///
/// This happens at every start, with or without a torn frame. The replay may have read the last frame from
/// the page cache although a sync of it had failed, and only another write makes it durable. The same holds
/// for zeros that an earlier recovery wrote. A segment's name may not be durable yet either.
pub(crate) fn repair(disk: &Arc<dyn Disk>, segments: &[Segment], replay: &Replay) -> Result<(), DiskError> {
    for segment in segments {
        for (at, sector) in &replay.restored {
            if at.segment == segment.number() {
                write_sector(segment, at.offset, sector)?;
            }
        }
        reached!(
            "wal.repair.torn_frame",
            replay.torn.is_some_and(|torn| torn.segment == segment.number())
        );
        if let Some(torn) = replay.torn.filter(|torn| torn.segment == segment.number()) {
            wipe_first(segment, torn.offset)?;
        }
        if segment.number() == replay.end.segment {
            rewrite_last_frame(segment, replay)?;
            segment.write_zeros(replay.end.offset)?;
            segment.sync()?;
        } else if segment.number() > replay.end.segment {
            reached!("wal.repair.spare_segment");
            segment.write_zeros(SECTOR as u32)?;
            segment.sync()?;
        }
    }
    segment::sync_dir(&**disk)
}

/// Makes the first sector of a torn frame durably zero before zeros overwrite the rest of it. Those zeros may
/// be cut short at any byte, and a sector that is partly zero looks like damage. If the first sector is all
/// zero, `scan` takes the frame for torn instead.
fn wipe_first(segment: &Segment, torn: u32) -> Result<(), DiskError> {
    write_sector(segment, torn, &ZEROS)
}

fn write_sector(segment: &Segment, offset: u32, sector: &Sector) -> Result<(), DiskError> {
    segment
        .file
        .write_at(u64::from(offset), sector)
        .map_err(DiskError::new("write", &segment.name()))?;
    segment.sync()
}

/// Writes the same bytes into the same sectors, so a crash in between changes nothing.
fn rewrite_last_frame(segment: &Segment, replay: &Replay) -> Result<(), DiskError> {
    let Some(frame) = replay.last_frame else {
        reached!("wal.repair.no_frame_yet");
        return Ok(());
    };
    let bytes = segment.read(frame.offset, replay.end.offset - frame.offset)?;
    segment
        .file
        .write_at(u64::from(frame.offset), &bytes)
        .map_err(DiskError::new("write", &segment.name()))
}

#[cfg(test)]
mod tests {
    //! Frames with valid checksums and impossible content. No disk makes them, but a faulty program may. The
    //! error names the offset of the first impossible record.

    use std::io;

    use quorate_base::DiskFile;

    use super::*;
    use crate::format::{FRAME_HEADER, SegmentId};
    use crate::frame::FrameWriter;
    use crate::record::{HEADER, Parts, base_body};

    /// A file that is only read.
    #[derive(Debug)]
    struct Image(Vec<u8>);

    impl DiskFile for Image {
        fn len(&self) -> io::Result<u64> {
            Ok(self.0.len() as u64)
        }

        fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
            buf.copy_from_slice(&self.0[offset as usize..][..buf.len()]);
            Ok(())
        }

        fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
            unreachable!("replaying writes nothing")
        }

        fn write_vectored_at(&self, _: u64, _: &[io::IoSlice<'_>]) -> io::Result<()> {
            unreachable!("replaying writes nothing")
        }

        fn sync(&self) -> io::Result<()> {
            unreachable!("replaying writes nothing")
        }

        fn set_len(&self, _: u64) -> io::Result<()> {
            unreachable!("replaying writes nothing")
        }
    }

    #[derive(Clone)]
    enum Written {
        Base(u64, u64),
        Record(Record),
        /// A record of group 5 with a kind that only a later release may write.
        OfGroup5,
    }

    use Written::Base;

    fn entry(index: u64) -> Written {
        let (index, body) = (Index(index), Bytes::new());
        Written::Record(Record::Entry { index, body })
    }

    fn truncate(after: u64) -> Written {
        Written::Record(Record::Truncate { after: Index(after) })
    }

    fn mark(index: u64) -> Written {
        let (index, body) = (Index(index), Bytes::new());
        Written::Record(Record::Mark { index, body })
    }

    /// Segments with one frame after the other, as a log writes them.
    #[derive(Default)]
    struct Log {
        segments: Vec<Segment>,
        sequence: u64,
        end: Option<Position>,
        /// The number of the frame that names a wrong predecessor.
        wrong: Option<u64>,
    }

    impl Log {
        fn segment(mut self, number: u64, frames: &[&[Written]]) -> Log {
            let segment_id = SegmentId {
                identity: 7,
                segment: number,
            };
            let mut image = vec![0; 4096];
            let mut at = SECTOR;
            for records in frames {
                let mut writer = FrameWriter::new(segment_id, at as u32, Vec::new());
                for record in *records {
                    match record {
                        Base(start, last) => {
                            writer.push_copied(&Parts::base(Index(*last), &base_body(Index(*start))));
                        }
                        Written::Record(record) => writer.push_copied(&record.parts()),
                        Written::OfGroup5 => writer.push_copied(&Parts {
                            kind: 0x88,
                            index: 1,
                            body: b"\x05\0\0\0\0\0\0\0body",
                        }),
                    }
                }
                self.sequence += 1;
                let here = Position {
                    segment: number,
                    offset: at as u32,
                };
                let mut synced = self.end.unwrap_or(here);
                if self.wrong == Some(self.sequence) {
                    synced.offset += SECTOR as u32;
                }
                let frame = writer.finish(self.sequence, synced);
                for slice in frame.slices() {
                    image[at..at + slice.len()].copy_from_slice(&slice);
                    at += slice.len();
                }
                self.end = Some(Position {
                    segment: number,
                    offset: at as u32,
                });
            }
            self.segments.push(Segment {
                id: segment_id,
                length: image.len() as u32,
                file: Arc::new(Image(image)),
            });
            self
        }

        /// The file, the offset and the reason.
        fn refused(&self) -> (String, u64, String) {
            match Replay::of(&self.segments) {
                Err(OpenError::Damaged(damage)) => (damage.file, damage.offset, damage.why),
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn records_that_do_not_follow_are_refused_with_their_offset() {
        const EXTENT: &str = "the extent record is missing or is not";
        let first = (SECTOR + FRAME_HEADER) as u64;
        let second = first + HEADER as u64 + 8;
        // A frame takes one sector of data and one of footer.
        let next_frame = first + 2 * SECTOR as u64;
        let cases: [(&[&[Written]], u64, &str); 8] = [
            (&[&[entry(1)]], first, EXTENT),
            (&[&[Base(0, 0), Base(0, 0)]], second, EXTENT),
            (&[&[Base(0, 0), entry(1)], &[Base(0, 1)]], next_frame, EXTENT),
            (&[&[Base(5, 3)]], first, "an extent that ends before it begins"),
            (
                &[&[Base(0, 0), entry(2)]],
                second,
                "an entry with a non-consecutive index",
            ),
            (
                &[&[Base(0, 0), entry(1)], &[entry(1)]],
                next_frame,
                "an entry with a non-consecutive index",
            ),
            (
                &[&[Base(3, 3), truncate(2)]],
                second,
                "a truncation before the mark",
            ),
            (
                &[&[Base(3, 3), mark(2)]],
                second,
                "a mark before the previous mark",
            ),
        ];
        for (frames, offset, why) in cases {
            let (file, at, said) = Log::default().segment(1, frames).refused();
            assert_eq!((file, at), (segment::file_name(1), offset), "{said}");
            assert!(said.starts_with(why), "{said}");
        }
    }

    #[test]
    fn the_largest_index_is_rejected() {
        const MAX: u64 = u64::MAX;
        let cases: [&[Written]; 3] = [
            &[Base(MAX, MAX)],
            &[Base(0, 0), mark(MAX)],
            &[Base(MAX - 1, MAX - 1), entry(MAX)],
        ];
        for records in cases {
            let (_, _, why) = Log::default().segment(1, &[records]).refused();
            assert_eq!(why, INDEX_OUT_OF_RANGE);
        }
    }

    #[test]
    fn entries_in_removed_segments_take_no_memory() {
        const MANY: u64 = 1 << 60;
        let replay = |last: Written| {
            let log = Log::default().segment(2, &[&[Base(0, MANY), entry(MANY + 1), entry(MANY + 2), last]]);
            Replay::of(&log.segments).map(|replay| replay.entries)
        };
        for last in [mark(MANY - 1), truncate(1)] {
            assert!(matches!(replay(last), Err(OpenError::MissingSegment { .. })));
        }
        for (last, start, end) in [
            (mark(MANY), MANY, MANY + 2),
            (mark(MANY + 1), MANY + 1, MANY + 2),
            (truncate(0), 0, 0),
        ] {
            let entries = replay(last).unwrap();
            let (start, last) = (Index(start), Index(end));
            assert_eq!(entries.extent(), Extent { start, last });
            assert_eq!(entries.get(last).is_some(), last > start);
        }
    }

    #[test]
    fn an_unknown_record_of_another_group_is_refused_and_the_group_named() {
        let log = Log::default().segment(1, &[&[Base(0, 0), entry(1)], &[Written::OfGroup5, entry(2)]]);
        let refused = Replay::of(&log.segments).unwrap_err();
        let second = (SECTOR + 2 * SECTOR + FRAME_HEADER) as u64;
        assert!(
            matches!(refused, OpenError::Group { offset, group, .. } if offset == second && group.0 == 5),
            "{refused:?}"
        );
        assert!(refused.to_string().contains("group 0000000000000005"));
    }

    #[test]
    fn a_segment_begins_with_the_extent_that_the_one_before_left() {
        let log = |base| {
            let log = Log::default().segment(1, &[&[Base(0, 0), entry(1), entry(2), mark(1)]]);
            log.segment(2, &[&[base, entry(3)]])
        };
        let whole = Replay::of(&log(Base(1, 2)).segments).unwrap();
        let (start, last) = (Index(1), Index(3));
        assert_eq!(whole.entries.extent(), Extent { start, last });
        for other in [Base(0, 2), Base(1, 1), Base(1, 3)] {
            let (file, at, why) = log(other).refused();
            assert_eq!(
                (file, at),
                (segment::file_name(2), (SECTOR + FRAME_HEADER) as u64)
            );
            assert!(why.contains("does not match the preceding segments"), "{why}");
        }
    }

    /// The predecessor of the oldest segment's first frame was removed, except in segment 1. Every other
    /// frame names its predecessor.
    #[test]
    fn a_frame_that_names_a_wrong_predecessor_is_refused() {
        for (segment, wrong, refused) in [(1, 1, true), (1, 2, true), (2, 1, false), (2, 2, true)] {
            let log = Log {
                wrong: Some(wrong),
                ..Log::default()
            };
            let log = log.segment(segment, &[&[Base(0, 0), entry(1)], &[entry(2)]]);
            if refused {
                let (_, at, why) = log.refused();
                let begins = SECTOR + (wrong as usize - 1) * 2 * SECTOR;
                assert_eq!((at, &why[..]), (begins as u64, "a misplaced frame"));
            } else {
                let replay = Replay::of(&log.segments).unwrap();
                assert_eq!(replay.entries.extent().last, Index(2));
            }
        }
    }

    /// Even a frame that names the right predecessor is refused. What is between the two was not written by
    /// this log, or is lost.
    #[test]
    fn a_frame_follows_only_from_the_segment_before_its_own() {
        let log = Log::default()
            .segment(1, &[&[Base(0, 0), entry(1)]])
            .segment(2, &[])
            .segment(3, &[&[Base(0, 1), entry(2)]]);
        let (file, at, why) = log.refused();
        assert_eq!((file, at), (segment::file_name(1), 3 * SECTOR as u64));
        assert!(why.contains("frames are missing"), "{why}");
    }
}
