//! etcd's rules as tables: the texts and codes of refusals, what a transaction sees of its own writes, leases
//! and alarms. The model tests cover the rest at random. Here each rule has its line.

use crate::support::{self, text};

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{LogId, StateMachine};
use quorate_kv::*;
use quorate_testkit::disk::MemDisk;

struct Store {
    kv: Kv,
}

impl Store {
    fn new() -> Store {
        let kv = Kv::open(Arc::new(MemDisk::default()), Options::default()).unwrap();
        Store { kv }
    }

    fn apply(&mut self, command: Command) -> Result<Applied, Error> {
        support::apply(&mut self.kv, &command)
    }

    fn get(&self, name: &str) -> Option<KeyValue> {
        let request = RangeRequest {
            key: text(name),
            ..RangeRequest::default()
        };
        self.kv.range(&request).unwrap().kvs.pop()
    }
}

fn put(name: &str) -> PutRequest {
    support::put(text(name), "v")
}

fn leased(name: &str, lease: i64) -> Command {
    Command::Put(PutRequest { lease, ..put(name) })
}

fn delete(from: &str, to: &str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: text(from),
        range_end: text(to),
        prev_kv: false,
    }
}

fn grant(id: i64, ttl: i64) -> Command {
    let named = false;
    Command::LeaseGrant { id, ttl, named }
}

fn revoke(id: i64) -> Command {
    Command::LeaseRevoke { id, expiry: None }
}

fn op_put(name: &str) -> RequestOp {
    RequestOp::Put(put(name))
}

fn op_delete(from: &str, to: &str) -> RequestOp {
    RequestOp::DeleteRange(delete(from, to))
}

fn op_txn(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
    RequestOp::Txn(Box::new(TxnRequest {
        compare: Vec::new(),
        success,
        failure,
    }))
}

fn txn(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest {
        success,
        ..TxnRequest::default()
    }
}

#[test]
fn what_etcd_has_accepted_has_no_limits() {
    let mut store = Store::new();
    let mut ops: Vec<RequestOp> = (0..200).map(|n| op_put(&format!("k{n}"))).collect();
    ops.push(RequestOp::DeleteRange(delete("k0", "")));
    ops.push(op_put("k0"));
    let large = Command::Txn(txn(ops));
    assert_eq!(store.apply(large.clone()), Err(Error::DuplicateKey));
    let at = LogId::new(1, store.kv.applied().index.get() + 1);
    let applied = store.kv.apply_accepted(at, &large.encode());
    assert_eq!(applied.map(|applied| applied.revision), Ok(2));
    let first = store.get("k0").expect("it was put again");
    assert_eq!((first.create_revision, first.version), (2, 1));
}

#[test]
fn invalid_requests_are_refused_without_reading_the_state() {
    let many = |n: usize| txn((0..n).map(|n| op_put(&format!("k{n}"))).collect());
    let table = [
        (put("").check(), Err(Error::EmptyKey)),
        (delete("", "").check(), Err(Error::EmptyKey)),
        (RangeRequest::default().check(), Err(Error::EmptyKey)),
        (
            PutRequest {
                ignore_value: true,
                ..put("a")
            }
            .check(),
            Err(Error::ValueProvided),
        ),
        (
            PutRequest {
                ignore_lease: true,
                lease: 3,
                ..put("a")
            }
            .check(),
            Err(Error::LeaseProvided),
        ),
        (
            txn(vec![RequestOp::Refused(Error::KeyNotFound)]).check(),
            Err(Error::KeyNotFound),
        ),
        (
            txn(vec![op_put(""), RequestOp::Refused(Error::InvalidSortOption)]).check(),
            Err(Error::EmptyKey),
        ),
        (txn(vec![op_put("")]).check(), Err(Error::EmptyKey)),
        (many(128).check(), Ok(())),
        (many(129).check(), Err(Error::TooManyOps)),
        (many(129).check_with(129), Ok(())),
        // A nested transaction has the rest of its parents' budget: 128 − 28.
        (nested(27, 100).check(), Ok(())),
        (nested(27, 101).check(), Err(Error::TooManyOps)),
    ];
    for (n, (found, expected)) in table.into_iter().enumerate() {
        assert_eq!(found, expected, "line {n}");
    }

    fn nested(outer: usize, inner: usize) -> TxnRequest {
        let puts = |prefix: &str, n: usize| {
            (0..n)
                .map(|n| op_put(&format!("{prefix}{n}")))
                .collect::<Vec<_>>()
        };
        let mut ops = puts("o", outer);
        ops.push(op_txn(puts("i", inner), Vec::new()));
        txn(ops)
    }
}

