//! What a data directory holds before a start, and the copy of the data that a new ID has replaced.
//!
//! Files are moved only after the cluster has granted the new ID. Until then they stay in place, since they may
//! be needed to recover from the loss of a majority.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use quorate_base::disk::replace_file;
use quorate_base::{Disk, LogId, NodeId};
use quorate_node::known_peers::KnownPeersError;
use quorate_node::rejoin::{Data, View};

use crate::config::Config;
use crate::data_dir::identity::Identity;
use crate::data_dir::kind::Kind;
use crate::data_dir::{is_segment, refused};
use crate::error::StartError;
use crate::found::check_complete;
use crate::host::disk::DirDisk;
use crate::opened::{open_log, unusable};
use crate::recover::{RecoverError, check_finished};
use crate::start::{Directory, open_directory};

/// The subdirectory of the data directory that has the data of the member's former ID.
pub const REPLACED: &str = "quorate-replaced";

/// What [`REPLACED`] is renamed to if it has data of a former cluster when a later repair needs it.
pub(crate) const FORMER_CLUSTER: &str = "quorate-former-cluster";

/// In [`REPLACED`]: why the ID was replaced. It exists from when all files are moved until [`discard`].
const CAUSE: &str = "rejoin-cause";
/// In [`REPLACED`]: it exists while files are being moved there.
const MOVING: &str = "rejoin-moving";
/// In [`REPLACED`]: the data belongs to another cluster, and may have writes that the member's new one lacks.
const KEEP: &str = "rejoin-keep";

/// The state of a data directory.
#[derive(Default)]
pub(super) struct Found {
    pub data: Data,
    /// Why the data is unusable.
    pub cause: Option<String>,
    /// The cluster and the member in its identity.
    pub owner: Option<(u64, NodeId)>,
    /// The addresses in its identity.
    pub members: BTreeMap<NodeId, Vec<String>>,
    pub last: LogId,
    /// Held until the start, unless the directory has no member's files.
    locked: Option<Directory>,
}

/// Whether a start may have failed because the data is corrupt, incomplete or rejected. [`inspect`] fails for the
/// other reasons of [`StartError::Boot`].
pub(super) fn is_loss(error: &StartError) -> bool {
    match error {
        StartError::Identity { file, .. } => {
            !File::open(file).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
        }
        StartError::Refused { .. } | StartError::Boot { .. } => true,
        StartError::Roster { source, .. } => matches!(source, KnownPeersError::Damaged(_)),
        _ => error.is_corruption(),
    }
}

/// What a stopped member would tell of itself, and whether it may start.
pub(super) fn read_log(dir: &Path) -> Result<(View, bool), RecoverError> {
    let (disk, _lock) = open_directory(dir)?;
    let identity = Identity::read(&*disk, dir)?;
    let mut identity = identity.filter(Identity::founded).ok_or(RecoverError::Nothing)?;
    let survey = open_log(&mut identity, &disk, dir)?
        .1
        .survey()
        .map_err(unusable(dir))?;
    if survey.config.voters.is_empty() {
        return Err(RecoverError::Nothing);
    }
    let mut view = View::default();
    (view.cluster, view.member) = (identity.cluster(), identity.member());
    (view.config, view.last) = (survey.config, survey.last);
    Ok((view, refused::check(&*disk, dir, identity.incarnation()).is_ok()))
}

/// Looks at a directory. `loss` says why its data is unusable, if a start or a run has shown that.
/// `has_forgotten` says that the next start might not notice. The end of the log is read if the data is unusable, or
/// belongs to the cluster whose recovery is `awaited`.
pub(super) fn inspect(
    config: &Config,
    loss: Option<String>,
    has_forgotten: bool,
    awaited: Option<u64>,
) -> Result<Found, StartError> {
    let dir = &config.data_dir;
    let unreadable = || StartError::io(format!("read the data directory {}", dir.display()));
    let names = match list(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        names => names.map_err(unreadable())?,
    };
    let is_state = |name: &String| {
        matches!(
            &name[..],
            "identity" | "peers" | "store" | "checkpoint" | REPLACED | FORMER_CLUSTER
        ) || is_segment(name)
    };
    let mut found = Found {
        cause: loss,
        ..Found::default()
    };
    if crate::found::is_unfinished(dir) || names.iter().any(is_state) {
        let (disk, lock) = open_directory(dir)?;
        // The operator must complete these.
        check_complete(&*disk, dir)?;
        check_finished(&*disk, dir)?;
        crate::salvage::check_finished(&*disk, dir)?;
        Kind::OneGroup.claim(&*disk, dir, false)?;
        match Identity::read(&*disk, dir) {
            Ok(Some(identity)) => {
                // A file may have been deleted under the running node. A later process must not start either.
                if let Some(why) = found.cause.as_ref().filter(|_| has_forgotten)
                    && let Err(error) = refused::note(&*disk, identity.incarnation(), why)
                {
                    tracing::error!(%error, "cannot record that this data directory was rejected");
                }
                let is_awaited = awaited == Some(identity.cluster());
                found.examine(identity, &disk, dir, config.features, is_awaited)?;
            }
            Ok(None) => {
                let missing = || format!("{} has no identity file", dir.display());
                found.cause.get_or_insert_with(missing);
            }
            Err(error) if is_loss(&error) => drop(found.cause.get_or_insert(error.to_string())),
            Err(error) => return Err(error),
        }
        found.locked = Some((disk, lock));
    }
    if found.cause.is_some() {
        found.data = Data::Unusable;
    }
    Ok(found)
}

