//! Hosts with many groups under simulation: see `quorate_sim::groups`.

use std::ops::Range;

use quorate_sim::failure::Failure;
use quorate_sim::groups::{MARKS, Params, Tally, campaign, replay, run};
use quorate_testkit::campaign::{Seeds, is_full, short_or_full};

/// What a campaign must exercise, with the lowest acceptable average per seed.
const COMMON: [(&str, u64); 9] = [
    ("faults", 5),
    ("writes", 50),
    ("reads", 30),
    ("replicas fallen asleep", 100),
    ("cleaning steps", 100),
    ("compaction requests", 3),
    ("moves completed", 1),
    ("replicas deleted", 2),
    ("snapshots restored", 1),
];

/// What the full campaign must exercise at least once, besides the coverage marks.
const RARE: [&str; 15] = [
    "catalog commands refused",
    "crashes inside a disk operation",
    "envelopes for another replica of the host",
    "farewells lost",
    "frames refused by a full queue",
    "groups recovered",
    "groups removed",
    "hosts drained or undrained",
    "moves back to a former host",
    "moves begun during another",
    "moves canceled",
    "replica sets changed",
    "replicas failed",
    "replicas renewed",
    "unhealthy beats",
];

/// Runs seeds, which must all pass.
fn run_all(seeds: Range<u64>) -> Tally {
    let threads = std::thread::available_parallelism().map_or(2, usize::from);
    let tally = campaign(seeds, threads, false);
    let describe =
        |(seed, failure): (&u64, _)| format!("seed {seed}: {failure}\n  replay: {}", replay(*seed));
    let failures: Vec<String> = tally.failed.iter().map(describe).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    tally
}

#[test]
fn groups_are_safe_under_faults_and_come_to_rest_after_them() {
    let Seeds { fixed, varying } = Seeds::new(short_or_full(12, 200), 8);
    run_all(varying);
    if fixed.is_empty() {
        return;
    }
    let (seeds, tally) = (fixed.end, run_all(fixed));
    println!("{:#?}", tally.counts);
    let count = |what| tally.counts.get(what).copied().unwrap_or(0);
    for (what, least) in COMMON {
        assert!(count(what) >= least * seeds, "only {} {what}", count(what));
    }
    if is_full() {
        for what in RARE.into_iter().chain(MARKS) {
            assert!(count(what) > 0, "no run had this: {what}");
        }
    }
}

#[test]
fn a_seed_is_one_run() {
    let report = |seed| run(Params::draw(seed), false).expect("the seed passes");
    let first = report(1);
    assert_eq!(report(1), first);
    assert_ne!(report(2).hash, first.hash);
}

/// After a restart, a host replays its catalog from a state in which a deleted replica still exists.
#[test]
fn a_host_that_trusts_its_replayed_catalog_creates_a_deleted_replica_again() {
    let failure = (0..200).find_map(|seed| {
        let mut params = Params::draw(seed);
        params.trusts_replayed_catalog = true;
        run(params, false).err()
    });
    assert!(
        matches!(&failure, Some(Failure::Correctness(why)) if why.contains("is created again, empty")),
        "{failure:?}"
    );
}
