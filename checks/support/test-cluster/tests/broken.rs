//! A default run finds each of the usual bugs, and says where.

use std::cell::Cell;

use quorate::{Checkpointed, Index, NodeId};
use quorate_test_cluster::{Failure, FailureKind, Rng, TestCluster};

use crate::journal::{self, Flaw};
use crate::tally::{Quirk, TRIGGER, Tally, cluster, command};

/// A crash at the end of a restore makes a wrong snapshot show at the restart.
const LOADING: [FailureKind; 2] = [FailureKind::RestartDiffers, FailureKind::SnapshotDiffers];

fn failure(quirk: Quirk) -> Failure {
    cluster(quirk).run(command).expect_err("the bug is found")
}

#[test]
fn a_non_deterministic_apply_is_traced_to_its_command() {
    for quirk in [
        Quirk::ProcessCounter,
        Quirk::Random,
        Quirk::MapOrder,
        Quirk::Seconds,
    ] {
        let failure = failure(quirk);
        assert_eq!(failure.kind, FailureKind::StateDiffers, "{quirk:?}: {failure}");
        // Two members can agree by chance on a second or on an order. A later one may then differ in a batch.
        if matches!(quirk, Quirk::ProcessCounter | Quirk::Random) {
            assert_eq!(failure.command.as_deref(), Some(TRIGGER), "{failure}");
        }
    }
}

#[test]
fn a_failure_says_where_it_is_and_can_be_replayed() {
    let failure = cluster(Quirk::Random).seed(40).seeds(5).run(command).unwrap_err();
    let (text, index) = (format!("{failure:?}"), failure.index.unwrap());
    let [first, second] = failure.members[..] else {
        panic!("two members differ: {failure}");
    };
    assert_ne!(first, second);
    for part in [
        format!("seed 40: the states differ after entry {index}\n  member {first}"),
        format!("\n  member {second}"),
        format!("entry {index} is the command b\"\\x07\""),
        "`.seed(40)`".to_owned(),
    ] {
        assert!(text.contains(&part), "no {part} in {text}");
    }
    let again = cluster(Quirk::Random).seed(40).run(command).unwrap_err();
    assert_eq!((again.index, again.members), (failure.index, failure.members));
}

#[test]
fn a_failure_of_a_deterministic_machine_is_replayed_exactly() {
    let failure = journal::cluster(Flaw::TornRecord).run(command).unwrap_err();
    let again = journal::cluster(Flaw::TornRecord).seed(failure.seed).run(command);
    assert_eq!(again, Err(failure));
}

#[test]
fn a_failure_names_the_seed_that_failed() {
    // Each seed has a clone of the generator, with its own `is_new`.
    let (seeds, mut is_new) = (&Cell::new(0), true);
    let generate = move |_: &mut Rng| {
        seeds.set(seeds.get() + u64::from(std::mem::take(&mut is_new)));
        if seeds.get() == 3 { TRIGGER } else { b"a" }
    };
    assert_eq!(cluster(Quirk::Panics).run(generate).unwrap_err().seed, 2);
}

#[test]
fn an_output_in_map_order_is_found_if_outputs_are_compared() {
    let cluster = cluster(Quirk::MapOrderInOutput).compare_outputs();
    let failure = cluster.run(command).unwrap_err();
    assert_eq!(failure.kind, FailureKind::OutputDiffers, "{failure}");
    assert_eq!(failure.command.as_deref(), Some(TRIGGER));
}

#[test]
fn a_state_hash_that_differs_for_equal_states_is_found() {
    let cluster = cluster(Quirk::UnorderedHash).compare_by(|tally| tally.sorted());
    let failure = cluster.run(command).unwrap_err();
    assert!(failure.to_string().contains("state hash"), "{failure}");
}

#[test]
fn a_state_that_depends_on_batches_is_found() {
    let failure = failure(Quirk::CountsBatches);
    assert!(failure.to_string().contains("after a batch of"), "{failure}");
}

#[test]
fn another_initial_state_is_found_on_a_joiner() {
    let opened = Cell::new(0);
    let cluster = TestCluster::new(move |disk| {
        // The founders agree. They keep their initial state when they restart.
        opened.set(opened.get() + 1);
        let initial = Tally {
            total: u64::from(opened.get() > 3),
            ..Tally::default()
        };
        Checkpointed::open(disk, initial)
    });
    let failure = cluster.run(command).unwrap_err();
    assert_eq!(failure.kind, FailureKind::InitialStateDiffers, "{failure}");
    assert_eq!(failure.members, [NodeId(1), NodeId(4)]);
    assert_eq!(failure.index, Some(Index::ZERO));
}

#[test]
fn a_field_that_is_not_loaded_is_found() {
    assert!(LOADING.contains(&failure(Quirk::LoadForgets).kind));
    assert_eq!(failure(Quirk::LoadMerges).kind, FailureKind::SnapshotDiffers);
}

#[test]
fn a_field_that_is_not_saved_is_found_by_a_projection_or_by_outputs() {
    let projected = cluster(Quirk::SaveForgets).compare_by(|tally| tally.sorted());
    assert!(LOADING.contains(&projected.run(command).unwrap_err().kind));

    let failure = cluster(Quirk::SaveForgets)
        .compare_outputs()
        .run(command)
        .unwrap_err();
    assert_eq!(failure.kind, FailureKind::OutputDiffers);
    let text = failure.to_string();
    assert!(
        text.contains("(restarted at") || text.contains("(restored a snapshot"),
        "{text}"
    );
}

#[test]
fn panics_and_reported_failures_name_their_command() {
    for (quirk, why) in [
        (Quirk::Panics, "`apply` panicked: seven is not supported"),
        (Quirk::ReportsFailure, "the index is corrupt"),
    ] {
        let failure = failure(quirk);
        assert_eq!(failure.kind, FailureKind::MemberFailed);
        assert_eq!(failure.command.as_deref(), Some(TRIGGER));
        assert!(failure.to_string().contains(why), "{failure}");
    }
}

#[test]
fn the_bugs_of_a_storage_engine_are_found() {
    for (flaw, kind) in [
        (Flaw::NoSync, FailureKind::NotDurable),
        (Flaw::DurableWhenApplied, FailureKind::NotDurable),
        (Flaw::RestoreWithoutSync, FailureKind::NotDurable),
        (Flaw::TornRecord, FailureKind::RestartDiffers),
        (Flaw::SkipIgnored, FailureKind::MemberFailed),
        (Flaw::WithoutOutputDiffers, FailureKind::StateDiffers),
    ] {
        let result = journal::cluster(flaw).run(command);
        assert_eq!(
            result.as_ref().map_err(|failure| failure.kind),
            Err(kind),
            "{flaw:?}: {result:?}"
        );
    }
}

#[test]
fn a_snapshot_that_changes_while_it_is_read_is_found() {
    let failure = journal::cluster(Flaw::LiveSnapshot).run(command).unwrap_err();
    assert!(LOADING.contains(&failure.kind), "{failure}");
}
