//! Groups that are blocked or without a majority.

use tokio::task::JoinSet;

use super::support::*;

const COMMAND: usize = 256 << 10;

fn writers(replica: &Replica, count: usize, commands: usize) -> JoinSet<()> {
    let command = insert_padded(1, COMMAND);
    let write = |(replica, command): (Replica, bytes::Bytes)| async move {
        for _ in 0..commands {
            commit(&replica, command.clone()).await;
        }
    };
    vec![(replica.clone(), command); count]
        .into_iter()
        .map(write)
        .collect()
}

#[tokio::test]
async fn a_blocked_replica_takes_a_bounded_part_of_the_log_and_stops_leading() {
    let hosts = Hosts::start_with(&THREE, |builder| builder.log_budget(64 << 20)).await;
    hosts.create(1, &THREE).await;
    hosts.rest(&[1, 0, 0]).await;
    let (mut events, blocked) = (hosts.on(A).events(), hosts.replica(A, G1).await);
    hosts.faults(A).set(G1, Fault::Blocks);
    within(writers(&hosts.replica(B, G1).await, 4, 64).join_all()).await;

    let log = within(blocked.raft_state()).await.unwrap();
    assert!(
        log.status.last_log.index.0 < log.first_index.0 + 100 && !log.status.is_leader(),
        "{log:?}"
    );
    event(&mut events, |event| matches!(event, GroupEvent::Blocked(G1))).await;
    assert!(
        hosts
            .on(A)
            .prometheus()
            .to_string()
            .contains("quorate_groups_blocked 1\n")
    );
    assert!(matches!(hosts.on(A).route(G1).await, Ok(Route::Remote(_))));

    hosts.faults(A).clear();
    hosts.write(B, G1, 2).await;
    assert_eq!(hosts.read(A, G1).await, [1, 2]);
    until(|| hosts.on(A).stats().blocked == 0).await;
}

#[tokio::test]
async fn groups_without_a_majority_leave_memory_for_the_others() {
    let mut hosts = Hosts::start(&THREE).await;
    hosts.create(8, &[A, B]).await;
    done(|| hosts.on(A).create(GroupId(9), [A])).await.unwrap();
    hosts.crash(B).await;
    let _stuck = Vec::from_iter(groups(8).map(|group| writers(&hosts.on(A).get(group).unwrap(), 80, 1)));
    until(|| hosts.on(A).metrics().proposals.get() > 2 * 640).await;
    let healthy = hosts.replica(A, GroupId(9)).await;
    for _ in 0..10 {
        let propose = |replica: Replica| async move { replica.propose(insert_padded(1, COMMAND)).await };
        let proposals = JoinSet::from_iter(vec![healthy.clone(); 6].into_iter().map(propose));
        assert_eq!(within(proposals.join_all()).await, [Ok(()); 6]);
    }
}
