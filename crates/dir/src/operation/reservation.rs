//! Marks a data directory from the moment that a restore, import or migration is asked to fill it.
//!
//! A restore marks a directory only while it writes there. A command that fails or is killed earlier, for
//! example during a download, would leave an empty directory, and the next server would bootstrap an empty
//! cluster in it. So the marker is created first, and is removed only once the directory has a member's data.
//! It is one byte long if the directory was empty when it was reserved, and is empty otherwise.

use std::io;
use std::path::{Path, PathBuf};

use quorate_base::Disk;
use quorate_env::fs;

use super::Operation;
use super::restore::is_restore_file;
use crate::layout::{Layout, Program, default, new_member};
use crate::names::{RESERVED, SCRATCH};
use crate::{DirDisk, DirError};

/// Marks `dir` unless it has a member's data, or is unlikely to be meant as a data directory.
pub fn mark(dir: &Path) -> Result<(), DirError> {
    if Layout::of(dir)? != Layout::Empty {
        return Ok(());
    }
    let entries = new_member::entries(dir, Layout::Empty)?;
    let has_member_below = entries.iter().any(|path| default::is_default_with_data(path));
    let home = std::env::home_dir();
    if !entries.is_empty() && (has_member_below || is_shared(dir, &entries, home.as_deref())) {
        return Ok(());
    }
    let mark = || {
        let disk = DirDisk::open(dir)?;
        Operation::Reservation.begin(&disk, &[])?;
        if entries.is_empty() {
            // Unlike a write, this needs no space.
            let marker = disk.open(RESERVED, false)?;
            marker.set_len(1).and_then(|()| marker.sync())?;
        }
        Ok(())
    };
    mark().map_err(DirError::io("write to", dir))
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
    fs::canonicalize(dir)
        .is_ok_and(|dir| shared.any(|shared| fs::canonicalize(shared).is_ok_and(|it| it == dir)))
}

/// Call this when `dir` has a member's data.
pub fn unmark(dir: &Path) {
    // The marker has no effect beside that data, and the next server tries again.
    if Operation::Reservation.is_unfinished(dir) {
        let _ = DirDisk::open(dir).and_then(|disk| Operation::Reservation.finish(&disk));
    }
}

/// The marker, if `dir` has it.
pub fn marker(dir: &Path) -> Result<Option<PathBuf>, DirError> {
    Operation::Reservation
        .marker_in(dir)
        .map_err(DirError::io("read", dir))
}

/// The marker, or the scratch directory of a restore that an earlier release began.
pub fn evidence(dir: &Path) -> Result<Option<PathBuf>, DirError> {
    if let Some(marker) = marker(dir)? {
        return Ok(Some(marker));
    }
    let leftovers = leftovers(dir).map_err(DirError::io("read the data directory", dir))?;
    Ok(leftovers.into_iter().next())
}

/// The scratch directories in `parent`.
pub fn leftovers(parent: &Path) -> io::Result<Vec<PathBuf>> {
    let is_scratch = |name: &str| {
        let numbers = name.strip_prefix(SCRATCH);
        numbers.is_some_and(|numbers| numbers.split('-').all(|number| number.parse::<u128>().is_ok()))
    };
    let mut names = match fs::list(parent) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        names => names?,
    };
    names.retain(|name| name.to_str().is_some_and(is_scratch));
    Ok(names.into_iter().map(|name| parent.join(name)).collect())
}

/// Whether a restore may proceed beside these `entries` of `dir`: there are none, or they are files that were
/// added after the directory was reserved, and the restore does not need their names.
pub fn accepts(dir: &Path, entries: &[PathBuf]) -> bool {
    let was_empty = fs::metadata(&dir.join(RESERVED)).is_ok_and(|marker| marker.len > 0);
    entries.iter().all(|path| {
        let name = path.file_name().and_then(|name| name.to_str());
        was_empty && path.parent() == Some(dir) && fs::is_file(path) && !name.is_some_and(is_restore_file)
    })
}

/// Checks that a restore may write to the directory: it is empty, or an earlier restore did not end.
pub fn check_restore(dir: &Path) -> Result<(), DirError> {
    let layout = Layout::of(dir)?;
    match layout {
        Layout::Flat | Layout::Nested
            if Operation::Restore.is_unfinished(&layout.node_dir(dir, Program::Quorate)?) =>
        {
            Ok(())
        }
        Layout::Empty if accepts(dir, &new_member::entries(dir, layout)?) => Ok(()),
        Layout::Empty | Layout::Etcd => {
            let dir = dir.to_owned();
            Err(match marker(&dir)? {
                Some(marker) => DirError::NotEmptyAndMarked { dir, marker },
                None => DirError::NotEmpty(dir),
            })
        }
        _ => Err(DirError::Occupied(dir.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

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
