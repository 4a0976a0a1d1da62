//! Checks of a [`StateMachine`]. The same log must give the same answers and the same state, whatever else
//! happens meanwhile. What it reports as durable must survive. A snapshot must have the state of the moment
//! when it was taken, and restoring it must give that state. `life` drives the machines. `snapshots` and
//! `hashes` have the checks of snapshots and state hashes.

mod hashes;
mod life;
mod snapshots;

use std::fmt::Debug;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Disk, Index, LogId, SnapshotReader, StateMachine};

use crate::{CrashDisk, Effort, Failure, MemDisk, Outcome, Random, Report, ensure, must};
use life::{Life, Schedule};

/// One entry of the log that the machines are given.
#[derive(Clone, Debug)]
struct Entry {
    at: LogId,
    /// `None` for an entry without a command.
    command: Option<Bytes>,
    /// The cluster's feature level from this entry on.
    level: u32,
}

/// The initial feature level of the cluster. An entry in the middle of the log raises it once.
const FOUNDED_AT: u32 = 1;

type Open<S> = dyn Fn(Arc<dyn Disk>) -> io::Result<S>;
type Digest<S> = dyn Fn(&S) -> Vec<u8>;

/// The checks of one kind of state machine.
///
/// ```
/// # use quorate::{Checkpointed, LogId, State};
/// # use quorate_conformance::{Effort, machine::Checks};
/// # #[derive(Default)]
/// # struct Counter(u64);
/// # impl State for Counter {
/// #     type Output = u64;
/// #     fn apply(&mut self, _at: LogId, _command: &bytes::Bytes) -> u64 { self.0 += 1; self.0 }
/// #     fn save(&self) -> Vec<u8> { self.0.to_le_bytes().to_vec() }
/// #     fn load(&mut self, saved: &[u8]) -> std::io::Result<()> {
/// #         self.0 = u64::from_le_bytes(saved.try_into().map_err(std::io::Error::other)?);
/// #         Ok(())
/// #     }
/// # }
/// let commands = (0..30).map(|_| bytes::Bytes::from_static(b"count"));
/// let checks = Checks::new(|disk| Ok(Checkpointed::open(disk, Counter::default())?.every(300)), commands);
/// let report = checks.run(Effort::quick())?;
/// assert!(report.crashes > 0);
/// # Ok::<(), quorate_conformance::Failure>(())
/// ```
pub struct Checks<S> {
    open: Box<Open<S>>,
    digest: Box<Digest<S>>,
    log: Vec<Entry>,
}

