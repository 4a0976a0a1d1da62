//! The disk operations that the log and the store need: one flat directory of files, with reads and writes at
//! an offset. `quorate` implements them with the real file system and `quorate-sim` with a simulated disk, so
//! that both run the same log and store code.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;

use crate::Damage;

/// Whether an error means that the disk is full or a quota is used up. The disk still works, and freeing
/// space helps. A file that has reached its largest size (`EFBIG`) does not count, since free space does not
/// help it.
pub fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Replaces the file `name`, durably. A crash leaves either the old file or the new one. The new one is
/// called `staging` until it is complete.
pub fn replace_file(disk: &dyn Disk, name: &str, staging: &str, content: &[u8]) -> io::Result<()> {
    let file = disk.open(staging, true)?;
    // An earlier attempt may have left a longer file.
    file.set_len(0)?;
    file.write_at(0, content)?;
    file.sync()?;
    disk.rename(staging, name)?;
    disk.sync_dir()
}

/// What the name of an [outvoted](keep_outvoted) file has before its number.
pub const OUTVOTED: &str = ".outvoted-";

/// Durably renames the file `copy`, if it exists, to `NAME.outvoted-N` with the first unused number. This is for
/// [`StateMachine::keep_damaged`](crate::StateMachine::keep_damaged): a node never moves or deletes such a file.
pub fn keep_outvoted(disk: &dyn Disk, copy: &str, name: &str) -> io::Result<()> {
    let files = disk.list()?;
    if !files.iter().any(|file| file == copy) {
        return Ok(());
    }
    let mut names = (1..).map(|number| format!("{name}{OUTVOTED}{number}"));
    disk.rename(
        copy,
        &names
            .find(|name| !files.contains(name))
            .expect("some number is free"),
    )?;
    disk.sync_dir()
}

/// One flat directory. Names are plain file names without separators.
///
/// All methods take `&self`, since the log, the store and the snapshot stager share a disk. Each has its own
/// files.
pub trait Disk: Send + Sync + Debug + 'static {
    /// Opens `name` for reading and writing. If the file is absent, `create` makes an empty one; without
    /// `create` the error is [`io::ErrorKind::NotFound`].
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>>;

    /// The names of all files, sorted.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Renames `from` to `to`, and replaces `to` atomically. Durable only after [`sync_dir`](Disk::sync_dir).
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes `name`. Durable only after [`sync_dir`](Disk::sync_dir).
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes creations, renames and removals durable.
    fn sync_dir(&self) -> io::Result<()>;

    /// Whether this is one group's part of a directory that many groups share. The log is then not among its
    /// files, and a state machine should neither keep files open nor sync when it is opened.
    fn is_shared(&self) -> bool {
        false
    }

    /// Asks the node to rebuild a state machine that has found damage while it is being opened.
    ///
    /// If this returns true, open an empty machine. It gets no commands, reads or jobs before
    /// [`rebuild`](crate::StateMachine::rebuild). Otherwise no repair is possible, so return the error.
    fn request_repair(&self, damage: &Damage) -> bool {
        let _ = damage;
        false
    }
}

/// An open file. Dropping it closes it without a sync.
pub trait DiskFile: Send + Sync + Debug + 'static {
    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Bytes that the file takes on the disk. They are fewer than its length if the file system stores no
    /// zeros for a part that was never written.
    fn allocated(&self) -> io::Result<u64> {
        self.len()
    }

    /// Fills `buf` from `offset`. The error is [`io::ErrorKind::UnexpectedEof`] if the file ends before.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()>;

    /// Like [`read_at`](DiskFile::read_at), but from the medium, even if the operating system caches these bytes.
    /// Scrubs use it. A file that wraps another one must forward it.
    fn read_uncached_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        // An error of this method counts as damage, and a cache that cannot be dropped is none.
        let _ = self.drop_cache(offset, buf.len() as u64);
        self.read_at(offset, buf)
    }

    /// Drops these bytes from the operating system's cache where possible, so that the next read comes from the
    /// medium. Data that is not durable yet stays.
    fn drop_cache(&self, offset: u64, len: u64) -> io::Result<()> {
        let _ = (offset, len);
        Ok(())
    }

    /// Writes all of `data` at `offset`, and extends the file if needed. Durable only after
    /// [`sync`](DiskFile::sync).
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()>;

    /// Writes the parts one after the other from `offset` on, with as few system calls as possible. If the
    /// process is killed meanwhile, the write may end at any byte. The log passes at most 1,024 parts, the
    /// limit of a system call.
    fn write_vectored_at(&self, offset: u64, parts: &[io::IoSlice<'_>]) -> io::Result<()> {
        let whole: Vec<u8> = parts.iter().flat_map(|part| part.iter().copied()).collect();
        self.write_at(offset, &whole)
    }

    /// Reserves `len` bytes of disk space from `offset` on, where the file ends, without writing them. They
    /// read as zeros, and are durable after [`sync`](DiskFile::sync). The first write there takes longer to
    /// sync. The error is [`io::ErrorKind::Unsupported`] if the file system cannot reserve space.
    fn reserve(&self, offset: u64, len: u64) -> io::Result<()> {
        let _ = (offset, len);
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Whether [`reserve`](DiskFile::reserve) is known to take real blocks, which no other file can get. A file system
    /// that compresses or copies on write may only pretend to.
    fn reserves_blocks(&self) -> bool {
        false
    }

    /// Makes everything written so far durable (`fdatasync`). After an error it is unknown what is durable,
    /// and the file must not be used any more.
    fn sync(&self) -> io::Result<()>;

    /// Cuts the file to `len`, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Frees the space of a replaced file in small steps, if freeing it at once would delay the syncs of
    /// other files. Nobody may use the file any more. Without this call, closing the file frees the space.
    fn release(&self) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_differs_from_other_failures() {
        use io::ErrorKind::{FileTooLarge, Other, QuotaExceeded, StorageFull, WriteZero};
        for kind in [StorageFull, QuotaExceeded] {
            assert!(is_full(&kind.into()), "{kind}");
            assert!(is_full(&io::Error::new(kind, "no room for the page")), "{kind}");
        }
        for kind in [FileTooLarge, WriteZero, Other] {
            assert!(!is_full(&kind.into()), "{kind}");
        }
    }
}
