//! Changes of replicas and hosts when something is wrong, and those that go beyond a move.

use super::moves::{add_host, assert_placed, begin_move};
use super::support::*;

#[tokio::test]
async fn the_old_replica_stays_until_the_new_one_works() {
    let hosts = Hosts::start(&[A, B]).await;
    hosts.create(1, &[A]).await;
    hosts.write(A, G1, 1).await;
    for fault in [
        Fault::Panics,
        Fault::ReportsFailure,
        Fault::CannotOpen,
        Fault::Blocks,
    ] {
        hosts.faults(B).set(G1, fault);
        let moved = done(|| hosts.on(A).relocate(G1, A, B)).await;
        let Err(GroupError::Stuck {
            group: G1,
            host: B,
            state,
        }) = moved
        else {
            panic!("{fault:?}: {moved:?}")
        };
        assert!(
            state.to_string().contains(if fault == Fault::Blocks {
                "blocked"
            } else {
                "injected"
            }),
            "{state}"
        );
        hosts.write(A, G1, 1).await;
        assert!(hosts.on(B).get(G1).is_none());
        assert!(matches!(hosts.on(B).route(G1).await, Ok(Route::Remote(hosts)) if hosts == [A]));
        done(|| hosts.on(A).cancel_move(G1)).await.unwrap();
        hosts.faults(B).clear();
        assert_placed(&hosts, G1, &[A], &[1]).await;
    }
}

#[tokio::test]
async fn a_new_replica_gets_no_request_before_it_has_the_state() {
    let mut hosts = Hosts::start(&THREE).await;
    hosts.create(1, &[A]).await;
    hosts.write(A, G1, 1).await;
    hosts.crash(A).await;
    begin_move(hosts.on(B), A, B).await;
    eventually(|| async { hosts.on(B).inspect(G1).await.unwrap()[&B].state == ReplicaState::Joining }).await;
    assert!(hosts.on(B).get(G1).is_none() && hosts.on(B).local().is_empty());
    hosts.restart(A).await;
    assert_eq!(
        within(hosts.replica(B, G1).await.local(|shard| shard.numbers.len())).await,
        Ok(1)
    );
}

#[tokio::test]
async fn only_a_current_catalog_says_that_a_group_does_not_exist() {
    let mut hosts = Hosts::start_with(&THREE, impatient).await;
    done(|| hosts.on(C).catch_up()).await.unwrap();
    hosts.crash(C).await;
    hosts.create(1, &[A]).await;
    hosts.network.silence(C);
    hosts.restart(C).await;
    assert!(matches!(
        hosts.on(C).route(G1).await,
        Err(GroupError::Unavailable(_))
    ));
    hosts.network.reconnect(C);
    assert!(matches!(done(|| hosts.on(C).route(G1)).await, Ok(Route::Remote(hosts)) if hosts == [A]));
    assert!(matches!(
        done(|| hosts.on(C).route(G2)).await,
        Ok(Route::NoSuchGroup)
    ));
}

#[tokio::test]
async fn a_group_grows_shrinks_and_has_learners() {
    let mut hosts = Hosts::start(&THREE).await;
    hosts.create(1, &[A]).await;
    let mut written = Vec::new();
    for (voters, learners) in [(&THREE[..], &[][..]), (&[B], &[C]), (&[C], &[]), (&[C], &[A])] {
        let set = ReplicaSet::new(voters.to_vec()).with_learners(learners.to_vec());
        done(|| hosts.on(A).set_replicas(G1, set.clone())).await.unwrap();
        for host in set.hosts() {
            written.push(written.len() as u64);
            hosts.write(host, G1, written.len() as u64 - 1).await;
            assert_eq!(hosts.read(host, G1).await, written);
            let members = hosts.replica(host, G1).await.status().membership;
            assert!(
                members.voters == set.voters && members.learners.keys().eq(learners),
                "{members:?}"
            );
        }
    }
    done(|| hosts.on(B).relocate(G1, A, B)).await.unwrap();
    hosts.stop(B).await;
    hosts.restart(B).await;
    assert_eq!(hosts.read(B, G1).await, written);
    assert_eq!(
        hosts.on(B).replicas(G1),
        Some(ReplicaSet::new([C]).with_learners([B]))
    );
    for invalid in [ReplicaSet::new([]), ReplicaSet::new([A]).with_learners([A])] {
        assert_eq!(
            refusal(|| hosts.on(A).set_replicas(G1, invalid.clone())).await,
            CatalogError::Hosts
        );
    }
}

