//! The real disk: a directory of the file system behind the [`Disk`] trait. The log and the store decide what
//! an error means.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, IoSlice};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use quorate_base::{Disk, DiskFile};
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, openat, renameat, statat, unlinkat};

use super::{Directory, FileId, release};

/// The unit of [`MetadataExt::blocks`], whatever the file system's own block size is.
pub(super) const STAT_BLOCK: u64 = 512;
/// The most buffers in one vectored write (Linux' `IOV_MAX`).
const MAX_PARTS: usize = 1024;
/// Zeros preallocate space for small writes, and are written in parts of this size. Linux may cache a write in
/// one folio of its size, and then visits all blocks of that folio for every later write and sync within it.
const ZEROS_AT_ONCE: usize = 32 << 10;

/// A directory of the file system as a [`Disk`]. On btrfs it creates files with the attribute `C`
/// (`chattr`), so that they are overwritten in place and not compressed.
#[derive(Debug)]
pub(super) struct OpenDirectory {
    /// Kept open: this is what [`Disk::sync_dir`] syncs.
    handle: File,
    shortage: Arc<Shortage>,
}

/// Whether a call has found no space. The file system's free space shows neither quotas nor a lack of inodes.
#[derive(Debug, Default)]
struct Shortage(AtomicBool);

impl Shortage {
    fn note(&self, error: impl Into<io::Error>) -> io::Error {
        let error = error.into();
        self.0.fetch_or(quorate_base::disk::is_full(&error), SeqCst);
        error
    }
}

/// Whether nothing exists at this path. The last ancestor of a relative path is empty and means the current
/// directory.
fn is_absent(at: &Path) -> bool {
    !at.as_os_str().is_empty() && !at.exists()
}

/// Makes the name of a directory durable by syncing its parent.
fn sync_name(of: &Path) -> io::Result<()> {
    let parent = of.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

/// Opens a file to read and write, for its owner alone: a data directory has keys, values and hashes of
/// passwords.
pub(super) fn open_private(path: &Path, create: bool) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let file = options
        .read(true)
        .write(true)
        .create(create)
        .truncate(false)
        .mode(0o600)
        .open(path)?;
    make_private(file)
}

fn make_private(file: File) -> io::Result<File> {
    // Earlier releases left the mode to the umask. This changes nothing if another user owns the file, or if
    // the file system has no modes.
    let mode = file.metadata()?.mode();
    if mode & 0o077 != 0 {
        let _ = file.set_permissions(Permissions::from_mode(mode & 0o700));
    }
    Ok(file)
}

/// Turns off copy-on-write and compression for an empty file on btrfs. The log and the store take space in
/// advance and overwrite it later. With copy-on-write that overwrite needs new space, and fails on a full
/// disk.
#[cfg(target_os = "linux")]
fn disable_copy_on_write(file: &File) -> io::Result<()> {
    use rustix::fs::{IFlags, fstatfs, ioctl_getflags, ioctl_setflags};
    const BTRFS_MAGIC: u32 = 0x9123_683e;
    // The type of the field differs between targets.
    let is_btrfs = fstatfs(file)?.f_type as u32 == BTRFS_MAGIC;
    if is_btrfs && file.metadata()?.len() == 0 {
        let flags = ioctl_getflags(file)?;
        if !flags.contains(IFlags::NOCOW) {
            ioctl_setflags(file, (flags - IFlags::COMPRESSED) | IFlags::NOCOW)?;
        }
    }
    Ok(())
}

impl OpenDirectory {
    pub(super) fn open(dir: &Path) -> io::Result<OpenDirectory> {
        let absent: Vec<&Path> = dir.ancestors().take_while(|at| is_absent(at)).collect();
        if let Err(error) = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir) {
            // The standard library reports "File exists" if it cannot look up what is there. The lookup has the cause.
            if error.kind() == io::ErrorKind::AlreadyExists {
                fs::metadata(dir)?;
            }
            return Err(error);
        }
        // The names of new directories must survive a crash as well. An empty directory may come from a
        // process that was killed before it synced the name.
        for made in absent.iter().rev() {
            sync_name(made)?;
        }
        if absent.is_empty() && fs::read_dir(dir)?.next().is_none() {
            match sync_name(dir) {
                // Another user has created the directory, and its parent may not be opened.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
                synced => synced?,
            }
        }
        let handle = File::open(dir)?;
        Ok(OpenDirectory {
            handle,
            shortage: Arc::default(),
        })
    }
}

impl Directory for OpenDirectory {
    fn id(&self) -> io::Result<FileId> {
        id(&self.handle)
    }

    fn open_file(&self, name: &str, create: bool) -> io::Result<Arc<dyn super::File>> {
        let name = plain(name)?;
        let mut flags = OFlags::RDWR | OFlags::CLOEXEC;
        flags.set(OFlags::CREATE, create);
        let mode = Mode::RUSR | Mode::WUSR;
        let file = rustix::io::retry_on_intr(|| openat(&self.handle, name, flags, mode))
            .map_err(|error| self.shortage.note(error))?;
        let file = make_private(file.into())?;
        #[cfg(target_os = "linux")]
        if create && let Err(error) = disable_copy_on_write(&file) {
            tracing::warn!(%error, name, "cannot disable copy-on-write: a full disk may stop this node");
        }
        Ok(Arc::new(OpenFile(file, self.shortage.clone())))
    }
}

