//! Responses that are streamed, deferred or skipped, against those that are built at once.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use proptest::prelude::*;
use quorate_base::{LogId, StateMachine};
use quorate_kv::*;
use quorate_testkit::campaign::short_or_full;
use quorate_testkit::disk::MemDisk;
use quorate_testkit::store::Model;

use crate::support::{all_keys, apply, jobs, put, strategy, text};

static NOT_CANCELLED: AtomicBool = AtomicBool::new(false);

fn open() -> Kv {
    Kv::open(Arc::new(MemDisk::default()), Options::default()).unwrap()
}

fn limits(bytes: usize) -> ReadLimits<'static> {
    ReadLimits {
        bytes,
        sort_bytes: usize::MAX,
        cancelled: &NOT_CANCELLED,
        workers: None,
    }
}

fn parts(mut response: StreamedResponse, limits: ReadLimits<'_>) -> Result<Vec<Part>, ListError> {
    std::iter::from_fn(|| response.next_part(limits).transpose()).collect()
}

fn collect(response: StreamedResponse, bytes: usize) -> ResponseOp {
    ResponseOp::from_parts(&mut parts(response, limits(bytes)).unwrap().into_iter()).unwrap()
}

/// Applies an entry as the member that answers it does. If the response is too large, the second result is the complete one.
fn apply_bounded(
    kv: &mut Kv,
    at: LogId,
    entry: &bytes::Bytes,
) -> (Result<Applied, Error>, Option<StreamedResponse>) {
    let EntryOutput { result, detail, .. } = kv.apply_entry(at, entry, Returning::Detail);
    match detail {
        Some(Detail::Streamed(complete)) => (result, Some(*complete)),
        _ => (result, None),
    }
}

/// Precedes a transaction with a read that uses up the allowance of a quick one, so that all else is deferred.
pub fn after_large_read(txn: TxnRequest) -> Command {
    let read = RangeRequest {
        key: text("\u{7f}large"),
        ..RangeRequest::default()
    };
    Command::Txn(TxnRequest {
        success: vec![RequestOp::Range(read), RequestOp::Txn(Box::new(txn))],
        ..TxnRequest::default()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(short_or_full(48, 2000)))]

    #[test]
    fn a_range_is_the_same_in_parts_of_any_size(
        commands in prop::collection::vec((strategy::command(), prop::bool::weighted(0.1)), 0..60),
        ranges in prop::collection::vec((strategy::range(), 0usize..1500), 30),
    ) {
        let (mut kv, mut model) = (open(), Model::default());
        for (command, flush) in &commands {
            let _ = apply(&mut kv, command);
            let _ = model.apply(kv.applied(), command);
            jobs(&mut kv, *flush);
        }
        for (range, bytes) in &ranges {
            let streamed = StreamedResponse::range(kv.read_view(), range).map(|response| collect(response, *bytes));
            prop_assert_eq!(streamed, model.range(range).map(ResponseOp::Range), "{:?}", range);
        }
    }

    #[test]
    fn a_command_has_the_same_effect_however_its_response_is_built(
        commands in prop::collection::vec(
            prop_oneof![2 => strategy::command(), 1 => strategy::txn().prop_map(after_large_read)],
            0..50,
        ),
        bytes in 0usize..1500,
    ) {
        let (mut whole, mut skipped, mut bounded) = (open(), open(), open());
        let large = Command::Put(put("\u{7f}large", vec![0; (2 << 20) + 1]));
        let mut deferred = Vec::new();
        for (index, command) in (1..).zip([&large].into_iter().chain(&commands)) {
            let (at, command) = (LogId::new(1, index), command.encode());
            let expected = whole.apply(at, &command);
            skipped.apply_without_output(at, &command);
            match apply_bounded(&mut bounded, at, &command) {
                (output, None) => prop_assert!(output == expected),
                (_, Some(response)) => deferred.push((response, expected.unwrap().response)),
            }
            let events = whole.take_events();
            prop_assert!(skipped.take_events() == events && bounded.take_events() == events);
        }
        prop_assert_eq!((skipped.hash(), bounded.hash()), (whole.hash(), whole.hash()));
        // Later writes, flushes and compactions do not change a deferred response.
        jobs(&mut bounded, true);
        for (response, expected) in deferred {
            let response = match collect(response, bytes) {
                ResponseOp::Txn(txn) => Response::Txn(*txn),
                ResponseOp::DeleteRange(delete) => Response::DeleteRange(delete),
                ResponseOp::Put(put) => Response::Put(put),
                ResponseOp::Range(_) => unreachable!("a range is no command"),
            };
            prop_assert!(response == expected);
        }
    }
}

