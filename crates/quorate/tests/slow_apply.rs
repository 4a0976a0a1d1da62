//! State machines that take long for a command or a read. The node still receives and sends messages, keeps
//! its time limits, and reports that requests wait for the machine.

use crate::common;

use std::collections::BTreeSet;
use std::time::Duration;

use common::*;
use quorate::*;
use tokio::task::JoinHandle;

/// Longer than the state machine's share of a turn.
const SLOW: Duration = Duration::from_millis(20);

type Answer = JoinHandle<Result<u64, ProposeError>>;

/// Proposes this many commands at once.
fn propose_slow(handle: &Handle<Sum>, count: u64, each: Duration) -> Vec<Answer> {
    let propose = |_| {
        let handle = handle.clone();
        tokio::spawn(async move { handle.propose(add_slowly(1, each)).await })
    };
    (0..count).map(propose).collect()
}

async fn commands(handle: &Handle<Sum>) -> u64 {
    within(handle.local(|machine| machine.commands)).await.unwrap()
}

#[tokio::test]
async fn reads_do_not_wait_for_all_slow_commands() {
    let dir = TempDir::new();
    let (handle, running) = start_with(alone(dir.path()), Resources::default(), Sum::open)
        .await
        .unwrap();
    let answers = propose_slow(&handle, 50, SLOW);
    let mut seen = BTreeSet::new();
    while !seen.contains(&50) {
        seen.insert(commands(&handle).await);
    }
    assert!(seen.len() > 5, "reads wait for all commands at hand: {seen:?}");
    let mut sums = BTreeSet::new();
    for answer in answers {
        sums.insert(within(answer).await.unwrap().unwrap());
    }
    assert_eq!(sums, (1..=50).collect());
    stop((handle, running)).await;
}

#[tokio::test]
async fn commands_do_not_wait_for_all_slow_reads() {
    let dir = TempDir::new();
    let (handle, running) = start_with(alone(dir.path()), Resources::default(), Sum::open)
        .await
        .unwrap();
    status_when(&handle, Status::is_leader).await;
    let read = |_| {
        let handle = handle.clone();
        let look = |machine: &Sum| {
            std::thread::sleep(SLOW);
            machine.sum
        };
        tokio::spawn(async move { handle.local(look).await })
    };
    let reads: Vec<_> = (0..150).map(read).collect();
    assert_eq!(within(handle.propose(add(1))).await, Ok(1));
    let mut sums = BTreeSet::new();
    for read in reads {
        sums.insert(within(read).await.unwrap().unwrap());
    }
    assert_eq!(
        sums,
        BTreeSet::from([0, 1]),
        "the command had to wait for all of them"
    );
    stop((handle, running)).await;
}

#[tokio::test]
async fn commands_that_wait_for_slow_ones_are_answered_in_time_and_more_are_refused() {
    let dir = TempDir::new();
    let config = Config {
        timeout: Duration::from_secs(1),
        ..alone(dir.path())
    };
    let (handle, running) = start_with(config, Resources::default(), Sum::open).await.unwrap();
    status_when(&handle, Status::is_leader).await;
    let mut answers = propose_slow(&handle, 200, SLOW);
    until(|| handle.metrics().apply_stalls.get() > 0).await;
    let refused = within(handle.propose(add(1))).await;
    assert_eq!(refused, Err(ProposeError::NotDone(Reason::Busy)));
    let last = within(answers.pop().unwrap()).await.unwrap();
    assert_eq!(last, Err(ProposeError::Unknown(Reason::Timeout)));
    while commands(&handle).await < 200 {
        breathe().await;
    }
    stop((handle, running)).await;
}

/// Waits until the leader has sent something to every peer, and has heard from each. Without requests, that is a
/// round of heartbeats.
async fn heartbeat_round(leader: &Handle<Sum>) {
    let peers = leader.metrics().peers();
    assert_eq!(peers.len(), 2);
    for peer in peers.values() {
        let (sent, received) = (peer.sent_bytes.get(), peer.received_bytes.get());
        until(|| peer.sent_bytes.get() > sent && peer.received_bytes.get() > received).await;
    }
}

