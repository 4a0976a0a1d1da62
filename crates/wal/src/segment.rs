//! Segment files: names, opening, and making new ones. A segment is complete before it gets its name: the
//! header is written, the rest is zeros, and all of it is durable. `frame` and `scan` handle the content.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Disk, DiskFile};
use quorate_marks::reached;

use crate::error::{Damage, DiskError, OpenError};
use crate::format::{HeaderError, SECTOR, Sector, SegmentHeader, SegmentId, VERSION, ZEROS};

/// The file name of a segment until it is complete.
pub(crate) const PREPARATION: &str = "wal-prepare";

/// Zeros are written in pieces of this size, so that each step of upkeep is short.
const PIECE: u32 = 1 << 20;

static ZERO_PIECE: [u8; PIECE as usize] = [0; PIECE as usize];

/// The file name of segment `number`.
pub(crate) fn file_name(number: u64) -> String {
    format!("wal-{number:016x}")
}

/// The number of the segment called `name`. `None` for all other files.
fn parse_name(name: &str) -> Option<u64> {
    let number = u64::from_str_radix(name.strip_prefix("wal-")?, 16).ok()?;
    (number > 0 && file_name(number) == name).then_some(number)
}

/// The numbers of all segments, in order.
pub(crate) fn list(disk: &dyn Disk) -> Result<Vec<u64>, DiskError> {
    let names = disk.list().map_err(DiskError::new("list", "the directory"))?;
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| parse_name(name)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// Makes creations and removals of segments durable.
pub(crate) fn sync_dir(disk: &dyn Disk) -> Result<(), DiskError> {
    disk.sync_dir().map_err(DiskError::new("sync", "the directory"))
}

/// A complete segment.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub id: SegmentId,
    pub length: u32,
    pub file: Arc<dyn DiskFile>,
}

impl Segment {
    pub(crate) fn number(&self) -> u64 {
        self.id.segment
    }

    pub(crate) fn name(&self) -> String {
        file_name(self.number())
    }

    /// Opens segment `number` of the log `identity`, or of any log if `identity` is `None`.
    pub(crate) fn open(disk: &dyn Disk, number: u64, identity: Option<u64>) -> Result<Segment, OpenError> {
        let name = file_name(number);
        let damage = |offset: u64, why: &str| Damage {
            file: name.clone(),
            offset,
            index: None,
            why: why.to_owned(),
        };
        let file = disk.open(&name, false).map_err(DiskError::new("open", &name))?;
        let length = file.len().map_err(DiskError::new("measure", &name))?;
        if length < SECTOR as u64 {
            reached!("wal.open.shorter_than_header");
            return Err(damage(length, "the file is shorter than a segment header").into());
        }
        let mut sector = ZEROS;
        file.read_at(0, &mut sector)
            .map_err(DiskError::new("read", &name))?;
        let header = match SegmentHeader::decode(&sector) {
            Ok(header) => header,
            Err(HeaderError::Invalid(why)) => {
                reached!("wal.open.bad_header");
                return Err(damage(0, why).into());
            }
            Err(HeaderError::Version(found)) => {
                reached!("wal.open.other_version");
                return Err(OpenError::Version {
                    file: name,
                    found,
                    supported: VERSION,
                });
            }
        };
        if let Some(expected) = identity.filter(|&expected| expected != header.id.identity) {
            reached!("wal.open.foreign");
            return Err(OpenError::Foreign {
                file: name,
                found: header.id.identity,
                expected,
            });
        }
        if header.id.segment != number {
            reached!("wal.open.under_another_name");
            let why = format!(
                "the file contains segment {}, which does not match its name",
                header.id.segment
            );
            return Err(damage(0, &why).into());
        }
        if u64::from(header.length) != length {
            reached!("wal.open.other_length");
            let why = format!("the file is {length} bytes long, expected {}", header.length);
            return Err(damage(length.min(u64::from(header.length)), &why).into());
        }
        Ok(Segment {
            id: header.id,
            length: header.length,
            file,
        })
    }

    /// Opens a segment whatever its header says.
    pub(crate) fn open_unchecked(disk: &dyn Disk, id: SegmentId) -> Result<Segment, DiskError> {
        let name = file_name(id.segment);
        let file = disk.open(&name, false).map_err(DiskError::new("open", &name))?;
        let length = file.len().map_err(DiskError::new("measure", &name))?;
        let length = u32::try_from(length).unwrap_or(u32::MAX) / SECTOR as u32 * SECTOR as u32;
        Ok(Segment { id, length, file })
    }

    /// The header that the segment should have.
    pub(crate) fn header(&self) -> Sector {
        let (id, length) = (self.id, self.length);
        SegmentHeader { id, length }.encode()
    }

    /// Like [`image`](Segment::image), with 1 bits in place of the sectors that cannot be read. No checksum
    /// matches those, and they do not look like a torn write.
    pub(crate) fn readable_image(&self) -> Bytes {
        self.image().unwrap_or_else(|_| {
            let mut image = vec![0; self.length as usize];
            for (at, sector) in (0..).step_by(SECTOR).zip(image.chunks_mut(SECTOR)) {
                if self.file.read_at(at, sector).is_err() {
                    sector.fill(u8::MAX);
                }
            }
            image.into()
        })
    }

    /// All bytes of the segment.
    pub(crate) fn image(&self) -> Result<Bytes, DiskError> {
        self.read(0, self.length)
    }

