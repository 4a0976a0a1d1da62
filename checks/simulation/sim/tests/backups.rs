//! The backup archive under simulation: see `quorate_sim::backups`.

use quorate_sim::backups::{Coverage, run, scripts};
use quorate_testkit::campaign::{Seeds, replay, short_or_full, with_replay};

const CAMPAIGN: &str = "-p quorate-sim --test all every_offered_revision";

#[test]
fn every_offered_revision_restores_the_state_that_its_cluster_had() {
    let mut total = Coverage::new();
    let mut failures = Vec::new();
    let seeds = Seeds::new(short_or_full(0, 12), 1);
    // Without fixed seeds, the totals are only printed.
    let counts = |seed| seeds.fixed.is_empty() || seeds.fixed.contains(&seed);
    for seed in seeds.all() {
        match with_replay(seed, CAMPAIGN, || run(seed)) {
            Ok(coverage) if counts(seed) => {
                for (what, count) in coverage {
                    *total.entry(what).or_default() += count;
                }
            }
            Ok(_) => {}
            Err(failure) => failures.push(format!(
                "seed {seed}: {failure}\n  replay: {}",
                replay(seed, CAMPAIGN)
            )),
        }
    }
    println!("{total:#?}");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    if !seeds.fixed.is_empty() {
        for what in [
            "burst",
            "outage",
            "two writers",
            "snapshot install",
            "recovery",
            "rollback",
            "clone",
            "gap",
            "pruning",
            "restore by time",
            "clock ahead",
            "clock behind",
            "timeline: Recovered",
            "timeline: Diverged",
            "timeline: Gap",
        ] {
            assert!(total.contains_key(what), "no run had this: {what}");
        }
    }
}

/// In this run, a deposed leader's log is replaced by a snapshot while its writer still runs.
#[test]
fn a_deposed_leader_starts_no_timeline() {
    let coverage = run(74).expect("no false gap");
    assert!(coverage.contains_key("two writers") && coverage.contains_key("snapshot install"));
}

#[test]
fn a_seed_is_one_run() {
    assert_eq!(run(1), run(1));
}

#[test]
fn a_clock_step_costs_only_the_times_around_it() {
    for error in [600_000, -600_000] {
        scripts::clock_step(error).expect("the right states");
    }
}

#[test]
fn a_step_forward_is_noticed_without_writes() {
    scripts::idle_clock_step(100_000, true).expect("the right states");
}

#[test]
fn a_step_back_is_noticed_without_writes() {
    scripts::idle_clock_step(-100_000, true).expect("the right states");
}

#[test]
fn a_step_back_of_less_than_a_minute_is_noticed_without_writes() {
    scripts::idle_clock_step(-30_000, false).expect("the right states");
}

#[test]
fn a_shutdown_after_an_outage_keeps_its_times_restorable() {
    scripts::shutdown_after_outage().expect("the right states");
}

#[test]
fn a_loss_after_a_recovery_is_reported() {
    scripts::loss_after_fork(true).expect("reports");
}

#[test]
fn a_loss_after_a_rollback_is_reported() {
    scripts::loss_after_fork(false).expect("reports");
}

#[test]
fn a_lost_or_corrupt_piece_is_reported_and_followed_by_a_new_base() {
    scripts::damaged_pieces().expect("a repaired backup");
}

#[test]
fn members_with_stores_of_their_own_report_it() {
    scripts::unshared_stores().expect("reports");
}

#[test]
fn a_cluster_that_starts_empty_reports_its_former_timeline() {
    scripts::empty_start().expect("a report");
}

#[test]
fn pruning_keeps_the_last_command_of_an_idle_cluster() {
    scripts::idle_pruning().expect("one timeline");
}

#[test]
fn pruning_keeps_a_timeline_that_a_fork_depends_on() {
    scripts::dependent_fork().expect("a restorable fork");
}
