//! Salvages of a damaged store: every key is kept unchanged, or named as lost.

use std::collections::BTreeMap;

use super::*;

pub(super) fn keys(kv: &Kv) -> BTreeMap<Bytes, KeyValue> {
    let all = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        ..RangeRequest::default()
    };
    let kvs = kv.range(&all).unwrap().kvs;
    kvs.into_iter().map(|kv| (kv.key.clone(), kv)).collect()
}

fn zeroed(whole: &[u8], blocks: &[usize]) -> MemDisk {
    let mut bytes = whole.to_vec();
    for block in blocks {
        bytes[block * BLOCK..][..BLOCK].fill(0);
    }
    disk_of(&bytes)
}

/// Salvages the store, and checks the result against the keys that it had.
pub(super) fn salvaged(damaged: &MemDisk, right: &BTreeMap<Bytes, KeyValue>) -> Option<(StoreLoss, Kv)> {
    let (before, new) = (bytes(damaged), MemDisk::default());
    let from: Arc<dyn Disk> = Arc::new(damaged.clone());
    let salvage = StoreSalvage::inspect(from.clone()).ok()?;
    salvage.write(from, &new, &Options::default()).unwrap();
    assert!(bytes(damaged) == before, "the damaged file has changed");
    let (loss, kv) = (salvage.loss().clone(), open(&new).unwrap());
    assert_eq!(kv.applied(), salvage.applied());

    let is_certain = |key: &Bytes| {
        !loss.unconfirmed.contains(key)
            && !loss.uncertain.iter().any(|(after, before)| {
                after.as_ref().is_none_or(|after| after < key)
                    && before.as_ref().is_none_or(|before| key < before)
            })
    };
    let (mut expected, mut found) = (right.clone(), keys(&kv));
    for key in &loss.keys {
        assert!(expected.remove(key).is_some(), "{key:?} did not exist");
    }
    for pair in found.values().filter(|pair| pair.lease != 0) {
        assert!(kv.lease(pair.lease).unwrap().is_some(), "{pair:?}");
    }
    expected.retain(|key, _| is_certain(key));
    found.retain(|key, _| is_certain(key));
    assert_eq!(found, expected, "{loss:?}");
    Some((loss, kv))
}

/// A store with deleted and overwritten keys, leases and a long value, as a killed process leaves it.
fn example() -> (Vec<u8>, Kv) {
    let disk = store(700);
    let mut kv = open(&disk).unwrap();
    let long = Command::Put(PutRequest {
        key: "long".into(),
        value: vec![7; 3 * BLOCK].into(),
        ..PutRequest::default()
    });
    kv.apply(LogId::new(1, 701), &long.encode()).unwrap();
    live(&mut kv, 701..720);
    (bytes(&disk), kv)
}

#[test]
fn a_corrupt_block_costs_only_the_keys_that_the_salvage_names() {
    let (whole, original) = example();
    let right = keys(&original);
    let is_written = |block: &usize| whole[block * BLOCK..][..BLOCK].iter().any(|byte| *byte != 0);
    let (mut refused, mut losses) = (0, Vec::new());
    for block in (HEADER + 1..whole.len() / BLOCK).filter(is_written) {
        let Some((loss, kv)) = salvaged(&zeroed(&whole, &[block]), &right) else {
            refused += 1;
            continue;
        };
        assert!(
            loss.uncertain.is_empty() && loss.unconfirmed.is_empty(),
            "block {block}"
        );
        if loss == StoreLoss::default() {
            assert_eq!(kv.hash(), original.hash(), "block {block}");
        }
        let old = RangeRequest {
            key: key(7),
            revision: 200,
            ..RangeRequest::default()
        };
        assert_eq!(kv.range(&old).is_err(), loss.history, "block {block}");
        losses.push(loss);
    }
    // Only the state record and redb's own tables are indispensable.
    assert!((1..=8).contains(&refused), "{refused}");
    let count = |is: fn(&StoreLoss) -> bool| losses.iter().filter(|loss| is(loss)).count();
    assert!(count(|loss| !loss.keys.is_empty()) >= 10);
    assert_eq!(
        count(|loss| loss.keys.len() > 40),
        0,
        "the leaves below a corrupt root are found"
    );
    assert!(count(|loss| loss.keys == ["long"]) >= 1);
    assert!(count(|loss| loss.leases && !loss.replaced_leases.is_empty()) >= 1);
}

#[test]
fn damage_in_both_the_data_and_the_index_is_reported_as_a_range_of_keys() {
    let (whole, original) = example();
    let right = keys(&original);
    let mut uncertain = 0;
    for first in HEADER + 1..whole.len() / BLOCK - 5 {
        let blocks = [first, first + 1, first + 2, first + 5];
        if whole[first * BLOCK] != 0
            && let Some((loss, _)) = salvaged(&zeroed(&whole, &blocks), &right)
        {
            uncertain += loss.uncertain.len();
        }
    }
    assert!(uncertain > 0);
}

#[test]
fn the_rows_of_other_protocols_are_never_kept_in_part() {
    let disk = MemDisk::default();
    let row = |revision: i64| Event {
        kind: EventKind::Put,
        sub: 0,
        kv: KeyValue {
            key: [reserved::PREFIX, revision.to_string().as_bytes()]
                .concat()
                .into(),
            value: format!("<row {revision:0200}>").into(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: 0,
        },
        prev_kv: None,
    };
    let contents = Contents {
        revision: 99,
        ..Contents::default()
    };
    let mut rows = (2..100).map(|revision| Ok(row(revision)));
    Kv::create(&disk, &Options::default(), &contents, &mut rows).unwrap();
    let (whole, value) = (bytes(&disk), row(50).kv.value);
    let at = whole.windows(value.len()).position(|window| window == value);
    let damaged = zeroed(&whole, &[at.unwrap() / BLOCK]);
    let error = StoreSalvage::inspect(Arc::new(damaged)).unwrap_err();
    assert!(error.to_string().contains("ZooKeeper or Consul"), "{error}");
}

#[test]
fn a_salvage_keeps_the_record_that_the_backup_is_encrypted() {
    let disk = MemDisk::default();
    let mut kv = open(&disk).unwrap();
    let marker = Command::encryption_marker(true).encode();
    kv.apply(LogId::new(1, 1), &marker).unwrap();
    crate::support::jobs(&mut kv, true);
    let (_, kv) = salvaged(&disk_of(&bytes(&disk)), &BTreeMap::new()).unwrap();
    assert!(kv.auth().is_backup_encrypted());
}
