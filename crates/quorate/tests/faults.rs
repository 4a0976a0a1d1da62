//! Disks that fail or fill up, and state machines that fail: the node stops or refuses requests, and never
//! acknowledges anything that could be lost.

use crate::common;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};

use bytes::Bytes;
use common::*;
use quorate::*;
use quorate_conformance::MemDisk;
use quorate_testkit::{Call, hooked};

/// The present fault in the log's files.
#[derive(Debug, Default)]
struct Faults {
    /// Every sync fails.
    sync: AtomicBool,
    /// Every write fails.
    write: AtomicBool,
    /// There is no room for new files.
    full: AtomicBool,
    /// Syncs hang while this is set.
    stall: Mutex<bool>,
    released: Condvar,
}

impl Faults {
    fn stall(&self, stalled: bool) {
        *self.stall.lock().unwrap() = stalled;
        self.released.notify_all();
    }
}

fn broken() -> io::Error {
    io::Error::other("injected: input/output error")
}

/// The real disk, with faults in all files except the state machine's.
fn faulty(dir: &Path) -> (Arc<Faults>, Arc<dyn Disk>) {
    with_faults(DirDisk::open(dir).unwrap())
}

fn with_faults(disk: impl Disk + 'static) -> (Arc<Faults>, Arc<dyn Disk>) {
    let faults = Arc::new(Faults::default());
    let now = faults.clone();
    let disk = hooked(disk, move |name, call| match call {
        _ if name.starts_with("sum") => Ok(()),
        Call::Create if now.full.load(Ordering::SeqCst) => Err(io::ErrorKind::StorageFull.into()),
        Call::Write { .. } if now.write.load(Ordering::SeqCst) => Err(broken()),
        Call::Sync => {
            let stall = now.stall.lock().unwrap();
            drop(now.released.wait_while(stall, |stalled| *stalled).unwrap());
            if now.sync.load(Ordering::SeqCst) {
                return Err(broken());
            }
            Ok(())
        }
        _ => Ok(()),
    });
    (faults, disk)
}

async fn start_on(disk: Arc<dyn Disk>, dir: &TempDir) -> (Handle<Sum>, Running) {
    let resources = Resources {
        disk: Some(disk),
        ..Resources::default()
    };
    start_with(alone(dir.path()), resources, Sum::open).await.unwrap()
}

#[tokio::test]
async fn a_failed_write_or_sync_of_the_log_ends_the_node_and_acknowledges_nothing() {
    let fail_sync: fn(&Faults) = |faults| faults.sync.store(true, Ordering::SeqCst);
    let fail_write: fn(&Faults) = |faults| faults.write.store(true, Ordering::SeqCst);
    for fail in [fail_sync, fail_write] {
        let dir = TempDir::new();
        let (faults, disk) = faulty(dir.path());
        let (node, running) = start_on(disk, &dir).await;
        assert_eq!(within(node.propose(add(1))).await, Ok(1));
        fail(&faults);
        let (one, two) = within(async { tokio::join!(node.propose(add(10)), node.propose(add(100))) }).await;
        for answer in [one, two] {
            let error = answer.expect_err("what is not durable is not acknowledged");
            assert_eq!(error.reason(), Reason::Stopped);
        }
        let fatal = fate(running).await;
        assert!(
            matches!(&fatal, Fatal::Log(why) if why.contains("injected")),
            "{fatal}"
        );
        assert_eq!(
            node.propose(add(1)).await,
            Err(ProposeError::NotDone(Reason::Stopped))
        );
        assert!(node.status().stopping);

        // Acknowledged commands are still there when the disk works again.
        let (node, _running) = start(alone(dir.path()), Sum::open).await.unwrap();
        let sum = sum(&node).await.unwrap();
        assert!([1, 11, 101, 111].contains(&sum), "{sum}");
        within(node.shutdown()).await;
    }
}

/// Starts a node that waits only briefly for its disk when it stops.
async fn start_with_short_timeout(
    disk: Option<Arc<dyn Disk>>,
    dir: &TempDir,
    open: OpenSum,
) -> (Handle<Sum>, Running) {
    let config = Config {
        timeout: std::time::Duration::from_millis(50),
        ..alone(dir.path())
    };
    let resources = Resources {
        disk,
        ..Resources::default()
    };
    start_with(config, resources, open).await.unwrap()
}

type OpenSum = Box<dyn FnOnce(Arc<dyn Disk>) -> io::Result<Sum>>;

/// Opens a machine whose first job ends with the other end of this.
fn held() -> (std::sync::mpsc::Sender<()>, OpenSum) {
    let (release, hold) = std::sync::mpsc::channel();
    let open = |disk| {
        let mut machine = Sum::open(disk)?;
        machine.hold = Some(hold);
        Ok(machine)
    };
    (release, Box::new(open))
}

