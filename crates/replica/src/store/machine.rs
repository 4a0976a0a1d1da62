//! The key-value store as the replicated state machine: [`Kv`], and what the rest of the server needs from
//! it. Watchers get events, the leader's lessor gets grants and revocations, headers get the revision.
//! Nothing here changes what a command does.

use std::io;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use bytes::Bytes;
use quorate_base::{
    Damage, DamageKind, Digest, Disk, Index, Job, LogId, LogRetention, SnapshotReader, StateMachine,
};
use quorate_kv::{AlarmKind, Applied, Command, Error, Kv, Options, Response};
use tokio::sync::{Notify, mpsc};

use super::deferred::{Deferred, Written};
use super::leases::Leases;
use super::shared_kv::SharedKv;
use crate::cluster::archiver::Archiver;
use crate::cluster::repair::Repairs;
use crate::diagnostics::metrics::Operations;
use crate::gate::auth::Authentication;
use crate::gate::budget::Budget;
use crate::keyspaces::etcd::hub::ChargedBatch;
use crate::keyspaces::zookeeper::TreeObserver;
use crate::records::events::EventLog;
use crate::records::journal::{Journal, Recorder};

/// The state of the store, which every task can read at any time.
#[derive(Debug, Default)]
pub(crate) struct StoreStatus {
    revision: AtomicI64,
    disk_full: AtomicBool,
    /// Whether puts are refused because of the NOSPACE alarm.
    no_space_alarm: AtomicBool,
    /// Whether the keys of some member are known to be damaged.
    corrupt_alarm: AtomicBool,
    /// Whether entries have waited for a flush since flow control last asked.
    backlog: AtomicBool,
    /// Whether a read hit a corrupt block of the store's file before the store was opened.
    was_damaged: AtomicBool,
    pub repairs: Repairs,
    pub hashing: crate::cluster::consistency::Hashing,
    /// Counts for the metrics.
    pub operations: Operations,
    /// Notified when background work of the store has ended.
    pub work_done: Notify,
}

impl StoreStatus {
    /// The store's revision after the last applied batch.
    pub fn revision(&self) -> i64 {
        self.revision.load(Relaxed)
    }

    /// Whether the store found the disk of this member full.
    pub fn disk_full(&self) -> bool {
        self.disk_full.load(Relaxed)
    }

    /// Whether entries have waited for a flush since the last call.
    pub fn take_backlog(&self) -> bool {
        self.backlog.swap(false, Relaxed)
    }

    /// Whether puts are refused for the NOSPACE alarm of any member.
    pub fn no_space_alarm(&self) -> bool {
        self.no_space_alarm.load(Relaxed)
    }

    /// See [`Kv::was_damaged`].
    pub fn was_damaged(&self) -> bool {
        self.was_damaged.load(Relaxed)
    }

    /// Whether there is a CORRUPT alarm, for whichever member.
    pub fn corrupt_alarm(&self) -> bool {
        self.corrupt_alarm.load(Relaxed)
    }
}

/// What the rest of the server needs from the state machine.
pub(crate) struct Observers {
    pub store_status: Arc<StoreStatus>,
    pub leases: Arc<Leases>,
    pub auth: Arc<Authentication>,
    pub budget: Arc<Budget>,
    pub deferred: Arc<Deferred>,
    pub journal: Arc<Journal>,
    pub event_log: Arc<EventLog>,
    /// Every batch of events, for the watch hub. Applying must not wait for watchers, so the channel has no bound.
    /// Instead, a batch that exceeds the budget loses its events, and watchers read them from history.
    pub events: mpsc::UnboundedSender<ChargedBatch>,
    /// Present if the server keeps an archive.
    pub backup: Option<Arc<dyn Archiver>>,
    pub consul: Arc<crate::keyspaces::consul::Shared>,
    /// Set if the server listens for ZooKeeper clients.
    pub tree: Arc<OnceLock<Arc<dyn TreeObserver>>>,
}

