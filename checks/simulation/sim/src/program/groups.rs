//! Runs seeds of the simulation of many groups: a campaign, or one seed to trace.

use std::process::ExitCode;

use quorate_sim::failure::Failure;
use quorate_sim::groups::{self, Params};

use super::args::{Options, Show};
use super::seeds::failed;

/// Does what the options ask for.
pub fn run(options: &Options) -> ExitCode {
    let (first, seeds) = (options.campaign.first, options.campaign.seeds);
    if options.show == Show::Lines {
        return trace(first);
    }
    let range = first..first.saturating_add(seeds);
    let tally = groups::campaign(range.clone(), options.campaign.threads, options.campaign.twice);
    for (seed, failure) in &tally.failed {
        println!(
            "{}\n  replay: {}\n",
            failed(*seed, failure),
            groups::replay(*seed)
        );
    }
    let failures = tally.failed.len() as u64;
    let passed = range.end - range.start - failures;
    println!("seeds {range:?}: {passed} passed, {failures} failed");
    for (what, count) in &tally.counts {
        println!("{count:>12}  {what}");
    }
    ExitCode::from(tally.failed.values().map(Failure::exit_code).max().unwrap_or(0))
}

fn trace(seed: u64) -> ExitCode {
    let params = Params::draw(seed);
    println!("{params:#?}");
    match groups::run(params, true) {
        Ok(report) => {
            println!("seed {seed} passed, trace {:016x}", report.hash);
            ExitCode::SUCCESS
        }
        Err(failure) => {
            println!("{}", failed(seed, &failure));
            ExitCode::from(failure.exit_code())
        }
    }
}
