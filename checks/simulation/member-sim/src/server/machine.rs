//! A machine that runs one member: its disk, its flags, and its current process.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quorate::rejoin::Advice;
use quorate_member::Replica;
use tokio::time::timeout;

use super::serve::{DATA, Flags, Identity, Shared, serve};
use crate::world::{Port, Process, Site, Tree, Volume, World, lock};

/// How long a process may take to notice that its open files were deleted.
const UNNOTICED: Duration = Duration::from_secs(2);

/// A clean shutdown that takes longer is ended by a kill.
const SHUTDOWN: Duration = Duration::from_secs(5);

pub struct Machine<'a> {
    world: &'a World,
    /// Its name in the log.
    pub label: String,
    pub site: Site,
    /// Where it listens, which for a clone may not be where its flags say.
    pub address: String,
    pub flags: RefCell<Flags>,
    pub volume: Volume,
    /// Its real data directory, while another is mounted in its place, and whether that one is falsified.
    pub unmounted: RefCell<Option<(Tree, bool)>>,
    /// A fault has put a wrong value into the store of its present directory.
    pub is_falsified: Cell<bool>,
    /// The same, for any directory that it has had.
    pub was_falsified: Cell<bool>,
    /// Its present directory is that of a member of the second cluster.
    pub is_foreign: Cell<bool>,
    /// Its present directory is an older copy.
    pub is_rolled_back: Cell<bool>,
    /// That copy has every entry that the witness knew of.
    pub satisfies_witness: Cell<bool>,
    /// Its address leads to the second cluster.
    pub is_crossed: Cell<bool>,
    current: RefCell<Option<Started>>,
    /// The ID under which its present directory must never start again, by repair rule 1.
    forbidden: Cell<Option<Identity>>,
    replaced_at: Cell<Duration>,
    /// When a process may have had a deleted store open without noticing.
    without_store: RefCell<Range<Duration>>,
}

#[derive(Clone)]
struct Started {
    process: Arc<Process>,
    port: Arc<Port>,
    shared: Arc<Shared>,
}

