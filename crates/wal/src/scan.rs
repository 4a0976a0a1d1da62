//! Classifies the bytes at one offset of a segment: nothing, a frame, a frame torn by a crash, or damage. The
//! whole crate exists for this distinction. `recover` draws the conclusions across segments.
//!
//! The log writes a frame over durable zeros, with one write and one sync. It writes nothing more until that
//! sync has returned. So a crash leaves each sector of the frame either right or zero. A frame with missing
//! sectors is torn if every wrong sector is zero and nothing comes after the frame. Such a frame was never
//! acknowledged. Everything else is damage.
//!
//! One sector may be right only at its beginning, since the system may cut a write short at any byte. The
//! footer sectors after it were then not written. So a cut data sector differs from damage by what else is
//! missing. A cut footer sector differs from damage by its content, which follows from the data. Recovery's
//! zeros over a torn frame may be cut short in the same way, see [`wipe_first`](crate::recover).
//!
//! A frame that lacks a single 1 bit may have been torn, or the bit may have flipped after the frame was
//! acknowledged. Restoring the bit is right in both cases.

use bytes::Bytes;
use quorate_marks::reached;

use crate::format::{self, FRAME_HEADER, Footer, SECTOR, SUMS, Sector, SegmentId, Shape, ZEROS, is_zero};
use crate::record::{self, Stored};

/// What is at an offset.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Found {
    /// Zeros to the end of the segment.
    Nothing,
    /// A whole frame, once the bit that it `lacks` is restored. The next one begins at `end`.
    Frame {
        shape: Shape,
        records: u32,
        end: u32,
        lacks: Option<Bit>,
    },
    /// The remains of a frame that was never durable. The shape is known if a header or footer remains.
    Torn { shape: Option<Shape> },
    /// Something at `offset` that a crash cannot explain.
    Damaged { offset: u32, why: &'static str },
}

/// One bit of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bit {
    offset: usize,
    mask: u8,
}

impl Bit {
    /// Sets the bit in `image`. Returns the offset and the content of its sector.
    pub(crate) fn restore(self, image: &mut Bytes) -> (u32, Sector) {
        let mut bytes = Vec::from(std::mem::take(image));
        bytes[self.offset] |= self.mask;
        *image = bytes.into();
        let at = self.offset / SECTOR * SECTOR;
        (at as u32, sector(image, at).try_into().expect("a whole sector"))
    }
}

fn damaged(offset: usize, why: &'static str) -> Found {
    Found::Damaged {
        offset: offset as u32,
        why,
    }
}

fn sector(image: &[u8], at: usize) -> &[u8] {
    &image[at..at + SECTOR]
}

/// Classifies what is at `at`, where a frame may begin. `image` has all bytes of the segment.
pub(crate) fn classify(segment_id: SegmentId, image: &[u8], at: u32) -> Found {
    let start = at as usize;
    if start >= image.len() {
        return Found::Nothing;
    }
    if let Some((shape, records)) = format::decode_frame_header(segment_id, at, sector(image, start)) {
        return classify_frame(segment_id, image, start, shape, Some(records));
    }
    if is_zero(&image[start..]) {
        return Found::Nothing;
    }
    let first = sector(image, start);
    if format::is_begun_frame_header(first) && is_zero(&image[start + SECTOR..]) {
        reached!("wal.torn.inside_header");
        return Found::Torn { shape: None };
    }
    // Recovery's zeros over a torn frame may end inside this sector. A header's first byte has several one
    // bits, so a single flipped bit cannot make it zero. And if only one bit is set from here on, no frame is lost.
    if first[0] != 0 && format::few_ones(&image[start..]) > 1 {
        reached!("wal.damage.neither_frame_nor_zeros");
        return damaged(start, "expected a frame or zeros");
    }
    classify_remains(segment_id, image, start)
}

