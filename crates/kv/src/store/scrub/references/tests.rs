//! A valid tree with one missing or outdated row is damage. A salvage of it keeps each key or names it.

use std::collections::BTreeMap;

use quorate_base::{LogId, StateMachine};
use quorate_testkit::disk::MemDisk;

use super::*;
use crate::store::file::{File, begin};
use crate::store::pieces::Pieces;
use crate::store::row::Definition;
use crate::{Command, DeleteRangeRequest, Kv, Options, PutRequest, RangeRequest, StoreSalvage};

fn write(disk: &MemDisk, commands: &[Command]) {
    let mut kv = Kv::open(disk.shared(), Options::default()).unwrap();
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