#[test]
fn a_branch_may_not_write_a_key_twice() {
    let duplicate = Err(Error::DuplicateKey);
    let table = [
        (vec![op_put("a"), op_put("b")], Ok(())),
        (vec![op_put("a"), op_put("a")], duplicate.clone()),
        (vec![op_put("b"), op_delete("a", "c")], duplicate.clone()),
        (vec![op_put("c"), op_delete("a", "c")], Ok(())),
        (vec![op_delete("a", "c"), op_delete("b", "d")], Ok(())),
        (
            vec![op_put("a"), op_txn(vec![op_put("a")], vec![])],
            duplicate.clone(),
        ),
        (vec![op_txn(vec![op_put("a")], vec![op_put("a")])], Ok(())),
        (
            vec![
                op_txn(vec![op_put("a")], vec![]),
                op_txn(vec![], vec![op_put("a")]),
            ],
            duplicate.clone(),
        ),
        (
            vec![op_delete("a", ""), op_txn(vec![op_put("a")], vec![])],
            duplicate.clone(),
        ),
        (
            vec![op_txn(vec![op_delete("a", "")], vec![]), op_put("a")],
            duplicate,
        ),
        // An inverted range is empty. An open one counts as inverted here, though it deletes to the end of
        // all keys.
        (vec![op_put("b"), op_delete("c", "a")], Ok(())),
        (vec![op_put("z"), op_delete("a", "\0")], Ok(())),
        (vec![op_delete("\0", "\0"), op_put("\0")], Ok(())),
        (
            vec![op_delete("a", "\0"), op_txn(vec![op_put("z")], vec![])],
            Ok(()),
        ),
        (
            vec![op_txn(vec![op_delete("a", "\0")], vec![]), op_put("z")],
            Ok(()),
        ),
        (
            vec![op_delete("\0", "\0"), op_delete("a", "c"), op_put("b")],
            Err(Error::DuplicateKey),
        ),
        // In etcd a nested put does not conflict with a later nested delete, so neither does it here.
        (
            vec![
                op_txn(vec![op_put("a")], vec![]),
                op_txn(vec![op_delete("a", "")], vec![]),
            ],
            Ok(()),
        ),
    ];
    for (n, (ops, expected)) in table.into_iter().enumerate() {
        assert_eq!(txn(ops.clone()).check(), expected, "line {n}");
        let failure = TxnRequest {
            failure: ops,
            ..TxnRequest::default()
        };
        assert_eq!(failure.check(), expected, "line {n}, as failure");
    }
}

#[test]
fn a_transaction_shares_one_revision_and_fails_as_a_whole() {
    let mut store = Store::new();
    let answer = store
        .apply(Command::Txn(txn(vec![
            op_put("a"),
            op_put("b"),
            op_delete("a", ""),
        ])))
        .unwrap_err();
    assert_eq!(answer, Error::DuplicateKey);
    assert_eq!(store.kv.revision(), 1);

    let read = RequestOp::Range(RangeRequest {
        key: text("a"),
        ..RangeRequest::default()
    });
    let Response::Txn(answer) = store
        .apply(Command::Txn(txn(vec![read.clone(), op_put("a"), read])))
        .unwrap()
        .response
    else {
        panic!("a transaction answers as one")
    };
    let counts: Vec<(i64, i64)> = answer
        .responses
        .iter()
        .filter_map(|response| match response {
            ResponseOp::Range(range) => Some((range.revision, range.count)),
            _ => None,
        })
        .collect();
    assert_eq!(counts, [(1, 0), (2, 1)], "reads see the writes before them");

    let lease = RequestOp::Put(PutRequest {
        lease: 99,
        ..put("c")
    });
    assert_eq!(
        store.apply(Command::Txn(txn(vec![op_put("b"), lease]))),
        Err(Error::LeaseNotFound)
    );
    assert_eq!(store.get("b"), None, "nothing of it was done");
}

