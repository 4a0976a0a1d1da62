//! Many groups on real processes, which are killed and paused while clients write, move, remove and create groups,
//! and while the shared log is cleaned. Each host is this test program, started again with [`SETTINGS`].
//!
//! `QUORATE_KILL_ROUNDS` sets the number of faults for a longer campaign, and `QUORATE_TEST_SEED` repeats a
//! sequence of faults. A failed run keeps its data directories.

mod host;
mod process;
mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{self, Scope};
use std::time::{Duration, SystemTime};

use quorate_testkit::{Random, TempDir};
use rustix::process::Signal;

use crate::examples::ports;
use host::{Reply, Request, Settings};
use process::Process;
use workload::{COLD, HOT, Workload};

const TEST: &str = "group_kills::acknowledged_writes_and_changes_survive_kills";
/// The environment variable that makes the test a host.
const SETTINGS: &str = "QUORATE_TEST_HOST";
const HOSTS: [u64; 4] = [1, 2, 3, 4];
/// Only a hang takes this long.
const HANG: Duration = Duration::from_secs(120);
/// The acknowledged bytes between two faults, on average. Pacing by progress keeps the test valid on a slow machine.
const ROUND_BYTES: u64 = 16 << 20;
const CLIENTS: u64 = 20;
const ADMINISTRATORS: u64 = 4;

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// Kills this many hosts at once.
    Kill(usize),
    /// Kills a host, and again while it recovers.
    KillTwice,
    /// Kills a host, and restarts it only after the others have made progress without it.
    Outage,
    /// SIGSTOP, and later SIGCONT.
    Pause,
}

const FAULTS: [Fault; 6] = [
    Fault::Kill(1),
    Fault::Kill(2),
    Fault::Kill(HOSTS.len()),
    Fault::KillTwice,
    Fault::Outage,
    Fault::Pause,
];

#[test]
fn acknowledged_writes_and_changes_survive_kills() {
    if let Ok(settings) = std::env::var(SETTINGS) {
        return host::serve(serde_json::from_str(&settings).unwrap());
    }
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|text| text.parse::<u64>().expect(name))
    };
    let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_micros() as u64;
    let seed = number("QUORATE_TEST_SEED").unwrap_or_else(now);
    let rounds = number("QUORATE_KILL_ROUNDS").unwrap_or(0) as usize;
    let (mut random, dir) = (Random(seed), TempDir::new());
    println!("QUORATE_TEST_SEED={seed}, data in {}", dir.path().display());

    let addresses = BTreeMap::from(HOSTS.map(|id| (id, format!("127.0.0.1:{}", ports::free_port()))));
    let process = |id| {
        let (dir, addresses) = (dir.path().join(format!("host-{id}")), addresses.clone());
        (id, Process::new(Settings { id, dir, addresses }))
    };
    let workload = &Workload {
        hosts: HOSTS.map(process).into(),
        model: Default::default(),
        is_ending: false.into(),
        has_failed: false.into(),
    };
    workload.hosts.values().for_each(Process::start);
    thread::scope(|scope| {
        spawn(scope, workload, &mut random, CLIENTS, |workload, random| {
            (0..(COLD + HOT) / CLIENTS).for_each(|_| workload.create(random));
        });
    });
    thread::scope(|scope| {
        let _guard = EndOnPanic(workload);
        spawn(scope, workload, &mut random, CLIENTS, Workload::serve);
        spawn(scope, workload, &mut random, ADMINISTRATORS, Workload::reorganize);
        inject_faults(workload, &mut random, rounds);
        await_reorganization(workload);
        workload.is_ending.store(true, Relaxed);
    });
    // The first check shows that running hosts delete files, and the second that everything is on disk.
    verify(workload);
    inject(workload, &mut random, Fault::Kill(HOSTS.len()));
    verify(workload);
    println!("{:?}", workload.model().counts);
}

/// Ends all threads soon after one has failed.
struct EndOnPanic<'a>(&'a Workload);

impl Drop for EndOnPanic<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.has_failed.store(true, Relaxed);
            self.0.is_ending.store(true, Relaxed);
            process::kill(self.0.hosts.values());
        }
    }
}

fn spawn<'a>(
    scope: &'a Scope<'a, '_>,
    workload: &'a Workload,
    random: &mut Random,
    threads: u64,
    client: fn(&Workload, &mut Random),
) {
    for _ in 0..threads {
        let mut random = Random(random.word());
        scope.spawn(move || {
            let _guard = EndOnPanic(workload);
            client(workload, &mut random);
        });
    }
}

