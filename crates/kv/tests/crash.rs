//! Power failures and full disks at every single disk operation: while a store opens, flushes, compacts,
//! restores, and recovers from a full disk. Afterwards the store must open, hold everything that was durable,
//! and reach the same state when the log is replayed.

use crate::support;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Index, LogId, StateMachine};
use quorate_kv::*;
use quorate_testkit::campaign::stride;
use quorate_testkit::disk::{Fault, MemDisk};

const SEEDS: u64 = 2;

fn options() -> Options {
    Options {
        flush_bytes: 1,
        cache_bytes: 1 << 20,
        compact_chunk: 2,
        // So that some rows of `keys` wait for a later flush.
        recent_share: 1,
        recent_from: 0,
        ..Options::default()
    }
}

fn open(disk: &MemDisk) -> io::Result<Kv> {
    Kv::open(Arc::new(disk.clone()), options())
}

fn put(key: &str, len: usize, lease: i64) -> Command {
    let put = support::put(support::text(key), vec![len as u8; len]);
    Command::Put(PutRequest { lease, ..put })
}

/// A short log with every kind of change.
fn log() -> Vec<Bytes> {
    let mut log = vec![Command::grant(5, 60)];
    for n in 0..6 {
        log.push(put(["a", "b", "c"][n % 3], 40 * n, if n == 2 { 5 } else { 0 }));
    }
    log.push(Command::DeleteRange(DeleteRangeRequest {
        key: Bytes::from_static(b"a"),
        ..DeleteRangeRequest::default()
    }));
    // The value is larger than the file, so the file grows.
    log.push(put("d", 1_500_000, 0));
    log.push(Command::Compact {
        revision: 8,
        physical: true,
    });
    log.push(Command::LeaseRevoke { id: 5, expiry: None });
    log.push(put("e", 3, 0));
    // Long values come and go.
    log.extend([put("d", 20_000, 0), put("d", 9, 0)]);
    log.push(Command::Compact {
        revision: 12,
        physical: true,
    });
    log.iter().map(Command::encode).collect()
}

fn at(n: usize) -> LogId {
    LogId::new(1, n as u64 + 1)
}

fn replay(kv: &mut Kv, log: &[Bytes]) {
    for (n, bytes) in log.iter().enumerate().skip(kv.applied().index.get() as usize) {
        let applied = kv.apply(at(n), bytes);
        assert!(
            applied.is_ok(),
            "the state is not the one before entry {n}: {applied:?}"
        );
    }
}

/// The hash of the state after the whole log.
fn goal(log: &[Bytes]) -> u32 {
    let mut kv = Kv::open(Arc::new(MemDisk::default()), Options::default()).unwrap();
    replay(&mut kv, log);
    kv.hash().unwrap()
}

fn jobs(kv: &mut Kv) -> io::Result<()> {
    while let Some(job) = kv.job(true) {
        job()?;
    }
    Ok(())
}

/// Applies the log and runs jobs after every third entry. `durable` tells how far that got.
fn live(disk: &MemDisk, log: &[Bytes], durable: &mut Index) -> io::Result<()> {
    let mut kv = open(disk)?;
    *durable = kv.durable();
    for (n, bytes) in log.iter().enumerate() {
        kv.apply(at(n), bytes).unwrap();
        if n % 3 == 2 {
            let done = jobs(&mut kv);
            *durable = kv.durable();
            done?;
        }
    }
    let done = jobs(&mut kv);
    *durable = kv.durable();
    done
}

/// The store opens after a crash, even twice. It has everything that was durable, and replaying the log leads
/// to `goal`.
fn check_after(disk: &MemDisk, durable: Index, log: &[Bytes], goal: u32, what: &str) {
    for seed in 0..SEEDS {
        let found = disk.after_random_crash(seed);
        drop(open(&found).unwrap_or_else(|e| panic!("{what}, seed {seed}: {e}")));
        let mut kv = open(&found).unwrap();
        assert!(
            kv.durable() >= durable,
            "{what}, seed {seed}: lost what was durable"
        );
        assert_eq!(kv.applied().index, kv.durable());
        replay(&mut kv, log);
        assert_eq!(kv.hash().unwrap(), goal, "{what}, seed {seed}");
    }
}

