//! The store's file with a checksum for each of its blocks. redb sees a plain file. A read returns what was
//! last written at that place of this file, or it fails with [`Damage`]. `docs/internals/store.md` describes the bytes.
//!
//! redb verifies its own checksums only when it repairs a file. The checksums here stand apart from their
//! blocks, so they also reveal a write that was lost or went to another place. They take four bytes for 4 KiB
//! and stay in memory once they were needed. They reach the file before each sync of redb
//! ([`ChecksummedFile::write_checksums`]).
//!
//! A crash never makes a sound file look damaged. Except for its header, redb never overwrites a block that
//! the last durable commit needs. A sector of checksums is old or new after a crash, and both versions agree
//! on those blocks. So a crash tears only blocks that nobody reads before they are written again. The header
//! has its checksum in its own sector.
//!
//! Any thread may call any method. Writes take turns. A read waits for one only after a checksum mismatch.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use quorate_base::{Disk, DiskFile};

use crate::error::Damage;
use crate::store::first_damage::FirstDamage;
use crate::store::layout::{BLOCK, GROUP, HEAD, blocks_in, place, slots, sums_at};
use crate::store::lock::lock;

/// A disk writes a sector whole or not at all.
const SECTOR: usize = 512;
/// The rest of a sector that contains its own checksum.
const CONTENT: usize = SECTOR - 4;
/// Checksums in a sector.
const SUMS: usize = SECTOR / 4;
/// The first bytes of the file.
const MAGIC: &[u8; 8] = b"QKVSTORE";
const VERSION: u32 = 1;
/// The block number in the checksum of the head, which is not one of redb's blocks.
const NO_BLOCK: u64 = u64::MAX;

/// Stands in for the generation of a file whose head is damaged. Counting from 1 does not get this far.
const UNKNOWN_GENERATION: u64 = 1 << 32;
/// The operating system's error for a sector that cannot be read.
const EIO: i32 = 5;

/// The bytes of the file whose checksum is wrong.
type Mismatch = Range<u64>;

/// The file.
#[derive(Debug)]
pub(crate) struct ChecksummedFile {
    file: Arc<dyn DiskFile>,
    /// Each store in a directory has the next generation. It is part of every checksum, so that a block of an
    /// earlier store does not pass for one of this.
    generation: u64,
    /// redb's header as it was last written, so that opening a view needs no I/O. A new file has zeros: if the disk runs
    /// full, redb reads the header before it is written.
    header: Mutex<Option<[u8; SECTOR]>>,
    /// Held while blocks, their checksums or the length change, but not during a sync.
    writer: Mutex<()>,
    /// How many writes of blocks have ended. It changes only under `writer`.
    writes: AtomicU64,
    /// The lock is never held during I/O.
    groups: RwLock<BTreeMap<u64, Group>>,
    damage: FirstDamage,
}

/// The checksums of a group. A block that was never written has 0.
#[derive(Debug)]
struct Group {
    sums: Box<[u32; BLOCK as usize / 4]>,
    /// One bit for each sector that is not yet in the file.
    unsaved: u8,
}

/// The generation of the file of this name; 0 if there is none.
pub(crate) fn generation(disk: &dyn Disk, name: &str) -> io::Result<u64> {
    if !disk.list()?.iter().any(|file| file == name) {
        return Ok(0);
    }
    match ChecksummedFile::open(name, disk.open(name, false)?) {
        Ok(file) => Ok(file.generation),
        Err(error) if is_damage(&error) => Ok(UNKNOWN_GENERATION),
        Err(error) => Err(error),
    }
}

impl ChecksummedFile {
    /// Writes the head of a new file, which must be empty.
    pub(crate) fn create(
        name: &str,
        file: Arc<dyn DiskFile>,
        generation: u64,
    ) -> io::Result<ChecksummedFile> {
        let mut head = [0; SECTOR];
        head[..8].copy_from_slice(MAGIC);
        head[8..12].copy_from_slice(&VERSION.to_le_bytes());
        head[12..20].copy_from_slice(&generation.to_le_bytes());
        put_checksum(&mut head, 0, NO_BLOCK);
        file.set_len(HEAD * BLOCK)?;
        file.write_at(0, &head)?;
        Ok(ChecksummedFile {
            generation,
            header: Mutex::new(Some([0; SECTOR])),
            ..ChecksummedFile::new(name, file)
        })
    }

