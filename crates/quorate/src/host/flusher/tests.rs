use std::sync::atomic::AtomicU32;
use std::sync::mpsc;

use bytes::Bytes;
use quorate_base::{Disk, GroupId, NodeId};
use quorate_dir::DirDisk;
use quorate_node::Staging;
use quorate_node::event::StageOp;
use quorate_testkit::disk::MemDisk;
use quorate_testkit::{Call, hooked};

use super::*;
use crate::testing::{Idle, TempDir};
use crate::{Checkpointed, State};

fn stage_snapshot(disk: Arc<dyn Disk>) {
    let (stream, about, mut staging) = (1, Bytes::new(), Staging::new(disk));
    for op in [StageOp::Begin { stream, about }, StageOp::Finish { stream }] {
        staging.carry_out(op).unwrap();
    }
}

/// The node may begin the next transfer as soon as it gets the report.
#[test]
fn the_staged_snapshot_is_gone_when_its_restore_is_reported() {
    let dir = TempDir::new();
    let disk: Arc<dyn Disk> = Arc::new(DirDisk::open(dir.path()).unwrap());
    stage_snapshot(disk.clone());
    assert_eq!(disk.list().unwrap().len(), 1);

    let (report, reports) = mpsc::channel();
    let seen = disk.clone();
    let (flusher, _gone) = Flusher::spawn(StateDisk::new(disk), None, move |done| {
        let restored = matches!(done, Flushed::Restored { .. });
        report.send((restored, seen.list().unwrap())).unwrap();
    })
    .unwrap();
    let (machine, at) = (Box::new(Idle), LogId::new(1, 7));
    flusher.put(FlushOp::Replace {
        machine,
        at,
        disposal: Disposal::Spare,
        repair: None,
    });
    assert_eq!(reports.recv(), Ok((true, Vec::new())));
}

fn with_spare() -> StateDisk {
    StateDisk::new(MemDisk::of(&[("store.spare".to_owned(), vec![1])].into()).shared())
}

#[test]
fn a_contradicted_spare_survives_what_was_queued_earlier() {
    let disk = with_spare();
    let (flusher, _gone) = Flusher::<Idle>::spawn(disk.clone(), None, drop).unwrap();
    let ((resume, paused), (reply, answer)) = (mpsc::channel(), oneshot::channel());
    flusher.lane.put(move || paused.recv().unwrap());
    flusher.put(FlushOp::Retire {
        disposal: Disposal::Delete,
        was_missing: false,
    });
    flusher.keep_spare(reply);
    resume.send(()).unwrap();
    answer.blocking_recv().unwrap().unwrap();
    assert_eq!(disk.list().unwrap(), ["store.outvoted-1"]);
}

#[tokio::test]
async fn a_dispute_that_replaces_nothing_leaves_the_spare_despite_a_restart() {
    let host = with_spare();
    let disk = host.for_replica((GroupId(1), NodeId(1)), Arc::new(host.clone()));
    for is_disputed in [true, false] {
        carry_out::<Idle>(FlushOp::Dispute(is_disputed), &disk, &Weak::new(), &false.into()).await;
        disk.recover();
        disk.retire_damaged(Disposal::of(is_disputed, false), false)
            .unwrap();
    }
    assert_eq!(disk.list().unwrap(), ["store.spare"]);
}

/// The last command.
struct Last(Vec<u8>);

impl State for Last {
    type Output = ();

    fn apply(&mut self, _: LogId, command: &Bytes) {
        self.0 = command.to_vec();
    }

    fn save(&self) -> Vec<u8> {
        self.0.clone()
    }

    fn load(&mut self, saved: &[u8]) -> io::Result<()> {
        self.0 = saved.to_vec();
        Ok(())
    }
}

type Machine = Checkpointed<Last>;

/// A flusher on a disk that can be full or broken for checkpoints.
struct Member {
    medium: MemDisk,
    /// The number of checkpoints that will still find no space.
    refusals: Arc<AtomicU32>,
    is_broken: Arc<AtomicBool>,
    flusher: Flusher<Machine>,
    reports: mpsc::Receiver<Flushed<Machine>>,
}

