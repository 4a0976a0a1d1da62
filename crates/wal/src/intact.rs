//! Reads every record that is left in a damaged log, for a salvage. It only reads, and draws no conclusions.

use bytes::Bytes;
use quorate_base::{Disk, Index};
use quorate_marks::reached;

use crate::error::{Damage, OpenError};
use crate::format::{self, FRAME_HEADER, SECTOR, SegmentId};
use crate::record::{self, Record, Stored};
use crate::scan::{self, Found};
use crate::segment::{self, Segment};

/// What [`read_intact`] finds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Intact {
    /// A record whose checksum matches.
    Record(Record),
    /// The last index of the log at this point.
    Last(Index),
    /// Damage.
    Damage(Damage),
    /// Records may be missing here.
    Gap,
}

/// Visits the intact records of group 0 in the log `identity`, in order, also those in damaged frames.
///
/// # Errors
/// If a segment cannot be opened, or has the format of a later release.
pub fn read_intact(disk: &dyn Disk, identity: u64, visit: &mut dyn FnMut(Intact)) -> Result<(), OpenError> {
    let mut next_sequence = None;
    let mut torn: Option<(u64, u32)> = None;
    // The previous segment, and whether it has anything.
    let mut previous: Option<(u64, bool)> = None;
    for number in segment::list(disk)? {
        // If the last segment with frames is lost, no later frame shows that.
        let lost = match previous {
            Some((before, _)) if before + 1 != number => Some((before + 1, "the segment is missing")),
            Some((before, false)) => Some((before, "an empty segment is followed by another segment")),
            _ => None,
        };
        if let Some((segment, why)) = lost {
            visit(Intact::Damage(Damage::at(segment, 0, why)));
            visit(Intact::Gap);
            next_sequence = None;
        }
        previous = Some((number, false));
        let id = SegmentId {
            identity,
            segment: number,
        };
        let mut is_cut = false;
        match Segment::open(disk, number, Some(identity)) {
            Ok(_) => {}
            Err(error @ OpenError::Version { .. }) => return Err(error),
            Err(OpenError::Damaged(damage)) => {
                is_cut = true;
                visit(Intact::Damage(damage));
            }
            // Its frames then count as damaged.
            Err(_) => {}
        }
        let mut image = Segment::open_unchecked(disk, id)?.readable_image();
        let mut at = SECTOR as u32;
        loop {
            let found = scan::classify(id, &image, at);
            if !matches!(found, Found::Nothing | Found::Torn { .. }) {
                previous = Some((number, true));
            }
            match found {
                Found::Nothing => break,
                Found::Torn { .. } => {
                    // Nothing is written after a frame that a crash has torn.
                    if let Some((segment, offset)) = torn.replace((number, at)) {
                        let why = "an incomplete frame is followed by later writes";
                        visit(Intact::Damage(Damage::at(segment, offset, why)));
                        visit(Intact::Gap);
                    }
                    break;
                }
                Found::Frame {
                    shape, end, lacks, ..
                } => {
                    if next_sequence.is_some_and(|next| next != shape.sequence) {
                        visit(Intact::Damage(Damage::at(
                            number,
                            at,
                            "frames are missing before this one",
                        )));
                        visit(Intact::Gap);
                    }
                    torn = None;
                    if let Some(bit) = lacks {
                        bit.restore(&mut image);
                    }
                    records_between(id, &image, at, at + shape.payload, visit);
                    (at, next_sequence) = (end, Some(shape.sequence.saturating_add(1)));
                }
                Found::Damaged { offset, why } => {
                    visit(Intact::Damage(Damage::at(number, offset, why)));
                    let next = scan::next_frame(id, &image, at + SECTOR as u32);
                    let used = image
                        .iter()
                        .rposition(|byte| *byte != 0)
                        .map_or(0, |last| last + 1);
                    let limit = next.unwrap_or(used.next_multiple_of(SECTOR) as u32);
                    let header = format::decode_frame_header(id, at, &image[at as usize..]);
                    let shape = header.map(|(shape, _)| shape);
                    if shape.is_none_or(|shape| Some(shape.sequence) != next_sequence) {
                        visit(Intact::Gap);
                    }
                    // If the frame fills the space up to the next one, its header says where the records end.
                    let shape = shape.filter(|shape| at as usize + shape.size() == limit as usize);
                    records_between(
                        id,
                        &image,
                        at,
                        shape.map_or(limit, |shape| at + shape.payload),
                        visit,
                    );
                    next_sequence = shape.map(|shape| shape.sequence.saturating_add(1));
                    let Some(next) = next else { break };
                    at = next;
                }
            }
        }
        if is_cut {
            visit(Intact::Gap);
        }
    }
    Ok(())
}

/// Visits the records of the frame at `start` up to `end`. After a damaged one it tries every offset: checksums are
/// bound to their offset, so a value that contains a record does not pass as one.
fn records_between(id: SegmentId, image: &Bytes, start: u32, end: u32, visit: &mut dyn FnMut(Intact)) {
    let (mut at, end) = (start as usize + FRAME_HEADER, end as usize);
    let mut is_in_gap = false;
    while at < end {
        let decoded = record::may_begin(&image[at..end])
            .then(|| record::decode(id, at as u32, &image.slice(at..end)).ok());
        let Some((stored, size)) = decoded.flatten() else {
            if !std::mem::replace(&mut is_in_gap, true) {
                visit(Intact::Gap);
            }
            at += 1;
            continue;
        };
        reached!("wal.intact.record_after_damage", is_in_gap);
        match stored {
            Stored::Record(record) => visit(Intact::Record(record)),
            Stored::Base { last, .. } => visit(Intact::Last(last)),
            Stored::Shared(_) | Stored::OfGroup(_) => {}
        }
        (at, is_in_gap) = (at + size, false);
    }
}
