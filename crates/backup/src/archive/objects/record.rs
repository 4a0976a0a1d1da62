//! A member's record that it has seen the cluster's archive at its backup location.
//!
//! A share that is not mounted looks exactly like a new location. Without this record, a member would begin a backup
//! on its own disk there, and report it as complete.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use quorate::DirDisk;
use quorate_base::disk::replace_file;

use super::{ArchiveError, Place};
use crate::archive::status::redact;

/// In the data directory. It has the location, so a record of another location has no effect.
const FILE: &str = "backup-location";

/// See the module. The file is read at each use, so deleting it takes effect without a restart.
#[derive(Clone, Debug)]
pub(in crate::archive) struct LocationRecord {
    data_dir: PathBuf,
    /// It has no credentials.
    location: String,
}

impl LocationRecord {
    pub fn new(data_dir: &Path, place: &Place) -> LocationRecord {
        LocationRecord {
            data_dir: data_dir.to_owned(),
            location: redact(&place.0),
        }
    }

    /// Call this when the location has the cluster's timeline.
    pub fn save(&self) -> Result<(), ArchiveError> {
        // Opening a data directory that was deleted would create it again.
        if self.exists()? || !self.data_dir.is_dir() {
            return Ok(());
        }
        let (staging, content) = (format!("{FILE}.new"), self.location.as_bytes());
        DirDisk::open(&self.data_dir)
            .and_then(|disk| replace_file(&disk, FILE, &staging, content))
            .map_err(|source| self.failed(source))
    }

    /// Checks that the location may be without any timeline.
    pub fn check_empty(&self) -> Result<(), ArchiveError> {
        if self.exists()? {
            let (location, record) = (self.location.clone(), self.data_dir.join(FILE));
            return Err(ArchiveError::Vanished { location, record });
        }
        Ok(())
    }

    fn exists(&self) -> Result<bool, ArchiveError> {
        match fs::read(self.data_dir.join(FILE)) {
            Ok(recorded) => Ok(recorded == self.location.as_bytes()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(source) => Err(self.failed(source)),
        }
    }

    fn failed(&self, source: io::Error) -> ArchiveError {
        let path = self.data_dir.join(FILE);
        ArchiveError::Record { path, source }
    }
}
