//! Reads etcd's data for a [`conversion`].

use std::path::{Path, PathBuf};

use quorate_backup::{Bump, Snapshot};
use quorate_dir::DirError;
use quorate_dir::layout::exists;
use quorate_dir::names::{CONVERTED, MEMBER, NODE};
use quorate_dir::operation::conversion;
use quorate_server::ServerConfig;

use crate::flags::Values;

/// Converts an `Etcd` directory. It stays as it is if etcd has run on it.
pub fn begin(dir: &Path, values: &Values) -> Result<(), DirError> {
    let member = dir.join(MEMBER);
    let failed = |error| DirError::Convert(Box::new(error));
    let has_log = exists(&member.join("wal"))?;
    let wal_dir = Some(PathBuf::from(values.get("wal-dir")));
    let wal_dir = wal_dir.filter(|wal_dir| !has_log && !wal_dir.as_os_str().is_empty());
    // The source locks etcd's database until the end of this function.
    let mut source = Snapshot::of_data_dir(dir, wal_dir.as_deref()).map_err(failed)?;
    let Some((id, cluster, members)) = source.unstarted_cluster() else {
        return Ok(());
    };
    tracing::info!(
        members = members.len(),
        "converting a snapshot restored by etcd's tools"
    );
    let restored = conversion::run(dir, |target| {
        let mut config = ServerConfig::new(id, cluster, members, target);
        // etcd does not record the token. The ids that it has computed from it are kept.
        config.node.token = Some(values.get("initial-cluster-token").to_owned());
        source.restore(&config, Bump::default()).map_err(failed)
    });
    let revision = restored?.revision;
    for warning in source.warnings() {
        tracing::warn!("{warning}");
    }
    tracing::info!(
        revision,
        etcd_files = %member.join(NODE).join(CONVERTED).display(),
        "converted the restored snapshot; etcd's files are no longer needed and may be deleted"
    );
    Ok(())
}
