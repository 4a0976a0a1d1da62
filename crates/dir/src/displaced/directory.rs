//! Moves the data of a member's former ID aside, and later deletes it if `quorate_node::displaced` allows that.
//!
//! Files are moved only after the cluster has granted the new ID. Until then they stay in place, since they may
//! be needed to recover from the loss of a majority.

use std::io::{self, ErrorKind};
use std::path::Path;

use quorate_base::Disk;
use quorate_base::disk::{OUTVOTED, replace_file};
use quorate_env::fs;
use quorate_node::displaced::{Content, Displaced, LogEnd, may_delete};
use quorate_node::history::{FILE, History, HistoryFile, Provenance};
use quorate_node::rejoin::{Data, View};

use super::state::{adopt_log, adopt_spare};
use crate::assess::{Assessment, list};
use crate::identity::Identity;
use crate::names::{
    BOOTS, IDENTITY, JOINING, KEPT, LATER, LOCK, REJOIN_CAUSE as CAUSE, REJOIN_KEEP as KEEP,
    REJOIN_PROOF as PROOF, REJOINING, REPLACED, Role,
};
use crate::operation::Operation;
use crate::{DirDisk, history};

/// Empties the directory for a new member of the cluster in `view`. With a `cause` this is a repair, which is recorded.
/// The former ID is no longer a member, so whatever a crash leaves behind is rejected, and is then moved again.
pub fn set_aside(
    dir: &Path,
    found: Assessment,
    cause: Option<String>,
    view: &View,
    owns: fn(&str) -> bool,
) -> io::Result<()> {
    let has_files = found.locked.is_some();
    let Some(cause) = cause.or(has_files.then(|| "its first start did not join the cluster".into())) else {
        return Ok(());
    };
    let (root, aside) = (DirDisk::open(dir)?, dir.join(REPLACED));
    // An outvoted state is kept whatever becomes of the rest.
    let is_moved =
        |name: &str| name != LOCK && !name.contains(OUTVOTED) && owns(name) && !fs::is_dir(&dir.join(name));
    let movable = || {
        let mut names = list(dir)?;
        names.retain(|name| has_files && is_moved(name));
        // The identity goes last, so that a start after a crash still finds the former ID, and has it rejected.
        names.sort_by_key(|name| (name == IDENTITY, name == BOOTS));
        Ok::<_, io::Error>(names)
    };
    let mut names = movable()?;

    // After a crash only a part of the files is left here, so the first attempt's decision stands.
    let resumes = Operation::Rejoin.marker_in(dir)?.is_some();
    let content = content(&root, &names, &found, view.cluster);
    let displaced = Displaced::Directory {
        content,
        own: &found.history,
        cluster: &view.history,
    };
    let is_ancestor = !resumes && may_delete(displaced);
    if fs::try_exists(&aside)? && !resumes {
        let has_log =
            |dir: &Path| Ok::<_, io::Error>(quorate_wal::is_written(&DirDisk::open(dir)?).unwrap_or(true));
        // The proof covers only the log. If the state that replaced this data is in doubt, this may be the right one.
        // An unreadable history may have recorded such a doubt.
        let is_in_doubt = found.is_mismatched || HistoryFile::load(&root).is_err();
        let is_disputed = is_in_doubt && holds_data(&list(&aside)?);
        if is_disputed || !is_disposable(&aside, view.cluster, &view.history)? {
            keep(&aside, dir)?;
        } else if is_ancestor && has_log(&aside)? && (content == Content::Nothing || !has_log(dir)?) {
            // The current log has no entries, so the earlier data stays until the member has caught up.
            names.drain(..).try_for_each(|name| root.remove(&name))?;
        } else if has_log(&aside)? && !has_caught_up(&root, content, &aside) {
            keep(&aside, dir)?;
        } else {
            adopt_log(&aside, dir)?;
            adopt_spare(&aside, dir)?;
            names = movable()?;
            remove_data(&aside)?;
            fs::remove_dir_all(&aside)?;
        }
    }
    let copy = DirDisk::open(&aside)?;
    Operation::Rejoin.begin(&copy, &[])?;
    if is_ancestor {
        let mut provenance = Provenance::default();
        provenance.history = view.history.clone();
        let proof = HistoryFile::new(view.cluster, 0, provenance).encode();
        replace_file(&copy, PROOF, "rejoin-proof.new", &proof)?;
    } else if !fs::try_exists(&aside.join(PROOF))? {
        copy.open(KEEP, true)?;
    }
    copy.sync_dir()?;
    for name in &names {
        if name == IDENTITY {
            fs::sync_dir(&aside).and_then(|()| root.sync_dir())?;
        }
        // A start between two attempts may have created a file again.
        let mut target = aside.join(name);
        while fs::try_exists(&target)? {
            target.as_mut_os_string().push(LATER);
        }
        fs::rename(&dir.join(name), &target)?;
    }
    let text = match found.owner {
        Some((_, former)) => format!("replaced ID {:x}: {cause}", former.0),
        None => cause,
    };
    replace_file(&copy, CAUSE, "rejoin-cause.new", text.as_bytes())?;
    Operation::Rejoin.finish(&copy)?;
    root.sync_dir()?;
    if !names.is_empty() {
        tracing::warn!(to = %aside.display(), "moved the old data aside");
    }
    Ok(())
}

