//! A directory for the time of one command. A service user may be unable to write anywhere but in the data
//! directory: its parent belongs to root, and a container may have no writable `/tmp`.

use std::fs::{self, File};
use std::io::{self};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quorate_dir::names::SCRATCH;
use quorate_dir::operation::reservation::{self, leftovers};
use rustix::fs::{FlockOperation, flock};

use crate::client::{Failure, signals};
use crate::output;

/// A new directory for this process alone. It is removed at the end, also by Ctrl-C.
pub struct Scratch(pub PathBuf, #[expect(dead_code, reason = "only dropped")] Held);

struct Held {
    /// Tells the directory from one that a killed process has left.
    _lock: File,
}

impl Scratch {
    /// Makes it in the data directory that a restore is about to fill, after checking that it may.
    pub fn in_data_dir(dir: &Path) -> Result<Scratch, Failure> {
        reservation::check_restore(dir)?;
        let scratch = Scratch::in_directory(dir)?;
        remove_leftovers(dir);
        Ok(scratch)
    }

    /// Makes it for a command without a data directory: in `TMPDIR` if that is set, and otherwise in the
    /// first writable one of `/tmp`, the current directory and the home directory.
    pub fn temporary() -> Result<Scratch, Failure> {
        let temp = std::env::temp_dir();
        let failure = match Scratch::in_directory(&temp) {
            Err(failure) if std::env::var_os("TMPDIR").is_none() => failure,
            made => return made,
        };
        let others = [std::env::current_dir().ok(), std::env::home_dir()];
        for parent in others.into_iter().flatten() {
            if let Ok(scratch) = Scratch::create(&parent) {
                let shown = output::readable(parent.as_os_str().as_encoded_bytes());
                eprintln!("quorate: {} is not writable: using {shown}", temp.display());
                remove_leftovers(&parent);
                return Ok(scratch);
            }
        }
        Err(Failure::refused(format!(
            "{}; set TMPDIR to a writable directory",
            failure.message
        )))
    }

    /// Makes it in `parent`.
    pub fn in_directory(parent: &Path) -> Result<Scratch, Failure> {
        Scratch::create(parent).map_err(|error| cannot_write(parent, &error))
    }

    fn create(parent: &Path) -> io::Result<Scratch> {
        // In a container, process ids repeat.
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let (process, time) = (std::process::id(), since.unwrap_or_default().as_nanos());
        let path = parent.join(format!("{SCRATCH}{process}-{time}"));
        fs::DirBuilder::new().mode(0o700).create(&path)?;
        let _lock = lock(&path).inspect_err(|_| remove(&path))?;
        let scratch = path.clone();
        signals::on_each(move |signal| {
            remove(&scratch);
            std::process::exit(128 + signal.as_raw_value());
        });
        Ok(Scratch(path, Held { _lock }))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        remove(&self.0);
    }
}

/// Frees the space of scratch directories whose processes were killed.
fn remove_leftovers(parent: &Path) {
    for path in leftovers(parent).unwrap_or_default() {
        if let Ok(_lock) = lock(&path) {
            remove(&path);
        }
    }
}

fn lock(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    flock(&file, FlockOperation::NonBlockingLockExclusive)?;
    Ok(file)
}

fn remove(path: &Path) {
    // If it cannot be removed, its name tells the operator what it is.
    let _ = fs::remove_dir_all(path);
}

fn cannot_write(parent: &Path, error: &io::Error) -> Failure {
    Failure::refused(format!("cannot write to {}: {error}", parent.display()))
}
