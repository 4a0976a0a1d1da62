//! The key-value store as the replicated state machine. Nothing here changes what a command does.

use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use quorate_base::machine::{Overflow, SnapshotSink};
use quorate_base::{
    Damage, DamageKind, Digest, Disk, Index, Job, LogId, LogRetention, SnapshotReader, StateMachine,
};
use quorate_kv::{AlarmKind, Command, EntryOutput, Error, Kv, Options, Returning, StreamedResponse};
use quorate_marks::reached;
use tokio::time::Instant;

use super::leases::Leases;
use super::observer::Observer;
use super::output::Kept;
pub use super::output::Output;
use super::shared_kv::SharedKv;
use super::status::StoreStatus;

/// The replicated state machine of a server.
pub struct KvMachine {
    kv: Arc<SharedKv>,
    pub(crate) status: Arc<StoreStatus>,
    pub(crate) leases: Arc<Leases>,

    observer: Box<dyn Observer>,
    /// Why a command was applied only in part. Nothing is published until the store is rebuilt.
    failure: Option<String>,
    /// The durable index, the number of alarms and whether the disk was full, at the last request for a job.
    space: (Index, usize, bool, bool),
}

impl KvMachine {
    /// Opens the store. Events begin after the store's present revision.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        options: Options,
        mut observer: Box<dyn Observer>,
    ) -> io::Result<KvMachine> {
        let existed = Kv::exists(&*disk)?;
        let kv = Kv::open_repairable(disk.clone(), options)?;
        observer.opened(disk, &kv, existed)?;
        let had_data = kv.applied().index > Index::ZERO;
        let machine = KvMachine {
            kv: Arc::new(SharedKv::new(kv)),
            status: Arc::default(),
            leases: Arc::default(),

            observer,
            failure: None,
            space: (Index::ZERO, 0, false, false),
        };
        machine.status.had_data.store(had_data, Relaxed);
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

    /// Applies a command, and tells the observers. Members differ only in `returning`, which cannot change the store.
    fn apply_returning(&mut self, at: LogId, command: &Bytes, returning: Returning) -> Result<Output, Error> {
        let mut kv = self.kv.write();
        let started = Instant::now();
        self.observer.applying();
        let EntryOutput { result, detail } = kv.apply_entry(at, command, returning);
        // A failed read is this member's fault and not the command's result, so no observer may see it.
        if let Err(Error::Storage(why)) = &result {
            self.failure = Some(why.clone());
            return Err(Error::Storage(why.clone()));
        }
        let timings = &self.status.operations.timings;
        timings.applied(command, &result, started);
        let charge = |response: &StreamedResponse| self.observer.charge_view(response.view());
        let detail = detail.map(|detail| Box::new(Kept::new(detail, charge)));
        match &result {
            Ok(applied) => {
                self.status.operations.applied(applied);
                self.leases.applied(&kv, command, applied);
                self.observer.applied(&kv, command, applied);
            }
            Err(_) => self.observer.skipped(&kv),
        }
        result.map(|applied| Output { applied, detail })
    }

    fn publish_damage(&self, kv: &Kv) {
        let was_damaged = &self.status.was_damaged;
        was_damaged.store(kv.was_damaged(), Relaxed);
    }

    /// Replaces the whole store, and tells the observers that keep a position in it.
    fn replace_store(&mut self, replace: impl FnOnce(&mut Kv) -> io::Result<()>) -> io::Result<()> {
        // This takes minutes if the snapshot is large, and clients' threads must not wait for a lock.
        let mut kv = self.kv.take().expect("a machine has its store");
        let replaced = replace(&mut kv);
        self.kv.put(kv);
        reached!("member.store.replaced");
        if replaced.as_ref().is_err_and(quorate_base::disk::is_full) {
            self.status.disk_full.store(true, Relaxed);
        }
        replaced?;
        self.observer.replaced(&self.kv.read());
        self.publish_damage(&self.kv.read());
        Ok(())
    }

    fn publish_state(&self, kv: &Kv) {
        self.status.revision.store(kv.revision(), Relaxed);
        self.status
            .keyspaces_are_separate
            .store(kv.horizons().are_separate(), Relaxed);
        let alarms = kv.alarms();
        let raised = |kind| alarms.iter().any(|alarm| alarm.kind == kind);
        let corrupt_alarm = raised(AlarmKind::Corrupt);
        if !self.status.corrupt_alarm.swap(corrupt_alarm, Relaxed) && corrupt_alarm {
            self.status.corrupt_alarm_raised.notify_waiters();
        }
        // CORRUPT refuses puts, too, and its error comes before that of NOSPACE.
        let no_space_alarm = raised(AlarmKind::NoSpace) && !corrupt_alarm;
        self.status.no_space_alarm.store(no_space_alarm, Relaxed);
        self.status.disk_full.store(kv.space_low(), Relaxed);
        self.status.write_pressure.store(kv.write_pressure(), Relaxed);
        self.observer.state_changed(kv);
    }
}