#[test]
fn a_put_and_a_delete_of_all_keys_happen_in_their_order() {
    let all = || op_delete("a", "\0");
    let keeps_value = || {
        RequestOp::Put(PutRequest {
            ignore_value: true,
            value: Bytes::new(),
            ..put("z")
        })
    };
    let table = [
        (vec![op_put("z"), all()], Ok(false)),
        (vec![all(), op_put("z")], Ok(true)),
        (vec![keeps_value(), all()], Ok(false)),
        (vec![all(), keeps_value()], Err(Error::KeyNotFound)),
    ];
    for (n, (ops, left)) in table.into_iter().enumerate() {
        let mut store = Store::new();
        store.apply(Command::Put(put("z"))).unwrap();
        let answer = store.apply(Command::Txn(txn(ops)));
        let found = store.get("z");
        assert_eq!(answer.map(|_| found.is_some()), left, "line {n}");
        if left == Ok(true) {
            let found = found.unwrap();
            assert_eq!((found.create_revision, found.version), (3, 1), "created anew");
        }
    }
}

#[test]
fn revisions_move_only_with_changes() {
    let mut store = Store::new();
    assert_eq!(store.kv.revision(), 1);
    assert_eq!(
        store
            .apply(Command::DeleteRange(delete("a", "\0")))
            .unwrap()
            .revision,
        1
    );
    assert_eq!(store.apply(Command::Put(put("a"))).unwrap().revision, 2);
    assert_eq!(store.apply(grant(1, 5)).unwrap().revision, 2);
    assert_eq!(store.apply(revoke(1)).unwrap().revision, 2);
    assert_eq!(
        store
            .apply(Command::DeleteRange(delete("a", "")))
            .unwrap()
            .revision,
        3
    );
    assert_eq!(store.apply(Command::Put(put("a"))).unwrap().revision, 4);
    let kv = store.get("a").unwrap();
    assert_eq!(
        (kv.create_revision, kv.mod_revision, kv.version),
        (4, 4, 1),
        "created anew after a deletion"
    );
}

#[test]
fn revoking_a_lease_deletes_its_keys() {
    let mut store = Store::new();
    assert_eq!(store.apply(leased("a", 7)), Err(Error::LeaseNotFound));
    store.apply(grant(7, 60)).unwrap();
    store.apply(grant(8, 60)).unwrap();
    assert_eq!(store.apply(grant(7, 60)), Err(Error::LeaseExists));
    assert_eq!(
        store.apply(grant(9, lease::MAX_TTL + 1)),
        Err(Error::LeaseTtlTooLarge)
    );
    for (name, lease) in [("c", 7), ("a", 7), ("b", 7), ("b", 8), ("d", 7), ("d", 0)] {
        store.apply(leased(name, lease)).unwrap();
    }
    assert_eq!(
        store.kv.lease_keys(7).unwrap(),
        [text("a"), text("c")],
        "a put moves the attachment"
    );
    let view = store.kv.read_view();
    assert_eq!(view.lease_keys(7).unwrap(), Some(vec![text("a"), text("c")]));
    assert_eq!(view.lease_keys(9).unwrap(), None, "no such lease");
    store.kv.take_events();

    store.apply(revoke(7)).unwrap();
    let batch = store.kv.take_events().unwrap();
    let gone: Vec<(Bytes, i64)> = batch
        .events
        .iter()
        .map(|event| (event.kv.key.clone(), event.kv.mod_revision))
        .collect();
    assert_eq!(
        gone,
        [(text("a"), 8), (text("c"), 8)],
        "in key order, in one revision"
    );
    assert_eq!(store.apply(revoke(7)), Err(Error::LeaseNotFound));
    assert!(store.get("b").is_some() && store.get("d").is_some());
}

