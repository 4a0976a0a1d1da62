//! Whether a new member may be created in a data directory. A server that starts among the files of another
//! program looks healthy but is empty. An operator who expects data there must get an error instead.

use std::path::{Path, PathBuf};

use quorate_env::fs;

use super::{Layout, Program, etcd, guard};
use crate::DirError;
use crate::foreign::foreign;
use crate::names::{BOOTS, IDENTITY, MEMBER, NODE, Role, STORE, is_segment};
use crate::operation::{Operation, is_absent, reservation};
use crate::server::Flags;

/// Returns the directory for the node's files, if there is no `identity` to show it: the one with the remains of a member,
/// which the supervisor judges, or else a new one.
pub(crate) fn node_dir(dir: &Path, layout: Layout, flags: &Flags) -> Result<PathBuf, DirError> {
    let unreadable = || DirError::io("read the data directory", dir);
    let etcds = |found: &Path| DirError::Etcd {
        dir: dir.to_owned(),
        found: found.to_owned(),
    };
    if let Some(found) = etcd::at(dir).map_err(unreadable())? {
        return Err(etcds(&found));
    }
    if !flags.joins {
        check_parent(dir)?;
    }
    let mut found = entries(dir, layout)?;
    let id = |path: &PathBuf| fs::metadata(path).ok().map(|file| file.id);
    let own = Vec::from_iter(flags.outputs.iter().filter_map(id));
    found.retain(|path| id(path).is_none_or(|id| !own.contains(&id)));
    let node_dir = layout.node_dir(dir, flags.program)?;
    // Among another program's files, a name such as `peers` proves nothing.
    let is_shared = !flags.rejoins
        && found.iter().any(|path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            !Role::Server.includes(&name) && !Role::Evidence.includes(&name) && !guard::is_guard(path)
        });
    if let Some(remains) = [&node_dir, &dir.join(MEMBER).join(NODE)]
        .into_iter()
        .find(|it| has_remains(it) && !(is_shared && *it == dir))
    {
        return Ok(remains.clone());
    }
    // A member whose directory is emptied takes a moment to notice, and may write its records again until then.
    let is_record = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        Role::OutlivesId.includes(name.trim_end_matches(".new")) && fs::is_file(path)
    };
    if found.iter().all(is_record) {
        return Ok(node_dir);
    }
    let as_etcd = flags.program == Program::Etcd;
    let mut below = etcd::below(dir).map_err(unreadable())?;
    if as_etcd {
        // A renamed `member` was set aside on purpose, and a member that joins starts no empty cluster.
        below.retain(|found| !flags.joins && fs::is_dir(&found.join(MEMBER)));
    }
    match &below[..] {
        [] => {}
        [found] => return Err(etcds(found)),
        several => {
            let (dir, names) = (dir.to_owned(), etcd::names(several));
            return Err(DirError::SeveralEtcds { dir, names });
        }
    }
    // Under etcd's name, a launcher may keep files at the top level, so only a log or a store counts there.
    if has_file(dir, |name| name == STORE || is_segment(name)) {
        return Ok(dir.to_owned());
    }
    if as_etcd {
        check_path(dir, &found, flags.joins)?;
        // As in etcd, only `member` belongs to the server. Launchers keep their own files beside it.
        let (inside, beside): (Vec<_>, Vec<_>) = found
            .into_iter()
            .partition(|path| path.starts_with(dir.join(MEMBER)));
        if inside.is_empty() {
            tracing::warn!(
                files = first_few(dir, &beside),
                "the data directory contains other files but no member data; starting as a new member"
            );
            return Ok(node_dir);
        }
        found = inside;
    }
    Err(DirError::Foreign {
        dir: dir.to_owned(),
        names: first_few(dir, &found),
    })
}

/// Refuses an empty cluster on a volume of Bitnami's etcd chart, whose claims have the same names as our chart's.
/// That chart uses the directory `data` of a volume, and ours uses one beside it.
pub(crate) fn check_volume(dir: &Path) -> Result<(), DirError> {
    let theirs = dir.with_file_name("data");
    // etcd's directories are private, and its pods may have run as another user.
    match fs::metadata(&theirs.join("member/snap/db")) {
        Ok(_) => Err(DirError::BesideEtcd(theirs)),
        Err(error) if is_absent(&error) => Ok(()),
        Err(error) => Err(DirError::io("look for etcd's data in", &theirs)(error)),
    }
}

/// Whether `dir` has no `identity`, but a file which shows that a member has run there.
pub fn has_remains(dir: &Path) -> bool {
    !fs::exists(&dir.join(IDENTITY))
        && has_file(dir, |name| {
            Role::Server.includes(name) && Role::Evidence.includes(name)
        })
}