impl<S> Checks<S>
where
    S: StateMachine<Output: Debug>,
{
    /// Checks machines that `open` opens, with a log of these commands. Use a few dozen commands that reach
    /// as much of the machine as possible. They are applied many times.
    ///
    /// States are compared by the bytes of their snapshots, answers by their `Debug` output.
    pub fn new(
        open: impl Fn(Arc<dyn Disk>) -> io::Result<S> + 'static,
        commands: impl IntoIterator<Item = Bytes>,
    ) -> Checks<S> {
        let mut log = Vec::new();
        for command in commands {
            // The log also has entries without a command, and several terms.
            if log.len() % 6 == 0 {
                log.push(None);
            }
            log.push(Some(command));
        }
        let half = log.len() / 2;
        let raised = (half..log.len()).find(|n| log[*n].is_none());
        let entry = |(n, command): (usize, Option<Bytes>)| Entry {
            at: LogId::new(1 + n as u64 / 12, 1 + n as u64),
            command,
            level: FOUNDED_AT + u32::from(raised.is_some_and(|raised| n >= raised)),
        };
        Checks {
            open: Box::new(open),
            digest: Box::new(|machine| match machine.snapshot() {
                Ok(mut reader) => snapshots::read(&mut *reader, 1 << 20).unwrap_or_else(String::into_bytes),
                Err(error) => error.to_string().into_bytes(),
            }),
            log: log.into_iter().enumerate().map(entry).collect(),
        }
    }

    /// Compares states by this digest instead. Use it if equal states may have different snapshots, or if the
    /// machine has none.
    pub fn digest(self, digest: impl Fn(&S) -> Vec<u8> + 'static) -> Checks<S> {
        Checks {
            digest: Box::new(digest),
            ..self
        }
    }

    /// Runs all checks.
    ///
    /// # Errors
    /// The first that fails.
    pub fn run(&self, effort: Effort) -> Result<Report, Failure> {
        let mut report = Report::default();
        let mut run = |check: &'static str, outcome: Outcome| {
            report.checks += 1;
            outcome.map_err(|what| Failure { check, what })
        };
        run(
            "the same log produces the same responses and the same state",
            self.deterministic(),
        )?;
        run("the commands change the state", self.has_effects())?;
        run("a clean restart preserves the durable state", self.restarts())?;
        run(
            "a snapshot contains the state at the time it was taken",
            self.isolated_snapshots(),
        )?;
        run("restoring a snapshot gives its state, durably", self.restores())?;
        run("equal states have equal hashes", self.hashes())?;
        let mut crashes = 0;
        run(
            "a crash loses nothing that was reported durable",
            self.crashes(effort, &mut crashes),
        )?;
        run(
            "a crash while a snapshot is restored leaves the old state or the new one",
            self.crashes_in_restore(effort, &mut crashes),
        )?;
        report.crashes = crashes;
        Ok(report)
    }

    fn open_on(&self, disk: &Arc<dyn Disk>) -> Result<S, String> {
        let mut machine = must("open the state machine", (self.open)(disk.clone()))?;
        self.tell_level(&mut machine);
        Ok(machine)
    }

    /// Tells the feature level, as the node does at the start and after a restore.
    fn tell_level(&self, machine: &mut S) {
        let applied = machine.applied().index.0 as usize;
        let last = applied.checked_sub(1).and_then(|n| self.log.get(n));
        machine.level(last.map_or(FOUNDED_AT, |entry| entry.level));
    }

    fn restore(&self, machine: &mut S, at: LogId, snapshot: &[u8]) -> Outcome {
        must("restore a snapshot", machine.restore(at, &mut &snapshot[..]))?;
        life::end_batch(machine)?;
        self.tell_level(machine);
        Ok(())
    }

    fn fresh(&self) -> Result<S, String> {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        self.open_on(&disk)
    }

    /// The answers to the whole log and the state after it. The machine does nothing else.
    fn reference(&self) -> Result<(Vec<String>, Vec<u8>), String> {
        let mut life = Life::new(self.fresh()?, Schedule::Never);
        life.apply(&self.log)?;
        Ok((life.answers, (self.digest)(&life.machine)))
    }

    fn deterministic(&self) -> Outcome {
        let (answers, state) = self.reference()?;
        for seed in 0..6 {
            let mut life = Life::new(self.fresh()?, Schedule::Random(Random::new(seed)));
            life.apply(&self.log)?;
            self.compare_answers(&life.answers, &answers)?;
            ensure!(
                (self.digest)(&life.machine) == state,
                "two state machines that applied the same log have different states"
            );
        }
        Ok(())
    }

    /// Without a command that changes the state, the other checks would pass on any machine.
    fn has_effects(&self) -> Outcome {
        let mut life = Life::new(self.fresh()?, Schedule::Never);
        let mut first_answer = None;
        for entry in &self.log {
            let before = (self.digest)(&life.machine);
            life.apply(std::slice::from_ref(entry))?;
            if entry.command.is_none() {
                continue;
            }
            // A machine without snapshots may have no digest.
            if (self.digest)(&life.machine) != before || has_no_snapshots(&life.machine.snapshot()) {
                return Ok(());
            }
            first_answer = first_answer.or_else(|| life.answers.last().cloned());
        }
        first_answer.map_or(Ok(()), |answer| {
            Err(format!(
                "no command changed the state, so there is nothing to check. The first command returned \
                 {answer}. Use commands that the state machine executes: with `Sessions`, these are \
                 `SessionCommand::Plain {{ command }}.encode()`"
            ))
        })
    }

    fn compare_answers(&self, found: &[String], expected: &[String]) -> Outcome {
        for (entry, (found, expected)) in self.log.iter().zip(found.iter().zip(expected)) {
            ensure!(
                found == expected,
                "entry {} returned {found} on one state machine and {expected} on another",
                entry.at
            );
        }
        Ok(())
    }

    /// Checks what a newly opened machine reports, given the index that it had promised.
    fn check_opened(&self, machine: &S, reported_durable: Index) -> Outcome {
        let (applied, durable) = (machine.applied(), machine.durable());
        ensure!(
            durable >= reported_durable,
            "entries up to {reported_durable} were reported durable, but only those up to {durable} survived"
        );
        ensure!(
            applied.index == durable,
            "after opening, its applied index is {applied}, but its durable index is {durable}"
        );
        let known = self.log.iter().any(|entry| entry.at == applied);
        ensure!(
            known || applied == LogId::ZERO,
            "after opening, it has applied {applied}, which was never in the log"
        );
        Ok(())
    }

    /// Applies the rest of the log to a newly opened machine, and compares answers and state with the
    /// reference.
    fn replay(&self, machine: S, reference: &(Vec<String>, Vec<u8>)) -> Outcome {
        let from = machine.applied().index.0 as usize;
        let mut life = Life::new(machine, Schedule::Eager);
        life.apply(&self.log[from..])?;
        for (n, answer) in life.answers.iter().enumerate() {
            ensure!(
                *answer == reference.0[from + n],
                "entry {} returned {answer} when it was replayed after a restart, but originally returned {}",
                self.log[from + n].at,
                reference.0[from + n]
            );
        }
        ensure!(
            (self.digest)(&life.machine) == reference.1,
            "after replaying the log from {from}, the state differs from that of a state machine that never \
             stopped"
        );
        Ok(())
    }

    fn restarts(&self) -> Outcome {
        let reference = self.reference()?;
        for stop in (0..=self.log.len()).step_by(1 + self.log.len() / 12) {
            let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
            let mut life = Life::new(self.open_on(&disk)?, Schedule::Random(Random::new(stop as u64)));
            life.apply(&self.log[..stop])?;
            life.finish()?;
            let reported_durable = life.machine.durable();
            drop(life);
            let machine = self.open_on(&disk)?;
            self.check_opened(&machine, reported_durable)?;
            self.replay(machine, &reference)?;
        }
        Ok(())
    }

    /// The number of changing disk operations for the whole log.
    fn operations(&self) -> Result<u64, String> {
        let disk = CrashDisk::over(Arc::new(MemDisk::new()), 0);
        let mut life = Life::new(self.open_on(&must("mount", disk.mount())?)?, Schedule::Eager);
        life.apply(&self.log)?;
        life.finish()?;
        Ok(disk.operations())
    }

    fn crashes(&self, effort: Effort, crashes: &mut u64) -> Outcome {
        let reference = self.reference()?;
        for moment in effort.moments_of(self.operations()?) {
            for seed in 0..effort.outcomes {
                *crashes += 1;
                let disk = CrashDisk::over(Arc::new(MemDisk::new()), seed);
                disk.cut_power_after(moment);
                let reported_durable = self.life_with_crash(&disk, seed)?;
                must("cut the power", disk.power_off())?;
                let when = |what| format!("power failure at operation {moment}, outcome {seed}: {what}");
                let raw = must("mount", disk.mount())?;
                let machine = self.open_on(&raw).map_err(when)?;
                self.check_opened(&machine, reported_durable).map_err(when)?;
                self.replay(machine, &reference).map_err(when)?;
            }
        }
        Ok(())
    }

    /// Drives a machine until the power fails. Returns the index that it had reported as durable.
    fn life_with_crash(&self, disk: &CrashDisk, seed: u64) -> Result<Index, String> {
        let raw = must("mount", disk.mount())?;
        let Some(Ok(machine)) = life::catch_panic(|| self.open_on(&raw)) else {
            return Ok(Index::ZERO);
        };
        let schedule = match seed % 2 {
            0 => Schedule::Eager,
            _ => Schedule::Random(Random::new(seed)),
        };
        let mut life = Life::new(machine, schedule);
        // The process ends with the power, by an error or a panic.
        let ended = life::catch_panic(|| life.apply(&self.log).and_then(|()| life.finish()));
        let reported_durable = life.reported_durable;
        let _ = life::catch_panic(|| drop(life));
        match ended {
            Some(Err(what)) if !disk.is_off() => Err(what),
            _ => Ok(reported_durable),
        }
    }
}

/// Whether a machine reports that it has no snapshots. One that is never durable needs none.
fn has_no_snapshots(opened: &io::Result<Box<dyn SnapshotReader>>) -> bool {
    matches!(opened, Err(error) if error.kind() == io::ErrorKind::Unsupported)
}
