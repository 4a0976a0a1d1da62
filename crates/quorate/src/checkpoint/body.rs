//! The bytes of a saved state. A large one is spilled to a file as it is written, so that saving, sending and loading
//! a state take no memory in proportion to it. The file has the layout of a checkpoint, and can become one.

use std::borrow::Cow;
use std::io::{self, Read, Write};
use std::sync::Arc;

use quorate_base::disk::is_full;
use quorate_base::{Disk, DiskFile};

use super::file::HEADER;

/// The bytes that are kept in memory before they are spilled.
const BUFFER: usize = 4 << 20;
/// Spill files are named by this and a suffix.
const SPILL: &str = "checkpoint.spill-";

/// See the module.
#[derive(Debug)]
pub struct Body {
    pub(super) disk: Arc<dyn Disk>,
    /// The name of the spill file, which is deleted with this. `None` for the checkpoint itself.
    pub(super) name: Option<String>,
    pub(super) file: Option<Arc<dyn DiskFile>>,
    /// The bytes in the file, and their checksum.
    pub(super) stored: (u64, u32),
    /// The bytes after those.
    pub(super) tail: Vec<u8>,
    /// Why nothing more is spilled. A snapshot must still be possible on a full disk.
    error: Option<io::Error>,
}

impl Body {
    pub(super) fn new(disk: Arc<dyn Disk>, suffix: Option<String>) -> Body {
        Body {
            disk,
            name: suffix.map(|suffix| format!("{SPILL}{suffix}")),
            file: None,
            stored: (0, 0),
            tail: Vec::new(),
            error: None,
        }
    }

    /// Removes the spill files of an earlier run.
    pub(super) fn clean_up(disk: &dyn Disk) -> io::Result<()> {
        disk.list()?
            .iter()
            .filter(|name| name.starts_with(SPILL))
            .try_for_each(|name| disk.remove(name))
    }

    pub(crate) fn len(&self) -> u64 {
        self.stored.0 + self.tail.len() as u64
    }

    #[cfg(feature = "serde")]
    pub(crate) fn is_large(&self) -> bool {
        self.len() > BUFFER as u64
    }

    /// Appends bytes that are in memory anyway, and leaves them there.
    pub(crate) fn push(&mut self, mut bytes: Vec<u8>) {
        bytes.splice(..0, self.tail.drain(..));
        self.tail = bytes;
    }

    /// Returns the error with which spilling has failed, unless the disk was only full.
    pub(super) fn check(&mut self) -> io::Result<()> {
        self.error.take_if(|error| !is_full(error)).map_or(Ok(()), Err)
    }

    pub(crate) fn reader(&self, offset: u64) -> impl Read {
        BodyReader { body: self, offset }
    }

    /// All bytes from `offset` on.
    pub(crate) fn bytes(&self, offset: u64) -> io::Result<Cow<'_, [u8]>> {
        if offset >= self.stored.0 {
            return Ok(self.tail[(offset - self.stored.0) as usize..].into());
        }
        let mut bytes = vec![0; usize::try_from(self.len() - offset).map_err(io::Error::other)?];
        self.reader(offset).read_exact(&mut bytes)?;
        Ok(bytes.into())
    }

    /// Computes the checksum of what the file contains now.
    pub(super) fn read_checksum(&self) -> io::Result<u32> {
        let mut checksum = crc32c::Crc32cWriter::new(io::sink());
        let (stored, capacity) = (
            self.reader(0).take(self.stored.0),
            self.stored.0.min(BUFFER as u64) as usize,
        );
        io::copy(&mut io::BufReader::with_capacity(capacity, stored), &mut checksum)?;
        Ok(checksum.crc32c())
    }

    /// Checks that the file still has what was written.
    pub(super) fn verify(&self, checksum: u32) -> io::Result<()> {
        (checksum == self.stored.1)
            .then_some(())
            .ok_or_else(|| io::Error::other("checksum mismatch in the temporary file of a saved state"))
    }

    /// Takes everything back into memory, since the log needs the last space of a full disk.
    fn free_disk(&mut self) -> io::Result<()> {
        let bytes = self.bytes(0)?.into_owned();
        self.verify(crc32c::crc32c(&bytes[..self.stored.0 as usize]))?;
        (self.tail, self.stored) = (bytes, (0, 0));
        self.remove_file()
    }

    fn remove_file(&mut self) -> io::Result<()> {
        self.file
            .take()
            .and(self.name.as_ref())
            .map_or(Ok(()), |name| self.disk.remove(name))
    }

    fn spill(&mut self) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(
                self.disk
                    .open(self.name.as_ref().expect("a checkpoint is only read"), true)?,
            ),
        };
        file.write_at(HEADER as u64 + self.stored.0, &self.tail)?;
        self.stored = (self.len(), crc32c::crc32c_append(self.stored.1, &self.tail));
        self.tail.clear();
        Ok(())
    }
}

/// Writing never fails, so that an error of the disk is not mistaken for one of the state's serialization.
impl Write for Body {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.tail.len() >= BUFFER && self.error.is_none() {
            self.error = self.spill().err();
            if self.error.as_ref().is_some_and(is_full)
                && let Err(error) = self.free_disk()
            {
                self.error = Some(error);
            }
        }
        self.tail.write(&bytes[..bytes.len().min(BUFFER)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Body {
    fn drop(&mut self) {
        // Otherwise the next start removes it.
        let _ = self.remove_file();
    }
}

struct BodyReader<'a> {
    body: &'a Body,
    offset: u64,
}

impl Read for BodyReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Body {
            file, stored, tail, ..
        } = self.body;
        let count = match file.as_ref().filter(|_| self.offset < stored.0) {
            Some(file) => {
                let count = (stored.0 - self.offset).min(buffer.len() as u64) as usize;
                file.read_at(HEADER as u64 + self.offset, &mut buffer[..count])?;
                count
            }
            None => (&tail[(self.offset - stored.0) as usize..]).read(buffer)?,
        };
        self.offset += count as u64;
        Ok(count)
    }
}
