//! Makes etcd fail on a member's data directory. etcd finds none of its own files there, so it would serve an empty
//! store, for example after `kubeadm upgrade` has installed it again.
//!
//! etcd needs a directory `member`, so in the flat layout that name is a regular file. Where it is a directory, etcd
//! checks at every start that it can write the file `member/.touch`, so that name is an empty directory. A file
//! `member/snap` would stop etcd earlier, but releases up to 0.4.0 refuse it as another member's data.

use std::io::{self, ErrorKind};
use std::path::Path;

use quorate_base::Disk;
use quorate_env::fs;

use super::default::has_data;
use crate::names::{ETCD_PROBE, MEMBER};
use crate::operation::step::sync_parent;
use crate::{DirDisk, DirError};

const NOTICE: &[u8] =
    b"This is a data directory of Quorate. This file keeps etcd from serving an empty store here.\n";

/// Guards `dir`, which has a member's data.
pub fn guard_against_etcd(dir: &Path) -> Result<(), DirError> {
    create(dir).map_err(|source| DirError::Unguarded {
        dir: dir.to_owned(),
        source,
    })
}

/// For a server, which must be able to start on a full disk. A failure is only a warning.
pub fn try_guard_against_etcd(dir: &Path) {
    if has_data(dir)
        && let Err(error) = guard_against_etcd(dir)
    {
        tracing::warn!("{error}");
    }
}

fn create(dir: &Path) -> io::Result<()> {
    let member = dir.join(MEMBER);
    if fs::is_dir(&member) {
        let probe = member.join(ETCD_PROBE);
        // An etcd that was killed during its check has left a file.
        if fs::is_file(&probe) {
            fs::remove_file(&probe)?;
        }
        return DirDisk::open(&probe).and_then(|_| sync_parent(&probe));
    }
    let disk = DirDisk::open(dir)?;
    let file = disk.open(MEMBER, true)?;
    if file.len()? == 0 {
        disk.sync_dir()?;
        file.write_at(0, NOTICE)?;
        file.sync()?;
    }
    Ok(())
}

/// Whether this is the guard of the flat layout, and not an operator's file. A full disk leaves it empty.
pub fn is_guard(path: &Path) -> bool {
    path.ends_with(MEMBER)
        && fs::is_file(path)
        && fs::read(path).is_ok_and(|content| NOTICE.starts_with(&content))
}

/// Frees the name `member` in a flat directory. This fails for a mount point, a link, or somebody's files.
pub fn remove(dir: &Path) -> io::Result<()> {
    let member = dir.join(MEMBER);
    if is_guard(&member) {
        return fs::remove_file(&member);
    }
    for dir in [member.join(ETCD_PROBE), member] {
        match fs::remove_dir(&dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed?,
        }
    }
    Ok(())
}
