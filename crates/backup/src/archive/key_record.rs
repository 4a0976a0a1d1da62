//! A member's own record that the backup is encrypted. It outlasts the key setting and the archive.
//!
//! The leader replicates that fact with an encryption marker. This record covers the time before it can: until an
//! upgrade is finalized, and after a restore. It is an empty file, which a member creates when it starts with a key or
//! is restored from an encrypted timeline or snapshot. Only `--backup-unencrypted` deletes it.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use quorate::Disk;
use quorate_base::disk::replace_file;

use super::objects::Place;

const FILE: &str = "backup-encrypted";
/// The answer of a member that has the record, but no key.
pub(super) const RECORDED: &str = "recorded";

/// See the module.
#[derive(Debug)]
pub(super) struct KeyRecord {
    /// The ID of the key with which this member encrypts.
    in_use: Option<String>,
    is_encryption_off: bool,
    exists: AtomicBool,
}

impl KeyRecord {
    pub fn new(place: &Place) -> KeyRecord {
        KeyRecord {
            in_use: place.key_in_use().map(str::to_owned),
            is_encryption_off: place.is_encryption_off(),
            exists: place.key_in_use().is_some().into(),
        }
    }

    /// Reads the record, and applies the member's settings to it.
    pub fn load(&self, disk: &dyn Disk) -> io::Result<()> {
        // A file that cannot be opened still counts.
        let has_file =
            !matches!(disk.open(FILE, false), Err(error) if error.kind() == io::ErrorKind::NotFound);
        if has_file && self.is_encryption_off {
            disk.remove(FILE)?;
            disk.sync_dir()
        } else if self.exists.fetch_or(has_file, Relaxed) && !has_file {
            write(disk)
        } else {
            Ok(())
        }
    }

    /// The ID of the key with which this member encrypts.
    pub fn in_use(&self) -> Option<&str> {
        self.in_use.as_deref()
    }

    pub fn exists(&self) -> bool {
        self.exists.load(Relaxed)
    }

    /// What this member tells the others. Empty if it has no objection to clear text.
    pub fn answer(&self) -> String {
        let recorded = self.exists().then_some(RECORDED);
        self.in_use().or(recorded).unwrap_or_default().to_owned()
    }
}

/// Records in a data directory that the backup is encrypted.
pub(crate) fn write(disk: &dyn Disk) -> io::Result<()> {
    replace_file(disk, FILE, &format!("{FILE}.new"), &[])
}
