//! The changes of a data directory that take several steps, and that a crash can therefore interrupt.
//!
//! All follow one rule. An operation first creates its *marker* durably, and removes it after its last step is durable.
//! It computes the remaining steps from what is in the directory, so running it again completes it. While a marker
//! exists, the directory is used only as this table says.
//!
//! | Operation | Marker | After a crash |
//! | --- | --- | --- |
//! | [`reservation`] | `.quorate-restore-pending` | A server does not bootstrap a cluster there. |
//! | [`restore`] | `quorate-unfinished` | No node starts until the operator has run it again. |
//! | recovery | `quorate-recovering` | The same, except that the source of a requested recovery resumes it. |
//! | [`salvage`] | `quorate-salvaging` | No node starts until the operator has run it again. |
//! | [rejoin](crate::displaced::directory) | `quorate-replaced/rejoin-moving` | The remaining files are rejected, and the next rejoin moves them. |
//! | [replacement](crate::displaced::state) | `store.displaced`, `checkpoint.displaced` | Whoever opens the state first puts it back, or makes it the spare. |
//! | [`nesting`] | `quorate-moving/` | The server completes it. Other commands refuse the directory. |
//! | [`conversion`] | `member/quorate.new/etcd/snap/` | The same. |
//!
//! The first five markers are files, which [`Operation::begin`] and [`Operation::finish`] handle. In the others, the
//! moved data is the marker, so their first and last renames create and remove it.

pub mod conversion;
pub mod nesting;
pub mod reservation;
pub mod restore;
pub mod salvage;
pub(crate) mod step;

use std::io;
use std::path::{Path, PathBuf};

use quorate_base::Disk;
use quorate_base::disk::replace_file;
use quorate_env::fs;

use crate::displaced::state::STATES;
use crate::names::{
    CONVERTED, CONVERTING, MEMBER, NESTING, RECOVERING, REJOINING, REPLACED, RESERVED, RESTORING, SALVAGED,
    SALVAGING,
};
use crate::{DirError, StartError};

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// A command is about to restore into the directory, for example after a download.
    Reservation,
    /// The directory of a new cluster's member is written from a given state.
    Restore,
    /// The member becomes the only one of a new cluster.
    Recovery,
    /// The same, from the intact parts of damaged files.
    Salvage,
    /// The files of a former ID are moved aside.
    Rejoin,
    /// A snapshot or a repair replaces the state.
    Replacement,
    /// The files of a flat directory are moved to `member/quorate`.
    Nesting,
    /// A directory that etcd's tools have restored is converted.
    Conversion,
}

impl Operation {
    /// The operations during which the node's files do not fit together, so that no node may start.
    pub const BLOCKING: [Operation; 3] = [Operation::Restore, Operation::Recovery, Operation::Salvage];

    /// The name of a marker that is a file.
    pub(crate) fn file(self) -> &'static str {
        match self {
            Operation::Reservation => RESERVED,
            Operation::Restore => RESTORING,
            Operation::Recovery => RECOVERING,
            Operation::Salvage => SALVAGING,
            Operation::Rejoin => REJOINING,
            _ => unreachable!("the marker of {self:?} is moved data"),
        }
    }

    /// The marker, if this operation has begun in `dir` and has not finished.
    pub fn marker_in(self, dir: &Path) -> io::Result<Option<PathBuf>> {
        let paths = match self {
            Operation::Rejoin => vec![dir.join(REPLACED).join(self.file())],
            Operation::Replacement => Vec::from_iter(STATES.iter().map(|names| dir.join(names.old))),
            Operation::Nesting => vec![dir.join(NESTING)],
            Operation::Conversion => vec![dir.join(MEMBER).join(CONVERTING).join(CONVERTED).join("snap")],
            _ => vec![dir.join(self.file())],
        };
        for path in paths {
            if has_entry(&path)? {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }

    /// Like [`marker_in`](Operation::marker_in), for a caller that goes on to report an unreadable directory.
    pub fn is_unfinished(self, dir: &Path) -> bool {
        self.marker_in(dir).is_ok_and(|marker| marker.is_some())
    }

    /// Creates the marker durably, or overwrites the beginning of the one that an earlier attempt has left.
    pub fn begin(self, disk: &dyn Disk, content: &[u8]) -> io::Result<()> {
        if self == Operation::Salvage {
            // Its content says which log is the damaged one, so it must never be torn.
            return replace_file(disk, SALVAGING, "quorate-salvaging.new", content);
        }
        let marker = disk.open(self.file(), true)?;
        if !content.is_empty() {
            marker.write_at(0, content)?;
        }
        marker.sync()?;
        disk.sync_dir()
    }

    /// The content of the marker, if there is one. A crash during [`begin`](Operation::begin) may have shortened it.
    pub fn read(self, disk: &dyn Disk) -> io::Result<Option<Vec<u8>>> {
        let marker = match disk.open(self.file(), false) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            marker => marker?,
        };
        let mut content = vec![0; usize::try_from(marker.len()?).map_err(io::Error::other)?];
        marker.read_at(0, &mut content).map(|()| Some(content))
    }

    /// Removes the marker durably. All steps of the operation must be durable by then.
    pub fn finish(self, disk: &dyn Disk) -> io::Result<()> {
        if self == Operation::Salvage {
            // One step is left after this rename, and whoever opens the directory next can do it.
            disk.rename(SALVAGING, SALVAGED)?;
            return crate::displaced::placeholders::finish_salvage(disk, &disk.list()?);
        }
        disk.remove(self.file())?;
        disk.sync_dir()
    }

    /// Completes an interrupted change of the layout.
    pub fn resume(self, dir: &Path) -> Result<(), DirError> {
        match self {
            Operation::Nesting => nesting::resume(dir),
            Operation::Conversion => conversion::resume(dir),
            _ => unreachable!("{self:?} does not change the layout"),
        }
    }

    /// The error of a start that meets this operation's marker.
    pub fn refusal(self, dir: &Path) -> StartError {
        let (name, place) = match self {
            Operation::Restore => ("restore", "into"),
            Operation::Recovery => ("recovery", "of"),
            Operation::Salvage => ("salvage", "of"),
            _ => unreachable!("{self:?} does not block a start"),
        };
        StartError::Boot {
            dir: dir.to_owned(),
            why: format!("a {name} {place} this directory did not finish: run the {name} again"),
        }
    }
}

/// Whether there is such an entry, even a dangling link. What cannot be read is an error, and never taken for absent.
pub(crate) fn has_entry(path: &Path) -> io::Result<bool> {
    match fs::symlink_metadata(path) {
        Err(error) if is_absent(&error) => Ok(false),
        found => found.map(|_| true),
    }
}

pub(crate) fn is_absent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
    )
}
