//! Marks a data directory from the moment that a restore, import or migration is asked to fill it.
//!
//! The library marks a directory only while it writes there. A command that fails or is killed earlier, for
//! example during a download, would leave an empty directory, and the next server would bootstrap an empty
//! cluster in it. So the marker is created first, and is removed only once the directory has a member's data.

use std::fs;
use std::path::{Path, PathBuf};

use quorate::pending::MARKER;

use super::layout::{Layout, exists};
use super::{DataDirError, default, foreign};
use crate::scratch;

/// Marks `dir` unless it has a member's data, or is unlikely to be meant as a data directory.
pub fn mark(dir: &Path) -> Result<(), DataDirError> {
    if Layout::of(dir)? != Layout::Empty {
        return Ok(());
    }
    let entries = foreign::entries(dir, Layout::Empty)?;
    let has_member_below = entries.iter().any(|path| default::is_default_with_data(path));
    let home = std::env::home_dir();
    if !entries.is_empty() && (has_member_below || is_shared(dir, &entries, home.as_deref())) {
        return Ok(());
    }
    quorate::pending::mark(dir, entries.is_empty()).map_err(DataDirError::io("write to", dir))
}

/// Whether `dir` is the root, the temporary directory or a person's home. A marker would block new members in
/// all its subdirectories. The home of a service may be its data directory, but has no hidden files.
fn is_shared(dir: &Path, entries: &[PathBuf], home: Option<&Path>) -> bool {
    let is_hidden = |path: &PathBuf| {
        path.file_name()
            .is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
    };
    let (temp, home) = (
        std::env::temp_dir(),
        home.filter(|_| entries.iter().any(is_hidden)),
    );
    let mut shared = [Path::new("/"), Path::new("/tmp"), &temp].into_iter().chain(home);
    dir.canonicalize()
        .is_ok_and(|dir| shared.any(|shared| shared.canonicalize().is_ok_and(|shared| shared == dir)))
}

/// Call this when `dir` has a member's data.
pub fn unmark(dir: &Path) {
    // The marker has no effect beside that data, and the next server tries again.
    let _ = fs::remove_file(dir.join(MARKER));
}

/// The marker, if `dir` has it.
pub fn marker(dir: &Path) -> Result<Option<PathBuf>, DataDirError> {
    let path = dir.join(MARKER);
    Ok(exists(&path)?.then_some(path))
}

/// The marker, or the scratch directory of a restore that an earlier release began.
pub fn evidence(dir: &Path) -> Result<Option<PathBuf>, DataDirError> {
    if let Some(marker) = marker(dir)? {
        return Ok(Some(marker));
    }
    let leftovers = scratch::leftovers(dir).map_err(DataDirError::io("read the data directory", dir))?;
    Ok(leftovers.into_iter().next())
}

#[cfg(test)]
mod tests {
    use quorate_testkit::TempDir;

    use super::*;

    #[test]
    fn a_directory_is_marked_unless_a_member_uses_it() {
        for (files, expected) in [
            ("backup.db", true),
            ("member.bak/quorate/identity config", true),
            ("quorate.data.bak/identity quorate.data.bak/boots", true),
            ("quorate.data/identity quorate.data/boots", false),
            ("n1.etcd/member/quorate/identity", false),
            ("identity", false),
        ] {
            let dir = TempDir::new();
            for file in files.split(' ').map(|file| dir.path().join(file)) {
                fs::create_dir_all(file.parent().unwrap()).unwrap();
                fs::write(file, "").unwrap();
            }
            mark(dir.path()).unwrap();
            assert_eq!(marker(dir.path()).unwrap().is_some(), expected, "{files}");
        }
    }

    #[test]
    fn the_root_and_a_persons_home_are_not_data_directories() {
        let dir = TempDir::new();
        let home = dir.path();
        assert!(is_shared(Path::new("/"), &[], None));
        assert!(is_shared(home, &[home.join(".profile")], Some(home)));
        assert!(!is_shared(home, &[home.join("backup.db")], Some(home)));
        assert!(!is_shared(home, &[home.join(".profile")], None));
    }
}