/// Refuses a name that could lead out of the directory.
fn plain(name: &str) -> io::Result<&str> {
    if name.is_empty() || name == "." || name == ".." || name.contains(['/', '\0']) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{name:?} is not a plain file name"),
        ));
    }
    Ok(name)
}

impl Disk for OpenDirectory {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.open_file(name, create)?)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::read_from(&self.handle)? {
            let entry = entry?;
            // Quorate's own names are all UTF-8.
            let Ok(name) = entry.file_name().to_str() else {
                continue;
            };
            let kind = match entry.file_type() {
                FileType::Unknown => {
                    FileType::from_raw_mode(statat(&self.handle, name, AtFlags::SYMLINK_NOFOLLOW)?.st_mode)
                }
                kind => kind,
            };
            if kind == FileType::RegularFile {
                names.push(name.to_owned());
            }
        }
        names.sort();
        Ok(names)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        renameat(&self.handle, plain(from)?, &self.handle, plain(to)?)
            .map_err(|error| self.shortage.note(error))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let name = plain(name)?;
        let unlink = || Ok(unlinkat(&self.handle, name, AtFlags::empty())?);
        // If space is short, the caller gets that of the file at once.
        if self.shortage.0.load(SeqCst) {
            unlink()
        } else {
            release::after(&self.handle, Path::new(name), unlink)
        }
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.handle.sync_all()
    }
}

#[derive(Debug)]
struct OpenFile(File, Arc<Shortage>);

impl super::File for OpenFile {
    fn id(&self) -> io::Result<FileId> {
        id(&self.0)
    }
}

fn id(file: &File) -> io::Result<FileId> {
    file.metadata().map(|about| (about.dev(), about.ino()))
}

impl DiskFile for OpenFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn allocated(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.blocks() * STAT_BLOCK)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(buf, offset)
    }

    #[cfg(target_os = "linux")]
    fn read_uncached_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        super::uncached::read_at(&self.0, offset, buf)
    }

    #[cfg(target_os = "linux")]
    fn drop_cache(&self, offset: u64, len: u64) -> io::Result<()> {
        super::uncached::drop_cache(&self.0, offset, len)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let write = |at, part| self.0.write_all_at(part, at).map_err(|error| self.1.note(error));
        // Comparing slices is much faster than testing each byte.
        if data.len() <= ZEROS_AT_ONCE || data[0] != 0 || data[1..] != data[..data.len() - 1] {
            return write(offset, data);
        }
        let mut parts = (offset..).step_by(ZEROS_AT_ONCE).zip(data.chunks(ZEROS_AT_ONCE));
        parts.try_for_each(|(at, part)| write(at, part))
    }

    fn write_vectored_at(&self, offset: u64, parts: &[IoSlice<'_>]) -> io::Result<()> {
        let mut parts = parts.to_vec();
        let mut left = &mut parts[..];
        let mut at = offset;
        // Empty parts at the front would make a call that writes nothing look like a full disk.
        IoSlice::advance_slices(&mut left, 0);
        while !left.is_empty() {
            let some = &left[..left.len().min(MAX_PARTS)];
            match rustix::io::pwritev(&self.0, some, at) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    IoSlice::advance_slices(&mut left, written);
                    at += written as u64;
                }
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(self.1.note(error)),
            }
        }
        Ok(())
    }

    #[cfg(target_os = "linux")]
    fn reserve(&self, offset: u64, len: u64) -> io::Result<()> {
        use rustix::fs::{FallocateFlags, fallocate};
        use rustix::io::{Errno, retry_on_intr};
        let done = retry_on_intr(|| fallocate(&self.0, FallocateFlags::empty(), offset, len));
        done.map_err(|error| match error {
            Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL => io::ErrorKind::Unsupported.into(),
            error => self.1.note(error),
        })
    }

    #[cfg(target_os = "linux")]
    fn reserves_blocks(&self) -> bool {
        const EXT4_AND_XFS: [u32; 2] = [0xef53, 0x5846_5342];
        rustix::fs::fstatfs(&self.0).is_ok_and(|about| EXT4_AND_XFS.contains(&(about.f_type as u32)))
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len).map_err(|error| self.1.note(error))
    }

    fn release(&self) {
        release::unused(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_current_directory_is_never_among_those_to_create() {
        let absent = Path::new("absent/two/three")
            .ancestors()
            .take_while(|at| is_absent(at));
        assert_eq!(absent.count(), 3);
    }

    #[test]
    fn a_directory_that_cannot_be_looked_up_is_reported_with_that_error() {
        let link = std::env::temp_dir().join(format!("quorate-env-loop-{}", std::process::id()));
        std::os::unix::fs::symlink(&link, &link).unwrap();
        let error = OpenDirectory::open(&link).err().unwrap();
        fs::remove_file(&link).unwrap();
        assert_eq!(
            error.raw_os_error(),
            Some(rustix::io::Errno::LOOP.raw_os_error()),
            "{error}"
        );
    }
}
