//! Saves a state before a snapshot or a repair replaces it. Its latest entries may be only in memory.

use std::io;

use quorate_base::disk::is_full;
use quorate_base::{Damage, StateMachine};

use crate::machine_failure;

/// A machine may hand out other work before its flush, and on a full disk it never finishes.
const MAX_JOBS: usize = 8;

/// The result of a [`flush`].
#[must_use]
pub enum Flush {
    /// The state is durable, or the machine has no jobs and so never saves it.
    Done,
    /// The flush can be repeated when the disk has space.
    NoSpace,
    /// The machine or its job has reported an error, so it must not get another job.
    Failed(io::Error),
}

impl Flush {
    /// Whether a snapshot may replace the state now. After a full-disk error, the caller waits and flushes again.
    pub fn permits_restore(self) -> io::Result<()> {
        match self {
            Flush::Done => Ok(()),
            Flush::NoSpace => Err(io::Error::new(
                io::ErrorKind::StorageFull,
                "there is no space to save the disputed state",
            )),
            // The job cannot be repeated, and the log has already dropped its entries. Waiting would save nothing.
            Flush::Failed(error) if is_full(&error) || Damage::of(&error).is_some() => {
                tracing::warn!(%error, "cannot save the latest entries of the state that a snapshot replaces");
                Ok(())
            }
            Flush::Failed(error) => Err(error),
        }
    }
}

/// Runs the machine's jobs until all that it has applied is durable.
pub fn flush<S: StateMachine>(machine: &mut S) -> Flush {
    let is_durable = |machine: &S| machine.durable() >= machine.applied().index;
    let mut is_unfinished = false;
    for _ in 0..MAX_JOBS {
        if is_durable(machine) {
            break;
        }
        match machine_failure::run_job(machine, true) {
            Ok(has_run) => is_unfinished |= has_run,
            Err(error) => return Flush::Failed(error),
        }
        if machine.waits_for_room() {
            is_unfinished = true;
            break;
        }
    }
    if is_unfinished && !is_durable(machine) {
        Flush::NoSpace
    } else {
        Flush::Done
    }
}

/// Like [`flush`], for a state that may be the only right one. No later command will free space, so the machine
/// must not delay its job until then.
pub fn flush_disputed(machine: &mut impl StateMachine) -> Flush {
    machine.log_is_out_of_room(true);
    flush(machine)
}