#[test]
fn alarms_refuse_what_etcd_refuses() {
    let mut store = Store::new();
    store.apply(Command::Put(put("a"))).unwrap();
    let alarm = |action, kind| Command::Alarm {
        action,
        member: 4,
        kind: Some(kind),
    };
    let commands = || {
        [
            Command::Put(put("b")),
            Command::Txn(TxnRequest {
                failure: vec![op_put("b")],
                ..TxnRequest::default()
            }),
            grant(1, 5),
            Command::Txn(txn(vec![op_delete("x", "")])),
            Command::DeleteRange(delete("x", "")),
        ]
    };
    store
        .apply(alarm(AlarmAction::Activate, AlarmKind::NoSpace))
        .unwrap();
    let found: Vec<Option<Error>> = commands().map(|command| store.apply(command).err()).to_vec();
    let no = || Some(Error::NoSpace);
    assert_eq!(found, [no(), no(), no(), None, None]);
    store
        .apply(alarm(AlarmAction::Activate, AlarmKind::Corrupt))
        .unwrap();
    for command in commands() {
        assert_eq!(store.apply(command), Err(Error::Corrupt));
    }
    for kind in [AlarmKind::Corrupt, AlarmKind::NoSpace] {
        store.apply(alarm(AlarmAction::Deactivate, kind)).unwrap();
    }
    for command in commands() {
        store.apply(command).unwrap();
    }
}

#[test]
fn texts_and_codes_are_those_of_etcd() {
    let table = [
        (
            Code::InvalidArgument,
            vec![
                (Error::EmptyKey, "key is not provided"),
                (Error::KeyNotFound, "key not found"),
                (Error::ValueProvided, "value is provided"),
                (Error::LeaseProvided, "lease is provided"),
                (Error::TooManyOps, "too many operations in txn request"),
                (Error::DuplicateKey, "duplicate key given in txn request"),
                (Error::InvalidSortOption, "invalid sort option"),
            ],
        ),
        (
            Code::OutOfRange,
            vec![
                (Error::Compacted, "mvcc: required revision has been compacted"),
                (
                    Error::FutureRevision,
                    "mvcc: required revision is a future revision",
                ),
                (Error::LeaseTtlTooLarge, "too large lease TTL"),
            ],
        ),
        (
            Code::NotFound,
            vec![(Error::LeaseNotFound, "requested lease not found")],
        ),
        (
            Code::FailedPrecondition,
            vec![(Error::LeaseExists, "lease already exists")],
        ),
        (
            Code::ResourceExhausted,
            vec![(Error::NoSpace, "mvcc: database space exceeded")],
        ),
        (Code::DataLoss, vec![(Error::Corrupt, "corrupt cluster")]),
    ];
    for (code, errors) in table {
        for (error, text) in errors {
            assert_eq!(
                (error.code(), error.to_string()),
                (code, format!("etcdserver: {text}"))
            );
        }
    }
}

#[test]
fn long_reads_are_recognized_and_a_read_view_keeps_its_state() {
    let mut store = Store::new();
    for i in 0..1_500 {
        store.apply(Command::Put(put(&format!("k{i:04}")))).unwrap();
    }
    let read = |end: &str, limit| RangeRequest {
        key: text("k"),
        range_end: text(end),
        limit,
        ..RangeRequest::default()
    };
    let (all, few) = (read("l", 0), read("k0100", 0));
    assert_eq!(store.kv.quick_range(&all), Ok(None));
    assert_eq!(
        store.kv.quick_range(&read("l", 5)),
        Ok(None),
        "a limit does not bound the count"
    );
    assert_eq!(store.kv.quick_range(&few), store.kv.range(&few).map(Some));

    let answer = store.kv.range(&all).unwrap();
    assert_eq!((answer.count, answer.kvs.len()), (1_500, 1_500));
    let (view, hash) = (store.kv.read_view(), store.kv.hash());
    store.apply(Command::DeleteRange(delete("k", "l"))).unwrap();
    if let Some(job) = store.kv.job(true) {
        job().unwrap();
    }
    assert_eq!(store.kv.range(&all).unwrap().count, 0);
    assert_eq!(view.range(&all), Ok(answer));
    assert_eq!(view.hash(), hash);
}

