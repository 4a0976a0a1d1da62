//! The operating system's advisory lock on a file, whose text names the process that holds it.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::Path;

use rustix::fs::{FlockOperation, flock};

use super::Lock;
use super::directory::open_private;

#[derive(Debug)]
struct Held(File);

pub(super) fn take(path: &Path) -> io::Result<Lock> {
    let mut file = open_private(path, true)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(rustix::io::Errno::WOULDBLOCK) => return Ok(Lock::Busy(holder(&mut file))),
        Err(error) => return Err(error.into()),
    }
    // Only the lock matters, not the file's text. A full disk, for example, must not prevent the start.
    if let Err(error) = write_pid(&mut file) {
        tracing::warn!(%error, path = %path.display(), "cannot write the process ID to the lock file");
    }
    Ok(Lock::Taken(Box::new(Held(file))))
}

impl Drop for Held {
    fn drop(&mut self) {
        // Closing the file is not enough: a child process has a copy of the descriptor between fork and exec.
        if let Err(error) = flock(&self.0, FlockOperation::Unlock) {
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

    #[test]
    fn a_copy_of_the_descriptor_does_not_keep_the_lock() {
        let path = std::env::temp_dir().join(format!("quorate-env-lock-{}", std::process::id()));
        let held = Held(open_private(&path, true).unwrap());
        flock(&held.0, FlockOperation::NonBlockingLockExclusive).unwrap();
        let _inherited = held.0.try_clone().unwrap();
        assert!(matches!(take(&path), Ok(Lock::Busy(_))));
        drop(held);
        assert!(matches!(take(&path), Ok(Lock::Taken(_))));
        std::fs::remove_file(path).unwrap();
    }
}
