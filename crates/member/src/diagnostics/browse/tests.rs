//! Compares listings, usage and change detection with a model, on a store whose rows are spread over the memory
//! tables and the disk, through compactions and restarts.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{LogId, StateMachine};
use quorate_kv::{
    ChangeCursor, Command, DeleteRangeRequest, KeyUsage, Kv, Options, PutRequest, RequestOp, TxnRequest,
    UsageCursor,
};
use quorate_testkit::Random;
use quorate_testkit::disk::MemDisk;

use super::levels::folder_len;
use super::list::{Page, Selection};
use crate::diagnostics::scan::Span;

/// For each key, the revision of every change ever made, with the size of the value unless it was a deletion.
type Model = BTreeMap<Bytes, Vec<(i64, Option<usize>)>>;

fn open(disk: &MemDisk) -> Kv {
    let options = Options {
        flush_bytes: 20_000,
        compact_chunk: 3,
        recent_share: 1,
        recent_from: 0,
        ..Options::default()
    };
    Kv::open(Arc::new(disk.clone()), options).unwrap()
}

fn apply(kv: &mut Kv, command: &Command) -> i64 {
    let at = LogId::new(1, kv.applied().index.next().get());
    kv.apply(at, &command.encode()).unwrap().revision
}

fn random_key(random: &mut Random) -> Bytes {
    (0..=random.below(4)).map(|_| random.pick(b"//ab\xff")).collect()
}

/// Deletes a key or a prefix, or puts two keys in one revision, or does both.
fn write(kv: &mut Kv, model: &mut Model, random: &mut Random) {
    let key = random_key(random);
    let span = if random.one_in(8) {
        Span::prefix(&key)
    } else {
        Span::key(&key)
    };
    let (deletes, puts) = random.pick(&[(false, true), (false, true), (true, false), (true, true)]);
    let size = random.pick(&[0, 1, 7, 30, 100, 4_068, 9_000]);
    let delete = Command::DeleteRange(DeleteRangeRequest {
        key: span.start.clone(),
        range_end: span.range_end(),
        prev_kv: false,
    });
    if deletes {
        let revision = apply(kv, &delete);
        for (_, changes) in model.iter_mut().filter(|(key, _)| span.contains(key)) {
            if changes.last().is_some_and(|(_, size)| size.is_some()) {
                changes.push((revision, None));
            }
        }
    }
    if puts {
        let keys = [key.clone(), [&key[..], b"x"].concat().into()];
        let put = |key: &Bytes| {
            RequestOp::Put(PutRequest {
                key: key.clone(),
                value: vec![b'v'; size].into(),
                ..PutRequest::default()
            })
        };
        let txn = TxnRequest {
            success: keys.iter().map(put).collect(),
            ..TxnRequest::default()
        };
        let revision = apply(kv, &Command::Txn(txn));
        for key in keys {
            model.entry(key).or_default().push((revision, Some(size)));
        }
    }
}

fn check_usage(kv: &Kv, model: &Model, span: &Span, budget: usize) {
    let mut found = BTreeMap::<Vec<u8>, KeyUsage>::new();
    let (view, mut next) = (kv.read_view(), Some(UsageCursor::at(span.start.clone())));
    while let Some(from) = next {
        let add = |key: &[u8], usage| *found.entry(key.to_vec()).or_default() += usage;
        next = view
            .measure_keys(from, span.end.as_ref(), &mut { budget }, add)
            .unwrap();
    }
    let mut expected = BTreeMap::<Vec<u8>, KeyUsage>::new();
    for (key, changes) in model.iter().filter(|(key, _)| span.contains(key)) {
        for (at, (revision, size)) in changes.iter().enumerate() {
            // A version is history from the next change on, and a deletion is history at once.
            let obsolete_since = size.map_or(Some(*revision), |_| changes.get(at + 1).map(|next| next.0));
            if obsolete_since.is_some_and(|since| since <= kv.compacted_revision()) {
                continue;
            }
            let (usage, bytes) = (
                expected.entry(key.to_vec()).or_default(),
                key.len() + size.unwrap_or(0),
            );
            usage.changes += 1;
            match obsolete_since {
                Some(_) => usage.history_bytes += bytes as u64,
                None => (usage.keys, usage.live_bytes) = (1, bytes as u64),
            }
        }
    }
    assert_eq!(found, expected);
}

