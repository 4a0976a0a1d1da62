//! Recovers a cluster from one member's data and raises its revision, as a restore can. Otherwise the new cluster
//! reuses the revisions of writes that only the lost members had, and a client that has seen them misses the
//! new writes.

use std::cell::OnceCell;
use std::io;
use std::path::Path;
use std::sync::Arc;

use quorate::recover::{RecoverError, Recovered, Recovery};
use quorate::{Disk, StartError, StateMachine};
use quorate_kv::{Alarm, AlarmAction, Command, Kv, Options};

use crate::Bump;
use crate::archive::record_raised_revision;
use crate::import::MAX_REVISION;
use crate::replay::Replay;

/// Turns the directory of a member into that of a new cluster's only member, and applies `bump`
/// after the member's whole log. Also returns the new revision.
///
/// # Errors
/// As [`Recovery::run_and_amend`], and if the revision would become too large.
pub fn recover_and_bump(
    dir: &Path,
    recovery: Recovery,
    bump: Bump,
) -> Result<(Recovered, i64), RecoverError> {
    let mut revision = 0;
    let mut is_too_large = false;
    let opened = OnceCell::new();
    // This runs before anything changes. The rest of the log cannot use up the room above the maximum.
    let open = |disk: Arc<dyn Disk>| {
        opened.get_or_init(|| disk.clone());
        let kv = Kv::open_verified(disk, Options::default())?;
        is_too_large = kv.revision() >= MAX_REVISION - bump.revisions;
        if is_too_large {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        Ok(kv)
    };
    let recovered = recovery.run_checked_and_amend(dir, open, Some(Kv::in_memory), |kv| {
        let mut store = Replay(kv);
        // Ending sessions clears the alarms. Unlike in a restore, the member that they concern lives on.
        let (alarms, former) = (store.0.alarms(), store.revision());
        store.bump(bump)?;
        for Alarm { member, kind } in alarms {
            let (action, kind) = (AlarmAction::Activate, Some(kind));
            store
                .apply_next(&Command::Alarm { action, member, kind }, None)?
                .map_err(io::Error::other)?;
        }
        store.flush()?;
        revision = store.revision();
        let disk = opened.get().expect("the store was opened");
        record_raised_revision(&**disk, former, revision)?;
        Ok(store.0.applied())
    });
    if is_too_large {
        let why = "the revision would become too large: choose a smaller amount";
        return Err(StartError::Config(why.into()).into());
    }
    Ok((recovered?, revision))
}
