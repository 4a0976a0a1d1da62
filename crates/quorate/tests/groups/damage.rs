//! A damaged replica is rebuilt on its own host.

use std::time::Duration;

use super::support::*;

async fn repair_of(hosts: &Hosts, host: NodeId, group: GroupId) -> Repair {
    let replica = hosts.replica(host, group).await;
    found(|| replica.repair_status().last).await
}

/// The highest number in the host's checkpoint whose name has this ending.
fn last_saved(hosts: &Hosts, host: NodeId, ending: &str) -> u64 {
    let mut names = hosts.files(host, HASHED).into_iter();
    let name = names.find(|name| name.ends_with(ending));
    let name = name.expect("the state is saved");
    let (file, mut last) = (hosts.sites[&host].disk.open(&name, false).unwrap(), [0; 8]);
    file.read_at(file.len().unwrap() - 8, &mut last).unwrap();
    u64::from_le_bytes(last)
}

/// The state that [`Fault::Diverges`] has produced on `A` must be in a file for the operator.
fn assert_diverged_state_is_kept(hosts: &Hosts) {
    assert_eq!(last_saved(hosts, A, "outvoted-1"), u64::MAX);
}

#[tokio::test]
async fn a_diverged_replica_is_rebuilt() {
    let hosts = Hosts::start(&THREE).await;
    hosts.faults(A).set(HASHED, Fault::Diverges);
    done(|| hosts.on(A).create(HASHED, THREE)).await.unwrap();
    hosts.write(B, HASHED, 1).await;
    let repair = repair_of(&hosts, A, HASHED).await;
    assert!(
        repair.damage.kind() == DamageKind::Diverged && matches!(repair.source, Some(B | C)),
        "{repair:?}"
    );
    assert_eq!(hosts.read(A, HASHED).await, [1]);
    assert_diverged_state_is_kept(&hosts);
    hosts.rest(&[1, 0, 0]).await;
}

/// The remedy replaces the replica, so its caller must learn that the state may be the right one.
#[tokio::test]
async fn a_replica_that_fails_as_diverged_is_diagnosed_as_diverged() {
    const HOUR: Duration = Duration::from_secs(3600);
    let limits: [fn(Builder) -> Builder; 2] = [|it| it.repair_limit(0, HOUR), |it| it.repair_limit(1, HOUR)];
    for (limit, adjust) in limits.into_iter().enumerate() {
        let hosts = Hosts::start_with(&THREE, adjust).await;
        hosts.create(1, &THREE).await;
        hosts.write(B, G1, 1).await;
        assert_eq!(hosts.read(A, G1).await, [1]);
        let replica = hosts.replica(A, G1).await;
        if limit == 1 {
            // This uses up the limit.
            replica.report_damage(Damage::new(DamageKind::Corrupt, "injected"));
            repair_of(&hosts, A, G1).await;
        }
        replica.report_damage(Damage::new(DamageKind::Diverged, "injected"));
        until(|| hosts.on(A).failure(G1).is_some()).await;
        let report = diagnose_failure(&hosts, A, G1).await.replicas.remove(&A).unwrap();
        assert_eq!(report.damage, Some(DamageKind::Diverged), "{report:?}");
    }
}

#[tokio::test]
async fn a_replica_that_fails_during_a_dispute_is_diagnosed_as_diverged() {
    let mut hosts = Hosts::start(&THREE).await;
    done(|| hosts.on(A).create(HASHED, THREE)).await.unwrap();
    hosts.write(C, HASHED, 1).await;
    // Without the third hash, nobody is outvoted.
    hosts.stop(C).await;
    let replica = hosts.replica(A, HASHED).await;
    let mut events = replica.events();
    hosts.faults(A).set(HASHED, Fault::Diverges);
    hosts.write(B, HASHED, 2).await;
    replica_event(&mut events, |kind| matches!(kind, EventKind::Diverged { .. })).await;
    hosts.faults(A).set(HASHED, Fault::ReportsFailure);
    eventually(|| async {
        let _ = replica.propose(insert(3)).await;
        hosts.on(A).failure(HASHED).is_some()
    })
    .await;
    let diagnosis = diagnose_failure(&hosts, A, HASHED).await;
    assert_eq!(diagnosis.replicas[&A].damage, Some(DamageKind::Diverged));
}