/// Injects at least `rounds` faults, and continues until each kind has occurred and three have hit a cleaned log.
fn inject_faults(workload: &Workload, random: &mut Random, rounds: usize) {
    // The first segment of a log has the only copy of the cold groups, until cleaning rewrites them.
    let first_segments = HOSTS.map(|id| {
        workload.until("the log to exist", || {
            let segments = workload.hosts[&id].files().into_iter();
            segments.filter(|name| name.starts_with("wal-0")).min()
        })
    });
    let is_cleaned = || {
        let mut hosts = workload.hosts.values().zip(&first_segments);
        hosts.all(|(host, first)| !host.files().contains(first))
    };
    let (mut faults, mut after_cleaning) = (Vec::new(), 0);
    for round in 0.. {
        if round >= rounds.max(FAULTS.len()) && after_cleaning >= 3 {
            return;
        }
        assert!(round < 40 || after_cleaning > 0, "the log is never cleaned");
        await_writes(workload, ROUND_BYTES / 2 + random.below(ROUND_BYTES));
        if faults.is_empty() {
            faults = FAULTS.to_vec();
        }
        let fault = faults.swap_remove(random.below(faults.len() as u64) as usize);
        after_cleaning += usize::from(is_cleaned());
        inject(workload, random, fault);
    }
}

/// A start removes leftover files, so only later moves and removals show that a running host does it.
fn await_reorganization(workload: &Workload) {
    let progress = || {
        let counts = &workload.model().counts;
        counts.moved.min(counts.removed_with_files)
    };
    let goal = progress() + 2 * ADMINISTRATORS;
    workload.until("moves and removals", || (progress() >= goal).then_some(()));
}

fn await_writes(workload: &Workload, bytes: u64) {
    let goal = workload.model().counts.bytes + bytes;
    workload.until("writes", || (workload.model().counts.bytes >= goal).then_some(()));
}

fn inject(workload: &Workload, random: &mut Random, fault: Fault) {
    let count = if let Fault::Kill(count) = fault { count } else { 1 };
    let mut ids = HOSTS.to_vec();
    while ids.len() > count {
        ids.remove(random.below(ids.len() as u64) as usize);
    }
    println!(
        "{fault:?} of {ids:?} after {} writes",
        workload.model().counts.writes
    );
    let victims = || ids.iter().map(|id| &workload.hosts[id]);
    let mut sleep = |millis| thread::sleep(Duration::from_millis(random.below(millis)));
    let kill = || assert!(process::kill(victims()), "one of {ids:?} exited by itself");
    match fault {
        Fault::Kill(_) => {
            kill();
            sleep(300);
        }
        Fault::KillTwice => {
            kill();
            victims().for_each(Process::start);
            sleep(300);
            kill();
        }
        Fault::Outage => {
            kill();
            await_writes(workload, ROUND_BYTES / 4);
        }
        Fault::Pause => {
            victims().for_each(|host| host.signal(Signal::STOP));
            // Up to three election timeouts.
            sleep(1500);
            return victims().for_each(|host| host.signal(Signal::CONT));
        }
    }
    victims().for_each(Process::start);
}

/// Checks each host's catalog, replicas, records and files against the model.
fn verify(workload: &Workload) {
    let groups = &mut workload.model().groups;
    assert_eq!(groups.len() as u64, COLD + HOT);
    let catalog: BTreeMap<_, _> = groups
        .iter()
        .map(|(id, group)| (*id, group.hosts.clone()))
        .collect();
    for (host_id, host) in &workload.hosts {
        let is_here = |id: &u64| catalog[id].contains(host_id);
        let local: BTreeSet<u64> = catalog.keys().copied().filter(is_here).collect();
        let seen = workload.until("the catalog", || match host.call(&Request::Inventory) {
            Reply::Inventory { catalog, .. } => Some(catalog),
            _ => None,
        });
        assert_eq!(seen, catalog, "the catalog of host {host_id}");
        workload.until(&format!("host {host_id} to run exactly its replicas"), || {
            let reply = host.call(&Request::Inventory);
            matches!(reply, Reply::Inventory { local: seen, .. } if seen == local).then_some(())
        });
        workload.until(
            &format!("host {host_id} to delete the files of old replicas"),
            || {
                let owner = |name: &String| name.strip_prefix("group-")?.split_once('.')?.0.parse().ok();
                let files = host.files();
                files
                    .iter()
                    .filter_map(owner)
                    .all(|id| local.contains(&id))
                    .then_some(())
            },
        );
        for &id in &local {
            let group = groups.get_mut(&id).unwrap();
            let what = format!(
                "group {id} on host {host_id} to have the voters {:?}",
                group.hosts
            );
            let records = workload.until(&what, || match host.call(&Request::Read(id)) {
                Reply::Read { records, voters } if voters.as_ref() == Some(&group.hosts) => Some(records),
                _ => None,
            });
            group.check(id, &records, group.known_length());
        }
    }
}
