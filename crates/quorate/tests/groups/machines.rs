//! A state machine that fails or is slow affects only its own replica.

use super::support::*;

async fn failure(hosts: &Hosts, host: NodeId, group: GroupId) -> String {
    let fatal = found(|| hosts.on(host).failure(group)).await;
    assert!(hosts.on(host).get(group).is_none());
    let waited = within(hosts.on(host).wait_for(group)).await;
    assert!(matches!(waited, Err(GroupError::Failed(id, _)) if id == group));
    fatal.to_string()
}

#[tokio::test]
async fn a_failed_leader_is_replaced_and_its_host_continues() {
    let mut hosts = Hosts::start(&THREE).await;
    hosts.create(4, &THREE).await;
    let mut events = hosts.on(A).events();
    for (group, fault) in groups(3).zip([Fault::Panics, Fault::ReportsFailure, Fault::CannotSave]) {
        let replica = hosts.replica(A, group).await;
        let lead = || async {
            let _ = replica.transfer(Some(A)).await;
            replica.status().is_leader()
        };
        eventually(lead).await;
        hosts.faults(A).set(group, fault);
        hosts.write(B, group, 1).await;
        if fault == Fault::CannotSave {
            numbers(&replica).await;
            assert_eq!(within(replica.checkpoint()).await, Err(CheckpointError::Stopped));
        }
        let why = failure(&hosts, A, group).await;
        assert!(why.contains("injected"), "{why}");
        event(
            &mut events,
            |event| matches!(event, GroupEvent::Failed(id, _) if *id == group),
        )
        .await;
        hosts.leader(group, &[B, C]).await;
        hosts.write(C, group, 2).await;
    }
    hosts.write(A, GroupId(4), 1).await;
    let stats = hosts.on(A).stats();
    assert_eq!((stats.replicas, stats.failed), (1, 3));
    until(|| hosts.faults(A).state().alive == 1).await;
    until(|| hosts.on(B).stats().asleep == 4).await;
    done(|| hosts.on(A).remove(G3)).await.unwrap();
    assert_eq!((hosts.on(A).stats().failed, hosts.files(A, G3).len()), (2, 0));

    hosts.faults(A).clear();
    hosts.stop(A).await;
    hosts.restart(A).await;
    assert_eq!(
        (hosts.read(A, G1).await, hosts.read(A, G2).await),
        (vec![1, 2], vec![1, 2])
    );
}

#[tokio::test]
async fn a_machine_that_cannot_be_opened_fails_only_its_replica() {
    let mut hosts = Hosts::start(&[A, B, C, D]).await;
    hosts.create(2, &THREE).await;
    hosts.write(A, G1, 1).await;
    hosts.write(A, G2, 1).await;
    hosts.faults(A).set(G1, Fault::PanicsInOpen);
    hosts.faults(A).set(G3, Fault::CannotOpen);
    hosts.crash(A).await;
    hosts.restart(A).await;
    assert!(hosts.on(A).failure(G1).is_some(), "known when the start returns");
    assert_eq!(hosts.on(A).local(), [G2]);
    let created = done(|| hosts.on(A).create(G3, THREE)).await;
    assert!(matches!(created, Err(GroupError::Failed(G3, _))), "{created:?}");
    for group in [G1, G3] {
        assert!(failure(&hosts, A, group).await.contains("injected"));
        hosts.leader(group, &[B, C]).await;
        hosts.write(B, group, 1).await;
    }

    done(|| hosts.on(A).relocate(G1, A, D)).await.unwrap();
    assert_eq!(hosts.read(D, G1).await, [1]);
    until(|| hosts.on(A).failure(G1).is_none() && hosts.on(A).stats().failed == 1).await;
    hosts.faults(A).clear();
    hosts.stop(A).await;
    hosts.restart(A).await;
    assert_eq!(hosts.read(A, G3).await, [1]);
}

#[tokio::test]
async fn without_repair_a_diverging_replica_fails_alone_and_stays_failed() {
    let mut hosts = Hosts::start_with(&THREE, |builder| builder.repair_limit(0, ELECTION)).await;
    hosts.create(1, &THREE).await;
    hosts.faults(B).set(HASHED, Fault::Diverges);
    done(|| hosts.on(A).create(HASHED, THREE)).await.unwrap();
    let mut events = hosts.replica(A, HASHED).await.events();
    hosts.write(A, HASHED, 1).await;
    let why = failure(&hosts, B, HASHED).await;
    assert!(
        why.contains("member b0 has diverged") && why.contains("member c0"),
        "{why}"
    );
    replica_event(&mut events, |kind| {
        matches!(kind, EventKind::Diverged { member: B, .. })
    })
    .await;
    hosts.write(C, HASHED, 2).await;
    assert_eq!(hosts.read(A, HASHED).await, [1, 2]);
    hosts.write(B, G1, 1).await;

    hosts.stop(B).await;
    hosts.restart(B).await;
    let why = hosts
        .on(B)
        .failure(HASHED)
        .expect("the verdict is stored")
        .to_string();
    assert!(
        why.contains("has diverged") && why.contains("group 1000000") && why.contains("diagnose"),
        "{why}"
    );
}

