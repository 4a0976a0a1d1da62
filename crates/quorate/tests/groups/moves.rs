//! Replicas move between hosts, and hosts join and leave.

use super::support::*;

/// Checks that exactly these hosts have the group, and that all of them have these numbers.
pub async fn assert_placed(hosts: &Hosts, group: GroupId, on: &[NodeId], expected: &[u64]) {
    for host in hosts.up() {
        if on.contains(&host) {
            assert_eq!(hosts.read(host, group).await, expected);
            let membership = hosts.replica(host, group).await.status().membership;
            assert!(membership.voters.iter().eq(on), "{membership:?}");
            assert!(membership.members.keys().eq(on), "{membership:?}");
        } else {
            until(|| hosts.on(host).get(group).is_none() && hosts.files(host, group).is_empty()).await;
        }
    }
}

/// Begins a move that cannot finish yet, and gives up waiting for it.
pub async fn begin_move(groups: &Groups<Machine>, from: NodeId, to: NodeId) {
    tokio::select! {
        moved = done(|| groups.relocate(G1, from, to)) => panic!("{moved:?}"),
        () = until(|| groups.hosts(G1).is_some_and(|hosts| hosts.contains(&to))) => {}
    }
}

#[tokio::test]
async fn a_replica_moves_away_and_back_while_its_group_writes() {
    let hosts = Hosts::start(&[A, B, C, D]).await;
    hosts.create(1, &THREE).await;
    hosts.write(A, G1, 0).await;
    let (first, writer) = (hosts.replica(A, G1).await, hosts.replica(B, G1).await);
    within(first.checkpoint()).await.unwrap();
    let mut events = writer.events();
    let mut written = vec![0];
    for (from, to, after) in [(A, D, [B, C, D]), (D, A, THREE)] {
        let is_done = std::cell::Cell::new(false);
        let relocate = async {
            done(|| hosts.on(C).relocate(G1, from, to)).await.unwrap();
            is_done.set(true);
        };
        let write = async {
            while !is_done.get() {
                written.push(written.len() as u64);
                commit(&writer, insert(written.len() as u64 - 1)).await;
            }
        };
        tokio::join!(relocate, write);
        done(|| hosts.on(from).relocate(G1, from, to)).await.unwrap();
        assert_placed(&hosts, G1, &after, &written).await;
        replica_event(&mut events, |kind| kind == EventKind::MemberRemoved(from)).await;
    }
    assert_eq!(
        first.propose(insert(0)).await,
        Err(ProposeError::NotDone(Reason::Stopped))
    );
    assert!(hosts.up().all(|host| hosts.on(host).stats().failed == 0));
}

#[tokio::test]
async fn the_only_replica_moves_back_and_forth_without_a_pause() {
    let hosts = Hosts::start(&[A, B]).await;
    hosts.create(1, &[A]).await;
    for (number, (from, to)) in (1..).zip([(A, B), (B, A)].repeat(3)) {
        hosts.write(from, G1, number).await;
        done(|| hosts.on(to).relocate(G1, from, to)).await.unwrap();
    }
    assert_placed(&hosts, G1, &[A], &[1, 2, 3, 4, 5, 6]).await;
}

#[tokio::test]
async fn a_replica_on_a_dead_host_is_replaced_from_a_snapshot() {
    let mut hosts = Hosts::start_with(&[A, B, C, D], |builder| builder.log_retention(1, 1)).await;
    hosts.create(1, &THREE).await;
    for number in 1..=5 {
        hosts.write(A, G1, number).await;
    }
    for host in THREE {
        hosts.read(host, G1).await;
        within(hosts.replica(host, G1).await.checkpoint()).await.unwrap();
    }
    hosts.crash(A).await;
    done(|| hosts.on(B).relocate(G1, A, D)).await.unwrap();
    hosts.write(D, G1, 6).await;
    let mut events = hosts.replica(D, G1).await.events();
    replica_event(&mut events, |kind| {
        matches!(kind, EventKind::SnapshotInstalled(_))
    })
    .await;

    hosts.restart(A).await;
    hosts.crash(D).await;
    hosts.restart(D).await;
    assert_placed(&hosts, G1, &[B, C, D], &[1, 2, 3, 4, 5, 6]).await;
}

#[tokio::test]
async fn a_move_to_a_dead_host_can_be_redirected_or_ended_by_a_removal() {
    let mut hosts = Hosts::start(&[A, B, C, D, E]).await;
    hosts.create(2, &THREE).await;
    hosts.write(A, G1, 1).await;
    hosts.crash(D).await;
    let redirect = async {
        let replica = hosts.replica(B, G1).await;
        within(replica.wait_for(|now| now.membership.learners.contains_key(&D))).await;
        until(|| hosts.on(B).is_moving(G1)).await;
        hosts.write(A, G1, 2).await;
        done(|| hosts.on(B).relocate(G1, D, E)).await.unwrap();
    };
    let (first, ()) = tokio::join!(done(|| hosts.on(B).relocate(G1, A, D)), redirect);
    assert!(matches!(first, Err(GroupError::Redirected(G1))), "{first:?}");
    assert!(!hosts.on(B).is_moving(G1));

    let remove = async {
        until(|| hosts.on(B).hosts(G2).is_some_and(|hosts| hosts.contains(&D))).await;
        done(|| hosts.on(C).remove(G2)).await.unwrap();
    };
    let (refused, ()) = tokio::join!(refusal(|| hosts.on(B).relocate(G2, A, D)), remove);
    assert_eq!(refused, CatalogError::Removed(G2));
    hosts.restart(D).await;
    done(|| hosts.on(D).catch_up()).await.unwrap();
    assert_placed(&hosts, G1, &[B, C, E], &[1, 2]).await;
    assert_placed(&hosts, G2, &[], &[]).await;
}