/// Classifies the bytes from `start` on, where a frame may begin. The first sector begins with zeros, but not
/// all bytes are zero.
fn classify_remains(segment_id: SegmentId, image: &[u8], start: usize) -> Found {
    const LATER: &str = "found zeros where a later frame shows that a frame had been synced";
    let mut shape = None;
    for at in (start + SECTOR..image.len()).step_by(SECTOR) {
        if format::decode_frame_header(segment_id, at as u32, sector(image, at)).is_some() {
            reached!("wal.damage.later_frame_header");
            return damaged(start, LATER);
        }
        match format::decode_footer(segment_id, at as u32, sector(image, at)) {
            Some(footer) if footer.start as usize != start => {
                reached!("wal.damage.later_frame_footer");
                return damaged(start, LATER);
            }
            Some(footer) => shape = Some(footer.shape),
            None => {}
        }
    }
    match shape {
        Some(shape) => {
            reached!("wal.scan.only_footer_left");
            classify_frame(segment_id, image, start, shape, None)
        }
        // Neither the header nor a footer reached the disk, so nothing tells what the sectors between should
        // be.
        None => {
            reached!("wal.torn.both_ends_lost");
            Found::Torn { shape: None }
        }
    }
}

/// Classifies the frame of `shape` at `start`, sector by sector. `records` is `None` if the frame's header is
/// missing.
fn classify_frame(
    segment_id: SegmentId,
    image: &[u8],
    start: usize,
    shape: Shape,
    records: Option<u32>,
) -> Found {
    let end = start + shape.size();
    if end > image.len() {
        reached!("wal.damage.longer_than_segment");
        return damaged(start, "a frame extends past the end of its segment");
    }
    let lost = match lost_sectors(segment_id, image, start, shape) {
        Ok(lost) => lost,
        Err(found) => return found,
    };
    let whole = |lacks| match records {
        Some(records) => Found::Frame {
            shape,
            records,
            end: end as u32,
            lacks,
        },
        None => {
            reached!("wal.damage.frame_without_header");
            damaged(start, "a frame header is missing")
        }
    };
    let Some(&Lost { at: first, .. }) = lost.first() else {
        return whole(None);
    };
    if !is_zero(&image[end..]) {
        reached!("wal.damage.zeros_before_more");
        return damaged(first, "a partly zeroed frame is followed by later writes");
    }
    if let [only] = &lost[..] {
        let data = &image[start..start + shape.data_sectors() * SECTOR];
        match only.single_bit(segment_id, start, data) {
            Ok(None) => {}
            Ok(lacks) => return whole(lacks),
            Err(why) => return damaged(first, why),
        }
    }
    reached!("wal.torn.several_sectors", lost.len() > 1);
    reached!("wal.torn.one_sector", lost.len() == 1);
    Found::Torn { shape: Some(shape) }
}

/// A sector of a frame, at `at`, that is not as it should be.
struct Lost {
    at: usize,
    missing: Missing,
}

/// What a sector lacks.
enum Missing {
    /// All of a data sector, which should have this checksum.
    Data { sum: u32 },
    /// All of a footer sector.
    Footer,
    /// The end of a footer sector whose beginning is right. `bit` is set if only that bit is missing.
    End { bit: Option<Bit> },
    /// Any part of a sector that recovery was overwriting with zeros.
    Wiped,
}

impl Lost {
    /// The single bit that the frame at `start` lacks if nothing else is missing, or `None` if it is torn. `data`
    /// has its data sectors. The error says why this may be damage.
    fn single_bit(
        &self,
        segment_id: SegmentId,
        start: usize,
        data: &[u8],
    ) -> Result<Option<Bit>, &'static str> {
        match self.missing {
            // The first sector always has several bits.
            Missing::Data { sum } if self.at != start => {
                let has_one_bit = |sector: &&[u8]| format::few_ones(sector) == 1;
                let present = data.chunks(SECTOR).filter(has_one_bit).count() % 2 == 1;
                let bit = || bit_with_sum(segment_id, self.at, sum);
                match format::frame_parity(data) {
                    Some(parity) if parity == present => Ok(None),
                    Some(_) => {
                        reached!("wal.restore.data_bit");
                        bit().map(Some).ok_or("sector checksum mismatch")
                    }
                    // One in a million other sectors has such a checksum too, so the bit cannot be restored.
                    None if bit().is_some() => {
                        reached!("wal.damage.single_one_bit");
                        Err("a sector's only set bit was cleared")
                    }
                    None => Ok(None),
                }
            }
            Missing::End { bit } => {
                reached!("wal.restore.footer_bit", bit.is_some());
                Ok(bit)
            }
            // Recovery overwrites only torn frames, and this frame is whole otherwise.
            Missing::Wiped => {
                reached!("wal.damage.only_front_zero");
                Err("sector checksum mismatch")
            }
            Missing::Data { .. } | Missing::Footer => Ok(None),
        }
    }
}

