//! Groups and catalogs that have lost their majority.

use std::io::{Cursor, Read};
use std::path::Path;
use std::sync::Arc;

use quorate::recover::{CatalogRecoveryError, recover_catalog_on};

use super::moves::{add_host, assert_placed};
use super::support::*;

/// A host notices a crash only after a moment.
pub(super) fn is_early(error: &GroupError) -> bool {
    matches!(
        error,
        GroupError::HasQuorum(_) | GroupError::Undecided { .. } | GroupError::Unavailable(_)
    )
}

async fn snapshot(hosts: &Hosts, host: NodeId) -> (LogId, Cursor<Vec<u8>>) {
    let replica = hosts.replica(host, G1).await;
    let (mut snapshot, mut bytes) = (repeat(|| replica.snapshot(), |_| true).await.unwrap(), Vec::new());
    snapshot.read_to_end(&mut bytes).unwrap();
    (snapshot.at(), Cursor::new(bytes))
}

#[tokio::test]
async fn a_group_continues_from_its_survivor_even_if_the_lost_hosts_return() {
    let mut hosts = Hosts::start(&[A, B, C, D, E]).await;
    hosts.create(1, &THREE).await;
    hosts.write(C, G1, 1).await;
    let after = ReplicaSet::new([C, D, E]);
    assert!(matches!(
        done(|| hosts.on(D).recover(G1, after.clone())).await,
        Err(GroupError::HasQuorum(G1))
    ));
    hosts.crash(C).await;
    hosts.write(A, G1, 2).await;
    hosts.crash(A).await;
    hosts.crash(B).await;
    hosts.restart(C).await;
    done(|| hosts.on(C).catch_up()).await.unwrap();

    let recovered = repeat(|| hosts.on(C).recover(G1, after.clone()), is_early)
        .await
        .unwrap();
    assert_eq!((recovered.source, &recovered.lost[..]), (C, &[A, B][..]));
    hosts.write(E, G1, 3).await;
    hosts.crash(C).await;
    for host in THREE {
        hosts.restart(host).await;
    }
    assert_placed(&hosts, G1, &[C, D, E], &[1, 3]).await;
}

