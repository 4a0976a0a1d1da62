//! Runs a range of seeds, and prints the failures and the counts.

use std::process::ExitCode;

use quorate_member_sim::{Excuse, campaign};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "usage: quorate-member-sim CAMPAIGN FIRST_SEED COUNT

One seed prints its log. The first 15680 seeds of `servers`, and the first 3872
of `groups`, have every case once. `witness` has the cases of `servers`, with two
or four voters, and `tiny` has them with tiny caches, buffers and thresholds.
`triples` has three random faults for each seed.
The other campaigns are scripts. A case must fail if checks/known-failures.txt
lists it, and pass otherwise.

Campaigns:";

fn main() -> ExitCode {
    if let [name, first, count] = &Vec::from_iter(std::env::args().skip(1))[..]
        && let (Ok(first), Ok(count @ 1..)) = (first.parse::<u64>(), count.parse::<u64>())
        && campaign::names().any(|known| known == name)
    {
        let has_passed = campaign::run(name, first..first.saturating_add(count), &Excuse::cap, count == 1);
        return ExitCode::from(u8::from(!has_passed));
    }
    eprintln!("{USAGE}");
    campaign::names().for_each(|name| eprintln!("  {name}"));
    ExitCode::from(2)
}