/// The wrong sectors of a frame, if a crash may have left each of them so. Otherwise returns the damage.
fn lost_sectors(segment_id: SegmentId, image: &[u8], start: usize, shape: Shape) -> Result<Vec<Lost>, Found> {
    let mut lost = Vec::new();
    let data = shape.data_sectors();
    // Recovery makes a torn frame's first sector durably zero, and then overwrites the others with zeros. If
    // that was interrupted, they may hold anything.
    let wiped = is_zero(sector(image, start));
    let mut cut = None;
    for part in 0..shape.footer_sectors() {
        let at = start + (data + part) * SECTOR;
        let Some(footer) = footer_at(segment_id, image, at, start, shape, part) else {
            let missing = if is_zero(sector(image, at)) {
                reached!("wal.torn.footer_lost");
                Missing::Footer
            } else if cut.is_none()
                && let Some(end) = end_of_footer(segment_id, image, at, start, shape, part)
            {
                reached!("wal.torn.inside_footer");
                cut = Some(at);
                end
            } else if wiped {
                Missing::Wiped
            } else {
                reached!("wal.damage.other_footer");
                return Err(damaged(at, "the footer does not match the frame"));
            };
            lost.push(Lost { at, missing });
            continue;
        };
        if let Some(cut) = cut {
            reached!("wal.damage.footer_after_cut");
            return Err(damaged(cut, "the footer does not match the frame"));
        }
        for i in 0..SUMS.min(data - part * SUMS) {
            let at = start + (part * SUMS + i) * SECTOR;
            let bytes = sector(image, at);
            let sum = footer.sum(i);
            if segment_id.checksum(at as u32, bytes) == sum {
                continue;
            }
            let missing = if is_zero(bytes) {
                Missing::Data { sum }
            } else if wiped || at == start && bytes[0] == 0 {
                reached!("wal.torn.wiped_in_part");
                Missing::Wiped
            } else {
                reached!("wal.damage.sector_checksum");
                return Err(damaged(at, "sector checksum mismatch"));
            };
            lost.push(Lost { at, missing });
        }
    }
    lost.sort_unstable_by_key(|lost| lost.at);
    Ok(lost)
}

/// What is missing of the footer sector at `at` if a write was cut short inside it. Such a sector is right up
/// to some byte and zero from there on. The data were written before it and tell what it should be. If data
/// sectors are lost as well, some bytes of the footer are unknown, and only the other bytes are compared.
fn end_of_footer(
    segment_id: SegmentId,
    image: &[u8],
    at: usize,
    start: usize,
    shape: Shape,
    part: usize,
) -> Option<Missing> {
    let found = sector(image, at);
    let written = found.iter().rposition(|byte| *byte != 0)? + 1;
    let covered = part * SUMS..shape.data_sectors().min((part + 1) * SUMS);
    let data = |i: usize| (start + i * SECTOR, sector(image, start + i * SECTOR));
    let sum = |i| {
        let (at, bytes) = data(i);
        segment_id.checksum(at as u32, bytes)
    };
    let sums: Vec<u32> = covered.clone().map(sum).collect();
    let right = format::encode_footer(segment_id, at as u32, start as u32, &shape, part as u32, &sums);
    let wrong: Vec<Bit> = (at..)
        .zip(found.iter().zip(right))
        .map(|(offset, (found, right))| Bit {
            offset,
            mask: found ^ right,
        })
        .filter(|bits| bits.mask != 0)
        .collect();
    let bit = match wrong[..] {
        [only] if only.mask.is_power_of_two() => Some(only),
        _ => None,
    };
    if found[..written] == right[..written] {
        return Some(Missing::End { bit });
    }
    // A data sector may have been written as zeros. That must not excuse a flipped bit, or a footer that was not
    // cut at all.
    if bit.is_some() || written >= format::sum_in_footer(sums.len() - 1).end {
        return None;
    }
    // Without a data sector, its checksum and the footer's own are unknown.
    let unknown: Vec<usize> = covered
        .filter(|&i| data(i).1[0] == 0 && (i == 0 || is_zero(data(i).1)))
        .collect();
    let of_lost = |byte: usize| match byte {
        4..8 => !unknown.is_empty(),
        byte => unknown
            .iter()
            .any(|&i| format::sum_in_footer(i - part * SUMS).contains(&byte)),
    };
    (0..written)
        .all(|byte| found[byte] == right[byte] || of_lost(byte))
        .then_some(Missing::End { bit: None })
}