/// The store counts only the keys and values that it keeps, so it must not keep the rest of the command in
/// memory.
#[test]
fn a_stored_key_does_not_keep_the_whole_command_in_memory() {
    let large = |name: &str| PutRequest {
        value: Bytes::from(vec![7; 100_000]),
        ..put(name)
    };
    let failing = TxnRequest {
        compare: vec![Compare {
            key: text("a"),
            range_end: Bytes::new(),
            op: CompareOp::Greater,
            target: CompareTarget::Version(100),
        }],
        success: vec![RequestOp::Put(large("a"))],
        failure: vec![op_put("b")],
    };
    let ignoring = PutRequest {
        ignore_value: true,
        value: Bytes::new(),
        ..put("b")
    };
    let beside = txn(vec![RequestOp::Put(ignoring), RequestOp::Put(large("c"))]);
    let table = [
        ("a put", Command::Put(large("a")), true),
        ("a deletion", Command::DeleteRange(delete("a", "")), false),
        ("the branch not taken", Command::Txn(failing), false),
        ("one put of two", Command::Txn(beside), true),
        (
            "a deletion of several",
            Command::DeleteRange(delete("a", "d")),
            false,
        ),
    ];
    let mut store = Store::new();
    for (what, command, shared) in table {
        let bytes = command.encode();
        let at = LogId::new(1, store.kv.applied().index.get() + 1);
        drop(store.kv.apply(at, &bytes).unwrap());
        assert_eq!(!bytes.is_unique(), shared, "{what}");
        let within = |kept: &Bytes| bytes.as_ptr_range().contains(&kept.as_ptr());
        for event in &store.kv.take_events().unwrap().events {
            let name = (what, &event.kv.key);
            assert_eq!(within(&event.kv.key), event.kv.value.len() > 50_000, "{name:?}");
            assert_eq!(within(&event.kv.value), event.kv.value.len() > 50_000, "{name:?}");
        }
    }
}

/// A key in memory shares a buffer with the value put with it. After a deletion the key must not keep that
/// buffer.
#[test]
fn a_deleted_key_does_not_keep_its_value_in_memory() {
    let mut store = Store::new();
    let put = Command::Put(PutRequest {
        value: Bytes::from(vec![7; 100_000]),
        ..put("a")
    });
    let bytes = put.encode();
    store.kv.apply(LogId::new(1, 1), &bytes).unwrap();
    store.kv.take_events();
    store.apply(Command::DeleteRange(delete("a", "b"))).unwrap();
    let events = store.kv.take_events().unwrap();
    let [deletion] = &events.events[..] else {
        panic!("one event: {events:?}")
    };
    assert!(!bytes.as_ptr_range().contains(&deletion.kv.key.as_ptr()));
}