impl Found {
    fn examine(
        &mut self,
        mut identity: Identity,
        disk: &Arc<dyn Disk>,
        dir: &Path,
        features: u32,
        is_awaited: bool,
    ) -> Result<(), StartError> {
        self.owner = Some((identity.cluster(), identity.member()));
        self.members = identity.members();
        let is_written = quorate_wal::is_written(&**disk).unwrap_or(true);
        let has_log = list(dir).is_ok_and(|names| names.iter().any(|name| is_segment(name)));
        let is_refused = refused::check(&**disk, dir, identity.incarnation()).is_err();
        // The start reports a rejection, and a log that is missing or unreadable.
        if identity.joins() || is_written || is_refused || (identity.founded() && !has_log) {
            self.data = Data::Intact;
        }
        if (self.cause.is_some() || is_awaited)
            && identity.founded()
            && let Ok((wal, log)) = open_log(&mut identity, disk, dir)
            && let Ok(survey) = log.survey()
        {
            // Nothing is lost if the log is only not meant for this program.
            if let Some(why) = self.cause.clone()
                && (survey.config.level > features || wal.groups().next().is_some())
            {
                let dir = dir.to_owned();
                return Err(StartError::Boot { dir, why });
            }
            self.last = survey.last;
        }
        Ok(())
    }
}

fn list(dir: &Path) -> io::Result<Vec<String>> {
    let names = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    names.collect()
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn remove_all(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Empties the directory for a new member of `cluster`. With a `cause` this is a repair, which is recorded. The
/// former ID is no longer a member, so whatever a crash leaves behind is rejected, and is then moved again.
pub(super) fn set_aside(
    dir: &Path,
    found: Found,
    cause: Option<String>,
    cluster: u64,
    owns: fn(&str) -> bool,
) -> io::Result<()> {
    let has_files = found.locked.is_some();
    let Some(cause) = cause.or(has_files.then(|| "its first start did not join the cluster".into())) else {
        return Ok(());
    };
    let (root, aside) = (DirDisk::open(dir)?, dir.join(REPLACED));
    let mut names = list(dir)?;
    names.retain(|name| has_files && name != "LOCK" && owns(name) && !dir.join(name).is_dir());
    // Without its identity, earlier releases would take the directory for another program's.
    names.sort_by_key(|name| (name == "identity", name == "boots"));
    if aside.exists() && !aside.join(MOVING).exists() {
        let has_log =
            |dir: &Path| Ok::<_, io::Error>(quorate_wal::is_written(&DirDisk::open(dir)?).unwrap_or(true));
        if aside.join(KEEP).exists() {
            remove_all(&dir.join(FORMER_CLUSTER))?;
            fs::rename(&aside, dir.join(FORMER_CLUSTER))?;
        } else if has_log(&aside)? && !has_log(dir)? {
            // Only one copy is kept, and the earlier one has more.
            names.drain(..).try_for_each(|name| root.remove(&name))?;
        } else {
            remove_all(&aside)?;
        }
    }
    let copy = DirDisk::open(&aside)?;
    copy.open(MOVING, true)?;
    if found.data != Data::Empty && found.owner.is_some_and(|(former, _)| former != cluster) {
        copy.open(KEEP, true)?;
    }
    copy.sync_dir()?;
    for name in &names {
        if name == "identity" {
            sync(&aside).and_then(|()| root.sync_dir())?;
        }
        fs::rename(dir.join(name), aside.join(name))?;
    }
    let text = match found.owner {
        Some((_, former)) => format!("replaced ID {:x}: {cause}", former.0),
        None => cause,
    };
    replace_file(&copy, CAUSE, "rejoin-cause.new", text.as_bytes())?;
    copy.remove(MOVING)?;
    copy.sync_dir().and_then(|()| root.sync_dir())?;
    if !names.is_empty() {
        tracing::warn!(to = %aside.display(), "moved the old data aside");
    }
    Ok(())
}

/// Why the member in this data directory got a new ID, if [`discard`] has not been called since.
///
/// # Errors
/// If the directory cannot be read.
pub fn unfinished(dir: &Path) -> io::Result<Option<String>> {
    match fs::read(dir.join(REPLACED).join(CAUSE)) {
        Ok(text) => Ok(Some(String::from_utf8_lossy(&text).into_owned())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Deletes the data of the member's former ID. Call this when the member has caught up and its state is known to
/// equal the other members'. Data of a cluster that was recovered from another member is kept, because it may
/// have writes that the recovery lost. Returns whether the data was deleted.
///
/// # Errors
/// If the directory cannot be written.
pub fn discard(dir: &Path) -> io::Result<bool> {
    let aside = dir.join(REPLACED);
    if unfinished(dir)?.is_none() {
        return Ok(!aside.exists());
    }
    let is_kept = aside.join(KEEP).exists();
    if !is_kept {
        // The cause goes last, so that the next start finishes this after a crash.
        let mut data = list(&aside)?.into_iter().filter(|name| name != CAUSE);
        data.try_for_each(|name| fs::remove_file(aside.join(name)))?;
    }
    fs::remove_file(aside.join(CAUSE))?;
    if is_kept {
        return sync(&aside).map(|()| false);
    }
    fs::remove_dir(&aside)?;
    sync(dir).map(|()| true)
}