#[tokio::test]
async fn a_replica_that_is_only_busy_is_not_discarded() {
    for (fault, busy) in [
        (Fault::BlocksInOpen, ReplicaState::Opening),
        (Fault::Blocks, ReplicaState::Blocked),
    ] {
        let mut hosts = Hosts::start(&THREE).await;
        done(|| hosts.on(A).create(G1, [A])).await.unwrap();
        hosts.write(A, G1, 1).await;
        let (at, bytes) = snapshot(&hosts, A).await;
        hosts.faults(B).set(G2, fault);
        let block = async {
            done(|| hosts.on(A).create(G2, [A, B])).await.unwrap();
            hosts.write(A, G2, 1).await;
            std::future::pending().await
        };
        let is_busy = || async {
            let reports = hosts.on(C).inspect(G2).await;
            reports.is_ok_and(|reports| reports[&B].state == busy)
        };
        tokio::select! {
            () = block => {}
            () = eventually(is_busy) => {}
        }
        hosts.crash(A).await;

        let is_temporary = |error: &GroupError| match error {
            GroupError::Undecided { state, .. } => *state != busy,
            other => is_early(other),
        };
        let (groups, after) = (hosts.on(C), || ReplicaSet::new([C]));
        for result in [
            repeat(|| groups.recover(G2, after()), is_temporary).await,
            repeat(|| groups.restore(G2, after(), at, bytes.clone()), is_temporary).await,
        ] {
            assert!(
                matches!(result, Err(GroupError::Undecided { host: B, .. })),
                "{busy:?}: {result:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_group_is_restored_under_its_id_and_a_bad_snapshot_changes_nothing() {
    let mut hosts = Hosts::start(&THREE).await;
    hosts.create(1, &[A, B]).await;
    hosts.write(A, G1, 1).await;
    let (at, bytes) = snapshot(&hosts, A).await;
    hosts.write(A, G1, 2).await;
    hosts.crash(B).await;
    let after = ReplicaSet::new([A, C]);
    let bad = repeat(
        || hosts.on(A).restore(G1, after.clone(), at, &b"junk"[..]),
        is_early,
    )
    .await;
    assert!(matches!(bad, Err(GroupError::Snapshot(G1, _))), "{bad:?}");
    assert_eq!(
        within(hosts.replica(A, G1).await.local(|shard| shard.numbers.len())).await,
        Ok(2)
    );

    repeat(
        || hosts.on(A).restore(G1, after.clone(), at, bytes.clone()),
        is_early,
    )
    .await
    .unwrap();
    hosts.restart(B).await;
    hosts.write(C, G1, 3).await;
    assert_placed(&hosts, G1, &[A, C], &[1, 3]).await;
}

#[tokio::test]
async fn removed_and_unknown_groups_are_restored_and_survive_the_replay_of_the_catalog() {
    let mut hosts = Hosts::start(&THREE).await;
    hosts.create(1, &[A]).await;
    hosts.write(A, G1, 1).await;
    let (at, bytes) = snapshot(&hosts, A).await;
    for group in [G1, G1, G2] {
        if group == G1 {
            done(|| hosts.on(B).remove(G1)).await.unwrap();
        }
        done(|| {
            hosts
                .on(B)
                .restore(group, ReplicaSet::new([A]), at, bytes.clone())
        })
        .await
        .unwrap();
        hosts.crash(A).await;
        hosts.restart(A).await;
        done(|| hosts.on(A).catch_up()).await.unwrap();
        assert_placed(&hosts, group, &[A], &[1]).await;
    }
}

#[tokio::test]
async fn the_catalog_is_recovered_and_the_other_hosts_keep_their_replicas() {
    let mut hosts = Hosts::start(&THREE).await;
    add_host(&mut hosts, D).await;
    add_host(&mut hosts, E).await;
    for (group, on) in [(G1, THREE), (G2, [A, D, E])] {
        done(|| hosts.on(A).create(group, on)).await.unwrap();
        hosts.write(on[2], group, group.0).await;
    }
    hosts.crash(A).await;
    hosts.crash(B).await;
    until(|| hosts.on(C).host_status().leader.is_none()).await;
    let ends = [D, E, C].map(|host| (host, hosts.on(host).host_status().last_log));
    let source = ends
        .iter()
        .max_by_key(|(_, end)| (end.term, end.index))
        .unwrap()
        .0;
    hosts.stop(source).await;

    let disk = Arc::new(hosts.sites[&source].disk.clone());
    let recover =
        |more: Option<_>| recover_catalog_on(disk.clone(), Path::new("unused"), ends.into_iter().chain(more));
    assert!(matches!(
        recover(Some((A, LogId::ZERO))),
        Err(CatalogRecoveryError::HasQuorum)
    ));
    assert!(matches!(
        recover(Some((A, LogId::new(999, 1)))),
        Err(CatalogRecoveryError::NotNewest(A))
    ));
    assert!(recover(None).unwrap().removed.iter().eq(&[A, B]));
    hosts
        .launch(
            source,
            hosts.founder(source, "unused").member(source, address(source)),
        )
        .await;

    repeat(|| hosts.on(C).recover(G1, ReplicaSet::new([C, D, E])), is_early)
        .await
        .unwrap();
    done(|| hosts.on(C).evacuate(A)).await.unwrap();
    for group in [G1, G2] {
        assert_placed(&hosts, group, &[C, D, E], &[group.0]).await;
    }
    hosts.restart(A).await;
    assert!(matches!(hosts.end(A).await, Err(Fatal::Removed)));
}

#[tokio::test]
async fn an_error_says_whether_the_recovery_has_happened() {
    let mut hosts = Hosts::start_with(&THREE, impatient).await;
    hosts.create(1, &[A, B]).await;
    hosts.write(A, G1, 1).await;
    hosts.crash(B).await;
    // A crash that is noticed only during the call leaves the recovery unfinished instead.
    eventually(|| async { hosts.on(A).inspect(G1).await.unwrap()[&B].state == ReplicaState::Unreachable })
        .await;
    hosts.faults(C).set(G1, Fault::CannotOpen);
    let refused = repeat(|| hosts.on(A).recover(G1, ReplicaSet::new([A, B])), is_early).await;
    assert!(matches!(refused, Err(GroupError::HostDown(B))), "{refused:?}");
    hosts.crash(A).await;
    hosts.adjust = |builder| builder;
    hosts.restart(A).await;
    let unfinished = repeat(|| hosts.on(A).recover(G1, ReplicaSet::new([A, C])), is_early).await;
    assert!(
        matches!(&unfinished, Err(GroupError::Unfinished(report, _)) if report.lost == [B]),
        "{unfinished:?}"
    );
    assert_eq!(hosts.read(A, G1).await, [1]);
}
