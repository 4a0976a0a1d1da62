//! Members lose their data and rejoin under new IDs. `quorate-sim --rejoin` runs more seeds.

use quorate_sim::rejoin::{self, Counts};

#[test]
fn members_that_lose_their_data_rejoin_safely() {
    let mut counts = Counts::new();
    for seed in 0..16 {
        match rejoin::run(seed) {
            Ok(more) => counts.extend(more),
            Err(failure) => panic!("seed {seed}: {failure}"),
        }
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
