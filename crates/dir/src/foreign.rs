//! Finds other programs' files in a directory where no node has run yet. An operator may mistype the path, or
//! expect that Quorate reads another program's data. A node that was founded there would look healthy, would
//! be empty, and would mix its files with the others.

use std::io;
use std::path::{Path, PathBuf};

use quorate_env::fs;

use crate::StartError;
use crate::names::{FORMER_CLUSTER, IDENTITY, KEPT, REPLACED, Role, SCRATCH};

/// Directories that file systems and file servers create by themselves.
const SYSTEMS: [&str; 4] = ["lost+found", ".snapshot", ".snapshots", ".zfs"];

/// The entries of `dir` that belong neither to a node nor to the system, sorted. Empty if a node was started
/// there before, or if `dir` does not exist. Empty directories do not count: they may be mount points.
/// Nor do scratch directories, whose names begin with `.quorate-restore-`.
///
/// A program whose nodes need a directory of their own should refuse to start if there are any entries.
/// `start` refuses only if there are non-empty directories among them: an application may
/// have put files there for its state machine.
///
/// # Errors
/// If the directory cannot be read.
pub fn foreign(dir: &Path) -> io::Result<Vec<PathBuf>> {
    if [IDENTITY, REPLACED, FORMER_CLUSTER, &format!("{KEPT}1")]
        .iter()
        .any(|name| fs::exists(&dir.join(name)))
    {
        return Ok(Vec::new());
    }
    let mut found = Vec::new();
    match fs::list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        names => {
            for name in names? {
                let unfinished = Role::Early.includes(&name.to_string_lossy());
                let scratch = name.as_encoded_bytes().starts_with(SCRATCH.as_bytes());
                let path = dir.join(name);
                if !unfinished && !scratch && !is_ignored(&path)? {
                    found.push(path);
                }
            }
        }
    }

    Ok(found)
}

/// Whether the entry belongs to the system, or is a directory without anything in it.
fn is_ignored(path: &Path) -> io::Result<bool> {
    let name = path.file_name().unwrap_or_default();
    // Kubernetes uses such names in projected volumes.
    let projected = name.as_encoded_bytes().starts_with(b"..");
    if projected || SYSTEMS.iter().any(|system| name == *system) {
        return Ok(true);
    }

    match fs::symlink_metadata(path) {
        Ok(entry) if entry.is_dir => {}
        Err(error)
            if !matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied
            ) =>
        {
            return Err(error);
        }
        _ => return Ok(false),
    }
    let entries = match fs::list(path) {
        // A directory that may not be read counts as used.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(false),
        entries => entries?,
    };
    for inner in entries {
        if !is_ignored(&path.join(inner))? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Refuses a data directory with other, non-empty directories in it. A node and its state machine only have
/// plain files there.
pub fn refuse(dir: &Path) -> Result<(), StartError> {
    let look = format!("list the data directory {}", dir.display());
    let found = foreign(dir).map_err(StartError::io(look))?;
    let is_dir = |path: &&PathBuf| fs::symlink_metadata(path).is_ok_and(|of| of.is_dir);
    match found.iter().find(is_dir) {
        None => Ok(()),
        Some(theirs) => Err(StartError::Config(format!(
            "the data directory {} contains unrelated files ({}): a node needs a directory of its own",
            dir.display(),
            theirs.display()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_testkit::TempDir;

    use super::*;

    /// Creates these entries. A name with a slash at its end is a directory.
    fn directory(entries: &[&str]) -> TempDir {
        let dir = TempDir::new();
        for entry in entries {
            let path = dir.path().join(entry);
            match entry.ends_with('/') {
                true => fs::create_dir_all(path).unwrap(),
                false => {
                    fs::create_dir_all(path.parent().unwrap()).unwrap();
                    fs::write(path, "").unwrap();
                }
            }
        }
        dir
    }

    #[test]
    fn a_host_that_has_crashed_before_writing_its_identity_has_no_foreign_files() {
        let dir = directory(&["LOCK", "quorate-groups"]);
        assert_eq!(foreign(dir.path()).unwrap(), [""; 0].map(PathBuf::from));
    }

    #[test]
    fn files_of_other_programs_are_found() {
        for (entries, found) in [
            (&["member/snap/db", "member/wal/0-0.wal"][..], &["member"][..]),
            (&["PG_VERSION", "base/1/112", "pg_wal/"], &["PG_VERSION", "base"]),
            (&[".bashrc", ".ssh/id_ed25519", "letters/"], &[".bashrc", ".ssh"]),
            (
                &["lost+found/", "backup/lost+found/", "backup/monday"],
                &["backup"],
            ),
            (&["LOCK", "wal-0000000000000001"], &["wal-0000000000000001"]),
        ] {
            let dir = directory(entries);
            let expected: Vec<PathBuf> = found.iter().map(|name| dir.path().join(name)).collect();
            assert_eq!(foreign(dir.path()).unwrap(), expected);
        }
    }

    #[test]
    fn files_of_the_system_and_empty_directories_are_ignored() {
        for entries in [
            &[][..],
            &["lost+found/#12", ".snapshot/hourly.0/file"],
            &["..data/x", "..2026_01_01/x", "mounted/later/"],
            &["LOCK", "boots.new", "boots", "identity.new"],
            &[".quorate-restore-1/snapshot.db"],
        ] {
            let dir = directory(entries);
            assert_eq!(foreign(dir.path()).unwrap(), [] as [PathBuf; 0], "{entries:?}");
        }
        assert!(foreign(Path::new("/no/such/directory")).unwrap().is_empty());
    }

    #[test]
    fn nothing_is_foreign_in_the_directory_of_a_node() {
        let dir = directory(&["identity", "notes/monday"]);
        assert!(foreign(dir.path()).unwrap().is_empty());
    }

    #[test]
    fn a_new_node_refuses_directories_but_accepts_files_for_its_state_machine() {
        let theirs = directory(&["member/snap/db", "words"]);
        let error = crate::lock::open_directory(theirs.path())
            .unwrap_err()
            .to_string();
        let member = theirs.path().join("member").display().to_string();
        assert!(error.contains(&member) && error.contains("of its own"), "{error}");
        assert!(!theirs.path().join("LOCK").exists(), "nothing was left there");

        let ours = directory(&["words", "counter"]);
        crate::lock::open_directory(ours.path()).unwrap();
    }
}