#[tokio::test]
async fn a_move_continues_after_a_crash_of_any_host_or_of_all() {
    let all = [A, B, C, D];
    let mut hosts = Hosts::start(&all).await;
    hosts.create(1, &THREE).await;
    let (mut from, mut to) = (A, D);
    let mut written = Vec::new();
    // The direction alternates, so A crashes once as the source and once as the destination.
    for victims in [&[A][..], &[A], &[B], &all] {
        written.push(written.len() as u64);
        hosts.write(from, G1, written.len() as u64 - 1).await;
        hosts.faults(to).set(G1, Fault::BlocksInOpen);
        begin_move(hosts.on(C), from, to).await;
        let replica = hosts.replica(C, G1).await;
        within(replica.wait_for(|now| now.membership.learners.contains_key(&to))).await;
        hosts.faults(to).clear();
        for host in victims {
            hosts.crash(*host).await;
        }
        for host in victims {
            hosts.restart(*host).await;
        }
        // Nobody repeats the request.
        let mut after = [B, C, to];
        after.sort();
        let replica = hosts.replica(C, G1).await;
        let has_moved = |now: &Status| now.membership.members.keys().eq(&after);
        within(replica.wait_for(has_moved)).await;
        done(|| hosts.on(C).relocate(G1, from, to)).await.unwrap();
        assert_placed(&hosts, G1, &after, &written).await;
        (from, to) = (to, from);
    }
}

/// Repeats a change until it is refused as a repetition.
async fn change_hosts(groups: &Groups<Machine>, change: MemberChange) {
    let is_repeated = |error: &ChangeError| {
        use ChangeRefusal::{AlreadyMember, NotMember};
        matches!(error, ChangeError::NotDone(AlreadyMember(_) | NotMember(_)))
    };
    let request = || groups.change_hosts(vec![change.clone()], false);
    let _ = repeat(request, |error| !is_repeated(error)).await;
}

/// Adds and starts a host that does not vote.
pub async fn add_host(hosts: &mut Hosts, id: NodeId) {
    let member = Member::new(address(id), address(id));
    change_hosts(
        hosts.on(B),
        MemberChange::AddLearner {
            id,
            promote: Promote::Never,
            member,
        },
    )
    .await;
    let (transport, others, own) = (hosts.network.transport(id), THREE.map(address), [address(id)]);
    let joined = repeat(|| join_over(transport.clone(), &others, &own), |_| true).await;
    hosts
        .launch(id, Builder::joining(joined.unwrap(), "unused"))
        .await;
    done(|| hosts.on(id).catch_up()).await.unwrap();
}

#[tokio::test]
async fn a_new_host_takes_over_the_replicas_of_one_that_leaves() {
    let mut hosts = Hosts::start(&THREE).await;
    hosts.create(6, &THREE).await;
    for group in groups(6) {
        hosts.write(A, group, group.0).await;
    }
    add_host(&mut hosts, D).await;
    evacuate(hosts.on(B), A).await;
    for group in groups(6) {
        assert_placed(&hosts, group, &[B, C, D], &[group.0]).await;
    }
    change_hosts(hosts.on(B), MemberChange::Remove(A)).await;
    let end = hosts.end(A).await;
    assert!(matches!(end, Err(Fatal::Removed)), "{end:?}");
    hosts.rest(&[2, 2, 2]).await;

    done(|| hosts.on(D).catch_up()).await.unwrap();
    let unknown = done(|| hosts.on(D).create(GroupId(7), THREE)).await;
    assert!(matches!(unknown, Err(GroupError::UnknownHost(A))), "{unknown:?}");
    done(|| hosts.on(D).create(G1, THREE))
        .await
        .expect("a creation stays repeatable");
    done(|| hosts.on(D).create(GroupId(7), [D])).await.unwrap();
    hosts.write(D, GroupId(7), 7).await;
}

#[tokio::test]
async fn a_host_that_was_removed_too_early_can_still_be_evacuated() {
    let mut hosts = Hosts::start(&[A, B, C, D]).await;
    hosts.create(1, &THREE).await;
    hosts.write(A, G1, 1).await;
    hosts.crash(A).await;
    let remove = |force| hosts.on(B).change_hosts(vec![MemberChange::Remove(A)], force);
    let is_temporary = |error: &ChangeError| matches!(error, ChangeError::NotDone(ChangeRefusal::Request(_)));
    let refused = repeat(|| remove(false), is_temporary).await;
    assert_eq!(refused, Err(ChangeError::NotDone(ChangeRefusal::WouldLoseQuorum)));
    eventually(|| async {
        drop(remove(true).await);
        !hosts.on(B).host_status().membership.members.contains_key(&A)
    })
    .await;
    done(|| hosts.on(B).catch_up()).await.unwrap();
    evacuate(hosts.on(B), A).await;
    assert_placed(&hosts, G1, &[B, C, D], &[1]).await;
}

/// A host is a destination only while its beats arrive.
async fn evacuate(groups: &Groups<Machine>, host: NodeId) {
    let is_early = |error: &_| {
        matches!(
            error,
            GroupError::NoDestination(_) | GroupError::Incomplete(_) | GroupError::Unavailable(_)
        )
    };
    repeat(|| groups.evacuate(host), is_early).await.unwrap();
}