    /// Opens a file that [`create`](ChecksummedFile::create) made.
    pub(crate) fn open(name: &str, file: Arc<dyn DiskFile>) -> io::Result<ChecksummedFile> {
        let len = file.len()?;
        let this = ChecksummedFile::new(name, file);
        // Without the block of its header, redb would take the file for a new one and overwrite it.
        if len < place(1) {
            return Err(this.damaged(len..place(1), "unexpected end of file"));
        }
        let mut head = [0; SECTOR];
        this.read(0, &mut head)?;
        if !checksum_matches(&head, 0, NO_BLOCK) || head[..8] != *MAGIC {
            return Err(this.damaged(0..SECTOR as u64, "invalid file header"));
        }
        let version = u32::from_le_bytes(head[8..12].try_into().expect("four bytes"));
        if version != VERSION {
            let text = format!(
                "the file `{name}` has format version {version}, but this release supports version \
                     {VERSION}"
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, text));
        }
        let generation = u64::from_le_bytes(head[12..20].try_into().expect("eight bytes"));
        Ok(ChecksummedFile { generation, ..this })
    }

    fn new(name: &str, file: Arc<dyn DiskFile>) -> ChecksummedFile {
        ChecksummedFile {
            file,
            generation: 0,
            header: Mutex::default(),
            writer: Mutex::default(),
            writes: AtomicU64::new(0),
            groups: RwLock::default(),
            damage: FirstDamage::new(name),
        }
    }

    /// Opens the file again, to read what is synced. Damage that this finds is recorded apart.
    pub(crate) fn reopen(&self, name: &str) -> io::Result<ChecksummedFile> {
        ChecksummedFile::open(name, self.file.clone())
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// The first damage found.
    pub(crate) fn damage(&self) -> &FirstDamage {
        &self.damage
    }

    /// Writes the checksums of all blocks written since the last call. If the disk is full, the caller can
    /// repeat it.
    pub(crate) fn write_checksums(&self) -> io::Result<()> {
        let _writer = lock(&self.writer);
        let mut unsaved = Vec::new();
        for (&number, group) in self.shared().iter().filter(|(_, group)| group.unsaved != 0) {
            let first = group.unsaved.trailing_zeros() as usize;
            let last = 7 - group.unsaved.leading_zeros() as usize;
            let sums = &group.sums[first * SUMS..(last + 1) * SUMS];
            let bytes: Vec<u8> = sums.iter().flat_map(|sum| sum.to_le_bytes()).collect();
            unsaved.push((number, sums_at(number) + (first * SECTOR) as u64, bytes));
        }
        for (number, at, bytes) in unsaved {
            self.file.write_at(at, &bytes)?;
            if let Some(group) = self.exclusive().get_mut(&number) {
                group.unsaved = 0;
            }
        }
        Ok(())
    }

    /// Reads without verification. An early end of the file is damage, and so is an unreadable sector.
    fn read(&self, at: u64, out: &mut [u8]) -> io::Result<()> {
        let bytes = at..at + out.len() as u64;
        self.file.read_at(at, out).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => self.damaged(bytes, "unexpected end of file"),
            _ if error.raw_os_error() == Some(EIO) => self.damaged(bytes, &error.to_string()),
            _ => error,
        })
    }

    /// Reads redb's header: one sector that ends in its checksum. The rest of the block reads as zeros.
    fn read_header(&self, offset: u64, out: &mut [u8]) -> io::Result<Option<Mismatch>> {
        let written = *lock(&self.header);
        let mut sector = written.unwrap_or([0; SECTOR]);
        if written.is_none() {
            self.read(place(0), &mut sector)?;
            if !checksum_matches(&sector, self.generation, 0) {
                return Ok(Some(place(0)..place(0) + SECTOR as u64));
            }
        }
        for (at, byte) in (offset as usize..).zip(out) {
            *byte = if at < CONTENT { sector[at] } else { 0 };
        }
        Ok(None)
    }

    fn read_blocks(&self, offset: u64, out: &mut [u8]) -> io::Result<Option<Mismatch>> {
        if offset + out.len() as u64 <= BLOCK {
            return self.read_header(offset, out);
        }
        let mut rest = out;
        for blocks in runs(offset, rest.len()) {
            let (run, behind) = rest.split_at_mut(bytes_of(&blocks));
            rest = behind;
            let sums = self.sums(&blocks)?;
            self.read(place(blocks.start), run)?;
            for ((block, data), sum) in blocks.zip(run.as_chunks::<{ BLOCK as usize }>().0).zip(sums) {
                if sum_of(self.generation, block, data) != sum {
                    return Ok(Some(place(block)..place(block) + BLOCK));
                }
            }
        }
        Ok(None)
    }

    fn write_blocks(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let (mut offset, mut rest) = (offset, data);
        if offset == 0 {
            let (header, behind) = data.split_at(data.len().min(BLOCK as usize));
            self.write_header(header)?;
            (offset, rest) = (BLOCK, behind);
        }
        for blocks in runs(offset, rest.len()) {
            let (run, behind) = rest.split_at(bytes_of(&blocks));
            rest = behind;
            self.file.write_at(place(blocks.start), run)?;
            let (number, slots) = slots(&blocks);
            let data = blocks.zip(run.as_chunks::<{ BLOCK as usize }>().0);
            let sums = data.map(|(block, data)| sum_of(self.generation, block, data));
            self.with_group(number, |group| {
                for (slot, sum) in slots.zip(sums) {
                    group.sums[slot] = sum;
                    group.unsaved |= 1 << (slot / SUMS);
                }
            })?;
        }
        Ok(())
    }

    fn write_header(&self, data: &[u8]) -> io::Result<()> {
        let (header, rest) = data.split_at(data.len().min(CONTENT));
        assert!(is_zero(rest), "the engine's header fits into a sector");
        let mut sector = [0; SECTOR];
        sector[..header.len()].copy_from_slice(header);
        put_checksum(&mut sector, self.generation, 0);
        let at = place(0);
        let mut before = [0; SECTOR];
        let existed = self.file.len()? >= at + SECTOR as u64;
        if existed {
            self.file.read_at(at, &mut before)?;
        }
        let written = self.file.write_at(at, &sector);
        if written.is_err() && existed {
            // The system may have written a part, and the old header was whole and is needed. The caller gets
            // the first error either way.
            let _ = self.file.write_at(at, &before).and_then(|()| self.file.sync());
        }
        written.inspect(|()| *lock(&self.header) = Some(sector))
    }

    /// Calls `f` with the checksums of a group. Reads them from the file first if they are not in memory.
    fn with_group<T>(&self, number: u64, f: impl FnOnce(&mut Group) -> T) -> io::Result<T> {
        if let Some(group) = self.exclusive().get_mut(&number) {
            return Ok(f(group));
        }
        let mut bytes = [0; BLOCK as usize];
        self.read(sums_at(number), &mut bytes)?;
        let mut sums = Box::new([0; BLOCK as usize / 4]);
        for (sum, bytes) in sums.iter_mut().zip(bytes.as_chunks().0) {
            *sum = u32::from_le_bytes(*bytes);
        }
        // Another thread may have read and changed them meanwhile. Its version counts.
        let mut groups = self.exclusive();
        Ok(f(groups.entry(number).or_insert(Group { sums, unsaved: 0 })))
    }

    /// The checksums of `blocks`, which are of one group.
    fn sums(&self, blocks: &Range<u64>) -> io::Result<Vec<u32>> {
        let (number, slots) = slots(blocks);
        if let Some(group) = self.shared().get(&number) {
            return Ok(group.sums[slots].to_vec());
        }
        self.with_group(number, |group| group.sums[slots].to_vec())
    }

    fn shared(&self) -> RwLockReadGuard<'_, BTreeMap<u64, Group>> {
        self.groups.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn exclusive(&self) -> RwLockWriteGuard<'_, BTreeMap<u64, Group>> {
        self.groups.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn damaged(&self, bytes: Range<u64>, why: &str) -> io::Error {
        damage_error(self.damage.record_at(bytes, why))
    }
}

