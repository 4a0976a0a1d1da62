//! A slice of each campaign, and the cases that show that the checks notice what they should.

use std::fmt::Display;

use quorate_member_sim::{Excuse, KnownFailures, Run, campaign, groups, server};
use quorate_testkit::campaign::{Seeds, first_seed, is_full, short_or_full};

fn passed<T>(mut run: Run<T>, case: impl Display, seed: u64, allowed: &[Excuse]) -> T {
    run.excuses.retain(|excuse, _| !allowed.contains(excuse));
    run.expect_success(format!("{case}, seed {seed}"))
}

#[track_caller]
fn check(name: &str, seeds: impl IntoIterator<Item = u64>) {
    assert!(
        campaign::run(name, seeds, &Excuse::cap, false),
        "`{name}` has failed; see its output"
    );
}

/// Selected seeds have no typical share of excuses. Each of `excuses` may be used by one case.
#[track_caller]
fn check_selected(name: &str, seeds: impl IntoIterator<Item = u64>, excuses: &[Excuse]) {
    let cap = |excuse, _| excuses.iter().filter(|it| **it == excuse).count() as u64;
    assert!(
        campaign::run(name, seeds, &cap, false),
        "`{name}` has failed; see its output"
    );
}

mod known_failures {
    use super::*;

    /// A failing case waits for every deadline, so a short run takes only one.
    #[test]
    fn listed_cases_fail() {
        let mut cases = Vec::new();
        for entry in KnownFailures::read().0 {
            if campaign::MATRICES.contains(&&*entry.check) {
                cases.push((
                    entry.check,
                    entry.case.parse::<u64>().expect("a matrix is listed by seed"),
                ));
            } else {
                let is_read = campaign::names()
                    .chain(["limits"])
                    .any(|name| name == entry.check);
                assert!(is_read, "no check reads {entry:?}");
            }
        }
        let first = first_seed() as usize % cases.len().max(1);
        cases.rotate_left(first);
        cases.truncate(short_or_full(1, usize::MAX));
        cases.retain(|(name, seed)| !campaign::run(name, [*seed], &Excuse::cap, false));
        assert!(cases.is_empty(), "these do not fail as listed: {cases:?}");
    }

