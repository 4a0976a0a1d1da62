//! The check of [`StateMachine::state_hash`]. A hash that depends on more than the state would stop a correct member.

use std::fmt::Debug;
use std::sync::Arc;

use quorate_base::{Disk, StateMachine};

use super::life::{Life, Schedule};
use super::{Checks, has_no_snapshots, snapshots};
use crate::{MemDisk, Outcome, Random, ensure, must};

impl<S> Checks<S>
where
    S: StateMachine<Output: Debug>,
{
    /// Compares a machine that only applies entries with one that was restarted, and with one that was restored.
    pub(super) fn hashes(&self) -> Outcome {
        let (before, after) = self.log.split_at(self.log.len() / 2);
        let mut reference = Life::new(self.fresh()?, Schedule::Never);
        reference.apply(before)?;

        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let mut stopped = Life::new(self.open_on(&disk)?, Schedule::Random(Random::new(0)));
        stopped.apply(before)?;
        stopped.finish()?;
        drop(stopped);
        let mut restarted = Life::new(self.open_on(&disk)?, Schedule::Eager);
        restarted.apply(&before[restarted.machine.applied().index.0 as usize..])?;
        let mut others = vec![("a restart", restarted)];

        let snapshot = reference.machine.snapshot();
        if !has_no_snapshots(&snapshot) {
            let bytes = snapshots::read(&mut *must("take a snapshot", snapshot)?, 1 << 20)?;
            let mut restored = self.fresh()?;
            self.restore(&mut restored, reference.machine.applied(), &bytes)?;
            others.push(("a restore", Life::new(restored, Schedule::Eager)));
        }

        for entries in [&[], after] {
            reference.apply(entries)?;
            for (history, life) in &mut others {
                life.apply(entries)?;
                ensure!(
                    life.machine.state_hash() == reference.machine.state_hash(),
                    "after {history}, the state at entry {} has another hash",
                    reference.machine.applied()
                );
            }
        }
        Ok(())
    }
}