/// Reports the replica of `G1` on `A` as diverged while its machine is blocked. Returns once it refuses reads.
async fn diverged_and_busy() -> (Hosts, Replica) {
    let hosts = Hosts::start(&THREE).await;
    hosts.create(1, &THREE).await;
    hosts.write(B, G1, 1).await;
    assert_eq!(hosts.read(A, G1).await, [1]);
    let (replica, other) = (hosts.replica(A, G1).await, hosts.replica(B, G1).await);
    hosts.faults(A).set(G1, Fault::Blocks);
    eventually(|| async {
        let _ = other.propose(insert(2)).await;
        hosts.faults(A).state().blocked.contains(&G1)
    })
    .await;
    replica.report_damage(Damage::new(DamageKind::Diverged, "injected"));
    assert_eq!(within(replica.local(|_| ())).await, Err(ReadError(Reason::Busy)));
    (hosts, replica)
}

#[tokio::test]
async fn a_verdict_outlasts_a_panic_of_the_driver_while_the_machine_is_busy() {
    let (mut hosts, replica) = diverged_and_busy().await;
    panic_in_driver(&replica).await;
    hosts.faults(A).clear();
    let diagnosis = diagnose_failure(&hosts, A, G1).await;
    assert_eq!(diagnosis.replicas[&A].damage, Some(DamageKind::Diverged));
    hosts.stop(A).await;
    hosts.restart(A).await;
    assert_eq!(repair_of(&hosts, A, G1).await.damage.kind(), DamageKind::Diverged);
}

#[tokio::test]
async fn a_verdict_outlasts_a_shutdown_while_the_machine_is_busy() {
    let (mut hosts, replica) = diverged_and_busy().await;
    let faults = hosts.sites[&A].faults.clone();
    tokio::join!(hosts.stop(A), async {
        eventually(|| async { replica.local(|_| ()).await == Err(ReadError(Reason::Stopped)) }).await;
        faults.clear();
    });
    hosts.restart(A).await;
    assert_eq!(repair_of(&hosts, A, G1).await.damage.kind(), DamageKind::Diverged);
}

/// The first stable diagnosis that has the failure of this host's replica.
async fn diagnose_failure(hosts: &Hosts, host: NodeId, group: GroupId) -> GroupDiagnosis {
    within(async {
        loop {
            if let Ok(Some(diagnosis)) = hosts.on(host).diagnose(group, &[]).await
                && diagnosis.remedy != GroupRemedy::Wait
                && matches!(diagnosis.replicas[&host].state, ReplicaState::Failed(_))
            {
                return diagnosis;
            }
            breathe().await;
        }
    })
    .await
}

#[tokio::test]
async fn a_corrupt_checkpoint_is_rebuilt() {
    let mut hosts = Hosts::start(&THREE).await;
    hosts.create(1, &THREE).await;
    hosts.write(B, G1, 1).await;
    within(hosts.replica(B, G1).await.checkpoint()).await.unwrap();
    hosts.stop(B).await;
    let file = hosts.sites[&B].disk.open(&hosts.files(B, G1)[0], false).unwrap();
    file.write_at(40, b"junk").unwrap();
    hosts.restart(B).await;
    assert_eq!(repair_of(&hosts, B, G1).await.damage.kind(), DamageKind::Corrupt);
    assert_eq!(hosts.read(B, G1).await, [1]);
    until(|| hosts.files(B, G1).iter().any(|name| name.ends_with(".spare"))).await;
}

#[tokio::test]
async fn diverged_replicas_without_a_majority_serve_nothing_after_a_restart() {
    let mut hosts = Hosts::start(&[A, B]).await;
    hosts.faults(B).set(HASHED, Fault::Diverges);
    done(|| hosts.on(A).create(HASHED, [A, B])).await.unwrap();
    let replica = hosts.replica(A, HASHED).await;
    let _ = repeat(
        || replica.propose(insert(1)),
        |error| error.reason() != Reason::Stopped,
    )
    .await;
    let host = found(|| {
        [B, A]
            .into_iter()
            .find(|host| hosts.on(*host).failure(HASHED).is_some())
    })
    .await;
    let diagnosis = diagnose_failure(&hosts, host, HASHED).await;
    assert_eq!(diagnosis.replicas[&host].damage, Some(DamageKind::Diverged));
    assert!(
        matches!(&diagnosis.remedy, GroupRemedy::Restart(hosts) if hosts.contains(&host)),
        "{diagnosis}"
    );
    hosts.stop(host).await;
    // The next start applies nothing, so the write must be in the checkpoint.
    let last = if host == B { u64::MAX } else { 1 };
    assert_eq!(last_saved(&hosts, host, "checkpoint"), last);
    hosts.restart(host).await;
    let replica = hosts.replica(host, HASHED).await;
    assert_eq!(within(replica.local(|_| ())).await, Err(ReadError(Reason::Busy)));
    assert_eq!(within(replica.read(|_| ())).await, Err(ReadError(Reason::Busy)));
    until(|| hosts.on(host).stats().repairing == 1).await;
}

