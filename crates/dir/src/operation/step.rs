//! The file system operations by which a data directory changes its layout. Each is durable before the next
//! begins, so a crash leaves a prefix of them, from which the next start continues.

use std::io;
use std::path::{Path, PathBuf};

use quorate_env::fs;

use crate::{DirDisk, DirError};

/// One atomic operation.
#[derive(Clone, Debug)]
pub enum Step {
    /// Creates a directory, unless it exists.
    MakeDir(PathBuf),
    /// Renames the first path to the second.
    Rename(PathBuf, PathBuf),
}

impl Step {
    /// Carries the operation out, durably.
    pub fn run(&self) -> Result<(), DirError> {
        match self {
            Step::MakeDir(dir) => DirDisk::open(dir)
                .and_then(|_| sync_parent(dir))
                .map_err(DirError::io("create", dir)),
            Step::Rename(from, to) => fs::rename(from, to)
                .and_then(|()| sync_parent(to))
                .and_then(|()| sync_parent(from))
                .map_err(DirError::io("move", from)),
        }
    }
}

/// Makes it durable that this path exists, or that it does not.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    fs::sync_dir(parent.unwrap_or(Path::new(".")))
}