    pub(crate) fn read(&self, offset: u32, length: u32) -> Result<Bytes, DiskError> {
        let mut bytes = vec![0; length as usize];
        self.file
            .read_at(u64::from(offset), &mut bytes)
            .map_err(DiskError::new("read", &self.name()))?;
        Ok(Bytes::from(bytes))
    }

    /// Reads from the medium, and not from the operating system's cache.
    pub(crate) fn read_uncached(&self, offset: u32, length: u32) -> Result<Bytes, DiskError> {
        let mut bytes = vec![0; length as usize];
        self.file
            .read_uncached_at(u64::from(offset), &mut bytes)
            .map_err(DiskError::new("read", &self.name()))?;
        Ok(Bytes::from(bytes))
    }

    /// Writes zeros from `offset` to the end. They are durable after the next sync.
    pub(crate) fn write_zeros(&self, mut offset: u32) -> Result<(), DiskError> {
        while offset < self.length {
            let piece = PIECE.min(self.length - offset);
            self.file
                .write_at(u64::from(offset), &ZERO_PIECE[..piece as usize])
                .map_err(DiskError::new("write", &self.name()))?;
            offset += piece;
        }
        Ok(())
    }

    pub(crate) fn sync(&self) -> Result<(), DiskError> {
        self.file.sync().map_err(DiskError::new("sync", &self.name()))
    }
}

/// A segment while it is being filled. Recovery ignores its name.
#[derive(Debug)]
pub(crate) struct Preparation {
    header: SegmentHeader,
    file: Arc<dyn DiskFile>,
    written: u32,
    /// Whether space is reserved for the zeros, instead of writing them.
    reserves: bool,
    /// A sync failed, so this file must not be used any more.
    sync_failed: bool,
}

impl Preparation {
    /// Begins a segment with this header, for long frames or for short ones. It discards the remains of an
    /// earlier attempt.
    ///
    /// For long frames its space is only reserved, since writing each segment twice would double the work of
    /// the disk. For short frames zeros are written, since a sync takes longer in reserved space.
    pub(crate) fn begin(
        disk: &dyn Disk,
        header: SegmentHeader,
        for_long_frames: bool,
    ) -> Result<Preparation, DiskError> {
        let file = disk
            .open(PREPARATION, true)
            .map_err(DiskError::new("create", PREPARATION))?;
        file.set_len(0).map_err(DiskError::new("empty", PREPARATION))?;
        Ok(Preparation {
            header,
            file,
            written: 0,
            reserves: for_long_frames,
            sync_failed: false,
        })
    }

    pub(crate) fn length(&self) -> u32 {
        self.header.length
    }

    pub(crate) fn has_failed_sync(&self) -> bool {
        self.sync_failed
    }

    /// Whether only [`publish`](Preparation::publish) is left to do.
    pub(crate) fn is_filled(&self) -> bool {
        self.written == self.header.length
    }

    /// Fills the next piece and makes it durable. The caller may try again after the disk was full.
    pub(crate) fn fill(&mut self) -> Result<(), DiskError> {
        // Only the header is written, so the rest is to be reserved.
        if self.written == SECTOR as u32 {
            match self
                .file
                .reserve(SECTOR as u64, u64::from(self.header.length) - SECTOR as u64)
            {
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
                reserved => {
                    reached!("wal.prepare.reserved", reserved.is_ok());
                    reserved.map_err(DiskError::new("write", PREPARATION))?;
                    return self.sync(self.header.length - self.written);
                }
            }
        }
        let most = if self.reserves && self.written == 0 {
            SECTOR as u32
        } else {
            PIECE
        };
        let piece = most.min(self.header.length - self.written);
        let at = u64::from(self.written);
        let wrote = if self.written == 0 {
            let header = self.header.encode();
            let zeros = &ZERO_PIECE[..piece as usize - SECTOR];
            let parts = [io::IoSlice::new(&header), io::IoSlice::new(zeros)];
            self.file.write_vectored_at(at, &parts)
        } else {
            self.file.write_at(at, &ZERO_PIECE[..piece as usize])
        };
        wrote.map_err(DiskError::new("write", PREPARATION))?;
        self.sync(piece)
    }

    /// Makes a piece of this length durable.
    fn sync(&mut self, piece: u32) -> Result<(), DiskError> {
        self.file.sync().map_err(|error| {
            reached!("wal.prepare.sync_failed");
            self.sync_failed = true;
            DiskError::new("sync", PREPARATION)(error)
        })?;
        self.written += piece;
        Ok(())
    }

    /// Returns the file's space to the disk.
    pub(crate) fn release_space(self) -> Result<(), DiskError> {
        self.file.set_len(0).map_err(DiskError::new("empty", PREPARATION))
    }

    /// Gives the complete segment its name. The name is durable after the next sync of the directory.
    pub(crate) fn publish(&self, disk: &dyn Disk) -> Result<Segment, DiskError> {
        assert!(self.is_filled(), "a segment is complete before it gets its name");
        let name = file_name(self.header.id.segment);
        disk.rename(PREPARATION, &name)
            .map_err(DiskError::new("create", &name))?;
        let file = disk.open(&name, false).map_err(DiskError::new("open", &name))?;
        Ok(Segment {
            id: self.header.id,
            length: self.header.length,
            file,
        })
    }
}
