//! What a member serves and publishes while a repair is held up at each of its steps.

use std::io::ErrorKind;
use std::sync::atomic::AtomicUsize;
use std::sync::{Mutex, mpsc};

use quorate::{CompareError, DirDisk, GroupId};
use quorate_testkit::{Call, hooked};

use super::*;

const BUSY: Result<(), ReadError> = Err(ReadError(Reason::Busy));

/// Starts member 3 with a disk that calls `hook` before it syncs this file.
async fn start_hooked(
    cluster: &mut Cluster,
    file: &'static str,
    hook: impl Fn() -> io::Result<()> + Send + Sync + 'static,
) {
    let disk = hooked(DirDisk::open(cluster.nodes.dir(3)).unwrap(), move |name, call| {
        if (name, call) == (file, Call::Sync) {
            hook()
        } else {
            Ok(())
        }
    });
    cluster
        .start_adjusted(3, |builder| builder.disk(disk))
        .await
        .unwrap();
}

/// A cluster whose member 3 is down and has lost its state.
async fn with_lost_state() -> Cluster {
    let mut cluster = Cluster::start(3, false).await;
    cluster.stop_member(3).await;
    fs::remove_file(cluster.file(3, "checkpoint")).unwrap();
    cluster
}

#[tokio::test]
async fn a_repair_waits_for_space_for_its_ledger_and_stops_at_any_other_error() {
    let mut cluster = with_lost_state().await;
    start_hooked(&mut cluster, "repairs.new", || {
        Err(ErrorKind::PermissionDenied.into())
    })
    .await;
    let status = cluster.node(3).watch_repair();
    assert!(
        cluster
            .failure(3)
            .await
            .starts_with("cannot write the file `repairs`")
    );
    assert_eq!(status.borrow().recent, 1);

    start_hooked(&mut cluster, "repairs.new", || Err(ErrorKind::StorageFull.into())).await;
    cluster.blocked(3, RepairObstacle::NoSpace).await;
    let node = cluster.node(3);
    let before = node.repair_status().current.unwrap();
    assert_eq!(before.took, None);
    node.report_damage(corrupt());
    assert!(matches!(
        within(node.compare_states()).await,
        Err(CompareError::Unavailable(_))
    ));
    assert_eq!(
        node.repair_status().current,
        Some(before),
        "a further report is ignored"
    );
    let metrics = node.metrics();
    assert_eq!((metrics.repairs_started.get(), metrics.repairing.get()), (1, 1));
    cluster.finish().await;
}

#[tokio::test]
async fn each_obstacle_is_one_event_and_a_repair_that_fails_has_ended() {
    let (mut cluster, attempts) = (with_lost_state().await, AtomicUsize::new(0));
    cluster.limit = 1;
    start_hooked(&mut cluster, "checkpoint.new", move || {
        match attempts.fetch_add(1, SeqCst) {
            0 => Err(ErrorKind::StorageFull.into()),
            _ => Ok(()),
        }
    })
    .await;
    assert!(cluster.repaired(3, 1).await.took.is_some());
    let (mut events, status) = (cluster.node(3).events(), cluster.node(3).watch_repair());
    cluster.node(3).report_damage(corrupt());
    cluster.failure(3).await;
    let failed = status.borrow().current.clone().unwrap();
    assert!(failed.phase == RepairPhase::Failed && failed.took.is_some());
    let mut blocked = 0;
    while let Some(event) = within(events.recv()).await {
        blocked += u32::from(event.kind == EventKind::RepairBlocked(RepairObstacle::NoSpace));
    }
    assert_eq!(blocked, 1);
    cluster.finish().await;
}

/// Has member 3 restore a snapshot, because its state is lost or its log is behind. The restore waits until the result
/// is dropped.
async fn hold_up_a_restore(cluster: &mut Cluster, is_lost: bool) -> mpsc::Sender<()> {
    let status = cluster.node(3).subscribe();
    cluster.stop_member(3).await;
    let last = status.borrow().last_log.index;
    if is_lost {
        fs::remove_file(cluster.file(3, "checkpoint")).unwrap();
    } else {
        compact_past(&[1, 2].map(|id| cluster.node(id)), last, ADD).await;
    }
    let (entered, mut has_entered) = tokio::sync::mpsc::unbounded_channel();
    let (hold, held) = mpsc::channel::<()>();
    let held = Mutex::new(held);
    start_hooked(cluster, "checkpoint.new", move || {
        let _ = (entered.send(()), held.lock().unwrap().recv());
        Ok(())
    })
    .await;
    within(has_entered.recv()).await;
    hold
}

#[tokio::test]
async fn nothing_is_served_during_a_rebuild_or_while_a_report_waits_for_a_restore() {
    for is_lost in [true, false] {
        let mut cluster = Cluster::start(3, false).await;
        let hold = hold_up_a_restore(&mut cluster, is_lost).await;
        cluster.node(3).report_damage(corrupt());
        assert_eq!(within(cluster.node(3).local(|_| ())).await, BUSY);
        drop(hold);
        cluster.repaired(3, 1).await;
        cluster.finish().await;
    }
}

#[tokio::test]
async fn a_verdict_outlasts_a_panic_of_the_driver_during_a_restore() {
    let mut cluster = Cluster::start(3, false).await;
    let hold = hold_up_a_restore(&mut cluster, false).await;
    let node = cluster.node(3);
    node.report_damage(Damage::new(DamageKind::Diverged, "wrong sum"));
    panic_in_driver(node).await;
    drop(hold);
    let (_, running) = cluster.members.remove(&3).unwrap();
    assert!(matches!(fate(running).await, Fatal::Panic(_)));
    assert!(cluster.file(3, "repairs").exists(), "the verdict is not recorded");
    cluster.start_member(3).await.unwrap();
    assert_eq!(cluster.repaired(3, 1).await.damage.kind(), DamageKind::Diverged);
    cluster.finish().await;
}

