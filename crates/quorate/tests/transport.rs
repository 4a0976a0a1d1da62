//! Clusters without sockets, over a network in memory: a member comes back at its address, another one joins,
//! and a leader is cut off.

use crate::common;

use std::sync::Arc;
use std::time::Duration;

use common::{Sum, TempDir, add, status_when, stop, within};
use quorate::*;
use quorate_conformance::transport::MemNetwork;

fn builder(network: &MemNetwork, dir: &TempDir, id: u64, size: u64) -> Builder {
    let mut builder = Builder::new(NodeId(id), 9, dir.path().join(id.to_string()));
    for member in 1..=size {
        builder = builder.member(NodeId(member), format!("place-{member}").as_str());
    }
    over(builder, network, id)
}

fn over(builder: Builder, network: &MemNetwork, id: u64) -> Builder {
    builder
        .transport(Arc::new(network.at(format!("place-{id}"))))
        .configure(|config| {
            config.heartbeat = Duration::from_millis(50);
            config.election = Duration::from_millis(500);
        })
}

/// Repeats a command until it is answered. If a leader goes away, it may be executed more than once.
async fn propose(node: &Handle<Sum>, n: u64) -> u64 {
    within(async {
        loop {
            match node.propose(add(n)).await {
                Ok(sum) => return sum,
                Err(_) => common::breathe().await,
            }
        }
    })
    .await
}

async fn read(node: &Handle<Sum>) -> u64 {
    within(async {
        loop {
            match node.read(|machine| machine.sum).await {
                Ok(sum) => return sum,
                Err(_) => common::breathe().await,
            }
        }
    })
    .await
}

async fn add_learner(node: &Handle<Sum>, id: u64) {
    let learner = MemberChange::AddLearner {
        id: NodeId(id),
        promote: Promote::Never,
        member: format!("place-{id}").into(),
    };
    within(async {
        loop {
            match node.change_membership(vec![learner.clone()], false).await {
                Ok(_) | Err(ChangeError::NotDone(ChangeRefusal::AlreadyMember(_))) => return,
                Err(_) => common::breathe().await,
            }
        }
    })
    .await;
}

#[tokio::test]
async fn members_connect_over_a_custom_transport() {
    let (network, dir) = (MemNetwork::new(), TempDir::new());
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(builder(&network, &dir, id, 3).start(Sum::open).await.unwrap());
    }
    assert!(propose(&nodes[0].0, 5).await >= 5);
    let (third, running) = nodes.pop().unwrap();
    stop((third, running)).await;
    assert!(propose(&nodes[0].0, 6).await >= 11);
    nodes.push(builder(&network, &dir, 3, 3).start(Sum::open).await.unwrap());
    assert_eq!(read(&nodes[2].0).await, read(&nodes[0].0).await);

    add_learner(&nodes[0].0, 4).await;
    // After this read the member's log has the membership, so that it can tell it to others.
    let known = |now: &Status| now.membership.learners.contains_key(&NodeId(4));
    within(nodes[0].0.subscribe().wait_for(known)).await.unwrap();
    let asking = Arc::new(network.at("place-4"));
    let (others, own) = (["place-1".to_owned()], ["place-4".to_owned()]);
    let joined = within(join_over(asking, &others, &own)).await.unwrap();
    assert_eq!((joined.cluster, joined.id), (9, NodeId(4)));
    let fourth = over(Builder::joining(joined, dir.path().join("4")), &network, 4);
    nodes.push(fourth.start(Sum::open).await.unwrap());
    assert_eq!(read(&nodes[3].0).await, read(&nodes[0].0).await);
    for (node, running) in nodes {
        stop((node, running)).await;
    }
}

#[tokio::test]
async fn a_leader_that_is_cut_off_is_replaced_and_catches_up() {
    let (network, dir) = (MemNetwork::new(), TempDir::new());
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(builder(&network, &dir, id, 3).start(Sum::open).await.unwrap());
    }
    propose(&nodes[0].0, 5).await;
    let mut seen = nodes[0].0.subscribe();
    let known = within(seen.wait_for(|now| now.leader.is_some())).await.unwrap();
    let old = known.leader.expect("waited for").0;
    drop(known);
    let others: Vec<u64> = (1..=3).filter(|id| *id != old).collect();
    let place = |id: u64| format!("place-{id}");
    for other in &others {
        network.cut(&place(old), &place(*other));
    }
    let node = |id: u64| &nodes[id as usize - 1].0;
    let alone = |now: &Status| now.peers.values().all(|peer| !peer.connected);
    status_when(node(old), alone).await;
    let replaced = |now: &Status| now.leader.is_some_and(|leader| leader.0 != old);
    within(node(others[0]).subscribe().wait_for(replaced))
        .await
        .unwrap();
    let without = propose(node(others[0]), 7).await;
    let there = within(node(old).local(|machine| machine.sum)).await.unwrap();
    assert!(there < without, "{there} where nothing arrives");

    for other in &others {
        network.mend(&place(old), &place(*other));
    }
    assert!(read(node(old)).await >= without);
    let connected = |now: &Status| now.peers.values().all(|peer| peer.connected);
    status_when(node(old), connected).await;
    for (node, running) in nodes {
        stop((node, running)).await;
    }
}

