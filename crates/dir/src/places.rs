//! The file `recovered-from` says that a recovery keeps places for the other members. It is written before the
//! recovery is decided, so that whichever process appends the new cluster's first entry adds them.
//!
//! It has the IDs of the new and of the former cluster, little-endian, and has no effect on any other cluster.

use std::io;
use std::path::Path;

use quorate_base::Disk;
use quorate_base::disk::replace_file;

use crate::StartError;

const NAME: &str = "recovered-from";
const STAGING: &str = "recovered-from.new";

/// Records that `cluster` keeps places for the members of `former`.
pub fn write(disk: &dyn Disk, cluster: u64, former: u64) -> io::Result<()> {
    replace_file(
        disk,
        NAME,
        STAGING,
        &[cluster, former].map(u64::to_le_bytes).concat(),
    )
}

/// The cluster that `cluster` was recovered from, if it keeps places.
pub fn read(disk: &dyn Disk, dir: &Path, cluster: u64) -> Result<Option<u64>, StartError> {
    let mut ids = [[0; 8]; 2];
    match disk
        .open(NAME, false)
        .and_then(|file| file.read_at(0, ids.as_flattened_mut()))
    {
        Ok(()) => Ok((ids[0] == cluster.to_le_bytes()).then(|| u64::from_le_bytes(ids[1]))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StartError::io(format!("read {}", dir.join(NAME).display()))(
            error,
        )),
    }
}
