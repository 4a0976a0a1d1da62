//! A recovery gives no index of a lost entry to another one, since programs use indexes as fencing tokens.

use std::sync::Arc;

use quorate::typed::{self, TypedState};
use quorate_testkit::disk::MemDisk;

use super::recovery::is_early;
use super::support::*;

/// The index of a new command.
async fn token(hosts: &Hosts, host: NodeId, number: u64) -> Index {
    // A handle from before the recovery has stopped.
    let propose = || async {
        let replica = hosts.replica(host, G1).await;
        replica.propose(insert(number)).await.map(|()| replica)
    };
    let replica = repeat(propose, |_| true).await.unwrap();
    let read = || replica.read(|machine| machine.applied().index);
    repeat(read, |error| error.0 != Reason::Stopped).await.unwrap()
}

/// Leaves a group of which C has only the first write, and only in its log. Returns the last token of the lost voter.
async fn lose_the_voter(adjust: fn(Builder) -> Builder) -> (Hosts, Index) {
    let mut hosts = Hosts::start_with(&THREE, adjust).await;
    hosts.create(1, &[A]).await;
    let with_learner = ReplicaSet::new([A]).with_learners([C]);
    done(|| hosts.on(A).set_replicas(G1, with_learner.clone()))
        .await
        .unwrap();
    hosts.write(C, G1, 1).await;
    let leader = hosts.replica(A, G1).await;
    let written = leader.status().last_log.index;
    until(|| leader.status().peers[&C].matched >= Some(written)).await;
    hosts.crash(C).await;
    for _ in 0..20 {
        hosts.write(A, G1, 2).await;
    }
    let lost = token(&hosts, A, 2).await;
    hosts.crash(A).await;
    hosts.restart(C).await;
    done(|| hosts.on(B).catch_up()).await.unwrap();
    (hosts, lost)
}

async fn recover(hosts: &Hosts, to: &[NodeId]) -> Result<RecoveredGroup, GroupError> {
    repeat(
        || hosts.on(B).recover(G1, ReplicaSet::new(to.iter().copied())),
        is_early,
    )
    .await
}

async fn assert_continues_after(hosts: &Hosts, host: NodeId, lost: Index) {
    let next = token(hosts, host, 3).await;
    assert!(next > lost, "the token {next} follows the lost token {lost}");
    assert!(next < Index(2_000_000_000), "the indexes were skipped twice");
    assert_eq!(hosts.read(host, G1).await, [1, 3]);
}

#[tokio::test]
async fn tokens_after_a_recovery_exceed_the_lost_ones() {
    let (mut hosts, lost) = lose_the_voter(|builder| builder).await;
    recover(&hosts, &[B, C]).await.unwrap();
    assert_continues_after(&hosts, B, lost).await;
    hosts.crash(C).await;
    hosts.restart(C).await;
    assert_continues_after(&hosts, C, lost).await;
}

/// Whether the source has skipped the indexes. `None` until it has done that, or has noticed that its disk has failed.
fn has_skipped(hosts: &Hosts, lost: Index) -> Option<bool> {
    let source = hosts.on(C);
    let has_skipped = source
        .get(G1)
        .is_some_and(|replica| replica.status().last_log.index > lost);
    (has_skipped || source.failure(G1).is_some() || source.host_status().stopping).then_some(has_skipped)
}

async fn restart_source(hosts: &mut Hosts) {
    hosts.crash(C).await;
    hosts.faults(C).clear();
    hosts.restart(C).await;
}

/// Repeats the call, as an operator does who cannot tell whether it has taken effect.
async fn keep_recovering(hosts: &Hosts) {
    loop {
        let _ = hosts.on(B).recover(G1, ReplicaSet::new([C])).await;
        breathe().await;
    }
}

#[tokio::test]
async fn the_source_may_crash_while_the_recovery_is_decided() {
    for syncs in 0..3 {
        let (mut hosts, lost) = lose_the_voter(|builder| builder).await;
        hosts.faults(C).state().syncs_left = Some(syncs);
        tokio::select! {
            () = keep_recovering(&hosts) => {}
            _ = found(|| has_skipped(&hosts, lost)) => {}
        }
        restart_source(&mut hosts).await;
        tokio::select! {
            () = keep_recovering(&hosts) => {}
            () = assert_continues_after(&hosts, C, lost) => {}
        }
    }
}

#[tokio::test]
async fn the_source_may_crash_after_any_sync_of_the_skip() {
    for syncs in 0..30 {
        let (mut hosts, lost) = lose_the_voter(|builder| builder).await;
        // The source is held when it reopens its state, which follows the write of the fence.
        hosts.faults(C).set(G1, Fault::BlocksInOpen);
        tokio::select! {
            () = keep_recovering(&hosts) => {}
            () = until(|| hosts.faults(C).state().blocked.contains(&G1)) => {}
        }
        hosts.faults(C).state().syncs_left = Some(syncs);
        hosts.faults(C).clear_machines();
        let is_complete = found(|| has_skipped(&hosts, lost)).await;
        restart_source(&mut hosts).await;
        assert_continues_after(&hosts, C, lost).await;
        if is_complete {
            return assert!(syncs >= 3, "the state, its name and the log need a sync each");
        }
    }
    panic!("the recovery does not end");
}

