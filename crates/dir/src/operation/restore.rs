//! Records which files a restore creates, so that the next attempt deletes those and no others. An operator
//! may keep certificates, or the snapshot itself, in the same directory.
//!
//! The list is the content of the file that marks the directory as unfinished: a zero byte, then each name
//! followed by a zero byte. A name is durable there before its file exists. Releases up to 0.1.2 left that
//! file empty.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use quorate_base::{Disk, DiskFile};

use super::Operation;
use crate::names::{RESTORING, Role};

/// Whether a restore may write or delete a file of this name.
pub(crate) fn is_restore_file(name: &str) -> bool {
    Role::Restored.includes(name) || Role::RestoreLeftover.includes(name)
}

/// A disk that lists the files that are created through it.
#[derive(Debug)]
pub struct RecordingDisk {
    disk: Arc<dyn Disk>,
    list: Mutex<Arc<dyn DiskFile>>,
}

impl RecordingDisk {
    /// Marks the directory as unfinished, and deletes what an earlier attempt has created.
    pub fn begin(disk: Arc<dyn Disk>) -> io::Result<RecordingDisk> {
        Operation::Restore.begin(&*disk, &[])?;
        let listed = Operation::Restore.read(&*disk)?.expect("the restore has begun");
        let was_created = |name: &str| {
            if listed.is_empty() {
                return is_restore_file(name);
            }
            // A torn name has no terminator, and its file was not created.
            let mut names = listed.split_inclusive(|byte| *byte == 0);
            names.any(|listed| listed.strip_suffix(&[0]) == Some(name.as_bytes()))
        };
        let (created, others): (Vec<_>, Vec<_>) =
            disk.list()?.into_iter().partition(|name| was_created(name));
        if let Some(name) = others.iter().find(|name| Role::Restored.includes(name)) {
            let why = format!("the restore needs the file name {name}: move that file away");
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
        }
        created.iter().try_for_each(|name| disk.remove(name))?;
        disk.sync_dir()?;
        // This leaves the leading zero byte, or adds it.
        let list = disk.open(RESTORING, false)?;
        list.set_len(1)?;
        list.sync()?;
        let list = Mutex::new(list);
        Ok(RecordingDisk { disk, list })
    }

    fn record(&self, name: &str) -> io::Result<()> {
        let list = self.list.lock().unwrap_or_else(PoisonError::into_inner);
        list.write_at(list.len()?, &[name.as_bytes(), &[0]].concat())?;
        list.sync()
    }
}

impl Disk for RecordingDisk {
    fn open(&self, name: &str, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        match self.disk.open(name, false) {
            Err(error) if create && error.kind() == io::ErrorKind::NotFound => {
                self.record(name)?;
                self.disk.open(name, true)
            }
            Ok(_) if create => self.disk.open(name, true),
            opened => opened,
        }
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.record(to)?;
        self.disk.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()
    }
}

#[cfg(test)]
mod tests {
    use crate::DirDisk;

    use super::*;
    use quorate_testkit::TempDir;

    const OPERATORS: [&str; 7] = [
        "bootstrap.sh",
        "checkpoint.tar",
        "identity.key",
        "peers",
        "peers.pem",
        "store-monday.db",
        "wal-copy.tar",
    ];

    fn create(disk: &dyn Disk, names: &[&str]) {
        names.iter().for_each(|name| drop(disk.open(name, true).unwrap()));
    }

    fn after_retry(disk: &Arc<dyn Disk>) -> Vec<String> {
        let mut names = RecordingDisk::begin(disk.clone()).unwrap().list().unwrap();
        names.retain(|name| name != RESTORING);
        names
    }

    #[test]
    fn a_retry_deletes_what_was_created_and_nothing_else() {
        let dir = TempDir::new();
        let disk: Arc<dyn Disk> = Arc::new(DirDisk::open(dir.path()).unwrap());
        let first = RecordingDisk::begin(disk.clone()).unwrap();
        create(&*disk, &OPERATORS);
        create(&first, &["store.new", "table", "peers.pem"]);
        first.rename("store.new", "store").unwrap();
        // A crash has cut this name short.
        let list = disk.open(RESTORING, false).unwrap();
        list.write_at(list.len().unwrap(), b"peers").unwrap();
        assert_eq!(after_retry(&disk), OPERATORS);

        create(&*disk, &["table", "checkpoint"]);
        assert_eq!(after_retry(&disk).len(), OPERATORS.len() + 2);
        create(&*disk, &["store"]);
        let error = RecordingDisk::begin(disk.clone()).unwrap_err().to_string();
        assert!(error.contains("file name store"), "{error}");
        disk.open("store", false).unwrap();
    }

    #[test]
    fn after_an_earlier_release_only_exact_names_are_deleted() {
        let dir = TempDir::new();
        let disk: Arc<dyn Disk> = Arc::new(DirDisk::open(dir.path()).unwrap());
        create(&*disk, &OPERATORS);
        let left = ["store.new", "store.fetched.part", "wal-0000000000000001"];
        create(&*disk, &left);
        create(&*disk, &[RESTORING]);
        assert_eq!(after_retry(&disk), OPERATORS);
    }
}
