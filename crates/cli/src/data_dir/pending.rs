//! Marks a data directory from the moment that a restore, import or migration is asked to fill it.
//!
//! The library marks a directory only while it writes there. A command that fails or is killed earlier, for
//! example during a download, would leave an empty directory, and the next server would bootstrap an empty
//! cluster in it. So the marker is created first, and is removed only once the directory has a member's data.

use std::fs;
use std::path::{Path, PathBuf};

use quorate::{DirDisk, Disk};

use super::layout::{Layout, exists};
use super::{DataDirError, foreign};
use crate::scratch;

/// With the prefix of scratch directories, it does not keep a restore from treating the directory as empty, and
/// version 0.1.2 refuses to start beside it too.
const MARKER: &str = ".quorate-restore-pending";

/// Marks `dir` if it is empty or absent. A directory with other contents is left as it is.
pub fn mark(dir: &Path) -> Result<(), DataDirError> {
    if Layout::of(dir)? != Layout::Empty || !foreign::entries(dir, Layout::Empty)?.is_empty() {
        return Ok(());
    }
    let create = |disk: DirDisk| disk.open(MARKER, true).and_then(|_| disk.sync_dir());
    DirDisk::open(dir)
        .and_then(create)
        .map_err(DataDirError::io("write to", dir))
}

/// Call this when `dir` has a member's data.
pub fn unmark(dir: &Path) {
    // The marker has no effect beside that data, and the next server tries again.
    let _ = fs::remove_file(dir.join(MARKER));
}

/// Whether `dir` has the marker.
pub fn is_marked(dir: &Path) -> Result<bool, DataDirError> {
    exists(&dir.join(MARKER))
}

/// The marker, or the scratch directory of a restore that an earlier release began.
pub fn evidence(dir: &Path) -> Result<Option<PathBuf>, DataDirError> {
    if is_marked(dir)? {
        return Ok(Some(dir.join(MARKER)));
    }
    let leftovers = scratch::leftovers(dir).map_err(DataDirError::io("read the data directory", dir))?;
    Ok(leftovers.into_iter().next())
}
