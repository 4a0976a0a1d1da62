//! The checks of `quorate import`.

use std::path::{Path, PathBuf};

use quorate_backup::{Snapshot, SnapshotError};
use quorate_dir::layout::etcd;

use super::Problems;
use crate::client::Failure;
use crate::output;
use crate::snapshot::args::ImportArgs;

/// Checks every data directory of etcd and the storage for the new one. Returns the source with the most
/// recent log. `of_member` are the problems with the new member's flags and directory.
pub fn open_import(
    args: &ImportArgs,
    of_member: impl IntoIterator<Item = Failure>,
) -> Result<Snapshot, Failure> {
    let mut problems = Problems::default();
    let mut source = match (&args.from_etcd[..], args.wal_dir.as_deref()) {
        ([dir], wal_dir) => problems.record(open(dir, wal_dir)),
        (dirs, None) => open_most_recent(dirs, &mut problems),
        (_, Some(_)) => problems.record(Err(Failure::usage(
            "--wal-dir only goes with one directory: with several, put each member's log in DIR/member/wal",
        ))),
    };
    let needed = source
        .as_mut()
        .and_then(|source| problems.record(source.check().map_err(refused)));
    of_member.into_iter().for_each(|problem| problems.add(problem));
    problems.check_storage(&args.member.data_dir(), needed.unwrap_or(0));
    problems.or(source)
}

fn open(dir: &Path, wal_dir: Option<&Path>) -> Result<Snapshot, Failure> {
    // What cannot be read is refused below.
    if let (Ok(None), Ok(found)) = (etcd::at(dir), etcd::below(dir))
        && !found.is_empty()
    {
        let (dir, found) = (dir.display(), etcd::names(&found));
        return Err(Failure::usage(format!(
            "--from-etcd {dir}: the etcd data is in a subdirectory: use {found}"
        )));
    }
    Snapshot::of_data_dir(dir, wal_dir).map_err(refused)
}

fn open_most_recent(dirs: &[PathBuf], problems: &mut Problems) -> Option<Snapshot> {
    let mut readable = dirs.to_vec();
    readable.retain(|dir| problems.record(open(dir, None)).is_some());
    if readable.is_empty() {
        return None;
    }
    let (source, at) = problems.record(Snapshot::of_furthest(&readable).map_err(refused))?;
    if readable.len() == dirs.len() {
        let dir = output::readable(dirs[at].as_os_str().as_encoded_bytes());
        eprintln!("Using {dir}, which has the most recent log.");
    }
    Some(source)
}

fn refused(error: SnapshotError) -> Failure {
    Failure::refused(error.to_string())
}
