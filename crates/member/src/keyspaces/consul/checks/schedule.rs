//! [`Schedule`]: when each check is due, and what the leader must write about it. It reads no clock.
//!
//! A new leader takes every stored status as it is and starts all timers again, so an election can only delay a change.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_kv::consul::catalog::{Definition, Probe, Record, Status, Update};
use tokio::time::Instant;

use super::{Verdict, external_deregister_ms};
use removal::{Instance, Removal};

mod removal;
#[cfg(test)]
mod tests;

pub(super) use removal::{Change, News};

/// How often all checks are examined for deregistration and for lost writes.
const SWEEP: Duration = Duration::from_secs(1);
/// A probe that takes longer moves its check to the slow lane.
const SLOW: Duration = Duration::from_secs(1);
/// After this time without a poll, the process must have been paused. Heartbeats then get as long to arrive.
const STALL: Duration = Duration::from_secs(2);
/// First probes are spread over their interval, but over no more than this.
const MAX_SPREAD: Duration = Duration::from_secs(10);
/// If there are this many probes or TTLs and all fail, the cluster may be cut off from the services.
const MIN_OUTAGE: usize = 10;
/// A member that keeps restarting extends a TTL to at most this many times its length.
const MAX_TTLS: u32 = 3;

/// The row of a record, and the ID of its check.
type Key = Arc<(Bytes, String)>;

/// Each lane has its own slots, so targets that time out do not delay those that respond.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Lane {
    Quick,
    Untried,
    Slow,
    Ttl,
    /// The checks of removed instances. They get the slots that the slow lane leaves.
    Removed,
}

/// What the store has about a monitored check.
#[derive(Debug)]
pub(super) struct Stored {
    definition: Arc<Definition>,
    status: Status,
    has_output: bool,
    /// `None` for a check of a node.
    instance: Option<Instance>,
    deregister_ms: u64,
    /// Whether it has caused the removal of its instance.
    has_removed: bool,
    epoch: i64,
}

#[derive(Debug)]
struct Tracked {
    stored: Stored,
    /// When its epoch began, or this leader's term.
    since: Instant,
    lane: Lane,
    due: Instant,
    /// When its TTL was last restarted.
    renewed: Instant,
    /// The status that this leader has determined.
    observed: Option<Status>,
    output: Option<String>,
    /// Consecutive successes, or if negative, failures.
    streak: i64,
    has_responded: bool,
    is_forbidden: bool,
    /// Set when its instance is to leave the catalog.
    end: Option<Change>,
    /// When it brought its instance back, and its epoch until then.
    returned: Option<(Instant, i64)>,
}

/// A probe to run. It holds a slot until it is [finished](Schedule::finish).
pub(super) struct Job {
    key: Key,
    definition: Arc<Definition>,
    lane: Lane,
    begun: Instant,
}

#[derive(Debug)]
pub(super) struct Schedule {
    checks: BTreeMap<Key, Tracked>,
    timers: [BTreeSet<(Instant, Key)>; 5],
    free_slots: [usize; 3],
    unwritten: BTreeSet<Key>,
    polled: Instant,
    swept: Instant,
    /// Nothing expires before this time.
    grace: Instant,
    /// Whether it has not been polled yet.
    is_new: bool,
    /// Whether no probe gets a response, and whether no heartbeat passes.
    outages: [bool; 2],
    /// The number of checks with each status, at the last sweep.
    pub counts: [usize; 3],
    pub removal: Removal,
}

impl Stored {
    /// The monitored checks of a record, with their IDs.
    pub fn of(record: Record) -> Vec<(String, Stored)> {
        let (mut monitored, instance) = (Vec::with_capacity(record.checks.len()), Instance::of(&record));
        for check in record.checks.into_iter().filter(|check| check.is_monitored()) {
            let stored = Stored {
                status: check.status(),
                has_output: !check.output.is_empty(),
                instance,
                deregister_ms: if record.origin.is_empty() {
                    external_deregister_ms(&check.definition)
                } else {
                    check.definition.deregister_ms
                },
                has_removed: check.removed_at().is_some(),
                epoch: check.epoch,
                definition: Arc::new(check.definition),
            };
            monitored.push((check.id, stored));
        }
        monitored
    }

    fn removed_at(&self) -> Option<u32> {
        self.instance?.removed_at
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(self.definition.interval_ms)
    }
}

impl Job {
    pub fn probe(&self) -> &Probe {
        self.definition
            .probe
            .as_ref()
            .expect("a check without a probe is in the lane for TTLs")
    }
}