    #[test]
    fn scripts_end_as_listed() {
        for (name, _) in server::SCRIPTS {
            check_selected(name, 0..short_or_full(1, 4), &[]);
        }
    }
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
        allowed: &[Excuse],
    ) -> Vec<Remedy> {
        let case = Case {
            faults,
            overlaps,
            auto_rejoin: true,
            voters: 3,
            third: None,
            has_partitions: false,
        };
        seeds
            .into_iter()
            .flat_map(|seed| passed(server::run(case, seed), case, seed, allowed))
            .collect()
    }

    #[test]
    fn pairs_of_faults() {
        check("servers", Seeds::new(0, short_or_full(8, Case::PAIRS)).all());
    }

    #[test]
    fn pairs_of_faults_with_a_witness() {
        check("witness", Seeds::new(0, short_or_full(6, Case::PAIRS)).all());
    }

    #[test]
    fn pairs_of_faults_with_tiny_limits() {
        check("tiny", Seeds::new(4, 0).all());
    }

    #[test]
    fn triples_of_faults() {
        check("triples", Seeds::new(0, short_or_full(2, 50)).all());
    }

    #[test]
    fn one_seed_gives_one_run() {
        for seed in Seeds::new(0, short_or_full(1, 20)).all() {
            let [first, second, other] = [seed, seed, !seed].map(|world| server::run(Case::of(seed), world));
            assert_eq!((first.hash, first.log), (second.hash, second.log), "seed {seed}");
            assert_ne!(first.hash, other.hash);
        }
    }

    /// A conflict with a former member stayed on record, and a cover from before a rollback never ended.
    #[test]
    fn pairs_that_once_failed_with_a_witness() {
        check_selected(
            "witness",
            [462, 421],
            &[Excuse::NotYetCompared, Excuse::DeletedFiles],
        );
    }

    /// A lost successor has retired the record, all members refuse foreign directories, a waiting member gets another
    /// directory, a repair's only source cannot catch up, and an address leads to a twin.
    #[test]
    fn pairs_that_once_had_no_remedy_with_a_witness() {
        check_selected("witness", [239, 4323, 6623, 12173, 1657], &[Excuse::JoinedTwin]);
    }

    /// A clone at an unregistered address leads a fork, and the only voter is wiped while a member joins it.
    #[test]
    fn pairs_that_once_had_the_wrong_remedy_with_a_witness() {
        check_selected("witness", [4864, 12073], &[Excuse::UnrefusableClone]);
    }

    /// A takeover with a slow store needed one more read, and `doctor` counted a disputed store.
    #[test]
    fn pairs_that_once_refuted_doctor_with_a_witness() {
        check_selected("witness", [10244, 6905], &[Excuse::NotYetCompared]);
    }

    /// A voter with a twin's directory reaches the twin's peers, a learner's address leads to a twin, and so do those of a wiped voter
    /// and of a recovery's source.
    #[test]
    fn pairs_that_once_failed_with_a_twin() {
        check_selected(
            "servers",
            [1679216809, 324, 233, 16161, 3308],
            &[Excuse::JoinedTwin],
        );
    }

    /// A member has an ID that the cluster does not know, a recovery is requested from an empty member, and only a
    /// learner has an intact store.
    #[test]
    fn pairs_that_once_named_no_remedy() {
        check_selected("servers", [17697, 2631426975, 2370, 6041], &[]);
    }

    /// The cluster is recovered on both sides of a partition, and from another member after a recovery has failed.
    #[test]
    fn a_second_recovery_ends_with_one_cluster() {
        check_selected("servers", [5688], &[Excuse::RivalRecoveries]);
        check_selected("triples", [821], &[]);
    }

    #[test]
    fn a_repair_on_a_full_disk_keeps_a_log_that_cannot_make_enough_space() {
        check_selected("tiny", [3283, 4768, 5365, 7399, 12664], &[]);
    }

    #[test]
    fn the_alarm_ends_for_a_disk_that_was_full_only_during_a_repair() {
        check_selected("servers", [7960], &[]);
    }

    #[test]
    fn a_member_that_rejoins_by_itself_logs_no_manual_remedy() {
        for fault in [RolledBack, CorruptLog, Wiped] {
            let case = Case {
                faults: [(fault, Follower), (Down, Same)],
                overlaps: false,
                auto_rejoin: true,
                voters: 3,
                third: None,
                has_partitions: false,
            };
            let mut log = Vec::new();
            let has_rejoined = |log: &[String]| {
                log.iter()
                    .any(|line| line.contains("asks the cluster for a new ID"))
            };
            for seed in 0..4 {
                let run = server::run(case, seed);
                log.extend(run.log.clone());
                passed(run, case, seed, &[]);
                if !is_full() && has_rejoined(&log) {
                    break;
                }
            }
            assert!(has_rejoined(&log), "{case}");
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
        assert_eq!(
            run([(Wiped, Leader), (CorruptLog, Follower)], false, 0..1, &[]),
            []
        );
        assert_eq!(
            run(
                [(CorruptStore, Leader), (Diverged, Follower)],
                false,
                0..1,
                &[Excuse::NotYetCompared]
            ),
            []
        );
    }

    #[test]
    fn a_lost_majority_is_never_replaced_without_an_operator() {
        let remedies = run(
            [(Wiped, Majority), (PowerFailure, Same)],
            true,
            0..2,
            &[Excuse::DeletedFiles],
        );
        assert!(
            remedies
                .iter()
                .any(|remedy| matches!(remedy, Remedy::RecoverFrom { .. })),
            "{remedies:?}"
        );
    }

    #[test]
    fn rejected_data_does_not_start_again() {
        run(
            [(RolledBack, Majority), (Down, Same)],
            false,
            0..4,
            &[Excuse::DeletedFiles],
        );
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
            .for_each(|seed| drop(passed(groups::run(case, seed), case, seed, &[])));
    }

    #[test]
    fn pairs_of_events() {
        check("groups", Seeds::new(0, short_or_full(4, Case::PAIRS)).all());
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
