//! Three members over real sockets on loopback: any of them takes requests, leaders are replaced, and members
//! that were stopped catch up.

use crate::common;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Condvar, LazyLock, Mutex};
use std::time::Duration;

use bytes::Bytes;
use common::*;
use quorate::*;
use quorate_testkit::{Call, hooked};
use tokio::runtime::Runtime;

#[tokio::test]
async fn every_member_takes_proposals_and_serves_linearizable_reads() {
    let cluster = Cluster::start(3).await;
    let mut expected = 0;
    for round in 1..=20 {
        for id in 1..=3 {
            expected += round;
            reach(cluster.handle(id), add(round), expected).await;
            let other = id % 3 + 1;
            assert_eq!(
                sum_at(cluster.handle(other)).await,
                expected,
                "read at {other} what {id} answered"
            );
        }
    }
    let leader = cluster.leader().await;
    for id in 1..=3 {
        let confirmed = within(cluster.handle(id).confirm_leadership()).await;
        assert_eq!(confirmed.is_ok(), id == leader, "{confirmed:?} at {id}");
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn neither_the_first_election_nor_the_one_after_a_killed_leader_waits_for_a_timeout() {
    let mut cluster = Cluster::start_adjusted(3, |config| config.election = PATIENCE).await;
    let old = cluster.leader().await;
    cluster.connected().await;
    reach(cluster.handle(old), add(7), 7).await;
    cluster.kill(old);
    let new = cluster.leader().await;
    assert_ne!(new, old);
    let survivor = cluster.members.keys().copied().find(|id| *id != new).unwrap();
    reach(cluster.handle(survivor), add(1), 8).await;
    cluster.start_member(old).await;
    assert_eq!(sum_at(cluster.handle(old)).await, 8);
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_thread_of_its_own_serves_the_other_members() {
    static PEERS: LazyLock<Runtime> = LazyLock::new(|| {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(1).enable_all().build().unwrap()
    });
    let mut cluster = Cluster::start_adjusted(3, |config| {
        config.peer_runtime = Some(PEERS.handle().clone());
    })
    .await;
    let old = cluster.leader().await;
    reach(cluster.handle(old), add(2), 2).await;
    // Each member has a listener, four dialers, and two connections that were accepted.
    until(|| PEERS.metrics().num_alive_tasks() >= 3 * 7).await;
    cluster.kill(old);
    let new = cluster.leader().await;
    reach(cluster.handle(new), add(3), 5).await;
    cluster.start_member(old).await;
    assert_eq!(sum_at(cluster.handle(old)).await, 5);
    cluster.stop_all().await;
    until(|| PEERS.metrics().num_alive_tasks() == 0).await;
}

#[tokio::test]
async fn a_stopped_node_has_released_its_port_even_if_the_peer_thread_is_slow() {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let peers = builder.worker_threads(1).enable_all().build().unwrap();
    let dir = TempDir::new();
    // No other test binds a port on this address, so none can take the port once it is free.
    let host = if cfg!(target_os = "linux") {
        "127.0.0.77"
    } else {
        "127.0.0.1"
    };
    let listener = std::net::TcpListener::bind((host, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    let mut config = alone(dir.path());
    config.peer_runtime = Some(peers.handle().clone());
    let resources = Resources {
        listeners: vec![listener],
        ..Resources::default()
    };
    let (node, running) = start_with(config, resources, Sum::open).await.unwrap();
    reach(&node, add(1), 1).await;

    let (began, is_blocked) = tokio::sync::oneshot::channel();
    peers.spawn(async {
        began.send(()).unwrap();
        std::thread::sleep(Duration::from_secs(1));
    });
    is_blocked.await.unwrap();
    within(node.shutdown()).await;
    within(running).await.unwrap();
    let bound = std::net::TcpListener::bind(address);
    peers.shutdown_background();
    bound.expect("the port is free");
}

#[tokio::test]
async fn requests_at_a_killed_member_have_an_unknown_outcome() {
    let mut cluster = Cluster::start_patient().await;
    let leader = cluster.leader().await;
    cluster.connected().await;
    // Without a majority nothing commits.
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    others.iter().for_each(|id| cluster.kill(*id));
    // A killed member runs for a moment longer.
    cluster.connected().await;
    let handle = cluster.handle(leader).clone();
    let proposal = tokio::spawn({
        let handle = handle.clone();
        async move { handle.propose(add(1)).await }
    });
    until(|| handle.metrics().proposals_pending.get() > 0).await;
    cluster.kill(leader);
    assert_eq!(
        within(proposal).await.unwrap(),
        Err(ProposeError::Unknown(Reason::Stopped))
    );
    assert_eq!(
        within(handle.propose(add(1))).await,
        Err(ProposeError::NotDone(Reason::Stopped))
    );
    within(handle.shutdown()).await;
}

/// Sets an election timeout so long that nobody campaigns during a test.
fn patient(config: &mut Config) {
    config.election = Duration::from_secs(15);
}

#[tokio::test]
async fn a_leader_transfers_leadership_before_it_stops() {
    let mut cluster = Cluster::start_patient().await;
    let old = cluster.leader().await;
    cluster.connected().await;
    reach(cluster.handle(old), add(5), 5).await;
    let stopped = cluster.handle(old).clone();
    let term = stopped.status().term;
    cluster.stop(old).await;
    // The successor campaigned while the old leader still ran. The old leader may stop before it learns who won.
    assert!(stopped.status().term > term);
    let new = cluster.leader().await;
    assert_ne!(new, old);
    reach(cluster.handle(new), add(1), 6).await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn leadership_is_transferred_to_the_given_member() {
    let cluster = Cluster::start_patient().await;
    let leader = cluster.leader().await;
    cluster.connected().await;
    reach(cluster.handle(leader), add(1), 1).await;
    let other = leader % 3 + 1;
    let nobody = within(cluster.handle(leader).transfer(Some(NodeId(99)))).await;
    assert_eq!(nobody, Err(TransferError::NotMember));
    assert_eq!(
        within(cluster.handle(leader).transfer(Some(NodeId(other)))).await,
        Ok(())
    );
    assert_eq!(cluster.handle(leader).status().leader, Some(NodeId(other)));
    reach(cluster.handle(leader), add(1), 2).await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_follower_asks_the_leader_to_transfer_leadership() {
    let cluster = Cluster::start_patient().await;
    cluster.connected().await;
    let first = cluster.leader().await;
    let (second, third) = (first % 3 + 1, (first + 1) % 3 + 1);
    reach(cluster.handle(first), add(1), 1).await;
    let transfer = async |at, to: Option<u64>| within(cluster.handle(at).transfer(to.map(NodeId))).await;
    assert_eq!(transfer(second, Some(99)).await, Err(TransferError::NotMember));
    for (at, to) in [(second, first), (second, second), (first, third)] {
        assert_eq!(transfer(at, Some(to)).await, Ok(()));
        assert_eq!(cluster.handle(at).status().leader, Some(NodeId(to)));
        assert_eq!(cluster.leader().await, to);
    }
    // A leader chooses among the members that have answered in its term.
    reach(cluster.handle(first), add(1), 2).await;
    assert_eq!(transfer(first, None).await, Ok(()));
    assert_ne!(cluster.leader().await, third);
    reach(cluster.handle(first), add(1), 3).await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_transfer_fails_without_a_leader() {
    let mut cluster = Cluster::prepare(3);
    cluster.start_member(1).await;
    for to in [None, Some(NodeId(1)), Some(NodeId(2))] {
        let refused = within(cluster.handle(1).transfer(to)).await;
        assert_eq!(refused, Err(TransferError::NotLeader(None)));
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn waiting_for_an_index_ends_although_nothing_else_changes() {
    let cluster = Cluster::start_patient().await;
    cluster.connected().await;
    let leader = cluster.leader().await;
    let follower = NodeId(leader % 3 + 1);
    let (leader, other) = (cluster.handle(leader), cluster.handle(follower.0));
    reach(leader, add(1), 1).await;
    let next = leader.status().last_log.index.next();
    let (applied, durable, matched, ()) = within(async {
        tokio::join!(
            biased;
            other.wait_for(|now| now.applied >= next),
            leader.wait_for(|now| now.durable >= next),
            leader.wait_for(|now| now.peers[&follower].matched >= Some(next)),
            reach(leader, add(1), 2),
        )
    })
    .await;
    assert!(!applied.stopping && !durable.stopping && !matched.stopping);
    cluster.stop_all().await;
}

/// Stops one member until it needs a snapshot. Returns the cluster, the leader and that member.
async fn behind(mut cluster: Cluster) -> (Cluster, u64, u64) {
    let leader = cluster.leader().await;
    let away = leader % 3 + 1;
    reach(cluster.handle(leader), add(1), 1).await;
    cluster.stop(away).await;

    // This is more than the log keeps for members that lag behind.
    let mut command = add(1).to_vec();
    command.resize(1 << 20, 0);
    let command = Bytes::from(command);
    for n in 2..=90 {
        reach(cluster.handle(leader), command.clone(), n).await;
    }
    let leader = cluster.leader().await;
    let last = cluster.handle(leader).status().commit;
    // The machine flushes after every batch, and what is flushed may be dropped from the log.
    until(|| cluster.handle(leader).status().durable >= last).await;
    (cluster, leader, away)
}

#[tokio::test]
async fn a_member_that_lags_too_far_behind_gets_a_snapshot() {
    let (mut cluster, _, away) = behind(Cluster::start(3).await).await;
    cluster.start_member(away).await;
    assert_eq!(sum_at(cluster.handle(away)).await, 90);
    let machine = cluster.handle(away);
    let read = machine.local(|machine| (machine.commands, machine.published));
    let (applied, published) = within(read).await.unwrap();
    assert_eq!(published, 90);
    assert!(
        applied < 45,
        "most came with the snapshot, {applied} from the log"
    );
    reach(cluster.handle(away), add(10), 100).await;
    assert!(!cluster.dirs[&away].path().join("incoming-snapshot").exists());

    // The restored state is durable on this member.
    cluster.kill(away);
    cluster.start_member(away).await;
    assert_eq!(sum_at(cluster.handle(away)).await, 100);
    cluster.stop_all().await;
}

#[tokio::test]
async fn reads_time_out_while_a_snapshot_is_restored_and_the_status_shows_it() {
    let (mut cluster, _, away) = behind(Cluster::start(3).await).await;
    let gate = Arc::new((Mutex::new(true), Condvar::new()));
    let (closed, disk) = (gate.clone(), DirDisk::open(cluster.dirs[&away].path()).unwrap());
    let disk = hooked(disk, move |name, call| {
        // The disk thread writes this file, the flusher opens it to restore the snapshot.
        let restores = name == "incoming-snapshot" && std::thread::current().name() == Some("quorate-flush");
        if restores && call == Call::Open {
            let closed_now = closed.0.lock().unwrap();
            drop(closed.1.wait_while(closed_now, |closed| *closed).unwrap());
        }
        Ok(())
    });
    let config = Config {
        timeout: Duration::from_millis(50),
        ..cluster.config(away)
    };
    cluster.start_with(away, config, Some(disk)).await;
    let handle = cluster.handle(away);
    status_when(handle, |now| now.restoring).await;
    let refused = within(handle.local(|machine| machine.sum)).await;
    assert_eq!(refused, Err(ReadError(Reason::Timeout)));
    assert!(handle.status().restoring);

    *gate.0.lock().unwrap() = false;
    gate.1.notify_all();
    status_when(handle, |now| !now.restoring).await;
    assert_eq!(sum_at(handle).await, 90);
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_snapshot_transfer_continues_after_a_restart_of_its_receiver() {
    // The leader must stay, and must wait with its transfer until the member has started again. So the
    // election timeout is long, which also makes it ask less often how far the receiver is.
    let (mut cluster, leader, away) = behind(Cluster::start_led(patient).await).await;
    let views = within(cluster.handle(leader).local(|machine| machine.views.clone()))
        .await
        .unwrap();
    views.close_gate();
    let staging = cluster.dirs[&away].path().join("incoming-snapshot");
    let staged = || std::fs::metadata(&staging).map_or(0, |file| file.len());

    cluster.start_member(away).await;
    until(|| staged() > GATE as u64).await;
    cluster.kill(away);
    cluster.start_member(away).await;
    cluster.connected().await;
    assert!(staged() > GATE as u64, "what was staged is still there");
    views.open_gate();
    assert_eq!(sum_at(cluster.handle(away)).await, 90);
    assert_eq!(views.taken.load(Ordering::SeqCst), 1, "it was one transfer");
    assert!(!staging.exists());
    cluster.stop_all().await;
}

#[tokio::test]
async fn members_send_requests_to_each_other() {
    let mut cluster = Cluster::start(3).await;
    cluster.connected().await;
    let mut asks = cluster.handle(2).peer_requests();
    let server = tokio::spawn(async move {
        while let Some(ask) = asks.recv().await {
            match &ask.request[..] {
                b"silence" => drop(ask.reply),
                request => {
                    let mut answer = format!("{}:", ask.from).into_bytes();
                    answer.extend_from_slice(request);
                    let _ = ask.reply.send(answer.into());
                }
            }
        }
    });
    let ask = |from: u64, to: u64, what: &'static [u8]| {
        within(cluster.handle(from).ask(NodeId(to), Bytes::from_static(what)))
    };
    assert_eq!(ask(1, 2, b"hello").await, Ok(Bytes::from_static(b"1:hello")));
    assert_eq!(ask(3, 2, b"hello").await, Ok(Bytes::from_static(b"3:hello")));
    assert_eq!(ask(1, 2, b"silence").await, Err(PeerRequestError::Refused));
    assert_eq!(
        ask(1, 3, b"hello").await,
        Err(PeerRequestError::Refused),
        "3 serves nobody"
    );
    assert_eq!(ask(1, 9, b"hello").await, Err(PeerRequestError::NotMember));
    cluster.kill(2);
    cluster.connected().await;
    let gone = within(cluster.handle(1).ask(NodeId(2), Bytes::new())).await;
    assert_eq!(gone, Err(PeerRequestError::Unreachable));
    within(server).await.unwrap();
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_follower_does_not_campaign_after_a_pause_of_its_process() {
    let mut cluster = Cluster::prepare(3);
    for id in [1, 2] {
        cluster.start_member(id).await;
    }
    let leader = cluster.leader().await;
    // A node that is started on an executor runs there.
    let executor = Executor::start().unwrap();
    let resources = Resources {
        listeners: vec![cluster.take_listener(3)],
        disk: None,
    };
    let started = start_with(cluster.config(3), resources, Sum::open);
    let (follower, running) = within(executor.runtime().spawn(started)).await.unwrap().unwrap();
    reach(&follower, add(1), 1).await;
    let seen = || (follower.status().term, follower.metrics().leader_changes.get());
    let before = seen();

    // This is the pause: the driver's thread is blocked for longer than any election timeout.
    let pause = cluster.config(3).election * 5 / 2;
    let paused = executor.runtime().spawn(async move { std::thread::sleep(pause) });
    within(paused).await.unwrap();

    reach(cluster.handle(leader), add(1), 2).await;
    assert_eq!(sum_at(&follower).await, 2);
    assert_eq!(before, seen(), "term and leader are as they were");
    stop((follower, running)).await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_follower_without_a_leader_says_so() {
    let mut cluster = Cluster::prepare(3);
    cluster.adjust = |config| {
        patient(config);
        config.timeout = Duration::from_secs(3);
    };
    cluster.start_member(1).await;
    let proposal = within(cluster.handle(1).propose(add(1))).await;
    assert_eq!(
        proposal,
        Err(ProposeError::NotDone(Reason::NoLeader)),
        "nothing was sent anywhere"
    );
    assert_eq!(sum(cluster.handle(1)).await, Err(ReadError(Reason::NoLeader)));
    assert_eq!(
        within(cluster.handle(1).local(|machine| machine.sum)).await,
        Ok(0),
        "the local state is here"
    );
    cluster.kill(1);
}
