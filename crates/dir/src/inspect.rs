//! The one judgment of a node's files. A start, the supervisor, the server, a restore, a recovery and a salvage all begin
//! with [`inspect`]. It changes no data.

use std::path::Path;

use quorate_base::Disk;
use quorate_env::fs;
use quorate_wal::OpenError;

use crate::identity::Identity;
use crate::names::Role;
use crate::operation::Operation;
use crate::{DirDisk, StartError};

/// What the directory of a node holds.
#[derive(Debug)]
pub enum Contents {
    /// No member's files. It may have [foreign](crate::foreign) files, or data that was moved aside.
    Empty,
    /// This operation must be run again before a node starts.
    Interrupted(Operation),
    /// A member's files, but no `identity`.
    Remains,
    /// A member's files, whose identity is corrupt, unreadable, or of a later release.
    Unreadable(StartError),
    /// The files of this member. Its log and its state are checked when they are opened.
    Member(Box<Identity>),
}

/// Judges the files on `disk`. The caller is `resuming` some operations, whose markers therefore do not count. `dir`
/// only appears in errors.
pub fn inspect(disk: &dyn Disk, dir: &Path, resuming: &[Operation]) -> Result<Contents, StartError> {
    let files = disk
        .list()
        .map_err(StartError::io(format!("read {}", dir.display())))?;
    let blocks = |operation: &Operation| {
        !resuming.contains(operation) && files.iter().any(|it| it == operation.file())
    };
    if let Some(operation) = Operation::BLOCKING.into_iter().find(blocks) {
        return Ok(Contents::Interrupted(operation));
    }
    Ok(match Identity::read(disk, dir) {
        Ok(Some(identity)) => Contents::Member(Box::new(identity)),
        Ok(None) if files.iter().any(|name| Role::Evidence.includes(name)) => Contents::Remains,
        Ok(None) => Contents::Empty,
        Err(error) => Contents::Unreadable(error),
    })
}

impl Contents {
    /// The member's identity, for a caller that can deal with neither damage nor an interrupted operation.
    pub fn into_identity(self, dir: &Path) -> Result<Option<Identity>, StartError> {
        match self {
            Contents::Empty | Contents::Remains => Ok(None),
            Contents::Interrupted(operation) => Err(operation.refusal(dir)),
            Contents::Unreadable(error) => Err(error),
            Contents::Member(identity) => Ok(Some(*identity)),
        }
    }
}

/// The identity in a directory, even during an operation. This neither creates nor locks the directory.
pub fn identity_in(dir: &Path) -> Result<Option<Identity>, StartError> {
    let cannot_open = || StartError::io(format!("open the data directory {}", dir.display()));
    if !fs::try_exists(dir).map_err(cannot_open())? {
        return Ok(None);
    }
    let disk = DirDisk::open(dir).map_err(cannot_open())?;
    inspect(&disk, dir, &Operation::BLOCKING)?.into_identity(dir)
}

/// Whether this is the directory of an initial member whose cluster has not been bootstrapped yet, so that its log is
/// empty. It must be started with the same list of members as before. This locks nothing.
pub(crate) fn awaits_bootstrap(dir: &Path) -> Result<bool, StartError> {
    if identity_in(dir)?.is_none_or(|identity| identity.joins()) {
        return Ok(false);
    }
    let disk = DirDisk::open(dir).map_err(StartError::io(format!("open {}", dir.display())))?;
    Ok(!quorate_wal::is_written(&disk).map_err(OpenError::Disk)?)
}