/// The replicated state machine of a server.
pub struct KvMachine {
    kv: Arc<SharedKv>,
    observers: Observers,
    recorder: Recorder,
    /// Why a command was applied only in part. Nothing is published until the store is rebuilt.
    failure: Option<String>,
}

impl KvMachine {
    /// Opens the store. Events begin after the store's present revision.
    pub(crate) fn open(disk: Arc<dyn Disk>, options: Options, observers: Observers) -> io::Result<KvMachine> {
        let (has_store, repairs) = (Kv::exists(&*disk)?, &observers.store_status.repairs);
        let kv = Kv::open_repairable(disk.clone(), options)?;
        let has_run = repairs.history.open(disk.clone(), crate::now_millis());
        repairs.lost_store.store(has_run && !has_store, Relaxed);
        if let Some(backup) = &observers.backup {
            backup.opened(&*disk, kv.applied().index, kv.revision());
        }
        observers.event_log.store_opened(&kv);
        observers.journal.attach(disk);
        let machine = KvMachine {
            recorder: Recorder::new(
                observers.journal.clone(),
                observers.event_log.clone(),
                kv.revision(),
            ),
            kv: Arc::new(SharedKv::new(kv)),
            observers,
            failure: None,
        };
        machine.publish_state(&machine.kv.read());
        machine.publish_damage(&machine.kv.read());
        Ok(machine)
    }

    /// The store.
    pub fn kv(&self) -> impl Deref<Target = Kv> {
        self.kv.read()
    }

    /// The store for clients' threads.
    pub(crate) fn shared(&self) -> Arc<SharedKv> {
        self.kv.clone()
    }

    /// Applies a command with `apply`, and tells the observers.
    fn apply_with(
        &mut self,
        command: &Bytes,
        apply: impl FnOnce(&mut Kv, &Observers) -> Result<Applied, Error>,
    ) -> Result<Applied, Error> {
        let mut kv = self.kv.write();
        let started = Instant::now();
        self.recorder.begin();
        let output = apply(&mut kv, &self.observers);
        if let Err(Error::Storage(why)) = &output {
            self.failure = Some(why.clone());
            return output;
        }
        let timings = &self.observers.store_status.operations.timings;
        timings.applied(command, &output, started);
        self.note_for_backup(&kv);
        if let Some((id, outcome)) = kv.take_consul_outcome()
            && let Some(client) = self.observers.consul.outcomes.deliver(id, outcome)
        {
            self.recorder.note_client(&kv, client);
        }
        if let Ok(applied) = &output {
            self.observers.store_status.operations.applied(applied);
            self.observers.leases.applied(&kv, command, applied);
            self.observers.event_log.applied(&kv, &applied.response);
            if !kv.zookeeper_effects().is_empty()
                && let Some(tree) = self.observers.tree.get()
            {
                tree.applied(kv.zookeeper_effects());
            }
            if self.recorder.applied(command, applied) {
                self.recorder.report_deletes(&kv, command);
            }
            if let Response::Auth { index } = applied.response {
                let command = Command::decode(command).expect("it was just applied");
                self.observers.auth.applied(kv.auth(), &command, index.0);
            }
        }
        output
    }

    fn note_for_backup(&self, kv: &Kv) {
        if let Some(backup) = &self.observers.backup {
            backup.applied(kv.applied().index, kv.revision());
        }
    }

    fn publish_damage(&self, kv: &Kv) {
        let was_damaged = &self.observers.store_status.was_damaged;
        was_damaged.store(kv.was_damaged(), Relaxed);
    }

    /// Replaces the whole store, and tells the observers that keep a position in it.
    fn replace_store(&mut self, replace: impl FnOnce(&mut Kv) -> io::Result<()>) -> io::Result<()> {
        // This takes minutes if the snapshot is large, and clients' threads must not wait for a lock.
        let mut kv = self.kv.take().expect("a machine has its store");
        let replaced = replace(&mut kv);
        self.kv.put(kv);
        if replaced.as_ref().is_err_and(quorate_base::disk::is_full) {
            self.observers.store_status.disk_full.store(true, Relaxed);
        }
        replaced?;
        if let Some(tree) = self.observers.tree.get() {
            tree.store_replaced();
        }
        self.observers.event_log.store_opened(&self.kv.read());
        self.note_for_backup(&self.kv.read());
        self.recorder.skip_to(self.kv.read().revision());
        self.publish_damage(&self.kv.read());
        Ok(())
    }

