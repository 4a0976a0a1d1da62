//! The write buffer between redb and its [`Backend`].
//!
//! redb writes the pages of a commit one by one, in an order that scatters neighbors. They are collected here until
//! the next sync, and then written in ascending runs.
//!
//! redb may call any method from any thread. Calls that change the file take turns, and reads wait for none of them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_marks::reached;
use redb::{BackendError, StorageBackend};

use crate::store::backend::Backend;
use crate::store::layout::BLOCK;
use crate::store::lock::lock;

/// Longer pages are written at once.
const MAX_BUFFERED_PAGE: usize = 8 << 10;
/// The maximum size of a run.
const RUN_BYTES: usize = 256 << 10;

/// The bytes that redb has read and written since it opened the file.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) read: AtomicU64,
    pub(crate) written: AtomicU64,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Buffered<B = Backend> {
    backend: B,
    /// Held throughout each call that changes the file or `unwritten`.
    writer: Mutex<()>,
    /// Blocks by their numbers. A block leaves only after the backend has it, so a read finds its latest contents
    /// either here or there. The lock is never held during I/O.
    unwritten: Mutex<BTreeMap<u64, Box<[u8]>>>,
    max_bytes: usize,
    pub(crate) traffic: Arc<Traffic>,
}

impl<B: StorageBackend> Buffered<B> {
    pub(crate) fn new(backend: B, max_bytes: usize) -> Buffered<B> {
        Buffered {
            backend,
            writer: Mutex::default(),
            unwritten: Mutex::default(),
            max_bytes,
            traffic: Arc::default(),
        }
    }

    fn write_out(&self, writer: &MutexGuard<'_, ()>) -> Result<(), BackendError> {
        let mut run = Vec::new();
        while let Some(first) = self.copy_first_run(&mut run) {
            self.write_through(writer, first * BLOCK, &run)?;
        }
        Ok(())
    }

    /// Copies the first consecutive blocks to `run`, and returns the number of the first one.
    fn copy_first_run(&self, run: &mut Vec<u8>) -> Option<u64> {
        let unwritten = lock(&self.unwritten);
        let first = *unwritten.keys().next()?;
        run.clear();
        for (next, (block, data)) in (first..).zip(unwritten.iter()) {
            if *block != next || run.len() >= RUN_BYTES {
                break;
            }
            run.extend_from_slice(data);
        }
        Some(first)
    }

    /// Writes to the backend, and then drops the buffered blocks of that range.
    fn write_through(
        &self,
        _writer: &MutexGuard<'_, ()>,
        offset: u64,
        data: &[u8],
    ) -> Result<(), BackendError> {
        self.backend.write(offset, data)?;
        let blocks = offset / BLOCK..(offset + data.len() as u64).div_ceil(BLOCK);
        lock(&self.unwritten)
            .extract_if(blocks, |_, _| true)
            .for_each(drop);
        Ok(())
    }
}

/// Whether an access is to redb's header, which is never buffered. Writes between two syncs have no order, so the
/// header may overtake buffered pages.
fn is_header(offset: u64, len: usize) -> bool {
    let is_header = offset + len as u64 <= BLOCK;
    assert!(
        is_header || offset > 0 && offset.is_multiple_of(BLOCK) && (len as u64).is_multiple_of(BLOCK),
        "after its header, redb accesses whole blocks: {len} bytes at {offset}"
    );
    is_header
}

impl<B: StorageBackend> StorageBackend for Buffered<B> {
    fn len(&self) -> Result<u64, BackendError> {
        self.backend.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.traffic.read.fetch_add(out.len() as u64, Relaxed);
        if is_header(offset, out.len()) {
            return self.backend.read(offset, out);
        }
        let blocks = offset / BLOCK..(offset + out.len() as u64) / BLOCK;
        // The backend is not asked for a buffered block: it may never have been written there.
        let (mut gaps, mut done) = (Vec::new(), 0);
        for (block, data) in lock(&self.unwritten).range(blocks) {
            reached!("kv.buffer.read");
            let start = (block * BLOCK - offset) as usize;
            gaps.push(done..start);
            done = start + data.len();
            out[start..done].copy_from_slice(data);
        }
        for gap in gaps.into_iter().chain(std::iter::once(done..out.len())) {
            if !gap.is_empty() {
                self.backend.read(offset + gap.start as u64, &mut out[gap])?;
            }
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.traffic.written.fetch_add(data.len() as u64, Relaxed);
        let writer = lock(&self.writer);
        if is_header(offset, data.len()) || data.len() > MAX_BUFFERED_PAGE {
            return self.write_through(&writer, offset, data);
        }
        let mut unwritten = lock(&self.unwritten);
        unwritten.extend((offset / BLOCK..).zip(data.chunks(BLOCK as usize).map(Box::from)));
        let is_full = unwritten.len() * BLOCK as usize > self.max_bytes;
        drop(unwritten);
        reached!("kv.buffer.full", is_full);
        if is_full { self.write_out(&writer) } else { Ok(()) }
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let writer = lock(&self.writer);
        self.write_out(&writer)?;
        self.backend.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let writer = lock(&self.writer);
        self.write_out(&writer)?;
        self.backend.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use redb::backends::InMemoryBackend;

    use super::*;

    const BLOCKS: u64 = 40;

    fn read(file: &impl StorageBackend, block: u64, count: u64) -> Vec<u8> {
        let mut out = vec![0xff; (count * BLOCK) as usize];
        file.read(block * BLOCK, &mut out).unwrap();
        out
    }

    proptest! {
        #[test]
        fn it_reads_like_the_plain_file_and_a_sync_writes_everything(
            steps in prop::collection::vec((0..16, 1..30u64, 1..5u64, any::<u8>()), 1..100),
        ) {
            let plain = InMemoryBackend::new();
            let file = Buffered::new(InMemoryBackend::new(), 6 * BLOCK as usize);
            let both: [&dyn StorageBackend; 2] = [&plain, &file];
            both.iter().for_each(|it| it.set_len(BLOCKS * BLOCK).unwrap());
            for (kind, block, count, byte) in steps {
                match kind {
                    0 => for it in both {
                        it.set_len(block * BLOCK).unwrap();
                        it.set_len(BLOCKS * BLOCK).unwrap();
                    },
                    1 => {
                        file.sync_data().unwrap();
                        prop_assert!(read(&file.backend, 0, BLOCKS) == read(&plain, 0, BLOCKS));
                    }
                    2..8 => for it in both {
                        it.write(block * BLOCK, &vec![byte; (count * BLOCK) as usize]).unwrap();
                    },
                    _ => prop_assert!(read(&file, block, count) == read(&plain, block, count)),
                }
            }
        }
    }
}
