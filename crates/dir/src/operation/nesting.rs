//! Moves the files of a flat data directory into `member/quorate`, at its first start under etcd's name.
//!
//! The files are collected in a directory that becomes `member` with the last rename. The identity goes
//! first, so that no release starts on a part of the files.

use std::path::Path;

use quorate_env::fs::{self, Lock};

use super::step::Step;
use crate::DirError;
use crate::layout::{exists, guard};
use crate::names::{IDENTITY, LOCK, MEMBER, NESTING, NODE, REPLACED, Role};

/// Moves the files of a `Flat` directory. If that is not possible the directory stays flat, with a warning,
/// since a member must be able to start on a full disk.
pub(crate) fn begin(dir: &Path) -> Result<(), DirError> {
    let _lock = lock(dir)?;
    if let Err(error) = check_and_mark(dir) {
        tracing::warn!(
            %error,
            "keeping the member's files at the top level of the data directory; moving, copying or \
             deleting member/ does not affect them"
        );
        return Ok(());
    }
    move_files(dir)
}

/// Completes the move that was interrupted.
pub(super) fn resume(dir: &Path) -> Result<(), DirError> {
    let _lock = lock(dir)?;
    move_files(dir)
}

fn move_files(dir: &Path) -> Result<(), DirError> {
    steps(dir)?.iter().try_for_each(Step::run)?;
    tracing::warn!(
        to = %dir.join(MEMBER).join(NODE).display(),
        "moved the member's files: move them back before starting an earlier release"
    );
    Ok(())
}

/// Takes the lock that a server on the flat directory would hold.
fn lock(dir: &Path) -> Result<Option<Lock>, DirError> {
    let path = dir.join(LOCK);
    // An interrupted move may have taken the file along, and a new one would stay behind.
    if !exists(&path)? {
        return Ok(None);
    }
    match fs::lock(&path).map_err(DirError::io("lock", &path))? {
        Lock::Busy(_) => Err(DirError::InUse(dir.to_owned())),
        taken => Ok(Some(taken)),
    }
}

/// Does whatever may fail for a lasting reason, before any file is moved, and then creates the marker.
fn check_and_mark(dir: &Path) -> Result<(), DirError> {
    for path in node_files(dir)?.into_iter().map(|name| dir.join(name)) {
        check_movable(&path)?;
    }
    guard::remove(dir).map_err(DirError::io("replace", &dir.join(MEMBER)))?;
    let moving = dir.join(NESTING);
    Step::MakeDir(moving.join(NODE)).run().inspect_err(|_| {
        // Nothing is in them yet. If they stay, the next start tries the move again.
        let _ = fs::remove_dir(&moving.join(NODE));
        let _ = fs::remove_dir(&moving);
    })
}

pub(crate) fn check_movable(path: &Path) -> Result<(), DirError> {
    // A relative link would point elsewhere afterwards.
    if fs::symlink_metadata(path).is_ok_and(|entry| entry.is_link) {
        return Err(DirError::Link(path.to_owned()));
    }
    // Moving a directory changes its entry `..`.
    if fs::is_dir(path) {
        fs::check_writable(path).map_err(DirError::io("move", path))?;
    }
    Ok(())
}

/// Whether a directory of this name has data that a rejoin or a recovery has replaced.
pub(crate) fn is_kept(name: &str) -> bool {
    name == REPLACED || Role::Kept.includes(name)
}

/// What remains to be done.
fn steps(dir: &Path) -> Result<Vec<Step>, DirError> {
    let moving = dir.join(NESTING);
    let node = moving.join(NODE);
    let mut steps = vec![Step::MakeDir(node.clone())];
    let files = node_files(dir)?.into_iter();
    steps.extend(files.map(|name| Step::Rename(dir.join(&name), node.join(&name))));
    steps.push(Step::Rename(moving, dir.join(MEMBER)));
    Ok(steps)
}

/// The names of the node's files and its kept directories in `dir`: the identity first, the lock last.
pub(crate) fn node_files(dir: &Path) -> Result<Vec<String>, DirError> {
    let mut names = Vec::new();
    for name in fs::list(dir).map_err(DirError::io("read", dir))? {
        let Ok(name) = name.into_string() else { continue };
        let is_own = if fs::is_dir(&dir.join(&name)) {
            is_kept(&name)
        } else {
            Role::Server.includes(&name)
        };
        names.extend(is_own.then_some(name));
    }
    names.sort_by_key(|name| (name != IDENTITY, name == LOCK));
    Ok(names)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_testkit::TempDir;

    use super::*;
    use crate::layout::Layout;
    use crate::migrate::collect_kept;
    use crate::operation::Operation;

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
            assert_eq!(
                Layout::of(dir).unwrap(),
                Layout::Changing(Operation::Nesting),
                "after {done}"
            );
            let is_whole = FILES.iter().all(|name| dir.join(name).exists());
            assert!(is_whole || !dir.join(IDENTITY).exists(), "after {done}");

            resume(dir).unwrap();
            assert_eq!(Layout::of(dir).unwrap(), Layout::Nested);
            for name in FILES {
                let moved = dir.join(MEMBER).join(NODE).join(name);
                // The holder of the lock writes its process ID there.
                assert!(
                    fs::read_to_string(moved).unwrap() == name || name == LOCK,
                    "{name}"
                );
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
        begin(dir).unwrap();
        assert_eq!(Layout::of(dir).unwrap(), Layout::Nested);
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
            begin(dir.path()).unwrap();
            assert_eq!(Layout::of(dir.path()).unwrap(), Layout::Flat);
        }
    }
}
