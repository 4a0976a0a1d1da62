//! Builds a frame for writing: records with their headers, padding, and the footer of sector checksums. Large
//! bodies are not copied. `scan` reads frames.

use std::io::IoSlice;
use std::ops::Range;

use quorate_base::GroupId;

use crate::format::{self, FRAME_HEADER, Position, SECTOR, SUMS, SegmentId, Shape, ZEROS};
use crate::record::Parts;

/// Bodies below this size are copied next to the record headers. Copying a small body is cheaper than another
/// slice in the system call, and the number of slices in a call is limited.
const COPY_BELOW: usize = 1024;

/// Bytes of a frame whose header and records take `payload` bytes.
pub(crate) fn size(payload: u64) -> u64 {
    let data = payload.div_ceil(SECTOR as u64);
    (data + data.div_ceil(SUMS as u64)) * SECTOR as u64
}

/// From this many pieces on, everything is copied, so that one system call can write the frame. It takes at
/// most 1,024 slices.
const MAX_BORROWING: usize = 1000;

enum Piece<'a> {
    Copied(Range<usize>),
    Borrowed(&'a [u8]),
}

/// A frame under construction.
pub(crate) struct FrameWriter<'a> {
    segment_id: SegmentId,
    start: u32,
    records: u32,
    payload: u32,
    scratch: Vec<u8>,
    pieces: Vec<Piece<'a>>,
}

/// A frame ready to be written.
pub(crate) struct Frame<'a> {
    /// Bytes of the whole frame.
    pub size: u32,
    scratch: Vec<u8>,
    pieces: Vec<Piece<'a>>,
}

impl<'a> FrameWriter<'a> {
    /// Begins a frame at `start`. It reuses the buffer `scratch`, which [`Frame::into_scratch`] returns.
    pub(crate) fn new(segment_id: SegmentId, start: u32, mut scratch: Vec<u8>) -> FrameWriter<'a> {
        scratch.clear();
        let mut writer = FrameWriter {
            segment_id,
            start,
            records: 0,
            payload: 0,
            scratch,
            pieces: Vec::new(),
        };
        writer.copy(&[0; FRAME_HEADER]);
        writer
    }

    /// The offset of the next record.
    pub(crate) fn offset(&self) -> u32 {
        self.start + self.payload
    }

    pub(crate) fn push(&mut self, record: &Parts<'a>) {
        let header = record.header(self.segment_id, self.offset());
        self.copy(&header);
        self.push_body(record);
    }

    /// Appends a record of a group other than 0.
    pub(crate) fn push_of(&mut self, group: GroupId, record: &Parts<'a>) {
        self.copy(&record.header_of(group, self.segment_id, self.offset()));
        self.push_body(record);
    }

    #[inline(always)]
    fn push_body(&mut self, record: &Parts<'a>) {
        if record.body.len() < COPY_BELOW || self.pieces.len() >= MAX_BORROWING {
            self.copy(record.body);
        } else {
            self.payload += record.body.len() as u32;
            self.pieces.push(Piece::Borrowed(record.body));
        }
        self.records += 1;
    }

    /// Appends a record that does not live as long as the frame.
    pub(crate) fn push_copied(&mut self, record: &Parts<'_>) {
        let header = record.header(self.segment_id, self.offset());
        self.copy(&header);
        self.copy(record.body);
        self.records += 1;
    }

    /// Like [`push_copied`](FrameWriter::push_copied), for a group other than 0.
    pub(crate) fn push_copied_of(&mut self, group: GroupId, record: &Parts<'_>) {
        self.copy(&record.header_of(group, self.segment_id, self.offset()));
        self.copy(record.body);
        self.records += 1;
    }

    /// Completes the frame.
    pub(crate) fn finish(mut self, sequence: u64, synced: Position) -> Frame<'a> {
        let shape = Shape {
            sequence,
            payload: self.payload,
            synced,
        };
        let parity = shape.data_sectors() > 1 && self.parity();
        let header = format::encode_frame_header(self.segment_id, self.start, &shape, self.records, parity);
        self.scratch[..FRAME_HEADER].copy_from_slice(&header);
        let padding = shape.data_sectors() * SECTOR - shape.payload as usize;
        self.pieces.push(Piece::Borrowed(&ZEROS[..padding]));

        let sums = self.sector_sums(shape.data_sectors());
        let footer = self.scratch.len();
        let mut offset = self.start + (shape.data_sectors() * SECTOR) as u32;
        for (part, sums) in sums.chunks(SUMS).enumerate() {
            let sector =
                format::encode_footer(self.segment_id, offset, self.start, &shape, part as u32, sums);
            self.scratch.extend_from_slice(&sector);
            offset += SECTOR as u32;
        }
        self.pieces.push(Piece::Copied(footer..self.scratch.len()));
        Frame {
            size: shape.size() as u32,
            scratch: self.scratch,
            pieces: self.pieces,
        }
    }

    fn copy(&mut self, bytes: &[u8]) {
        let at = self.scratch.len();
        self.scratch.extend_from_slice(bytes);
        self.payload += bytes.len() as u32;
        match self.pieces.last_mut() {
            Some(Piece::Copied(range)) => range.end = self.scratch.len(),
            _ => self.pieces.push(Piece::Copied(at..self.scratch.len())),
        }
    }

    /// Whether an odd number of data sectors have a single 1 bit. Recovery needs this to restore such a sector.
    fn parity(&self) -> bool {
        // The header, which is not filled in yet, gives the first sector several bits.
        let (mut parity, mut ones, mut filled) = (false, 2, 0);
        for piece in &self.pieces {
            let mut rest = resolve(piece, &self.scratch);
            while !rest.is_empty() {
                let (now, later) = rest.split_at(rest.len().min(SECTOR - filled));
                if ones < 2 {
                    ones += format::few_ones(now);
                }
                filled += now.len();
                rest = later;
                if filled == SECTOR {
                    parity ^= ones == 1;
                    (ones, filled) = (0, 0);
                }
            }
        }
        parity ^ (ones == 1)
    }

    /// The checksums of the data sectors. A sector can span several pieces.
    fn sector_sums(&self, sectors: usize) -> Vec<u32> {
        let mut sums = Vec::with_capacity(sectors);
        let mut offset = self.start;
        let mut crc = self.segment_id.seed(offset);
        let mut filled = 0;
        for piece in &self.pieces {
            let mut rest = resolve(piece, &self.scratch);
            while !rest.is_empty() {
                let (now, later) = rest.split_at(rest.len().min(SECTOR - filled));
                crc = crc32c::crc32c_append(crc, now);
                filled += now.len();
                rest = later;
                if filled == SECTOR {
                    sums.push(crc);
                    offset += SECTOR as u32;
                    crc = self.segment_id.seed(offset);
                    filled = 0;
                }
            }
        }
        assert_eq!(sums.len(), sectors, "a frame's data fills whole sectors");
        sums
    }
}

impl Frame<'_> {
    /// The frame's bytes, in order.
    pub(crate) fn slices(&self) -> Vec<IoSlice<'_>> {
        self.pieces
            .iter()
            .map(|piece| IoSlice::new(resolve(piece, &self.scratch)))
            .filter(|slice| !slice.is_empty())
            .collect()
    }

    /// Returns the buffer for reuse.
    pub(crate) fn into_scratch(self) -> Vec<u8> {
        self.scratch
    }
}

fn resolve<'s>(piece: &'s Piece<'_>, scratch: &'s [u8]) -> &'s [u8] {
    match piece {
        Piece::Copied(range) => &scratch[range.clone()],
        Piece::Borrowed(bytes) => bytes,
    }
}
