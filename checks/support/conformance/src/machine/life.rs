//! Drives one state machine like the node does. It applies entries, and runs one job at a time, which may
//! take a while.

use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_base::{Index, Job, StateMachine};

use super::Entry;
use crate::{Outcome, Random, ensure, must};

/// After urgent requests a machine must be durable within this many jobs.
const MAX_JOBS: usize = 1000;

/// When the driver asks for jobs and runs them.
pub(super) enum Schedule {
    /// Never, so everything stays in memory.
    Never,
    /// After every entry, urgently.
    Eager,
    /// Now and then, urgently or not. A job runs at once or some entries later. Snapshots are taken and
    /// dropped in between.
    Random(Random),
}

/// A state machine with its driver.
pub(super) struct Life<S> {
    pub machine: S,
    /// The answer to each entry. It is empty for entries without a command.
    pub answers: Vec<String>,
    /// The last durable index that the machine has reported.
    pub reported_durable: Index,
    schedule: Schedule,
    job: Option<Job>,
}

impl<S> Life<S>
where
    S: StateMachine<Output: Debug>,
{
    pub fn new(machine: S, schedule: Schedule) -> Life<S> {
        Life {
            answers: Vec::new(),
            reported_durable: machine.durable(),
            machine,
            schedule,
            job: None,
        }
    }

    /// Applies the next entries.
    pub fn apply(&mut self, entries: &[Entry]) -> Outcome {
        for entry in entries {
            let answer = match &entry.command {
                Some(command) => format!("{:?}", self.machine.apply(entry.at, command)),
                None => {
                    // This is a configuration entry. Most of them repeat the level.
                    self.machine.level(entry.level);
                    self.machine.skip(entry.at);
                    String::new()
                }
            };
            if let Some(error) = self.machine.failure() {
                return Err(format!("the state machine failed at entry {}: {error}", entry.at));
            }
            self.answers.push(answer);
            let applied = self.machine.applied();
            ensure!(
                applied == entry.at,
                "entry {} was applied, but `applied` returns {applied}",
                entry.at
            );
            self.after_entry()?;
        }
        end_batch(&mut self.machine)?;
        self.run_job()
    }

    fn after_entry(&mut self) -> Outcome {
        let (ask, urgent, run) = match &mut self.schedule {
            Schedule::Never => (false, false, false),
            Schedule::Eager => (true, true, true),
            Schedule::Random(random) => {
                if random.below(4) == 0 {
                    end_batch(&mut self.machine)?;
                }
                if random.below(8) == 0 {
                    // Taking a view of the state must not change it.
                    drop(self.machine.snapshot());
                }
                (random.below(2) == 0, random.below(4) == 0, random.below(3) == 0)
            }
        };
        self.check_durable()?;
        if ask && self.job.is_none() {
            end_batch(&mut self.machine)?;
            self.job = self.machine.job(urgent);
        }
        // With a backlog, the driver finishes the job before it applies more.
        if run || self.machine.backlog() {
            self.run_job()?;
        }
        self.check_durable()
    }

    fn run_job(&mut self) -> Outcome {
        if let Some(job) = self.job.take() {
            must("run a job", job())?;
        }
        self.check_durable()
    }

    /// Records the durable index that the machine reports.
    fn check_durable(&mut self) -> Outcome {
        let (durable, applied) = (self.machine.durable(), self.machine.applied().index);
        ensure!(
            durable <= applied,
            "entries up to {durable} are reported durable, but only {applied} is applied"
        );
        ensure!(
            durable >= self.reported_durable,
            "the durable index went back from {} to {durable}",
            self.reported_durable
        );
        self.reported_durable = durable;
        Ok(())
    }

    /// Stops the machine in order, after it has made everything durable.
    pub fn finish(&mut self) -> Outcome {
        self.run_job()?;
        for _ in 0..MAX_JOBS {
            self.job = self.machine.job(true);
            if self.job.is_none() {
                return Ok(());
            }
            self.run_job()?;
        }
        Err(format!(
            "the state machine still has work after {MAX_JOBS} calls of `job(true)`"
        ))
    }
}

/// Ends a batch of entries or a restore.
pub(super) fn end_batch(machine: &mut impl StateMachine) -> Outcome {
    machine.batch_applied();
    must("complete a batch", machine.failure().map_or(Ok(()), Err))
}

/// Runs code that may panic, as it may without power. Returns `None` if it does.
pub(super) fn catch_panic<T>(act: impl FnOnce() -> T) -> Option<T> {
    catch_unwind(AssertUnwindSafe(act)).ok()
}
