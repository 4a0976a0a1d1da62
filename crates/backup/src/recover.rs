//! Recovers a cluster from one member's data and raises its revision, as a restore can. Otherwise the new cluster
//! reuses the revisions of writes that only the lost members had, and a client that has seen them misses the
//! new writes.

use std::io;
use std::path::Path;

use quorate::StateMachine;
use quorate::recover::{RecoverError, Recovered, recover_and_amend};
use quorate_kv::{Kv, Options};

use crate::Bump;
use crate::import::MAX_REVISION;
use crate::replay::Replay;

/// Turns the directory of a member of `cluster` into that of a new cluster's only member, and applies `bump`
/// after the member's whole log. Also returns the new revision.
///
/// # Errors
/// See [`recover_and_amend`].
pub fn recover_with_bump(dir: &Path, cluster: u64, bump: Bump) -> Result<(Recovered, i64), RecoverError> {
    let mut revision = 0;
    let open = |disk| Kv::open(disk, Options::default());
    let recovered = recover_and_amend(dir, cluster, open, |kv| {
        let mut store = Replay(kv);
        if store.revision() > MAX_REVISION - bump.revisions {
            let why = "the revision would become too large: choose a smaller amount";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        store.bump(bump)?;
        store.flush()?;
        revision = store.revision();
        Ok(store.0.applied())
    })?;
    Ok((recovered, revision))
}