fn check_listing(kv: &Kv, model: &Model, prefix: &[u8], readable: &[Span], limit: u32) {
    let (view, mut found, mut from) = (kv.read_view(), Vec::new(), None);
    loop {
        let mut page = Page::new(Selection::Children(prefix.len()), from, Some(limit)).unwrap();
        page.fill(&view, readable).unwrap();
        assert!(page.next.is_none() || page.entries.len() == limit as usize);
        found.extend(
            page.entries
                .iter()
                .map(|entry| (entry.key.to_vec(), entry.folder, entry.value_bytes)),
        );
        from = page.next.map(Into::into);
        if from.is_none() {
            break;
        }
    }
    let mut expected = Vec::new();
    for (key, changes) in model
        .iter()
        .filter(|(key, _)| readable.iter().any(|span| span.contains(key)))
    {
        let Some((_, Some(size))) = changes.last() else {
            continue;
        };
        expected.push(match folder_len(key, prefix.len()) {
            Some(len) => (key[..len].to_vec(), true, 0),
            None => (key.to_vec(), false, *size as u64),
        });
    }
    expected.dedup();
    assert_eq!(found, expected);
}

fn check_changes(kv: &Kv, model: &Model, readable: &[Span], after: i64, budget: usize) {
    let ranges: Vec<_> = readable
        .iter()
        .map(|span| (span.start.clone(), span.end.clone()))
        .collect();
    let mut cursor = ChangeCursor::after(after);
    let changed = loop {
        if let Some(changed) = kv.has_changed(&ranges, &mut cursor, budget).unwrap() {
            break changed;
        }
    };
    let mut visible = model
        .iter()
        .filter(|(key, _)| readable.iter().any(|span| span.contains(key)));
    let expected = visible.any(|(_, changes)| changes.iter().any(|(revision, _)| *revision > after));
    assert_eq!(changed, expected || after + 1 < kv.compacted_revision());
    assert!(changed || cursor.revision() == kv.revision());
}

#[test]
fn reads_agree_with_a_model() {
    for seed in 0..6 {
        let (mut random, mut model, disk) = (Random(seed), Model::new(), MemDisk::default());
        let (mut kv, mut job) = (open(&disk), None);
        for _ in 0..300 {
            write(&mut kv, &mut model, &mut random);
            let revision = kv.revision() - random.below(10) as i64;
            if random.one_in(40) && revision > kv.compacted_revision().max(0) {
                let physical = random.one_in(2);
                apply(&mut kv, &Command::Compact { revision, physical });
            }
            // While a job is pending, the store has a frozen table.
            if random.one_in(5) {
                match job.take() {
                    None => job = kv.job(random.one_in(2)),
                    Some(job) => job().unwrap(),
                }
            }
            if job.is_none() && random.one_in(60) {
                while let Some(job) = kv.job(true) {
                    job().unwrap();
                }
                drop(kv);
                kv = open(&disk);
            }

            let prefix = random.pick::<&[u8]>(&[b"", b"/", b"a", b"a/", b"\xff"]);
            let span = Span::prefix(prefix);
            let mut bounds: Vec<Bytes> = (0..6).map(|_| random_key(&mut random)).collect();
            bounds.sort();
            let granted = bounds.chunks(2).map(|pair| Span {
                start: pair[0].clone(),
                end: Some(pair[1].clone()),
            });
            let readable = if random.one_in(2) {
                vec![span.clone()]
            } else {
                granted.filter_map(|granted| granted.intersect(&span)).collect()
            };
            let budget = random.pick(&[1, 3, 20, 10_000]);
            check_usage(&kv, &model, &span, budget);
            check_listing(&kv, &model, prefix, &readable, random.pick(&[1, 3, 100]));
            check_changes(&kv, &model, &readable, revision.max(0), budget);
        }
    }
}

#[test]
fn a_step_is_bounded_in_tombstones_but_skips_a_folder_of_any_size() {
    let mut kv = open(&MemDisk::default());
    // A long key counts as many rows.
    let long = |n: usize| format!("/big/{n:03}{}", "x".repeat(200 << 10));
    for key in (0..150).map(long).chain(["/small/k".to_owned()]) {
        let put = PutRequest {
            key: key.into(),
            ..PutRequest::default()
        };
        apply(&mut kv, &Command::Put(put));
    }
    let step = |kv: &Kv, prefix: &str, from: Option<Bytes>| {
        let mut page = Page::new(Selection::Children(prefix.len()), from.map(Into::into), None).unwrap();
        page.fill(&kv.read_view(), &[Span::prefix(prefix.as_bytes())])
            .unwrap();
        (page.entries.len(), page.next)
    };
    assert_eq!(step(&kv, "", None), (2, None));
    assert!(
        step(&kv, "/big/", None) == (6, Some(long(6).into())),
        "a page is bounded in bytes"
    );

    let delete = DeleteRangeRequest {
        key: "/big/".into(),
        range_end: "/big0".into(),
        prev_kv: false,
    };
    apply(&mut kv, &Command::DeleteRange(delete));
    let (entries, next) = step(&kv, "", None);
    assert!(entries == 0 && next.is_some());
    assert_eq!(step(&kv, "", next), (1, None));
}
