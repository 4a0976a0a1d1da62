//! Converts a data directory that etcd's `snapshot restore` has made, at its first start under etcd's name.
//!
//! All members of such a cluster have the same state, so each can convert its own directory. That is not true
//! once etcd has run: the members' logs may then end at different entries, and `quorate import` must choose.
//!
//! The new files are written to `member/quorate.new`. Moving etcd's `snap` into that directory commits the
//! conversion: before, the next start begins again, and after, it completes the renames. etcd's files are kept.

use std::path::{Path, PathBuf};

use quorate_env::fs;

use super::step::Step;
use crate::DirError;
use crate::layout::exists;
use crate::names::{CONVERTED, CONVERTING, MEMBER, NODE};

/// Converts `dir`. `write` gets a path where nothing exists, and restores etcd's data there.
pub fn run<T>(dir: &Path, write: impl FnOnce(PathBuf) -> Result<T, DirError>) -> Result<T, DirError> {
    let converting = dir.join(MEMBER).join(CONVERTING);
    if exists(&converting)? {
        fs::remove_dir_all(&converting).map_err(DirError::io("remove", &converting))?;
    }
    let written = write(converting)?;
    resume(dir).map(|()| written)
}

/// Puts the converted files in the place of etcd's.
pub(super) fn resume(dir: &Path) -> Result<(), DirError> {
    steps(dir)?.iter().try_for_each(Step::run)
}

/// What remains to be done once the new files are complete.
fn steps(dir: &Path) -> Result<Vec<Step>, DirError> {
    let member = dir.join(MEMBER);
    let converting = member.join(CONVERTING);
    let kept = converting.join(CONVERTED);
    let mut steps = vec![Step::MakeDir(kept.clone())];
    for name in ["snap", "wal"] {
        if exists(&member.join(name))? {
            steps.push(Step::Rename(member.join(name), kept.join(name)));
        }
    }
    steps.push(Step::Rename(converting, member.join(NODE)));
    Ok(steps)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_testkit::TempDir;

    use super::*;
    use crate::layout::Layout;
    use crate::operation::Operation;

    #[test]
    fn a_conversion_begins_again_or_is_completed_after_a_crash_at_any_step() {
        let expected = [
            Layout::Etcd,
            Layout::Etcd,
            Layout::Changing(Operation::Conversion),
            Layout::Changing(Operation::Conversion),
        ];
        for (done, layout) in expected.into_iter().enumerate() {
            let temp = TempDir::new();
            let (dir, member) = (temp.path(), temp.path().join(MEMBER));
            for file in ["snap/db", "wal/0.wal", "quorate.new/identity"].map(|file| member.join(file)) {
                fs::create_dir_all(file.parent().unwrap()).unwrap();
                fs::write(file, "").unwrap();
            }
            let steps = steps(dir).unwrap();
            assert_eq!(steps.len(), expected.len());
            steps[..done].iter().try_for_each(Step::run).unwrap();
            assert_eq!(Layout::of(dir).unwrap(), layout, "after {done}");
            if layout == Layout::Etcd {
                assert!(member.join("wal/0.wal").exists(), "the source is whole");
                continue;
            }
            resume(dir).unwrap();
            assert_eq!(Layout::of(dir).unwrap(), Layout::Nested);
            for file in ["identity", "etcd/snap/db", "etcd/wal/0.wal"] {
                assert!(member.join(NODE).join(file).exists(), "{file} after {done}");
            }
        }
    }
}
