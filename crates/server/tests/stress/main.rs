//! Stresses whole servers on real threads, with tiny limits and delayed I/O, and compares every response with a
//! [model](model). A seed chooses the limits, the delays and the requests, but not the schedule of the threads.
//!
//! `QUORATE_STRESS_MINUTES` makes it a campaign of that length, with larger runs. `QUORATE_SEED` is the first seed.

mod cluster;
mod delay;
mod model;
mod monitor;
#[path = "../api/access/network.rs"]
mod network;
mod operator;
mod reads;
mod run;
mod watches;
mod writes;

use std::time::{Duration, Instant};

use quorate_testkit::campaign::{first_seed, short_or_full};

use monitor::say;

/// Coverage marks and completed checks. The test continues with further seeds until it has seen them all.
const REQUIRED: &[&str] = &[
    "kv.backend.early_sync",
    "kv.buffer.full",
    "kv.buffer.read",
    "kv.cache.released",
    "kv.scan.skips_vacancy",
    "kv.snapshot.pages_installed",
    "kv.view.closed_during_job",
    "kv.view.open_across_flush",
    "kv.view.open_across_restore",
    "kv.view.open_across_rewrite",
    "member.download.keeps_view",
    "member.read.beside_node",
    "member.read.during_batch",
    "member.store.replaced",
    "member.watch.history_read",
    "member.watch.queue_full",
    "node.tail.evicts",
    "stress.compact",
    "stress.crash_image",
    "stress.defragment",
    "stress.get",
    "stress.hash",
    "stress.list",
    "stress.scrub",
    "stress.snapshot",
    "stress.snapshot_abandoned",
    "stress.watch",
    "wal.compact.removes_segment",
];

/// Two seeds usually reach all of those. One that this many seeds miss has become unreachable.
const MAX_SEEDS: u64 = 60;

#[test]
fn servers_with_tiny_limits_agree_with_the_model() {
    let minutes = std::env::var("QUORATE_STRESS_MINUTES").ok();
    let campaign = minutes.map(|text| Duration::from_secs_f64(60.0 * text.parse::<f64>().expect("minutes")));
    let began = Instant::now();
    monitor::install();
    for count in 1.. {
        let seed = first_seed().wrapping_add(count - 1);
        monitor::begin(seed);
        let summary = run::run(seed, campaign.is_some());
        if campaign.is_some() {
            say(format!(
                "{:5} s  seed {seed}: {summary}",
                began.elapsed().as_secs()
            ));
        }
        let counts = monitor::counts();
        let missing = Vec::from_iter(REQUIRED.iter().filter(|name| !counts.contains_key(**name)));
        assert!(
            missing.is_empty() || count < MAX_SEEDS,
            "never reached: {missing:?}"
        );
        if missing.is_empty()
            && count >= short_or_full(2, 10)
            && began.elapsed() >= campaign.unwrap_or_default()
        {
            break;
        }
    }
    if campaign.is_some() {
        for (name, count) in monitor::counts() {
            say(format!("{count:10} {name}"));
        }
    }
}