/// This counts heartbeats, because a real election timeout also expires on a busy machine. The simulator's
/// `stalled_machines` scenarios check the timeouts in virtual time.
#[tokio::test]
async fn a_leader_that_applies_slowly_keeps_leading() {
    let cluster = Cluster::start_led(|config| (config.election, config.timeout) = (PATIENCE, PATIENCE)).await;
    let leader = cluster.handle(cluster.leader().await);
    cluster.connected().await;
    let before = leader.status();
    let answers = propose_slow(leader, 600, SLOW / 2);
    let last = Index(before.last_log.index.get() + 600);
    within(leader.wait_for(|now| now.commit >= last)).await;
    let mut positions = BTreeSet::new();
    while leader.status().applied < last {
        heartbeat_round(leader).await;
        positions.insert(leader.status().applied);
    }
    assert!(
        positions.len() > 5,
        "heartbeats wait for the commands: {positions:?}"
    );
    for answer in answers {
        within(answer).await.unwrap().unwrap();
    }
    let now = leader.status();
    assert_eq!((now.leader, now.term), (before.leader, before.term));
    cluster.stop_all().await;
}

#[tokio::test]
async fn heartbeats_continue_while_the_machine_is_blocked() {
    let cluster = Cluster::start_patient().await;
    let leader = cluster.handle(cluster.leader().await);
    cluster.connected().await;
    let blocked = block(leader).await;
    for _ in 0..20 {
        heartbeat_round(leader).await;
    }
    drop(blocked);
    assert_eq!(within(leader.propose(add(1))).await, Ok(1));
    assert!(leader.status().is_leader());
    cluster.stop_all().await;
}

#[tokio::test]
#[ignore = "needs a quiet machine; `.ci/run` runs it alone"]
async fn one_command_that_takes_ten_election_timeouts_causes_no_election() {
    const ELECTION: Duration = Duration::from_secs(2);
    let cluster = Cluster::start_adjusted(3, |config| {
        config.election = ELECTION;
        config.timeout = PATIENCE;
    })
    .await;
    let leader = cluster.leader().await;
    cluster.connected().await;
    let handle = cluster.handle(leader);
    let term = handle.status().term;
    assert_eq!(within(handle.propose(add_slowly(1, 10 * ELECTION))).await, Ok(1));
    assert_eq!(within(handle.propose(add(1))).await, Ok(2));
    for id in 1..=3 {
        let now = cluster.handle(id).status();
        assert_eq!((now.leader, now.term), (Some(NodeId(leader)), term));
    }
    assert!(handle.metrics().apply_stalls.get() > 0);
    cluster.stop_all().await;
}

/// Blocks a member's state machine until the returned sender is dropped.
async fn block(handle: &Handle<Sum>) -> std::sync::mpsc::Sender<()> {
    let (release, released) = std::sync::mpsc::channel();
    let (begin, begun) = tokio::sync::oneshot::channel();
    let handle = handle.clone();
    let stuck = move |_: &Sum| {
        begin.send(()).unwrap();
        let _ = released.recv();
    };
    tokio::spawn(async move { handle.local(stuck).await });
    within(begun).await.unwrap();
    release
}

