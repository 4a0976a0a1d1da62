//! The clients of the test, and the record of what the cluster has told them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_testkit::Random;

use super::host::{Record, Reply, Request, command};
use super::process::Process;
use super::{HANG, HOSTS};

/// The groups up to this ID get one small write and are then left alone. They never write a checkpoint, so only
/// cleaning can move their records out of the log's first segment.
pub const COLD: u64 = 100;
/// The other groups that exist at the start.
pub const HOT: u64 = 100;

#[derive(Default)]
pub struct Group {
    pub hosts: BTreeSet<u64>,
    /// The acknowledged writes, and those that a read has returned, by position.
    known: BTreeMap<usize, u64>,
    /// The keys that were sent and not refused as "not done".
    possible: BTreeSet<u64>,
    is_moving: bool,
}

#[derive(Debug, Default)]
pub struct Counts {
    pub writes: u64,
    pub bytes: u64,
    pub not_done: u64,
    pub unknown: u64,
    pub reads: u64,
    pub created: u64,
    pub moved: u64,
    pub removed_with_files: u64,
}

#[derive(Default)]
pub struct Model {
    pub groups: BTreeMap<u64, Group>,
    pub counts: Counts,
    last_group: u64,
    last_key: u64,
}

pub struct Workload {
    pub hosts: BTreeMap<u64, Process>,
    pub model: Mutex<Model>,
    /// Clients finish their current operation.
    pub is_ending: AtomicBool,
    /// The test has failed, and clients give up at once.
    pub has_failed: AtomicBool,
}

impl Group {
    /// Checks a linearizable read that began when the ledger was known to have `at_least` records.
    pub fn check(&mut self, id: u64, records: &[Record], at_least: usize) {
        let length = records.len();
        assert!(length >= at_least, "group {id} has {length} of {at_least} writes");
        let mut seen = BTreeSet::new();
        for (position, &(key, checksum)) in records.iter().enumerate() {
            assert!(
                self.possible.contains(&key),
                "group {id} has write {key}, which was not done"
            );
            assert!(seen.insert(key), "group {id} has write {key} twice");
            assert_eq!(checksum, crc32c::crc32c(&command(key)), "group {id}, write {key}");
            self.note(id, position, key);
        }
    }

    pub fn known_length(&self) -> usize {
        self.known
            .last_key_value()
            .map_or(0, |(position, _)| position + 1)
    }

    fn note(&mut self, id: u64, position: usize, key: u64) {
        let known = *self.known.entry(position).or_insert(key);
        assert_eq!(known, key, "group {id} has two writes at position {position}");
    }
}

