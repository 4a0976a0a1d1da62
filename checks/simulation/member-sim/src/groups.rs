//! Pairs of faults and operations against five hosts with a few groups.

#[cfg(test)]
mod damage;
mod events;
mod fleet;
mod host;
mod operator;
mod remedies;
#[cfg(test)]
mod scripts;

use std::cell::Cell;
use std::time::Duration;

use tokio::time::sleep;

pub use events::{Case, Event, Target};
pub use operator::Remedy;

use crate::world::{Run, World, beside};
use events::Past;
use fleet::{AIMED, Fleet, GROUPS};
use host::DATA;
use operator::Backup;

const SETTLING: Duration = Duration::from_secs(20);

/// Runs a case. The result has the remedies that were needed.
pub fn run(case: Case, seed: u64) -> Run<Vec<Remedy>> {
    World::run(seed, async |world| {
        world.choose_segment_size(seed);
        let fleet = Fleet::new(world);
        let backups = create_groups(&fleet).await?;
        beside(scenario(&fleet, case, &backups), fleet.client()).await
    })
}

async fn create_groups(fleet: &Fleet<'_>) -> Result<Vec<Backup>, String> {
    fleet.hosts.iter().for_each(|host| host.start());
    sleep(Duration::from_secs(3)).await;
    let mut backups = Vec::new();
    for group in GROUPS {
        let (hosts, size) = (fleet.available(), fleet.world.rng().within(3..5) as usize);
        let ids = Vec::from_iter(hosts.iter().take(size).map(|host| host.id));
        let created = hosts[0].call(SETTLING, |groups| async move { groups.create(group, ids).await });
        created
            .await
            .ok_or("no response")?
            .map_err(|error| format!("cannot create a group: {error}"))?;
        if !fleet.becomes_healthy(group, SETTLING).await {
            return Err(format!("the new group {group} is not healthy"));
        }
        backups.push(fleet.back_up(group).await?);
    }
    Ok(backups)
}

async fn scenario(fleet: &Fleet<'_>, case: Case, backups: &[Backup]) -> Result<Vec<Remedy>, String> {
    let world = fleet.world;
    let copies = fleet.hosts.iter().map(|host| host.volume.copy(DATA)).collect();
    let past = Past {
        backup: backups[0].clone(),
        copies,
    };
    // This makes the copies recognizably old.
    for host in &fleet.hosts {
        host.stop().await;
        host.start();
        sleep(Duration::from_secs(1)).await;
    }
    if !fleet.becomes_healthy(AIMED, SETTLING).await {
        return Err("a group is not healthy after a rolling restart".into());
    }
    let [first, second] = case.events;
    if case.overlaps {
        let settled_at = Cell::new(Duration::MAX);
        let earlier = async {
            let result = fleet.strike(first, &past).await;
            // The hosts that it has restarted need an election.
            settled_at.set(world.journal.now() + Duration::from_secs(3));
            result
        };
        let later = async {
            world.pause(1..12_000).await;
            world.pause_during_activity().await;
            fleet.events_overlap.set(world.journal.now() < settled_at.get());
            fleet.strike(second, &past).await
        };
        let (one, other) = tokio::join!(biased; earlier, later);
        fleet.events_overlap.set(false);
        one.and(other)?;
    } else {
        fleet.strike(first, &past).await?;
        world.pause(1..8000).await;
        fleet.check().await?;
        fleet.strike(second, &past).await?;
    }
    world.pause(500..4000).await;
    fleet.check().await?;
    for host in &fleet.hosts {
        host.volume.fill(None);
        host.start();
    }
    sleep(SETTLING / 2).await;
    for host in &fleet.hosts {
        match (host.is_running(), host.is_lost.get()) {
            (true, true) => return Err(format!("host {} runs although it has lost its data", host.id.0)),
            (false, false) => return Err(format!("host {} does not start", host.id.0)),
            _ => {}
        }
    }
    let mut remedies = Vec::new();
    // An operator may try any move before asking for advice. It need not succeed, but it must end.
    if world.coin() && !fleet.becomes_healthy(AIMED, SETTLING / 2).await {
        let through = fleet.available()[0];
        let moved = fleet.relocate(through, AIMED, fleet.choose_hosts(through)).await;
        if moved.is_none() {
            return fleet
                .check()
                .await
                .and(Err("a move neither completes nor fails".into()));
        }
        remedies.push(Remedy::Move);
    }
    for (group, backup) in GROUPS.into_iter().zip(backups) {
        match fleet.repair(group, backup).await {
            Ok(used) => remedies.extend(used),
            // Lost data comes first, so that a known lack of advice cannot hide it.
            Err(problem) => return fleet.check().await.and(Err(problem)),
        }
    }
    fleet.check().await?;
    // Only lost data, or an operation that was interrupted, may leave work for the operator.
    let is_transient = |(event, _): &(Event, Target)| match event {
        Event::Wiped | Event::RolledBack | Event::CorruptState => false,
        Event::Recovery | Event::Restore => !fleet.has_failed_operation.get(),
        _ => true,
    };
    if case.events.iter().all(is_transient) && !remedies.is_empty() {
        return Err(format!("no data was lost, but the groups needed {remedies:?}"));
    }
    Ok(remedies)
}
