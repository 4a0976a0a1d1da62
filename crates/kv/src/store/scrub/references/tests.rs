//! A valid tree with one missing or outdated row is damage. A salvage of it keeps each key or names it.

use std::collections::BTreeMap;

use quorate_base::{LogId, StateMachine};
use quorate_testkit::disk::MemDisk;

use super::*;
use crate::keyspace::horizons::Horizon;
use crate::store::file::{File, begin};
use crate::store::meta;
use crate::store::pieces::Pieces;
use crate::store::row::Definition;
use crate::{Command, DeleteRangeRequest, Kv, Options, PutRequest, RangeRequest, StoreSalvage};

fn write(disk: &MemDisk, commands: &[Command]) {
    write_with(disk, Options::default(), commands);
}

fn write_with(disk: &MemDisk, options: Options, commands: &[Command]) {
    let mut kv = Kv::open(disk.shared(), options).unwrap();
    for command in commands {
        kv.apply(LogId::new(1, kv.applied().index.next().get()), &command.encode())
            .unwrap();
    }
    while let Some(job) = kv.job(true) {
        job().unwrap();
    }
}

fn put(key: &'static str, bytes: usize, lease: i64) -> Command {
    Command::Put(PutRequest {
        key: key.into(),
        value: vec![1; bytes].into(),
        lease,
        ..PutRequest::default()
    })
}

fn delete(key: &'static str) -> Command {
    Command::DeleteRange(DeleteRangeRequest {
        key: key.into(),
        ..DeleteRangeRequest::default()
    })
}

fn rows(disk: &MemDisk, table: Definition) -> BTreeMap<Bytes, Bytes> {
    Readable::open(disk)
        .unwrap()
        .pages
        .rows(table, &[])
        .map(Result::unwrap)
        .collect()
}

fn with_row(disk: &MemDisk, table: Definition, key: &[u8], value: Option<&Bytes>) -> MemDisk {
    let disk = disk.copy();
    let file = File::open(&disk, &Options::default()).unwrap();
    let txn = begin(&file.db).unwrap();
    let mut rows = txn.open_table(table).unwrap();
    match value {
        Some(value) => drop(rows.insert(key, &value[..]).unwrap()),
        None => drop(rows.remove(key).unwrap()),
    }
    drop(rows);
    txn.commit().unwrap();
    disk
}

#[test]
fn every_missing_or_outdated_row_is_found() {
    let (disk, options) = (MemDisk::default(), Options::default());
    write(
        &disk,
        &[Command::grant(7, 60), put("cold", 1, 0), put("gone", 1, 0)],
    );
    let first = disk.copy();
    let compact = Command::Compact {
        revision: 5,
        physical: true,
    };
    write(
        &disk,
        &[
            delete("gone"),
            put("last", 1, 0),
            compact,
            put("a", 1, 7),
            put("b", 1, 0),
        ],
    );
    let second = disk.copy();
    write(&disk, &[put("a", 9000, 0), delete("b"), put("c", 1, 7)]);
    let intact = Kv::open_verified(disk.copy().shared(), options.clone()).unwrap();

    let mut cases = 0;
    for table in [Keys::TABLE, Changes::TABLE, Attached::TABLE, Pieces::TABLE] {
        let now = rows(&disk, table);
        let earlier = rows(&first, table).into_iter().chain(rows(&second, table));
        let outdated = earlier
            .filter(|(key, row)| now.get(key) != Some(row))
            .map(|(key, row)| (key, Some(row)));
        for (key, row) in outdated.chain(now.keys().map(|key| (key.clone(), None))) {
            let (damaged, new) = (with_row(&disk, table, &key, row.as_ref()), MemDisk::default());
            let error = Kv::open_verified(damaged.shared(), options.clone()).err();
            assert!(
                error.is_some_and(|it| quorate_base::Damage::of(&it).is_some()),
                "{table} {key:?} {row:?}"
            );

            let salvage = StoreSalvage::inspect(damaged.shared()).unwrap();
            salvage.write(damaged.shared(), &new, &options).unwrap();
            let (salvaged, loss) = (
                Kv::open_verified(new.shared(), options.clone()).unwrap(),
                salvage.loss(),
            );
            assert!(loss.keys.len() + loss.unconfirmed.len() <= 1 && loss.uncertain.is_empty());
            for name in ["cold", "gone", "last", "a", "b", "c"].map(Bytes::from) {
                let is_named = loss.keys.contains(&name) || loss.unconfirmed.contains(&name);
                let get = RangeRequest {
                    key: name,
                    ..RangeRequest::default()
                };
                assert!(
                    is_named || salvaged.range(&get) == intact.range(&get),
                    "{table} {key:?}: {loss:?}"
                );
            }
            assert!(
                loss != &Default::default() || salvaged.hash() == intact.hash(),
                "{table} {key:?}"
            );
            cases += 1;
        }
    }
    assert_eq!(cases, 19);
}

