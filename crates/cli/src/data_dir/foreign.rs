//! Whether a new member may be created in a data directory. A server that starts among the files of another
//! program looks healthy but is empty. An operator who expects data there must get an error instead.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use quorate::files::{Role, is_segment};

use super::layout::{IDENTITY, Layout, MEMBER, NODE};
use super::{DataDirError, guard, pending};
use crate::client::Failure;
use crate::etcd_dir;
use crate::flags::{Program, Values};
use crate::settings::Settings;

/// Not an `ETCD_` variable, of which older images would warn.
const VOLUME_VARIABLE: &str = "QUORATE_REFUSE_ETCD_VOLUME";

/// Returns the directory for the node's files, if there is no `identity` to show it: the one with the remains of a member,
/// which the supervisor judges, or else a new one. Files that this server writes to (`--log-outputs`, or redirected standard
/// output and standard error) do not count.
pub fn node_dir(layout: Layout, values: &Values, settings: &Settings) -> Result<PathBuf, DataDirError> {
    let dir = &settings.data_dir;
    let unreadable = || DataDirError::io("read the data directory", dir);
    let etcds = |found: &Path| DataDirError::Etcd {
        dir: dir.clone(),
        how: etcd_dir::how_to_take_over(found, values, settings),
    };
    if let Some(found) = etcd_dir::at(dir).map_err(unreadable())? {
        return Err(etcds(&found));
    }
    if !settings.joins {
        check_parent(dir)?;
    }
    let mut found = entries(dir, layout)?;
    let real = |path: &Path| path.canonicalize().ok();
    let logs = values.get("log-outputs").split(',');
    let own = logs.chain(["/dev/stdout", "/dev/stderr"]);
    let own: Vec<_> = own.map(|path| real(Path::new(path.trim()))).collect();
    found.retain(|path| real(path).is_none() || !own.contains(&real(path)));
    let node_dir = layout.node_dir(dir, values.program)?;
    // Among another program's files, a name such as `peers` proves nothing.
    let is_shared = !values.rejoins()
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
    if found.is_empty() {
        return Ok(node_dir);
    }
    let as_etcd = values.program == Program::Etcd;
    let mut below = etcd_dir::below(dir).map_err(unreadable())?;
    if as_etcd {
        // A renamed `member` was set aside on purpose, and a member that joins starts no empty cluster.
        below.retain(|found| !settings.joins && found.join(MEMBER).is_dir());
    }
    match &below[..] {
        [] => {}
        [found] => return Err(etcds(found)),
        several => {
            let (dir, names) = (dir.clone(), etcd_dir::names(several));
            return Err(DataDirError::SeveralEtcds { dir, names });
        }
    }
    // Under etcd's name, a launcher may keep files at the top level, so only a log or a store counts there.
    if has_file(dir, |name| name == "store" || is_segment(name)) {
        return Ok(dir.clone());
    }
    if as_etcd {
        check_path(dir, &found, settings.joins)?;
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
    Err(DataDirError::Foreign {
        dir: dir.clone(),
        names: first_few(dir, &found),
    })
}

/// Whether the chart has asked for [`check_volume`]. It cannot use a flag, which older images would reject.
pub fn is_volume_checked() -> Result<bool, Failure> {
    match std::env::var_os(VOLUME_VARIABLE).unwrap_or_default().to_str() {
        Some("true") => Ok(true),
        Some("false" | "") => Ok(false),
        _ => Err(Failure::usage(format!("{VOLUME_VARIABLE} must be true or false"))),
    }
}

/// Refuses an empty cluster on a volume of Bitnami's etcd chart, whose claims have the same names as our chart's.
/// That chart uses the directory `data` of a volume, and ours uses one beside it.
pub fn check_volume(dir: &Path) -> Result<(), DataDirError> {
    let theirs = dir.with_file_name("data");
    // etcd's directories are private, and its pods may have run as another user.
    match theirs.join("member/snap/db").metadata() {
        Ok(_) => Err(DataDirError::BesideEtcd(theirs)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(()),
        Err(error) => Err(DataDirError::io("look for etcd's data in", &theirs)(error)),
    }
}

/// Whether `dir` has no `identity`, but a file which shows that a member has run there.
pub fn has_remains(dir: &Path) -> bool {
    !dir.join(IDENTITY).exists()
        && has_file(dir, |name| {
            Role::Server.includes(name) && Role::Evidence.includes(name)
        })
}

/// [`entries`] reports a directory that cannot be read.
fn has_file(dir: &Path, is_wanted: impl Fn(&str) -> bool) -> bool {
    let mut entries = dir.read_dir().into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_str().is_some_and(&is_wanted) && entry.path().is_file())
}

/// Refuses a new member inside the data directory of another. A restore to the mount point of a volume leads to
/// that, if the server uses a directory in the volume.
fn check_parent(dir: &Path) -> Result<(), DataDirError> {
    let parent = match dir.file_name().and(dir.parent()) {
        None => return Ok(()),
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
    };
    // The parent need not be readable, and may have unrelated files.
    let has_member = |node_dir: PathBuf| {
        [IDENTITY, "boots"]
            .iter()
            .all(|file| node_dir.join(file).exists())
    };
    if has_member(parent.to_owned()) || has_member(parent.join(MEMBER).join(NODE)) {
        return Err(DataDirError::WrongLevel {
            dir: dir.to_owned(),
            data: parent.to_owned(),
            meant: parent.to_owned(),
        });
    }
    if quorate::is_unfinished(parent) {
        return Err(DataDirError::Unfinished(parent.to_owned()));
    }
    if let Ok(Some(evidence)) = pending::marker(parent) {
        let dir = parent.to_owned();
        return Err(DataDirError::Pending { dir, evidence });
    }
    Ok(())
}

/// Refuses a path that is one level off: `dir` has the data directory of a member in it, or is its `member`.
/// A renamed `member` in `dir` was set aside on purpose, and a member that `joins` starts no empty cluster.
fn check_path(dir: &Path, entries: &[PathBuf], joins: bool) -> Result<(), DataDirError> {
    let wrong = |data: &Path, meant: PathBuf| DataDirError::WrongLevel {
        dir: dir.to_owned(),
        data: data.to_owned(),
        meant,
    };
    let has_data = |path: &&PathBuf| match Layout::of(path) {
        // A launcher's directory need not be readable.
        Ok(Layout::Empty | Layout::Etcd) | Err(DataDirError::Io { .. }) => false,
        Ok(_) | Err(_) => true,
    };
    let beside = entries.iter().filter(|path| path.parent() == Some(dir));
    for data in beside.filter(has_data) {
        if data.ends_with(NODE) {
            let real = dir.canonicalize().map_err(DataDirError::io("read", dir))?;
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
pub fn entries(dir: &Path, layout: Layout) -> Result<Vec<PathBuf>, DataDirError> {
    let list = |dir: &Path| quorate::foreign(dir).map_err(DataDirError::io("read the data directory", dir));
    let mut found = list(dir)?;
    let member = dir.join(MEMBER);
    if layout != Layout::Empty {
        return Ok(found);
    }
    for inner in [member.clone(), member.join(NODE)] {
        if found.contains(&inner) && inner.is_dir() && !inner.join(IDENTITY).exists() {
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
    fn only_the_first_names_are_listed() {
        let dir = Path::new("data");
        let paths = ["a", "b", "c", "d", "e"].map(|name| dir.join(name));
        assert_eq!(
            (first_few(dir, &paths[..3]), first_few(dir, &paths)),
            ("a, b, c".into(), "a, b, c and 2 more".into())
        );
    }
}
