//! Leaderships spread evenly over the hosts, and leave a host that is drained.

use super::support::*;

#[tokio::test]
async fn leaders_are_even_and_return_to_a_host_that_was_down() {
    let mut hosts = Hosts::start(&THREE).await;
    hosts.create(12, &THREE).await;
    hosts.rest(&[4, 4, 4]).await;
    hosts.crash(B).await;
    hosts.rest(&[6, 6]).await;
    for group in groups(12) {
        hosts.write(A, group, 1).await;
    }
    hosts.restart(B).await;
    hosts.rest(&[4, 4, 4]).await;
}

#[tokio::test]
async fn a_drained_host_leads_nothing_until_it_is_undrained() {
    let mut hosts = Hosts::start(&THREE).await;
    hosts.create(6, &THREE).await;
    hosts.rest(&[2, 2, 2]).await;
    done(|| hosts.on(B).drain(A)).await.unwrap();
    hosts.rest(&[0, 3, 3]).await;
    hosts.write(A, G1, 1).await;

    hosts.stop(A).await;
    hosts.restart(A).await;
    // By now the others would have given its leaderships back.
    tokio::time::sleep(ELECTION * 3).await;
    hosts.rest(&[0, 3, 3]).await;
    done(|| hosts.on(C).undrain(A)).await.unwrap();
    hosts.rest(&[2, 2, 2]).await;
    done(|| hosts.on(C).drain(C)).await.unwrap();
    hosts.rest(&[3, 3, 0]).await;
}

#[tokio::test]
async fn draining_reports_the_groups_that_no_other_host_can_lead() {
    let hosts = Hosts::start_with(&[A, B], impatient).await;
    hosts.create(2, &[A]).await;
    hosts.rest(&[2, 0]).await;
    let drained = done(|| hosts.on(A).drain(A)).await;
    assert!(matches!(drained, Err(GroupError::StillLeading(2))), "{drained:?}");
    // Another host knows the count from the beats, as long as those arrive in time.
    let fails = || async { done(|| hosts.on(B).drain(A)).await.err().ok_or(()) };
    let error = repeat(fails, |()| true).await.unwrap();
    assert!(matches!(error, GroupError::StillLeading(2)), "{error}");
    hosts.write(A, G1, 1).await;
}

#[tokio::test]
async fn a_preferred_replica_that_avoids_leading_is_not_handed_its_leadership_back() {
    let hosts = Hosts::start(&THREE).await;
    hosts.create(1, &THREE).await;
    hosts.rest(&[1, 0, 0]).await;
    // Only a host that has been up for two election timeouts gets leaderships back.
    tokio::time::sleep(ELECTION * 3).await;
    hosts.replica(A, G1).await.avoid_leading(true);
    eventually(|| async {
        tokio::time::sleep(ELECTION).await;
        let has_left = hosts.on(A).stats().leaders == 0;
        tokio::time::sleep(ELECTION).await;
        has_left && hosts.on(A).stats().leaders == 0
    })
    .await;
    hosts.write(A, G1, 1).await;
}