#[test]
fn a_crash_at_any_operation_loses_nothing_durable() {
    let log = log();
    let goal = goal(&log);
    let whole = MemDisk::default();
    let mut durable = Index::ZERO;
    live(&whole, &log, &mut durable).unwrap();
    assert!(
        whole.calls() > 60,
        "the life is too short to tell: {}",
        whole.calls()
    );
    for ops in (0..whole.calls()).step_by(stride()) {
        let disk = MemDisk::default();
        disk.fail_at(ops, Fault::Crash);
        let mut durable = Index::ZERO;
        // Closing the store writes too, so the last crashes come after `live` has succeeded.
        let _ = live(&disk, &log, &mut durable);
        check_after(&disk, durable, &log, goal, &format!("crash at operation {ops}"));
    }
}

/// A write fails after a part of it, up to any byte, and the process ends. The machine goes on, or loses
/// power too.
#[test]
fn a_partial_write_loses_nothing_durable() {
    let log = log();
    let goal = goal(&log);
    let whole = MemDisk::default();
    live(&whole, &log, &mut Index::ZERO.clone()).unwrap();
    let mut failed = 0;
    for ops in (0..whole.calls()).step_by(stride()) {
        // These cut within the first fields of a header or of a row of checksums, at the end of a sector, and
        // in a later one.
        for bytes in [[1, 11, 510, 700][ops as usize % 4], 150] {
            let disk = MemDisk::default();
            disk.fail_at(ops, Fault::Cut(bytes, io::ErrorKind::Other));
            let mut durable = Index::ZERO;
            failed += usize::from(live(&disk, &log, &mut durable).is_err());
            let what = format!("operation {ops} cut after {bytes} bytes");
            check_after(&MemDisk::of(&disk.files()), durable, &log, goal, &what);
            check_after(&disk, durable, &log, goal, &format!("{what}, then no power"));
        }
    }
    assert!(failed > 100 / stride(), "only {failed} lives met it");
}

/// etcd #17780: if the last revision is a deletion, compaction may leave no row that tells its number. So the
/// store must not derive the revision from rows.
#[test]
fn a_crash_in_a_compaction_up_to_the_last_revision_never_lowers_it() {
    let delete = Command::DeleteRange(DeleteRangeRequest {
        key: Bytes::from_static(b"a"),
        ..DeleteRangeRequest::default()
    });
    let compact = |revision| Command::Compact {
        revision,
        physical: true,
    };
    let log: Vec<Bytes> = [put("a", 3, 0), delete, compact(3)]
        .iter()
        .map(Command::encode)
        .collect();
    let goal = goal(&log);
    let whole = MemDisk::default();
    live(&whole, &log, &mut Index::ZERO.clone()).unwrap();
    for ops in 0..=whole.calls() {
        let disk = MemDisk::default();
        disk.fail_at(ops, Fault::Crash);
        let mut durable = Index::ZERO;
        let _ = live(&disk, &log, &mut durable);
        check_after(&disk, durable, &log, goal, &format!("crash at operation {ops}"));
        let mut kv = open(&disk.after_random_crash(ops)).unwrap();
        replay(&mut kv, &log);
        assert_eq!((kv.revision(), kv.compacted_revision()), (3, 3));
    }
}

fn stream_of(log: &[Bytes]) -> (LogId, Vec<u8>) {
    let mut kv = open(&MemDisk::default()).unwrap();
    replay(&mut kv, log);
    (kv.applied(), support::snapshot(&kv))
}

