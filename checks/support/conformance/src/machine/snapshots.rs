//! Checks of snapshots. They are taken at one moment, read later, and restored into new and used machines,
//! with and without a crash.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Disk, LogId, SnapshotReader, StateMachine};

use super::life::{Life, Schedule, catch_panic};
use super::{Checks, has_no_snapshots};
use crate::{CrashDisk, Effort, MemDisk, Outcome, Random, ensure, must};

/// Reads a snapshot to its end, in pieces of at most `max` bytes.
pub(super) fn read(reader: &mut dyn SnapshotReader, max: usize) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    loop {
        let piece: Bytes = must("read a snapshot", reader.read_chunk(max))?;
        ensure!(
            piece.len() <= max,
            "requested {max} bytes of a snapshot, but received {}",
            piece.len()
        );
        if piece.is_empty() {
            let after = must("read past the end of a snapshot", reader.read_chunk(max))?;
            ensure!(after.is_empty(), "a snapshot returned data past its end");
            return Ok(bytes);
        }
        bytes.extend_from_slice(&piece);
    }
}

/// A snapshot, with the state that it must have.
struct Taken {
    at: LogId,
    bytes: Vec<u8>,
    /// The state's digest when it was taken.
    state: Vec<u8>,
}

impl<S> Checks<S>
where
    S: StateMachine<Output: Debug>,
{
    /// The numbers of entries after which snapshots are taken.
    fn points(&self) -> Vec<usize> {
        let all = self.log.len();
        vec![all / 4, all / 2, all]
    }

    /// Takes a snapshot after `point` entries, and reads it while the machine goes on.
    fn take(&self, point: usize, max: usize) -> Result<Option<Taken>, String> {
        let mut life = Life::new(self.fresh()?, Schedule::Random(Random::new(point as u64)));
        life.apply(&self.log[..point])?;
        let opened = life.machine.snapshot();
        if has_no_snapshots(&opened) {
            let durable = life.machine.durable();
            ensure!(
                durable.0 == 0,
                "it does not support snapshots, but reports {durable} as durable: the log before that is \
                 compacted, so a lagging member cannot catch up"
            );
            return Ok(None);
        }
        let mut reader = must("take a snapshot", opened)?;
        let (at, state) = (life.machine.applied(), (self.digest)(&life.machine));
        life.apply(&self.log[point..])?;
        life.finish()?;
        let bytes = read(&mut *reader, max)?;
        Ok(Some(Taken { at, bytes, state }))
    }

    pub(super) fn isolated_snapshots(&self) -> Outcome {
        for point in self.points() {
            let (Some(whole), Some(pieces)) = (self.take(point, 1 << 20)?, self.take(point, 7)?) else {
                return Ok(());
            };
            let machine = self.restored(&whole)?;
            ensure!(
                (self.digest)(&machine) == whole.state,
                "the snapshot at {} changed when later entries were applied",
                whole.at
            );
            let machine = self.restored(&pieces)?;
            ensure!(
                (self.digest)(&machine) == whole.state,
                "a snapshot differs when it is read in small chunks"
            );
        }
        Ok(())
    }

    fn restored(&self, taken: &Taken) -> Result<S, String> {
        let mut machine = self.fresh()?;
        self.restore(&mut machine, taken.at, &taken.bytes)?;
        Ok(machine)
    }

    /// Checks a machine on `disk` that has restored a snapshot. It must have the snapshot's state durably,
    /// and go on from there.
    fn check_restored(&self, machine: S, disk: &Arc<dyn Disk>, taken: &Taken) -> Outcome {
        ensure!(
            machine.applied() == taken.at,
            "after restoring a snapshot at {}, it has applied up to {}",
            taken.at,
            machine.applied()
        );
        ensure!(
            machine.durable() == taken.at.index,
            "after restoring a snapshot at {}, only {} is durable",
            taken.at,
            machine.durable()
        );
        ensure!(
            (self.digest)(&machine) == taken.state,
            "the restored state differs from the state that the snapshot was taken of"
        );
        drop(machine);
        let machine = self.open_on(disk)?;
        ensure!(
            machine.applied() == taken.at && (self.digest)(&machine) == taken.state,
            "after restoring a snapshot at {} and reopening, it has a different state, at {}",
            taken.at,
            machine.applied()
        );
        self.replay(machine, &self.reference()?)
    }

    pub(super) fn restores(&self) -> Outcome {
        for point in self.points() {
            let Some(taken) = self.take(point, 1000)? else {
                return Ok(());
            };
            // The machine is new, or has applied entries, or has durable ones.
            for before in [0, point / 2, point.saturating_sub(1)] {
                for schedule in [Schedule::Never, Schedule::Eager] {
                    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
                    let mut life = Life::new(self.open_on(&disk)?, schedule);
                    life.apply(&self.log[..before])?;
                    let mut machine = life.machine;
                    // The node restores twice if it crashes before it has recorded the first restore.
                    for _ in 0..2 {
                        self.restore(&mut machine, taken.at, &taken.bytes)?;
                    }
                    self.check_restored(machine, &disk, &taken)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn crashes_in_restore(&self, effort: Effort, crashes: &mut u64) -> Outcome {
        let (point, before) = (self.log.len() / 2, self.log.len() / 4);
        let Some(taken) = self.take(point, 1000)? else {
            return Ok(());
        };
        let prepare = |seed| {
            let disk = CrashDisk::over(Arc::new(MemDisk::new()), seed);
            let mut life = Life::new(self.open_on(&must("mount", disk.mount())?)?, Schedule::Eager);
            life.apply(&self.log[..before])?;
            Ok::<_, String>((disk, life))
        };
        let (whole, mut life) = prepare(0)?;
        let operations = whole.operations();
        self.restore(&mut life.machine, taken.at, &taken.bytes)?;
        for moment in effort.moments_of(whole.operations() - operations) {
            for seed in 0..effort.outcomes {
                *crashes += 1;
                let (disk, mut life) = prepare(seed)?;
                let reported_durable = life.reported_durable;
                disk.cut_power_after(moment);
                let _ = catch_panic(|| life.machine.restore(taken.at, &mut &taken.bytes[..]));
                let _ = catch_panic(|| drop(life));
                must("cut the power", disk.power_off())?;
                let when = |what| format!("power failure at operation {moment}, outcome {seed}: {what}");
                let raw = must("mount", disk.mount())?;
                let machine = self.open_on(&raw).map_err(when)?;
                self.check_opened(&machine, reported_durable).map_err(when)?;
                drop(machine);
                // After the crash the node restores again.
                let mut machine = self.open_on(&raw).map_err(when)?;
                self.restore(&mut machine, taken.at, &taken.bytes).map_err(when)?;
                self.check_restored(machine, &raw, &taken).map_err(when)?;
            }
        }
        Ok(())
    }
}
