//! Correct state machines pass, and the runs exercise what they claim.

use std::cell::RefCell;

use quorate::typed::{self, TypedState};
use quorate::{LogId, SessionCommand};
use quorate_test_cluster::{FailureKind, Rng, TestCluster};

use crate::journal::{self, Flaw};
use crate::tally::{Quirk, cluster, command};

#[test]
fn a_default_run_injects_every_fault() {
    let report = cluster(Quirk::None).compare_outputs().run(command).unwrap();
    println!("{report:?}");
    assert_eq!((report.seeds, report.joins), (20, 20));
    for (what, count, per_seed) in [
        ("commands", report.commands, 30),
        ("states", report.state_comparisons, 60),
        ("outputs", report.output_comparisons, 30),
        ("crashes", report.crashes, 7),
        ("restarts", report.restarts, 7),
        ("interrupted writes", report.interrupted_writes, 1),
        ("partitions", report.partitions, 3),
        ("leader changes", report.leader_changes, 2),
        ("checkpoints", report.checkpoints, 4),
        ("snapshot installs", report.snapshot_installs, 2),
        ("crashes that lost data", report.lossy_crashes, 2),
    ] {
        assert!(count >= per_seed * report.seeds, "{what}: {report:?}");
    }
}

#[test]
fn many_seeds_raise_no_false_alarm() {
    let full = std::env::var_os("QUORATE_TEST_FULL").is_some();
    let seeds = if full { 1000 } else { 20 };
    cluster(Quirk::None).seed(1000).seeds(seeds).run(command).unwrap();
    for members in [3, 4, 5] {
        let cluster = journal::cluster(Flaw::None).members(members).rounds(3);
        let report = cluster.seeds(seeds / 2).run(command).unwrap();
        assert!(report.snapshot_installs >= 2 * report.seeds, "{report:?}");
    }
}

#[test]
fn a_hash_map_passes_with_a_projection() {
    let cluster = cluster(Quirk::UnorderedSnapshot).compare_by(|tally| tally.counts.clone());
    assert!(cluster.run(command).unwrap().snapshot_installs > 0);
}

#[test]
fn a_hash_map_passes_with_a_state_hash() {
    assert!(cluster(Quirk::Hashed).run(command).unwrap().snapshot_installs > 0);
}

#[test]
fn unordered_snapshot_bytes_get_a_remedy() {
    let failure = cluster(Quirk::UnorderedSnapshot).run(command).unwrap_err();
    assert!(failure.to_string().contains("use `compare_by`"), "{failure}");
}

#[test]
fn a_machine_that_keeps_nothing_passes_without_snapshots() {
    let report = journal::cluster(Flaw::Volatile).run(command).unwrap();
    assert_eq!((report.checkpoints, report.snapshot_installs), (0, 0));
    assert!(report.restarts > 0);
}

#[test]
fn an_interrupted_restore_may_lose_the_old_state() {
    journal::cluster(Flaw::WipesBeforeRestore).run(command).unwrap();
}

#[test]
fn a_seed_gives_the_same_run_alone_as_among_others() {
    let run = |first, seeds| {
        let (commands, mut counter) = (RefCell::new(Vec::new()), 0u8);
        let seen = &commands;
        let generate = move |rng: &mut Rng| {
            counter = counter.wrapping_add(rng.below(3) as u8);
            seen.borrow_mut().push(counter);
            vec![counter]
        };
        let report = cluster(Quirk::None)
            .seed(first)
            .seeds(seeds)
            .run(generate)
            .unwrap();
        (report, commands.into_inner())
    };
    let (both, alone) = std::thread::scope(|scope| {
        let (both, alone) = (scope.spawn(|| run(5, 2)), scope.spawn(|| run(6, 1)));
        (both.join().unwrap(), alone.join().unwrap())
    });
    assert!(both.1.ends_with(&alone.1) && !both.1.starts_with(&alone.1));
    assert_eq!(alone, run(6, 1));
}

#[test]
fn runs_that_would_check_nothing_are_refused() {
    let correct = || cluster(Quirk::None);
    for cluster in [
        correct().members(2),
        correct().members(10),
        correct().seeds(0),
        correct().rounds(0),
    ] {
        assert_eq!(cluster.run(command).unwrap_err().kind, FailureKind::Usage);
    }
    assert_eq!(
        correct().members(0).start(1).unwrap_err().kind,
        FailureKind::Usage
    );
    let too_large = bytes::Bytes::from(vec![0; 2 << 20]);
    let failure = correct().run(|_| too_large.clone()).unwrap_err();
    assert_eq!(failure.kind, FailureKind::Usage);
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Total(u64);

impl TypedState for Total {
    type Command = u64;
    type Reply = ();

    fn apply(&mut self, _: LogId, n: u64) {
        self.0 += n;
    }
}

#[test]
fn a_run_whose_commands_never_reach_apply_is_refused() {
    let cluster = TestCluster::new(typed::open::<Total>).seeds(1);
    // Opening a session changes the table of sessions, but not the state under test.
    for command in ["1".into(), SessionCommand::Open { limit: 9 }.encode()] {
        let failure = cluster.run(|_| command.clone()).unwrap_err();
        assert_eq!(failure.kind, FailureKind::Usage);
        assert!(
            failure.to_string().contains("`typed::encode_command`"),
            "{failure}"
        );
    }
    let command = typed::encode_command::<Total>(&1).unwrap();
    assert!(cluster.run(|_| command.clone()).unwrap().commands > 0);
}