impl Tracked {
    /// A check that fails from the start changes no status, but its first output tells why.
    fn needs_write(&self) -> bool {
        let is_news =
            |status| status != self.stored.status || status != Status::Passing && !self.stored.has_output;
        if self.stored.has_removed {
            return self.end.is_some() || self.has_responded && self.observed.is_some();
        }
        self.end.is_some() || self.observed.is_some_and(is_news)
    }

    fn observe(&mut self, verdict: Verdict) {
        self.has_responded = matches!(verdict, Verdict::Responded(..));
        self.is_forbidden = matches!(verdict, Verdict::Forbidden(_));
        let (status, output) = match verdict {
            Verdict::Responded(status, output) => (status, output),
            Verdict::Unreachable(output) | Verdict::Forbidden(output) => (Status::Critical, output),
        };
        self.streak = if status == Status::Critical {
            self.streak.min(0) - 1
        } else {
            self.streak.max(0) + 1
        };
        let (rules, reaches) = (&self.stored.definition, |count: u32| {
            self.streak.abs() >= count.into()
        });
        self.observed = match status {
            Status::Critical if reaches(rules.failures_before_critical) => Some(status),
            // A new leader counts from 0, which must not improve a critical status.
            Status::Critical => {
                reaches(rules.failures_before_warning).then_some(self.stored.status.min(Status::Warning))
            }
            _ => reaches(rules.successes_before_passing).then_some(status),
        };
        self.end.take_if(|end| match end {
            Change::Replaced => false,
            Change::Deregistered => status != Status::Critical,
            _ => self.has_responded,
        });
        self.output = Some(output);
    }

    fn has_stayed_critical(&self, now: Instant) -> bool {
        let after = Duration::from_millis(self.stored.deregister_ms);
        // An operator's restriction says nothing about the instance.
        let is_confirmed = self.lane == Lane::Ttl || self.streak < 0 && !self.is_forbidden;
        self.stored.instance.is_some()
            && self.stored.status == Status::Critical
            && is_confirmed
            && !after.is_zero()
            && now - self.since >= after
    }
}

fn key_of(update: &Update) -> Key {
    Arc::new((update.row.clone(), update.check_id.clone()))
}

impl Schedule {
    pub fn new(concurrency: usize, now: Instant) -> Schedule {
        Schedule {
            checks: BTreeMap::new(),
            timers: Default::default(),
            free_slots: [2, 4, 4].map(|share| (concurrency / share).max(1)),
            unwritten: BTreeSet::new(),
            polled: now,
            swept: now,
            grace: now,
            is_new: true,
            outages: [false; 2],
            counts: [0; 3],
            removal: Removal::default(),
        }
    }

    /// Takes the checks of all records.
    pub fn set_all(&mut self, mut records: BTreeMap<Bytes, Vec<(String, Stored)>>, now: Instant) {
        for key in self.checks.keys() {
            records.entry(key.0.clone()).or_default();
        }
        records
            .into_iter()
            .for_each(|(row, checks)| self.set(row, checks, now));
    }

    /// Takes the checks of one record.
    pub fn set(&mut self, row: Bytes, checks: Vec<(String, Stored)>, now: Instant) {
        self.note_change(&row, &checks, now);
        let is_kept = |key: &Key, old: &Tracked| {
            checks
                .iter()
                .any(|(id, new)| *id == key.1 && new.definition == old.stored.definition)
        };
        let known = self
            .checks
            .range(Arc::new((row.clone(), String::new()))..)
            .take_while(|(key, _)| key.0 == row);
        for key in Vec::from_iter(
            known
                .filter(|(key, old)| !is_kept(key, old))
                .map(|(key, _)| key.clone()),
        ) {
            let gone = self.checks.remove(&key).expect("it was just found");
            self.unwritten.remove(&key);
            self.timers[gone.lane as usize].remove(&(gone.due, key));
        }
        for (id, stored) in checks {
            let key = Arc::new((row.clone(), id));
            let Some(check) = self.checks.get_mut(&key) else {
                self.add(key, stored, now);
                continue;
            };
            let is_new_epoch = stored.epoch != check.stored.epoch;
            let was_removed = check.stored.has_removed;
            // A new epoch with the same status is a registration, with which the instance has identified itself.
            if is_new_epoch && (was_removed || stored.status == check.stored.status) {
                check.returned = (was_removed && check.has_responded).then_some((now, check.stored.epoch));
            }
            // A running job recognizes its check by the address of the definition.
            check.stored = Stored {
                definition: check.stored.definition.clone(),
                ..stored
            };
            if check.stored.has_removed != was_removed {
                check.end = None;
            }
            if check.stored.removed_at().is_none()
                && self.timers[Lane::Removed as usize].remove(&(check.due, key.clone()))
            {
                (check.lane, check.due) = (Lane::Untried, now);
                self.timers[Lane::Untried as usize].insert((now, key.clone()));
            }
            if is_new_epoch {
                (check.since, check.end) = (now, None);
                if check.lane == Lane::Ttl {
                    (check.observed, check.output) = (None, None);
                    self.restart_ttl(&key, now);
                }
            }
        }
    }

