//! Moves the files of a flat data directory into `member/quorate`, at its first start under etcd's name.
//!
//! The files are collected in a directory that becomes `member` with the last rename. The identity goes
//! first, so that no release starts on a part of the files.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::{DataDirError, guard};
use quorate_replica::files::is_node_file;

use super::layout::{IDENTITY, LOCK, Layout, MEMBER, MOVING, NODE};
use super::steps::Step;

/// Moves the files of a `Flat` directory. If that is not possible the directory stays flat, with a warning,
/// since a member must be able to start on a full disk.
pub fn begin(dir: &Path) -> Result<Layout, DataDirError> {
    let _lock = lock(dir)?;
    if let Err(error) = make_room(dir) {
        tracing::warn!(
            %error,
            "keeping the member's files at the top level of the data directory; moving, copying or \
             deleting member/ does not affect them"
        );
        return Ok(Layout::Flat);
    }
    move_files(dir)
}

/// Completes the move in a `Moving` directory.
pub fn resume(dir: &Path) -> Result<Layout, DataDirError> {
    let _lock = lock(dir)?;
    move_files(dir)
}

fn move_files(dir: &Path) -> Result<Layout, DataDirError> {
    steps(dir)?.iter().try_for_each(Step::run)?;
    tracing::warn!(
        to = %dir.join(MEMBER).join(NODE).display(),
        "moved the member's files: move them back before starting an earlier release"
    );
    Ok(Layout::Nested)
}

/// Takes the lock that a server on the flat directory would hold.
fn lock(dir: &Path) -> Result<Option<File>, DataDirError> {
    let path = dir.join(LOCK);
    let file = match File::options().write(true).open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(DataDirError::io("lock", &path))?,
    };
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(file)),
        Err(Errno::WOULDBLOCK) => Err(DataDirError::InUse(dir.to_owned())),
        Err(error) => Err(DataDirError::io("lock", &path)(error.into())),
    }
}

/// Does whatever may fail for a lasting reason, before any file is moved.
fn make_room(dir: &Path) -> Result<(), DataDirError> {
    // A relative link would point elsewhere afterwards.
    let mut files = node_files(dir)?.into_iter().map(|name| dir.join(name));
    if let Some(link) = files.find(|file| file.is_symlink()) {
        return Err(DataDirError::Link(link));
    }
    guard::remove(dir).map_err(DataDirError::io("replace", &dir.join(MEMBER)))?;
    let moving = dir.join(MOVING);
    Step::MakeDir(moving.join(NODE)).run().inspect_err(|_| {
        // Nothing is in them yet. If they stay, the next start tries the move again.
        let _ = fs::remove_dir(moving.join(NODE));
        let _ = fs::remove_dir(&moving);
    })
}

/// What remains to be done.
fn steps(dir: &Path) -> Result<Vec<Step>, DataDirError> {
    let moving = dir.join(MOVING);
    let node = moving.join(NODE);
    let mut steps = vec![Step::MakeDir(node.clone())];
    let files = node_files(dir)?.into_iter();
    steps.extend(files.map(|name| Step::Rename(dir.join(&name), node.join(&name))));
    steps.push(Step::Rename(moving, dir.join(MEMBER)));
    Ok(steps)
}

/// The names of the node's files in `dir`: the identity first, the lock last.
fn node_files(dir: &Path) -> Result<Vec<String>, DataDirError> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).map_err(DataDirError::io("read", dir))? {
        let entry = entry.map_err(DataDirError::io("read", dir))?;
        if let Ok(name) = entry.file_name().into_string()
            && is_node_file(&name)
            && !entry.path().is_dir()
        {
            names.push(name);
        }
    }
    names.sort_by_key(|name| (name != IDENTITY, name == LOCK));
    Ok(names)
}

#[cfg(test)]
mod tests {
    use quorate_testkit::TempDir;

    use super::*;

    const FILES: [&str; 7] = [
        LOCK,
        "boots",
        IDENTITY,
        "store",
        "store.origin",
        "store.reserve",
        "wal-000000000000001f",
    ];
    const OPERATORS: [&str; 5] = [
        "config",
        "peers.pem",
        "identity.key",
        "store-backup.db",
        "wal-copy.tar",
    ];

    fn flat() -> TempDir {
        let dir = TempDir::new();
        for name in FILES.into_iter().chain(OPERATORS) {
            fs::write(dir.path().join(name), name).unwrap();
        }
        dir
    }

    #[test]
    fn a_move_is_completed_after_a_crash_at_any_step() {
        let count = steps(flat().path()).unwrap().len();
        for done in 1..count {
            let temp = flat();
            let dir = temp.path();
            steps(dir).unwrap()[..done]
                .iter()
                .try_for_each(Step::run)
                .unwrap();
            assert_eq!(Layout::of(dir).unwrap(), Layout::Moving, "after {done}");
            let is_whole = FILES.iter().all(|name| dir.join(name).exists());
            assert!(is_whole || !dir.join(IDENTITY).exists(), "after {done}");

            resume(dir).unwrap();
            assert_eq!(Layout::of(dir).unwrap(), Layout::Nested);
            for name in FILES {
                let moved = dir.join(MEMBER).join(NODE).join(name);
                assert_eq!(fs::read_to_string(moved).unwrap(), name);
            }
            assert!(OPERATORS.iter().all(|name| dir.join(name).exists()));
            assert_eq!(fs::read_dir(dir).unwrap().count(), OPERATORS.len() + 1);
        }
    }

    #[test]
    fn files_that_cannot_be_moved_safely_stay() {
        let with_link = flat();
        std::os::unix::fs::symlink("config", with_link.path().join("wal-0000000000000020")).unwrap();
        let with_notes = flat();
        fs::create_dir(with_notes.path().join(MEMBER)).unwrap();
        fs::write(with_notes.path().join("member/notes"), "").unwrap();
        for dir in [with_link, with_notes] {
            assert_eq!(begin(dir.path()).unwrap(), Layout::Flat);
            assert_eq!(Layout::of(dir.path()).unwrap(), Layout::Flat);
        }
    }
}
