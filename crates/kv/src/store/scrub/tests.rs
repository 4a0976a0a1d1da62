//! A scrub that is interrupted anywhere visits the same rows as one that is not.

use quorate_testkit::disk::MemDisk;
use redb::ReadableDatabase;

use super::*;
use crate::store::file::{File, NEW_FILE, begin};
use crate::{Kv, Options};

/// Every table has the same keys, so a position in one table lies in the middle of each other table too. The long
/// ones are equal in their saved form.
fn keys() -> Vec<Vec<u8>> {
    let long = |last| [vec![7; MAX_SAVED_KEY], vec![last]].concat();
    vec![vec![0], vec![0, 0], long(1), long(2), vec![9], vec![255; 3]]
}

#[derive(Clone, Copy, Debug)]
enum Gap {
    None,
    /// This table has no rows.
    Empty(u8),
    /// An earlier release did not create this table.
    Missing(u8),
}

/// A database, and all its rows in order.
fn database(gap: Gap) -> (Pages, Vec<ScrubPosition>) {
    let disk = MemDisk::default();
    let file = File::begin(&disk, &Options::default(), None).unwrap();
    let (txn, mut rows) = (begin(&file.db).unwrap(), Vec::new());
    txn.open_table(meta::TABLE).unwrap();
    for (table, definition) in (0..).zip(TABLES) {
        let keys = match gap {
            Gap::Missing(missing) if missing == table => {
                txn.delete_table(definition).unwrap();
                continue;
            }
            Gap::Empty(empty) if empty == table => Vec::new(),
            _ => keys(),
        };
        let mut opened = txn.open_table(definition).unwrap();
        for key in keys {
            opened.insert(&key[..], &b"value"[..]).unwrap();
            rows.push(ScrubPosition { table, key });
        }
    }
    txn.commit().unwrap();
    drop(file);
    (
        Pages::open(disk.open(NEW_FILE, false).unwrap(), Checks::All).unwrap(),
        rows,
    )
}

/// Where a step of `count` rows ends.
fn step(db: &Pages, from: &ScrubPosition, count: usize) -> Option<ScrubPosition> {
    let mut visited = 0;
    let mut is_enough = || {
        visited += 1;
        visited >= count
    };
    walk(db, from, |_, _, _| Ok(()), &mut is_enough).unwrap()
}

fn order(position: &ScrubPosition) -> (u8, &[u8]) {
    (position.table, &position.key)
}

/// Every row, and places before, between and after the rows, as if their rows had been deleted.
fn positions() -> impl Iterator<Item = ScrubPosition> {
    let others = [vec![], vec![7; MAX_SAVED_KEY], vec![8], vec![255; 4]];
    let keys = [keys(), others.to_vec()].concat();
    let tables = (0..).zip(TABLES).map(|(table, _)| table);
    tables.flat_map(move |table| {
        keys.clone()
            .into_iter()
            .map(move |key| ScrubPosition { table, key })
    })
}

#[test]
fn a_step_from_any_position_visits_exactly_the_following_rows() {
    let tables = (0..).zip(TABLES).map(|(table, _)| table);
    let gaps = tables.flat_map(|table| [Gap::Empty(table), Gap::Missing(table)]);
    for gap in [Gap::None].into_iter().chain(gaps) {
        let (db, rows) = database(gap);
        for from in positions() {
            let rest = &rows[rows.partition_point(|row| order(row) < order(&from))..];
            for count in 1..=rest.len() + 1 {
                let next = step(&db, &from, count);
                assert_eq!(
                    next.as_ref(),
                    rest.get(count),
                    "{count} rows from {from:?}, {gap:?}"
                );
            }
        }
    }
}

#[test]
fn a_saved_position_skips_no_row_and_stays_in_its_table() {
    for position in positions() {
        let saved = ScrubPosition::from_bytes(&position.to_bytes());
        assert!(saved.table == position.table && position.key.starts_with(&saved.key));
        assert_eq!(saved.key.len(), position.key.len().min(MAX_SAVED_KEY));
    }
    for unknown in [&[][..], &[TABLES.len() as u8], &[255, 1]] {
        assert_eq!(ScrubPosition::from_bytes(unknown), ScrubPosition::default());
    }
}

#[test]
fn a_store_has_no_table_that_a_scrub_leaves_out() {
    let disk = MemDisk::default();
    drop(Kv::open(disk.shared(), Options::default()).unwrap());
    let file = File::open(&disk, &Options::default()).unwrap();
    let txn = file.db.begin_read().unwrap();
    let tables = txn.list_tables().unwrap();
    let mut found: Vec<String> = tables.map(|table| table.name().to_owned()).collect();
    let mut scrubbed: Vec<&str> = TABLES
        .iter()
        .chain([&meta::TABLE])
        .map(TableHandle::name)
        .collect();
    found.sort();
    scrubbed.sort_unstable();
    assert_eq!(found, scrubbed);
}
