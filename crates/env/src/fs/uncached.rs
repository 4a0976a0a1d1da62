//! Reads a file from the disk although Linux caches it.
//!
//! Dropping the cache first is not reliable: Linux keeps a folio that is in use, or that the range covers only in
//! part. `O_DIRECT` always reaches the disk, and leaves the cache to those who need it.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use rustix::fs::{Advice, Mode, OFlags, fadvise};
use rustix::io::{Errno, pread, retry_on_intr};

/// `O_DIRECT` needs offsets, lengths and addresses that are multiples of the disk's sector size.
const ALIGNMENT: usize = 4096;
/// The most bytes of one direct read. Writes to the file, such as the log's appends, wait for it.
const MAX_READ: usize = 256 << 10;
/// The largest folio of the page cache, with pages of 4 KiB.
const MAX_FOLIO: u64 = 2 << 20;

/// Fills `buf` from `offset`. Without `O_DIRECT`, which some file systems lack, this drops the cache instead.
pub(super) fn read_at(file: &File, offset: u64, buf: &mut [u8]) -> io::Result<()> {
    // The flag would apply to all users of the descriptor, and the file may have lost its name.
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let flags = OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC;
    let unavailable = match retry_on_intr(|| rustix::fs::open(&path, flags, Mode::empty())) {
        Ok(direct) => match read_direct(&direct.into(), offset, buf) {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => Errno::INVAL,
            read => return read,
        },
        // An error would count as damage, and a lack of descriptors is none.
        Err(error) => error,
    };
    let dropped = drop_cache(file, offset, buf.len() as u64);
    tracing::debug!(error = %unavailable, ?dropped, "cannot read with O_DIRECT: dropping the page cache instead");
    file.read_exact_at(buf, offset)
}

fn read_direct(direct: &File, mut offset: u64, mut buf: &mut [u8]) -> io::Result<()> {
    let size = (buf.len() + ALIGNMENT).next_multiple_of(ALIGNMENT).min(MAX_READ);
    let mut memory = vec![0; size + ALIGNMENT];
    let padding = memory.as_ptr().addr().wrapping_neg() % ALIGNMENT;
    let aligned = &mut memory[padding..][..size];
    while !buf.is_empty() {
        let skipped = (offset % ALIGNMENT as u64) as usize;
        let wanted = (skipped + buf.len()).next_multiple_of(ALIGNMENT).min(size);
        let read = retry_on_intr(|| pread(direct, &mut aligned[..wanted], offset - skipped as u64))?;
        let useful = read.saturating_sub(skipped).min(buf.len());
        if useful == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (filled, rest) = buf.split_at_mut(useful);
        filled.copy_from_slice(&aligned[skipped..][..useful]);
        (buf, offset) = (rest, offset + useful as u64);
    }
    Ok(())
}

/// Drops every folio that has one of these bytes.
pub(super) fn drop_cache(file: &File, offset: u64, len: u64) -> io::Result<()> {
    if len == 0 {
        return Ok(());
    }
    let start = offset / MAX_FOLIO * MAX_FOLIO;
    let end = (offset + len).next_multiple_of(MAX_FOLIO);
    Ok(fadvise(
        file,
        start,
        NonZeroU64::new(end - start),
        Advice::DontNeed,
    )?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_range_is_read_from_a_file_without_a_name() {
        let path = std::env::temp_dir().join(format!("quorate-env-uncached-{}", std::process::id()));
        let bytes = Vec::from_iter((0..2 * MAX_READ + 700).map(|at| (at % 251) as u8));
        std::fs::write(&path, &bytes).unwrap();
        let file = File::open(&path).unwrap();
        std::fs::remove_file(path).unwrap();
        let edges = [
            0,
            1,
            512,
            ALIGNMENT,
            MAX_READ - 1,
            MAX_READ,
            bytes.len() - 1,
            bytes.len(),
        ];
        for start in edges {
            for end in edges.into_iter().filter(|end| start <= *end) {
                let mut read = vec![0; end - start];
                read_at(&file, start as u64, &mut read).unwrap();
                assert!(read == bytes[start..end], "{start}..{end}");
            }
            let beyond = read_at(&file, start as u64, &mut vec![0; bytes.len() - start + 1]);
            assert_eq!(beyond.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        }
    }
}