#[test]
fn a_crash_in_a_restore_leaves_the_old_state_or_the_new() {
    let log = log();
    let goal = goal(&log);
    let (to, stream) = stream_of(&log[..10]);
    let life = |disk: &MemDisk| -> io::Result<Kv> {
        let mut kv = open(disk)?;
        replay(&mut kv, &log[..4]);
        jobs(&mut kv)?;
        Ok(kv)
    };
    let whole = MemDisk::default();
    let mut kv = life(&whole).unwrap();
    let before = whole.calls();
    kv.restore(to, &mut stream.as_slice()).unwrap();
    let ops = whole.calls() - before;
    for op in (0..ops).step_by(stride()) {
        let disk = MemDisk::default();
        let mut kv = life(&disk).unwrap();
        disk.fail_at(op, Fault::Crash);
        // The last operations close the old store, after the new one has replaced it.
        let durable = if kv.restore(to, &mut stream.as_slice()).is_ok() {
            to.index
        } else {
            Index(4)
        };
        let what = format!("crash at operation {op} of a restore");
        check_after(&disk, durable, &log, goal, &what);
        // The driver restores again.
        let found = disk.after_random_crash(op);
        let mut kv = open(&found).unwrap();
        kv.restore(to, &mut stream.as_slice()).unwrap();
        replay(&mut kv, &log);
        assert_eq!(kv.hash().unwrap(), goal);
    }
}

/// Closing a file can fail too. After any failed write or sync the process must not go on, and the file must
/// not replace the store.
#[test]
fn an_error_at_any_operation_of_a_restore_or_a_job_is_reported() {
    let log = log();
    let goal = goal(&log);
    let (to, stream) = stream_of(&log[..10]);
    let mut reported = 0;
    for op in (0..).step_by(stride()) {
        let disk = MemDisk::default();
        let mut kv = open(&disk).unwrap();
        replay(&mut kv, &log[..4]);
        jobs(&mut kv).unwrap();
        let before = disk.calls();
        disk.fail_at(op, Fault::Nothing(io::ErrorKind::Other));
        let done = kv.restore(to, &mut stream.as_slice()).and_then(|()| {
            replay(&mut kv, &log);
            jobs(&mut kv)
        });
        let failed_call = disk.calls() > before + op;
        assert_eq!(done.is_err(), failed_call, "operation {op}: {done:?}");
        if !failed_call {
            break;
        }
        assert_ne!(done.unwrap_err().kind(), io::ErrorKind::StorageFull);
        reported += 1;
        drop(kv);
        let what = format!("an error at operation {op}");
        check_after(&disk, Index(4), &log, goal, &what);
    }
    assert!(reported > 60 / stride(), "only {reported}");
}

#[test]
fn a_snapshot_that_does_not_fit_on_the_disk_leaves_the_old_state() {
    let log = log();
    let (to, stream) = stream_of(&log);
    let disk = MemDisk::default();
    let mut kv = open(&disk).unwrap();
    replay(&mut kv, &log[..5]);
    jobs(&mut kv).unwrap();
    let hash = kv.hash().unwrap();
    let mut refused = 0;
    for op in 0.. {
        disk.full_after(Some(op));
        let restored = kv.restore(to, &mut stream.as_slice());
        disk.full_after(None);
        match restored {
            Ok(()) => break,
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{error}"),
        }
        refused += 1;
        assert_eq!(kv.hash().unwrap(), hash);
    }
    assert!(refused > 5, "the restore is too short to tell: {refused}");
    assert_eq!(kv.applied(), to);
}

#[test]
fn a_read_error_while_applying_ends_the_process() {
    let disk = MemDisk::default();
    let mut kv = open(&disk).unwrap();
    // This is more than redb reads when it opens a file.
    let puts = 3000;
    for i in 0..puts {
        kv.apply(at(i), &put(&format!("k{i:03}"), 1000, 0).encode())
            .unwrap();
    }
    jobs(&mut kv).unwrap();
    drop(kv);
    // The store is opened again, so hardly anything is cached.
    let mut kv = open(&disk).unwrap();
    disk.fail_look_at(0, io::ErrorKind::Other);
    let compare = Compare {
        key: Bytes::from_static(b"k250"),
        range_end: Bytes::new(),
        op: CompareOp::Equal,
        target: CompareTarget::Value(Bytes::from_static(b"v")),
    };
    let txn = TxnRequest {
        compare: vec![compare],
        ..TxnRequest::default()
    };
    let applied = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        kv.apply(at(puts), &Command::Txn(txn).encode())
    }));
    let panic = applied.expect_err("an answer would differ from the other members'");
    let text = panic.downcast_ref::<String>().expect("a message");
    assert!(text.contains("cannot be read"), "{text}");
}

