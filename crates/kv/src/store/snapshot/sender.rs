//! Sends a store as the pages of one commit, followed by the [tail](super::tail). It bypasses redb and its cache.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use quorate_base::SnapshotReader;
use quorate_marks::reached;

use super::Stream;
use super::record::{self, Head};
use crate::store::flush::Shared;
use crate::store::layout::BLOCK;
use crate::store::pages::{Audit, PageList};
use crate::store::pin::{Pin, Pinned};

/// The pages that one step lists. It reads about one in a hundred.
const LIST_STEP: usize = 32 << 10;
/// The most bytes of one step, unless a single page has more.
const MAX_STEP: usize = 1 << 20;

/// See the module.
pub(crate) struct Sender {
    phase: Phase,
    /// Encoded records that are not read yet.
    buffer: Bytes,
    rows: Stream,
    shared: Arc<Shared>,
    on_fallback: fn(&io::Error),
}

enum Phase {
    Pinning(Arc<Pin>),
    Pages(Box<Progress>),
    Rows,
    Failed,
}

struct Progress {
    pinned: Pinned,
    list: PageList,
    audit: Audit,
}

impl Sender {
    /// If the pages cannot be pinned, it tells `on_fallback` why, and sends all `rows`.
    pub(crate) fn new(
        pin: Arc<Pin>,
        rows: Stream,
        shared: Arc<Shared>,
        on_fallback: fn(&io::Error),
    ) -> Sender {
        Sender {
            phase: Phase::Pinning(pin),
            buffer: Bytes::new(),
            rows,
            shared,
            on_fallback,
        }
    }

    fn pin(&self, pin: &Pin) -> io::Result<Pinned> {
        if self.shared.is_suspect.load(Relaxed) {
            return Err(io::Error::other("its file is damaged"));
        }
        pin.take(&self.shared)
    }

    fn step(&mut self, max: usize) -> io::Result<()> {
        let mut out = Vec::with_capacity(max);
        self.phase = match std::mem::replace(&mut self.phase, Phase::Failed) {
            Phase::Pinning(pin) => match self
                .pin(&pin)
                .and_then(|pinned| Progress::begin(pinned, &mut out))
            {
                Ok(progress) => Phase::Pages(Box::new(progress)),
                Err(error) => {
                    (self.on_fallback)(&error);
                    out.clear();
                    Phase::Rows
                }
            },
            Phase::Pages(mut progress) => {
                if progress.step(max, &mut out)? {
                    Phase::Pages(progress)
                } else {
                    reached!("kv.snapshot.pages_sent");
                    self.rows.skip_to_tail(&progress.pinned.meta);
                    Phase::Rows
                }
            }
            Phase::Rows => Phase::Rows,
            Phase::Failed => return Err(io::Error::other("an earlier read of the snapshot has failed")),
        };
        self.buffer = out.into();
        Ok(())
    }
}

impl SnapshotReader for Sender {
    fn read_chunk(&mut self, max: usize) -> io::Result<Bytes> {
        while self.buffer.is_empty() {
            if matches!(self.phase, Phase::Rows) {
                let chunk = self.rows.read_chunk(max)?;
                self.shared.wants_scrub.fetch_or(chunk.is_empty(), Relaxed);
                return Ok(chunk);
            }
            if let Err(error) = self.step(max.min(MAX_STEP)) {
                // This starts no repair: that would stop what may be the only source, although its rows may be intact.
                self.shared.is_suspect.store(true, Relaxed);
                return Err(io::Error::other(format!("{error}; the next attempt sends rows")));
            }
        }
        Ok(self.buffer.split_to(self.buffer.len().min(max)))
    }
}

impl Progress {
    fn begin(mut pinned: Pinned, out: &mut Vec<u8>) -> io::Result<Progress> {
        let (blocks, header) = (pinned.preamble.blocks, &pinned.preamble.header[..]);
        let header = [header, &record::header_checksum(blocks, header)].concat();
        out.extend_from_slice(record::MAGIC);
        record::put(out, record::HEADER, blocks..blocks, &header);
        for (blocks, bytes) in pinned.preamble.pages.drain(..) {
            record::put(out, record::SYSTEM, blocks, &bytes);
        }
        let list = PageList::new(&pinned.pages)?;
        Ok(Progress {
            pinned,
            list,
            audit: Audit::default(),
        })
    }

    /// Encodes as many pages as fit in `max` bytes, and at least one. Returns false after the last record.
    fn step(&mut self, max: usize, out: &mut Vec<u8>) -> io::Result<bool> {
        let pages = &self.pinned.pages;
        if !self.list.extend(pages, LIST_STEP)? {
            record::put(out, record::WAIT, 0..0, &[]);
            return Ok(true);
        }
        let (mut due, mut bytes) = (Vec::new(), 0);
        for page in self.list.from(self.audit.next) {
            bytes += Head::BYTES + ((page.end - page.start) * BLOCK) as usize;
            if bytes > max && !due.is_empty() {
                break;
            }
            due.push(page);
        }
        // A read must not include free blocks: their checksums may be wrong.
        for run in due.chunk_by(|page, next| page.end == next.start) {
            let mut bytes = pages.read_blocks(&(run[0].start..run[run.len() - 1].end))?;
            for page in run {
                let bytes = bytes.split_to(((page.end - page.start) * BLOCK) as usize);
                record::put(
                    out,
                    record::DATA,
                    page.clone(),
                    &self.audit.add(pages, page, bytes)?,
                );
            }
        }
        if due.is_empty() {
            self.audit.finish(pages)?;
            record::put(out, record::END, 0..0, &[]);
        }
        Ok(!due.is_empty())
    }
}
