//! Opens a log although it is damaged, if later records prove that the damage hit nothing that is needed.
//!
//! A lost frame may have held any record. So replay forgets all that it knew before the gap, and the intact frames
//! after it must supply everything again: the state, the mark, the last index, and every entry after the mark.
//! Damage that no whole frame follows is never skipped.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Disk, Index};
use quorate_marks::reached;

use crate::entries::{Entries, Extent};
use crate::error::{Damage, DiskError, OpenError, WriteError};
use crate::format::{self, Position, SECTOR, SegmentHeader, SegmentId, is_zero};
use crate::log::{Options, Wal};
use crate::record::Record;
use crate::recover::{self, Replay};
use crate::segment::{self, Segment};
use crate::shared::GROUP_0;

/// Given the index and the body of a mark, returns a later [`Record::Mark`] if the body says that the log may start
/// there as well. The log uses it only if entries before that later mark are damaged.
pub type Checkpoint = fn(Index, &Bytes) -> Option<Record>;

/// The damage that a replay has skipped.
#[derive(Debug, Default)]
pub(crate) struct Skips {
    /// The first damage, and the newest segment with any.
    found: Option<(Damage, u64)>,
    /// No whole frame has followed the last damage.
    is_open: bool,
    /// Set after lost frames, until a base record tells everything again.
    gap: Option<Gap>,
}

/// What the records after lost frames have told so far.
#[derive(Clone, Copy, Debug)]
struct Gap {
    has_mark: bool,
    has_state: bool,
    last: LastIndex,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LastIndex {
    Unknown,
    AtMost(Index),
    /// The replay's entries have it.
    Known,
}

impl Skips {
    pub(crate) fn note(&mut self, damage: Damage, segment: u64) {
        let (_, newest) = self.found.get_or_insert((damage, segment));
        *newest = segment.max(*newest);
        self.is_open = true;
    }

    /// A whole frame follows.
    pub(crate) fn resume(&mut self, is_after_gap: bool) {
        self.is_open = false;
        if is_after_gap {
            self.gap = Some(Gap {
                has_mark: false,
                has_state: false,
                last: LastIndex::Unknown,
            });
        }
    }

