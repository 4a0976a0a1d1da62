//! Idle groups cost nothing, and still notice the loss of their leader's host.

use std::time::Instant;

use super::support::*;

/// Three hosts with six groups, which have one number each and sleep.
async fn sleeping() -> Hosts {
    let hosts = Hosts::start(&THREE).await;
    hosts.create(6, &THREE).await;
    for group in groups(6) {
        hosts.write(A, group, group.0).await;
    }
    hosts.rest(&[2, 2, 2]).await;
    hosts
}

/// Checks that B and C lead all groups before any request is made.
async fn assert_taken_over(hosts: &Hosts) {
    for group in groups(6) {
        hosts.leader(group, &[B, C]).await;
    }
    until(|| [B, C].map(|host| hosts.on(host).stats().asleep) == [6, 6]).await;
    for group in groups(6) {
        hosts.write(B, group, 10).await;
        assert_eq!(hosts.read(C, group).await, [group.0, 10]);
    }
}

/// Waits until a replica has a number, without making it ask the others.
async fn arrives(replica: &Replica, number: u64) {
    eventually(|| async { replica.local(move |shard| shard.numbers.contains(&number)).await == Ok(true) })
        .await;
}

#[tokio::test]
async fn idle_groups_send_and_write_nothing_and_wake_on_request() {
    /// A host sends each peer a beat, and a heartbeat or an answer for the catalog.
    const BYTES_PER_INTERVAL: u64 = 2 * 160;
    let hosts = Hosts::start(&THREE).await;
    hosts.create(60, &THREE).await;
    let metrics = hosts.on(A).metrics();
    let sent = || -> u64 { metrics.peers().values().map(|peer| peer.sent_bytes.get()).sum() };
    // On a busy machine a late beat may wake the groups.
    let is_quiet = || async {
        hosts.rest(&[20, 20, 20]).await;
        let (began, before, writes) = (Instant::now(), sent(), metrics.log_writes.get());
        tokio::time::sleep(ELECTION * 2).await;
        let (bytes, intervals) = (
            sent() - before,
            began.elapsed().div_duration_f64(HEARTBEAT) as u64,
        );
        let is_quiet = (1..=intervals * BYTES_PER_INTERVAL).contains(&bytes);
        is_quiet && writes == metrics.log_writes.get()
    };
    eventually(is_quiet).await;

    for (group, host) in groups(6).zip([A, A, A, B, B, B]) {
        assert_eq!(hosts.read(host, GroupId(group.0 + 6)).await, [0; 0]);
        hosts.write(host, group, 1).await;
        arrives(&hosts.replica(C, group).await, 1).await;
    }
    hosts.rest(&[20, 20, 20]).await;
}

#[tokio::test]
async fn sleepers_elect_after_a_host_stops() {
    let mut hosts = sleeping().await;
    hosts.stop(A).await;
    assert_taken_over(&hosts).await;
}

#[tokio::test]
async fn sleepers_elect_after_a_host_crashes_or_restarts_at_once() {
    let mut hosts = sleeping().await;
    hosts.crash(B).await;
    hosts.restart(B).await;
    hosts.rest(&[2, 2, 2]).await;
    hosts.crash(A).await;
    assert_taken_over(&hosts).await;
}

#[tokio::test]
async fn sleepers_elect_after_a_host_falls_silent() {
    let hosts = sleeping().await;
    hosts.network.silence(A);
    assert_taken_over(&hosts).await;
    until(|| hosts.on(A).stats().leaderless == 6).await;
    hosts.network.reconnect(A);
    hosts.rest(&[2, 2, 2]).await;
    for group in groups(6) {
        arrives(&hosts.replica(A, group).await, 10).await;
    }
}