/// Leaves the data of an earlier ID to the operator.
fn keep(aside: &Path, dir: &Path) -> io::Result<()> {
    let mut paths = (1..).map(|number| dir.join(format!("{KEPT}{number}")));
    let unused = paths.find(|path| !fs::exists(path));
    fs::rename(aside, &unused.expect("some number is free"))
}

/// Whether the current log is intact, and reaches what the cluster had when the earlier data was moved `aside`.
fn has_caught_up(root: &DirDisk, content: Content, aside: &Path) -> bool {
    let needed = read_proof(aside).and_then(|proof| proof.provenance.history.last());
    matches!((content, needed), (Content::EndsAt(last), Some(needed)) if last.index >= needed.index)
        && matches!(quorate_wal::inspect(root, &mut |_| ()), Ok(Ok(())))
}

fn read_proof(aside: &Path) -> Option<HistoryFile> {
    HistoryFile::decode(&fs::read(&aside.join(PROOF)).ok()?)
}

fn holds_data(names: &[String]) -> bool {
    let is_marker =
        |name: &str| [CAUSE, REJOINING, KEEP, PROOF].contains(&name.strip_suffix(".new").unwrap_or(name));
    let is_bookkeeping = |name: &String| Role::Bookkeeping.includes(name) || is_marker(name);
    !names.iter().all(is_bookkeeping)
}

/// What the files `names` contain, for a member of `cluster`.
fn content(disk: &DirDisk, names: &[String], found: &Assessment, cluster: u64) -> Content {
    if !holds_data(names) {
        return Content::Nothing;
    }
    let mut end = LogEnd::default();
    let inspected = quorate_wal::inspect(disk, &mut |located| end.visit(&located.item));
    let last = inspected.ok().and_then(|verdict| end.finish(&verdict));
    let has = |name: &str| names.iter().any(|it| it == name);
    // A log that looks unused may have been zeroed. But a start would then have found the state ahead of it.
    let was_started = found.data != Data::Empty && found.owner.is_some();
    let is_unused = !has(FILE) && (was_started || has(JOINING));
    match last {
        _ if found.is_mismatched => Content::Foreign,
        // A recovery has kept segments of this log.
        _ if names.iter().any(|name| Role::Kept.includes(name)) => Content::Foreign,
        Some(last) if last.index.0 == 0 && is_unused => Content::Nothing,
        _ if found.cluster != Some(cluster) => Content::Foreign,
        Some(last) if last.index.0 > 0 => Content::EndsAt(last),
        _ => Content::EndUnknown,
    }
}

