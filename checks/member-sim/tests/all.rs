//! A slice of each campaign, and the cases that show that the checks notice what they should.

use std::fmt::Display;

use quorate_member_sim::{Run, groups, server};
use quorate_testkit::campaign::{Seeds, short_or_full};

fn passed<T>(run: Run<T>, case: impl Display, seed: u64) -> T {
    run.expect_success(format!("{case}, seed {seed}"))
}

mod servers {
    use server::Fault::*;
    use server::Target::*;
    use server::{Case, Fault, Remedy, Target};

    use super::*;

    /// Runs one case with these seeds, and returns the remedies of all runs.
    fn run(
        faults: [(Fault, Target); 2],
        overlaps: bool,
        seeds: impl IntoIterator<Item = u64>,
    ) -> Vec<Remedy> {
        let case = Case {
            faults,
            overlaps,
            auto_rejoin: true,
            voters: 3,
        };
        seeds
            .into_iter()
            .flat_map(|seed| passed(server::run(case, seed), case, seed))
            .collect()
    }

    #[test]
    fn pairs_of_faults() {
        for seed in Seeds::new(0, short_or_full(14, Case::PAIRS)).all() {
            println!("cargo run -p quorate-member-sim -- servers {seed} 1");
            passed(server::run(Case::of(seed), seed), Case::of(seed), seed);
        }
    }

    #[test]
    fn pairs_of_faults_with_a_witness() {
        for seed in Seeds::new(0, short_or_full(10, Case::PAIRS)).all() {
            println!("cargo run -p quorate-member-sim -- witness {seed} 1");
            let case = Case::with_witness(seed);
            passed(server::run(case, seed), case, seed);
        }
    }

    #[test]
    fn pairs_of_faults_with_tiny_limits() {
        for seed in Seeds::new(4, 0).all() {
            println!("cargo run -p quorate-member-sim -- tiny {seed} 1");
            passed(server::run_tiny(Case::of(seed), seed), Case::of(seed), seed);
        }
    }

    #[test]
    fn one_seed_gives_one_run() {
        for seed in Seeds::new(0, short_or_full(2, 20)).all() {
            let [first, second, other] = [seed, seed, !seed].map(|world| server::run(Case::of(seed), world));
            assert_eq!((first.hash, first.log), (second.hash, second.log), "seed {seed}");
            assert_ne!(first.hash, other.hash);
        }
    }

    /// A conflict with a former member stayed on record, and a cover from before a rollback never ended.
    #[test]
    fn pairs_that_once_failed_with_a_witness() {
        for seed in [462, 421] {
            let case = Case::with_witness(seed);
            passed(server::run(case, seed), case, seed);
        }
    }

    /// A voter with a twin's directory reaches the twin's peers, a learner's address leads to a twin, and so does a wiped voter's.
    #[test]
    fn pairs_that_once_failed_with_a_twin() {
        for seed in [1679216809, 324, 233, 481] {
            passed(server::run(Case::of(seed), seed), Case::of(seed), seed);
        }
    }

    /// A member has an ID that the cluster does not know, a recovery is requested from an empty member, and only a
    /// learner has an intact store.
    #[test]
    fn pairs_that_once_named_no_remedy() {
        for seed in [2017, 2631426975, 2370, 6041] {
            passed(server::run(Case::of(seed), seed), Case::of(seed), seed);
        }
    }

    #[test]
    fn the_alarm_ends_for_a_disk_that_was_full_only_during_a_repair() {
        let seed = 7960;
        passed(server::run(Case::of(seed), seed), Case::of(seed), seed);
    }

    #[test]
    fn a_member_that_rejoins_by_itself_logs_no_manual_remedy() {
        for fault in [RolledBack, CorruptLog, Wiped] {
            let case = Case {
                faults: [(fault, Follower), (Down, Same)],
                overlaps: false,
                auto_rejoin: true,
                voters: 3,
            };
            let log = Vec::from_iter((0..4).flat_map(|seed| server::run(case, seed).log));
            assert!(
                log.iter()
                    .any(|line| line.contains("asks the cluster for a new ID"))
            );
            // Its peers do not know its flags.
            let mut own = log.iter().filter(|line| !line.contains("rejected a connection"));
            let remedies = ["remove this member", "remove the member", "replace this member"];
            assert_eq!(
                own.find(|line| remedies.iter().any(|words| line.contains(words))),
                None
            );
        }
    }

    #[test]
    fn single_losses_need_no_operator() {
        assert_eq!(run([(Wiped, Leader), (CorruptLog, Follower)], false, 0..1), []);
        assert_eq!(
            run([(CorruptStore, Leader), (Diverged, Follower)], false, 0..1),
            []
        );
    }

    #[test]
    fn a_lost_majority_is_never_replaced_without_an_operator() {
        let remedies = run([(Wiped, Majority), (PowerFailure, Same)], true, 0..2);
        assert!(
            remedies
                .iter()
                .any(|remedy| matches!(remedy, Remedy::RecoverFrom(..))),
            "{remedies:?}"
        );
    }

    #[test]
    fn rejected_data_does_not_start_again() {
        run([(RolledBack, Majority), (Down, Same)], false, 0..4);
    }
}

mod many_groups {
    use groups::Event::*;
    use groups::Target::*;
    use groups::{Case, Event, Target};

    use super::*;

    fn run(events: [(Event, Target); 2], seeds: impl IntoIterator<Item = u64>) {
        let case = Case {
            events,
            overlaps: false,
        };
        seeds
            .into_iter()
            .for_each(|seed| drop(passed(groups::run(case, seed), case, seed)));
    }

    #[test]
    fn pairs_of_events() {
        for seed in Seeds::new(0, short_or_full(6, Case::PAIRS)).all() {
            println!("cargo run -p quorate-member-sim -- groups {seed} 1");
            passed(groups::run(Case::of(seed), seed), Case::of(seed), seed);
        }
    }

    #[test]
    fn one_seed_gives_one_run() {
        for seed in Seeds::new(0, short_or_full(1, 10)).all() {
            let [first, second] = [seed; 2].map(|seed| groups::run(Case::of(seed), seed));
            assert_eq!((first.hash, first.log), (second.hash, second.log), "seed {seed}");
        }
    }

    #[test]
    fn a_restarted_host_does_not_create_a_deleted_replica() {
        run([(Move, All), (Restart, All)], 0..1);
    }
}