/// Each page says how many keys are left. Only the first one visits them all.
#[test]
fn later_pages_of_a_list_are_quick_and_their_counts_right() {
    let mut store = Store::new();
    let name = |n: usize| format!("k{n:04}");
    for n in 0..2_000 {
        store.apply(Command::Put(put(&name(n)))).unwrap();
    }
    let page = |from: &str, revision: i64, limit: i64| RangeRequest {
        key: text(from),
        range_end: text("l"),
        revision,
        limit,
        ..RangeRequest::default()
    };
    let read = |answer: &RangeResponse| (answer.kvs.len(), answer.count, answer.more);
    let first = store.kv.range(&page("k", 0, 100)).unwrap();
    assert_eq!(read(&first), (100, 2_000, true));
    let revision = first.revision;

    // What happens meanwhile does not change that revision.
    store
        .apply(Command::DeleteRange(delete("k0500", "k0900")))
        .unwrap();
    for n in 2_000..2_010 {
        store.apply(Command::Put(put(&name(n)))).unwrap();
    }
    let mut from = name(99) + "\0";
    for n in 1..20 {
        let request = page(&from, revision, 100);
        // The changed keys cost more than a quick read may.
        let answer = match (5..9).contains(&n) {
            true => store.kv.read_view().range(&request).unwrap(),
            false => store
                .kv
                .quick_range(&request)
                .unwrap()
                .expect("few rows are visited"),
        };
        assert_eq!(read(&answer), (100, 2_000 - 100 * n as i64, n < 19), "page {n}");
        assert_eq!(answer.kvs[0].key, text(&name(100 * n)));
        from = name(100 * n + 99) + "\0";
    }

    // The number belongs to that revision, to that end, and to reads in the order of the keys.
    let second = name(99) + "\0";
    assert_eq!(store.kv.range(&page(&second, 0, 100)).unwrap().count, 1_510);
    let shorter = RangeRequest {
        range_end: text("k0200"),
        ..page(&second, revision, 10)
    };
    assert_eq!(store.kv.range(&shorter).unwrap().count, 100);
    let backwards = RangeRequest {
        sort_order: SortOrder::Descend,
        ..page("k", revision, 10)
    };
    let answer = store.kv.range(&backwards).unwrap();
    assert_eq!((answer.count, &answer.kvs[0].key), (2_000, &text("k1999")));
    let after = format!("{}\0", name(1_990));
    assert_eq!(store.kv.range(&page(&after, revision, 10)).unwrap().count, 9);
}

/// Runs the parts from the last to the first, on two threads.
struct Backwards;

impl Workers for Backwards {
    fn run(&self, parts: usize, part: &(dyn Fn(usize) + Sync)) {
        assert!(parts > 1, "nobody shares a single part");
        let half = parts / 2;
        std::thread::scope(|scope| {
            scope.spawn(|| (half..parts).rev().for_each(part));
            (0..half).rev().for_each(part);
        });
    }
}

fn list(view: ReadView, workers: &dyn Workers, request: &RangeRequest) -> Result<RangeResponse, Error> {
    let limits = ReadLimits {
        bytes: 1 << 30,
        sort_bytes: 1 << 30,
        cancelled: &Default::default(),
        workers: Some(workers),
    };
    let mut response = StreamedResponse::range(view, request)?;
    let mut parts = std::iter::from_fn(|| response.next_part(limits).expect("a read succeeds"));
    match ResponseOp::from_parts(&mut parts) {
        Some(ResponseOp::Range(found)) => Ok(found),
        other => panic!("{other:?} is no range"),
    }
}

#[test]
fn a_long_list_is_the_same_when_workers_share_it() {
    const KEYS: usize = 70_000;
    let mut store = Store::new();
    let mut values = vec![0; KEYS];
    for some in (0..KEYS).collect::<Vec<_>>().chunks(1_000) {
        let puts = some
            .iter()
            .map(|key| RequestOp::Put(support::put(format!("{key:06}"), "0")));
        store.apply(Command::Txn(txn(puts.collect()))).unwrap();
    }
    // The values of some keys lie so far apart that they are looked up one by one.
    for change in 1..10_000 {
        let key = if change % 10 == 0 { change * 5 } else { 1 };
        values[key] = change;
        let put = support::put(format!("{key:06}"), change.to_string());
        store.apply(Command::Put(put)).unwrap();
    }
    support::jobs(&mut store.kv, true);
    let view = store.kv.read_view();
    let shared = |request: &RangeRequest| list(store.kv.read_view(), &Backwards, request);
    let list = shared(&support::all_keys()).unwrap();
    let found = list.kvs.iter().map(|kv| kv.value.clone());
    assert!(found.eq(values.iter().map(|value| text(&value.to_string()))));
    assert!(list == view.range(&support::all_keys()).unwrap());
    let few = RangeRequest {
        limit: 100,
        ..support::all_keys()
    };
    assert_eq!(shared(&few), view.range(&few));
}
