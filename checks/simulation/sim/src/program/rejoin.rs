//! Runs seeds in which members lose their data and rejoin.

use std::process::ExitCode;

use quorate_sim::rejoin::{self, Counts};

use super::args::Options;
use super::seeds::failed;

/// Runs the seeds one after the other.
pub fn run(options: &Options) -> ExitCode {
    let first = options.campaign.first;
    let seeds = first..first.saturating_add(options.campaign.seeds);
    let (mut counts, mut failures, mut code) = (Counts::new(), 0, 0);
    for seed in seeds.clone() {
        match rejoin::run(seed) {
            Ok(more) => {
                for (what, count) in more {
                    *counts.entry(what).or_default() += count;
                }
            }
            Err(failure) => {
                let replay =
                    format!("QUORATE_TRACE=1 cargo run --release -p quorate-sim -- --rejoin --seed {seed}");
                println!("{}\n  replay: {replay}\n", failed(seed, &failure));
                (failures, code) = (failures + 1, code.max(failure.exit_code()));
            }
        }
    }
    let passed = seeds.end - seeds.start - failures;
    println!("seeds {seeds:?}: {passed} passed, {failures} failed");
    for (what, count) in counts {
        println!("{count:>12}  {what}");
    }
    ExitCode::from(code)
}
