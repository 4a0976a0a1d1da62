//! Makes a new cluster from one member's data directory, with `quorate::recover`. [`inspect`] first shows the
//! operator what the directory holds.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quorate::recover::{RecoverError, Recovered, Recovery, Remains};
use quorate_base::Disk;
use quorate_kv::{Kv, Options};

use crate::store::machine::KvMachine;

/// What the directory holds, and the revision of the store on the disk. The log may hold entries after that
/// revision.
///
/// # Errors
/// See [`quorate::recover::inspect`].
pub fn inspect(dir: &Path) -> Result<(Remains, i64), RecoverError> {
    let mut revision = 0;
    let remains = quorate::recover::inspect(dir, |disk| {
        let machine = open(disk)?;
        revision = machine.kv().revision();
        Ok(machine)
    })?;
    Ok((remains, revision))
}

/// Like [`inspect`], but reads the whole store, and fails if a recovery would refuse it as damaged.
///
/// # Errors
/// See [`quorate::recover::verify`].
pub fn verify(dir: &Path) -> Result<(Remains, i64), RecoverError> {
    let mut revision = 0;
    let open = |disk| open_verified(disk).inspect(|kv| revision = kv.revision());
    let remains = quorate::recover::verify(dir, open)?;
    Ok((remains, revision))
}

/// Turns the directory of a member of `cluster` into that of a new cluster's only member.
///
/// # Errors
/// See [`quorate::recover::recover`].
pub fn recover(dir: &Path, cluster: u64) -> Result<Recovered, RecoverError> {
    recover_with(dir, Recovery::of(cluster))
}

/// Like [`recover`], with options.
///
/// # Errors
/// See [`quorate::recover::recover`].
pub fn recover_with(dir: &Path, recovery: Recovery) -> Result<Recovered, RecoverError> {
    recovery.run_checked(dir, open_verified, Some(Kv::in_memory))
}

/// The store without a server around it.
fn open(disk: Arc<dyn Disk>) -> io::Result<KvMachine> {
    KvMachine::open(disk, Options::default(), Box::new(()))
}

fn open_verified(disk: Arc<dyn Disk>) -> io::Result<Kv> {
    Kv::open_verified(disk, Options::default())
}
