//! Moves the files of a flat data directory into `member/quorate`, at its first start under etcd's name.
//!
//! The files are collected in a directory that becomes `member` with the last rename. The identity goes
//! first, so that no release starts on a part of the files.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;

use quorate::files::{KEPT, REPLACED, Role};
use rustix::fs::{Access, FlockOperation, access, flock};
use rustix::io::Errno;

use super::{DataDirError, guard};
use quorate_member::files::is_node_file;

use super::layout::{IDENTITY, LOCK, Layout, MEMBER, MOVING, NODE, exists};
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
    for path in node_files(dir)?.into_iter().map(|name| dir.join(name)) {
        check_movable(&path)?;
    }
    guard::remove(dir).map_err(DataDirError::io("replace", &dir.join(MEMBER)))?;
    let moving = dir.join(MOVING);
    Step::MakeDir(moving.join(NODE)).run().inspect_err(|_| {
        // Nothing is in them yet. If they stay, the next start tries the move again.
        let _ = fs::remove_dir(moving.join(NODE));
        let _ = fs::remove_dir(&moving);
    })
}

fn check_movable(path: &Path) -> Result<(), DataDirError> {
    // A relative link would point elsewhere afterwards.
    if path.is_symlink() {
        return Err(DataDirError::Link(path.to_owned()));
    }
    // Moving a directory changes its entry `..`.
    if path.is_dir() {
        access(path, Access::WRITE_OK).map_err(|error| DataDirError::io("move", path)(error.into()))?;
    }
    Ok(())
}

/// Whether a directory of this name has data that a rejoin or a recovery has replaced.
fn is_kept(name: &str) -> bool {
    name == REPLACED || Role::Kept.includes(name)
}

/// Moves the kept data that releases up to 0.4.0 have left at the top level of a `Nested` directory, where `doctor`
/// does not see it. It gets the name of data that only an operator deletes.
pub fn collect_kept(dir: &Path) -> Result<(), DataDirError> {
    let node = dir.join(MEMBER).join(NODE);
    let mut number = 1;
    for name in node_files(dir)?.into_iter().filter(|name| is_kept(name)) {
        let from = dir.join(name);
        if !from.is_dir() {
            continue;
        }
        check_movable(&from)?;
        while exists(&node.join(format!("{KEPT}{number}")))? {
            number += 1;
        }
        let to = node.join(format!("{KEPT}{number}"));
        Step::Rename(from.clone(), to.clone()).run()?;
        tracing::info!(from = %from.display(), to = %to.display(), "moved kept data");
    }
    Ok(())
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

/// The names of the node's files and its kept directories in `dir`: the identity first, the lock last.
fn node_files(dir: &Path) -> Result<Vec<String>, DataDirError> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).map_err(DataDirError::io("read", dir))? {
        let entry = entry.map_err(DataDirError::io("read", dir))?;
        let is_own = if entry.path().is_dir() {
            is_kept
        } else {
            is_node_file
        };
        if let Ok(name) = entry.file_name().into_string()
            && is_own(&name)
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

    fn keep(dir: &Path, name: &str, content: &str) {
        fs::create_dir(dir.join(name)).unwrap();
        fs::write(dir.join(name).join("store"), content).unwrap();
    }

    #[test]
    fn kept_data_moves_too_even_if_an_earlier_release_has_left_it() {
        let temp = flat();
        let (dir, node) = (temp.path(), temp.path().join(MEMBER).join(NODE));
        let kept = |name: &str| fs::read_to_string(node.join(name).join("store")).unwrap();
        let names = [REPLACED, "quorate-kept-1", "quorate-former-cluster"];
        for name in names {
            keep(dir, name, name);
        }
        keep(dir, "quorate-kept-notes", "an operator's");
        assert_eq!(begin(dir).unwrap(), Layout::Nested);
        assert_eq!(names.map(kept), names);

        keep(dir, REPLACED, "left");
        keep(dir, "quorate-kept-1", "left");
        collect_kept(dir).unwrap();
        assert_eq!(names.map(kept), names);
        assert_eq!(["quorate-kept-2", "quorate-kept-3"].map(kept), ["left"; 2]);
        assert!(dir.join("quorate-kept-notes").exists());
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
