//! The whole simulation must be able to fail. With disks that lie about syncs, the same checks under the same
//! faults find the lost data. (Unit tests show for each check that it rejects forged data.)

use quorate_sim::failure::Failure;
use quorate_sim::params::{MS, Params, SEC};
use quorate_sim::plan::{Fault, Strike, When};
use quorate_sim::run;

/// A cluster that loses power again and again.
fn stormy(seed: u64) -> Params {
    let power = |n: u64| Strike {
        at: n * SEC,
        when: When::Now,
        fault: Fault::PowerLoss {
            leader: n.is_multiple_of(2),
            down: 300 * MS,
        },
    };
    Params {
        plan: (3..55).map(power).collect(),
        ..Params::draw(seed)
    }
}

#[test]
fn disks_that_lie_about_syncs_are_detected() {
    for seed in 0..10 {
        let (failure, _) = run(
            Params {
                lying_disks: true,
                ..stormy(seed)
            },
            false,
        )
        .expect_err("a disk that forgets what it confirmed cannot go unnoticed");
        // Either the log itself shows that data is lost, or an invariant does.
        let found = match &failure {
            Failure::Crash(why) => why.contains("refuses to start"),
            Failure::Correctness(_) => true,
            Failure::Liveness(_) => false,
        };
        assert!(found, "seed {seed}: {failure}");
    }
}

#[test]
fn the_same_power_losses_on_honest_disks_lose_nothing() {
    for seed in 0..4 {
        let report = run(stormy(seed), false).unwrap_or_else(|(failure, _)| panic!("seed {seed}: {failure}"));
        assert!(report.calls.len() >= 1_000);
    }
}