impl Member {
    /// The machine has the state `unsaved`, only in memory.
    fn start(is_replica: bool) -> (Member, Box<Machine>) {
        let (medium, refusals) = (MemDisk::default(), Arc::new(AtomicU32::new(0)));
        let is_broken = Arc::new(AtomicBool::new(false));
        let (left, fails) = (refusals.clone(), is_broken.clone());
        let mut disk = StateDisk::new(hooked(medium.clone(), move |name, call| {
            if (name, call) != ("checkpoint.new", Call::Sync) {
                return Ok(());
            }
            match left.try_update(SeqCst, SeqCst, |left| left.checked_sub(1)) {
                Ok(_) => Err(io::ErrorKind::StorageFull.into()),
                Err(_) if fails.load(SeqCst) => Err(io::Error::other("injected")),
                Err(_) => Ok(()),
            }
        }));
        if is_replica {
            disk = disk.for_replica((GroupId(1), NodeId(1)), Arc::new(disk.clone()));
        }
        let mut machine = Checkpointed::open(Arc::new(disk.clone()), Last(Vec::new())).unwrap();
        machine.apply(LogId::new(1, 1), &"unsaved".into());
        let (report, reports) = mpsc::channel();
        let (flusher, _) = Flusher::spawn(disk, None, move |done| drop(report.send(done))).unwrap();
        (
            Member {
                medium,
                refusals,
                is_broken,
                flusher,
                reports,
            },
            Box::new(machine),
        )
    }

    fn carry_out(&self, op: FlushOp<Machine>) -> Flushed<Machine> {
        self.flusher.put(op);
        self.reports.recv().unwrap()
    }

    /// Returns whether the node hears that the verdict is recorded.
    fn record_verdict(&self, machine: Box<Machine>) -> (bool, Box<Machine>) {
        let mut ledger = Ledger::default();
        ledger.open(Damage::new(DamageKind::Diverged, "outvoted"));
        match self.carry_out(FlushOp::Ledger(ledger, Some(machine))) {
            Flushed::Ledger(result, Some(machine)) => (result.is_ok(), machine),
            _ => panic!("the machine is not returned"),
        }
    }

    fn restore_disputed(&self, machine: Box<Machine>) {
        stage_snapshot(self.medium.shared());
        let (at, disposal, repair) = (LogId::new(1, 7), Disposal::Keep, None);
        let done = self.carry_out(FlushOp::Replace {
            machine,
            at,
            disposal,
            repair,
        });
        assert!(matches!(done, Flushed::Restored { .. }));
    }

    fn has_verdict(&self) -> bool {
        Ledger::load(&self.medium).unwrap().damage().is_some()
    }

    fn files_with_state(&self) -> Vec<String> {
        let mut files = self.medium.files();
        files.retain(|_, bytes| bytes.ends_with(b"unsaved"));
        files.into_keys().collect()
    }
}

#[test]
fn on_a_full_disk_a_verdict_is_recorded_only_where_the_log_can_be_held() {
    for is_replica in [false, true] {
        let (member, machine) = Member::start(is_replica);
        member.refusals.store(u32::MAX, SeqCst);
        let (is_recorded, machine) = member.record_verdict(machine);
        assert_eq!((is_recorded, member.has_verdict()), (false, !is_replica));
        member.refusals.store(0, SeqCst);
        assert!(member.record_verdict(machine).0 && member.has_verdict());
        assert_eq!(member.files_with_state(), ["checkpoint"]);
    }
}

