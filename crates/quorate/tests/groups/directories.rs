//! What a host accepts as its data directory, and how it leaves it.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use quorate::recover::{self, RecoverError};

use super::support::*;
use crate::common::Count;

fn alone(dir: &TempDir) -> Builder {
    timed(Builder::new(A, CLUSTER, dir.path())).member(A, "127.0.0.1:0")
}

async fn start(dir: &TempDir, faults: &Arc<Faults>) -> Result<(Groups<Machine>, Running), StartError> {
    within(alone(dir).start_groups(Shard::opener(faults))).await
}

/// A directory with three groups, each of which has its own ID as its only number.
async fn populated(faults: &Arc<Faults>) -> (TempDir, Groups<Machine>, Running) {
    let dir = TempDir::new();
    let (host, running) = start(&dir, faults).await.unwrap();
    for group in groups(3) {
        done(|| host.create(group, [A])).await.unwrap();
        commit(&host.get(group).unwrap(), insert(group.0)).await;
    }
    (dir, host, running)
}

async fn assert_intact(host: Groups<Machine>) {
    for group in groups(3) {
        assert_eq!(numbers(&host.get(group).unwrap()).await, [group.0]);
    }
    within(host.shutdown()).await;
}

#[tokio::test]
async fn one_group_and_many_groups_refuse_each_others_directories() {
    let open = |disk| Checkpointed::open(disk, Count::default());
    let is_refusal =
        |error: &_| matches!(error, StartError::Boot { why, .. } if why.contains("start_groups"));
    let (single, faults) = (TempDir::new(), Arc::default());
    let (node, _) = within(alone(&single).start(open)).await.unwrap();
    assert_eq!(within(node.propose(insert(1))).await, Ok(1));
    within(node.shutdown()).await;
    let error = start(&single, &faults).await.unwrap_err();
    assert!(is_refusal(&error), "{error}");
    let (node, _) = within(alone(&single).start(open)).await.unwrap();
    assert_eq!(within(node.read(|count| count.0)).await, Ok(1));
    within(node.shutdown()).await;

    let (many, host, _) = populated(&faults).await;
    within(host.shutdown()).await;
    let error = within(alone(&many).start(open)).await.unwrap_err();
    assert!(is_refusal(&error), "{error}");
    let inspected = recover::inspect(many.path(), open).map(drop);
    for result in [inspected, recover::recover(many.path(), CLUSTER, open).map(drop)] {
        assert!(
            matches!(&result, Err(RecoverError::Open(error)) if is_refusal(error)),
            "{result:?}"
        );
    }
    assert_intact(start(&many, &faults).await.unwrap().0).await;
}

#[tokio::test]
async fn a_start_removes_the_files_of_replicas_that_the_log_lacks() {
    let faults = Arc::default();
    let (dir, host, _) = populated(&faults).await;
    within(host.get(G1).unwrap().checkpoint()).await.unwrap();
    within(host.shutdown()).await;
    let orphans = ["group-9.1-checkpoint", "group-1.2-checkpoint", "group-11.1-x"];
    let foreign = ["group-photo", "group-09.1-checkpoint", "group-9.1"];
    for name in orphans.iter().chain(&foreign) {
        std::fs::write(dir.path().join(name), "junk").unwrap();
    }
    let (host, _) = start(&dir, &faults).await.unwrap();
    let exists = |name: &&str| dir.path().join(name).exists();
    assert!(!orphans.iter().any(exists));
    assert!(foreign.iter().all(exists) && exists(&"group-1.1-checkpoint"));
    assert_intact(host).await;
}

#[tokio::test]
async fn a_shutdown_releases_everything_although_handles_remain() {
    let faults = Arc::default();
    let (dir, host, running) = populated(&faults).await;
    let (replica, mut events) = (host.get(G1).unwrap(), host.events());
    let locked = start(&dir, &faults).await;
    assert!(matches!(locked, Err(StartError::Locked { .. })), "{locked:?}");
    let (waited, ()) = within(async { tokio::join!(host.wait_for(GroupId(9)), host.shutdown()) }).await;
    assert!(matches!(waited, Err(GroupError::Stopped)), "{waited:?}");
    assert_eq!(faults.state().alive, 0);
    assert_eq!(
        Arc::strong_count(&faults),
        1,
        "the function that opens them is dropped"
    );
    assert_intact(start(&dir, &faults).await.unwrap().0).await;

    within(running).await.unwrap();
    within(async { while events.recv().await.is_some() {} }).await;
    assert!(within(host.events().recv()).await.is_none());
    assert_eq!(
        replica.propose(insert(9)).await,
        Err(ProposeError::NotDone(Reason::Stopped))
    );
    assert_eq!((host.local(), host.stats()), (vec![], GroupStats::default()));
    within(host.shutdown()).await;
}

