//! Writes the pages of a snapshot into `store.incoming` as they arrive, and verifies them. Each page keeps its block
//! number and gets new block checksums. Free blocks become holes.

use std::io::{self, BufRead, Read};
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use quorate_base::disk::is_full;
use quorate_base::machine::SnapshotSink;
use quorate_base::{Damage, Disk, DiskFile};
use quorate_marks::reached;

use super::record::{self, Head};
use crate::store::checked::{self, ChecksummedFile};
use crate::store::file::{FILE, remove_if_there};
use crate::store::layout::BLOCK;
use crate::store::pages::{Audit, Checks, HEADER_BYTES, MAX_ORDER, Pages};
use crate::store::rebuild::{as_damage, corrupt};

/// Unlike `store.new`, this survives a restart, and a defragmentation can run beside it.
pub(super) const INCOMING: &str = "store.incoming";
/// The first bytes of a checkpoint. [`Progress`] follows, and then the bytes that are not decoded yet.
pub(super) const CHECKPOINT: &[u8] = b"QKVS\x03";
/// The tag in a checkpoint after a malformed record. The reason takes the place of the bytes that are not decoded.
const REJECTED: u8 = 255;
/// Defragmentations take further generations during the transfer.
const GENERATIONS_AHEAD: u64 = 1 << 16;
/// No store has more blocks: 8 TiB.
const MAX_BLOCKS: u64 = 1 << 31;
/// Adjacent pages are written together up to this size.
const RUN_BYTES: usize = 256 << 10;

/// How far a transfer has come.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    /// The tag of the last record, or 0.
    tag: u8,
    generation: u64,
    blocks: u64,
    audit: Audit,
}

impl Progress {
    fn encode(self) -> Vec<u8> {
        let fields = [self.generation, self.blocks, self.audit.next, self.audit.sum];
        [
            CHECKPOINT,
            &[self.tag],
            fields.map(u64::to_le_bytes).as_flattened(),
        ]
        .concat()
    }

    fn read(source: &mut dyn Read) -> io::Result<Progress> {
        let mut bytes = [0; CHECKPOINT.len() + 33];
        source.read_exact(&mut bytes)?;
        let mut bytes = bytes
            .strip_prefix(CHECKPOINT)
            .ok_or_else(|| malformed("unknown checkpoint"))?;
        Ok(Progress {
            tag: bytes.get_u8(),
            generation: bytes.get_u64_le(),
            blocks: bytes.get_u64_le(),
            audit: Audit {
                next: bytes.get_u64_le(),
                sum: bytes.get_u64_le(),
            },
        })
    }
}

/// See the module.
pub(crate) struct Receiver {
    disk: Arc<dyn Disk>,
    /// `None` before the first chunk.
    progress: Option<Progress>,
    /// An incomplete record, or the beginning of the tail.
    pending: BytesMut,
    file: Option<Arc<ChecksummedFile>>,
    /// The commit, once redb's own pages are there.
    pages: Option<Pages>,
    /// Blocks that are not written yet, and the number of the first.
    run: (u64, Vec<u8>),
}

impl Receiver {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> Receiver {
        Receiver {
            disk,
            progress: None,
            pending: BytesMut::new(),
            file: None,
            pages: None,
            run: Default::default(),
        }
    }

    /// Receives the pages of a snapshot that was staged as a whole. Returns the last checkpoint.
    pub(super) fn read_from(mut self, source: &mut dyn BufRead) -> io::Result<Vec<u8>> {
        while let chunk @ [_, ..] = source.fill_buf()?
            && self.write(chunk)?
        {
            let len = chunk.len();
            source.consume(len);
        }
        self.sync()
    }

    /// Reads the checkpoint after the last page, and returns the generation of its file.
    pub(super) fn generation_in(source: &mut dyn Read) -> io::Result<u64> {
        let progress = Progress::read(source)?;
        if progress.tag == REJECTED {
            return Err(corrupt(io::read_to_string(source.take(1 << 10))?));
        }
        if progress.tag != record::END {
            return Err(malformed("it ends before its last page"));
        }
        Ok(progress.generation)
    }

    fn decode(&mut self, progress: &mut Progress) -> io::Result<()> {
        use record::{DATA, END, HEADER, SYSTEM, WAIT};
        while progress.tag != END
            && let Some(head) = Head::decode(&self.pending)
        {
            if head.order > MAX_ORDER || head.block > MAX_BLOCKS || head.len as u64 > BLOCK << head.order {
                return Err(malformed("a record is out of bounds"));
            }
            if self.pending.len() < Head::BYTES + head.len {
                break;
            }
            let bytes = self
                .pending
                .split_to(Head::BYTES + head.len)
                .freeze()
                .slice(Head::BYTES..);
            let page = head.block..head.block + (1 << head.order);
            let is_inside = page.start > 0 && page.end <= progress.blocks;
            match (progress.tag, head.tag) {
                (0, HEADER) => {
                    (progress.generation, progress.blocks) = (self.create(head.block, &bytes)?, head.block)
                }
                (HEADER | SYSTEM, SYSTEM) if is_inside => self.put(page, &bytes)?,
                (SYSTEM | WAIT, WAIT) => {}
                (SYSTEM | WAIT | DATA, DATA) if is_inside => {
                    let used = progress.audit.add(self.pages()?, &page, bytes)?;
                    self.put(page, &used)?;
                }
                (DATA, END) => {
                    // Reading redb's own pages again shows that no other page has overwritten them.
                    self.pages = None;
                    progress.audit.finish(self.pages()?)?;
                }
                _ => return Err(malformed("a record is out of place")),
            }
            progress.tag = head.tag;
        }
        Ok(())
    }