impl StateMachine for KvMachine {
    type Output = Result<Output, Error>;

    fn apply(&mut self, at: LogId, command: &Bytes) -> Self::Output {
        self.apply_returning(at, command, Returning::Detail)
    }

    fn apply_without_output(&mut self, at: LogId, command: &Bytes) {
        // An error is an output too.
        let _ = self.apply_returning(at, command, Returning::NoKeys);
    }

    fn conflict_key(command: &Bytes) -> Option<u64> {
        Command::conflict_key(command)
    }

    fn skip(&mut self, at: LogId) {
        let mut kv = self.kv.write();
        kv.skip(at);
        self.observer.skipped(&kv);
    }

    fn level(&mut self, level: u32) {
        let mut kv = self.kv.write();
        kv.level(level);
        let are_separate = kv.horizons().are_separate();
        self.status.keyspaces_are_separate.store(are_separate, Relaxed);
    }

    fn failure(&mut self) -> Option<io::Error> {
        Some(Damage::new(DamageKind::Corrupt, self.failure.as_ref()?).into())
    }

    fn batch_applied(&mut self) {
        self.observer.batch_ended();
        reached!("member.batch.applied");
        if self.failure.is_some() {
            return;
        }
        let events = {
            let mut kv = self.kv.write();
            kv.batch_applied();
            self.publish_state(&kv);
            kv.take_events()
        };
        if let Some(events) = events {
            reached!("member.batch.has_events");
            if self.kv.read().auth().has_reserved_keys() {
                self.status.keyspace_written.notify_one();
            }
            self.observer.keys_changed(events);
        }
        self.kv.publish();
        self.observer.batch_published();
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
        self.status.operations.timings.observe_jobs(&kv);
        if self.failure.is_none() {
            self.publish_state(&kv);
        }
        if kv.take_scrub_request() {
            self.status.wants_scrub.store(true, Relaxed);
        }
        // A defragmentation may have replaced the file.
        if self.status.was_damaged() {
            self.publish_damage(&kv);
        }

        let space = (
            kv.durable(),
            kv.alarms().len(),
            kv.space_low(),
            kv.has_readers_of_old_file(),
        );
        if std::mem::replace(&mut self.space, space) != space {
            self.status.space_changed.notify_one();
            self.status.flushed.notify_one();
        }
        drop(kv);
        self.status.work_done.notify_waiters();
        job
    }

    fn log_is_out_of_room(&mut self, out: bool) {
        self.kv.write().log_is_out_of_room(out);
    }

    fn waits_for_room(&self) -> bool {
        self.kv.read().waits_for_room()
    }

    fn overflow(&self) -> Overflow {
        if self.status.disk_full() {
            self.kv.read().overflow_level()
        } else {
            Overflow::None
        }
    }