    fn add(&mut self, key: Key, stored: Stored, now: Instant) {
        let (lane, due) = if stored.definition.probe.is_some() {
            let fraction = BuildHasherDefault::<DefaultHasher>::new().hash_one(&key) as u16;
            (
                self.first_lane(&stored),
                now + stored.interval().min(MAX_SPREAD) * fraction.into() / (1 << 16),
            )
        } else {
            (Lane::Ttl, now + stored.interval())
        };
        self.timers[lane as usize].insert((due, key.clone()));
        let check = Tracked {
            stored,
            since: now,
            renewed: now,
            lane,
            due,
            observed: None,
            output: None,
            streak: 0,
            has_responded: false,
            is_forbidden: false,
            end: None,
            returned: None,
        };
        self.checks.insert(key, check);
    }

    /// A new leader goes by the results of its predecessor.
    fn first_lane(&self, stored: &Stored) -> Lane {
        match stored.status {
            _ if stored.removed_at().is_some() => Lane::Removed,
            _ if !self.is_new => Lane::Untried,
            Status::Critical => Lane::Slow,
            _ => Lane::Quick,
        }
    }

    fn restart_ttl(&mut self, key: &Key, now: Instant) {
        let (key, check) = self
            .checks
            .range_mut(key.clone()..)
            .next()
            .expect("the check is known");
        let timers = &mut self.timers[Lane::Ttl as usize];
        timers.remove(&(check.due, key.clone()));
        (check.renewed, check.due) = (now, now + check.stored.interval());
        timers.insert((check.due, key.clone()));
    }

    /// Gives each running TTL its full length again, since heartbeats may have been lost with a member.
    pub fn extend_ttls(&mut self, now: Instant) {
        let timers = &mut self.timers[Lane::Ttl as usize];
        for (_, key) in std::mem::take(timers) {
            let check = self.checks.get_mut(&key).expect("each timer has a check");
            let ttl = check.stored.interval();
            check.due = (now + ttl).min(check.renewed + MAX_TTLS * ttl);
            timers.insert((check.due, key));
        }
    }

    /// Takes a heartbeat. Returns false if its status differs from the stored one, or from one that may be on its way there.
    pub fn renew(&mut self, update: &Update, now: Instant) -> bool {
        let key = key_of(update);
        let Some(check) = self.checks.get_mut(&key).filter(|check| check.lane == Lane::Ttl) else {
            // The TTL of a new check begins later.
            return true;
        };
        if check
            .observed
            .into_iter()
            .chain([check.stored.status])
            .any(|status| status != update.status())
        {
            return false;
        }
        (check.observed, check.output) = (None, Some(update.output.clone()));
        self.restart_ttl(&key, now);
        true
    }

    /// Expires TTLs, and returns the probes to start.
    pub fn poll(&mut self, now: Instant) -> Vec<Job> {
        self.is_new = false;
        if now - std::mem::replace(&mut self.polled, now) > STALL {
            self.grace = now + STALL;
        }
        if now >= self.grace {
            while let Some(key) = self.pop_due(Lane::Ttl, now) {
                let check = self.checks.get_mut(&key).expect("each timer has a check");
                (check.observed, check.output) = (Some(Status::Critical), Some("TTL expired".to_owned()));
                self.unwritten.extend(check.needs_write().then_some(key));
            }
            if now - self.swept >= SWEEP {
                self.sweep(now);
            }
        }
        let mut jobs = Vec::new();
        for lane in [Lane::Quick, Lane::Untried, Lane::Slow] {
            jobs.extend(std::iter::from_fn(|| self.start(lane, now)));
        }
        jobs
    }

    fn pop_due(&mut self, lane: Lane, now: Instant) -> Option<Key> {
        let timers = &mut self.timers[lane as usize];
        timers.first().filter(|(due, _)| *due <= now)?;
        timers.pop_first().map(|(_, key)| key)
    }

    fn start(&mut self, lane: Lane, now: Instant) -> Option<Job> {
        let free = self.free_slots[lane as usize].checked_sub(1)?;
        let key = match self.pop_due(lane, now) {
            None if lane == Lane::Slow => self.pop_due(Lane::Removed, now)?,
            key => key?,
        };
        self.free_slots[lane as usize] = free;
        let definition = self.checks[&key].stored.definition.clone();
        Some(Job {
            key,
            definition,
            lane,
            begun: now,
        })
    }

