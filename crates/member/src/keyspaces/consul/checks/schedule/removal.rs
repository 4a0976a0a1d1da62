//! What the schedule does about instances that it has removed as unreachable: how often it probes them, when it
//! deletes them, and what it reports.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_kv::consul::catalog::Record;
use tokio::time::Instant;

use super::{Schedule, Stored};

/// A removed instance is deleted after this many minutes.
const KEEP_MINUTES: u32 = 24 * 60;
/// The longest time between two probes of a removed instance, unless its interval is longer.
const MAX_PAUSE: Duration = Duration::from_secs(300);
/// A new instance may listen this long before it registers. A response may have been its own.
const REGISTRATION_DELAY: Duration = Duration::from_secs(60);
/// The period in which removals count as recent.
const RECENT: Duration = Duration::from_secs(15 * 60);
/// An event names this many instances.
const MAX_NAMED: usize = 3;

/// What the schedule knows about the instance of a check.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Instance {
    pub removed_at: Option<u32>,
    /// A hash of its address and port, if it has a port.
    pub endpoint: Option<u64>,
    /// The revision of its first registration.
    pub created: i64,
    pub bytes: usize,
}

/// What the leader does to an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Change {
    /// It is deleted, since it has reported a failure or sent no heartbeat.
    Deregistered,
    /// It is hidden, since it cannot be reached.
    Removed,
    Returned,
    /// It was removed, and is deleted because of the limits on time and memory.
    Abandoned,
    /// It was removed, and is deleted because a newer instance has its address.
    Replaced,
}

/// What has happened since the last report.
#[derive(Debug, Default)]
pub(crate) struct News {
    /// For each change, the number of instances and the rows of the first ones.
    pub changes: BTreeMap<Change, (usize, Vec<Bytes>)>,
    /// The kinds of checks that have all begun to fail.
    pub outages: Vec<&'static str>,
}

#[derive(Debug, Default)]
pub(crate) struct Removal {
    /// The minutes since the Unix epoch. `None` while some members could not hide an instance, so that it is deleted.
    pub minute: Option<u32>,
    /// The memory for the checks of removed instances.
    pub max_bytes: usize,
    pub news: News,
    /// The number of removed instances at the last sweep.
    pub count: usize,
    /// When instances have recently been removed or deregistered, less one for each that has returned.
    pub recent: VecDeque<Instant>,
}

impl Instance {
    pub fn of(record: &Record) -> Option<Instance> {
        let service = record.service.as_ref()?;
        // An agent call has named the node after the address, unless that is the same on every host.
        let is_local = service.address == "localhost"
            || service.address.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let address = if service.address.is_empty() || is_local || !record.origin.is_empty() {
            &record.node
        } else {
            &service.address
        };
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        Some(Instance {
            removed_at: record.removed_at(),
            endpoint: (service.port != 0).then(|| hasher.hash_one((address, service.port))),
            created: record.create_index,
            bytes: record.monitored_bytes(),
        })
    }
}

impl Removal {
    fn age_in_minutes(&self, removed_at: u32) -> u32 {
        self.minute.unwrap_or(0).saturating_sub(removed_at)
    }

    /// The time until the next probe: a second for each minute of silence.
    pub fn pause(&self, removed_at: u32) -> Duration {
        Duration::from_secs(self.age_in_minutes(removed_at).into()).min(MAX_PAUSE)
    }
}

impl Schedule {
    /// Notes the effect of a report, before the new checks of a record replace the known ones.
    pub(super) fn note_change(&mut self, row: &Bytes, new: &[(String, Stored)], now: Instant) {
        let known = self.checks.range(Arc::new((row.clone(), String::new()))..);
        let known = known.take_while(|(key, _)| key.0 == row).map(|(_, check)| check);
        let was_removed = known
            .clone()
            .next()
            .map(|check| check.stored.removed_at().is_some());
        let change = match (
            was_removed,
            new.first().map(|(_, stored)| stored.removed_at().is_some()),
        ) {
            (Some(false), Some(true)) => Some(Change::Removed),
            (Some(true), Some(false)) => Some(Change::Returned),
            (_, None) => known
                .filter_map(|check| check.end)
                .find(|end| *end != Change::Removed),
            _ => None,
        };
        let Some(change) = change else { return };
        let (count, rows) = self.removal.news.changes.entry(change).or_default();
        *count += 1;
        rows.extend((rows.len() < MAX_NAMED).then(|| row.clone()));
        match change {
            Change::Removed | Change::Deregistered => self.removal.recent.push_back(now),
            Change::Returned => drop(self.removal.recent.pop_back()),
            Change::Abandoned | Change::Replaced => {}
        }
    }

    /// Chooses the removed instances to delete.
    pub(super) fn sweep_removed(&mut self, now: Instant) {
        let removal = &mut self.removal;
        while removal.recent.pop_front_if(|time| now - *time > RECENT).is_some() {}

        // For each address of such an instance, the latest registration of a listed one.
        let mut registered = BTreeMap::new();
        for check in self.checks.values_mut() {
            check
                .returned
                .take_if(|(time, _)| now - *time > REGISTRATION_DELAY);
            if check.stored.has_removed || check.returned.is_some() {
                registered.extend(check.stored.instance.and_then(|it| Some((it.endpoint?, 0))));
            }
        }
        let listed = self.checks.values().filter_map(|check| check.stored.instance);
        for instance in listed.filter(|it| it.removed_at.is_none()) {
            if let Some(latest) = instance.endpoint.and_then(|it| registered.get_mut(&it)) {
                *latest = instance.created.max(*latest);
            }
        }

        let mut kept = Vec::new();
        for (key, check) in &mut self.checks {
            let Some(instance) = check.stored.instance else {
                continue;
            };
            let silent_since = check.returned.map(|(_, epoch)| epoch);
            let Some(silent_since) = silent_since.or(check.stored.has_removed.then_some(check.stored.epoch))
            else {
                continue;
            };
            if instance.endpoint.and_then(|it| registered.get(&it)) > Some(&silent_since) {
                check.end = Some(Change::Replaced);
            } else if let Some(removed_at) = instance.removed_at {
                kept.push((removed_at, &key.0, instance.bytes, check));
            }
        }
        kept.dedup_by_key(|(_, row, ..)| *row);
        kept.sort_by_key(|(removed_at, ..)| std::cmp::Reverse(*removed_at));
        removal.count = kept.len();
        let mut total = 0;
        for (removed_at, _, bytes, check) in kept {
            total += bytes;
            // A new leader tries once more, which also limits the harm of a wrong clock.
            let is_old = removal.age_in_minutes(removed_at) > KEEP_MINUTES && check.streak < 0;
            if !check.has_responded && (is_old || total > removal.max_bytes && removal.minute.is_some()) {
                check.end = Some(Change::Abandoned);
            }
        }
    }
}
