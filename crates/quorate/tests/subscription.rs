//! Subscriptions to committed entries: order, cancellation, shutdown, compaction and snapshots.

use std::task::{Context, Waker};

use bytes::Bytes;
use quorate::{Builder, CommittedEntries, GroupId, Index, NodeId, SubscriptionError, start};

use crate::common::{Cluster, Sum, TempDir, add, alone, breathe, stop, within};

/// The log keeps 16 MiB, so this many commands of [`large`] make it compact.
const ENOUGH: u64 = 24;

fn large() -> Bytes {
    let mut command = add(1).to_vec();
    command.resize(1 << 20, 0);
    command.into()
}

/// The next command. This checks that the entries up to it are consecutive.
async fn next_command(entries: &mut CommittedEntries) -> Result<Bytes, SubscriptionError> {
    loop {
        let expected = entries.next_index();
        let entry = within(entries.recv()).await?;
        assert_eq!(
            (entry.at.index, entries.next_index()),
            (expected, expected.next())
        );
        if let Some(command) = entry.command {
            return Ok(command);
        }
    }
}

#[tokio::test]
async fn a_subscription_delivers_old_and_new_entries_until_the_node_has_stopped() {
    let dir = TempDir::new();
    let node = start(alone(dir.path()), Sum::open).await.unwrap();
    within(node.0.propose(add(1))).await.unwrap();
    let mut entries = node.0.committed_entries(Index(0));
    assert_eq!(entries.next_index(), Index(1));
    assert_eq!(next_command(&mut entries).await, Ok(add(1)));

    // This one starts at an entry that does not exist yet. The task waits, so it must be woken.
    let mut later = node.0.committed_entries(entries.next_index().next());
    let waiting = tokio::spawn(async move { next_command(&mut later).await });
    tokio::task::yield_now().await;
    for n in 2..=3 {
        within(node.0.propose(add(n))).await.unwrap();
    }
    assert_eq!(within(waiting).await.unwrap(), Ok(add(3)));

    let handle = node.0.clone();
    let drain = async {
        let reader = handle.log_reader();
        within(reader.stopped()).await;
        for n in 2..=3 {
            assert_eq!(next_command(&mut entries).await, Ok(add(n)));
        }
        for _ in 0..2 {
            assert_eq!(within(entries.recv()).await, Err(SubscriptionError::Stopped));
        }
    };
    tokio::join!(drain, stop(node));
    let mut late = handle.committed_entries(Index(1));
    let applied = handle.log_reader().applied();
    assert_eq!(
        within(late.recv()).await,
        Err(SubscriptionError::Interrupted { applied })
    );
}

#[tokio::test]
async fn a_subscription_of_a_hosted_group_reports_unread_entries_after_a_shutdown() {
    let dir = TempDir::new();
    let builder = Builder::new(NodeId(1), 7, dir.path()).member(NodeId(1), "127.0.0.1:0");
    let (groups, running) = within(builder.start_groups(|_, disk| Sum::open(disk)))
        .await
        .unwrap();
    within(groups.create(GroupId(1), [NodeId(1)])).await.unwrap();
    let group = within(groups.wait_for(GroupId(1))).await.unwrap();
    let [mut current, mut behind] = [(); 2].map(|()| group.committed_entries(Index(1)));
    within(group.propose(add(1))).await.unwrap();
    assert_eq!(next_command(&mut behind).await, Ok(add(1)));
    within(group.propose(add(2))).await.unwrap();
    for n in 1..=2 {
        assert_eq!(next_command(&mut current).await, Ok(add(n)));
    }
    within(groups.shutdown()).await;
    within(running).await.unwrap();

    assert_eq!(within(current.recv()).await, Err(SubscriptionError::Stopped));
    let applied = behind.next_index();
    assert_eq!(
        within(behind.recv()).await,
        Err(SubscriptionError::Interrupted { applied })
    );
}

#[tokio::test]
async fn a_shutdown_wakes_a_waiting_subscription() {
    let dir = TempDir::new();
    let node = start(alone(dir.path()), Sum::open).await.unwrap();
    let mut entries = node.0.committed_entries(Index(u64::MAX));
    let waiting = tokio::spawn(async move { entries.recv().await });
    tokio::task::yield_now().await;
    stop(node).await;
    assert_eq!(within(waiting).await.unwrap(), Err(SubscriptionError::Stopped));
}

#[tokio::test]
async fn recv_makes_progress_although_it_is_cancelled_whenever_it_waits() {
    let dir = TempDir::new();
    let node = start(alone(dir.path()), Sum::open).await.unwrap();
    let mut entries = node.0.committed_entries(Index(1));
    let propose = async {
        for n in 1..=20 {
            node.0.propose(add(n)).await.unwrap();
        }
    };
    let mut commands = Vec::new();
    let receive = async {
        while commands.len() < 20 {
            let polled = std::pin::pin!(entries.recv()).poll(&mut Context::from_waker(Waker::noop()));
            match polled {
                std::task::Poll::Ready(entry) => commands.extend(entry.unwrap().command),
                std::task::Poll::Pending => breathe().await,
            }
        }
    };
    within(async { tokio::join!(propose, receive) }).await;
    assert_eq!(commands, (1..=20).map(add).collect::<Vec<_>>());
    drop(entries);
    stop(node).await;
}

#[tokio::test]
async fn compaction_and_a_snapshot_from_the_leader_end_a_subscription() {
    let mut cluster = Cluster::start_patient().await;
    let leader = cluster.handle(cluster.leader().await).clone();
    within(leader.propose(add(1))).await.unwrap();
    let mut slow = leader.committed_entries(Index(1));
    assert_eq!(next_command(&mut slow).await, Ok(add(1)));
    let missed = slow.next_index();
    cluster.stop(1).await;
    for _ in 0..ENOUGH {
        within(leader.propose(large())).await.unwrap();
    }
    within(async {
        while leader.log_reader().read(missed, missed, 1).await.is_ok() {
            breathe().await;
        }
    })
    .await;
    let error = within(slow.recv()).await.unwrap_err();
    assert!(
        matches!(error, SubscriptionError::Compacted { first } if first > missed),
        "{error}"
    );
    assert_eq!((slow.recv().await, slow.next_index()), (Err(error), missed));

    // Member 1 never receives the missed entries, only a snapshot.
    cluster.start_member(1).await;
    let mut behind = cluster.handle(1).committed_entries(missed);
    let Err(SubscriptionError::Compacted { first }) = within(behind.recv()).await else {
        panic!("the entry is not in this member's log");
    };
    let mut resumed = cluster.handle(1).committed_entries(first);
    within(leader.propose(add(2))).await.unwrap();
    while next_command(&mut resumed).await.unwrap() != add(2) {}
    drop(resumed);
    cluster.stop_all().await;
}