    /// Creates the file, and returns its generation.
    fn create(&mut self, blocks: u64, bytes: &Bytes) -> io::Result<u64> {
        let (header, _) = bytes
            .split_at_checked(HEADER_BYTES)
            .filter(|(header, sum)| blocks > 0 && **sum == record::header_checksum(blocks, header))
            .ok_or_else(|| malformed("the header is corrupt"))?;
        let generation = checked::generation(&*self.disk, FILE)? + GENERATIONS_AHEAD;
        remove_if_there(&*self.disk, INCOMING)?;
        let file = ChecksummedFile::create(INCOMING, self.disk.open(INCOMING, true)?, generation)?;
        // redb derives its layout from the exact length.
        file.set_len(blocks * BLOCK)?;
        file.write_at(0, header)?;
        self.disk.sync_dir()?;
        self.file = Some(Arc::new(file));
        Ok(generation)
    }

    fn pages(&mut self) -> io::Result<&Pages> {
        if self.pages.is_none() {
            self.write_run()?;
            let file = self.file.clone().expect("the header comes first");
            self.pages = Some(Pages::of(file, Checks::All).map_err(|error| match error.kind() {
                io::ErrorKind::Unsupported => corrupt(error),
                _ => error,
            })?);
        }
        Ok(self.pages.as_ref().expect("it was just opened"))
    }

    /// Writes a page, with zeros after its used bytes.
    fn put(&mut self, page: Range<u64>, used: &[u8]) -> io::Result<()> {
        let mut parts = used.chunks(BLOCK as usize);
        for block in page {
            let len = self.run.1.len();
            if block != self.run.0 + len as u64 / BLOCK || len >= RUN_BYTES {
                self.write_run()?;
                self.run.0 = block;
            }
            let end = self.run.1.len() + BLOCK as usize;
            self.run.1.extend_from_slice(parts.next().unwrap_or_default());
            self.run.1.resize(end, 0);
        }
        Ok(())
    }

    fn write_run(&mut self) -> io::Result<()> {
        let (start, bytes) = &mut self.run;
        if let Some(file) = self.file.as_ref().filter(|_| !bytes.is_empty()) {
            file.write_at(*start * BLOCK, bytes)?;
            bytes.clear();
        }
        Ok(())
    }
}

impl SnapshotSink for Receiver {
    fn write(&mut self, chunk: &[u8]) -> io::Result<bool> {
        let (mut progress, chunk) = match (self.progress, chunk.strip_prefix(record::MAGIC)) {
            (None, Some(rest)) => (Progress::default(), rest),
            (Some(progress), _) if progress.tag == REJECTED => return Ok(true),
            (Some(progress), _) if progress.tag != record::END => (progress, chunk),
            _ => return Ok(false),
        };
        self.pending.extend_from_slice(chunk);
        match self
            .decode(&mut progress)
            .and_then(|()| self.write_run())
            .map_err(as_damage)
        {
            Err(error) if Damage::of(&error).is_some() => {
                self.discard()?;
                (progress.tag, self.pending) = (REJECTED, error.to_string().as_str().into());
            }
            decoded => decoded?,
        }
        self.progress = Some(progress);
        Ok(true)
    }

    fn sync(&mut self) -> io::Result<Vec<u8>> {
        self.file.as_ref().map_or(Ok(()), |file| file.sync())?;
        let progress = self.progress.unwrap_or_default();
        if progress.tag == record::END {
            // An open file would keep its space after a later replacement.
            (self.file, self.pages, self.run) = Default::default();
            self.pending = BytesMut::from(&self.pending[..]);
        }
        Ok([&progress.encode(), &self.pending[..]].concat())
    }

    fn resume(&mut self, mut checkpoint: &[u8]) -> io::Result<()> {
        *self = Receiver::new(self.disk.clone());
        let progress = Progress::read(&mut checkpoint)?;
        if progress.tag != 0 {
            reached!("kv.snapshot.pages_resumed");
            let file = ChecksummedFile::open(INCOMING, self.disk.open(INCOMING, false)?)?;
            if (file.generation(), file.len()? / BLOCK) != (progress.generation, progress.blocks) {
                return Err(malformed("its file was replaced or truncated"));
            }
            self.file = (progress.tag != record::END).then(|| Arc::new(file));
        }
        (self.progress, self.pending) = (Some(progress), checkpoint.into());
        Ok(())
    }

    fn discard(&mut self) -> io::Result<()> {
        *self = Receiver::new(self.disk.clone());
        match remove_if_there(&*self.disk, INCOMING) {
            // On some file systems, a removal needs space.
            Err(error) if is_full(&error) => self.disk.open(INCOMING, true)?.set_len(0),
            removed => removed,
        }
    }
}

fn malformed(why: &str) -> io::Error {
    corrupt(format_args!("snapshot: {why}"))
}