/// Keys whose values grow suddenly, which defeats the estimate of their size.
fn uneven() -> Kv {
    let mut kv = open();
    for n in 0..3000 {
        let value = vec![n as u8; if n < 2900 { 10 } else { 20_000 }];
        apply(&mut kv, &Command::Put(put(format!("{n:04}"), value))).unwrap();
    }
    jobs(&mut kv, true);
    kv
}

#[test]
fn no_part_exceeds_its_limit() {
    let kv = uneven();
    for sort_target in [SortTarget::Key, SortTarget::Mod, SortTarget::Value] {
        let range = RangeRequest {
            sort_target,
            ..all_keys()
        };
        let response = StreamedResponse::range(kv.read_view(), &range).unwrap();
        let parts = parts(response, limits(100_000)).unwrap();
        assert!(
            parts.iter().all(|part| part.memory() <= 100_000),
            "{sort_target:?}"
        );
        let whole = ResponseOp::Range(kv.range(&range).unwrap());
        assert!(ResponseOp::from_parts(&mut parts.into_iter()) == Some(whole));
    }
}

#[test]
fn only_a_sort_that_must_hold_too_much_is_refused() {
    let kv = uneven();
    let read = |sort_target, limit| {
        let range = RangeRequest {
            sort_target,
            sort_order: SortOrder::Descend,
            limit,
            ..all_keys()
        };
        let response = StreamedResponse::range(kv.read_view(), &range).unwrap();
        parts(
            response,
            ReadLimits {
                sort_bytes: 1 << 20,
                ..limits(100_000)
            },
        )
        .map(drop)
    };
    assert_eq!(read(SortTarget::Value, 0), Err(ListError::TooLarge));
    assert_eq!(read(SortTarget::Value, 10), Ok(()));
    assert_eq!(read(SortTarget::Mod, 0), Ok(()));
}

#[test]
fn a_cancelled_read_ends() {
    let response = StreamedResponse::range(uneven().read_view(), &all_keys()).unwrap();
    let cancelled = &AtomicBool::new(true);
    assert_eq!(
        parts(
            response,
            ReadLimits {
                cancelled,
                ..limits(1)
            }
        ),
        Err(ListError::Interrupted)
    );
}

#[test]
fn a_large_delete_defers_its_previous_versions() {
    let mut kv = uneven();
    let before = kv.range(&all_keys()).unwrap().kvs;
    let delete = DeleteRangeRequest {
        key: text("\0"),
        range_end: text("\0"),
        prev_kv: true,
    };
    let at = LogId::new(1, kv.applied().index.next().get());
    let (_, response) = apply_bounded(&mut kv, at, &Command::DeleteRange(delete).encode());
    let ResponseOp::DeleteRange(deleted) = collect(response.unwrap(), 50_000) else {
        panic!("another kind of response");
    };
    assert!(deleted.deleted == 3000 && deleted.prev_kvs == before);
    assert_eq!(kv.range(&all_keys()).unwrap().count, 0);
}

#[test]
fn a_few_large_values_are_no_quick_read() {
    let mut kv = open();
    for key in ["a", "b", "c"] {
        apply(&mut kv, &Command::Put(put(key, vec![0; 1 << 20]))).unwrap();
    }
    assert!(kv.quick_range(&all_keys()).unwrap().is_none());
    assert!(
        kv.quick_range(&RangeRequest {
            keys_only: true,
            ..all_keys()
        })
        .unwrap()
        .is_some()
    );
}

#[test]
fn a_single_large_key_is_not_deferred() {
    let (mut kv, value) = (open(), vec![0; (2 << 20) + 1]);
    let mut replace = put("a", "1");
    replace.prev_kv = true;
    kv.apply(LogId::new(1, 1), &Command::Put(put("a", value.clone())).encode())
        .unwrap();
    let (output, deferred) = apply_bounded(&mut kv, LogId::new(1, 2), &Command::Put(replace).encode());
    let Response::Put(replaced) = output.unwrap().response else {
        panic!("another kind of response");
    };
    assert!(deferred.is_none() && replaced.prev_kv.unwrap().value == value);
}

#[test]
fn a_write_with_a_small_response_keeps_no_view() {
    let mut kv = uneven();
    let keys = RequestOp::Range(RangeRequest {
        keys_only: true,
        ..all_keys()
    });
    let txn = TxnRequest {
        success: vec![RequestOp::Put(put("a", "1")), keys],
        ..TxnRequest::default()
    };
    let at = LogId::new(1, kv.applied().index.next().get());
    let (output, deferred) = apply_bounded(&mut kv, at, &Command::Txn(txn).encode());
    assert!(output.is_ok() && deferred.is_none());
}
