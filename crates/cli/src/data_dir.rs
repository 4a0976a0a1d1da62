//! The data directory as commands see it: where the member's files are in it, whether a server or a restore
//! may use it, and what must change in it before a server starts.

mod convert;
mod default;
mod foreign;
mod guard;
mod layout;
mod nest;
mod owner;
pub mod pending;
mod permissions;
mod steps;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use quorate::StartError;
use quorate::recover::RecoverError;
use quorate_server::backup::SnapshotError;
use rustix::fs::{FlockOperation, flock};
use rustix::io::retry_on_intr;

use crate::client::Failure;
use crate::flags::{Program, Values};
use crate::output::shell_word;
use crate::settings::Settings;

pub use default::{Elsewhere, find_elsewhere};
pub use foreign::{check_volume, has_remains, is_volume_checked};
pub use guard::{guard_against_etcd, try_guard_against_etcd};
pub use layout::Layout;
pub use owner::{has_had_peers, reconcile};
pub use permissions::restrict_permissions;

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("{}", crate::serve::wording().advise_on(&.0.fault()).message)]
    Node(#[from] StartError),
    #[error("the data directory {} is in use by another process", .0.display())]
    InUse(PathBuf),
    #[error(
        "the data in {} is complete, but the entry that keeps etcd from starting empty there cannot be created: \
         {source}. The server tries again at each start",
        dir.display()
    )]
    Unguarded { dir: PathBuf, source: io::Error },
    #[error("{} is a symbolic link", .0.display())]
    Link(PathBuf),
    #[error(
        "the data directory {} contains the data of two members: Quorate's files at the top level, \
         and member/ (for example from a restore with etcd's tools). To use member/, move it into an \
         empty data directory. To use the top-level files, move member/ away",
        dir.display()
    )]
    FlatAndMember { dir: PathBuf },
    #[error(
        "the data directory contains the data of two members, {} and {} (for example because member/ \
         was copied or moved onto an existing one, or etcd was started here); move the unwanted one away, or replace member/ \
         as a whole",
        data.display(),
        other.display()
    )]
    TwoMembers { data: PathBuf, other: PathBuf },
    #[error(
        "a layout change of the data directory {} was interrupted; start the server to complete it",
        .0.display()
    )]
    Interrupted(PathBuf),
    #[error(
        "the data directory {} contains an incomplete restore or import; run that command again",
        .0.display()
    )]
    Unfinished(PathBuf),
    #[error(
        "the data directory {} is reserved by an incomplete restore, import or migration; run that command \
         again. To start without its data, delete {}",
        dir.display(),
        evidence.display()
    )]
    Pending { dir: PathBuf, evidence: PathBuf },
    #[error("cannot convert the etcd data in the data directory: {0}")]
    Convert(SnapshotError),
    #[error("the data directory {} contains etcd data. {how}", dir.display())]
    Etcd { dir: PathBuf, how: String },
    #[error(
        "this member would start empty beside etcd's data in {}. To keep that data, migrate it to other volumes \
         (see \"Replace Bitnami's etcd\" in the manual) or use `quorate import`. To start without it, rename \
         that directory or use another volume",
        .0.display()
    )]
    BesideEtcd(PathBuf),
    #[error("the data directory {} contains the data of several etcd members; specify one of {names}", dir.display())]
    SeveralEtcds { dir: PathBuf, names: String },
    #[error(
        "the data directory {} contains unrelated files ({names}); use a dedicated directory, for \
         example --data-dir {}",
        dir.display(),
        shell_word(&dir.join("quorate.data").display().to_string())
    )]
    Foreign { dir: PathBuf, names: String },
    #[error(
        "the data directory {} contains no member data, but {} does; to use that data, pass \
         --data-dir {}. To start an empty member, move it away",
        dir.display(),
        data.display(),
        shell_word(&meant.display().to_string())
    )]
    WrongLevel {
        dir: PathBuf,
        data: PathBuf,
        meant: PathBuf,
    },
    #[error(
        "--initial-cluster lists other members, but the data directory belongs to a cluster that has only ever had \
         this member. To form one cluster, start all members with empty data directories, or restore each with \
         --name and --initial-cluster. To keep this data, start only this member with \
         --initial-cluster-state=existing, and add the others with `quorate member add`"
    )]
    Alone,
    #[error("cannot read the membership to check the new --name: {0}")]
    Membership(RecoverError),
    #[error("cannot create a cluster in {}: it already contains member data; move it aside or choose another --data-dir", .0.display())]
    Occupied(PathBuf),
    #[error("cannot create a cluster in {}: the directory is not empty", .0.display())]
    NotEmpty(PathBuf),
    #[error(
        "cannot create a cluster in {}: the directory is not empty. Move its files away and run this command \
         again. Until then, {} keeps servers from starting empty there; delete that file if the path was wrong",
        dir.display(),
        marker.display()
    )]
    NotEmptyAndMarked { dir: PathBuf, marker: PathBuf },
}