#[tokio::test]
async fn a_leader_replicates_and_confirms_its_leadership_while_its_machine_is_blocked() {
    let cluster = Cluster::start_patient().await;
    let id = cluster.leader().await;
    let (leader, follower) = (cluster.handle(id), cluster.handle(id % 3 + 1));
    assert_eq!(within(leader.propose(add(1))).await, Ok(1));
    let blocked = block(leader).await;
    assert_eq!(within(follower.propose(add(1))).await, Ok(2));
    assert_eq!(within(follower.read(|machine| machine.sum)).await, Ok(2));
    let confirmed = within(leader.confirm_leadership_for(vec![7])).await;
    assert_eq!(confirmed, Ok(leader.status().term));
    assert!(leader.status().applied < leader.status().commit);
    drop(blocked);
    assert_eq!(within(leader.read(|machine| machine.sum)).await, Ok(2));
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_leader_whose_machine_is_stuck_fails_requests_and_gives_up_leadership() {
    let cluster = Cluster::start_adjusted(3, |config| config.timeout = Duration::from_secs(5)).await;
    let id = cluster.leader().await;
    let (stuck, other) = (cluster.handle(id), cluster.handle(id % 3 + 1));
    let blocked = block(stuck).await;
    while within(other.propose(add(1))).await.is_err() {}
    assert_eq!(within(stuck.local(|_| ())).await, Err(ReadError(Reason::Timeout)));
    status_when(stuck, |now| now.leader.is_some_and(|leader| leader != now.id)).await;
    assert_transfer_reason(stuck, TransferReason::StuckMachine).await;
    let state = within(stuck.raft_state()).await.unwrap();
    assert!(state.status.applied < state.status.last_log.index, "{state:?}");
    drop(blocked);
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_stuck_machine_delays_the_shutdown_only_for_a_while_and_keeps_the_directory_locked() {
    let dir = TempDir::new();
    let config = Config {
        timeout: Duration::from_secs(2),
        ..alone(dir.path())
    };
    let (handle, running) = start(config.clone(), Sum::open).await.unwrap();
    let (release, released) = std::sync::mpsc::channel::<()>();
    let (begin, begun) = tokio::sync::oneshot::channel();
    let reader = handle.clone();
    let stuck = move |_: &Sum| {
        begin.send(()).unwrap();
        let _ = released.recv();
    };
    let read = tokio::spawn(async move { reader.local(stuck).await });
    within(begun).await.unwrap();
    within(handle.shutdown()).await;
    assert!(matches!(within(running).await, Err(Fatal::DiskHangs)));
    assert!(
        start(config.clone(), Sum::open).await.is_err(),
        "the machine is still open"
    );
    drop(release);
    assert_eq!(
        within(read).await.unwrap(),
        Ok(()),
        "its caller is still answered"
    );
    let again = within(async {
        loop {
            match start(alone(dir.path()), Sum::open).await {
                Ok(again) => return again,
                Err(_) => breathe().await,
            }
        }
    });
    stop(again.await).await;
}

#[tokio::test]
async fn a_node_serves_its_peers_while_the_runtime_that_started_it_is_blocked() {
    let cluster = Cluster::start_patient().await;
    let id = cluster.leader().await;
    cluster.connected().await;
    let (release, released) = std::sync::mpsc::channel::<()>();
    let (begin, begun) = tokio::sync::oneshot::channel();
    cluster.members[&id].runtime.spawn(async move {
        begin.send(()).unwrap();
        let _ = released.recv();
    });
    within(begun).await.unwrap();
    assert_eq!(within(cluster.handle(id % 3 + 1).propose(add(1))).await, Ok(1));
    drop(release);
    cluster.stop_all().await;
}

#[tokio::test]
async fn heartbeats_that_a_task_on_the_executor_delays_are_counted() {
    let executor = Executor::start().unwrap();
    let mut cluster = Cluster::prepare(2);
    cluster.adjust = |config| config.priority = Priority::Low;
    cluster.start_member(2).await;
    let config = Config {
        priority: Priority::High,
        ..config(1, &cluster.addresses, cluster.dirs[&1].path())
    };
    let resources = Resources {
        listeners: vec![cluster.take_listener(1)],
        ..Resources::default()
    };
    let started = executor.runtime().spawn(start_with(config, resources, Sum::open));
    let (handle, running) = within(started).await.unwrap().unwrap();
    within(async {
        while handle.metrics().late_heartbeats.get() == 0 {
            status_when(&handle, Status::is_leader).await;
            let blocking = executor.runtime().spawn(async { std::thread::sleep(SLOW * 10) });
            blocking.await.unwrap();
            breathe().await;
        }
    })
    .await;
    stop((handle, running)).await;
    cluster.stop_all().await;
}
