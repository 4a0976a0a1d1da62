//! The simulated world: processes, disks, a network and a clock, all determined by one seed. It knows nothing of what
//! the processes do.

mod bucket;
mod journal;
mod mount;
mod network;
mod process;
mod scheduler;
mod volume;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_test_cluster::parts::rng::{Rng, mix};

pub use bucket::{Access, Bucket, Condition};
pub use journal::Journal;
pub use network::{Network, Port, Site};
pub use process::Process;
pub use volume::{Countdown, Erased, Tree, Volume};

use crate::Excuse;
use process::Life;
use scheduler::Scheduler;

/// A scenario that takes more simulated time has failed.
const TIME_LIMIT: Duration = Duration::from_secs(3600);

/// A simulated process may panic while it holds a lock.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The result of a run.
#[derive(Debug)]
pub struct Run<T> {
    /// What the scenario has returned, or the rule that was violated.
    pub result: Result<T, String>,
    /// A hash of every step, message, disk operation and log line.
    pub hash: u64,
    /// What the processes and the scenario have logged.
    pub log: Vec<String>,
    /// The rules that were not applied, each with its first proof.
    pub excuses: BTreeMap<Excuse, String>,
}

impl<T> Run<T> {
    /// The result of the scenario.
    ///
    /// # Panics
    /// If a rule was violated or excused. The message has `what` was run, and the end of the log.
    #[track_caller]
    pub fn expect_success(self, what: impl std::fmt::Display) -> T {
        let end = &self.log[self.log.len().saturating_sub(200)..];
        match self.result {
            Ok(value) if self.excuses.is_empty() => value,
            Ok(_) => panic!("{what}: unexpected excuses: {:?}", self.excuses),
            Err(violation) => panic!("{what}: {violation}\n{}", end.join("\n")),
        }
    }

    /// Converts the result.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Run<U> {
        Run {
            result: self.result.map(convert),
            hash: self.hash,
            log: self.log,
            excuses: self.excuses,
        }
    }
}

pub struct World {
    pub journal: Arc<Journal>,
    pub network: Arc<Network>,
    excuses: Mutex<BTreeMap<Excuse, String>>,
    max_segment_bytes: Mutex<u32>,
    rng: Mutex<Rng>,
    scheduler: Arc<Scheduler>,
    lives: Mutex<Vec<Arc<Life>>>,
    volumes: Arc<Mutex<Vec<Volume>>>,
}

impl World {
    /// Runs a scenario in a new world. The scenario belongs to no process, and runs between their steps.
    pub fn run<T>(seed: u64, scenario: impl AsyncFnOnce(&World) -> Result<T, String>) -> Run<T> {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder
            .enable_time()
            .start_paused(true)
            .build()
            .expect("it needs no resources");
        let (_entered, _logging) = (runtime.enter(), tracing::subscriber::set_default(journal::Logger));
        let (mut rng, journal) = (Rng::new(seed), Arc::new(Journal::new()));
        let world = World {
            network: Arc::new(Network::new(rng.fork(), journal.clone())),
            scheduler: Arc::new(Scheduler::new(rng.fork())),
            rng: Mutex::new(rng),
            excuses: Mutex::default(),
            max_segment_bytes: Mutex::new(u32::MAX),
            lives: Mutex::default(),
            volumes: Arc::default(),
            journal,
        };
        let result = catch_unwind(AssertUnwindSafe(|| {
            let mut scenario = pin!(tokio::time::timeout(TIME_LIMIT, scenario(&world)));

            let ended = runtime.block_on(poll_fn(|context| {
                let polled = scenario.as_mut().poll(context);
                world.scheduler.run(context, &world.journal);
                polled
            }));
            ended.unwrap_or_else(|_| Err("the scenario does not end".into()))
        }));
        let result = result.unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            Err(format!(
                "a panic: {}",
                text.or(panic.downcast_ref::<&str>().copied()).unwrap_or_default()
            ))
        });
        lock(&world.lives).iter().for_each(|life| life.end());
        world.scheduler.reap();
        // A killed process leaves reference cycles behind, and some of them have open files.
        lock(&world.volumes)
            .iter()
            .for_each(|volume| volume.medium().files.clear());
        let (hash, log) = world.journal.take();
        // A member restarts optional tasks after a panic, and reports others as the reason for its end.
        let panic = log.iter().find(|line| line.contains("panic"));
        let result = panic.map_or(result, |line| Err(line.clone()));
        let excuses = lock(&world.excuses).clone();
        Run {
            result,
            hash,
            log,
            excuses,
        }
    }

    /// Gives 15 of 16 seeds small log segments. Most of a run's time would otherwise go to the zeros in unused ones.
    pub fn choose_segment_size(&self, seed: u64) {
        if !mix(seed).is_multiple_of(16) {
            *lock(&self.max_segment_bytes) = 512 << 10;
        }
    }

    /// Records that a rule is not applied, and the facts that justify it.
    pub fn excuse(&self, excuse: Excuse, proof: String) {
        lock(&self.excuses).entry(excuse).or_insert(proof);
    }

    /// Reports that a fault or an operation has not taken place, unless the other one of its pair explains that.
    pub fn missed(&self, miss: String, is_explained: bool) -> Result<(), String> {
        if !is_explained {
            return Err(miss);
        }
        self.excuse(Excuse::Preempted, miss);
        Ok(())
    }

    /// The random numbers of the scenario.
    pub fn rng(&self) -> MutexGuard<'_, Rng> {
        lock(&self.rng)
    }

    pub fn coin(&self) -> bool {
        self.rng().coin()
    }

    /// Waits for a time in this range of milliseconds. Each order of magnitude is equally likely.
    pub async fn pause(&self, millis: std::ops::Range<u64>) {
        let millis = self.rng().log_within(millis);
        tokio::time::sleep(Duration::from_millis(millis)).await;
    }

    /// Waits until the processes have logged some more lines, or have been silent for a while. They log each step of a
    /// repair, so this tends to end in the middle of one.
    pub async fn pause_during_activity(&self) {
        let lines = self.rng().log_within(1..48);
        for _ in 0..lines {
            if tokio::time::timeout(Duration::from_secs(3), self.journal.logged.notified())
                .await
                .is_err()
            {
                return;
            }
        }
        if self.coin() {
            self.pause(1..50).await;
        }
    }

    pub fn bucket(&self) -> Arc<Bucket> {
        Arc::new(Bucket::new(self.rng().fork(), self.journal.clone()))
    }

    pub fn volume(&self) -> Volume {
        let volume = Volume::new(
            self.rng().fork(),
            self.journal.clone(),
            Arc::downgrade(&self.volumes),
        );
        lock(&self.volumes).push(volume.clone());
        volume
    }
}

/// Runs `main` to its end, and `background` beside it.
pub async fn beside<T>(main: impl Future<Output = T>, background: impl Future<Output = T>) -> T {
    tokio::select! {
        biased;
        result = main => result,
        result = background => result,
    }
}
