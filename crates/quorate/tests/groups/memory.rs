//! The requests of all groups share one memory budget.

use tokio::task::JoinSet;

use super::support::*;

const MEMORY: usize = 1 << 20;
const COMMAND: usize = 16 << 10;

/// Proposes commands to a group whose machine blocks, until one is refused. Returns those that were accepted.
async fn fill(hosts: &Hosts, group: GroupId) -> JoinSet<Result<(), ProposeError>> {
    let replica = hosts.replica(A, group).await;
    hosts.faults(A).set(group, Fault::Blocks);
    let mut proposals = JoinSet::new();
    loop {
        assert!(proposals.len() * COMMAND <= MEMORY, "nothing is refused");
        let (before, replica) = (hosts.on(A).stats().request_bytes, replica.clone());
        proposals.spawn(async move { replica.propose(insert_padded(1, COMMAND)).await });
        tokio::select! {
            answer = proposals.join_next() => {
                assert_eq!(answer.unwrap().unwrap(), Err(ProposeError::NotDone(Reason::Busy)));
                return proposals;
            }
            () = until(|| hosts.on(A).stats().request_bytes > before) => {}
        }
    }
}

#[tokio::test]
async fn stuck_groups_take_only_their_share_and_give_it_back() {
    let small = |builder: Builder| {
        builder.memory(MEMORY).configure(|config| {
            config.max_proposal = 2 * COMMAND;
            config.timeout = std::time::Duration::from_secs(600);
        })
    };
    let hosts = Hosts::start_with(&[A], small).await;
    hosts.create(6, &[A]).await;
    for group in groups(6) {
        hosts.write(A, group, 0).await;
    }
    let held = || hosts.on(A).stats().request_bytes;
    until(|| held() == 0).await;
    let mut stuck = vec![fill(&hosts, G1).await];
    assert!((COMMAND..=MEMORY / 8).contains(&held()), "{}", held());
    let (healthy, before) = (hosts.replica(A, GroupId(6)).await, held());
    assert_eq!(within(healthy.propose(insert_padded(1, COMMAND))).await, Ok(()));
    until(|| held() == before).await;

    for group in groups(5).skip(1) {
        stuck.push(fill(&hosts, group).await);
    }
    assert!(held() <= MEMORY / 2, "{}", held());
    assert_eq!(within(healthy.propose(insert_padded(1, COMMAND))).await, Ok(()));
    done(|| hosts.on(A).create(GroupId(7), [A]))
        .await
        .expect("the catalog needs no share");

    hosts.faults(A).clear();
    for proposals in stuck {
        assert!(within(proposals.join_all()).await.iter().all(Result::is_ok));
    }
    until(|| held() == 0).await;
    let too_long = within(healthy.propose(insert_padded(2, 2 * MEMORY))).await;
    assert_eq!(too_long, Err(ProposeError::NotDone(Reason::TooLarge)));
    assert_eq!(numbers(&healthy).await, [0, 1]);
    until(|| held() == 0).await;
}

#[tokio::test]
async fn a_replica_that_fails_gives_its_memory_back() {
    let hosts = Hosts::start(&[A]).await;
    hosts.create(1, &[A]).await;
    hosts.write(A, G1, 0).await;
    hosts.faults(A).set(G1, Fault::Panics);
    let replica = hosts.replica(A, G1).await;
    let propose = || within(replica.propose(insert_padded(1, COMMAND)));
    let (first, second) = tokio::join!(propose(), propose());
    assert!(first.is_err() && second.is_err());
    until(|| hosts.on(A).stats().request_bytes == 0).await;
}

#[tokio::test]
async fn budgets_that_are_too_small_are_refused() {
    let dir = TempDir::new();
    let builder = || Builder::new(A, CLUSTER, dir.path()).member(A, "127.0.0.1:0");
    for (builder, what) in [
        (builder().memory(1 << 20), "memory"),
        (builder().log_budget(1 << 20), "log"),
    ] {
        let refused = builder.start_groups(Shard::opener(&Default::default())).await;
        assert!(
            matches!(&refused, Err(StartError::Config(why)) if why.contains(what)),
            "{refused:?}"
        );
    }
}