impl DiskFile for ChecksummedFile {
    fn len(&self) -> io::Result<u64> {
        Ok(blocks_in(self.file.len()? / BLOCK) * BLOCK)
    }

    fn allocated(&self) -> io::Result<u64> {
        self.file.allocated()
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let writes = self.writes.load(Ordering::Acquire);
        let mut mismatch = self.read_blocks(offset, out)?;
        if mismatch.is_some() {
            // A block and its checksum change one after the other, so a concurrent write looks like damage.
            let _writer = lock(&self.writer);
            if self.writes.load(Ordering::Acquire) != writes {
                mismatch = self.read_blocks(offset, out)?;
            }
        }
        mismatch.map_or(Ok(()), |bytes| Err(self.damaged(bytes, "checksum mismatch")))
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let _writer = lock(&self.writer);
        let written = self.write_blocks(offset, data);
        self.writes.fetch_add(1, Ordering::Release);
        written
    }

    fn sync(&self) -> io::Result<()> {
        self.write_checksums()?;
        self.file.sync()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        assert_eq!(len % BLOCK, 0, "the engine's file is one of blocks");
        let blocks = len / BLOCK;
        let _writer = lock(&self.writer);
        self.file
            .set_len((HEAD + blocks + blocks.div_ceil(GROUP)) * BLOCK)?;
        // A group whose blocks are all cut off loses its checksums, in the file and in memory.
        self.exclusive().retain(|number, _| number * GROUP < blocks);
        Ok(())
    }