#[tokio::test]
async fn a_group_whose_replicas_are_all_damaged_is_restored() {
    let hosts = Hosts::start(&[A, B]).await;
    hosts.create(1, &[A, B]).await;
    hosts.write(A, G1, 1).await;
    let replica = hosts.replica(A, G1).await;
    let snapshot = repeat(|| replica.snapshot(), |_| true).await.unwrap();
    // Both at once, or the first would be rebuilt from the second.
    for replica in [replica, hosts.replica(B, G1).await] {
        replica.report_damage(Damage::new(DamageKind::Corrupt, "injected"));
    }
    for host in [A, B] {
        until(|| hosts.on(host).stats().repairing == 1).await;
    }
    within(
        hosts
            .on(A)
            .restore(G1, ReplicaSet::new([A, B]), snapshot.at(), snapshot),
    )
    .await
    .unwrap();
    assert_eq!(hosts.read(B, G1).await, [1]);
}

#[tokio::test]
async fn a_disputed_state_survives_a_snapshot_and_the_removal_of_its_replica() {
    let mut hosts = Hosts::start_with(&THREE, |builder| impatient(builder).log_retention(0, 0)).await;
    done(|| hosts.on(A).create(HASHED, THREE)).await.unwrap();
    hosts.write(C, HASHED, 1).await;
    assert_eq!(hosts.read(A, HASHED).await, [1]);
    // Without the third hash, nobody is outvoted.
    hosts.stop(C).await;
    let disputed = hosts.replica(A, HASHED).await;
    let mut events = disputed.events();
    hosts.faults(A).set(HASHED, Fault::Diverges);
    hosts.write(B, HASHED, 2).await;
    replica_event(&mut events, |kind| matches!(kind, EventKind::Diverged { .. })).await;
    hosts.faults(A).clear();

    hosts.network.silence(A);
    hosts.restart(C).await;
    hosts.write(B, HASHED, 3).await;
    for host in [B, C] {
        let replica = hosts.replica(host, HASHED).await;
        eventually(|| async {
            commit(&replica, insert(3)).await;
            let _ = replica.checkpoint().await;
            replica.raft_state().await.unwrap().first_index > disputed.status().last_log.index.next()
        })
        .await;
    }
    hosts.network.reconnect(A);
    assert_eq!(hosts.read(A, HASHED).await, [1, 2, 3]);

    // While the dispute lasts, the removal would keep the new state too.
    eventually(|| async {
        hosts.write(B, HASHED, 3).await;
        !hosts
            .files(A, HASHED)
            .iter()
            .any(|name| name.ends_with("disputed"))
    })
    .await;
    done(|| hosts.on(B).set_replicas(HASHED, ReplicaSet::new([B, C])))
        .await
        .unwrap();
    until(|| {
        hosts
            .files(A, HASHED)
            .iter()
            .all(|name| name.ends_with("outvoted-1"))
    })
    .await;
    hosts.stop(A).await;
    hosts.restart(A).await;
    let files = hosts.files(A, HASHED);
    assert!(files.iter().all(|name| name.ends_with("outvoted-1")), "{files:?}");
    assert_diverged_state_is_kept(&hosts);
}

#[tokio::test]
async fn a_diverged_replica_keeps_its_state_when_it_is_replaced() {
    let hosts = Hosts::start_with(&THREE, |it| it.repair_limit(0, Duration::from_secs(3600))).await;
    hosts.faults(A).set(HASHED, Fault::Diverges);
    done(|| hosts.on(A).create(HASHED, THREE)).await.unwrap();
    hosts.write(B, HASHED, 1).await;
    until(|| hosts.on(A).failure(HASHED).is_some()).await;
    done(|| hosts.on(B).set_replicas(HASHED, ReplicaSet::new([B, C])))
        .await
        .unwrap();
    // The failure is reported before the state is saved, so there may be no file yet.
    until(|| {
        let files = hosts.files(A, HASHED);
        !files.is_empty() && files.iter().all(|name| name.contains("outvoted"))
    })
    .await;
    assert_diverged_state_is_kept(&hosts);
}
