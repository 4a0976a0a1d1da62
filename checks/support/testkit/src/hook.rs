use std::fmt::{self, Debug, Formatter};
use std::io;
use std::sync::Arc;

use quorate_base::{Disk, DiskFile};

/// A call to a disk, before it is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// Creating a file.
    Create,
    /// Opening an existing file.
    Open,
    /// Writing to a file.
    Write {
        /// Where the write ends.
        end: u64,
        /// How long the file is.
        len: u64,
    },
    /// Syncing a file.
    Sync,
    /// Setting a file's length.
    SetLen,
    /// Syncing the directory, which has no name.
    SyncDir,
}

type Hook = dyn Fn(&str, Call) -> io::Result<()> + Send + Sync;

/// A disk, or a file with its name, and the function that runs before each call.
struct Hooked<T: ?Sized>(Arc<T>, String, Arc<Hook>);

/// Wraps `disk`, so that `hook` gets each [`Call`] first, with the file's name. It may wait, panic, or fail
/// the call.
pub fn hooked(
    disk: impl Disk,
    hook: impl Fn(&str, Call) -> io::Result<()> + Send + Sync + 'static,
) -> Arc<dyn Disk> {
    Arc::new(Hooked::<dyn Disk>(Arc::new(disk), String::new(), Arc::new(hook)))
}

impl<T: Debug + ?Sized> Debug for Hooked<T> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Disk for Hooked<dyn Disk> {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let makes = create && !self.0.list()?.iter().any(|old| old == name);
        (self.2)(name, if makes { Call::Create } else { Call::Open })?;
        let file = self.0.open(name, create)?;
        Ok(Arc::new(Hooked(file, name.to_owned(), self.2.clone())))
    }
    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }
    fn sync_dir(&self) -> io::Result<()> {
        (self.2)("", Call::SyncDir)?;
        self.0.sync_dir()
    }
    fn is_shared(&self) -> bool {
        self.0.is_shared()
    }
}

impl DiskFile for Hooked<dyn DiskFile> {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
    fn allocated(&self) -> io::Result<u64> {
        self.0.allocated()
    }
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, buf)
    }
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.write_vectored_at(offset, &[io::IoSlice::new(data)])
    }
    fn write_vectored_at(&self, offset: u64, parts: &[io::IoSlice<'_>]) -> io::Result<()> {
        let end = offset + parts.iter().map(|part| part.len() as u64).sum::<u64>();
        let len = self.0.len()?;
        (self.2)(&self.1, Call::Write { end, len })?;
        self.0.write_vectored_at(offset, parts)
    }
    fn sync(&self) -> io::Result<()> {
        (self.2)(&self.1, Call::Sync)?;
        self.0.sync()
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        (self.2)(&self.1, Call::SetLen)?;
        self.0.set_len(len)
    }
}
