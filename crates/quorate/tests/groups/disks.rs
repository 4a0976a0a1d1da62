//! The shared log: its cleaning, and disks that fail, stall or fill up.

use super::support::*;

const MEGABYTE: usize = 1 << 20;
const LOG_BUDGET: u64 = 64 << 20;

fn log_segments(hosts: &Hosts) -> Vec<String> {
    let mut names = hosts.sites[&A].disk.list().unwrap();
    names.retain(|name| name.starts_with("wal-"));
    names
}

#[tokio::test]
async fn the_log_is_cleaned_under_quiet_and_failed_groups() {
    let (busy, quiet, large, failed) = (G1, G2, G3, GroupId(4));
    let mut hosts = Hosts::start_with(&[A], |builder| builder.log_budget(LOG_BUDGET)).await;
    hosts.create(4, &[A]).await;
    hosts.write(A, quiet, 1).await;
    for group in [large, failed] {
        commit(&hosts.replica(A, group).await, insert_padded(1, MEGABYTE)).await;
    }
    hosts.faults(A).set(failed, Fault::Panics);
    within(hosts.replica(A, failed).await.propose(insert(2)))
        .await
        .unwrap_err();

    let first = log_segments(&hosts).into_iter().min().unwrap();
    let replica = hosts.replica(A, busy).await;
    let written = Vec::from_iter(1..=100);
    for number in &written {
        commit(&replica, insert_padded(*number, MEGABYTE)).await;
    }
    until(|| {
        let segments = log_segments(&hosts);
        // There is a spare segment besides the budget.
        !segments.contains(&first) && segments.len() as u64 <= LOG_BUDGET / (16 << 20) + 1
    })
    .await;
    assert!(
        hosts.files(A, quiet).is_empty(),
        "a small remainder needs no checkpoint"
    );

    hosts.faults(A).clear();
    hosts.crash(A).await;
    hosts.restart(A).await;
    assert_eq!(hosts.read(A, busy).await, written);
    assert_eq!(
        (hosts.read(A, quiet).await, hosts.read(A, large).await),
        (vec![1], vec![1])
    );
    assert_eq!(hosts.read(A, failed).await, [1, 2]);
    done(|| hosts.on(A).catch_up()).await.unwrap();
    assert_eq!(hosts.on(A).ids(), Vec::from_iter(groups(4)));
}

#[tokio::test]
async fn a_failed_write_stops_the_host_and_acknowledges_nothing() {
    let mut hosts = Hosts::start(&[A]).await;
    hosts.create(2, &[A]).await;
    hosts.write(A, G1, 1).await;
    let (host, mut events) = (hosts.on(A).clone(), hosts.on(A).events());
    let (writing, idle) = (hosts.replica(A, G1).await, hosts.replica(A, G2).await);
    hosts.faults(A).set_disk(DiskFault::Broken);
    let lost = within(writing.propose(insert(2))).await;
    assert_eq!(lost.unwrap_err().reason(), Reason::Stopped);
    let end = hosts.end(A).await;
    assert!(
        matches!(&end, Err(Fatal::Log(why)) if why.contains("injected")),
        "{end:?}"
    );
    assert_eq!(
        idle.propose(insert(1)).await,
        Err(ProposeError::NotDone(Reason::Stopped))
    );
    assert_eq!((host.local(), host.stats()), (vec![], GroupStats::default()));
    within(async { while events.recv().await.is_some() {} }).await;

    hosts.faults(A).clear();
    hosts.restart(A).await;
    assert_eq!(hosts.read(A, G1).await, [1]);
}

#[tokio::test]
async fn a_host_with_a_stalled_disk_loses_its_leaderships_until_it_recovers() {
    let hosts = Hosts::start(&THREE).await;
    hosts.create(6, &THREE).await;
    hosts.rest(&[2, 2, 2]).await;
    hosts.faults(A).set_disk(DiskFault::Stalled);
    // Only this group runs into the stall. The others sleep.
    hosts.write(B, G1, 1).await;
    for group in groups(6) {
        hosts.leader(group, &[B, C]).await;
    }
    for group in groups(6) {
        hosts.write(C, group, 1).await;
    }
    hosts.faults(A).clear();
    hosts.rest(&[2, 2, 2]).await;
    for group in groups(6) {
        assert_eq!(hosts.read(A, group).await, [1]);
    }
}

#[tokio::test]
async fn a_full_disk_refuses_the_proposals_of_all_groups_until_there_is_space() {
    let mut hosts = Hosts::start(&[A]).await;
    hosts.create(2, &[A]).await;
    hosts.write(A, G2, 1).await;
    let (busy, idle) = (hosts.replica(A, G1).await, hosts.replica(A, G2).await);
    hosts.faults(A).set_disk(DiskFault::Full);
    let mut written = Vec::new();
    for number in 0.. {
        assert!(number < 200, "the disk does not fill up");
        match within(busy.propose(insert_padded(number, MEGABYTE))).await {
            Ok(()) => written.push(number),
            Err(ProposeError::NotDone(Reason::NoSpace)) => break,
            Err(error) => panic!("{error}"),
        }
    }
    assert!(!written.is_empty());
    assert_eq!(
        within(idle.propose(insert(2))).await,
        Err(ProposeError::NotDone(Reason::NoSpace))
    );
    assert_eq!(numbers(&idle).await, [1]);

    hosts.faults(A).clear();
    within(idle.wait_for(|now| now.space == Space::Ok)).await;
    hosts.write(A, G2, 3).await;
    hosts.crash(A).await;
    hosts.restart(A).await;
    assert_eq!(
        (hosts.read(A, G1).await, hosts.read(A, G2).await),
        (written, vec![1, 3])
    );
}
