//! A snapshot replaces the state of the first host, after its hash has differed from another's.

use std::path::Path;
use std::time::Duration;

use quorate_base::disk::OUTVOTED;
use tokio::time::sleep;

use super::create_group;
use crate::groups::SETTLING;
use crate::groups::fleet::{AIMED, Fleet};
use crate::groups::host::{DATA, Host};
use crate::world::{Countdown, Tree, World, lock};

const SURPLUS: u32 = u32::MAX;
/// Long enough for an election, or for idle replicas to compare their hashes.
pub(super) const PAUSE: Duration = Duration::from_secs(3);

pub(super) async fn write(fleet: &Fleet<'_>, count: usize) {
    for _ in 0..count {
        while !fleet.write(&fleet.hosts[2], AIMED).await {
            sleep(Duration::from_millis(100)).await;
        }
    }
}

/// One of three running replicas diverges. Two more are down, so it is not outvoted. Then the second host is lost.
async fn diverge(fleet: &Fleet<'_>, host: &Host<'_>) {
    for host in &fleet.hosts {
        *lock(&host.surplus) = Some(Vec::new());
    }
    create_group(fleet, 5).await;
    fleet.hosts[3..].iter().for_each(Host::kill);
    sleep(PAUSE / 3).await;
    *lock(&host.surplus) = Some(vec![SURPLUS]);
    write(fleet, 1).await;
    sleep(PAUSE).await;
    fleet.hosts[1].kill();
}

/// Cuts the first host off until it needs a snapshot.
pub(super) async fn leave_behind(fleet: &Fleet<'_>) {
    let others = &fleet.hosts[2..];
    fleet.hosts[0].isolate(true);
    // A leader keeps entries for a follower that it has heard from.
    others.iter().for_each(Host::kill);
    others.iter().for_each(Host::start);
    write(fleet, 10).await;
    for host in others {
        let saved = host.call(SETTLING, async |groups| {
            groups.get(AIMED)?.checkpoint().await.ok()
        });
        saved.await.unwrap().unwrap();
    }
    sleep(PAUSE / 3).await;
    // They forget the hashes that would outvote the first host.
    others.iter().for_each(Host::kill);
    others.iter().for_each(Host::start);
    write(fleet, 1).await;
    fleet.hosts[0].isolate(false);
}

/// Waits until the first host has caught up by a snapshot. Says for each state that it keeps whether that has diverged.
async fn kept(fleet: &Fleet<'_>) -> Vec<bool> {
    let host = &fleet.hosts[0];
    sleep(PAUSE * 2).await;
    assert!(!fleet.state(host, AIMED, true).await.unwrap().contains(&SURPLUS));
    // Hashes that were sent while a link was down are compared only after the next entry.
    write(fleet, 1).await;
    sleep(PAUSE).await;
    let mut names = host.volume.list(DATA);
    names.retain(|name| name.starts_with("group-"));
    let (kept, rest): (Vec<_>, Vec<_>) = names.into_iter().partition(|name| name.contains(OUTVOTED));
    assert!(rest.iter().any(|name| name.ends_with("-checkpoint")), "{rest:?}");
    assert!(!rest.iter().any(|name| name.ends_with("-disputed")), "{rest:?}");
    let has_diverged = |name| match host.volume.copy(Path::new(DATA).join(name)) {
        Some(Tree::File(file)) => file.get(0, file.len()).ends_with(&SURPLUS.to_le_bytes()),
        _ => false,
    };
    kept.into_iter().map(has_diverged).collect()
}

#[test]
fn a_disputed_state_survives_a_power_failure_at_any_step_of_its_replacement() {
    for operations in 0.. {
        let mut is_complete = false;
        let run = World::run(0, async |world| {
            let fleet = Fleet::new(world);
            let host = &fleet.hosts[0];
            diverge(&fleet, host).await;
            leave_behind(&fleet).await;
            host.volume.arm(Countdown {
                operations,
                only_names: true,
            });
            sleep(PAUSE * 2).await;
            let state = fleet.state(host, AIMED, false).await;
            is_complete = state.is_some();
            assert!(
                state.is_none_or(|state| !state.contains(&SURPLUS)),
                "no snapshot has come"
            );
            host.lose_power();
            host.start();
            let kept = kept(&fleet).await;
            assert!(
                kept.contains(&true) && !kept.contains(&false),
                "operation {operations}: {kept:?}"
            );
            Ok(())
        });
        run.expect_success(0);
        if is_complete {
            assert!(operations > 4, "only {operations} operations");
            break;
        }
    }
}

#[test]
fn a_state_that_a_majority_shares_is_not_kept() {
    let run = World::run(0, async |world| {
        let fleet = Fleet::new(world);
        diverge(&fleet, &fleet.hosts[1]).await;
        fleet.hosts[3..].iter().for_each(Host::start);
        write(&fleet, 1).await;
        sleep(PAUSE).await;
        leave_behind(&fleet).await;
        assert!(kept(&fleet).await.is_empty());
        fleet.check().await
    });
    run.expect_success(0);
}
