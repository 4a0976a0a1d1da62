//! Verifies the segments of an open log against the disk. The log hands out one [`ScrubStep`] at a time, which
//! another thread can run while appends continue: it reads only frames that are durable, and space that was unused.
//! Unlike recovery, it knows where the frames end, so it also notices a last frame that has become zeros.

use quorate_marks::reached;

use crate::error::Damage;
use crate::format::{self, SECTOR, SUMS};
use crate::log::Wal;
use crate::segment::Segment;

/// How far a pass over the log has come. The default is the beginning. It converts to numbers and back, so that it
/// can be saved; a position of another log counts as the beginning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubPosition {
    identity: u64,
    /// The pass ends with this segment, however fast the log grows.
    last_segment: u64,
    segment: u64,
    /// The beginning of the segment or of a frame, unless `is_unused`.
    offset: u32,
    /// The pass is beyond the segment's frames. Later frames may have been written over `offset`.
    is_unused: bool,
}

impl From<ScrubPosition> for [u64; 4] {
    fn from(at: ScrubPosition) -> [u64; 4] {
        let offset = u64::from(at.offset) | u64::from(at.is_unused);
        [at.identity, at.last_segment, at.segment, offset]
    }
}

impl From<[u64; 4]> for ScrubPosition {
    fn from([identity, last_segment, segment, offset]: [u64; 4]) -> ScrubPosition {
        ScrubPosition {
            identity,
            last_segment,
            segment,
            offset: offset as u32 / SECTOR as u32 * SECTOR as u32,
            is_unused: offset & 1 == 1,
        }
    }
}

/// A part of a segment to verify.
#[derive(Debug)]
pub struct ScrubStep {
    segment: Segment,
    from: ScrubPosition,
    /// The end of the segment's durable frames.
    end: u32,
    total_bytes: u64,
}

/// The result of a [`ScrubStep`].
#[derive(Debug)]
pub struct Scrubbed {
    /// The bytes that the step has covered.
    pub bytes: u64,
    /// The length of all segments.
    pub total_bytes: u64,
    /// Pass this to [`Wal::confirm`].
    pub finding: Option<Finding>,
    /// Where the pass continues, or `None` if it is complete.
    pub next: Option<ScrubPosition>,
}

/// Bytes that are not as expected. An append may have changed them since the step was handed out.
#[derive(Debug)]
pub struct Finding {
    segment: u64,
    offset: u32,
    is_unused: bool,
    why: String,
}

impl Wal {
    /// The next step of the pass at `from`. It reads nothing.
    pub fn scrub(&self, from: ScrubPosition) -> ScrubStep {
        let newest = self.spare.as_ref().unwrap_or(&self.active).number();
        let oldest = self.sealed.front().unwrap_or(&self.active).number();
        let identity = self.segment_id.identity;
        let mut from = from;
        if from.identity != identity || from.last_segment == 0 {
            from = [identity, newest, 0, 0].into();
        }
        let number = from.segment.clamp(oldest, newest);
        let (segment, end) = match &self.spare {
            Some(spare) if spare.number() == number => (spare, SECTOR as u32),
            _ if number == self.active.number() => (&self.active, self.at),
            _ => (
                self.segment(number),
                self.ends.get(&number).copied().unwrap_or(SECTOR as u32),
            ),
        };
        if number != from.segment {
            // If the spare is gone, nothing is left of the pass.
            from.is_unused = number < from.segment;
            from.offset = if from.is_unused { segment.length } else { 0 };
            (from.segment, from.last_segment) = (number, from.last_segment.min(newest));
        }
        from.is_unused |= from.offset >= end;
        if from.is_unused {
            from.offset = from.offset.clamp(end, segment.length);
        }
        let spare = self.spare.as_ref().map_or(0, |spare| spare.length);
        ScrubStep {
            segment: segment.clone(),
            from,
            end,
            total_bytes: self.sealed_bytes + u64::from(self.active.length) + u64::from(spare),
        }
    }

    /// Begins a [`repair`](Wal::repair) and returns the damage, unless the finding is out of date.
    pub fn confirm(&mut self, finding: Finding) -> Option<Damage> {
        let Finding { segment, offset, .. } = finding;
        let oldest = self.sealed.front().unwrap_or(&self.active).number();
        let end = if segment == self.active.number() {
            Some(self.at)
        } else {
            self.ends.get(&segment).copied()
        };
        if segment < oldest || finding.is_unused && end.is_some_and(|end| offset < end) {
            reached!("wal.scrub.overtaken");
            return None;
        }
        let damage = Damage::at(segment, offset, &finding.why);
        self.note_damage(damage.clone(), segment);
        Some(damage)
    }
}

type Fault = (u32, String);

