//! Runs many seeds on several threads, and sums their results.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;

use super::{Counts, Params, Report, run};
use crate::failure::Failure;

/// The results of many seeds.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// The sum over the seeds that passed.
    pub counts: Counts,
    /// The seeds that failed.
    pub failed: BTreeMap<u64, Failure>,
}

/// Runs the seeds. With `twice`, a seed also fails if a second run differs from the first.
pub fn campaign(seeds: Range<u64>, threads: usize, twice: bool) -> Tally {
    let shared = Mutex::new((seeds, Tally::default()));
    let lock = || shared.lock().expect("runs catch their panics");
    let next = || lock().0.next();
    let work = || {
        while let Some(seed) = next() {
            let result = run_seed(seed, twice);
            let tally = &mut lock().1;
            match result {
                Ok(report) => {
                    for (what, count) in report.counts {
                        *tally.counts.entry(what).or_default() += count;
                    }
                }
                Err(failure) => drop(tally.failed.insert(seed, failure)),
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(work);
        }
    });
    std::mem::take(&mut lock().1)
}

fn run_seed(seed: u64, twice: bool) -> Result<Report, Failure> {
    let report = run(Params::draw(seed), false)?;
    if twice && run(Params::draw(seed), false)? != report {
        return Err(Failure::Correctness(
            "a second run differs from the first".to_owned(),
        ));
    }
    Ok(report)
}

/// The command that prints a seed's run.
pub fn replay(seed: u64) -> String {
    format!("cargo run --release -p quorate-sim -- --groups --seed {seed} --trace")
}
