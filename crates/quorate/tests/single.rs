//! A single node: it answers, stops in order, and loses no acknowledged command, however it ends.

use crate::common;

use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use bytes::Bytes;
use common::*;
use quorate::*;

#[tokio::test]
async fn a_single_node_elects_itself_answers_and_keeps_its_state() {
    let dir = TempDir::new();
    let (node, running) = start(alone(dir.path()), Sum::open).await.unwrap();
    for n in 1..=100 {
        assert_eq!(within(node.propose(add(n))).await, Ok(n * (n + 1) / 2));
    }
    assert_eq!(sum(&node).await, Ok(5050));
    let status = node.status();
    assert_eq!(
        (status.leader, status.role, status.cluster),
        (Some(NodeId(1)), Role::Leader, CLUSTER)
    );
    assert!(
        status.commit.0 >= 101 && status.applied == status.commit,
        "{status:?}"
    );
    assert_eq!(within(node.confirm_leadership()).await, Ok(status.term));
    assert_eq!(node.metrics().proposals.get(), 100);
    assert_eq!(node.metrics().commit_latency.read().count, 100);
    assert!(node.metrics().fsync_duration.read().count >= 100);

    stop((node.clone(), running)).await;
    assert_eq!(
        node.propose(add(1)).await,
        Err(ProposeError::NotDone(Reason::Stopped))
    );
    assert_eq!(node.read(|_| ()).await, Err(ReadError(Reason::Stopped)));
    assert_eq!(node.transfer(None).await, Err(TransferError::Stopped));

    let (node, _running) = start(alone(dir.path()), Sum::open).await.unwrap();
    assert_eq!(within(node.propose(add(1))).await, Ok(5051));
    let replayed = within(node.local(|machine| machine.commands)).await;
    assert_eq!(
        replayed,
        Ok(1),
        "shutdown made the machine durable, so nothing was replayed"
    );
    within(node.shutdown()).await;
}

#[test]
fn acknowledged_commands_survive_an_abrupt_end() {
    let dir = TempDir::new();
    let abrupt = runtime();
    let node = abrupt.block_on(async {
        let (node, _running) = start(alone(dir.path()), Sum::open).await.unwrap();
        for n in 1..=50 {
            within(node.propose(add(n))).await.unwrap();
        }
        node
    });
    // All tasks end at once: nothing is transferred or flushed.
    drop(abrupt);
    assert!(
        !dir.path().join("sum").exists(),
        "the machine has never written anything"
    );
    drop(node);
    runtime().block_on(async {
        let (node, _running) = started_once_free(dir.path()).await;
        assert_eq!(sum(&node).await, Ok(1275));
        assert_eq!(
            within(node.local(|machine| machine.commands)).await,
            Ok(50),
            "replayed from the log"
        );
        within(node.shutdown()).await;
    });
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
}

