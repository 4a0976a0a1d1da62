//! Members lose their data and rejoin under new IDs. `quorate-sim --rejoin` runs more seeds.

use quorate_sim::rejoin::{self, Counts};
use quorate_testkit::campaign::{Seeds, replay};

const CAMPAIGN: &str = "-p quorate-sim --test all members_that_lose_their_data";

#[test]
fn members_that_lose_their_data_rejoin_safely() {
    let mut counts = Counts::new();
    let seeds = Seeds::new(12, 4);
    for seed in seeds.all() {
        match rejoin::run(seed) {
            Ok(more) if seeds.fixed.contains(&seed) => counts.extend(more),
            Ok(_) => {}
            Err(failure) => panic!("seed {seed}: {failure}\n  replay: {}", replay(seed, CAMPAIGN)),
        }
    }
    if seeds.fixed.is_empty() {
        return;
    }
    for what in [
        "damaged: a learner",
        "damaged: beside another voter",
        "damaged: during a change",
        "damaged: the leader",
        "denied: limit",
        "denied: unconfirmed",
        "majorities lost",
        "replacements granted",
        "requests interrupted",
        "requests without a place",
        "vacant places granted",
    ] {
        assert!(counts.contains_key(what), "no seed had {what:?}");
    }
}
