//! A simulated process: what `quorate_env` gets in place of the operating system.

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::task::Waker;
use std::time::{Duration, SystemTime};

use quorate_env::fs::FileSystem;
use quorate_env::simulation::{self, Task};
use quorate_test_cluster::parts::rng::Rng;
use tokio::sync::oneshot;

use super::mount::Mount;
use super::scheduler::Scheduler;
use super::{Journal, Volume, World, lock};

/// The time of day at which every run begins, since 1970.
const EPOCH: Duration = Duration::from_secs(1_800_000_000);

thread_local! {
    static CURRENT: RefCell<Option<Arc<Process>>> = const { RefCell::new(None) };
}

/// Whether and how a process has ended. Its files and connections look at this before each operation.
#[derive(Debug, Default)]
pub struct Life {
    has_ended: AtomicBool,
    has_lost_power: AtomicBool,
}

impl Life {
    pub fn is_alive(&self) -> bool {
        !self.has_ended.load(Relaxed)
    }

    pub fn has_lost_power(&self) -> bool {
        self.has_lost_power.load(Relaxed)
    }

    pub fn lose_power(&self) {
        self.has_lost_power.store(true, Relaxed);
        self.end();
    }

    pub fn end(&self) {
        self.has_ended.store(true, Relaxed);
    }
}

pub struct Process {
    name: String,
    pub life: Arc<Life>,
    /// Its warnings and errors.
    pub warnings: Mutex<Vec<(Duration, String)>>,
    pub(super) journal: Arc<Journal>,
    mount: Mount,
    /// The present step is that of a thread or of blocking work.
    pub(super) is_blocking: AtomicBool,
    /// While its disk hangs, the threads that wait for it.
    pub(super) hung: Mutex<Option<Vec<Waker>>>,
    max_segment_bytes: u32,
    rng: Mutex<Rng>,
    scheduler: Arc<Scheduler>,
    myself: Weak<Process>,
}

impl Process {
    pub fn start(world: &World, name: &str, volume: &Volume) -> Arc<Process> {
        let life = Arc::new(Life::default());
        let process = Arc::new_cyclic(|myself| Process {
            name: name.to_owned(),
            mount: Mount::new(volume.clone(), life.clone()),
            max_segment_bytes: *lock(&world.max_segment_bytes),
            life,
            is_blocking: AtomicBool::default(),
            hung: Mutex::default(),
            warnings: Mutex::default(),
            journal: world.journal.clone(),
            rng: Mutex::new(world.rng().fork()),
            scheduler: world.scheduler.clone(),
            myself: myself.clone(),
        });
        lock(&world.lives).push(process.life.clone());
        process
    }

    pub(super) fn current() -> Option<Arc<Process>> {
        CURRENT.with_borrow(Clone::clone)
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn is_alive(&self) -> bool {
        self.life.is_alive()
    }

    /// Ends the process at once. What it has written stays, synced or not.
    pub fn kill(&self) {
        self.life.end();
        self.scheduler.reap();
    }

    /// Makes its disk hang, or ends that. A step cannot be suspended, so all threads and all blocking work wait, as if
    /// each needed the disk. Timers and the network go on.
    pub fn hang(&self, hangs: bool) {
        let waiting = std::mem::replace(&mut *lock(&self.hung), hangs.then(Vec::new));
        waiting.into_iter().flatten().for_each(Waker::wake);
    }

    /// Runs `work` as a part of this process.
    pub fn enter<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        let outer = CURRENT.replace(Some(self.clone()));
        let result = simulation::enter(self.clone(), work);
        CURRENT.set(outer);
        result
    }

    /// Starts a task. The result is `None` if the process ends first.
    pub fn run<T, F>(self: &Arc<Self>, task: F) -> impl Future<Output = Option<T>> + use<T, F>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let life = self.life.clone();
        let task = async move {
            let result = task.await;
            // The power may have failed during this step.
            if life.is_alive() {
                drop(sender.send(result));
            }
        };
        self.scheduler.add(self.clone(), Box::pin(task));
        async { receiver.await.ok() }
    }
}

impl simulation::Process for Process {
    fn schedule(&self, task: Task) -> Box<dyn Send> {
        let myself = self.myself.upgrade().expect("it is in use");
        Box::new(self.scheduler.adopt(myself, task))
    }

    fn latency(&self) -> Duration {
        self.is_blocking.store(true, Relaxed);
        let rng = &mut *lock(&self.rng);
        Duration::from_millis(match rng.below(100) {
            0..60 => 0,
            60..98 => rng.within(1..4),
            _ => rng.log_within(4..100),
        })
    }

    fn random(&self) -> u64 {
        lock(&self.rng).word()
    }

    fn wall_clock(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + EPOCH + self.journal.now()
    }

    fn file_system(&self) -> &dyn FileSystem {
        &self.mount
    }

    fn max_segment_bytes(&self) -> u32 {
        self.max_segment_bytes
    }
}
