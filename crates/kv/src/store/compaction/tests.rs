//! Physical compaction removes exactly the unneeded rows, however it is divided into steps.

use std::collections::BTreeSet;

use quorate_base::{LogId, StateMachine};
use quorate_testkit::disk::MemDisk;

use super::*;
use crate::keyspace::horizons::Horizon;
use crate::store::file::{File, begin};
use crate::{Command, DeleteRangeRequest, Kv, Options, PutRequest, RequestOp, TxnRequest};

/// The revisions from 2 on. A lowercase letter puts that key, and an uppercase one deletes it.
const HISTORY: [&str; 5] = ["abcd", "AbC", "aBd", "D", "bcC"];
const UNLIMITED: (i64, usize) = (i64::MAX, usize::MAX);

fn store() -> File {
    let disk = MemDisk::default();
    let mut kv = Kv::open(disk.shared(), Options::default()).unwrap();
    let op = |letter: u8| {
        let key = vec![letter.to_ascii_lowercase()].into();
        if letter.is_ascii_lowercase() {
            RequestOp::Put(PutRequest {
                key,
                ..Default::default()
            })
        } else {
            RequestOp::DeleteRange(DeleteRangeRequest {
                key,
                ..Default::default()
            })
        }
    };
    let txn = |success| TxnRequest {
        success,
        ..Default::default()
    };
    for (index, letters) in (1..).zip(HISTORY) {
        // Only nested transactions may change a key twice.
        let ops = letters
            .bytes()
            .map(|letter| RequestOp::Txn(txn(vec![op(letter)]).into()));
        let txn = Command::Txn(txn(ops.collect()));
        kv.apply(LogId::new(1, index), &txn.encode()).unwrap();
    }
    kv.job(true).unwrap()().unwrap();
    File::open(&disk.copy(), &Options::default()).unwrap()
}

fn rows<R: Row>(txn: &WriteTransaction) -> BTreeSet<R::Key> {
    let table = txn.open_table(R::TABLE).unwrap();
    table
        .iter()
        .unwrap()
        .map(|row| R::get_key(row.unwrap().0.value()).unwrap())
        .collect()
}

/// The changes that a read or a watch from this revision on can see, and their keys.
fn needed(compacted: i64) -> (BTreeSet<Place>, BTreeSet<Bytes>) {
    let mut kept: Vec<(Place, Bytes)> = Vec::new();
    for (main, letters) in (2..).zip(HISTORY) {
        for (sub, letter) in (0..).zip(letters.bytes()) {
            let key = Bytes::from(vec![letter.to_ascii_lowercase()]);
            kept.retain(|(at, earlier)| main > compacted || at.0 == compacted || *earlier != key);
            kept.extend((main >= compacted || letter.is_ascii_lowercase()).then_some(((main, sub), key)));
        }
    }
    kept.into_iter().unzip()
}

#[test]
fn a_compaction_that_overtakes_another_at_any_step_leaves_only_the_needed_rows() {
    let file = store();
    for limits in [UNLIMITED, (1, usize::MAX), (i64::MAX, 0), (2, 2 * ROW_COST)] {
        for (first, second) in [(2, 3), (3, 4), (3, 6), (4, 5), (5, 6)] {
            for steps in 1.. {
                let (txn, mut state) = (begin(&file.db).unwrap(), file.state().unwrap());
                let mut run = |revision, steps| {
                    state.meta.compacted = revision;
                    let is_done = (0..steps).any(|_| {
                        compact(&txn, None, &mut state, None, limits, false).unwrap();
                        state.is_compacted()
                    });
                    if is_done {
                        let left = (rows::<Changes>(&txn), rows::<Keys>(&txn));
                        assert_eq!(left, needed(revision), "{first}, then {second}, by {limits:?}");
                    }
                    is_done
                };
                let was_done = run(first, steps);
                assert!(run(second, HISTORY.concat().len()), "each step advances");
                if was_done {
                    break;
                }
            }
        }
    }
}

#[test]
fn a_step_keeps_to_its_limits_and_continues_the_last_one_although_the_target_moves() {
    let file = store();
    // Each step has the compacted revision, and the number of changes that it removes.
    let by_revision = [(6, 0), (6, 5), (6, 3), (6, 2), (6, 0)];
    let by_two_changes = [(4, 0), (4, 0), (4, 3), (5, 2), (6, 3), (6, 2)];
    for (limits, steps) in [
        ((1, usize::MAX), &by_revision[..]),
        ((9, 2 * ROW_COST), &by_two_changes),
    ] {
        let (txn, mut state) = (begin(&file.db).unwrap(), file.state().unwrap());
        for &(revision, expected) in steps {
            state.meta.compacted = revision;
            let removed = compact(&txn, None, &mut state, None, limits, false).unwrap();
            assert_eq!(removed, expected, "{limits:?} at {revision}");
        }
    }
}

#[test]
fn only_a_full_pass_removes_what_an_earlier_release_has_left() {
    let file = store();
    let (txn, mut state) = (begin(&file.db).unwrap(), file.state().unwrap());
    (state.meta.compacted, state.physically_compacted) = (3, 2);
    for (all, revision) in [(false, 2), (true, 3)] {
        compact(&txn, None, &mut state, None, UNLIMITED, all).unwrap();
        assert_eq!(rows::<Changes>(&txn), needed(revision).0);
    }
}

#[test]
fn the_compaction_of_another_keyspace_leaves_etcds_rows() {
    let file = store();
    let (txn, mut state) = (begin(&file.db).unwrap(), file.state().unwrap());
    state.meta.own = [Some(Horizon::at(6)); 2];
    compact(&txn, None, &mut state, Some(Keyspace::Consul), UNLIMITED, false).unwrap();
    assert_eq!((rows::<Changes>(&txn), state.swept), (needed(0).0, [0, 5]));
}