impl<'a> Machine<'a> {
    pub fn new(world: &'a World, label: String, site: Site, flags: Flags) -> Machine<'a> {
        Machine {
            world,
            label,
            site,
            address: flags.address().to_owned(),
            flags: RefCell::new(flags),
            volume: world.volume(),
            unmounted: RefCell::default(),
            is_falsified: Cell::default(),
            was_falsified: Cell::default(),
            is_foreign: Cell::default(),
            is_rolled_back: Cell::default(),
            satisfies_witness: Cell::default(),
            is_crossed: Cell::default(),
            current: RefCell::default(),
            forbidden: Cell::default(),
            replaced_at: Cell::default(),
            without_store: RefCell::default(),
        }
    }

    fn started(&self) -> Option<Started> {
        self.current.borrow().clone()
    }

    /// The cluster of its running node.
    pub fn cluster(&self) -> Option<u64> {
        self.replica().map(|it| it.node().status().cluster)
    }

    /// The history ID of its running node.
    pub fn history(&self) -> Option<u64> {
        self.replica()?.node().repair_status().history.id
    }

    /// The time since the node of its last process first ran.
    pub fn uptime(&self) -> Option<Duration> {
        Some(self.started()?.shared.running_since.get()?.elapsed())
    }

    /// Whether its present process has had a connection with that machine's address.
    pub fn has_met(&self, other: &Machine<'_>) -> bool {
        self.started().is_some_and(|it| it.port.has_met(&other.address))
    }

    pub fn name(&self) -> String {
        self.flags.borrow().name.clone()
    }

    pub fn is_running(&self) -> bool {
        self.started().is_some_and(|started| started.process.is_alive())
    }

    /// Starts a process, unless one is running.
    pub fn start(&self) {
        if self.is_running() {
            return;
        }
        self.kill();
        let now = self.world.journal.now();
        self.without_store.replace_with(|it| it.start..it.end.min(now));
        let process = Process::start(self.world, &self.label, &self.volume);
        let port = self
            .world
            .network
            .listen(self.site, &self.address, process.life.clone());
        let (flags, shared) = (self.flags.borrow().clone(), Arc::new(Shared::default()));
        let options = format!(
            "auto-rejoin {}, recover-from {:x?}",
            flags.auto_rejoin, flags.recover_from
        );
        self.world
            .journal
            .log(&self.label, &format!("process starts: {options}"));
        let started = Started {
            process: process.clone(),
            port: port.clone(),
            shared: shared.clone(),
        };
        drop(started.process.run(async move {
            if let Err(exit) = serve(flags, port, &shared).await
                && process.is_alive()
            {
                tracing::error!("process exits: {exit}");
            }
            process.life.end();
        }));
        self.current.replace(Some(started));
    }

    /// Ends the process at once.
    pub fn kill(&self) {
        let Some(Started { process, shared, .. }) = self.started() else {
            return;
        };
        process.kill();
        let replica = lock(&shared.replica).take();
        process.enter(|| drop(replica));
        let has_asked = lock(&process.warnings)
            .iter()
            .any(|(at, warning)| *at > self.replaced_at.get() && warning.contains("cannot use its data"));
        let can_record = !self.volume.is_filled() && self.volume.list(DATA).contains(&"identity".into());
        if let Some(id) = lock(&shared.rejected_as)
            .take()
            .filter(|_| has_asked && can_record)
        {
            self.forbidden.set(Some(id));
            lock(&shared.started_as).clear();
        }
    }

    /// Shuts the process down cleanly, if it can do that.
    pub async fn stop(&self) {
        if let Some(started) = self.started().filter(|_| self.replica().is_some()) {
            started.shared.stop.notify_one();
            let _ = timeout(SHUTDOWN, started.process.run(std::future::pending::<()>())).await;
        }
        self.kill();
    }

    pub fn lose_power(&self) {
        self.volume.lose_power();
        self.started()
            .inspect(|started| started.process.life.lose_power());
        self.kill();
    }

    /// Makes its disk hang, or ends that. A restart ends it too.
    pub fn hang(&self, hangs: bool) {
        self.started().inspect(|started| started.process.hang(hangs));
    }

    /// Drops all traffic of its current process, except with the witness.
    pub fn isolate(&self) {
        self.started().inspect(|started| started.port.isolate(true));
    }

    pub fn is_isolated(&self) -> bool {
        self.started().is_some_and(|it| it.port.is_silent())
    }

    /// Breaks its connections.
    pub fn disconnect(&self) {
        self.started()
            .inspect(|started| started.port.disconnect(Duration::ZERO));
    }

    /// Puts another data directory in place, and returns the former.
    pub fn replace_data(&self, data: Option<Tree>) -> Option<Tree> {
        self.forbidden.set(None);
        self.is_falsified.set(false);
        self.is_foreign.set(false);
        self.is_rolled_back.set(false);
        self.replaced_at.set(self.world.journal.now());
        self.volume.replace(DATA, data)
    }

    /// Whether its directory was replaced so recently that its process may not have noticed.
    pub fn has_just_lost_files(&self) -> bool {
        self.world.journal.now() < self.replaced_at.get() + UNNOTICED
    }

    /// Deletes the file `store`.
    pub fn delete_store(&self) {
        self.volume.replace(format!("{DATA}/store"), None);
        if self.is_running() {
            let now = self.world.journal.now();
            self.without_store.replace(now..now + UNNOTICED);
        }
    }

    /// Whether its store had been deleted so recently at this time that its process may not have noticed.
    pub fn had_just_lost_store(&self, at: Duration) -> bool {
        self.without_store.borrow().contains(&at)
    }

    /// Runs a program of the operator's on this machine.
    pub fn offline<T>(&self, program: impl FnOnce() -> T) -> T {
        let process = Process::start(self.world, &self.label, &self.volume);
        let result = process.enter(program);
        process.kill();
        result
    }

    /// The member, while its node runs. Only its cheap getters may be called outside of [`call`](Machine::call).
    pub fn replica(&self) -> Option<Arc<Replica>> {
        let started = self.started().filter(|started| started.process.is_alive())?;
        lock(&started.shared.replica).clone()
    }

    /// Makes a request to the member. `None` if it is not running, or does not respond in time.
    pub async fn call<T, F>(&self, limit: Duration, request: impl FnOnce(Arc<Replica>) -> F) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let request = timeout(limit, request(self.replica()?));
        self.started()?.process.run(request).await?.ok()
    }

    /// What the supervisor of the last process has said last.
    pub fn advice(&self) -> Option<Advice> {
        lock(&self.started()?.shared.advisor).advice()
    }

    /// The warnings and errors of the last process, newest first.
    #[cfg(test)]
    pub fn warnings(&self) -> Vec<String> {
        let Some(started) = self.started() else {
            return Vec::new();
        };
        let warnings = lock(&started.process.warnings);
        warnings
            .iter()
            .rev()
            .map(|(_, warning)| warning.clone())
            .collect()
    }

    /// Repair rule 1: data that was rejected or incomplete once does not start again under its ID.
    pub fn check_id(&self) -> Result<(), String> {
        let ids = self
            .started()
            .map(|started| lock(&started.shared.started_as).clone());
        match self
            .forbidden
            .get()
            .filter(|id| ids.is_some_and(|ids| ids.contains(id)))
        {
            Some((_, id)) => Err(format!(
                "{} has started again as {:x}, although that data was rejected",
                self.label, id.0
            )),
            None => Ok(()),
        }
    }
}

impl Drop for Machine<'_> {
    fn drop(&mut self) {
        self.kill();
    }
}
