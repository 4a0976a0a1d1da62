//! Recovers the catalog of [many groups](crate::Groups) after most of its voters are lost. The other hosts hold
//! replicas that must survive, so unlike a single group, the cluster keeps its ID and they keep their directories.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use quorate_base::{Disk, LogId, NodeId};
use quorate_dir::StartError;
use quorate_dir::identity::Identity;
use quorate_dir::inspect::inspect;
use quorate_dir::kind::Kind;
use quorate_dir::lock::open_directory;
use quorate_dir::log::{open_log, unusable};
use quorate_env::fs;
use quorate_node::groups::{Command, continue_catalog};
use quorate_raft::quorum::has_quorum;
use thiserror::Error;

use super::cannot_write;
use crate::groups::catalog::proposal;

/// The result of [`recover_catalog`]. `Display` says what may have been lost.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveredCatalog {
    /// The last entry of the catalog that was kept.
    pub last_log: LogId,
    /// The hosts that were removed.
    pub removed: BTreeSet<NodeId>,
}

impl fmt::Display for RecoveredCatalog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let removed: Vec<String> = self.removed.iter().map(|host| format!("{:#x}", host.0)).collect();
        write!(
            f,
            "the catalog continues after entry {} without the hosts {}; any later creations, moves and removals of groups are lost",
            self.last_log.index,
            removed.join(", ")
        )
    }
}

/// Why the catalog was not recovered. Nothing has changed, except perhaps after an error while writing.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum CatalogRecoveryError {
    /// The directory is in use or damaged, or is not that of a host.
    #[error(transparent)]
    Open(#[from] StartError),
    /// The directory has no catalog.
    #[error("the directory contains no catalog")]
    Nothing,
    /// This survivor has a newer catalog.
    #[error("host {:#x} has a newer catalog: recover from its directory", .0.0)]
    NotNewest(NodeId),
    /// The catalog does not list this host.
    #[error("{:#x} is not a host of this cluster", .0.0)]
    UnknownHost(NodeId),
    /// The survivors can elect a leader, for example after an earlier call.
    #[error("the surviving hosts are a majority of the voters, so the catalog needs no recovery")]
    HasQuorum,
}

/// Makes the stopped host in `dir` the catalog's only voter, after the majority was lost **permanently**. This blocks.
///
/// `survivors` has each other remaining host, with the `last_log` of its [`host_status`](crate::Groups::host_status).
/// They may keep running, and those that voted vote again when they have caught up. **All other hosts are removed**, and
/// must never be started again. This also finalizes an upgrade from 0.1.2, so no survivor may run that release.
///
/// # Errors
/// See [`CatalogRecoveryError`].
pub fn recover_catalog(
    dir: &Path,
    survivors: impl IntoIterator<Item = (NodeId, LogId)>,
) -> Result<RecoveredCatalog, CatalogRecoveryError> {
    if !fs::is_dir(dir) {
        return Err(CatalogRecoveryError::Nothing);
    }
    let (disk, _lock) = open_directory(dir)?;
    recover_catalog_on(disk, dir, survivors)
}

/// Like [`recover_catalog`], for the application's own disk, which must not be in use. `dir` only appears in errors.
///
/// # Errors
/// As [`recover_catalog`].
pub fn recover_catalog_on(
    disk: Arc<dyn Disk>,
    dir: &Path,
    survivors: impl IntoIterator<Item = (NodeId, LogId)>,
) -> Result<RecoveredCatalog, CatalogRecoveryError> {
    let mut identity = inspect(&*disk, dir, &[])?
        .into_identity(dir)?
        .filter(Identity::founded)
        .ok_or(CatalogRecoveryError::Nothing)?;
    Kind::ManyGroups.claim(&*disk, dir, false)?;
    let (mut wal, boot) = open_log(&mut identity, &disk, dir)?;
    let (me, log) = (identity.member(), boot.survey().map_err(unusable(dir))?);
    let mut ends: BTreeMap<NodeId, LogId> = survivors.into_iter().collect();
    ends.insert(me, log.last);
    let newest = ends
        .iter()
        .max_by_key(|(host, end)| (end.term, end.index, **host == me));
    if let Some((host, _)) = newest.filter(|(host, _)| **host != me) {
        return Err(CatalogRecoveryError::NotNewest(*host));
    }
    let survivors: BTreeSet<NodeId> = ends.into_keys().collect();
    if let Some(host) = survivors.difference(&log.config.members()).next() {
        return Err(CatalogRecoveryError::UnknownHost(*host));
    }
    if has_quorum(&log.config, |id| survivors.contains(&id)) {
        return Err(CatalogRecoveryError::HasQuorum);
    }
    let records = continue_catalog(&log, me, &survivors, proposal(&Command::SkipIds));
    wal.append(&[records])
        .map_err(io::Error::other)
        .map_err(cannot_write(dir))?;
    Ok(RecoveredCatalog {
        last_log: log.last,
        removed: &log.config.members() - &survivors,
    })
}
