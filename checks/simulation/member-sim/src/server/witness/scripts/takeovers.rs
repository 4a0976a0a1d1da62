//! A healthy half takes over, and `doctor` promises that only if it would.

use super::*;
use crate::server::doctor::examine;

async fn tolerated(machine: &Machine<'_>) -> usize {
    examine(machine).await.unwrap().tolerated_failures
}

#[test]
fn a_store_that_only_reads_is_not_ready() {
    on_idle_clusters(&[2, 4], &[true, false], async |cluster, asks_doctor| {
        let (machine, half) = (&cluster.members[0], cluster.voters().len() / 2);
        assert_eq!(tolerated(machine).await, half);
        cluster.bucket().set(Condition::ReadOnly);
        if asks_doctor {
            assert_eq!(tolerated(machine).await, half - 1);
        } else {
            sleep(CHECK).await;
            assert!(cluster.members.iter().all(|it| !status(it).is_ready));
        }
        cluster.calm();
        cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
        assert!(cluster.check_claim(machine, machine).await?);
        Ok(())
    });
}

#[test]
fn the_witness_does_not_count_until_a_cover_has_ended() {
    on_idle_clusters(&[2, 4], &[()], async |cluster, ()| {
        let [leading, other] = halves(cluster);
        other.iter().for_each(|machine| machine.kill());
        outage(cluster, &leading[0]).await;
        other.iter().for_each(|machine| machine.start());
        outage(cluster, &other[0]).await;
        let failures = tolerated(&leading[0]).await;
        assert!(status(&leading[0]).copies.is_some());
        assert!(failures < leading.len());
        Ok(())
    });
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Load {
    Idle,
    /// A write is under way when the link is cut.
    Busy,
}

/// Hangs the disks of these members of the leader's half, and cuts that half off.
async fn hang_and_cut(cluster: &Cluster<'_>, hung: std::ops::Range<usize>, load: Load) -> Script {
    let [leading, other] = halves(cluster);
    leading[hung.clone()]
        .iter()
        .for_each(|machine| machine.hang(true));
    if load == Load::Busy {
        let _ = tokio::time::timeout(ELECTION / 10, cluster.write(&leading[0])).await;
    }
    cluster.partition(&leading);
    // A leader can test only its own disk. It finds a follower's fault with the next write.
    if load == Load::Idle && hung.start > 0 {
        sleep(2 * ELECTION).await;
        assert!(cluster.write(&leading[0]).await.is_err());
    }
    outage(cluster, &other[0]).await;
    leading.iter().for_each(|machine| machine.hang(false));
    cluster.check().await?;
    cluster.calm();
    cluster.wait_until_healthy(&cluster.members, SETTLING).await
}

#[test]
fn a_leader_whose_disk_hangs_does_not_lock_the_other_half_out() {
    on_idle_clusters(&[2, 4], &[Load::Idle, Load::Busy], async |cluster, load| {
        hang_and_cut(cluster, 0..1, load).await
    });
}

#[test]
fn a_leader_whose_only_follower_hangs_does_not_lock_the_other_half_out() {
    on_idle_clusters(&[4], &[Load::Idle, Load::Busy], async |cluster, load| {
        hang_and_cut(cluster, 1..2, load).await
    });
}

#[test]
fn a_record_that_only_seemed_missing_votes_again() {
    on_idle_clusters(&[2, 4], &[0, 1], async |cluster, lost| {
        let halves = halves(cluster);
        cluster.bucket().set(Condition::Hidden);
        sleep(CHECK).await;
        halves[lost].iter().for_each(|machine| machine.kill());
        sleep(ELECTION).await;
        cluster.calm();
        outage(cluster, &halves[1 - lost][0]).await;
        Ok(())
    });
}

#[test]
fn either_half_serves_after_a_clean_shutdown_without_writes() {
    on_idle_clusters(
        &[2, 4],
        &[(0, 0), (0, 1), (1, 0), (1, 1)],
        async |cluster, (stops_first, returns)| {
            let halves = halves(cluster);
            for machine in halves[stops_first].iter().chain(&halves[1 - stops_first]) {
                machine.stop().await;
                sleep(ELECTION).await;
            }
            assert!(halves[0].len() > 1 || !cluster.world.journal.mentions("lost contact with a majority"));
            cluster.start(&halves[returns]).await;
            outage(cluster, &halves[returns][0]).await;
            Ok(())
        },
    );
}

#[test]
fn a_clean_shutdown_does_not_hand_over_to_a_half_that_lacks_a_write() {
    on_idle_clusters(&[2, 4], &[0, 1], async |cluster, stops_first| {
        let halves = halves(cluster);
        for half in [stops_first, 1 - stops_first] {
            outage(cluster, &halves[half][0]).await;
            for machine in &halves[half] {
                machine.stop().await;
            }
        }
        cluster.start(&halves[stops_first]).await;
        assert_serves_nothing(cluster, &halves[stops_first]).await;
        Ok(())
    });
}

#[test]
fn a_half_that_has_caught_up_takes_over_even_after_many_restarts() {
    on_idle_clusters(&[2, 4], &[()], async |cluster, ()| {
        let [leading, other] = halves(cluster);
        for _ in 0..5 {
            cluster.wait_until_healthy(&cluster.members, SETTLING).await?;
            other.iter().for_each(|machine| machine.kill());
            outage(cluster, &leading[0]).await;
            other.iter().for_each(|machine| machine.start());
        }
        for _ in 0..8 {
            outage(cluster, &other[0]).await;
            sleep(ELECTION).await;
        }
        leading.iter().for_each(|machine| machine.kill());
        outage(cluster, &other[0]).await;
        Ok(())
    });
}

#[test]
fn doctor_reports_an_alarm_that_is_raised_while_it_checks_a_slow_store() {
    use quorate_kv::{AlarmAction, AlarmKind};
    let run = World::run(1, async |world| {
        let flags = Flags {
            voters: 2,
            witness: Some(Access(world.bucket())),
            ..Flags::default()
        };
        let cluster = Cluster::new(world, machines(world, HOME, 2, &flags));
        cluster.bootstrap(&cluster.members).await?;
        cluster.bucket().set(Condition::Steady(300));
        let machine = &cluster.members[0];
        let tolerated = async || {
            crate::server::doctor::examine(machine)
                .await
                .unwrap()
                .tolerated_failures
        };
        assert_eq!(tolerated().await, 1);
        let raise = machine.call(SETTLING, |replica| async move {
            sleep(ELECTION / 4).await;
            let (caller, id, kind) = (
                Caller::default(),
                replica.common().id().0,
                Some(AlarmKind::Corrupt),
            );
            replica
                .cluster()
                .alarm(&caller, AlarmAction::Activate, id, kind)
                .await
                .is_ok()
        });
        assert_eq!(tokio::join!(tolerated(), raise), (0, Some(true)));
        Ok(())
    });
    run.expect_success("the script");
}