    fn backlog(&self) -> bool {
        let backlog = self.kv.read().backlog();
        if backlog {
            reached!("member.store.backlog");
            self.status.backlog.store(true, Relaxed);
        }
        backlog
    }

    fn log_retention(&self) -> Option<LogRetention> {
        self.observer.log_retention()
    }

    fn snapshot(&self) -> io::Result<Box<dyn SnapshotReader>> {
        self.kv.read().snapshot()
    }

    fn snapshot_for_peer(&self) -> io::Result<Box<dyn SnapshotReader>> {
        let kv = self.kv.read();
        kv.snapshot_by_pages(
            |reason| tracing::info!(%reason, "sending the store by rows, which is slower than by pages"),
        )
    }

    fn snapshot_sink(&self) -> Option<Box<dyn SnapshotSink>> {
        self.kv.read().snapshot_sink()
    }

    fn restore(&mut self, at: LogId, source: &mut dyn io::Read) -> io::Result<()> {
        self.replace_store(|kv| kv.restore(at, source))?;
        // Clients' threads read the new state from here on. They also need its users and alarms at once.
        self.batch_applied();
        Ok(())
    }

    fn digest(&self) -> io::Result<Digest> {
        let digest = self.kv.read().digest()?;
        self.status.was_hashed.store(true, Relaxed);
        let hashing = self.status.hashing.clone();
        Ok(Box::new(|| {
            let digest = quorate::at_low_priority(digest);
            drop(hashing);
            digest
        }))
    }

    /// The node calls `batch_applied`, which publishes the new state, only after it has verified that state.
    fn rebuild(&mut self, at: LogId, source: &mut dyn io::Read) -> io::Result<()> {
        self.observer.rebuilding();
        // This member may lead throughout its repair. Its leases would then lack the grants that it has skipped.
        self.leases.follow(None);
        self.kv.unpublish();
        self.replace_store(|kv| kv.rebuild(at, source))?;
        self.failure = None;
        Ok(())
    }

    fn keep_damaged(&mut self) -> io::Result<()> {
        self.kv.write().keep_damaged()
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
    use quorate::DirDisk;
    use quorate_base::Term;
    use quorate_kv::Response;
    use quorate_testkit::disk::MemDisk;

    const TERM: Term = Term(3);

    fn apply(machine: &mut KvMachine, command: &Command) -> Response {
        let at = LogId {
            term: TERM,
            index: machine.applied().index.next(),
        };
        let output = machine
            .apply(at, &command.encode())
            .expect("nothing is wrong with it");
        output.applied.response
    }

    #[test]
    fn a_leader_reads_its_leases_again_after_a_rebuild() {
        let open = || KvMachine::open(MemDisk::default().shared(), Options::default(), Box::new(())).unwrap();
        let (mut source, mut leader) = (open(), open());
        apply(&mut source, &Command::grant(7, 5));
        let mut snapshot = source.snapshot().unwrap();
        let chunks = std::iter::repeat_with(|| snapshot.read_chunk(1 << 16).unwrap());
        let bytes = Vec::from_iter(chunks.take_while(|chunk| !chunk.is_empty())).concat();
        leader.leases.promote(TERM, Vec::new());
        assert!(leader.leases.follow(Some(TERM)).is_none());
        leader.rebuild(source.applied(), &mut &bytes[..]).unwrap();
        assert!(
            leader.leases.follow(Some(TERM)).is_some(),
            "lease 7 would never expire"
        );
    }

    #[test]
    fn a_late_expiry_does_not_revoke_a_lease_granted_anew() {
        let dir = std::env::temp_dir().join(format!("quorate-machine-{}", std::process::id()));
        let disk = Arc::new(DirDisk::open(&dir).expect("a directory"));
        let mut machine = KvMachine::open(disk, Options::default(), Box::new(())).expect("a store");
        let leases = machine.leases.clone();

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