impl DataDirError {
    fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
        let path = path.to_owned();
        move |source| DataDirError::Io { action, path, source }
    }
}

impl From<DataDirError> for Failure {
    fn from(error: DataDirError) -> Failure {
        Failure::refused(error.to_string())
    }
}

/// The directory with the node's files, for commands that read an existing data directory.
pub fn node_dir(dir: &Path) -> Result<PathBuf, DataDirError> {
    Layout::of(dir)?.node_dir(dir, Program::Quorate)
}

/// Deals with whatever was interrupted, before a server starts: completes a change of the layout, and refuses a
/// directory that a restore has not filled, unless the member `joins` a cluster. Returns the layout afterwards.
pub fn resume(dir: &Path, joins: bool) -> Result<Layout, DataDirError> {
    let layout = Layout::of(dir)?;
    match layout {
        Layout::Moving | Layout::Converting => return change(dir, Ok),
        Layout::Empty => {
            if !joins && let Some(evidence) = pending::evidence(dir)? {
                let dir = dir.to_owned();
                return Err(DataDirError::Pending { dir, evidence });
            }
        }
        // If the restore is unfinished, the node's directory has a marker of its own.
        Layout::Flat | Layout::Nested => pending::unmark(dir),
        Layout::Etcd => {}
    }
    Ok(layout)
}

/// Makes the directory ready for a server with these settings. Returns the directory with the node's files.
pub fn prepare(mut layout: Layout, values: &Values, settings: &Settings) -> Result<PathBuf, DataDirError> {
    let dir = &settings.data_dir;
    let node_dir = layout.node_dir(dir, values.program)?;
    if quorate::is_unfinished(&node_dir) {
        return Err(DataDirError::Unfinished(dir.clone()));
    }
    if values.program == Program::Etcd && matches!(layout, Layout::Flat | Layout::Etcd) {
        layout = change(dir, |layout| match layout {
            Layout::Flat => nest::begin(dir),
            Layout::Etcd => convert::begin(dir, values),
            other => Ok(other),
        })?;
    }
    if matches!(layout, Layout::Empty | Layout::Etcd) {
        return foreign::node_dir(layout, values, settings);
    }
    try_guard_against_etcd(dir);
    if layout == Layout::Nested
        && let Err(error) = nest::collect_kept(dir)
    {
        tracing::warn!(%error, "kept data stays outside member/, where `quorate doctor` does not report it");
    }
    layout.node_dir(dir, values.program)
}

/// Changes the layout while no other process does. `begin` gets the layout unless a change is under way.
fn change(
    dir: &Path,
    begin: impl FnOnce(Layout) -> Result<Layout, DataDirError>,
) -> Result<Layout, DataDirError> {
    let lock = File::open(dir).map_err(DataDirError::io("lock", dir))?;
    let locked = retry_on_intr(|| flock(&lock, FlockOperation::LockExclusive));
    locked.map_err(|error| DataDirError::io("lock", dir)(error.into()))?;
    match Layout::of(dir)? {
        Layout::Moving => nest::resume(dir),
        Layout::Converting => convert::resume(dir),
        layout => begin(layout),
    }
}

/// Checks that a restore may write to the directory: it is empty, or an earlier restore did not end.
pub fn check_restore(dir: &Path) -> Result<(), DataDirError> {
    let layout = Layout::of(dir)?;
    match layout {
        Layout::Flat | Layout::Nested if quorate::is_unfinished(&layout.node_dir(dir, Program::Quorate)?) => {
            Ok(())
        }
        Layout::Empty if quorate::pending::accepts(dir, &foreign::entries(dir, layout)?) => Ok(()),
        Layout::Empty | Layout::Etcd => {
            let dir = dir.to_owned();
            Err(match pending::marker(&dir)? {
                Some(marker) => DataDirError::NotEmptyAndMarked { dir, marker },
                None => DataDirError::NotEmpty(dir),
            })
        }
        _ => Err(DataDirError::Occupied(dir.to_owned())),
    }
}