#[tokio::test]
async fn a_stopped_or_crashed_host_leaks_neither_machines_nor_its_disk() {
    let mut hosts = Hosts::start(&THREE).await;
    hosts.create(3, &THREE).await;
    hosts.faults(A).set(G2, Fault::Panics);
    hosts.write(B, G2, 1).await;
    found(|| hosts.on(A).failure(G2)).await;
    let stopped = hosts.on(A).clone();
    hosts.stop(A).await;
    assert_eq!(stopped.stats(), GroupStats::default());
    drop(stopped);
    hosts.crash(B).await;
    // Each machine and the disk have a reference.
    until(|| {
        [A, B]
            .iter()
            .all(|host| Arc::strong_count(&hosts.sites[host].faults) == 1)
    })
    .await;
}

#[tokio::test]
async fn a_start_that_is_abandoned_leaves_nothing_running() {
    let faults = Arc::default();
    let (dir, host, _) = populated(&faults).await;
    within(host.shutdown()).await;
    let is_locked = |error: &_| matches!(error, StartError::Locked { .. });
    // Each attempt is polled once more than the last, until one has reached the replicas.
    for polls in 1..=u32::MAX {
        faults.set(G2, Fault::BlocksInOpen);
        let mut starting = Box::pin(repeat(|| start(&dir, &faults), is_locked));
        let mut left = polls;
        let advance = poll_fn(move |context| {
            assert!(starting.as_mut().poll(context).is_pending());
            left -= 1;
            if left == 0 { Poll::Ready(()) } else { Poll::Pending }
        });
        let advance = tokio::time::timeout(HEARTBEAT * polls, advance);
        // Either way, the future is dropped.
        let _ = advance.await;
        let has_reached_replicas = faults.state().blocked.contains(&G2);
        faults.clear();
        until(|| Arc::strong_count(&faults) == 1).await;
        if has_reached_replicas {
            break;
        }
    }
    let (host, _) = repeat(|| start(&dir, &faults), is_locked).await.unwrap();
    assert_intact(host).await;
}

#[tokio::test]
async fn an_old_copy_is_refused_although_only_other_groups_have_written_since() {
    let mut hosts = Hosts::start(&THREE).await;
    hosts.create(1, &THREE).await;
    hosts.write(A, G1, 0).await;
    hosts.rest(&[1, 0, 0]).await;
    let mut copies = THREE
        .map(|host| hosts.sites[&host].disk.after_crash(&mut || false))
        .to_vec();
    let statuses = || THREE.map(|host| hosts.on(host).host_status());
    let copied = statuses().map(|status| status.last_log.index).into_iter().max();

    // The catalog's leader records what its followers have once a second.
    let recording_leader = || async {
        hosts.write(A, G1, 1).await;
        let has_more =
            |now: &Status| Some(now.commit) > copied && now.peers.values().all(|peer| peer.matched > copied);
        let before = found(|| statuses().into_iter().find(has_more)).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        done(|| hosts.on(before.id).catch_up()).await.unwrap();
        let after = hosts.on(before.id).host_status();
        (after.is_leader() && after.term == before.term)
            .then_some(after.id)
            .ok_or(())
    };
    let leader = repeat(recording_leader, |()| true).await.unwrap();

    let position = usize::from(leader == A);
    let host = THREE[position];
    hosts.crash(host).await;
    hosts.sites.get_mut(&host).unwrap().disk = copies.swap_remove(position);
    hosts.restart(host).await;
    let end = hosts.end(host).await;
    assert!(
        matches!(&end, Err(Fatal::Refused(why)) if why.contains("older")),
        "{end:?}"
    );
}
