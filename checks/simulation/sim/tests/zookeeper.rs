//! ZooKeeper and Consul sessions under all faults: see `quorate_sim::zookeeper`.

use std::ops::Range;

use quorate_sim::campaign::{Campaign, Tally};
use quorate_testkit::campaign::{Seeds, short_or_full};

/// The paths that a campaign must take at least once.
const PATHS: [&str; 29] = [
    "Consul locks acquired",
    "Consul locks contended",
    "Consul locks delayed",
    "Consul locks released",
    "Consul sessions expired with locks",
    "Consul sessions renewed",
    "Consul writes with a stale index",
    "batches applied before their fence",
    "batches committed after their fence",
    "batches committed after their session moved",
    "batches of several writes",
    "clients told of their expiry",
    "disconnects after a move",
    "disconnects for lack of renewals",
    "disconnects of silent clients",
    "fences that void a batch",
    "long reads overtaken by output",
    "notifications",
    "output held for a renewal",
    "proposals not executed",
    "renewal rounds failed",
    "sessions closed",
    "sessions ended with ephemeral nodes",
    "sessions expired",
    "sessions moved",
    "snapshots on members with sessions",
    "syncs",
    "watches restored unchanged",
    "watches restored with missed changes",
];

fn campaign(seeds: u64) -> Campaign {
    Campaign {
        first: 0,
        seeds,
        operations: None,
        threads: std::thread::available_parallelism().map_or(2, usize::from),
        twice: false,
        zookeeper: true,
        tiny: false,
    }
}

/// Runs seeds, which must all pass.
fn run(seeds: Range<u64>) -> Tally {
    let campaign = Campaign {
        first: seeds.start,
        ..campaign(seeds.end - seeds.start)
    };
    let tally = campaign.run(|_| Ok(()), |_, _, _| {});
    println!("seeds {seeds:?}: {:#?}", tally.zookeeper);
    let describe =
        |(seed, failure): (&u64, _)| format!("seed {seed}: {failure}\n  replay: {}", campaign.replay(*seed));
    let failures: Vec<String> = tally.failed.iter().map(describe).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    tally
}

/// Some paths occur only in one seed of five, and which seeds those are changes with the simulator. So the fixed seeds
/// continue until they have taken all of them.
#[test]
fn sessions_keep_their_guarantees_under_faults() {
    let Seeds { mut fixed, varying } = Seeds::new(short_or_full(6, 16), 2);
    run(varying);
    let mut missing = PATHS.to_vec();
    while !fixed.is_empty() && !missing.is_empty() {
        let first = fixed.start;
        assert!(first < 64, "none of {first} seeds had these: {missing:?}");
        let tally = run(fixed);
        missing.retain(|path| !tally.zookeeper.contains_key(path));
        fixed = tally.next..tally.next + 2;
    }
}

#[test]
fn a_seed_is_one_run() {
    let twice = Campaign {
        twice: true,
        first: 1,
        ..campaign(1)
    };
    let tally = twice.run(|_| Ok(()), |_, _, _| {});
    assert_eq!((tally.passed, &tally.failed), (1, &Default::default()));
}