#[test]
fn a_damaged_snapshot_changes_nothing() {
    let log = log();
    let (to, stream) = stream_of(&log[..8]);
    let disk = MemDisk::default();
    let mut kv = open(&disk).unwrap();
    replay(&mut kv, &log[..3]);
    let hash = kv.hash().unwrap();
    for byte in (0..stream.len()).step_by(5) {
        let mut damaged = stream.clone();
        damaged[byte] ^= 1 << (byte % 8);
        kv.restore(to, &mut damaged.as_slice()).unwrap_err();
        kv.restore(to, &mut &stream[..byte]).unwrap_err();
    }
    kv.restore(LogId::new(9, 9), &mut stream.as_slice())
        .expect_err("of another entry");
    assert_eq!(kv.hash().unwrap(), hash);
    assert_eq!(kv.applied(), at(2));
    kv.restore(to, &mut stream.as_slice()).unwrap();
    assert_eq!(kv.applied(), to);
}

/// A store with a part of the log flushed, and the rest applied only.
fn before_full(log: &[Bytes]) -> (MemDisk, Kv) {
    let disk = MemDisk::default();
    let mut kv = open(&disk).unwrap();
    replay(&mut kv, &log[..5]);
    jobs(&mut kv).unwrap();
    replay(&mut kv, log);
    (disk, kv)
}

/// Fills the disk from operation `op` of a flush on. `None` if the flush is shorter than that.
fn fill(log: &[Bytes], op: u64) -> Option<(MemDisk, Kv)> {
    let (disk, mut kv) = before_full(log);
    let job = kv.job(true).unwrap();
    disk.full_after(Some(op));
    job().unwrap();
    if !kv.space_low() {
        return None;
    }
    assert_eq!(kv.durable(), Index(5));
    assert!(kv.job(true).is_none(), "the driver must not spin");
    Some((disk, kv))
}

#[test]
fn a_store_recovers_from_a_full_disk_without_loss() {
    let log = log();
    let goal = goal(&log);
    let mut points = 0;
    for op in 0.. {
        let Some((disk, mut kv)) = fill(&log, op) else {
            break;
        };
        points += 1;
        assert_eq!(
            kv.hash().unwrap(),
            goal,
            "everything can be read while the disk is full"
        );
        let what = format!("crash while full from operation {op}");
        check_after(&disk, Index(5), &log, goal, &what);
        kv.job(false).unwrap()().unwrap();
        assert!(kv.space_low(), "still full");
        assert!(kv.job(false).is_none());
        disk.full_after(None);
        kv.job(false).unwrap()().unwrap();
        assert!(!kv.space_low());
        assert_eq!(kv.durable(), Index(log.len() as u64));
        jobs(&mut kv).unwrap();
        assert_eq!(kv.hash().unwrap(), goal);
        check_after(&disk, Index(log.len() as u64), &log, goal, "after space returned");
    }
    assert!(points > 5, "the flush is too short to tell: {points}");
}

#[test]
fn a_crash_while_recovering_from_a_full_disk_loses_nothing_durable() {
    let log = log();
    let goal = goal(&log);
    for op in (0..).step_by(10) {
        let Some((disk, mut kv)) = fill(&log, op) else {
            break;
        };
        disk.full_after(None);
        let before = disk.calls();
        kv.job(false).unwrap()().unwrap();
        for crash in 0..disk.calls() - before {
            let (disk, mut kv) = fill(&log, op).unwrap();
            disk.full_after(None);
            disk.fail_at(crash, Fault::Crash);
            kv.job(false).unwrap()().unwrap_err();
            let what = format!("full from {op}, crash at {crash}");
            check_after(&disk, Index(5), &log, goal, &what);
        }
    }
}

#[test]
fn an_empty_or_foreign_file_is_refused() {
    use quorate_base::Disk;
    let disk = MemDisk::default();
    drop(open(&disk).unwrap());
    disk.open("store", false).unwrap().set_len(0).unwrap();
    let error = open(&disk).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    assert!(error.to_string().contains("store is empty"), "{error}");

    let disk = MemDisk::default();
    let file = disk.open("store", true).unwrap();
    file.write_at(0, &[7; 8192]).unwrap();
    open(&disk).unwrap_err();
}