#[tokio::test]
async fn a_log_on_a_disk_that_hangs_does_not_keep_the_node_from_ending() {
    let dir = TempDir::new();
    let (faults, disk) = faulty(dir.path());
    let (node, running) = start_with_short_timeout(Some(disk), &dir, Box::new(Sum::open)).await;
    reach(&node, add(1), 1).await;
    faults.stall(true);
    let lost = within(node.propose(add(10))).await;
    assert!(matches!(lost, Err(ProposeError::Unknown(_))), "{lost:?}");
    within(node.shutdown()).await;
    let fatal = fate(running).await;
    assert!(matches!(fatal, Fatal::DiskHangs), "{fatal}");
    faults.stall(false);
}

#[tokio::test]
async fn a_machine_that_hangs_does_not_keep_the_node_from_ending() {
    let dir = TempDir::new();
    let (release, open) = held();
    let (node, running) = start_with_short_timeout(None, &dir, open).await;
    reach(&node, add(1), 1).await;
    within(node.shutdown()).await;
    let fatal = fate(running).await;
    assert!(matches!(fatal, Fatal::DiskHangs), "{fatal}");
    let again = start(alone(dir.path()), Sum::open).await;
    assert!(matches!(again, Err(StartError::Locked { .. })), "it is in use");
    drop(release);
}

/// The machine's job hangs on the same disk on which the log fails.
#[tokio::test]
async fn a_log_that_fails_ends_the_node_although_its_machine_hangs() {
    let dir = TempDir::new();
    let (faults, disk) = faulty(dir.path());
    let (release, open) = held();
    let open: OpenSum = Box::new(|disk| {
        let mut machine = open(disk)?;
        machine.eager = true;
        // The job may begin before the first command, which must still be applied.
        machine.has_room.store(true, Ordering::SeqCst);
        Ok(machine)
    });
    let (node, running) = start_with_short_timeout(Some(disk), &dir, open).await;
    reach(&node, add(1), 1).await;
    faults.sync.store(true, Ordering::SeqCst);
    let lost = within(async {
        loop {
            match node.propose(add(10)).await {
                // On a busy machine, the short timeout can expire before the command reaches the log.
                Err(ProposeError::NotDone(Reason::Timeout)) => {}
                other => return other,
            }
        }
    })
    .await;
    assert!(matches!(lost, Err(ProposeError::Unknown(_))), "{lost:?}");
    let fatal = fate(running).await;
    assert!(matches!(fatal, Fatal::Log(_)), "{fatal}");
    drop(release);
}

/// Three members on such disks.
async fn cluster_on_such_disks() -> (Cluster, BTreeMap<u64, Arc<Faults>>) {
    let (mut cluster, mut all) = (Cluster::prepare(3), BTreeMap::new());
    for id in 1..=3 {
        // A real disk stalls by itself on a busy machine, which moves the leadership.
        let (faults, disk) = with_faults(MemDisk::new());
        all.insert(id, faults);
        let config = cluster.config(id);
        cluster.start_with(id, config, Some(disk)).await;
    }
    (cluster, all)
}

