//! Shows a log without opening it. It only reads, and it goes on after damage. It serves people who want to
//! know what is in a data directory.

use quorate_base::{Disk, GroupId, Index};

use crate::error::{Damage, DiskError, OpenError};
use crate::format::SECTOR;
use crate::record::{FLOOR_GROUP, Record, SharedRecord, Stored};
use crate::recover::{self, Replay};
use crate::scan::{self, Found};
use crate::segment::{self, Segment};

/// Something found in a log, and where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Located {
    /// The segment's file name.
    pub file: String,
    /// Byte offset in the file.
    pub offset: u64,
    /// What is there.
    pub item: Item,
}

/// What can be found in a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// The header of a segment.
    Segment {
        /// The log it belongs to.
        identity: u64,
        /// Its number; the first segment of a log is 1.
        number: u64,
        /// Bytes of the file.
        length: u64,
    },
    /// A whole frame: what one write made durable. Its records follow.
    Frame {
        /// Frames count up by one.
        sequence: u64,
        /// Bytes, footer included.
        length: u64,
        /// Number of records.
        records: u32,
    },
    /// The extent of the log when this segment was begun: its entries were those after `start`, up to `last`.
    /// The newest mark and state are repeated after it.
    Base {
        /// The last forgotten index.
        start: Index,
        /// The last index.
        last: Index,
    },
    /// One of the caller's records.
    Record(Record),
    /// A record of a group other than 0, or a floor record, which has the id `u64::MAX`. [`inspect_groups`]
    /// shows its content.
    OfGroup(GroupId),
    /// The remains of a frame that a crash tore. Opening the log cuts them off.
    Torn,
    /// Nothing is written from here to the end of the segment.
    Unused {
        /// Bytes left.
        length: u64,
    },
    /// Damage.
    Damage(Damage),
}

/// Shows everything in the log on `disk`, in order. It continues after damage with the next valid frame, and
/// changes nothing. The inner result is what [`Wal::open`](crate::Wal::open) would say: nothing, or why it
/// would refuse. The outer error means that the disk cannot be read.
pub fn inspect(disk: &dyn Disk, visit: &mut dyn FnMut(Located)) -> Result<Result<(), OpenError>, DiskError> {
    inspect_groups(disk, &mut |located, _| visit(located))
}

/// Like [`inspect`]. With each [`Item::OfGroup`], `visit` also gets the record, unless its kind is unknown.
pub fn inspect_groups(
    disk: &dyn Disk,
    visit: &mut dyn FnMut(Located, Option<SharedRecord>),
) -> Result<Result<(), OpenError>, DiskError> {
    for number in segment::list(disk)? {
        match Segment::open(disk, number, None) {
            Ok(segment) => show_segment(&segment, visit)?,
            Err(OpenError::Disk(error)) => return Err(error),
            Err(OpenError::Damaged(damage)) => show_damage(&mut |located| visit(located, None), damage),
            Err(other) => return Ok(Err(other)),
        }
    }
    let verdict = recover::open_segments(disk, None).and_then(|segments| {
        if segments.is_empty() {
            return Err(OpenError::Missing);
        }
        Replay::of(&segments).map(|_| ())
    });
    match verdict {
        Err(OpenError::Disk(error)) => Err(error),
        verdict => Ok(verdict),
    }
}

/// Whether the log on `disk` was ever written to. This reads its first segment only, and changes nothing.
/// Damage counts as written: [`Wal::open`](crate::Wal::open) says what is wrong.
pub fn is_written(disk: &dyn Disk) -> Result<bool, DiskError> {
    let Some(&first) = segment::list(disk)?.first() else {
        return Ok(false);
    };
    if first != 1 {
        return Ok(true);
    }
    match Segment::open(disk, first, None) {
        Ok(segment) => {
            let begin = scan::classify(segment.id, &segment.image()?, SECTOR as u32);
            Ok(!matches!(begin, Found::Nothing | Found::Torn { .. }))
        }
        Err(OpenError::Disk(error)) => Err(error),
        Err(_) => Ok(true),
    }
}

fn show_damage(visit: &mut dyn FnMut(Located), damage: Damage) {
    visit(Located {
        file: damage.file.clone(),
        offset: damage.offset,
        item: Item::Damage(damage),
    });
}

fn show_segment(
    segment: &Segment,
    visit: &mut dyn FnMut(Located, Option<SharedRecord>),
) -> Result<(), DiskError> {
    let mut image = segment.image()?;
    let segment_id = segment.id;
    let file = segment.name();
    let mut show = |offset: u32, item: Item, shared: Option<SharedRecord>| {
        let (file, offset) = (file.clone(), u64::from(offset));
        visit(Located { file, offset, item }, shared);
    };
    let damage = |offset: u32, why: &str| {
        Item::Damage(Damage {
            file: file.clone(),
            offset: u64::from(offset),
            index: None,
            why: why.to_owned(),
        })
    };
    show(
        0,
        Item::Segment {
            identity: segment_id.identity,
            number: segment_id.segment,
            length: u64::from(segment.length),
        },
        None,
    );
    let mut at = SECTOR as u32;
    loop {
        match scan::classify(segment_id, &image, at) {
            Found::Nothing => {
                let length = u64::from(segment.length - at);
                show(at, Item::Unused { length }, None);
                return Ok(());
            }
            Found::Torn { .. } => {
                show(at, Item::Torn, None);
                return Ok(());
            }
            Found::Damaged { offset, why } => {
                show(offset, damage(offset, why), None);
                let Some(next) = scan::next_frame(segment_id, &image, at + SECTOR as u32) else {
                    return Ok(());
                };
                at = next;
            }
            Found::Frame {
                shape,
                records,
                end,
                lacks,
            } => {
                if let Some(bit) = lacks {
                    bit.restore(&mut image);
                }
                let item = Item::Frame {
                    sequence: shape.sequence,
                    length: u64::from(end - at),
                    records,
                };
                show(at, item, None);
                let shown = scan::records(segment_id, &image, at, &shape, records, &mut |offset, stored| {
                    let shared = match &stored {
                        Stored::Shared(record) => Some(record.clone()),
                        _ => None,
                    };
                    show(offset, stored.into(), shared);
                    Ok(())
                });
                if let Err((offset, why)) = shown {
                    show(offset, damage(offset, why), None);
                }
                at = end;
            }
        }
    }
}

impl From<Stored> for Item {
    fn from(stored: Stored) -> Item {
        match stored {
            Stored::Record(record) => Item::Record(record),
            Stored::Base { start, last } => Item::Base { start, last },
            Stored::Shared(record) => Item::OfGroup(record.group().unwrap_or(FLOOR_GROUP)),
            Stored::OfGroup(group) => Item::OfGroup(group),
        }
    }
}
