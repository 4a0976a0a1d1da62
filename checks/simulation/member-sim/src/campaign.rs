//! Runs seeds for the program and the tests, judges them by the known failures, and counts outcomes and excuses.

use std::collections::BTreeMap;
use std::fmt::Debug;

use crate::server::{self, Case, SCRIPTS};
use crate::{Excuse, KnownFailures, Run, groups};

/// The campaigns whose seeds choose combinations of faults. Each of the [`SCRIPTS`] is a campaign too.
pub const MATRICES: [&str; 5] = ["servers", "witness", "tiny", "triples", "groups"];

type Cap<'a> = &'a dyn Fn(Excuse, u64) -> u64;

/// The names of all campaigns.
pub fn names() -> impl Iterator<Item = &'static str> {
    MATRICES.into_iter().chain(SCRIPTS.map(|(name, _)| name))
}

/// Names the most drastic remedy, without its arguments.
fn outcome(remedies: Vec<impl Ord + Debug>) -> String {
    let text = remedies.iter().max().map(|remedy| format!("needed {remedy:?}"));
    let text = text.unwrap_or("healed without an operator".into());
    text.chars().take_while(|it| !"({".contains(*it)).collect()
}

/// The description of a seed's case, and its run.
fn run_seed(name: &str, seed: u64) -> (String, Run<String>) {
    let servers = |run: fn(Case, u64) -> Run<Vec<server::Remedy>>, case: Case| {
        (case.to_string(), run(case, seed).map(outcome))
    };
    match name {
        "servers" => servers(server::run, Case::of(seed)),
        "witness" => servers(server::run, Case::with_witness(seed)),
        "tiny" => servers(server::run_tiny, Case::of(seed)),
        "triples" => servers(server::run, Case::triple(seed)),
        "groups" => {
            let case = groups::Case::of(seed);
            (case.to_string(), groups::run(case, seed).map(outcome))
        }
        _ => {
            let (_, script) = SCRIPTS.iter().find(|(own, _)| *own == name).expect("a campaign");
            ("script".into(), script(seed).map(|()| "passed".into()))
        }
    }
}

/// Runs these seeds, and prints each result and the counts. Returns whether the campaign has passed. `cap` is
/// [`Excuse::cap`] unless the seeds were selected.
///
/// # Panics
/// If `name` is not among the [`names`].
#[must_use]
pub fn run(name: &str, seeds: impl IntoIterator<Item = u64>, cap: Cap, prints_logs: bool) -> bool {
    let (known, mut tally) = (KnownFailures::read(), Tally::default());
    for seed in seeds {
        let (case, run) = run_seed(name, seed);
        if prints_logs {
            println!("{}\nhash {:016x}", run.log.join("\n"), run.hash);
        }
        match known.judge(name, seed, run.result.as_ref().err().map(String::as_str)) {
            Ok(()) => {
                let (Ok(text) | Err(text)) = run.result.clone().map_err(|it| format!("known failure: {it}"));
                println!("seed {seed}: {case}: {text}");
                let outcome = run.result.unwrap_or("known failures".into());
                *tally.outcomes.entry(outcome).or_default() += 1;
            }
            Err(problem) => {
                println!("seed {seed} FAILED: {case}: {problem}");
                println!("  replay: cargo run -p quorate-member-sim -- {name} {seed} 1");
                tally.failed += 1;
            }
        }
        for (excuse, proof) in run.excuses {
            println!("  excused as {excuse:?}: {proof}");
            *tally.excuses.entry(excuse).or_default() += 1;
        }
    }
    // The caps follow from how often a fault is one of two.
    let faults = if name == "triples" { 3 } else { 2 };
    tally.report(&|excuse, cases| cap(excuse, cases * faults / 2))
}

#[derive(Default)]
struct Tally {
    outcomes: BTreeMap<String, u64>,
    excuses: BTreeMap<Excuse, u64>,
    failed: u64,
}

impl Tally {
    /// Prints the counts, and returns whether they are acceptable.
    fn report(&self, cap: Cap) -> bool {
        let cases = self.outcomes.values().sum::<u64>() + self.failed;
        for (outcome, count) in &self.outcomes {
            println!("{count:6} {outcome}");
        }
        println!("{:6} failed", self.failed);
        let mut has_passed = self.failed == 0;
        for (&excuse, &count) in &self.excuses {
            let cap = cap(excuse, cases);
            println!("{count:6} excused as {excuse:?}; more than {cap} fail the campaign");
            has_passed &= count <= cap;
        }
        has_passed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_or_too_many_excuses_fail_a_campaign() {
        let tally = |excused, failed| Tally {
            outcomes: [("passed".into(), 1000)].into(),
            excuses: [(Excuse::JoinedTwin, excused)].into(),
            failed,
        };
        assert!((2..100).all(|cases| Excuse::Preempted.cap(cases) < cases));
        assert!(tally(14, 0).report(&Excuse::cap));
        assert!(!tally(15, 0).report(&Excuse::cap) && !tally(0, 1).report(&Excuse::cap));
    }
}
