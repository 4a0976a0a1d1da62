//! Finds data directories of etcd. It keeps everything in `member`: its store in `snap`, and the log in `wal` unless a
//! flag moves that elsewhere.

use std::io;
use std::path::{Path, PathBuf};

use quorate_env::fs;

use crate::names::MEMBER;

fn has_store(member: &Path) -> bool {
    fs::is_file(&member.join("snap/db"))
}

/// The data directory of etcd at `dir`, or around it if `dir` is its `member` directory. The path is
/// absolute.
pub fn at(dir: &Path) -> io::Result<Option<PathBuf>> {
    let dir: PathBuf = std::path::absolute(dir)?.components().collect();
    if has_store(&dir.join(MEMBER)) {
        return Ok(Some(dir));
    }
    let around = dir.parent().filter(|_| dir.ends_with(MEMBER));
    Ok(has_store(&dir).then(|| around.unwrap_or(&dir).to_owned()))
}

/// The data directories of etcd in `dir`.
pub fn below(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for name in fs::list(dir)? {
        found.extend(at(&dir.join(name))?);
    }
    found.sort();
    Ok(found)
}

/// The names of some directories.
pub fn names(dirs: &[PathBuf]) -> String {
    let names: Vec<String> = dirs.iter().map(|dir| dir.display().to_string()).collect();
    names.join(", ")
}