fn footer_at(
    segment_id: SegmentId,
    image: &[u8],
    at: usize,
    start: usize,
    shape: Shape,
    part: usize,
) -> Option<Footer<'_>> {
    format::decode_footer(segment_id, at as u32, sector(image, at)).filter(|footer| {
        footer.start as usize == start && footer.shape == shape && footer.part as usize == part
    })
}

/// The single bit of the sector at `at`, if such a sector has the checksum `sum`.
fn bit_with_sum(segment_id: SegmentId, at: usize, sum: u32) -> Option<Bit> {
    let mut bytes = ZEROS;
    (0..SECTOR * 8).find_map(|bit| {
        let (offset, mask) = (at + bit / 8, 1 << (bit % 8));
        bytes[bit / 8] = mask;
        let matches = segment_id.checksum(at as u32, &bytes) == sum;
        bytes[bit / 8] = 0;
        matches.then_some(Bit { offset, mask })
    })
}

/// The next offset from `at` on that has a valid frame header.
pub(crate) fn next_frame(segment_id: SegmentId, image: &[u8], at: u32) -> Option<u32> {
    (at..image.len() as u32)
        .step_by(SECTOR)
        .find(|&at| format::decode_frame_header(segment_id, at, sector(image, at as usize)).is_some())
}

/// Reads the records of a whole frame. `visit` receives each record with its offset. The error holds an
/// offset and what is wrong there.
pub(crate) fn records(
    segment_id: SegmentId,
    image: &Bytes,
    at: u32,
    shape: &Shape,
    count: u32,
    visit: &mut dyn FnMut(u32, Stored) -> Result<(), &'static str>,
) -> Result<(), (u32, &'static str)> {
    let end = at as usize + shape.payload as usize;
    let mut offset = at as usize + FRAME_HEADER;
    for _ in 0..count {
        let here = offset as u32;
        let (stored, size) =
            record::decode(segment_id, here, &image.slice(offset..end)).map_err(|why| (here, why))?;
        visit(here, stored).map_err(|why| (here, why))?;
        offset += size;
    }
    if offset == end {
        Ok(())
    } else {
        reached!("wal.damage.more_than_its_records");
        Err((offset as u32, "a frame has extra data after its records"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::Position;

    /// This footer is valid at its offset, but belongs to another frame or is another part of this frame's
    /// footer. So nobody knows which sectors its checksums cover.
    #[test]
    fn a_footer_of_another_frame_or_part_is_damage() {
        let segment_id = SegmentId {
            identity: 1,
            segment: 2,
        };
        let shape = Shape {
            sequence: 3,
            payload: FRAME_HEADER as u32,
            synced: Position {
                segment: 2,
                offset: SECTOR as u32,
            },
        };
        let found = |start: u32, footer: Shape, part: u32| {
            let mut image = vec![0; 4 * SECTOR];
            let at = SECTOR as u32;
            let header = format::encode_frame_header(segment_id, at, &shape, 0, false);
            image[SECTOR..][..FRAME_HEADER].copy_from_slice(&header);
            let sums = [segment_id.checksum(at, sector(&image, SECTOR))];
            let footer = format::encode_footer(segment_id, 2 * at, start, &footer, part, &sums);
            image[2 * SECTOR..3 * SECTOR].copy_from_slice(&footer);
            classify(segment_id, &image, at)
        };
        let (own, end) = (SECTOR as u32, 3 * SECTOR as u32);
        let whole = Found::Frame {
            shape,
            records: 0,
            end,
            lacks: None,
        };
        assert_eq!(found(own, shape, 0), whole);
        let other = Shape { sequence: 4, ..shape };
        let wrong = damaged(2 * SECTOR, "the footer does not match the frame");
        for (start, footer, part) in [(0, shape, 0), (own, other, 0), (own, shape, 1), (0, other, 1)] {
            assert_eq!(found(start, footer, part), wrong);
        }
    }

    const PLACE: SegmentId = SegmentId {
        identity: 1,
        segment: 2,
    };

    fn shape(payload: usize) -> Shape {
        Shape {
            sequence: 3,
            payload: payload as u32,
            synced: Position {
                segment: 2,
                offset: SECTOR as u32,
            },
        }
    }

    /// All checksums are right, but no log writes such frames.
    #[test]
    fn frames_without_header_and_beyond_the_segment_are_damage() {
        let (mut image, at) = (vec![0; 4 * SECTOR], SECTOR as u32);
        let sums = [PLACE.checksum(at, &ZEROS)];
        let footer = format::encode_footer(PLACE, 2 * at, at, &shape(FRAME_HEADER), 0, &sums);
        image[2 * SECTOR..3 * SECTOR].copy_from_slice(&footer);
        let found = classify(PLACE, &image, at);
        assert_eq!(found, damaged(SECTOR, "a frame header is missing"));
        assert!(quorate_marks::hits("wal.damage.frame_without_header") > 0);

        let (mut image, long) = (vec![0; 4 * SECTOR], shape(3 * SECTOR));
        let header = format::encode_frame_header(PLACE, at, &long, 1, false);
        image[SECTOR..][..FRAME_HEADER].copy_from_slice(&header);
        let found = classify(PLACE, &image, at);
        assert_eq!(
            found,
            damaged(SECTOR, "a frame extends past the end of its segment")
        );
        assert!(quorate_marks::hits("wal.damage.longer_than_segment") > 0);
    }

    /// A whole frame at the second sector of a segment, with this many data sectors.
    fn frame(data: usize) -> (Vec<u8>, Shape) {
        let shape = shape(data * SECTOR);
        let mut image = vec![0; 2 * SECTOR + shape.size()];
        let header = format::encode_frame_header(PLACE, SECTOR as u32, &shape, 0, false);
        image[SECTOR..(1 + data) * SECTOR].fill(7);
        image[SECTOR..][..FRAME_HEADER].copy_from_slice(&header);
        for part in 0..shape.footer_sectors() {
            let covered = part * SUMS..data.min((part + 1) * SUMS);
            let at = |i: usize| SECTOR + i * SECTOR;
            let sums: Vec<u32> = covered
                .map(|i| PLACE.checksum(at(i) as u32, sector(&image, at(i))))
                .collect();
            let footer = format::encode_footer(
                PLACE,
                at(data + part) as u32,
                SECTOR as u32,
                &shape,
                part as u32,
                &sums,
            );
            image[at(data + part)..at(data + part + 1)].copy_from_slice(&footer);
        }
        (image, shape)
    }

    /// Each case differs in one step from a write that was cut short, and no crash leaves it.
    #[test]
    fn what_only_looks_like_a_write_cut_short_is_damage() {
        const FOOTER: &str = "the footer does not match the frame";
        let at = SECTOR as u32;
        let (whole, shape) = frame(SUMS + 1);
        let end = SECTOR as u32 + shape.size() as u32;
        let frame_found = Found::Frame {
            shape,
            records: 0,
            end,
            lacks: None,
        };
        assert_eq!(classify(PLACE, &whole, at), frame_found);
        let footer = (1 + SUMS + 1) * SECTOR;

        // This footer sector is cut short, but the next one, which is written after it, is there.
        let mut image = whole.clone();
        image[footer + 300..footer + SECTOR].fill(0);
        assert_eq!(classify(PLACE, &image, at), damaged(footer, FOOTER));
        assert!(quorate_marks::hits("wal.damage.footer_after_cut") > 0);
        image[footer + SECTOR..].fill(0);
        assert_eq!(classify(PLACE, &image, at), Found::Torn { shape: Some(shape) });
        // The beginning of the footer is wrong, or the data do not match its checksums.
        let mut other = image.clone();
        other[footer + 200] ^= 1;
        assert_eq!(classify(PLACE, &other, at), damaged(footer, FOOTER));
        let mut other = image.clone();
        other[5 * SECTOR + 9] ^= 1;
        assert_eq!(classify(PLACE, &other, at), damaged(footer, FOOTER));
        // A data sector is lost as well. Its checksum cannot be verified, but those of the others can.
        image[5 * SECTOR..6 * SECTOR].fill(0);
        assert_eq!(classify(PLACE, &image, at), Found::Torn { shape: Some(shape) });
        for neighbour in [4, 6] {
            let mut image = image.clone();
            image[neighbour * SECTOR + 9] ^= 1;
            assert_eq!(classify(PLACE, &image, at), damaged(footer, FOOTER));
        }

        // The first sector begins with zeros. Recovery writes such zeros only over a torn frame, and nothing
        // else is missing.
        let mut image = whole.clone();
        image[SECTOR..SECTOR + 40].fill(0);
        assert_eq!(
            classify(PLACE, &image, at),
            damaged(SECTOR, "sector checksum mismatch")
        );
        assert!(quorate_marks::hits("wal.damage.only_front_zero") > 0);
        image[7 * SECTOR..8 * SECTOR].fill(0);
        assert_eq!(classify(PLACE, &image, at), Found::Torn { shape: Some(shape) });
        // Another sector begins with zeros. Recovery overwrites it only after the first sector is all zero.
        let mut image = whole.clone();
        image[7 * SECTOR..8 * SECTOR].fill(0);
        image[9 * SECTOR..9 * SECTOR + 40].fill(0);
        let wrong = damaged(9 * SECTOR, "sector checksum mismatch");
        assert_eq!(classify(PLACE, &image, at), wrong);
        image[SECTOR..2 * SECTOR].fill(0);
        assert_eq!(classify(PLACE, &image, at), Found::Torn { shape: Some(shape) });
    }

    #[test]
    fn a_cut_second_footer_sector_is_compared_with_the_data_it_covers() {
        let at = SECTOR as u32;
        let (whole, shape) = frame(SUMS + 1);
        let second = (1 + SUMS + 2) * SECTOR;
        let torn = Found::Torn { shape: Some(shape) };
        let mut image = whole.clone();
        image[second + 20..].fill(0);
        assert_eq!(classify(PLACE, &image, at), torn);
        // The footer contains the checksum of a lost sector.
        let mut image = whole.clone();
        image[second + 43..].fill(0);
        image[(1 + SUMS) * SECTOR..(2 + SUMS) * SECTOR].fill(0);
        assert_eq!(classify(PLACE, &image, at), torn);
    }

    #[test]
    fn the_beginning_of_a_header_is_torn_only_with_nothing_behind_it() {
        let at = SECTOR as u32;
        let (whole, _) = frame(3);
        let mut image = vec![0; whole.len()];
        image[SECTOR..SECTOR + 17].copy_from_slice(&whole[SECTOR..SECTOR + 17]);
        assert_eq!(classify(PLACE, &image, at), Found::Torn { shape: None });
        let neither = damaged(SECTOR, "expected a frame or zeros");
        image[3 * SECTOR] = 1;
        assert_eq!(classify(PLACE, &image, at), neither);
        let mut image = vec![0; whole.len()];
        image[SECTOR..SECTOR + 5].fill(0x55);
        assert_eq!(classify(PLACE, &image, at), neither);
    }

    /// One flipped bit must never count as a write that was cut short.
    #[test]
    fn a_footer_that_lost_only_its_last_one_bit_is_restored() {
        let mut found = 0;
        for fill in 1..=u8::MAX {
            let (mut image, _) = frame(1);
            image[2 * SECTOR - 1] = fill;
            let sum = PLACE.checksum(SECTOR as u32, sector(&image, SECTOR));
            let footer =
                format::encode_footer(PLACE, 2 * SECTOR as u32, SECTOR as u32, &shape(SECTOR), 0, &[sum]);
            image[2 * SECTOR..3 * SECTOR].copy_from_slice(&footer);
            let last = image.iter().rposition(|byte| *byte != 0).unwrap();
            let (offset, mask) = (last, image[last]);
            image[last] = 0;
            let judged = classify(PLACE, &image, SECTOR as u32);
            if mask.is_power_of_two() {
                let bit = Some(Bit { offset, mask });
                assert!(
                    matches!(judged, Found::Frame { lacks, .. } if lacks == bit),
                    "{judged:?}"
                );
                found += 1;
            } else {
                assert!(matches!(judged, Found::Torn { .. }), "{judged:?}");
            }
        }
        assert!(found > 0 && quorate_marks::hits("wal.restore.footer_bit") > 0);
    }

    #[test]
    fn a_frame_that_holds_more_than_its_records_is_damage() {
        let shape = shape(FRAME_HEADER + 1);
        let image = Bytes::from(vec![0; 3 * SECTOR]);
        let found = records(PLACE, &image, SECTOR as u32, &shape, 0, &mut |_, _| Ok(()));
        let offset = (SECTOR + FRAME_HEADER) as u32;
        assert_eq!(found, Err((offset, "a frame has extra data after its records")));
        assert!(quorate_marks::hits("wal.damage.more_than_its_records") > 0);
    }
}