#[test]
fn an_ending_node_saves_its_state_or_holds_its_log_and_records_its_verdict() {
    const SEGMENT: &str = "wal-0000000000000001";
    for (is_idle, is_full) in [(true, false), (true, true), (false, false)] {
        for is_replica in [false, true] {
            let (member, machine) = Member::start(is_replica);
            member.medium.open(SEGMENT, true).unwrap();
            member.refusals.store(if is_full { u32::MAX } else { 0 }, SeqCst);
            let damage = Damage::new(DamageKind::Diverged, "outvoted");
            member.carry_out(FlushOp::LastDamage(damage, is_idle.then_some(machine)));
            assert!(member.has_verdict());
            let is_saved = member.files_with_state().contains(&"checkpoint".to_owned());
            assert_eq!(is_saved, is_idle && !is_full);
            let is_held = member.medium.files().contains_key(&format!("{SEGMENT}.spare"));
            assert_eq!(is_held, !is_saved && !is_replica);
        }
    }
}

#[test]
fn an_ending_node_records_its_verdict_even_if_its_machine_panics() {
    let (member, _) = Member::start(true);
    let is_open = Arc::new(AtomicBool::new(false));
    let is_armed = is_open.clone();
    let panics = hooked(MemDisk::default(), move |_, _| {
        assert!(!is_armed.load(SeqCst), "injected");
        Ok(())
    });
    let mut machine = Checkpointed::open(panics, Last(Vec::new())).unwrap();
    is_open.store(true, SeqCst);
    machine.apply(LogId::new(1, 1), &"unsaved".into());
    let damage = Damage::new(DamageKind::Diverged, "outvoted");
    member.carry_out(FlushOp::LastDamage(damage, Some(Box::new(machine))));
    assert!(member.has_verdict());
}

#[test]
fn a_machine_takes_no_job_after_a_failed_one() {
    for is_replica in [false, true] {
        let (member, machine) = Member::start(is_replica);
        member.carry_out(FlushOp::Job(Box::new(|| Err(io::Error::other("injected")))));
        let (is_recorded, machine) = member.record_verdict(machine);
        assert!(is_recorded);
        member.restore_disputed(machine);
        assert_eq!(member.files_with_state(), [""; 0]);
    }
}

#[test]
fn a_verdict_is_recorded_even_if_an_io_error_keeps_the_state_from_being_saved() {
    for is_replica in [false, true] {
        let (member, machine) = Member::start(is_replica);
        member.is_broken.store(true, SeqCst);
        let (is_recorded, machine) = member.record_verdict(machine);
        assert!(is_recorded && member.has_verdict());
        member.is_broken.store(false, SeqCst);
        member.restore_disputed(machine);
        assert!(
            !member
                .files_with_state()
                .iter()
                .any(|name| name.contains("outvoted"))
        );
    }
}

#[test]
fn a_snapshot_waits_for_space_to_save_a_disputed_state() {
    for is_replica in [false, true] {
        let (member, machine) = Member::start(is_replica);
        // This is as many as one flush writes.
        member.refusals.store(4, SeqCst);
        member.restore_disputed(machine);
        let files = member.files_with_state();
        assert!(
            matches!(&files[..], [name] if name.contains("outvoted")),
            "{files:?}"
        );
    }
}

/// Reports an error after each batch, as if its commit had failed.
struct FailsToCommit(Option<Damage>);

impl State for FailsToCommit {
    type Output = ();

    fn apply(&mut self, _: LogId, _: &Bytes) {}

    fn save(&self) -> Vec<u8> {
        Vec::new()
    }