    fn publish_state(&self, kv: &Kv) {
        self.observers.store_status.revision.store(kv.revision(), Relaxed);
        let alarms = kv.alarms();
        let raised = |kind| alarms.iter().any(|alarm| alarm.kind == kind);
        let corrupt_alarm = raised(AlarmKind::Corrupt);
        self.observers
            .store_status
            .corrupt_alarm
            .store(corrupt_alarm, Relaxed);
        // CORRUPT refuses puts, too, and its error comes before that of NOSPACE.
        let no_space_alarm = raised(AlarmKind::NoSpace) && !corrupt_alarm;
        self.observers
            .store_status
            .no_space_alarm
            .store(no_space_alarm, Relaxed);
        self.observers
            .store_status
            .disk_full
            .store(kv.space_low(), Relaxed);
        self.observers.auth.publish(kv.auth());
    }
}

impl StateMachine for KvMachine {
    type Output = Result<Applied, Error>;

    fn apply(&mut self, at: LogId, command: &Bytes) -> Self::Output {
        if !self.observers.deferred.is_registered(command) {
            return self.apply_with(command, |kv, _| kv.apply(at, command));
        }
        self.apply_with(command, |kv, observers| {
            let (output, complete) = kv.apply_bounded(at, command);
            if let (Ok(applied), Some(response)) = (&output, complete) {
                let budget = &observers.budget;
                // Reads alone may fill the pool. They can wait and this cannot, so it may draw on the reserve.
                let has_room = budget.views.used() < 2 * budget.views.capacity();
                let written = has_room.then(|| Written {
                    _pins: budget.pin(response.view()),
                    response,
                });
                observers.deferred.put(command, applied.clone(), written);
            }
            output
        })
    }

    fn apply_without_output(&mut self, at: LogId, command: &Bytes) {
        // An error is an output too.
        let _ = self.apply_with(command, |kv, _| kv.apply_without_keys(at, command));
    }

    fn conflict_key(command: &Bytes) -> Option<u64> {
        Command::conflict_key(command)
    }

    fn skip(&mut self, at: LogId) {
        let mut kv = self.kv.write();
        kv.skip(at);
        self.note_for_backup(&kv);
    }

    fn failure(&mut self) -> Option<io::Error> {
        Some(Damage::new(DamageKind::Corrupt, self.failure.as_ref()?).into())
    }

    fn batch_applied(&mut self) {
        self.recorder.end_batch();
        if self.failure.is_some() {
            return;
        }
        let events = {
            let mut kv = self.kv.write();
            kv.batch_applied();
            self.publish_state(&kv);
            kv.take_events()
        };
        if let Some(batch) = events {
            self.observers.consul.waiters.notify(&batch);
            let budget = &self.observers.budget;
            let batch = if budget.events_are_full() {
                Arc::new(batch.as_gap())
            } else {
                batch
            };
            let charge = budget.events.charge(batch.bytes());
            // Fails only while the server stops.
            let _ = self.observers.events.send((batch, charge));
        }
        self.kv.publish();
        if let Some(tree) = self.observers.tree.get() {
            tree.batch_applied();
        }
    }

    fn applied(&self) -> LogId {
        self.kv.read().applied()
    }

    fn durable(&self) -> Index {
        self.kv.read().durable()
    }

    fn job(&mut self, urgent: bool) -> Option<Job> {
        let mut kv = self.kv.write();
        let job = kv.job(urgent);
        self.observers.store_status.operations.timings.observe_jobs(&kv);
        if self.failure.is_none() {
            self.publish_state(&kv);
        }
        // A defragmentation may have replaced the file.
        if self.observers.store_status.was_damaged() {
            self.publish_damage(&kv);
        }
        drop(kv);
        self.observers.store_status.work_done.notify_waiters();
        job
    }

