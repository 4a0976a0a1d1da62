//! The `LOCK` file keeps a second process out of a data directory. It carries an advisory lock of the system,
//! which ends with the process in any case. The file itself stays.

use std::path::Path;
use std::sync::Arc;

use quorate_base::Disk;
use quorate_env::fs::{self, Lock};

use crate::names::LOCK;
use crate::{DirDisk, StartError, foreign};

/// Holds the lock until dropped.
#[derive(Debug)]
pub struct DirLock {
    _taken: Lock,
}

impl DirLock {
    /// Takes the lock on `dir`, or returns an error that names its holder. Writes nothing into a directory of
    /// another program.
    pub fn take(dir: &Path) -> Result<DirLock, StartError> {
        foreign::refuse(dir)?;
        let path = dir.join(LOCK);
        match fs::lock(&path).map_err(StartError::io(format!("lock {}", path.display())))? {
            Lock::Busy(holder) => Err(StartError::Locked {
                dir: dir.to_owned(),
                holder,
            }),
            _taken => Ok(DirLock { _taken }),
        }
    }
}

/// A disk, and the lock on its directory if it has one.
pub type Directory = (Arc<dyn Disk>, Option<Arc<DirLock>>);

/// Opens and locks a data directory, which is created if it does not exist.
pub fn open_directory(dir: &Path) -> Result<Directory, StartError> {
    let (disk, lock) = lock_directory(dir)?;
    Ok((Arc::new(disk), Some(lock)))
}

/// Like [`open_directory`], with the disk's own type.
pub fn lock_directory(dir: &Path) -> Result<(DirDisk, Arc<DirLock>), StartError> {
    let disk = DirDisk::open(dir).map_err(StartError::io(format!(
        "open the data directory {}",
        dir.display()
    )))?;
    Ok((disk, Arc::new(DirLock::take(dir)?)))
}

#[cfg(test)]
mod tests {
    use quorate_testkit::TempDir;

    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn a_lock_file_that_cannot_be_written_locks_all_the_same() {
        let dir = TempDir::new();
        std::os::unix::fs::symlink("/dev/full", dir.path().join(LOCK)).unwrap();
        let _lock = DirLock::take(dir.path()).unwrap();
        let second = DirLock::take(dir.path());
        assert!(matches!(second, Err(StartError::Locked { .. })), "{second:?}");
    }

    #[test]
    fn the_error_names_the_holder_of_the_lock() {
        let dir = TempDir::new();
        let lock = DirLock::take(dir.path()).unwrap();
        let error = DirLock::take(dir.path()).unwrap_err().to_string();
        assert!(error.contains(&format!("({})", std::process::id())), "{error}");
        drop(lock);
        DirLock::take(dir.path()).unwrap();
    }
}