    fn load(&mut self, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn state_hash(&self) -> Option<u64> {
        Some(7)
    }

    fn batch_applied(&mut self) {
        self.0 = Some(Damage::new(DamageKind::Corrupt, "injected"));
    }

    fn failure(&mut self) -> Option<io::Error> {
        self.0.take().map(Into::into)
    }
}

fn fails_to_commit() -> (StateDisk, Box<Checkpointed<FailsToCommit>>) {
    let disk = StateDisk::new(MemDisk::default().shared());
    let machine = Checkpointed::open(Arc::new(disk.clone()), FailsToCommit(None)).unwrap();
    (disk, Box::new(machine))
}

#[tokio::test]
async fn a_snapshot_whose_commit_fails_is_neither_restored_nor_rebuilt() {
    let replace = async |repair| {
        let (disk, machine) = fails_to_commit();
        stage_snapshot(Arc::new(disk.clone()));
        let op = FlushOp::Replace {
            machine,
            at: LogId::new(1, 7),
            disposal: Disposal::Spare,
            repair,
        };
        carry_out(op, &disk, &Weak::new(), &false.into()).await
    };
    assert!(matches!(replace(None).await, Flushed::NotRestored { .. }));
    let (level, expected) = (1, 7);
    let Flushed::Rebuilt { outcome, .. } = replace(Some(Rebuild { level, expected })).await else {
        panic!("damage is not fatal");
    };
    assert!(matches!(outcome, RepairEvent::Rebuilt(None)), "{outcome:?}");
}

#[test]
fn a_machine_that_reports_a_failure_is_not_flushed() {
    let (_, mut machine) = fails_to_commit();
    machine.apply(LogId::new(1, 1), &Bytes::new());
    machine.batch_applied();
    assert!(matches!(flush_disputed(&mut *machine), Flush::Failed(_)));
    assert_eq!(machine.durable().0, 0);
}

/// A machine with its own storage and the default `rebuild`, which overwrites its state.
struct Overwrites(LogId, Vec<u8>);

impl StateMachine for Overwrites {
    type Output = ();

    fn apply(&mut self, _: LogId, _: &Bytes) {}

    fn skip(&mut self, _: LogId) {}

    fn applied(&self) -> LogId {
        self.0
    }

    fn durable(&self) -> quorate_base::Index {
        self.0.index
    }

    fn state_hash(&self) -> Option<u64> {
        Some(7)
    }

    fn snapshot(&self) -> io::Result<Box<dyn quorate_base::SnapshotReader>> {
        Checkpointed::open(MemDisk::default().shared(), Last(self.1.clone()))?.snapshot()
    }

    fn restore(&mut self, at: LogId, _: &mut dyn io::Read) -> io::Result<()> {
        *self = Overwrites(at, Vec::new());
        Ok(())
    }
}

#[tokio::test]
async fn an_outvoted_state_in_the_machines_own_storage_is_kept_as_a_snapshot() {
    for (is_replica, is_repair) in [(false, false), (false, true), (true, false), (true, true)] {
        for (disposal, file, content, is_kept) in [
            (Disposal::Keep, "state", "my own format", true),
            (Disposal::Spare, "state", "my own format", false),
            (Disposal::Keep, "store", "my own format", true),
            (Disposal::Keep, "store", "short", true),
            (Disposal::Keep, "checkpoint", "my own format", true),
            // These machines keep their files.
            (Disposal::Keep, "store", "QKVSTORE", false),
            (Disposal::Keep, "checkpoint", "QCHKPNT\x01", false),
        ] {
            let medium = MemDisk::default();
            let mut disk = StateDisk::new(medium.shared());
            if is_replica {
                disk = disk.for_replica((GroupId(1), NodeId(1)), Arc::new(disk.clone()));
            }
            let state = disk.open(file, true).unwrap();
            state.write_at(0, content.as_bytes()).unwrap();
            stage_snapshot(medium.shared());
            let (level, expected) = (1, 7);
            let op = FlushOp::Replace {
                machine: Box::new(Overwrites(LogId::new(1, 5), b"outvoted".to_vec())),
                at: LogId::new(1, 7),
                disposal,
                repair: is_repair.then_some(Rebuild { level, expected }),
            };
            let done = carry_out(op, &disk, &Weak::new(), &false.into()).await;
            assert!(matches!(done, Flushed::Restored { .. } | Flushed::Rebuilt { .. }));
            let kept = medium.files().remove("snapshot-1-5.outvoted-1").map(|bytes| {
                let state = quorate_dir::seal::Unsealer::open(&bytes[..], LogId::new(1, 5));
                io::read_to_string(state.unwrap()).unwrap()
            });
            let expected = is_kept.then_some("outvoted");
            assert_eq!(kept.as_deref(), expected, "{is_replica}, {is_repair}, {file}");
        }
    }
}