#[tokio::test]
async fn a_group_does_not_shrink_to_a_blocked_replica() {
    let hosts = Hosts::start(&THREE).await;
    hosts.create(1, &THREE).await;
    hosts.faults(C).set(G1, Fault::Blocks);
    hosts.write(A, G1, 1).await;
    let shrunk = done(|| hosts.on(A).set_replicas(G1, ReplicaSet::new([C]))).await;
    assert!(
        matches!(shrunk, Err(GroupError::Stuck { host: C, .. })),
        "{shrunk:?}"
    );
    assert_eq!(hosts.read(B, G1).await, [1]);
}

#[tokio::test]
async fn new_commands_wait_for_a_finalized_upgrade() {
    let mut hosts = Hosts::start_with(&[A], |builder| builder.configure(|config| config.features = 4)).await;
    hosts.create(1, &[A]).await;
    hosts.stop(A).await;
    hosts.adjust = |builder| builder;
    hosts.restart(A).await;
    assert!(matches!(
        done(|| hosts.on(A).cancel_move(G1)).await,
        Err(GroupError::NotFinalized)
    ));
    within(hosts.on(A).finalize_upgrade()).await.unwrap();
    done(|| hosts.on(A).cancel_move(G1)).await.unwrap();
}

#[tokio::test]
async fn an_evacuation_moves_what_it_can_and_names_the_rest() {
    const LOST: u64 = 70;
    let mut hosts = Hosts::start(&[A, B, C, D, E]).await;
    hosts.create(LOST, &[A, D, E]).await;
    let (movable, crowded) = (GroupId(LOST + 2), GroupId(LOST + 1));
    done(|| hosts.on(A).create(crowded, [A, B, C, D])).await.unwrap();
    done(|| hosts.on(A).create(movable, [A, B, D])).await.unwrap();
    hosts.write(A, movable, 1).await;
    hosts.crash(D).await;
    hosts.crash(E).await;
    // On a busy machine, a running host may seem to be down.
    eventually(|| async {
        let Err(GroupError::Incomplete(rest)) = hosts.on(A).evacuate(D).await else {
            return false;
        };
        assert!(
            rest[..LOST as usize]
                .iter()
                .all(|(_, why)| matches!(why, GroupError::NoQuorum(_))),
            "{rest:?}"
        );
        rest.iter().map(|(group, _)| *group).eq(groups(crowded.0))
    })
    .await;
    assert_placed(&hosts, movable, &THREE, &[1]).await;
}

#[tokio::test]
async fn a_retired_host_passes_on_its_vote() {
    let mut hosts = Hosts::start(&THREE).await;
    hosts.create(1, &THREE).await;
    hosts.write(A, G1, 1).await;
    hosts.crash(A).await;
    assert!(matches!(
        done(|| hosts.on(B).retire(A)).await,
        Err(GroupError::NoSuccessor(A))
    ));
    add_host(&mut hosts, D).await;
    repeat(|| hosts.on(B).retire(A), |_| true).await.unwrap();
    done(|| hosts.on(C).retire(A)).await.expect("it can be repeated");
    hosts.crash(B).await;
    done(|| hosts.on(D).create(G2, [C, D])).await.unwrap();
    assert_eq!(hosts.read(D, G1).await, [1]);
}

#[tokio::test]
async fn the_replicas_of_a_lost_host_are_replaced_without_a_request() {
    let mut hosts = Hosts::start_with(&[A, B, C, D], |builder| builder.replace_after(10 * ELECTION)).await;
    hosts.create(1, &THREE).await;
    hosts.write(A, G1, 1).await;
    hosts.crash(A).await;
    hosts.replica(D, G1).await;
    until(|| !hosts.on(D).is_moving(G1)).await;
    hosts.restart(A).await;
    assert_placed(&hosts, G1, &[B, C, D], &[1]).await;
    done(|| hosts.on(A).create(G2, [A]))
        .await
        .expect("the host is not drained");
}