impl Workload {
    pub fn model(&self) -> MutexGuard<'_, Model> {
        self.model.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Polls until `attempt` has a result.
    pub fn until<T>(&self, what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
        let began = Instant::now();
        loop {
            if self.has_failed.load(Relaxed) {
                // Without a message, which would hide that of the first failure.
                std::panic::resume_unwind(Box::new(()));
            }
            if let Some(result) = attempt() {
                return result;
            }
            for (id, host) in &self.hosts {
                assert!(!host.has_exited(), "host {id} exited by itself");
            }
            assert!(began.elapsed() < HANG, "timed out: {what}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Creates a group on all hosts but one, and writes to it.
    pub fn create(&self, random: &mut Random) {
        let group = {
            let mut model = self.model();
            model.last_group += 1;
            model.last_group
        };
        let omitted = HOSTS[group as usize % HOSTS.len()];
        let hosts: BTreeSet<u64> = HOSTS.into_iter().filter(|id| *id != omitted).collect();
        let create = Request::Create {
            group,
            hosts: hosts.clone(),
        };
        assert_eq!(self.change(random, &create), Reply::Done);
        let mut model = self.model();
        model.groups.entry(group).or_default().hosts = hosts;
        model.counts.created += 1;
        drop(model);
        self.until(&format!("a write to the new group {group}"), || {
            self.write(random, group, false).then_some(())
        });
    }

    /// Writes and reads until the test ends.
    pub fn serve(&self, random: &mut Random) {
        while !self.is_ending.load(Relaxed) {
            let group = self.pick(random);
            let succeeded = match random.below(8) {
                0 => self.read(random, group),
                kind => self.write(random, group, kind > 1),
            };
            if !succeeded {
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }

    /// Moves, removes and creates groups until the test ends. A removal may interrupt another client's move.
    pub fn reorganize(&self, random: &mut Random) {
        while !self.is_ending.load(Relaxed) {
            let group = self.pick(random);
            self.relocate(random, group);
            let group = self.pick(random);
            self.remove(random, group);
            std::thread::sleep(Duration::from_millis(random.below(100)));
        }
    }

    fn pick(&self, random: &mut Random) -> u64 {
        let model = self.model();
        let mut hot = model.groups.range(COLD + 1..).map(|(id, _)| *id).cycle();
        hot.nth(random.below(HOT) as usize).unwrap()
    }

    fn replica(&self, random: &mut Random, group: &Group) -> &Process {
        // During a move, the host that is not listed has a replica too.
        let hosts: Vec<u64> = group.hosts.iter().copied().collect();
        &self.hosts[&random.pick(if group.is_moving { &HOSTS } else { &hosts })]
    }

    /// Returns whether the write was acknowledged, or the group is gone.
    fn write(&self, random: &mut Random, id: u64, is_large: bool) -> bool {
        let mut model = self.model();
        model.last_key += 2;
        let key = model.last_key + u64::from(!is_large);
        let Some(group) = model.groups.get_mut(&id) else {
            return true;
        };
        group.possible.insert(key);
        let host = self.replica(random, group);
        drop(model);
        let reply = host.call(&Request::Write { group: id, key });
        let Model { groups, counts, .. } = &mut *self.model();
        let Some(group) = groups.get_mut(&id) else {
            return true;
        };
        match reply {
            Reply::Written(position) => {
                group.note(id, position, key);
                counts.writes += 1;
                counts.bytes += command(key).len() as u64;
                return true;
            }
            Reply::NotDone => {
                group.possible.remove(&key);
                counts.not_done += 1;
            }
            _ => counts.unknown += 1,
        }
        false
    }

    fn read(&self, random: &mut Random, id: u64) -> bool {
        let before = |group: &Group| (self.replica(random, group), group.known_length());
        let Some((host, at_least)) = self.model().groups.get(&id).map(before) else {
            return true;
        };
        let Reply::Read { records, .. } = host.call(&Request::Read(id)) else {
            return false;
        };
        let mut model = self.model();
        model.counts.reads += 1;
        if let Some(group) = model.groups.get_mut(&id) {
            group.check(id, &records, at_least);
        }
        true
    }

    fn relocate(&self, random: &mut Random, id: u64) {
        let mut model = self.model();
        let Some(group) = model.groups.get_mut(&id).filter(|group| !group.is_moving) else {
            return;
        };
        let from = self.replica(random, group).settings.id;
        let to = HOSTS.into_iter().find(|id| !group.hosts.contains(id)).unwrap();
        group.is_moving = true;
        drop(model);
        let reply = self.change(random, &Request::Move { group: id, from, to });
        let Model { groups, counts, .. } = &mut *self.model();
        if let Some(group) = groups.get_mut(&id) {
            assert_eq!(reply, Reply::Done, "group {id} was not removed");
            group.hosts.remove(&from);
            group.hosts.insert(to);
            group.is_moving = false;
            counts.moved += 1;
        }
    }

    /// Replaces a group by a new one.
    fn remove(&self, random: &mut Random, id: u64) {
        let Some(group) = self.model().groups.remove(&id) else {
            return;
        };
        // Without a checkpoint, there would be no file to delete.
        let host = self.replica(random, &group);
        host.call(&Request::Checkpoint(id));
        let prefix = format!("group-{id}.");
        let has_files = host.files().iter().any(|name| name.starts_with(&prefix));
        assert_eq!(self.change(random, &Request::Remove(id)), Reply::Done);
        self.model().counts.removed_with_files += u64::from(has_files);
        self.create(random);
    }

    /// Repeats a change of the catalog on random hosts until its outcome is known.
    fn change(&self, random: &mut Random, request: &Request) -> Reply {
        self.until(&format!("{request:?}"), || {
            let reply = self.hosts[&random.pick(&HOSTS)].call(request);
            matches!(reply, Reply::Done | Reply::Removed).then_some(reply)
        })
    }
}