    /// Prepares `entries` for a segment's base record, which the newest mark and state follow.
    pub(crate) fn before_base(&mut self, extent: Extent, entries: &mut Entries) -> Result<(), &'static str> {
        match self.gap.take() {
            Some(gap) if gap.last != LastIndex::Known => *entries = Entries::unseen(extent),
            Some(gap) if !gap.has_mark => {
                let (index, body) = (extent.start, Bytes::new());
                entries.apply(&Record::Mark { index, body }, 0, 0)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Prepares `entries` for `record`.
    pub(crate) fn before_record(&mut self, record: &Record, entries: &mut Entries) {
        let Some(gap) = &mut self.gap else { return };
        gap.has_mark |= matches!(record, Record::Mark { .. });
        gap.has_state |= matches!(record, Record::State(_));
        gap.last = match (record, gap.last) {
            (_, LastIndex::Known) => return,
            (Record::Entry { index, .. }, _) => {
                *entries = ending_at(entries, Index(index.0.saturating_sub(1)));
                LastIndex::Known
            }
            (Record::Truncate { after }, LastIndex::AtMost(last)) => LastIndex::AtMost(last.min(*after)),
            (Record::Truncate { after }, LastIndex::Unknown) => LastIndex::AtMost(*after),
            (_, last) => last,
        };
    }

    /// Completes `entries` at the end of the log. Returns `None` if something is still unknown.
    fn finish(&self, entries: &mut Entries) -> Option<()> {
        if self.is_open {
            reached!("wal.resume.damage_at_end");
            return None;
        }
        let Some(gap) = self.gap else { return Some(()) };
        if !gap.has_state || !gap.has_mark {
            reached!("wal.resume.no_later_state_or_mark");
            return None;
        }
        match gap.last {
            LastIndex::Unknown => return None,
            LastIndex::AtMost(last) => *entries = ending_at(entries, last),
            LastIndex::Known => {}
        }
        Some(())
    }
}

/// A log with the start of `entries`, whose entries up to `last` have not been seen.
fn ending_at(entries: &Entries, last: Index) -> Entries {
    let start = entries.extent().start;
    let last = last.max(start);
    Entries::unseen(Extent { start, last })
}

/// A damaged log that has all that is needed.
struct Resumed {
    segments: Vec<Segment>,
    replay: Replay,
    /// The oldest segments, up to the last one that is missing or unusable.
    dropped: Vec<u64>,
    /// Discards the entries that are lost.
    mark: Option<Record>,
    /// The first damage, and the newest remaining segment that has any (or 0).
    damage: Option<(Damage, u64)>,
}

impl Resumed {
    /// Only reads. Returns `None` unless the damage is provably harmless.
    fn of(disk: &dyn Disk, identity: u64, checkpoint: Checkpoint) -> Option<Resumed> {
        let (mut segments, mut dropped) = (Vec::<Segment>::new(), Vec::new());
        let (mut headers, mut damage) = (Vec::new(), None);
        for number in segment::list(disk).ok()? {
            if segments.last().is_some_and(|last| last.number() + 1 != number) {
                damage.get_or_insert(Damage::at(number - 1, 0, MISSING));
                dropped.extend(segments.drain(..).map(|segment| segment.number()));
            }
            match Segment::open(disk, number, Some(identity)) {
                Ok(segment) => segments.push(segment),
                Err(OpenError::Damaged(found)) => {
                    damage.get_or_insert(found);
                    let id = SegmentId {
                        identity,
                        segment: number,
                    };
                    let segment = Segment::open_unchecked(disk, id).ok()?;
                    if lacks_only_header(&segment) {
                        reached!("wal.resume.header_restored");
                        headers.push((
                            Position {
                                segment: number,
                                offset: 0,
                            },
                            segment.header(),
                        ));
                        segments.push(segment);
                    } else {
                        dropped.extend(segments.drain(..).map(|segment| segment.number()));
                        dropped.push(number);
                    }
                }
                Err(_) => return None,
            }
        }
        let first = segments.first()?.number();
        let mut replay = Replay::run(&segments, Some(Skips::default())).ok()?;
        replay.restored.extend(headers);
        let skips = replay.skips.take()?;
        skips.finish(&mut replay.entries)?;
        if replay.shared.floor.is_some() || replay.shared.lacks_segment() {
            return None;
        }
        let mut mark = None;
        if replay.entries.has_unseen() {
            let (index, body) = replay.mark.as_ref()?;
            let covered = replay.entries.last_through(0)..=replay.entries.extent().last;
            let covers =
                |mark: &Record| matches!(mark, Record::Mark { index, .. } if covered.contains(index));
            mark = Some(checkpoint(*index, body).filter(covers)?);
            reached!("wal.resume.from_checkpoint");
        }
        let missing = || mark.as_ref().map(|_| Damage::at(first - 1, 0, MISSING));
        let damage = skips.found.or_else(|| Some((damage.or_else(missing)?, 0)));
        Some(Resumed {
            segments,
            replay,
            dropped,
            mark,
            damage,
        })
    }
}

const MISSING: &str = "the segment is missing";

/// Whether the header's checksum fails, and the rest of the file shows that it is this segment.
fn lacks_only_header(segment: &Segment) -> bool {
    let image = segment.readable_image();
    let Some((header, rest)) = image.split_first_chunk::<SECTOR>() else {
        return false;
    };
    let is_whole = segment
        .file
        .len()
        .is_ok_and(|length| length == u64::from(segment.length));
    if !is_whole || rest.is_empty() || SegmentHeader::decode(header).is_ok() {
        return false;
    }
    // A file that is all zeros may have been wiped with its frames.
    let is_spare = !is_zero(header) && is_zero(rest);
    is_spare || format::decode_frame_header(segment.id, SECTOR as u32, rest).is_some()
}

/// Whether [`Wal::open_repairing`] would open the log on `disk`. This changes nothing.
pub fn is_repairable(disk: &dyn Disk, checkpoint: Checkpoint) -> bool {
    let numbers = segment::list(disk).unwrap_or_default();
    let mut segments = numbers
        .iter()
        .filter_map(|number| Segment::open(disk, *number, None).ok());
    segments
        .next()
        .is_some_and(|segment| Resumed::of(disk, segment.id.identity, checkpoint).is_some())
}

impl Wal {
    /// Like [`open`](Wal::open), but skips damage in records that later ones have replaced, and in entries that
    /// `checkpoint` discards. [`repair`](Wal::repair) then says how to get rid of the damaged segments.
    ///
    /// Only for a log that never has groups other than 0: a lost frame could hide all records of such a group.
    pub fn open_repairing(
        disk: Arc<dyn Disk>,
        options: Options,
        checkpoint: Checkpoint,
        visit: &mut dyn FnMut(Record),
    ) -> Result<Wal, OpenError> {
        let wal = match Wal::recover(disk.clone(), &options) {
            Ok(wal) => wal,
            Err(error) if error.is_corruption() || is_unreadable(&error) => {
                let resumed = Resumed::of(&*disk, options.identity, checkpoint).ok_or(error)?;
                Wal::resume(disk, &options, resumed)?
            }
            Err(error) => return Err(error),
        };
        wal.visit_group(GROUP_0, visit)?;
        Ok(wal)
    }

    fn resume(disk: Arc<dyn Disk>, options: &Options, resumed: Resumed) -> Result<Wal, DiskError> {
        recover::repair(&disk, &resumed.segments, &resumed.replay)?;
        // Oldest first, so that the segment that makes the others useless goes last.
        for number in resumed.dropped {
            reached!("wal.resume.segment_dropped");
            let name = segment::file_name(number);
            disk.remove(&name).map_err(DiskError::new("remove", &name))?;
            segment::sync_dir(&*disk)?;
        }
        let mut wal = Wal::assemble(disk, options, resumed.segments, resumed.replay);
        if let Some(mark) = resumed.mark {
            wal.append(&[vec![mark]]).map_err(|error| match error {
                WriteError::Disk(error) => error,
                WriteError::Closed(_) => unreachable!("the log was just opened"),
            })?;
        }
        if let Some((damage, segment)) = resumed.damage {
            wal.note_damage(damage, segment);
        }
        Ok(wal)
    }
}

fn is_unreadable(error: &OpenError) -> bool {
    matches!(error, OpenError::Disk(error) if error.what == "read")
}
