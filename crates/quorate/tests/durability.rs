//! The application's control over what is durable: checkpoints on request, log retention, polling for jobs, and a
//! state machine that reports a failure.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};

use bytes::Bytes;
use quorate::{
    Builder, CheckpointError, Checkpointed, Disk, Fatal, Handle, Index, LogId, ProposeError, Reason, Running,
    State, StateMachine, start,
};
use quorate_conformance::MemDisk;
use quorate_testkit::{Call, hooked};

use crate::common::{
    Count, Nodes, Sum, TempDir, add, alone, breathe, commit, compact_past, fate, stop, within,
};

type Counting = (Handle<Checkpointed<Count>>, Running);

async fn count_with(builder: Builder) -> Counting {
    let started = builder.start(|disk| Checkpointed::open(disk, Count::default()));
    within(started).await.unwrap()
}

/// A disk that calls `hook` before each write of a checkpoint.
fn on_checkpoint(disk: MemDisk, hook: impl Fn() -> io::Result<()> + Send + Sync + 'static) -> Arc<dyn Disk> {
    hooked(disk, move |name, call| {
        if name.starts_with("checkpoint") && matches!(call, Call::Write { .. }) {
            hook()?;
        }
        Ok(())
    })
}

#[tokio::test]
async fn concurrent_checkpoints_each_cover_what_was_applied_before() {
    let (dir, disk) = (TempDir::new(), MemDisk::new());
    let node = count_with(Builder::from(alone(dir.path())).disk(Arc::new(disk.clone()))).await;
    let mut callers = tokio::task::JoinSet::new();
    for _ in 0..8 {
        let handle = node.0.clone();
        callers.spawn(async move {
            for _ in 0..10 {
                handle.propose(add(1)).await.unwrap();
                let applied = handle.status().applied;
                let durable = handle.checkpoint().await.unwrap();
                assert!(applied <= durable && durable <= handle.status().durable);
            }
        });
    }
    within(callers.join_all()).await;
    let durable = within(node.0.checkpoint()).await.unwrap();
    let saved = Checkpointed::open(Arc::new(disk), Count::default()).unwrap();
    assert_eq!((saved.0, saved.applied().index), (80, durable));
    stop(node).await;
}

#[tokio::test]
async fn a_checkpoint_fails_if_the_machine_has_no_job() {
    let dir = TempDir::new();
    let open = |disk| {
        let mut sum = Sum::open(disk)?;
        sum.reluctance = u32::MAX;
        Ok(sum)
    };
    let node = start(alone(dir.path()), open).await.unwrap();
    within(node.0.propose(add(1))).await.unwrap();
    let refused = within(node.0.checkpoint()).await;
    assert_eq!(refused, Err(CheckpointError::NotDurable(Index::ZERO)));
    stop(node).await;
}

#[tokio::test]
async fn a_checkpoint_fails_on_a_full_disk_and_succeeds_when_there_is_space_again() {
    let (dir, is_full) = (TempDir::new(), Arc::new(AtomicBool::new(false)));
    let disk = on_checkpoint(MemDisk::new(), {
        let is_full = is_full.clone();
        move || match is_full.load(SeqCst) {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => Ok(()),
        }
    });
    let node = count_with(Builder::from(alone(dir.path())).disk(disk)).await;
    let mut durable = Index::ZERO;
    for has_new_entry in [false, true] {
        within(node.0.propose(add(1))).await.unwrap();
        is_full.store(true, SeqCst);
        for _ in 0..2 {
            let refused = within(node.0.checkpoint()).await;
            assert_eq!(refused, Err(CheckpointError::NotDurable(durable)));
        }
        is_full.store(false, SeqCst);
        if has_new_entry {
            within(node.0.propose(add(1))).await.unwrap();
        }
        let applied = node.0.status().applied;
        durable = within(node.0.checkpoint()).await.unwrap();
        assert!(durable >= applied);
    }
    stop(node).await;
}

#[tokio::test]
async fn a_shutdown_completes_a_pending_checkpoint_and_refuses_later_ones() {
    let (dir, (release, hold)) = (TempDir::new(), mpsc::channel());
    let open = |disk| {
        let mut sum = Sum::open(disk)?;
        sum.hold = Some(hold);
        Ok(sum)
    };
    let node = start(alone(dir.path()), open).await.unwrap();
    let handle = node.0.clone();
    within(handle.propose(add(1))).await.unwrap();
    let applied = handle.status().applied;
    let release = async {
        handle.wait_for(|now| now.stopping).await;
        drop(release);
    };
    let (durable, (), ()) =
        within(async { tokio::join!(biased; handle.checkpoint(), stop(node), release) }).await;
    assert!(durable.unwrap() >= applied);
    assert_eq!(handle.checkpoint().await, Err(CheckpointError::Stopped));
}

