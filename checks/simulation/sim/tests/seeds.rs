//! Clusters run for a virtual minute, each under its own mixture of faults. The run checks every invariant
//! after every step, with full scans in between, the clients' history, and the liveness of a part and of the
//! whole. The full campaign has two hundred clusters, and also checks that all faults and rare events came.
//!
//! A seed that found a bug is not kept here. Once the simulator draws anything new, the seed is a different
//! run. So each bug gets its own test next to the code that had it. For example, seed 3216 resumed a staged
//! snapshot after a failed sync, from pages that had never reached the medium. Its test is
//! `errors_of_every_kind_at_every_call_lose_no_snapshot` in `crates/node/tests/staging.rs`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_sim::Report;
use quorate_sim::campaign::{Campaign, Tally};
use quorate_sim::coverage::Kind;
use quorate_sim::failure::Failure;
use quorate_sim::fault_matrix::{Matrix, State, impossible};
use quorate_sim::params::SEC;
use quorate_testkit::campaign::{Seeds, first_seed, is_full, replay, short_or_full};

use crate::linearizable;

/// The command that runs a seed again with the search for linearizations. `quorate-sim` does not have that
/// search.
fn search_again(seed: u64) -> String {
    replay(seed, "--release -p quorate-sim --test all clusters_survive")
}

fn campaign(first: u64, seeds: u64) -> Campaign {
    Campaign {
        first,
        seeds,
        operations: None,
        threads: std::thread::available_parallelism().map_or(2, usize::from),
        twice: false,
        zookeeper: false,
        tiny: false,
    }
}

/// The prefix of failures that are found after the run.
const JUDGED: &str = "after the run: ";

/// Checks a finished run for more than the run itself does. Returns how many operations the search for
/// linearizations covered.
fn judge(report: &Report, min_requests: usize) -> Result<usize, String> {
    let wrong = |why: String| Err(format!("{JUDGED}{why}"));
    if report.elapsed < 60 * SEC {
        return wrong(format!("only {} s", report.elapsed / SEC));
    }
    if report.calls.len() < min_requests {
        return wrong(format!("only {} requests", report.calls.len()));
    }
    linearizable::check(report).or_else(wrong)
}

/// Runs seeds, which must all pass. Also returns how many operations were searched for linearizations.
fn run(seeds: &Range<u64>, min_requests: usize) -> (Tally, usize) {
    let searched = AtomicUsize::new(0);
    let judge = |report: &Report| {
        let operations = judge(report, min_requests)?;
        searched.fetch_add(operations, Ordering::Relaxed);
        Ok(())
    };
    let tally = campaign(seeds.start, seeds.end - seeds.start).run(judge, |_, _, _| {});
    let searched = searched.into_inner();
    let coverage = &tally.coverage;
    println!("seeds {seeds:?}: searched {searched} operations for linearizations; met: {coverage}");
    assert_passed(&tally);
    (tally, searched)
}

fn assert_passed(tally: &Tally) {
    let failures: Vec<String> = tally
        .failed
        .iter()
        .map(|(seed, why)| format!("seed {seed}: {why}\n  {}", again(*seed, why)))
        .collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn clusters_survive_a_minute_of_faults() {
    let Seeds { fixed, varying } = Seeds::new(short_or_full(4, 200), 4);
    run(&varying, 0);
    if fixed.is_empty() {
        return;
    }
    let (tally, searched) = run(&fixed, 1_000);
    let (seeds, coverage) = (tally.seeds(), &tally.coverage);
    assert!(tally.excused.is_empty(), "{:?}", tally.excused);
    // A seed with many unknown outcomes leaves little to search. All seeds together must leave enough.
    assert!(
        searched > 500 * seeds as usize,
        "only {searched} operations were searched for linearizations"
    );
    if !is_full() {
        return;
    }
    let missing = coverage.missing(Kind::ALL);
    assert!(missing.is_empty(), "never met in {seeds} seeds: {missing:?}");
    judge_matrix(&coverage.matrix);
}

/// How to see a failure again. `quorate-sim` does not fail where only [`judge`] finds the error, but it can
/// draw the run.
fn again(seed: u64, why: &Failure) -> String {
    match why {
        Failure::Correctness(why) if why.starts_with(JUDGED) => {
            format!(
                "replay: {}\n  a picture of it: {}",
                search_again(seed),
                campaign(seed, 1).replay(seed)
            )
        }
        _ => format!("replay: {}", campaign(seed, 1).replay(seed)),
    }
}

/// Checks which faults struck in which states. Only longer runs (`--matrix`) must hit all possible cells.
/// Here most cells must be hit, each fault must strike in several states, and each state must meet several
/// faults.
fn judge_matrix(matrix: &Matrix) {
    assert_eq!(matrix.disproved(), [], "these were said to be impossible");
    let empty = matrix.below(1);
    let (mut possible, mut faults, mut states) = (0, BTreeMap::new(), BTreeMap::new());
    for fault in Kind::FAULTS.iter().copied() {
        for state in State::ALL
            .into_iter()
            .filter(|state| impossible(fault, *state).is_none())
        {
            let met = u64::from(matrix.count(fault, state) > 0);
            possible += 1;
            *faults.entry(fault).or_insert(0) += met;
            *states.entry(state).or_insert(0) += met;
        }
    }
    println!("{matrix}{} of {possible} cells were never hit", empty.len());
    assert!(
        empty.len() * 4 < possible,
        "{} of {possible} cells: {empty:?}",
        empty.len()
    );
    assert!(faults.values().all(|met| *met >= 3), "{faults:?}");
    assert!(states.values().all(|met| *met >= 10), "{states:?}");
}

#[test]
fn a_seed_is_one_run_to_the_last_event() {
    let seeds = short_or_full(1, 6);
    let first = first_seed().wrapping_add(1_000).min(u64::MAX - seeds);
    let twice = Campaign {
        twice: true,
        ..campaign(first, seeds)
    };
    let tally = twice.run(|_| Ok(()), |_, _, _| {});
    assert_eq!(
        (tally.passed, &tally.failed),
        (seeds, &Default::default()),
        "replay: QUORATE_SEED={} cargo test -p quorate-sim --test all a_seed_is_one_run",
        first_seed()
    );
}

#[test]
fn tiny_limits_break_no_invariant() {
    let tiny = Campaign {
        tiny: true,
        ..campaign(first_seed(), short_or_full(2, 30))
    };
    let tally = tiny.run(|_| Ok(()), |_, _, _| {});
    if let Some((seed, failure)) = tally.failed.first_key_value() {
        panic!("{failure}\n{}", tiny.replay(*seed));
    }
}
