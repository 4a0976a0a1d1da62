//! Converts a data directory that etcd's `snapshot restore` has made, at its first start under etcd's name.
//!
//! All members of such a cluster have the same state, so each can convert its own directory. That is not true
//! once etcd has run: the members' logs may then end at different entries, and `quorate import` must choose.
//!
//! The new files are written to `member/quorate.new`. Moving etcd's `snap` into that directory commits the
//! conversion: before, the next start begins again, and after, it completes the renames. etcd's files are kept.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_server::ServerConfig;
use quorate_server::backup::{Bump, Snapshot};

use super::DataDirError;
use super::layout::{CONVERTED, CONVERTING, Layout, MEMBER, NODE, exists};
use super::steps::Step;
use crate::flags::Values;

/// Converts an `Etcd` directory. It stays as it is if etcd has run on it.
pub fn begin(dir: &Path, values: &Values) -> Result<Layout, DataDirError> {
    let member = dir.join(MEMBER);
    let has_log = exists(&member.join("wal"))?;
    let wal_dir = Some(PathBuf::from(values.get("wal-dir")));
    let wal_dir = wal_dir.filter(|wal_dir| !has_log && !wal_dir.as_os_str().is_empty());
    // The source locks etcd's database until the end of this function.
    let mut source = Snapshot::of_data_dir(dir, wal_dir.as_deref()).map_err(DataDirError::Convert)?;
    let Some((id, cluster, members)) = source.unstarted_cluster() else {
        return Ok(Layout::Etcd);
    };
    tracing::info!(
        members = members.len(),
        "converting a snapshot restored by etcd's tools"
    );
    let converting = member.join(CONVERTING);
    if exists(&converting)? {
        fs::remove_dir_all(&converting).map_err(DataDirError::io("remove", &converting))?;
    }
    let mut config = ServerConfig::new(id, cluster, members, converting);
    // etcd does not record the token. The ids that it has computed from it are kept.
    config.token = Some(values.get("initial-cluster-token").to_owned());
    let restored = source.restore(&config, Bump::default());
    let revision = restored.map_err(DataDirError::Convert)?.revision;
    for warning in source.warnings() {
        tracing::warn!("{warning}");
    }
    resume(dir)?;
    tracing::info!(
        revision,
        etcd_files = %member.join(NODE).join(CONVERTED).display(),
        "converted the restored snapshot; etcd's files are no longer needed and may be deleted"
    );
    Ok(Layout::Nested)
}

/// Puts the converted files in the place of etcd's.
pub fn resume(dir: &Path) -> Result<Layout, DataDirError> {
    steps(dir)?.iter().try_for_each(Step::run)?;
    Ok(Layout::Nested)
}

/// What remains to be done once the new files are complete.
fn steps(dir: &Path) -> Result<Vec<Step>, DataDirError> {
    let member = dir.join(MEMBER);
    let converting = member.join(CONVERTING);
    let kept = converting.join(CONVERTED);
    let mut steps = vec![Step::MakeDir(kept.clone())];
    for name in ["snap", "wal"] {
        if exists(&member.join(name))? {
            steps.push(Step::Rename(member.join(name), kept.join(name)));
        }
    }
    steps.push(Step::Rename(converting, member.join(NODE)));
    Ok(steps)
}

#[cfg(test)]
mod tests {
    use quorate_testkit::TempDir;

    use super::*;

    #[test]
    fn a_conversion_begins_again_or_is_completed_after_a_crash_at_any_step() {
        let expected = [Layout::Etcd, Layout::Etcd, Layout::Converting, Layout::Converting];
        for (done, layout) in expected.into_iter().enumerate() {
            let temp = TempDir::new();
            let (dir, member) = (temp.path(), temp.path().join(MEMBER));
            for file in ["snap/db", "wal/0.wal", "quorate.new/identity"].map(|file| member.join(file)) {
                fs::create_dir_all(file.parent().unwrap()).unwrap();
                fs::write(file, "").unwrap();
            }
            let steps = steps(dir).unwrap();
            assert_eq!(steps.len(), expected.len());
            steps[..done].iter().try_for_each(Step::run).unwrap();
            assert_eq!(Layout::of(dir).unwrap(), layout, "after {done}");
            if layout == Layout::Etcd {
                assert!(member.join("wal/0.wal").exists(), "the source is whole");
                continue;
            }
            resume(dir).unwrap();
            assert_eq!(Layout::of(dir).unwrap(), Layout::Nested);
            for file in ["identity", "etcd/snap/db", "etcd/wal/0.wal"] {
                assert!(member.join(NODE).join(file).exists(), "{file} after {done}");
            }
        }
    }
}