#[tokio::test]
async fn a_checkpoint_waits_for_the_restore_of_a_snapshot() {
    let (nodes, disk) = (Nodes::new(), MemDisk::new());
    let builder = |id| nodes.builder(id).log_retention(0, 0);
    let (first, second) = (count_with(builder(1)).await, count_with(builder(2)).await);
    let third = count_with(builder(3).disk(Arc::new(disk.clone()))).await;
    commit(&third.0, b"x").await.unwrap();
    let behind = third.0.clone();
    stop(third).await;
    compact_past(&[&first.0, &second.0], behind.status().last_log.index, b"x").await;

    let (release, hold) = mpsc::channel::<()>();
    let hold = Mutex::new(hold);
    let gated = on_checkpoint(disk, move || {
        let _ = hold.lock().unwrap().recv();
        Ok(())
    });
    let third = count_with(builder(3).disk(gated)).await;
    let restoring = within(third.0.wait_for(|now| now.restoring)).await;
    let release = async {
        // The driver takes requests in order.
        third.0.raft_state().await.unwrap();
        drop(release);
    };
    let (durable, ()) = within(async { tokio::join!(biased; third.0.checkpoint(), release) }).await;
    assert!(durable.unwrap() > restoring.durable);
    for node in [third, second, first] {
        stop(node).await;
    }
}

#[tokio::test]
async fn the_log_keeps_what_the_retention_says() {
    // Each entry has a little more than 1,000 bytes.
    for (entries, bytes, kept) in [(8, u64::MAX, 8), (u64::MAX, 5_900, 5), (0, 0, 0)] {
        let dir = TempDir::new();
        let builder = Builder::from(alone(dir.path())).disk(Arc::new(MemDisk::new()));
        let node = count_with(builder.log_retention(entries, bytes)).await;
        for _ in 0..30 {
            within(node.0.propose(vec![0; 1000].into())).await.unwrap();
        }
        let durable = within(node.0.checkpoint()).await.unwrap();
        let first = within(node.0.raft_state()).await.unwrap().first_index;
        assert_eq!(
            durable.next().0 - first.0,
            kept,
            "{entries} entries, {bytes} bytes"
        );
        stop(node).await;
    }
}

#[tokio::test]
async fn an_idle_machine_is_asked_for_jobs_only_if_it_needs_polling() {
    let start_sum = async |needs_polling| {
        let dir = TempDir::new();
        let open = |disk| {
            let mut sum = Sum::open(disk)?;
            sum.needs_polling = needs_polling;
            Ok(sum)
        };
        let node = start(alone(dir.path()), open).await.unwrap();
        within(node.0.propose(add(1))).await.unwrap();
        (node, dir)
    };
    let polls = async |handle: &Handle<Sum>| handle.local(|sum| sum.idle_polls).await.unwrap();
    let (quiet, polled) = (start_sum(false).await, start_sum(true).await);
    let before = (polls(&quiet.0.0).await, polls(&polled.0.0).await);
    within(async {
        while polls(&polled.0.0).await < before.1 + 2 {
            breathe().await;
        }
    })
    .await;
    assert_eq!(polls(&quiet.0.0).await, before.0);
    stop(quiet.0).await;
    stop(polled.0).await;
}

/// Counts commands. If it is broken, its storage fails at the second one.
#[derive(Default)]
struct Fragile {
    count: Count,
    is_broken: bool,
    error: Option<io::Error>,
}

impl State for Fragile {
    type Output = Index;

    fn apply(&mut self, at: LogId, command: &Bytes) -> Index {
        if self.is_broken && self.count.0 == 1 {
            self.error = Some(io::Error::other("the table is unreadable"));
        } else {
            self.count.apply(at, command);
        }
        at.index
    }

    fn failure(&mut self) -> Option<io::Error> {
        self.error.take()
    }

    fn save(&self) -> Vec<u8> {
        self.count.save()
    }

    fn load(&mut self, saved: &[u8]) -> io::Result<()> {
        self.count.load(saved)
    }
}

#[tokio::test]
async fn a_reported_failure_stops_the_node_and_a_restart_applies_the_command_again() {
    let dir = TempDir::new();
    let start_fragile = async |is_broken| {
        let state = Fragile {
            is_broken,
            ..Fragile::default()
        };
        // A checkpoint is due after every entry.
        let open = |disk| Ok(Checkpointed::open(disk, state)?.every(1));
        start(alone(dir.path()), open).await.unwrap()
    };
    let (handle, running) = start_fragile(true).await;
    let first = within(handle.propose(add(1))).await.unwrap();
    within(handle.checkpoint()).await.unwrap();
    let failed = within(handle.propose(add(1))).await;
    assert_eq!(failed, Err(ProposeError::Unknown(Reason::Stopped)));
    let index = handle.status().last_log.index;
    assert!(index > first);
    let expected = format!("applying entry {index}: the table is unreadable");
    let is_expected = |fatal| matches!(fatal, Fatal::Machine(why) if why.evidence == expected);
    assert!(is_expected(fate(running).await));
    assert!(is_expected(fate(start_fragile(true).await.1).await));

    let node = start_fragile(false).await;
    assert_eq!(within(node.0.read(|state| state.count.0)).await, Ok(2));
    stop(node).await;
}
