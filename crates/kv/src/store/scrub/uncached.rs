//! A file that is read from the disk and not from the operating system's cache.
//!
//! Each such read waits for the disk, and redb reads a page at a time. But most pages follow each other in the file,
//! so this reads ahead, and further the longer that proves useful. The bytes that are asked for must not change meanwhile.

use std::io;
use std::sync::{Arc, Mutex};

use quorate_base::DiskFile;

use crate::store::layout::BLOCK;
use crate::store::lock::lock;

/// The most bytes of one read from the disk.
const MAX_WINDOW: u64 = 1 << 20;
/// A read of a page above the leaves, or of checksums, must not displace the window of the leaves.
const WINDOWS: usize = 4;

#[derive(Debug)]
pub(super) struct Uncached {
    file: Arc<dyn DiskFile>,
    len: u64,
    /// The most recently used comes first.
    windows: Mutex<Vec<Window>>,
}

#[derive(Debug)]
struct Window {
    start: u64,
    bytes: Vec<u8>,
    /// How many bytes were taken from it.
    used: u64,
}

impl Window {
    fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }
}

impl Uncached {
    pub(super) fn new(file: Arc<dyn DiskFile>) -> io::Result<Uncached> {
        Ok(Uncached {
            len: file.len()?,
            file,
            windows: Mutex::default(),
        })
    }

    fn read_from_disk(&self, start: u64, len: u64) -> io::Result<Window> {
        let mut bytes = vec![0; len as usize];
        self.file.read_uncached_at(start, &mut bytes)?;
        Ok(Window {
            start,
            bytes,
            used: 0,
        })
    }
}

impl DiskFile for Uncached {
    fn len(&self) -> io::Result<u64> {
        Ok(self.len)
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let (mut windows, len) = (lock(&self.windows), out.len() as u64);
        let has_it = |window: &Window| window.start <= offset && offset + len <= window.end();
        let mut window = if let Some(at) = windows.iter().position(has_it) {
            windows.remove(at)
        } else {
            let precedes = |window: &Window| (window.start..=window.end() + 2 * BLOCK).contains(&offset);
            let previous = windows.iter().position(precedes).map(|at| windows.remove(at));
            let ahead = previous.map_or(0, |window| (4 * window.used).min(MAX_WINDOW));
            let ahead = ahead.min(self.len.saturating_sub(offset));
            match self.read_from_disk(offset, len.max(ahead)) {
                // The unreadable sector may be in a free block, which does not count.
                Err(_) if ahead > len => self.read_from_disk(offset, len),
                read => read,
            }?
        };
        out.copy_from_slice(&window.bytes[(offset - window.start) as usize..][..out.len()]);
        window.used += len;
        windows.truncate(WINDOWS - 1);
        windows.insert(0, window);
        Ok(())
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;

    const BLOCKS: u64 = 1000;

    /// A file whose bytes are the numbers of their blocks.
    #[derive(Debug)]
    struct Numbered {
        unreadable: u64,
        reads: AtomicUsize,
    }

    impl DiskFile for Numbered {
        fn len(&self) -> io::Result<u64> {
            Ok(BLOCKS * BLOCK)
        }

        fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
            self.reads.fetch_add(1, Relaxed);
            for (block, bytes) in (offset / BLOCK..).zip(out.chunks_mut(BLOCK as usize)) {
                assert!(block < BLOCKS, "a read beyond the end");
                if block == self.unreadable {
                    return Err(io::Error::other("bad sector"));
                }
                bytes.fill(block as u8);
            }
            Ok(())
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

    /// Returns the number of reads from the disk.
    fn read(blocks: impl Iterator<Item = u64>, unreadable: u64) -> io::Result<usize> {
        let reads = AtomicUsize::new(0);
        let disk = Arc::new(Numbered { unreadable, reads });
        let (file, mut out) = (Uncached::new(disk.clone())?, [0; BLOCK as usize]);
        for block in blocks {
            file.read_at(block * BLOCK, &mut out)?;
            assert_eq!(out, [block as u8; BLOCK as usize]);
        }
        Ok(disk.reads.load(Relaxed))
    }

    #[test]
    fn consecutive_blocks_share_reads() {
        let interleaved = (0..BLOCKS / 2).flat_map(|block| [block, BLOCKS / 2 + block]);
        assert!(read(interleaved, BLOCKS).unwrap() < 20);
    }

    #[test]
    fn only_a_block_that_is_asked_for_can_be_unreadable() {
        read((0..BLOCKS).filter(|block| *block != 500), 500).unwrap();
        read(0..BLOCKS, 500).unwrap_err();
    }
}