#[tokio::test]
async fn blocked_and_slow_machines_delay_no_other_group() {
    // These are more than the threads that slow machines normally share.
    const BLOCKED: u64 = 6;
    let (slow, healthy) = (GroupId(BLOCKED + 1), GroupId(BLOCKED + 2));
    let hosts = Hosts::start(&THREE).await;
    hosts.create(healthy.0, &THREE).await;
    let faults = hosts.faults(A);
    faults.set(slow, Fault::IsSlow);
    // Half of them are known to be slow when they block, and half seem quick.
    for group in groups(BLOCKED) {
        if group.0 % 2 == 0 {
            faults.set(group, Fault::IsSlow);
        }
        hosts.write(A, group, 1).await;
        faults.set(group, Fault::Blocks);
        hosts.write(B, group, 2).await;
    }
    until(|| faults.state().blocked.len() == BLOCKED as usize).await;
    for number in 1..=5 {
        hosts.write(A, slow, number).await;
        hosts.write(A, healthy, number).await;
    }
    // The other hosts can still use the groups, some of which A leads.
    for group in groups(BLOCKED) {
        hosts.write(C, group, 3).await;
        assert_eq!(hosts.read(B, group).await, [1, 2, 3]);
    }
    done(|| hosts.on(A).create(GroupId(100), [A])).await.unwrap();
    within(hosts.replica(A, healthy).await.checkpoint())
        .await
        .unwrap();

    faults.clear();
    for group in groups(BLOCKED) {
        assert_eq!(hosts.read(A, group).await, [1, 2, 3]);
    }
}

#[tokio::test]
async fn a_machine_that_blocks_while_it_opens_delays_no_other_group() {
    let hosts = Hosts::start(&[A]).await;
    hosts.faults(A).set(G1, Fault::BlocksInOpen);
    let others = async {
        until(|| hosts.faults(A).state().blocked.contains(&G1)).await;
        done(|| hosts.on(A).create(G2, [A])).await.unwrap();
        hosts.write(A, G2, 1).await;
        within(hosts.replica(A, G2).await.checkpoint()).await.unwrap();
        assert_eq!(hosts.on(A).local(), [G2]);
        hosts.faults(A).clear();
    };
    let (created, ()) = tokio::join!(done(|| hosts.on(A).create(G1, [A])), others);
    created.unwrap();
    hosts.write(A, G1, 1).await;
}

/// Threads and descriptors can only be counted for a whole process, so this test runs again in one of its own.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn threads_and_descriptors_do_not_grow_with_the_groups() {
    const IS_ALONE: &str = "QUORATE_TEST_IS_ALONE";
    const GROUPS: u64 = 200;
    if std::env::var_os(IS_ALONE).is_none() {
        let name = "groups::machines::threads_and_descriptors_do_not_grow_with_the_groups";
        let mut command = std::process::Command::new(std::env::current_exe().unwrap());
        let output = command
            .args(["--exact", name])
            .env(IS_ALONE, "1")
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        return assert!(text.contains("ok. 1 passed"), "{text}");
    }
    let count = |what| std::fs::read_dir(format!("/proc/self/{what}")).unwrap().count();
    let (dir, faults) = (TempDir::new(), std::sync::Arc::<Faults>::default());
    let (threads, descriptors) = (count("task"), count("fd"));
    let builder = Builder::new(A, CLUSTER, dir.path()).member(A, "127.0.0.1:0");
    let (host, _running) = within(builder.start_groups(Shard::opener(&faults)))
        .await
        .unwrap();
    let mut tasks = tokio::task::JoinSet::new();
    for group in groups(GROUPS) {
        faults.set(group, Fault::IsSlow);
        let host = host.clone();
        tasks.spawn(async move {
            done(|| host.create(group, [A])).await.unwrap();
            for number in 1..=2 {
                commit(&host.get(group).unwrap(), insert(number)).await;
            }
        });
    }
    tasks.join_all().await;
    // Spare threads linger for seconds, so this is the highest count. A busy machine makes it higher.
    let (threads, descriptors) = (count("task") - threads, count("fd") - descriptors);
    assert!(
        threads <= 32 && descriptors <= 20,
        "{threads} threads, {descriptors} descriptors"
    );
    within(host.shutdown()).await;
}