    fn log_is_out_of_room(&mut self, out: bool) {
        self.kv.write().log_is_out_of_room(out);
    }

    fn waits_for_room(&self) -> bool {
        self.kv.read().waits_for_room()
    }

    fn backlog(&self) -> bool {
        let backlog = self.kv.read().backlog();
        if backlog {
            self.observers.store_status.backlog.store(true, Relaxed);
        }
        backlog
    }

    fn log_retention(&self) -> Option<LogRetention> {
        self.observers
            .backup
            .as_ref()
            .map(|backup| backup.log_retention())
    }

    fn snapshot(&self) -> io::Result<Box<dyn SnapshotReader>> {
        self.kv.read().snapshot()
    }

    fn restore(&mut self, at: LogId, source: &mut dyn io::Read) -> io::Result<()> {
        self.replace_store(|kv| kv.restore(at, source))?;
        // Clients' threads read the new state from here on. They also need its users and alarms at once.
        self.batch_applied();
        Ok(())
    }

    fn digest(&self) -> io::Result<Digest> {
        self.kv.read().digest()
    }

    /// The node calls `batch_applied`, which publishes the new state, only after it has verified that state.
    fn rebuild(&mut self, at: LogId, source: &mut dyn io::Read) -> io::Result<()> {
        self.observers.store_status.repairs.rebuilds.fetch_add(1, Relaxed);
        // This member may lead throughout its repair. Its leases would then lack the grants that it has skipped.
        self.observers.leases.follow(None);
        self.kv.unpublish();
        self.replace_store(|kv| kv.rebuild(at, source))?;
        self.failure = None;
        Ok(())
    }

    fn repaired(&mut self) -> io::Result<()> {
        self.kv.write().repaired()
    }
}

impl Drop for KvMachine {
    /// Clients' threads may live on, but the data directory is free now.
    fn drop(&mut self) {
        drop(self.kv.take());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gate::auth::AuthOptions;
    use quorate::DirDisk;
    use quorate_base::Term;

    const TERM: Term = Term(3);

    fn apply(machine: &mut KvMachine, command: &Command) -> Response {
        let at = LogId {
            term: TERM,
            index: machine.applied().index.next(),
        };
        let applied = machine
            .apply(at, &command.encode())
            .expect("nothing is wrong with it");
        applied.response
    }

    #[test]
    fn a_late_expiry_does_not_revoke_a_lease_granted_anew() {
        let dir = std::env::temp_dir().join(format!("quorate-machine-{}", std::process::id()));
        let (store_status, leases) = (Arc::new(StoreStatus::default()), Arc::new(Leases::default()));
        let auth = Arc::new(Authentication::new(&AuthOptions::default()));
        let (events, _hub) = mpsc::unbounded_channel();
        let disk = Arc::new(DirDisk::open(&dir).expect("a directory"));
        let observers = Observers {
            budget: Arc::new(Budget::new(crate::MemoryLimit::MIN, std::time::Duration::MAX)),
            deferred: Arc::default(),
            journal: Arc::default(),
            event_log: Arc::default(),
            store_status,
            leases: leases.clone(),
            auth,
            events,
            backup: None,
            consul: Arc::default(),
            tree: Arc::default(),
        };
        let mut machine = KvMachine::open(disk, Options::default(), observers).expect("a store");

        leases.promote(TERM, Vec::new());
        apply(&mut machine, &Command::grant(7, 5));
        let late = leases.expire_all()[0].1.clone();
        // A client revokes the lease and takes the id anew before the expiry is applied.
        apply(&mut machine, &Command::LeaseRevoke { id: 7, expiry: None });
        apply(&mut machine, &Command::grant(7, 60));
        assert_eq!(apply(&mut machine, &late), Response::LeaseRevoke { void: true });
        let due = leases.expire_all()[0].1.clone();
        assert_eq!(apply(&mut machine, &due), Response::LeaseRevoke { void: false });
        drop(machine);
        std::fs::remove_dir_all(dir).expect("the directory is still there");
    }
}