/// The threads of a dropped node release the directory a moment later.
async fn started_once_free(dir: &std::path::Path) -> (Handle<Sum>, Running) {
    within(async {
        loop {
            match start(alone(dir), Sum::open).await {
                Err(StartError::Locked { .. }) => breathe().await,
                other => return other.unwrap(),
            }
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_callers_share_syncs_on_a_runtime_of_several_threads() {
    let dir = TempDir::new();
    let (node, running) = start(alone(dir.path()), Sum::open_eager).await.unwrap();
    let mut callers = tokio::task::JoinSet::new();
    for _ in 0..64 {
        let node = node.clone();
        callers.spawn(async move {
            for _ in 0..20 {
                node.propose(add(1)).await.unwrap();
                node.read(|machine| assert!(machine.sum > 0)).await.unwrap();
            }
        });
    }
    within(async {
        while let Some(ended) = callers.join_next().await {
            ended.unwrap();
        }
    })
    .await;
    assert_eq!(sum(&node).await, Ok(64 * 20));
    let (writes, batches) = (node.metrics().log_writes.get(), node.metrics().log_batches.get());
    assert!(writes <= batches, "a sync serves every batch that waits");
    assert!(writes < 64 * 20, "{writes} syncs for {} proposals", 64 * 20);
    stop((node, running)).await;
}

#[tokio::test]
async fn only_commands_over_the_limit_are_refused() {
    let dir = TempDir::new();
    let config = alone(dir.path());
    let max = config.max_proposal;
    let (node, _running) = start(config, Sum::open).await.unwrap();
    let long = |len: usize| {
        let mut command = vec![0; len];
        command[0] = 1;
        Bytes::from(command)
    };
    assert_eq!(
        within(node.propose(long(max + 1))).await,
        Err(ProposeError::NotDone(Reason::TooLarge))
    );
    assert_eq!(within(node.propose(long(max))).await, Ok(1));
    within(node.shutdown()).await;
}

#[tokio::test]
async fn a_request_to_oneself_needs_no_connection_but_a_server() {
    let dir = TempDir::new();
    let (node, _running) = start(alone(dir.path()), Sum::open).await.unwrap();
    let question = || Bytes::from_static(b"?");
    assert_eq!(
        within(node.ask(NodeId(1), question())).await,
        Err(PeerRequestError::Refused)
    );
    assert_eq!(
        within(node.ask(NodeId(9), question())).await,
        Err(PeerRequestError::NotMember)
    );
    let mut asks = node.peer_requests();
    let serve = async {
        let ask = asks.recv().await.unwrap();
        assert_eq!(ask.from, NodeId(1));
        ask.reply.send(Bytes::from_static(b"!")).unwrap();
    };
    let (answer, ()) = within(async { tokio::join!(node.ask(NodeId(1), question()), serve) }).await;
    assert_eq!(answer, Ok(Bytes::from_static(b"!")));
    within(node.shutdown()).await;
}

#[tokio::test]
async fn a_directory_serves_one_node_of_one_member() {
    let dir = TempDir::new();
    let (node, running) = start(alone(dir.path()), Sum::open).await.unwrap();
    let locked = start(alone(dir.path()), Sum::open).await.unwrap_err();
    assert!(matches!(locked, StartError::Locked { .. }), "{locked}");
    assert!(
        locked.to_string().contains(&std::process::id().to_string()),
        "{locked}"
    );
    stop((node, running)).await;

    let other = Config {
        cluster: 0xbad,
        ..alone(dir.path())
    };
    let error = start(other, Sum::open).await.unwrap_err();
    assert!(matches!(error, StartError::WrongCluster { .. }), "{error}");
    let mut other = alone(dir.path());
    other.id = NodeId(2);
    other.members = [(NodeId(2), "127.0.0.1:0".into())].into();
    let error = start(other, Sum::open).await.unwrap_err();
    assert!(matches!(error, StartError::WrongMember { .. }), "{error}");
}

#[tokio::test]
async fn a_node_without_its_log_does_not_start_as_a_new_one() {
    let dir = TempDir::new();
    let (node, running) = start(alone(dir.path()), Sum::open).await.unwrap();
    within(node.propose(add(1))).await.unwrap();
    stop((node, running)).await;
    for entry in std::fs::read_dir(dir.path()).unwrap() {
        let path = entry.unwrap().path();
        if path.file_name().unwrap().to_string_lossy().starts_with("wal-") {
            std::fs::remove_file(path).unwrap();
        }
    }
    let error = start(alone(dir.path()), Sum::open).await.unwrap_err();
    assert!(
        matches!(error, StartError::Log(quorate_wal::OpenError::Missing)),
        "{error}"
    );
}

#[tokio::test]
async fn a_node_whose_log_is_deleted_stops() {
    let dir = TempDir::new();
    let (node, running) = start(alone(dir.path()), Sum::open).await.unwrap();
    within(node.propose(add(1))).await.unwrap();
    let segment = dir.path().join("wal-0000000000000001");
    std::fs::remove_file(&segment).unwrap();
    let fatal = fate(running).await;
    let names_it = |why: &str| why.contains(segment.to_str().unwrap());
    assert!(matches!(&fatal, Fatal::Refused(why) if names_it(why)), "{fatal}");
    assert!(node.propose(add(1)).await.is_err());
}

#[tokio::test]
async fn a_write_that_fails_in_a_deleted_directory_is_reported_as_lost_data() {
    let parent = TempDir::new();
    let dir = parent.path().join("data");
    let (node, running) = start(alone(&dir), Sum::open).await.unwrap();
    within(node.propose(add(1))).await.unwrap();
    until(|| std::fs::remove_dir_all(&dir).is_ok()).await;
    let _ = within(node.checkpoint()).await;
    let fatal = fate(running).await;
    assert!(
        matches!(&fatal, Fatal::Refused(why) if why.contains("was deleted")),
        "{fatal}"
    );
}

#[tokio::test]
async fn a_dropped_proposal_does_no_harm() {
    let dir = TempDir::new();
    let (node, _running) = start(alone(dir.path()), Sum::open).await.unwrap();
    // One poll queues the command. The driver shares this thread, so it cannot have answered yet.
    let mut given_up = Box::pin(node.propose(add(1)));
    let handed_over = poll_fn(|cx| Poll::Ready(given_up.as_mut().poll(cx).is_pending())).await;
    assert!(handed_over, "nothing is answered without a turn of the driver");
    drop(given_up);
    assert!(within(node.propose(add(1))).await.is_ok());
    within(node.shutdown()).await;
}

#[tokio::test]
async fn a_machine_without_a_job_is_asked_again_later() {
    let dir = TempDir::new();
    let open = |disk| {
        let mut machine = Sum::open_eager(disk)?;
        machine.reluctance = 4;
        Ok(machine)
    };
    let (node, _running) = start(alone(dir.path()), open).await.unwrap();
    assert_eq!(within(node.propose(add(1))).await, Ok(1));
    // This is the last batch.
    until(|| node.status().durable == node.status().applied).await;
    within(node.shutdown()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_machine_is_asked_to_flush_when_the_log_grows_long() {
    let dir = TempDir::new();
    let (node, _running) = start(alone(dir.path()), Sum::open).await.unwrap();
    let mut callers = tokio::task::JoinSet::new();
    for _ in 0..512 {
        let node = node.clone();
        callers.spawn(async move {
            for _ in 0..200 {
                node.propose(add(1)).await.unwrap();
            }
        });
    }
    within(callers.join_all()).await;
    until(|| node.status().durable > Index::ZERO).await;
    assert!(dir.path().join("sum").exists());
    within(node.shutdown()).await;
}

#[tokio::test]
async fn nothing_is_applied_while_the_machine_has_a_backlog() {
    let dir = TempDir::new();
    let (release, hold) = std::sync::mpsc::channel();
    let open = |disk| {
        let mut machine = Sum::open_eager(disk)?;
        machine.hold = Some(hold);
        Ok(machine)
    };
    let (node, _running) = start(alone(dir.path()), open).await.unwrap();
    // The no-op of the first term is applied, and its job waits.
    until(|| node.status().applied == Index(1)).await;
    let held_back = node.propose(add(7));
    let commit = async {
        until(|| node.status().commit == Index(2)).await;
        assert_eq!(node.status().applied, Index(1), "committed, and not applied");
        assert_eq!(
            within(node.local(|machine| machine.commands)).await,
            Ok(0),
            "reads go on"
        );
        release.send(()).unwrap();
    };
    let (answer, ()) = within(async { tokio::join!(held_back, commit) }).await;
    assert_eq!(answer, Ok(7));
    within(node.shutdown()).await;
}

#[tokio::test]
async fn a_backlog_that_shrinks_lets_commands_through_before_the_job_is_done() {
    let dir = TempDir::new();
    let (release, hold) = std::sync::mpsc::channel();
    let has_room = Arc::new(AtomicBool::new(false));
    let open = |disk| {
        let mut machine = Sum::open_eager(disk)?;
        machine.hold = Some(hold);
        machine.has_room = has_room.clone();
        Ok(machine)
    };
    let (node, _running) = start(alone(dir.path()), open).await.unwrap();
    until(|| node.status().applied == Index(1)).await;
    let held_back = node.propose(add(7));
    let job = async {
        until(|| node.status().commit == Index(2)).await;
        assert_eq!(node.status().applied, Index(1), "committed, and not applied");
        // Nothing else wakes the driver.
        has_room.store(true, Ordering::SeqCst);
    };
    let (answer, ()) = within(async { tokio::join!(held_back, job) }).await;
    assert_eq!(answer, Ok(7));
    assert_eq!(node.status().durable, Index::ZERO, "the job still runs");
    release.send(()).unwrap();
    within(node.shutdown()).await;
}

#[tokio::test]
async fn a_status_that_was_waited_for_does_not_hold_up_the_node() {
    let dir = TempDir::new();
    let (node, running) = start(alone(dir.path()), Sum::open).await.unwrap();
    let now = within(node.wait_for(|now| now.leader.is_some())).await;
    assert_eq!(within(node.propose(add(1))).await, Ok(1));
    assert_eq!(now.leader, Some(NodeId(1)));
    stop((node.clone(), running)).await;
    assert!(within(node.wait_for(|now| now.leader.is_some())).await.stopping);
}

#[tokio::test]
async fn a_panic_in_a_read_is_its_callers_alone() {
    let dir = TempDir::new();
    let (node, running) = start(alone(dir.path()), Sum::open).await.unwrap();
    let on_thread = node.for_thread(&tokio::runtime::Handle::current());
    for reader in [node.clone(), on_thread] {
        let local = reader.clone();
        let reads = [
            tokio::spawn(async move { reader.read(|_| -> () { panic!("no such account") }).await }),
            tokio::spawn(async move { local.local(|_| -> () { panic!("no such account") }).await }),
        ];
        for read in reads {
            let panic = within(read).await.unwrap_err().into_panic();
            assert_eq!(panic.downcast_ref(), Some(&"no such account"));
        }
    }
    assert_eq!(within(node.propose(add(1))).await, Ok(1));
    stop((node, running)).await;
}

#[tokio::test]
async fn a_machine_that_overflows_gets_no_commands_until_it_has_memory() {
    let dir = TempDir::new();
    let (node, _running) = start(alone(dir.path()), Sum::open).await.unwrap();
    let limit = within(node.local(|machine| machine.overflows_at.clone()))
        .await
        .unwrap();
    limit.store(10, Ordering::SeqCst);
    assert_eq!(within(node.propose(add(10))).await, Ok(10));
    assert_eq!(node.status().space, Space::Out);
    assert!(matches!(
        within(node.propose(add(1))).await,
        Err(ProposeError::NotDone(_))
    ));
    assert_eq!(sum(&node).await, Ok(10), "reads continue");

    limit.store(100, Ordering::SeqCst);
    until(|| node.status().space == Space::Ok).await;
    // Both commands enter the log before the first is applied.
    let (release, released) = std::sync::mpsc::channel();
    let commit = node.status().commit.0 + 2;
    let resume = async {
        until(|| node.status().commit.0 == commit).await;
        release.send(()).unwrap();
        until(|| node.status().space == Space::Out).await;
        assert_eq!(node.local(|machine| machine.sum).await, Ok(210));
        limit.store(1000, Ordering::SeqCst);
    };
    let blocked = node.local(move |_| released.recv());
    let all = async { tokio::join!(blocked, node.propose(add(200)), node.propose(add(1)), resume) };
    assert_eq!(within(all).await.2, Ok(211));
    within(node.shutdown()).await;
}
