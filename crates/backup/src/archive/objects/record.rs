//! A member's record of the timeline that the cluster writes at its backup location.
//!
//! A share that is not mounted looks exactly like a new location. Without this record, a member would begin a backup
//! on its own disk there, and report it as complete.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use quorate::DirDisk;
use quorate_base::disk::replace_file;

use super::{ArchiveError, Place};

/// In the data directory. It has the timeline's folder, a space and the location, so a record of another location has
/// no effect.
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
            location: place.redacted(),
        }
    }

    /// Call this when the location has the cluster's timeline.
    pub fn save(&self, timeline: u64) -> Result<(), ArchiveError> {
        let folder = format!("{timeline:016x}");
        // Opening a data directory that was deleted would create it again.
        if self.folder()?.as_ref() == Some(&folder) || !self.data_dir.is_dir() {
            return Ok(());
        }
        let (staging, content) = (format!("{FILE}.new"), format!("{folder} {}", self.location));
        DirDisk::open(&self.data_dir)
            .and_then(|disk| replace_file(&disk, FILE, &staging, content.as_bytes()))
            .map_err(|source| self.failed(source))
    }

    /// Call this when the leader writes `timeline` at `location`. A timeline that this member has seen itself takes
    /// precedence, because the leader may be the one that lacks the share.
    pub fn save_leaders(&self, location: &str, timeline: u64) -> Result<(), ArchiveError> {
        if location == self.location && self.folder()?.is_none() {
            self.save(timeline)?;
        }
        Ok(())
    }

    /// Checks that the `folders` at the location include the recorded timeline, if there is one.
    pub fn check(&self, folders: &[String]) -> Result<(), ArchiveError> {
        if self
            .folder()?
            .is_some_and(|recorded| !folders.contains(&recorded))
        {
            let (location, record) = (self.location.clone(), self.data_dir.join(FILE));
            return Err(ArchiveError::Vanished { location, record });
        }
        Ok(())
    }

    fn folder(&self) -> Result<Option<String>, ArchiveError> {
        let text = match fs::read_to_string(self.data_dir.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|source| self.failed(source))?,
        };
        let recorded = text
            .split_once(' ')
            .filter(|(_, location)| *location == self.location);
        Ok(recorded.map(|(folder, _)| folder.to_owned()))
    }

    fn failed(&self, source: io::Error) -> ArchiveError {
        let path = self.data_dir.join(FILE);
        ArchiveError::Record { path, source }
    }
}
