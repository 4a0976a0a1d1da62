//! Members of any state machine come back by themselves after losing their data.

use crate::common;

use std::net::TcpListener;

use common::*;
use quorate::rejoin::{self, REPLACED, Rejoin, RejoinError};
use quorate::*;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// A member that `Rejoin` runs.
struct Supervised {
    starts: mpsc::UnboundedReceiver<Handle<Checkpointed<Count>>>,
    ended: JoinHandle<Result<(), RejoinError>>,
}

fn supervise(config: Config, listener: &TcpListener) -> Supervised {
    let (started, starts) = mpsc::unbounded_channel();
    let listener = listener.try_clone().unwrap();
    let run = Rejoin::automatic().limit(1).run(
        move || Builder::from(config.clone()).listener(listener.try_clone().unwrap()),
        |disk| Checkpointed::open(disk, Count::default()),
        move |node| drop(started.send(node)),
    );
    let ended = tokio::spawn(run);
    Supervised { starts, ended }
}

impl Supervised {
    async fn next_start(&mut self) -> Handle<Checkpointed<Count>> {
        let node = within(self.starts.recv()).await.expect("it starts");
        status_when(&node, |now| {
            now.membership.voters.contains(&now.id) && now.leader.is_some()
        })
        .await;
        node
    }
}

#[tokio::test]
async fn a_member_with_a_corrupt_identity_gets_a_new_id_and_keeps_its_old_data() {
    let mut cluster = Cluster::prepare(3);
    let listeners = [1, 2, 3].map(|id| cluster.take_listener(id));
    let start = |id: u64| supervise(cluster.config(id), &listeners[id as usize - 1]);
    let mut members = [1, 2, 3].map(start);
    let (first, second) = (members[0].next_start().await, members[1].next_start().await);
    let third = members[2].next_start().await;
    // A leader that shuts down may get an entry of its successor's term, and not learn that term's history.
    within(async {
        while third.status().leader.is_none_or(|leader| leader == NodeId(3)) {
            let _ = third.transfer(Some(NodeId(1))).await;
            tokio::task::yield_now().await;
        }
    })
    .await;
    let count = commit(&third, b"one").await.unwrap();
    // Without a history there is no proof that the cluster has the old data.
    until(|| third.repair_status().history.id.is_some()).await;
    third.shutdown().await;
    within(&mut members[2].ended).await.unwrap().unwrap();
    let dir = cluster.dirs[&3].path();
    std::fs::write(dir.join("identity"), "garbage").unwrap();

    members[2] = start(3);
    let third = members[2].next_start().await;
    let id = third.status().id;
    assert!(third.status().membership.removed.contains(&NodeId(3)));
    assert!(commit(&third, b"two").await.unwrap() > count);
    assert_eq!(
        std::fs::read(dir.join(REPLACED).join("identity")).unwrap_or_default(),
        b"garbage"
    );
    assert!(rejoin::unfinished(dir).unwrap().unwrap().contains("corrupt"));
    assert!(rejoin::discard(dir).unwrap() && !dir.join(REPLACED).exists());

    // Its configuration still has the first ID.
    third.shutdown().await;
    within(&mut members[2].ended).await.unwrap().unwrap();
    members[2] = start(3);
    assert_eq!(members[2].next_start().await.status().id, id);

    std::fs::remove_file(dir.join("identity")).unwrap();
    let error = within(&mut members[2].ended).await.unwrap().unwrap_err();
    assert!(
        matches!(&error, RejoinError::Refused(why) if why.contains("limit")),
        "{error}"
    );
    assert!(!dir.join(REPLACED).exists(), "nothing is moved without a new ID");
    first.shutdown().await;
    second.shutdown().await;
}

#[tokio::test]
async fn an_empty_process_at_the_former_address_of_a_working_member_does_not_replace_it() {
    let mut cluster = Cluster::prepare(3);
    // Member 3 is registered at both addresses, and listens only at the second.
    let (former, second) = (cluster.take_listener(3), cluster.prepare_member(4));
    let configs = [1, 2, 3].map(|id| {
        let mut config = cluster.config(id);
        config
            .members
            .get_mut(&NodeId(3))
            .unwrap()
            .addresses
            .push(second.clone());
        config
    });
    let [first, other, moved] = configs;
    cluster.start_with(1, first, None).await;
    cluster.start_with(2, other, None).await;
    reach(cluster.handle(1), add(1), 1).await;
    let builder = Builder::from(moved).listener(cluster.take_listener(4));
    let third = within(builder.start(Sum::open_eager)).await.unwrap();
    reach(&third.0, add(1), 2).await;
    for id in [1, 2] {
        status_when(cluster.handle(id), |now| {
            now.peers.get(&NodeId(3)).is_some_and(|it| it.connected)
        })
        .await;
    }

    let mut empty = cluster.config(3);
    empty.data_dir = cluster.dirs[&4].path().to_owned();
    let policy = Rejoin::automatic();
    let advisor = policy.advisor();
    let run = policy.run(
        move || Builder::from(empty.clone()).listener(former.try_clone().unwrap()),
        Sum::open_eager,
        |_| panic!("the empty process has replaced the member"),
    );
    let denial = rejoin::Cause::Denied(quorate_node::rejoin::Denial::Connected);
    tokio::select! {
        ended = run => panic!("the process must wait: {ended:?}"),
        () = until(|| advisor.advice().is_some_and(|advice| advice.cause == denial)) => {}
    }
    reach(&third.0, add(1), 3).await;
    assert!(third.0.status().membership.removed.is_empty());
    stop(third).await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn an_interrupted_restore_recovery_or_salvage_is_left_to_the_operator() {
    let mut cluster = Cluster::prepare(3);
    let listeners = [1, 2, 3].map(|id| cluster.take_listener(id));
    let start = |id: u64| supervise(cluster.config(id), &listeners[id as usize - 1]);
    let mut members = [1, 2, 3].map(start);
    let (first, second) = (members[0].next_start().await, members[1].next_start().await);
    members[2].next_start().await.shutdown().await;
    within(&mut members[2].ended).await.unwrap().unwrap();
    let dir = cluster.dirs[&3].path();

    for (marker, remedy) in [
        ("quorate-unfinished", "run the restore again"),
        ("quorate-recovering", "run the recovery again"),
        ("quorate-salvaging", "run the salvage again"),
    ] {
        std::fs::write(dir.join(marker), [0; 10]).unwrap();
        let mut third = start(3);
        assert!(
            within(third.starts.recv()).await.is_none(),
            "it starts despite {marker}"
        );
        let error = within(third.ended).await.unwrap().unwrap_err();
        assert!(error.to_string().contains(remedy), "{error}");
        assert!(!dir.join(REPLACED).exists(), "{marker}");
        std::fs::remove_file(dir.join(marker)).unwrap();
    }
    first.shutdown().await;
    second.shutdown().await;
}