    fn release(&self) {
        self.file.release();
    }
}

/// Damage as an I/O error.
pub(crate) fn damage_error(damage: &Damage) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, damage.clone())
}

/// Whether the error is one of [`damage_error`].
pub(crate) fn is_damage(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Damage>())
}

/// `None` for damage. Other errors stay errors.
pub(crate) fn if_intact<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Err(error) if is_damage(&error) => Ok(None),
        read => read.map(Some),
    }
}

fn bytes_of(blocks: &Range<u64>) -> usize {
    ((blocks.end - blocks.start) * BLOCK) as usize
}

/// Cuts a range of whole blocks at the borders of groups.
fn runs(offset: u64, len: usize) -> impl Iterator<Item = Range<u64>> {
    let (mut at, end) = (offset / BLOCK, (offset + len as u64) / BLOCK);
    assert!(
        offset > 0 && offset.is_multiple_of(BLOCK) && (len as u64).is_multiple_of(BLOCK),
        "behind its header the engine reads and writes whole blocks: {len} bytes at {offset}"
    );
    std::iter::from_fn(move || {
        let run = at..end.min((at / GROUP + 1) * GROUP);
        at = run.end;
        (!run.is_empty()).then_some(run)
    })
}

/// The checksum of a block. It is never 0, which means "never written".
fn sum_of(generation: u64, block: u64, data: &[u8]) -> u32 {
    let mut identity = [0; 16];
    identity[..8].copy_from_slice(&generation.to_le_bytes());
    identity[8..].copy_from_slice(&block.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c(&identity), data).max(1)
}

fn put_checksum(sector: &mut [u8; SECTOR], generation: u64, block: u64) {
    let sum = sum_of(generation, block, &sector[..CONTENT]);
    sector[CONTENT..].copy_from_slice(&sum.to_le_bytes());
}

fn checksum_matches(sector: &[u8; SECTOR], generation: u64, block: u64) -> bool {
    let sum = sum_of(generation, block, &sector[..CONTENT]);
    sector[CONTENT..] == sum.to_le_bytes()
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}