    /// Takes the result of a probe. Returns the next job that was waiting for its slot.
    pub fn finish(&mut self, job: Job, verdict: Option<Verdict>, now: Instant) -> Option<Job> {
        self.free_slots[job.lane as usize] += 1;
        if let Some(check) = self.checks.get_mut(&job.key)
            && Arc::ptr_eq(&check.stored.definition, &job.definition)
        {
            verdict.into_iter().for_each(|verdict| check.observe(verdict));
            let pause = check
                .stored
                .removed_at()
                .filter(|_| !check.has_responded)
                .map(|at| self.removal.pause(at));
            check.lane = if pause.is_some() {
                Lane::Removed
            } else if now - job.begun > SLOW {
                Lane::Slow
            } else {
                Lane::Quick
            };
            // Keeping the phase keeps the probes spread out.
            let interval = check.stored.interval().max(pause.unwrap_or_default());
            check.due = Some(check.due + interval)
                .filter(|due| *due > now)
                .unwrap_or(now + interval);
            self.unwritten
                .extend(check.needs_write().then(|| job.key.clone()));
            self.timers[check.lane as usize].insert((check.due, job.key));
        }
        self.start(job.lane, self.polled)
            .map(|job| Job { begun: now, ..job })
    }

    fn sweep(&mut self, now: Instant) {
        let is_outage = |is_ttl: bool| {
            let all = || {
                self.checks
                    .values()
                    .filter(|check| check.stored.removed_at().is_none())
                    .filter(|check| {
                        if is_ttl {
                            check.lane == Lane::Ttl
                        } else {
                            check.streak != 0
                        }
                    })
            };
            !all().any(|check| check.has_responded || is_ttl && check.stored.status != Status::Critical)
                && all().nth(MIN_OUTAGE - 1).is_some()
        };
        let outages = [false, true].map(is_outage);
        let earlier = std::mem::replace(&mut self.outages, outages);
        for (at, kind) in ["HTTP, TCP and gRPC", "TTL"].into_iter().enumerate() {
            if outages[at] && !earlier[at] {
                self.removal.news.outages.push(kind);
            }
        }
        (self.swept, self.counts) = (now, [0; 3]);
        for check in self.checks.values_mut() {
            let kind = usize::from(check.lane == Lane::Ttl);
            // A removed instance cannot renew its TTL, which must not delete what its probe may bring back.
            let is_suspended = check.lane == Lane::Ttl && check.stored.removed_at().is_some();
            if outages[kind] || earlier[kind] || is_suspended {
                check.since = now;
            }
            let may_return = self.removal.minute.is_some() && check.lane != Lane::Ttl && !check.has_responded;
            check.end =
                (!check.stored.has_removed && check.has_stayed_critical(now)).then_some(if may_return {
                    Change::Removed
                } else {
                    Change::Deregistered
                });
            self.counts[check.stored.status as usize] += usize::from(check.stored.removed_at().is_none());
        }
        self.sweep_removed(now);
        let unwritten = self.checks.iter().filter(|(_, check)| check.needs_write());
        self.unwritten.extend(unwritten.map(|(key, _)| key.clone()));
    }

    pub fn next_due(&self) -> Option<Instant> {
        self.timers
            .iter()
            .filter_map(BTreeSet::first)
            .map(|(due, _)| *due)
            .min()
    }

    pub fn delay(&self, now: Instant) -> Duration {
        let dues = self.timers[..Lane::Removed as usize]
            .iter()
            .filter_map(BTreeSet::first);
        dues.map(|(due, _)| now - *due).max().unwrap_or_default()
    }

    pub fn has_updates(&self) -> bool {
        !self.unwritten.is_empty()
    }

    /// The next result to write. Until the store has it, each sweep offers it again.
    pub fn take_update(&mut self) -> Option<Update> {
        let key =
            std::iter::from_fn(|| self.unwritten.pop_first()).find(|key| self.checks[key].needs_write())?;
        let check = &self.checks[&key];
        let mut update = Update {
            row: key.0.clone(),
            check_id: key.1.clone(),
            epoch: check.stored.epoch,
            status: check.observed.unwrap_or(check.stored.status).into(),
            output: check.output.clone().unwrap_or_default(),
            deregister: check.end.is_some(),
        };
        if let (Some(Change::Removed), Some(minute)) = (check.end, self.removal.minute) {
            update.remove_at(minute);
        }
        Some(update)
    }

    /// The epoch and the latest output of a check.
    pub fn latest(&self, wanted: &Update) -> Option<Update> {
        let check = self.checks.get(&key_of(wanted))?;
        Some(Update {
            epoch: check.stored.epoch,
            output: check.output.clone()?,
            ..Update::default()
        })
    }
}