fn passes(disk: &MemDisk, state: &Flushed, table: usize, (key, row): &(Bytes, Bytes)) -> bool {
    let file = Readable::open(disk).unwrap();
    References {
        file,
        state,
        earlier: None,
        contradicted: Default::default(),
    }
    .check(table, key, row)
    .is_ok()
}

#[test]
fn only_a_compaction_that_has_reached_a_row_excuses_its_absence() {
    for (key, is_reserved) in [("a", false), ("__quorate/zk/a", true)] {
        let disk = MemDisk::default();
        write(&disk, &[put(key, 1, 0)]);
        let live = rows(&disk, Keys::TABLE).pop_first().unwrap();
        write(&disk, &[delete(key)]);
        let tombstone = rows(&disk, Keys::TABLE).pop_first().unwrap();
        let changes = Vec::from_iter(rows(&disk, Changes::TABLE));
        let (put, deletion) = (&changes[0], &changes[1]);
        // A row, the missing one, and the first compacted revision that excuses this while it runs and afterwards.
        for (table, row, (other, missing), excused_from) in [
            (Keys::SLOT, &live, (Changes::TABLE, put), [None, None]),
            (
                Keys::SLOT,
                &tombstone,
                (Changes::TABLE, deletion),
                [Some(3), Some(3)],
            ),
            (Changes::SLOT, deletion, (Changes::TABLE, put), [Some(2), Some(2)]),
            (
                Changes::SLOT,
                deletion,
                (Keys::TABLE, &tombstone),
                [Some(3), Some(3)],
            ),
            (Changes::SLOT, put, (Keys::TABLE, &tombstone), [Some(2), None]),
        ] {
            let damaged = with_row(&disk, other, &missing.0, None);
            for (progress, excused_from) in [0, 3].into_iter().zip(excused_from) {
                for (etcd, own) in [(1, 1), (2, 1), (3, 1), (4, 1), (1, 4)] {
                    let mut state = Flushed::default();
                    (state.meta.compacted, state.meta.own) = (etcd, [Some(Horizon::at(own)); 2]);
                    (state.physically_compacted, state.swept) = (progress, [progress; 2]);
                    let compacted = if is_reserved { own.max(etcd) } else { etcd };
                    let is_excused = excused_from.is_some_and(|first| compacted >= first);
                    assert_eq!(
                        passes(&damaged, &state, table, row),
                        is_excused,
                        "{row:?} without {missing:?} in {state:?}"
                    );
                }
            }
        }
    }
}

#[test]
fn an_index_row_must_have_the_key_and_the_numbers_of_its_change() {
    let stores = [("a", 0), ("b", 0), ("a", 7)].map(|(key, lease)| {
        let disk = MemDisk::default();
        write(&disk, &[Command::grant(7, 60), put(key, 1, lease)]);
        disk
    });
    let row = rows(&stores[0], Keys::TABLE).pop_first().unwrap();
    assert_eq!(
        stores.map(|disk| passes(&disk, &Flushed::default(), Keys::SLOT, &row)),
        [true, false, false]
    );
}

#[test]
fn a_recent_index_row_is_checked_instead_of_those_that_it_overrides() {
    let options = Options {
        recent_from: 2,
        ..Options::default()
    };
    let disk = MemDisk::default();
    // After the first flush, only the lower key of each reaches the table.
    for key in ["a", "b", "c"] {
        write_with(&disk, options.clone(), &[put(key, 1, 0), put("z", 1, 0)]);
    }
    let (revision, physical) = (7, true);
    write(&disk, &[Command::Compact { revision, physical }]);
    assert_eq!(rows(&disk, Parts::TABLE).len(), 2);
    Kv::open_verified(disk.copy().shared(), options.clone()).unwrap();
    let (last, _) = rows(&disk, Changes::TABLE).pop_last().unwrap();
    let error =
        Kv::open_verified(with_row(&disk, Changes::TABLE, &last, None).shared(), options).unwrap_err();
    assert!(error.to_string().contains("7/0 is missing"), "{error}");
}

#[test]
fn no_other_row_stands_in_for_the_state_record() {
    let disk = MemDisk::default();
    let kv = Kv::open(disk.shared(), Options::default()).unwrap();
    let disk = with_row(&disk, meta::TABLE, meta::SWEPT_KEY, Some(&vec![0; 16].into()));
    let mut scrubber = kv.scrubber();
    scrubber.disk = with_row(&disk, meta::TABLE, meta::KEY, None).shared();
    let error = scrubber.step(&Default::default(), |_| false).unwrap_err();
    assert!(
        error.to_string().contains("the state record is missing"),
        "{error}"
    );
}
