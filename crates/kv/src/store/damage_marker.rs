//! The file `store.damaged`, which records across restarts that a read hit a corrupt block. The next process
//! may run for a long time before it reads that block again, and should not lead meanwhile.

use std::io;

use quorate_base::Disk;

use crate::store::file::remove_if_there;

/// The file is empty, so that it can be created on a full disk.
const FILE: &str = "store.damaged";

/// Whether the marker exists.
pub(super) fn exists(disk: &dyn Disk) -> io::Result<bool> {
    Ok(disk.list()?.iter().any(|name| name == FILE))
}

/// Creates the marker.
pub(super) fn create(disk: &dyn Disk) -> io::Result<()> {
    disk.open(FILE, true)?;
    disk.sync_dir()
}

/// Removes the marker, after a new file has replaced the damaged one.
pub(super) fn remove(disk: &dyn Disk) -> io::Result<()> {
    remove_if_there(disk, FILE)
}