/// [`entries`] reports a directory that cannot be read.
fn has_file(dir: &Path, is_wanted: impl Fn(&str) -> bool) -> bool {
    let mut names = fs::list(dir).into_iter().flatten();
    names.any(|name| name.to_str().is_some_and(&is_wanted) && fs::is_file(&dir.join(name)))
}

/// Refuses a new member inside the data directory of another. A restore to the mount point of a volume leads to
/// that, if the server uses a directory in the volume.
fn check_parent(dir: &Path) -> Result<(), DirError> {
    let parent = match dir.file_name().and(dir.parent()) {
        None => return Ok(()),
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
    };
    // The parent need not be readable, and may have unrelated files.
    let has_member = |node_dir: PathBuf| {
        [IDENTITY, BOOTS]
            .iter()
            .all(|file| fs::exists(&node_dir.join(file)))
    };
    if has_member(parent.to_owned()) || has_member(parent.join(MEMBER).join(NODE)) {
        return Err(DirError::WrongLevel {
            dir: dir.to_owned(),
            data: parent.to_owned(),
            meant: parent.to_owned(),
        });
    }
    if Operation::Restore.is_unfinished(parent) {
        return Err(DirError::Unfinished(parent.to_owned()));
    }
    if let Ok(Some(evidence)) = reservation::marker(parent) {
        let dir = parent.to_owned();
        return Err(DirError::Pending { dir, evidence });
    }
    Ok(())
}

/// Refuses a path that is one level off: `dir` has the data directory of a member in it, or is its `member`.
/// A renamed `member` in `dir` was set aside on purpose, and a member that `joins` starts no empty cluster.
fn check_path(dir: &Path, entries: &[PathBuf], joins: bool) -> Result<(), DirError> {
    let wrong = |data: &Path, meant: PathBuf| DirError::WrongLevel {
        dir: dir.to_owned(),
        data: data.to_owned(),
        meant,
    };
    let has_data = |path: &&PathBuf| match Layout::of(path) {
        // A launcher's directory need not be readable.
        Ok(Layout::Empty | Layout::Etcd) | Err(DirError::Io { .. }) => false,
        Ok(_) | Err(_) => true,
    };
    let beside = entries.iter().filter(|path| path.parent() == Some(dir));
    for data in beside.filter(has_data) {
        if data.ends_with(NODE) {
            let real = fs::canonicalize(dir).map_err(DirError::io("read", dir))?;
            if let Some(parent) = real.parent().filter(|_| real.ends_with(MEMBER)) {
                return Err(wrong(data, parent.to_owned()));
            }
        }
        if !joins {
            return Err(wrong(data, data.clone()));
        }
    }
    Ok(())
}

/// The entries of `dir` that are neither the system's nor left by a node that never wrote its identity. For
/// `member`, these are the entries in it.
pub(crate) fn entries(dir: &Path, layout: Layout) -> Result<Vec<PathBuf>, DirError> {
    let list = |dir: &Path| foreign(dir).map_err(DirError::io("read the data directory", dir));
    let mut found = list(dir)?;
    let member = dir.join(MEMBER);
    if layout != Layout::Empty {
        return Ok(found);
    }
    for inner in [member.clone(), member.join(NODE)] {
        if found.contains(&inner) && fs::is_dir(&inner) && !fs::exists(&inner.join(IDENTITY)) {
            found.retain(|path| *path != inner);
            found.extend(list(&inner)?);
        }
    }
    Ok(found)
}

/// The first few paths relative to `dir`, and how many more there are.
fn first_few(dir: &Path, paths: &[PathBuf]) -> String {
    const SHOWN: usize = 3;
    let name = |path: &PathBuf| path.strip_prefix(dir).unwrap_or(path).display().to_string();
    let shown: Vec<String> = paths.iter().take(SHOWN).map(name).collect();
    match paths.len().saturating_sub(SHOWN) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_records_that_outlive_an_id_count_as_unrelated_only_beside_other_files() {
        let parent = quorate_testkit::TempDir::new();
        let dir = parent.path().join("data");
        std::fs::create_dir(&dir).unwrap();
        let with = |name| {
            std::fs::write(dir.join(name), "").unwrap();
            node_dir(&dir, Layout::Empty, &Flags::default())
        };
        for name in ["events", "repair-history.new"] {
            assert_eq!(with(name).unwrap(), dir);
        }
        assert!(matches!(with("notes"), Err(DirError::Foreign { .. })));
    }

    #[test]
    fn only_the_first_names_are_listed() {
        let dir = Path::new("data");
        let paths = ["a", "b", "c", "d", "e"].map(|name| dir.join(name));
        assert_eq!(
            (first_few(dir, &paths[..3]), first_few(dir, &paths)),
            ("a, b, c".into(), "a, b, c and 2 more".into())
        );
    }
}
