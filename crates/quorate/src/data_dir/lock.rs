//! The `LOCK` file keeps a second process out of a data directory. It carries an advisory lock of the system,
//! which ends with the process in any case. The file itself stays.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::Path;

use rustix::fs::{FlockOperation, flock};

use crate::data_dir::foreign;
use crate::error::StartError;
use crate::host::disk::open_private;

const NAME: &str = "LOCK";

/// Holds the lock until dropped.
#[derive(Debug)]
pub(crate) struct DirLock {
    file: File,
}

impl DirLock {
    /// Takes the lock on `dir`, or returns an error that names its holder. Writes nothing into a directory of
    /// another program.
    pub(crate) fn take(dir: &Path) -> Result<DirLock, StartError> {
        foreign::refuse(dir)?;
        let path = dir.join(NAME);
        let failed = || format!("lock {}", path.display());
        let mut file = open_private(&path, true).map_err(StartError::io(failed()))?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(rustix::io::Errno::WOULDBLOCK) => {
                return Err(StartError::Locked {
                    dir: dir.to_owned(),
                    holder: holder(&mut file),
                });
            }
            Err(error) => return Err(StartError::io(failed())(error.into())),
        }
        // Only the lock matters, not the file's text. A full disk, for example, must not prevent the start.
        if let Err(error) = write_pid(&mut file) {
            tracing::warn!(%error, path = %path.display(), "cannot write the process ID to the lock file");
        }
        Ok(DirLock { file })
    }
}

impl Drop for DirLock {
    fn drop(&mut self) {
        // Closing the file is not enough: a child process has a copy of the descriptor between fork and exec.
        if let Err(error) = flock(&self.file, FlockOperation::Unlock) {
            tracing::warn!(%error, "cannot unlock the data directory");
        }
    }
}

/// Writes the process id for error messages. They can do without it, so it is not synced.
fn write_pid(file: &mut File) -> io::Result<()> {
    file.set_len(0)?;
    file.rewind()?;
    writeln!(file, "{}", std::process::id())
}

fn holder(file: &mut File) -> String {
    let mut text = String::new();
    let _ = file.take(32).read_to_string(&mut text);
    match text.trim().parse::<u32>() {
        Ok(pid) if pid == std::process::id() => format!("this process ({pid})"),
        Ok(pid) => format!("process {pid}"),
        Err(_) => "another process".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TempDir;

    #[cfg(target_os = "linux")]
    #[test]
    fn a_lock_file_that_cannot_be_written_locks_all_the_same() {
        let dir = TempDir::new();
        std::os::unix::fs::symlink("/dev/full", dir.path().join(NAME)).unwrap();
        let _lock = DirLock::take(dir.path()).unwrap();
        let second = DirLock::take(dir.path());
        assert!(matches!(second, Err(StartError::Locked { .. })), "{second:?}");
    }

    #[test]
    fn a_copy_of_the_descriptor_does_not_keep_the_lock() {
        let dir = TempDir::new();
        let lock = DirLock::take(dir.path()).unwrap();
        let _inherited = lock.file.try_clone().unwrap();
        drop(lock);
        DirLock::take(dir.path()).unwrap();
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