/// Only its clock or a majority can tell the old leader that there is a new one.
#[tokio::test]
async fn a_leader_that_was_paused_and_is_cut_off_reads_nothing_stale() {
    // A round shows nothing if a busy machine lets the lease lapse before the pause.
    for _ in 0..4 {
        pause_and_cut_off_the_leader().await;
    }
}

async fn pause_and_cut_off_the_leader() {
    let (network, dir) = (MemNetwork::new(), TempDir::new());
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let builder = builder(&network, &dir, id, 3).configure(|config| config.leases = true);
        // A node that is started on an executor runs there.
        let executor = Executor::start().unwrap();
        let started = within(executor.runtime().spawn(builder.start(Sum::open))).await;
        let (node, _running) = started.unwrap().unwrap();
        nodes.push((node, executor));
    }
    let node = |id: u64| &nodes[id as usize - 1].0;
    propose(node(1), 5).await;
    let known = status_when(node(1), |now| now.leader.is_some()).await;
    let old = known.leader.expect("waited for").0;
    drop(known);
    let before = read(node(old)).await;

    // A task that blocks pauses the driver and the connections.
    let (wake, woken) = std::sync::mpsc::channel::<()>();
    let (pause, paused) = tokio::sync::oneshot::channel();
    nodes[old as usize - 1].1.runtime().spawn(async move {
        pause.send(()).unwrap();
        let _ = woken.recv();
    });
    within(paused).await.unwrap();
    let others: Vec<u64> = (1..=3).filter(|id| *id != old).collect();
    let place = |id: u64| format!("place-{id}");
    for other in &others {
        network.cut(&place(old), &place(*other));
    }
    let replaced = |now: &Status| now.leader.is_some_and(|leader| leader.0 != old);
    within(node(others[0]).subscribe().wait_for(replaced))
        .await
        .unwrap();
    let after = propose(node(others[0]), 7).await;

    let mut asked = Box::pin(node(old).read(|machine| machine.sum));
    let polled = std::future::poll_fn(|context| std::task::Poll::Ready(asked.as_mut().poll(context)));
    assert!(
        polled.await.is_pending(),
        "it waits for the old leader to wake up"
    );
    wake.send(()).unwrap();
    // It takes the read before it steps down.
    status_when(node(old), |now| !now.is_leader()).await;
    for other in &others {
        network.mend(&place(old), &place(*other));
    }
    let answer = within(asked).await;
    assert!(
        !matches!(answer, Ok(sum) if sum < after),
        "{answer:?}: it was {before}, and is {after}"
    );
    for (node, _) in &nodes {
        within(node.shutdown()).await;
    }
}

#[tokio::test]
async fn a_custom_transport_excludes_addresses_to_listen_on() {
    let (network, dir) = (MemNetwork::new(), TempDir::new());
    let both = builder(&network, &dir, 1, 1).listen("127.0.0.1:0".parse().unwrap());
    let refused = both.start(Sum::open).await.err().map(|error| error.to_string());
    assert!(
        refused
            .as_ref()
            .is_some_and(|why| why.contains("does its own listening")),
        "{refused:?}"
    );
}

/// A transport that panics when it listens, or when it connects.
#[derive(Debug)]
struct Buggy {
    listens: bool,
}

impl Transport for Buggy {
    fn connect<'a>(&'a self, _: &'a str) -> Connecting<'a, Box<dyn Stream>> {
        match self.listens {
            true => panic!("a bug in what dials"),
            false => Box::pin(std::future::pending()),
        }
    }

    fn accept(&self) -> Connecting<'_, Accepted> {
        match self.listens {
            true => Box::pin(std::future::pending()),
            false => panic!("a bug in the listener"),
        }
    }
}

/// Otherwise it would keep running without ever receiving or sending a message.
#[tokio::test]
async fn a_node_whose_connections_panic_ends() {
    for (listens, bug) in [(false, "a bug in the listener"), (true, "a bug in what dials")] {
        let dir = TempDir::new();
        let buggy = builder(&MemNetwork::new(), &dir, 1, 3).transport(Arc::new(Buggy { listens }));
        let (_node, running) = buggy.start(Sum::open).await.unwrap();
        let ended = within(running).await;
        assert!(
            matches!(&ended, Err(Fatal::Panic(why)) if why == bug),
            "{ended:?}"
        );
    }
}
