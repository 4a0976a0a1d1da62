//! The file system of a member. The log and the store use an open [`Directory`]. Moving data aside and measuring it
//! need the operations on paths, which behave like those of [`std::fs`].

mod directory;
mod lock;
mod real;
mod release;
#[cfg(target_os = "linux")]
mod uncached;

use std::ffi::OsString;
use std::fmt::Debug;
use std::io;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_base::{Disk, DiskFile};

/// Tells files apart, whatever their names: the device and the inode.
pub type FileId = (u64, u64);

/// What a path leads to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// Whether it is a directory.
    pub is_dir: bool,
    /// Whether it is a regular file.
    pub is_file: bool,
    /// Whether it is a symbolic link. Only [`symlink_metadata`] reports one.
    pub is_link: bool,
    /// Its length in bytes.
    pub len: u64,
    /// The bytes that it takes on the disk.
    pub allocated: u64,
    /// Its identity.
    pub id: FileId,
}

/// An open directory. Names are resolved against it, and not against its path: an operator may put another directory
/// at that path while the member runs.
pub trait Directory: Disk + UnwindSafe + RefUnwindSafe {
    /// Like [`Disk::open`].
    fn open_file(&self, name: &str, create: bool) -> io::Result<Arc<dyn File>>;

    /// Its identity.
    fn id(&self) -> io::Result<FileId>;
}

/// An open file.
pub trait File: DiskFile {
    /// Its identity.
    fn id(&self) -> io::Result<FileId>;
}

/// A lock, which is held until this is dropped or the process ends.
pub type Held = Box<dyn Debug + Send + Sync + UnwindSafe + RefUnwindSafe>;

/// The result of an attempt to lock a file.
#[derive(Debug)]
pub enum Lock {
    /// This process has it.
    Taken(Held),
    /// Another holder has it, which the text describes.
    Busy(String),
}

/// The operations on paths. The functions of this module document them. The provided methods suit a file system
/// without links and permissions, which one process uses at a time.
#[allow(missing_docs)]
pub trait FileSystem {
    fn open_dir(&self, path: &Path) -> io::Result<Box<dyn Directory>>;
    fn list(&self, dir: &Path) -> io::Result<Vec<OsString>>;
    fn metadata(&self, path: &Path, follows_links: bool) -> io::Result<Metadata>;
    fn read(&self, path: &Path, limit: u64) -> io::Result<Vec<u8>>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    fn remove_dir(&self, path: &Path) -> io::Result<()>;
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    fn free_space(&self, path: &Path) -> io::Result<u64>;
    fn lock(&self, path: &Path) -> io::Result<Lock>;
    fn lock_dir(&self, _dir: &Path) -> io::Result<Held> {
        Ok(Box::new(()))
    }
    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(path.to_owned())
    }
    fn check_writable(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }
}

fn with<T>(operation: impl FnOnce(&dyn FileSystem) -> T) -> T {
    #[cfg(feature = "simulation")]
    if let Some(process) = crate::simulation::current() {
        return operation(process.file_system());
    }
    operation(&real::RealFileSystem)
}

/// Opens a directory. If it does not exist, it is durably created, readable by its owner only.
pub fn open_dir(path: &Path) -> io::Result<Box<dyn Directory>> {
    with(|fs| fs.open_dir(path))
}

/// The names of all entries of a directory, sorted.
pub fn list(dir: &Path) -> io::Result<Vec<OsString>> {
    with(|fs| fs.list(dir))
}

/// What `path` leads to.
pub fn metadata(path: &Path) -> io::Result<Metadata> {
    with(|fs| fs.metadata(path, true))
}

/// Like [`metadata`], but a symbolic link is not followed.
pub fn symlink_metadata(path: &Path) -> io::Result<Metadata> {
    with(|fs| fs.metadata(path, false))
}

/// See [`Path::exists`].
pub fn exists(path: &Path) -> bool {
    metadata(path).is_ok()
}

/// Like [`exists`], but a failed lookup is an error. Use this where a missing file permits a deletion.
pub fn try_exists(path: &Path) -> io::Result<bool> {
    match metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        found => found.map(|_| true),
    }
}

/// See [`Path::is_dir`].
pub fn is_dir(path: &Path) -> bool {
    metadata(path).is_ok_and(|metadata| metadata.is_dir)
}

/// See [`Path::is_file`].
pub fn is_file(path: &Path) -> bool {
    metadata(path).is_ok_and(|metadata| metadata.is_file)
}

/// See [`Path::canonicalize`].
pub fn canonicalize(path: &Path) -> io::Result<PathBuf> {
    with(|fs| fs.canonicalize(path))
}

/// Fails if this process lacks the permission to change a file or a directory.
pub fn check_writable(path: &Path) -> io::Result<()> {
    with(|fs| fs.check_writable(path))
}

/// The content of a file.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    with(|fs| fs.read(path, u64::MAX))
}

/// Whether this process lacks the permission to read a file.
pub fn is_forbidden(path: &Path) -> bool {
    with(|fs| fs.read(path, 0)).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

/// Moves a file or a directory. That is durable only after both parents were synced.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    with(|fs| fs.rename(from, to))
}

/// Removes a file.
pub fn remove_file(path: &Path) -> io::Result<()> {
    with(|fs| fs.remove_file(path))
}

/// Removes an empty directory.
pub fn remove_dir(path: &Path) -> io::Result<()> {
    with(|fs| fs.remove_dir(path))
}

/// Removes a directory and its content, one entry at a time.
pub fn remove_dir_all(path: &Path) -> io::Result<()> {
    with(|fs| fs.remove_dir_all(path))
}

/// Makes the entries of a directory durable.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    with(|fs| fs.sync_dir(path))
}

/// The bytes that this process can still write to the disk that has `path`.
pub fn free_space(path: &Path) -> io::Result<u64> {
    with(|fs| fs.free_space(path))
}

/// Takes the advisory lock on a file without waiting. The file is created if it is absent, and stays.
pub fn lock(path: &Path) -> io::Result<Lock> {
    with(|fs| fs.lock(path))
}

/// Takes the advisory lock on a directory itself, and waits for it if necessary.
pub fn lock_dir(dir: &Path) -> io::Result<Held> {
    with(|fs| fs.lock_dir(dir))
}