impl ScrubStep {
    /// Reads and verifies about `max_bytes`, and at least one frame. After a finding, the pass continues with the
    /// next segment.
    pub fn run(self, max_bytes: u64) -> Scrubbed {
        let ScrubPosition {
            segment,
            offset,
            is_unused,
            ..
        } = self.from;
        let most = u32::try_from(max_bytes).unwrap_or(u32::MAX);
        let most = (most / SECTOR as u32).max(1) * SECTOR as u32;
        let verified = if is_unused {
            self.verify_zeros(offset, most.min(self.segment.length - offset))
        } else {
            self.verify_frames(offset, most)
        };
        let reached = verified.as_ref().map_or(self.segment.length, |reached| *reached);
        let mut next = ScrubPosition {
            offset: reached,
            ..self.from
        };
        if reached >= self.segment.length {
            (next.segment, next.offset, next.is_unused) = (segment + 1, 0, false);
        }
        // A busy log always has further frames, which the next pass verifies.
        next.is_unused |= next.segment == segment && reached >= self.end;
        Scrubbed {
            bytes: u64::from(reached - offset),
            total_bytes: self.total_bytes,
            finding: verified.err().map(|(offset, why)| Finding {
                segment,
                offset,
                is_unused,
                why,
            }),
            next: (next.segment <= next.last_segment).then_some(next),
        }
    }

    fn read(&self, offset: u32, length: u32) -> Result<bytes::Bytes, Fault> {
        let read = self.segment.read_uncached(offset, length);
        read.map_err(|error| (offset, error.to_string()))
    }

    fn verify_zeros(&self, offset: u32, length: u32) -> Result<u32, Fault> {
        let bytes = self.read(offset, length)?;
        // Appends may have reached the first sectors by now.
        match bytes.chunks(SECTOR).rposition(|sector| !format::is_zero(sector)) {
            Some(i) => Err((
                offset + (i * SECTOR) as u32,
                "unused space is not zero".to_owned(),
            )),
            None => Ok(offset + length),
        }
    }

    fn verify_frames(&self, from: u32, most: u32) -> Result<u32, Fault> {
        let mut bytes = self.read(from, most.min(self.end - from))?;
        let mut at = from;
        if from == 0 {
            let length = self.segment.file.len().map_err(|error| (0, error.to_string()))?;
            if bytes.split_to(SECTOR) != self.segment.header()[..] || length != u64::from(self.segment.length)
            {
                return Err((0, "the segment's header or length has changed".to_owned()));
            }
            at = SECTOR as u32;
        }
        while !bytes.is_empty() {
            let shape = format::decode_frame_header(self.segment.id, at, &bytes).map(|(shape, _)| shape);
            let Some(shape) = shape.filter(|shape| shape.size() <= (self.end - at) as usize) else {
                return Err((at, "the frame header is damaged".to_owned()));
            };
            if shape.size() > bytes.len() {
                if at > from {
                    break;
                }
                bytes = self.read(at, shape.size() as u32)?;
            }
            self.verify_frame(at, &bytes.split_to(shape.size()), shape.data_sectors())?;
            at += shape.size() as u32;
        }
        Ok(at)
    }

    fn verify_frame(&self, start: u32, frame: &[u8], data_sectors: usize) -> Result<(), Fault> {
        let id = self.segment.id;
        let sector = |i: usize| (start + (i * SECTOR) as u32, &frame[i * SECTOR..][..SECTOR]);
        for part in 0..data_sectors.div_ceil(SUMS) {
            let (at, bytes) = sector(data_sectors + part);
            let footer = format::decode_footer(id, at, bytes);
            let footer = footer.ok_or_else(|| (at, "the footer does not match the frame".to_owned()))?;
            for i in 0..SUMS.min(data_sectors - part * SUMS) {
                let (at, bytes) = sector(part * SUMS + i);
                if id.checksum(at, bytes) != footer.sum(i) {
                    return Err((at, "sector checksum mismatch".to_owned()));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use quorate_base::DiskFile;
    use quorate_testkit::disk::MemDisk;

    use super::*;
    use crate::{Options, Record};

    /// A file that is intact only in the cache.
    #[derive(Debug)]
    struct Cached(Arc<dyn DiskFile>);

    impl DiskFile for Cached {
        fn read_uncached_at(&self, _: u64, buf: &mut [u8]) -> io::Result<()> {
            buf.fill(0x5a);
            Ok(())
        }
        fn len(&self) -> io::Result<u64> {
            self.0.len()
        }
        fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
            self.0.read_at(offset, buf)
        }
        fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
            unreachable!()
        }
        fn sync(&self) -> io::Result<()> {
            unreachable!()
        }
        fn set_len(&self, _: u64) -> io::Result<()> {
            unreachable!()
        }
    }

    #[test]
    fn frames_and_unused_space_are_read_from_the_medium() {
        let options = Options {
            segment_bytes: 32 << 10,
            ..Options::new(1)
        };
        let mut wal = Wal::open(MemDisk::default().shared(), options, &mut |_| ()).unwrap();
        wal.append(&[vec![Record::State("vote".into())]]).unwrap();
        let frames = wal.scrub(ScrubPosition::default()).run(0).next.unwrap();
        let unused = wal.scrub(frames).run(0).next.unwrap();
        wal.active.file = Arc::new(Cached(wal.active.file.clone()));
        assert!(wal.scrub(unused).run(0).finding.is_some());
        assert!(wal.scrub(frames).run(0).finding.is_some());
    }

    #[test]
    fn a_pass_ends_if_the_spare_that_it_has_reached_is_gone() {
        let options = Options {
            segment_bytes: 4096,
            ..Options::new(1)
        };
        let wal = Wal::open(MemDisk::default().shared(), options, &mut |_| ()).unwrap();
        let at_spare = ScrubPosition::from([1, 2, 2, 0]);
        assert_eq!(wal.scrub(at_spare).run(1 << 20).next, None);
    }
}
