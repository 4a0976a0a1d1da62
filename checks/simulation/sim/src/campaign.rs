//! Runs many seeds on several threads, and sums them up: operations by kind and outcome, faults, virtual
//! time, elections, excuses and failures. The program prints the sum.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use quorate_base::Shrink;
use quorate_kv::Command;
use quorate_node::session::Answer;

use crate::coverage::Coverage;
use crate::failure::{Failure, catch};
use crate::finish::{Report, Verdict, run};
use crate::healed_core::Excuse;
use crate::history::{Action, Call, Outcome};
use crate::params::Params;
use crate::trace::Nanos;
use crate::zookeeper;

/// At most one of this many seeds may be excused from a demand for liveness.
const EXCUSED_OF: u64 = 1_000;

/// Which seeds are run, and how.
#[derive(Clone, Debug)]
pub struct Campaign {
    /// The first seed.
    pub first: u64,
    /// The largest number of seeds.
    pub seeds: u64,
    /// No further seed begins after this many operations.
    pub operations: Option<u64>,
    /// The number of threads.
    pub threads: usize,
    /// Each seed runs twice, and both runs must be equal to the last event.
    pub twice: bool,
    /// The clusters have ZooKeeper clients, and those of odd seeds also Consul clients.
    pub zookeeper: bool,
    /// The seed also chooses [`Params::shrink`].
    pub tiny: bool,
}

/// The kind of a client's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Asked {
    /// A key was put.
    Put,
    /// A key was deleted.
    Delete,
    /// A transaction.
    Txn,
    /// A compaction.
    Compact,
    /// A lease was granted or revoked.
    Lease,
    /// A lease was renewed.
    Renewal,
    /// A command of a client session.
    Session,
    /// A watcher was created, the first time or again at another node.
    Watch,
    /// Another command.
    Command,
    /// A linearizable read.
    Read,
    /// A read of one node's state.
    SerializableRead,
}

/// The outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ended {
    /// Done or read.
    Ok,
    /// Answered with an error of the store.
    Error,
    /// Certainly not done.
    NotDone,
    /// Nobody knows.
    Unknown,
}

/// The sum of a campaign.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// Seeds that passed.
    pub passed: u64,
    /// The seeds that failed, with their failures.
    pub failed: BTreeMap<u64, Failure>,
    /// The seeds that were excused from the demand on the healed core, with the proof.
    pub excused: BTreeMap<u64, Excuse>,
    /// The number of requests by kind and outcome.
    pub operations: BTreeMap<(Asked, Ended), u64>,
    /// The faults and rare events of all runs.
    pub coverage: Coverage,
    /// The number of terms with a leader.
    pub elections: u64,
    /// Virtual time of all runs.
    pub elapsed: Nanos,
    /// What the ZooKeeper and Consul workloads did in all runs.
    pub zookeeper: zookeeper::Counts,
    /// The first seed that has not begun.
    pub next: u64,
}

impl Tally {
    /// The number of all requests.
    pub fn total(&self) -> u64 {
        self.operations.values().sum()
    }

    /// The number of seeds that have ended.
    pub fn seeds(&self) -> u64 {
        self.passed + self.failed.len() as u64
    }

    /// Whether too many seeds were excused.
    pub fn is_excused_too_often(&self) -> bool {
        self.excused.len() as u64 * EXCUSED_OF > self.seeds()
    }

    /// The exit code for the worst failure.
    pub fn exit_code(&self) -> u8 {
        let excuses = self
            .is_excused_too_often()
            .then(|| Failure::Liveness(String::new()));
        let failures = self.failed.values().chain(&excuses);
        failures.map(Failure::exit_code).max().unwrap_or(0)
    }

    fn add(&mut self, seed: u64, result: Result<Report, Failure>) {
        let report = match result {
            Ok(report) => report,
            Err(failure) => {
                self.failed.insert(seed, failure);
                return;
            }
        };
        self.passed += 1;
        self.coverage.add(&report.coverage);
        self.elections += report.elections as u64;
        self.elapsed += report.elapsed;
        self.excused.extend(report.excused.map(|excuse| (seed, excuse)));
        for call in &report.calls {
            *self.operations.entry((asked(call), ended(call))).or_default() += 1;
        }
        for (what, count) in report.zookeeper {
            *self.zookeeper.entry(what).or_default() += count;
        }
        let watches = (Asked::Watch, Ended::Ok);
        *self.operations.entry(watches).or_default() += report.watch_requests;
    }
}

