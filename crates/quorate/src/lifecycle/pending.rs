//! Reserves a data directory for a later call of [`found`](crate::found), for example during a download.
//!
//! Nodes ignore the marker: the program decides whether one may start beside it. The file is one byte long if
//! the directory was empty when it was reserved, and is empty otherwise.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "offline commands are not simulated"
)]

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use quorate_dir::DirDisk;

use crate::lifecycle::found::is_restore_file;

/// The name of the marker. [`foreign`](crate::foreign) ignores it.
pub const MARKER: &str = ".quorate-restore-pending";

/// Creates the marker durably. `is_empty` says that the directory is absent or has no unrelated files, so that
/// [`found`](crate::found) may keep those that are added later.
///
/// # Errors
/// If the directory cannot be created or written.
pub fn mark(dir: &Path, is_empty: bool) -> io::Result<()> {
    if is_empty {
        DirDisk::open(dir)?;
    }
    let mut options = OpenOptions::new();
    let marker = options
        .write(true)
        .create(true)
        .truncate(false)
        .open(dir.join(MARKER))?;
    if is_empty {
        marker.set_len(1)?;
    }
    marker.sync_all()?;
    File::open(dir)?.sync_all()
}

/// Whether a restore may proceed beside these `entries` of `dir`: there are none, or they are files that were
/// added after the directory was reserved, and the restore does not need their names.
pub fn accepts(dir: &Path, entries: &[PathBuf]) -> bool {
    let was_empty = fs::metadata(dir.join(MARKER)).is_ok_and(|marker| marker.len() > 0);
    entries.iter().all(|path| {
        let name = path.file_name().and_then(|name| name.to_str());
        was_empty && path.parent() == Some(dir) && path.is_file() && !name.is_some_and(is_restore_file)
    })
}