#[tokio::test]
async fn a_comparison_that_is_requested_during_another_one_follows_it() {
    let cluster = Cluster::start(3, false).await;
    let compare = || cluster.compare_until(1, |audit| audit.missing.is_empty());
    let (first, second) = tokio::join!(compare(), async {
        within(cluster.node(1).raft_state()).await.unwrap();
        compare().await
    });
    assert_eq!(
        (first.verdict, second.verdict),
        (Verdict::Consistent, Verdict::Consistent)
    );
    cluster.finish().await;
}

#[tokio::test]
async fn one_of_many_groups_refuses_a_comparison() {
    let dir = TempDir::new();
    let open = |_, disk| Checkpointed::open(disk, Counter::default());
    let (host, running) = within(Builder::from(alone(dir.path())).start_groups(open))
        .await
        .unwrap();
    within(async {
        while host.create(GroupId(1), [NodeId(1)]).await.is_err() {
            breathe().await;
        }
        let replica = host.wait_for(GroupId(1)).await.unwrap();
        assert_eq!(replica.compare_states().await, Err(CompareError::ManyGroups));
        host.shutdown().await;
        running.await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn a_state_is_saved_as_soon_as_its_hash_differs() {
    let mut cluster = Cluster::start(3, true).await;
    // Without the third member there is no verdict, which would save the state too.
    cluster.stop_member(3).await;
    commit(cluster.node(1), &[b'w', 2]).await.unwrap();
    let saved = || fs::read(cluster.file(2, "checkpoint")).unwrap();
    until(|| u64::from_le_bytes(*saved().last_chunk().unwrap()) >= 1000).await;
    cluster.finish().await;
}

/// Has member 3 outvoted for an entry that is in no checkpoint, while it has no space for `file`. Without a hash, the
/// application reports that. Returns the flag that keeps the disk full.
async fn outvoted_on_a_full_disk(file: &'static str, has_hash: bool) -> (Cluster, Arc<AtomicBool>) {
    let (mut cluster, is_full) = (
        Cluster::start(3, has_hash).await,
        Arc::new(AtomicBool::new(false)),
    );
    cluster.stop_member(3).await;
    let flag = is_full.clone();
    start_hooked(&mut cluster, file, move || match flag.load(SeqCst) {
        true => Err(ErrorKind::StorageFull.into()),
        false => Ok(()),
    })
    .await;
    cluster.compare_until(3, |audit| audit.confirmed.len() == 3).await;
    is_full.store(true, SeqCst);
    commit(cluster.node(1), &[b'w', 3]).await.unwrap();
    if !has_hash {
        // A linearizable read waits until the member has applied the miscount.
        within(async {
            while cluster.node(3).read(|_| ()).await.is_err() {
                breathe().await;
            }
        })
        .await;
        let damage = Damage::new(DamageKind::Diverged, "wrong sum");
        cluster.node(3).report_damage(damage);
    }
    cluster.blocked(3, RepairObstacle::NoSpace).await;
    (cluster, is_full)
}

#[tokio::test]
async fn a_repair_waits_for_space_to_save_an_outvoted_state() {
    for has_hash in [false, true] {
        let (cluster, is_full) = outvoted_on_a_full_disk("checkpoint.new", has_hash).await;
        is_full.store(false, SeqCst);
        cluster.repaired(3, 1).await;
        cluster.assert_miscount_is_kept(3);
        cluster.finish().await;
    }
}

#[tokio::test]
async fn an_outvoted_state_keeps_its_latest_entries_through_a_restart_before_the_rebuild() {
    let (mut cluster, _) = outvoted_on_a_full_disk("incoming-snapshot", false).await;
    cluster.stop_member(3).await;
    cluster.start_member(3).await.unwrap();
    cluster.repaired(3, 1).await;
    cluster.assert_miscount_is_kept(3);
    cluster.finish().await;
}

#[tokio::test]
async fn the_log_is_kept_with_an_outvoted_state_that_could_not_be_saved() {
    let (mut cluster, _) = outvoted_on_a_full_disk("checkpoint.new", true).await;
    cluster.stop_member(3).await;
    cluster.start_member(3).await.unwrap();
    assert_eq!(cluster.repaired(3, 1).await.damage.kind(), DamageKind::Diverged);
    let is_kept_segment = |name: &str| name.starts_with("wal-") && name.ends_with(".kept");
    until(|| {
        let mut files = fs::read_dir(cluster.nodes.dir(3)).unwrap();
        files.any(|file| is_kept_segment(&file.unwrap().file_name().to_string_lossy()))
    })
    .await;
    cluster.finish().await;
}

#[tokio::test]
async fn a_machine_that_fails_with_a_divergence_is_not_saved() {
    let cluster = Cluster::start(3, false).await;
    cluster.compare_until(3, |audit| audit.confirmed.len() == 3).await;
    // This entry is in no checkpoint, and the next one leaves the state half changed.
    commit(cluster.node(1), ADD).await.unwrap();
    commit(cluster.node(1), &[b'd', 3]).await;
    cluster.repaired(3, 1).await;
    assert!(cluster.outvoted_value(3) < 1000);
    cluster.finish().await;
}
