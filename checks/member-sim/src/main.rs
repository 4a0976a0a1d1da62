//! Runs a range of seeds, and prints the failures and the counts.

use std::collections::BTreeMap;
use std::process::ExitCode;

use quorate_member_sim::{Run, groups, server};

const USAGE: &str = "usage: quorate-member-sim servers|witness|tiny|groups FIRST_SEED COUNT

One seed prints its log. The first 15680 seeds of `servers`, and the first 3872
of `groups`, have every case once. `witness` has the cases of `servers`, with two
or four voters, and `tiny` has them with tiny caches, buffers and thresholds.";

/// The case of a seed, and its run. The result is what it took to get a healthy cluster.
type Campaign = fn(u64) -> (String, Run<String>);

fn run_servers(
    run: fn(server::Case, u64) -> Run<Vec<server::Remedy>>,
    case: server::Case,
    seed: u64,
) -> (String, Run<String>) {
    // Two clusters that both serve are worse than any other outcome.
    let rank = |remedy: &server::Remedy| (*remedy == server::Remedy::ChooseCluster, remedy.clone());
    let run = run(case, seed).map(|remedies| match remedies.into_iter().max_by_key(rank) {
        None => "healed without an operator".into(),
        Some(server::Remedy::RecoverFrom(..)) => "needed RecoverFrom".into(),
        Some(remedy) => format!("needed {remedy:?}"),
    });
    (case.to_string(), run)
}

fn run_groups(seed: u64) -> (String, Run<String>) {
    let case = groups::Case::of(seed);
    let run = groups::run(case, seed).map(|remedies| match remedies.into_iter().max() {
        None => "healed without an operator".into(),
        Some(remedy) => format!("needed {remedy:?}"),
    });
    (case.to_string(), run)
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let number = |at: usize| arguments.get(at).and_then(|text| text.parse::<u64>().ok());
    let campaign: Option<Campaign> = match arguments.first().map(String::as_str) {
        Some("servers") => Some(|seed| run_servers(server::run, server::Case::of(seed), seed)),
        Some("witness") => Some(|seed| run_servers(server::run, server::Case::with_witness(seed), seed)),
        Some("tiny") => Some(|seed| run_servers(server::run_tiny, server::Case::of(seed), seed)),
        Some("groups") => Some(run_groups),
        _ => None,
    };
    let (Some(campaign), Some(first), Some(count), 3) = (campaign, number(1), number(2), arguments.len())
    else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    let (mut outcomes, mut failures) = (BTreeMap::<String, u64>::new(), 0);
    for seed in first..first.saturating_add(count) {
        let (case, run) = campaign(seed);
        if count == 1 {
            println!("{}\nhash {:016x}", run.log.join("\n"), run.hash);
        }
        match run.result {
            Ok(outcome) => {
                println!("seed {seed}: {case}: {outcome}");
                *outcomes.entry(outcome).or_default() += 1;
            }
            Err(violation) => {
                println!("seed {seed} FAILED: {case}: {violation}");
                failures += 1;
            }
        }
    }
    outcomes
        .iter()
        .for_each(|(outcome, count)| println!("{count:6} {outcome}"));
    println!("{failures:6} failed");
    ExitCode::from(u8::from(failures > 0))
}
