//! ZooKeeper sessions under all faults: see `quorate_sim::zookeeper`.

use quorate_sim::campaign::Campaign;
use quorate_testkit::campaign::short_or_full;

/// The paths that a campaign must take at least once.
const PATHS: [&str; 22] = [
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
    }
}

#[test]
fn sessions_keep_their_guarantees_under_faults() {
    let campaign = campaign(short_or_full(8, 16));
    let tally = campaign.run(|_| Ok(()), |_, _, _| {});
    println!("{:#?}", tally.zookeeper);
    let describe =
        |(seed, failure): (&u64, _)| format!("seed {seed}: {failure}\n  replay: {}", campaign.replay(*seed));
    let failures: Vec<String> = tally.failed.iter().map(describe).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    let missing = Vec::from_iter(PATHS.iter().filter(|path| !tally.zookeeper.contains_key(*path)));
    assert!(missing.is_empty(), "no run had these: {missing:?}");
    assert!(tally.zookeeper["writes acknowledged"] >= 100 * campaign.seeds);
}

#[test]
fn a_seed_is_one_run() {
    let twice = Campaign {
        twice: true,
        ..campaign(1)
    };
    let tally = twice.run(|_| Ok(()), |_, _, _| {});
    assert_eq!((tally.passed, &tally.failed), (1, &Default::default()));
}
