//! The write buffer between redb and its [`Backend`].
//!
//! redb writes the pages of a commit one by one, in an order that scatters neighbors. They are collected here until
//! the next sync, and then written in ascending runs.
//!
//! This relies on commits being two-phase, since the header may overtake buffered pages, and durable, since redb would
//! otherwise write from the threads of readers.

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;

use redb::StorageBackend;

use crate::store::backend::Backend;

use crate::store::layout::BLOCK;
use crate::store::lock::lock;

/// Longer pages are written at once.
const MAX_BUFFERED_PAGE: usize = 8 << 10;
/// The maximum size of a run.
const RUN_BYTES: usize = 256 << 10;

/// See the module.
#[derive(Debug)]
pub(crate) struct Buffered<B = Backend> {
    backend: B,
    /// Blocks of the running transaction by their numbers. Only its own thread reads or writes them.
    unwritten: Mutex<BTreeMap<u64, Box<[u8]>>>,
    max_bytes: usize,
}

impl<B: StorageBackend> Buffered<B> {
    pub(crate) fn new(backend: B, max_bytes: usize) -> Buffered<B> {
        Buffered {
            backend,
            unwritten: Mutex::default(),
            max_bytes,
        }
    }

    fn write_out(&self) -> io::Result<()> {
        let mut blocks = std::mem::take(&mut *lock(&self.unwritten)).into_iter().peekable();
        let mut run = Vec::new();
        while let Some(&(first, _)) = blocks.peek() {
            run.clear();
            while run.len() < RUN_BYTES
                && let Some((_, data)) =
                    blocks.next_if(|(block, _)| *block == first + run.len() as u64 / BLOCK)
            {
                run.extend_from_slice(&data);
            }
            self.backend.write(first * BLOCK, &run)?;
        }
        Ok(())
    }
}

/// Offsets below [`BLOCK`] belong to redb's header, which is never buffered. All other accesses are of whole blocks.
impl<B: StorageBackend> StorageBackend for Buffered<B> {
    fn len(&self) -> io::Result<u64> {
        self.backend.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        if offset < BLOCK {
            return self.backend.read(offset, out);
        }
        let (first, count) = (offset / BLOCK, out.len() as u64 / BLOCK);
        let mut found = 0;
        for (block, data) in lock(&self.unwritten).range(first..first + count) {
            out[((block - first) * BLOCK) as usize..][..data.len()].copy_from_slice(data);
            found += 1;
        }
        if found == count {
            return Ok(());
        }
        if found > 0 {
            self.write_out()?;
        }
        self.backend.read(offset, out)
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let blocks = offset / BLOCK..(offset + data.len() as u64).div_ceil(BLOCK);
        let mut unwritten = lock(&self.unwritten);
        if offset < BLOCK || data.len() > MAX_BUFFERED_PAGE {
            unwritten.extract_if(blocks, |_, _| true).for_each(drop);
            drop(unwritten);
            return self.backend.write(offset, data);
        }
        unwritten.extend(blocks.zip(data.chunks(BLOCK as usize).map(Box::from)));
        let is_full = unwritten.len() * BLOCK as usize > self.max_bytes;
        drop(unwritten);
        if is_full { self.write_out() } else { Ok(()) }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.write_out()?;
        self.backend.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.write_out()?;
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
