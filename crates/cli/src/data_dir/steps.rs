//! The file system operations by which a data directory changes its layout. Each is durable before the next
//! begins, so a crash leaves a prefix of them, from which the next start continues.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use quorate::DirDisk;

use super::DataDirError;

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
    pub fn run(&self) -> Result<(), DataDirError> {
        match self {
            Step::MakeDir(dir) => DirDisk::open(dir)
                .and_then(|_| sync_parent(dir))
                .map_err(DataDirError::io("create", dir)),
            Step::Rename(from, to) => fs::rename(from, to)
                .and_then(|()| sync_parent(to))
                .and_then(|()| sync_parent(from))
                .map_err(DataDirError::io("move", from)),
        }
    }
}

/// Makes it durable that this path exists, or that it does not.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}