fn asked(call: &Call) -> Asked {
    match &call.action {
        Action::Write(Command::Put(_)) => Asked::Put,
        Action::Write(Command::DeleteRange(_)) => Asked::Delete,
        Action::Write(Command::Txn(_)) => Asked::Txn,
        Action::Write(Command::Compact { .. }) => Asked::Compact,
        Action::Write(Command::LeaseGrant { .. } | Command::LeaseRevoke { .. }) => Asked::Lease,
        Action::Write(_) => Asked::Command,
        Action::Renew { .. } => Asked::Renewal,
        Action::Session(_) => Asked::Session,
        Action::Read {
            serializable: false, ..
        } => Asked::Read,
        Action::Read {
            serializable: true, ..
        } => Asked::SerializableRead,
    }
}

fn ended(call: &Call) -> Ended {
    match &call.outcome {
        Outcome::Written(Ok(_)) | Outcome::Read(Ok(_)) => Ended::Ok,
        Outcome::Renewed { ttl: Some(_), .. }
        | Outcome::Session(Answer::Opened(_) | Answer::Done(_) | Answer::Closed) => Ended::Ok,
        Outcome::Written(Err(_))
        | Outcome::Read(Err(_))
        | Outcome::Renewed { ttl: None, .. }
        | Outcome::Session(_) => Ended::Error,
        Outcome::NotDone => Ended::NotDone,
        Outcome::Unknown => Ended::Unknown,
    }
}

impl Campaign {
    /// The parameters of a seed.
    pub fn params(&self, seed: u64) -> Params {
        let mut params = if self.zookeeper {
            zookeeper::draw(seed)
        } else {
            Params::draw(seed)
        };
        if self.tiny {
            params.shrink = Shrink::by(seed);
        }
        params
    }

    /// The command that runs a seed again and draws a picture of it.
    pub fn replay(&self, seed: u64) -> String {
        let workload = if self.zookeeper { " --zookeeper" } else { "" };
        let tiny = if self.tiny { " --tiny" } else { "" };
        format!(
            "cargo run --release -p quorate-sim --{workload}{tiny} --seed {seed} --trace seed-{seed}.html"
        )
    }

    /// Runs the campaign. It calls `on_end` after every seed, with the seed, its failure if it failed, and
    /// the sum so far. `judge` may find more faults in a run that passed.
    pub fn run(
        &self,
        judge: impl Fn(&Report) -> Result<(), String> + Sync,
        on_end: impl Fn(u64, Option<&Failure>, &Tally) + Sync,
    ) -> Tally {
        let tally = Mutex::new(Tally {
            next: self.first,
            ..Tally::default()
        });
        std::thread::scope(|scope| {
            for _ in 0..self.threads.max(1) {
                scope.spawn(|| {
                    while let Some(seed) = self.begin(lock(&tally)) {
                        let result = self.run_seed(seed, &judge);
                        let failure = result.as_ref().err().cloned();
                        let mut tally = lock(&tally);
                        tally.add(seed, result);
                        on_end(seed, failure.as_ref(), &tally);
                    }
                });
            }
        });
        tally
            .into_inner()
            .unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    fn begin(&self, mut tally: MutexGuard<'_, Tally>) -> Option<u64> {
        let enough = self.operations.is_some_and(|wanted| tally.total() >= wanted);
        let seed = tally.next;
        if enough || seed >= self.first.saturating_add(self.seeds) {
            return None;
        }
        tally.next += 1;
        Some(seed)
    }

    fn run_seed(&self, seed: u64, judge: &impl Fn(&Report) -> Result<(), String>) -> Result<Report, Failure> {
        // No panic of the code under test should get here. If one does, only this seed fails.
        let once = || catch(|| run(self.params(seed), false)).map_err(Failure::Crash);
        let result = once()?;
        if self.twice {
            let hash = |result: &Verdict| match result {
                Ok(report) => report.trace_hash,
                Err((_, hash)) => *hash,
            };
            let (first, second) = (hash(&result), hash(&once()?));
            if first != second {
                let what = format!("one seed, two runs: their traces are {first:016x} and {second:016x}");
                return Err(Failure::Correctness(what));
            }
        }
        let report = result.map_err(|(failure, _)| failure)?;
        judge(&report).map_err(Failure::Correctness)?;
        Ok(report)
    }
}

fn lock(tally: &Mutex<Tally>) -> MutexGuard<'_, Tally> {
    tally.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
}