#[tokio::test]
async fn a_source_without_space_serves_nothing_until_it_can_save_its_state() {
    let (mut hosts, lost) = lose_the_voter(|builder| builder).await;
    hosts.faults(C).set_disk(DiskFault::FullForStates);
    let Err(GroupError::Unfinished(_, why)) = recover(&hosts, &[C]).await else {
        panic!("the recovery cannot finish");
    };
    assert!(
        matches!(
            *why,
            GroupError::Stuck {
                host: C,
                state: ReplicaState::OutOfSpace,
                ..
            }
        ),
        "{why}"
    );
    hosts.crash(C).await;
    hosts.restart(C).await;
    assert!(hosts.on(C).get(G1).is_none());
    let wanted = Some(GroupRemedy::FreeSpace(vec![C]));
    eventually(|| async {
        done(|| hosts.on(B).diagnose(G1, &[A]))
            .await
            .unwrap()
            .map(|it| it.remedy)
            == wanted
    })
    .await;
    hosts.faults(C).clear();
    assert_continues_after(&hosts, C, lost).await;
}

#[tokio::test]
async fn a_disputed_source_keeps_its_log() {
    let (mut hosts, lost) = lose_the_voter(|builder| builder).await;
    hosts.crash(C).await;
    // The change that has added the learner took the ID 2.
    let disk = &hosts.sites[&C].disk;
    disk.open("group-1.3-quorate-disputed", true)
        .unwrap()
        .sync()
        .unwrap();
    disk.sync_dir().unwrap();
    hosts.restart(C).await;
    recover(&hosts, &[C]).await.unwrap();
    assert_continues_after(&hosts, C, lost).await;
    let kept = hosts.sites[&C]
        .disk
        .open("group-1.3-log.outvoted-1", false)
        .unwrap();
    let mut bytes = vec![0; kept.len().unwrap() as usize];
    kept.read_at(0, &mut bytes).unwrap();
    let (mut rest, mut commands) = (&bytes[..], Vec::new());
    while let Some((length, tail)) = rest.split_first_chunk() {
        let body;
        (body, rest) = tail.split_at(u32::from_le_bytes(*length) as usize);
        let entry = quorate_node::entry::Entry::decode(&body.to_vec().into()).unwrap();
        if let quorate_node::entry::Content::Command { command, .. } = entry.content {
            commands.push(command);
        }
    }
    assert!(commands.contains(&insert(1)));
}

#[tokio::test]
async fn a_cluster_that_may_return_to_an_earlier_release_skips_nothing() {
    let (hosts, _) = lose_the_voter(|builder| builder.configure(|config| config.features = 7)).await;
    let last = recover(&hosts, &[B, C]).await.unwrap().last_log.index;
    assert!(token(&hosts, B, 3).await.0 < last.0 + 1000);
}

/// With `IS_LOSSY`, the saved state loads as another one.
#[derive(Default, serde::Serialize)]
struct Total<const IS_LOSSY: bool>(u64);

impl<'de, const IS_LOSSY: bool> serde::Deserialize<'de> for Total<IS_LOSSY> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        u64::deserialize(deserializer).map(|total| Total(if IS_LOSSY { 0 } else { total }))
    }
}

impl<const IS_LOSSY: bool> TypedState for Total<IS_LOSSY> {
    type Command = u64;
    type Reply = ();

    fn apply(&mut self, _: LogId, total: u64) {
        self.0 = total;
    }
}

async fn start_typed<const IS_LOSSY: bool>(
    builder: Builder,
) -> (Groups<typed::Machine<Total<IS_LOSSY>>>, Running) {
    within(builder.start_groups(|_, disk| typed::open(disk)))
        .await
        .unwrap()
}

#[tokio::test]
async fn an_unsavable_state_fails_the_source_until_the_program_is_fixed() {
    let (mut hosts, disk) = (Hosts::prepare(&[A, B]), MemDisk::default());
    let mut builder = |host, disk: &MemDisk| {
        let builder = timed(hosts.founder(host, "unused")).disk(Arc::new(disk.clone()));
        builder.transport(hosts.network.transport(host))
    };
    let (first, second) = (builder(A, &disk), builder(B, &MemDisk::default()));
    let ((source, running), (other, _other_running)) =
        tokio::join!(start_typed::<true>(first), start_typed::<false>(second));
    done(|| source.create(G1, [A, B])).await.unwrap();
    let replica = within(source.wait_for(G1)).await.unwrap();
    repeat(|| replica.execute(7), |_| true).await.unwrap();
    within(within(other.wait_for(G1)).await.unwrap().shutdown()).await;
    let result = repeat(|| source.recover(G1, ReplicaSet::new([A])), is_early).await;
    assert!(matches!(result, Err(GroupError::Unfinished(..))), "{result:?}");
    let failure = source.failure(G1).unwrap().to_string();
    assert!(failure.contains("save the state"), "{failure}");
    within(source.shutdown()).await;
    within(running).await.unwrap();

    let (source, _running) = start_typed::<false>(builder(A, &disk)).await;
    let replica = within(source.wait_for(G1)).await.unwrap();
    assert_eq!(
        repeat(|| replica.read(|total| total.0), |_| true).await.unwrap(),
        7
    );
    assert!(replica.status().applied > Index(1_000_000_000));
}