#[tokio::test]
async fn a_leader_whose_disk_fails_is_replaced_and_loses_nothing() {
    let (mut cluster, faults) = cluster_on_such_disks().await;
    let leader = cluster.leader().await;
    cluster.connected().await;
    reach(cluster.handle(leader), add(1), 1).await;
    faults[&leader].sync.store(true, Ordering::SeqCst);
    let lost = within(cluster.handle(leader).propose(add(10))).await;
    assert_eq!(lost, Err(ProposeError::Unknown(Reason::Stopped)));
    let member = cluster.members.remove(&leader).unwrap();
    assert!(matches!(fate(member.running).await, Fatal::Log(_)));
    member.runtime.shutdown_background();

    let new = cluster.leader().await;
    let sum = within(cluster.handle(new).propose(add(100))).await.unwrap();
    assert!(
        sum == 101 || sum == 111,
        "the unknown one may have been done: {sum}"
    );
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_leader_whose_disk_hangs_transfers_leadership() {
    let (cluster, faults) = cluster_on_such_disks().await;
    let old = cluster.leader().await;
    cluster.connected().await;
    reach(cluster.handle(old), add(1), 1).await;
    faults[&old].stall(true);
    let waiting = tokio::spawn({
        let handle = cluster.handle(old).clone();
        async move { handle.propose(add(10)).await }
    });
    // A leader keeps sending heartbeats while its disk hangs, so only a transfer can move the leadership.
    let other = old % 3 + 1;
    let moved = |now: &Status| now.leader.is_some_and(|leader| leader.0 != old);
    status_when(cluster.handle(other), moved).await;
    until(|| cluster.handle(old).metrics().disk_stalls.get() > 0).await;
    assert_transfer_reason(cluster.handle(old), TransferReason::StalledDisk).await;
    let sum = within(cluster.handle(other).propose(add(100))).await.unwrap();
    faults[&old].stall(false);
    match within(waiting).await.unwrap() {
        Ok(sum) => assert_eq!(sum, 11, "the others had it before they heard of anything later"),
        Err(error) => assert!(sum == 101 || matches!(error, ProposeError::Unknown(_)), "{error}"),
    }
    assert_eq!(common::sum(cluster.handle(old)).await, Ok(sum));
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_node_warns_before_its_disk_is_full_and_recovers_afterwards() {
    let dir = TempDir::new();
    let (faults, disk) = faulty(dir.path());
    let resources = Resources {
        disk: Some(disk),
        ..Resources::default()
    };
    // The disk is full as soon as the log exists.
    let open = |disk| {
        faults.full.store(true, Ordering::SeqCst);
        Sum::open(disk)
    };
    let (node, running) = start_with(alone(dir.path()), resources, open).await.unwrap();
    status_when(&node, |now| now.space == Space::Low).await;

    let command = megabyte();
    let mut done = 0;
    let refused = loop {
        match within(node.propose(command.clone())).await {
            Ok(sum) => done = sum,
            Err(error) => break error,
        }
    };
    assert_eq!(refused, ProposeError::NotDone(Reason::NoSpace));
    assert!(done > 5, "the reserve was of some use: {done}");
    assert_eq!(node.status().space, Space::Out);
    assert_eq!(sum(&node).await, Ok(done), "reads are served");
    // The machine, which does not flush by itself, has saved everything. So the log can drop its entries.
    until(|| dir.path().join("sum").exists()).await;

    faults.full.store(false, Ordering::SeqCst);
    status_when(&node, |now| now.space == Space::Ok).await;
    assert_eq!(within(node.propose(command)).await, Ok(done + 1));
    stop((node, running)).await;
}

#[tokio::test]
async fn a_member_with_a_full_disk_keeps_running_and_catches_up_later() {
    let mut cluster = Cluster::prepare(3);
    let (faults, disk) = faulty(cluster.dirs[&3].path());
    for id in 1..=3 {
        let disk = (id == 3).then(|| disk.clone());
        cluster.start_with(id, cluster.config(id), disk).await;
    }
    cluster.connected().await;
    cluster.leader().await;
    faults.full.store(true, Ordering::SeqCst);

    // If the member with the full disk leads, it transfers leadership, and some proposals fail meanwhile.
    let write = async || loop {
        match within(cluster.handle(1).propose(megabyte())).await {
            Ok(sum) => break sum,
            Err(_) => breathe().await,
        }
    };
    // This is far more than two segments hold.
    while write().await < 60 {}
    status_when(cluster.handle(3), |now| now.space == Space::Out).await;
    // The others continue after this member's reserve is exhausted.
    let done = write().await;
    assert!(cluster.handle(3).status().applied < cluster.handle(1).status().applied);

    faults.full.store(false, Ordering::SeqCst);
    until(|| cluster.handle(3).status().applied == cluster.handle(1).status().applied).await;
    assert_eq!(sum_at(cluster.handle(3)).await, done);
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_leader_whose_disk_is_full_says_why_it_transfers_leadership() {
    let (cluster, faults) = cluster_on_such_disks().await;
    let old = cluster.leader().await;
    cluster.connected().await;
    faults[&old].full.store(true, Ordering::SeqCst);
    while cluster.handle(old).status().space == Space::Ok {
        // A proposal fails if it meets the transfer.
        let _ = within(cluster.handle(old).propose(megabyte())).await;
    }
    assert_transfer_reason(cluster.handle(old), TransferReason::FullDisk).await;
    faults[&old].full.store(false, Ordering::SeqCst);
    cluster.stop_all().await;
}

/// A command of one megabyte that adds 1.
fn megabyte() -> Bytes {
    let mut command = add(1).to_vec();
    command.resize(1 << 20, 0);
    command.into()
}

/// Repeats a read until it succeeds, since leadership may be moving.
async fn read_at_last(handle: &Handle<Sum>) -> u64 {
    within(async {
        loop {
            match handle.read(|machine| machine.sum).await {
                Ok(sum) => return sum,
                Err(_) => breathe().await,
            }
        }
    })
    .await
}

/// Members campaign here only after a transfer, and each of the two needs the other for a majority.
#[tokio::test]
async fn if_all_disks_are_full_the_leader_stays_and_serves_reads() {
    let mut cluster = Cluster::prepare(2);
    let mut faults = std::collections::BTreeMap::new();
    for id in 1..=2 {
        let (switch, disk) = faulty(cluster.dirs[&id].path());
        faults.insert(id, switch);
        cluster.disks.insert(id, disk);
    }
    let cluster = cluster.led(|config| config.election = PATIENCE).await;
    cluster.connected().await;
    let space = |id: u64| cluster.handle(id).status().space;
    let reign = |id: u64| {
        let status = cluster.handle(id).status();
        (status.term, status.leader)
    };

    for disk in faults.values() {
        disk.full.store(true, Ordering::SeqCst);
    }
    let mut done = 0;
    while (1..=2).any(|id| space(id) == Space::Ok) {
        done += 1;
        reach(cluster.handle(1), megabyte(), done).await;
    }
    // The first member with a full disk transfers leadership to the other one, which may not know yet that
    // its own disk is full, too. This is settled when there is a leader that knows of the other's full disk
    // (every read tells it) and takes proposals.
    let (leader, rest) = loop {
        let leader = cluster.leader().await;
        let before = reign(leader);
        read_at_last(cluster.handle(leader)).await;
        done += 1;
        reach(cluster.handle(leader), add(1), done).await;
        if before == reign(leader) && before.1 == Some(NodeId(leader)) {
            break (leader, before);
        }
    };
    for _ in 0..10 {
        done += 1;
        assert_eq!(within(cluster.handle(leader).propose(add(1))).await, Ok(done));
        for id in 1..=2 {
            assert_eq!(sum(cluster.handle(id)).await, Ok(done));
            assert_eq!(reign(id), rest);
        }
    }

    while (1..=2).any(|id| space(id) != Space::Out) {
        for id in 1..=2 {
            match within(cluster.handle(id).propose(megabyte())).await {
                Ok(sum) => done = sum,
                Err(ProposeError::NotDone(_)) => {}
                Err(error) => panic!("{error}"),
            }
        }
    }
    // Each leader without any space left tries once to transfer leadership, so it moves away and back.
    let settled = (rest.0.next().next(), rest.1);
    until(|| (1..=2).all(|id| reign(id) == settled)).await;
    for id in 1..=2 {
        assert_eq!(sum(cluster.handle(id)).await, Ok(done));
    }
    // This term begins without any space.
    within(cluster.handle(leader).transfer(None)).await.unwrap();
    for id in 1..=2 {
        assert_eq!(read_at_last(cluster.handle(id)).await, done);
        let refused = within(cluster.handle(id).propose(add(1))).await;
        assert_eq!(refused, Err(ProposeError::NotDone(Reason::NoSpace)));
    }

    for (id, disk) in &faults {
        disk.full.store(false, Ordering::SeqCst);
        until(|| space(*id) == Space::Ok).await;
    }
    reach(cluster.handle(leader), add(1), done + 1).await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_machine_that_panics_ends_the_node() {
    let dir = TempDir::new();
    let (node, running) = start(alone(dir.path()), Sum::open).await.unwrap();
    assert_eq!(within(node.propose(add(1))).await, Ok(1));
    assert_eq!(
        within(node.propose(add(0))).await,
        Err(ProposeError::Unknown(Reason::Stopped))
    );
    let fatal = fate(running).await;
    assert!(
        matches!(&fatal, Fatal::Panic(why) if why == "applying entry 3: zero was proposed"),
        "{fatal}"
    );
    within(node.shutdown()).await;
}

#[tokio::test]
async fn a_machine_that_cannot_flush_ends_the_node() {
    let dir = TempDir::new();
    let (node, running) = start(alone(dir.path()), Sum::open_eager).await.unwrap();
    assert_eq!(within(node.propose(add(1))).await, Ok(1));
    until(|| dir.path().join("sum").exists()).await;
    // A directory has the name of the machine's file.
    std::fs::create_dir_all(dir.path().join("sum.new")).unwrap();
    let _ = within(node.propose(add(1))).await;
    let fatal = fate(running).await;
    assert!(matches!(fatal, Fatal::Machine(_)), "{fatal}");
}

#[tokio::test]
async fn a_node_does_not_start_if_its_log_does_not_fit_its_machine() {
    let dir = TempDir::new();
    let (node, running) = start(alone(dir.path()), Sum::open).await.unwrap();
    assert_eq!(within(node.propose(add(1))).await, Ok(1));
    stop((node, running)).await;
    let ahead = |disk| {
        let mut machine = Sum::open(disk)?;
        machine.applied.index = Index(1_000_000);
        Ok(machine)
    };
    let error = start(alone(dir.path()), ahead).await.unwrap_err();
    assert!(matches!(&error, StartError::Boot { .. }), "{error}");
}