/// Whether the data in `aside` may be deleted by a member of `cluster` that has this history.
fn is_disposable(aside: &Path, cluster: u64, now: &History) -> io::Result<bool> {
    let names = list(aside)?;
    if !holds_data(&names) {
        return Ok(true);
    }
    // Data that was once reported as kept belongs to the operator.
    let proof = read_proof(aside).filter(|_| !names.iter().any(|name| name == KEEP));
    Ok(proof.is_some_and(|proof| {
        may_delete(Displaced::Proven {
            proof: &proof,
            cluster,
            now,
        })
    }))
}

/// Deletes all but the markers, which must outlast the data so that the next attempt can finish after a crash.
fn remove_data(aside: &Path) -> io::Result<()> {
    let mut data = list(aside)?
        .into_iter()
        .filter(|name| name != CAUSE && name != PROOF);
    data.try_for_each(|name| fs::remove_file(&aside.join(name)))?;
    fs::sync_dir(aside)
}

/// Why the member in this data directory got a new ID, if [`discard`] has not been called since.
///
/// # Errors
/// If the directory cannot be read.
pub fn unfinished(dir: &Path) -> io::Result<Option<String>> {
    match fs::read(&dir.join(REPLACED).join(CAUSE)) {
        Ok(text) => Ok(Some(String::from_utf8_lossy(&text).into_owned())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Deletes the data of the member's former ID if the cluster provably has all of it. Call this when the member has
/// caught up and a comparison of the states has confirmed its state. Other data is kept, because
/// it may be the only copy of acknowledged writes. Returns whether the data was deleted.
///
/// # Errors
/// If the directory cannot be read or written.
pub fn discard(dir: &Path) -> io::Result<bool> {
    let aside = dir.join(REPLACED);
    if unfinished(dir)?.is_none() {
        return Ok(!fs::try_exists(&aside)?);
    }
    let root = DirDisk::open(dir)?;
    let identity = Identity::read(&root, dir).map_err(io::Error::other)?;
    let identity =
        identity.ok_or_else(|| io::Error::new(ErrorKind::NotFound, "no member has started here since"))?;
    let now = history::load(&root, dir, &identity);
    // An unreadable history could hide a fork.
    let is_unreadable = HistoryFile::load(&root).is_err() && holds_data(&list(&aside)?);
    if is_unreadable || !is_disposable(&aside, identity.cluster(), &now.history)? {
        let copy = DirDisk::open(&aside)?;
        copy.open(KEEP, true)?;
        copy.sync_dir()?;
        copy.remove(CAUSE)?;
        return copy.sync_dir().map(|()| false);
    }
    adopt_log(&aside, dir)?;
    adopt_spare(&aside, dir)?;
    remove_data(&aside)?;
    fs::remove_dir_all(&aside)?;
    fs::sync_dir(dir).map(|()| true)
}

#[cfg(test)]
mod tests {
    use crate::inspect::identity_in;
    use crate::lock::open_directory;

    use super::*;
    use quorate_testkit::TempDir;

    #[test]
    fn a_file_that_cannot_be_looked_up_is_not_taken_for_missing() {
        for name in [REJOINING, PROOF, "state"] {
            let dir = TempDir::new();
            let (dir, aside) = (dir.path(), dir.path().join(REPLACED));
            std::fs::create_dir(&aside).unwrap();
            std::fs::write(dir.join("state"), "data").unwrap();
            // A link to itself fails every lookup, as a failing disk does.
            std::os::unix::fs::symlink(name, aside.join(name)).unwrap();
            if name != REJOINING {
                std::fs::write(aside.join(REJOINING), "").unwrap();
            }
            let found = Assessment {
                locked: Some(open_directory(dir).unwrap()),
                ..Assessment::default()
            };
            assert!(
                set_aside(dir, found, None, &View::default(), |_| true).is_err(),
                "{name}"
            );
            assert!(aside.join(name).is_symlink(), "{name}");
            assert!(identity_in(&aside.join(name)).is_err());
        }
    }
}
