//! The KV service over gRPC: responses with their headers, and the exact words of errors.

use quorate_proto::etcdserverpb as pb;
use tonic::Code;

use crate::support::{
    One, at_revision, compact_to, deletion, get, get_op, ok, put, put_op, refused, transaction, with_lease,
};

#[tokio::test]
async fn put_get_and_delete_move_the_revision_and_fill_the_header() {
    let one = One::start().await;
    let mut kv = one.kv();
    let empty = ok(kv.range(get("a"))).await;
    assert_eq!(
        (empty.count, empty.header.expect("a header").revision),
        (0, 1),
        "a fresh store is at 1"
    );
    let first = ok(kv.put(put("a", "1"))).await;
    let header = first.header.expect("a header");
    assert_eq!((header.cluster_id, header.member_id, header.revision), (77, 7, 2));
    assert!(header.raft_term > 0);
    let second = ok(kv.put(pb::PutRequest {
        prev_kv: true,
        ..put("a", "2")
    }))
    .await;
    assert_eq!(second.prev_kv.expect("the version before").value, "1");
    let read = ok(kv.range(get("a"))).await;
    let pair = &read.kvs[0];
    assert_eq!((pair.create_revision, pair.mod_revision, pair.version), (2, 3, 2));
    let old = ok(kv.range(at_revision(2, get("a")))).await;
    assert_eq!(
        (old.kvs[0].value.as_ref(), old.header.expect("a header").revision),
        (&b"1"[..], 3)
    );
    let delete = pb::DeleteRangeRequest {
        key: "a".into(),
        prev_kv: true,
        ..Default::default()
    };
    let deleted = ok(kv.delete_range(delete.clone())).await;
    assert_eq!((deleted.deleted, deleted.prev_kvs.len()), (1, 1));
    let again = ok(kv.delete_range(delete)).await;
    assert_eq!(
        (again.deleted, again.header.expect("a header").revision),
        (0, 4),
        "nothing deleted, no new revision"
    );
}

#[tokio::test]
async fn range_options_have_their_effect() {
    let one = One::start().await;
    let mut kv = one.kv();
    for (key, value) in [("k1", "c"), ("k2", "b"), ("k3", "a")] {
        kv.put(put(key, value)).await.expect("a put");
    }
    let all = pb::RangeRequest {
        range_end: "k9".into(),
        ..get("k")
    };
    let limited = ok(kv.range(pb::RangeRequest {
        limit: 2,
        ..all.clone()
    }))
    .await;
    assert_eq!((limited.kvs.len(), limited.more, limited.count), (2, true, 3));
    let by_value = pb::RangeRequest {
        sort_order: pb::range_request::SortOrder::Ascend as i32,
        sort_target: pb::range_request::SortTarget::Value as i32,
        keys_only: true,
        serializable: true,
        ..all.clone()
    };
    let sorted = ok(kv.range(by_value)).await;
    let keys: Vec<_> = sorted.kvs.iter().map(|kv| kv.key.clone()).collect();
    assert_eq!(keys, ["k3", "k2", "k1"]);
    assert!(sorted.kvs.iter().all(|kv| kv.value.is_empty()));
    // A sort target without an order sorts only the keys within the limit, and one more.
    let unordered = pb::RangeRequest {
        sort_target: pb::range_request::SortTarget::Value as i32,
        limit: 1,
        ..all.clone()
    };
    let first = ok(kv.range(unordered)).await;
    assert_eq!(
        (first.kvs[0].key.as_ref(), first.more),
        (&b"k2"[..], true),
        "of k1 and k2 the smaller value"
    );
    let counted = ok(kv.range(pb::RangeRequest {
        count_only: true,
        ..all
    }))
    .await;
    assert_eq!((counted.kvs.len(), counted.count), (0, 3));
}

#[tokio::test]
async fn a_transaction_is_one_revision_and_its_inner_headers_carry_only_that() {
    let one = One::start().await;
    let mut kv = one.kv();
    kv.put(put("a", "1")).await.expect("a put");
    let compare = pb::Compare {
        target: pb::compare::CompareTarget::Version as i32,
        key: "a".into(),
        target_union: Some(pb::compare::TargetUnion::Version(1)),
        ..Default::default()
    };
    let nested = transaction(vec![get_op(get("a"))]);
    let nested = pb::RequestOp {
        request: Some(pb::request_op::Request::RequestTxn(nested)),
    };
    let txn = pb::TxnRequest {
        compare: vec![compare],
        success: vec![
            put_op(put("a", "2")),
            put_op(put("b", "2")),
            get_op(get("a")),
            nested,
        ],
        failure: vec![],
    };
    let done = ok(kv.txn(txn.clone())).await;
    assert!(done.succeeded);
    assert_eq!(done.header.expect("a header").revision, 3);
    use pb::response_op::Response;
    let inner = |op: &pb::ResponseOp| match op.response.clone().expect("an answer") {
        Response::ResponsePut(r) => r.header,
        Response::ResponseRange(r) => r.header,
        Response::ResponseDeleteRange(r) => r.header,
        Response::ResponseTxn(r) => r.header,
    };
    let header = |revision| {
        Some(pb::ResponseHeader {
            revision,
            ..Default::default()
        })
    };
    let headers: Vec<_> = done.responses.iter().map(inner).collect();
    assert_eq!(headers, [header(3), header(3), header(3), header(0)]);
    let not_again = ok(kv.txn(txn)).await;
    assert!(!not_again.succeeded, "the version is 2 now");
    assert_eq!(
        not_again.header.expect("a header").revision,
        3,
        "an empty branch changes nothing"
    );
    let read_only = transaction(vec![get_op(get("b"))]);
    let read = ok(kv.txn(read_only)).await;
    assert_eq!((read.succeeded, read.responses.len()), (true, 1));
}

#[tokio::test]
async fn reads_below_the_compacted_revision_are_refused() {
    let one = One::start().await;
    let mut kv = one.kv();
    for n in 0..5 {
        kv.put(put("a", &n.to_string())).await.expect("a put");
    }
    kv.compact(compact_to(4)).await.expect("a compaction");
    let at = |revision| at_revision(revision, get("a"));
    assert_eq!(ok(kv.range(at(4))).await.kvs[0].value, "2");
    let compacted = (
        Code::OutOfRange,
        "etcdserver: mvcc: required revision has been compacted".to_owned(),
    );
    let future = (
        Code::OutOfRange,
        "etcdserver: mvcc: required revision is a future revision".to_owned(),
    );
    assert_eq!(refused(kv.range(at(3)).await), compacted);
    assert_eq!(refused(kv.range(at(99)).await), future);
    let compact = |revision| compact_to(revision);
    assert_eq!(refused(kv.compact(compact(4)).await), compacted);
    assert_eq!(refused(kv.compact(compact(99)).await), future);
}

#[tokio::test]
async fn refusals_carry_etcds_code_and_words() {
    let one = One::start().await;
    let mut kv = one.kv();
    let invalid = |text: &str| (Code::InvalidArgument, format!("etcdserver: {text}"));
    assert_eq!(
        refused(kv.put(put("", "v")).await),
        invalid("key is not provided")
    );
    assert_eq!(refused(kv.range(get("")).await), invalid("key is not provided"));
    let value_ignored = |value| pb::PutRequest {
        ignore_value: true,
        ..put("a", value)
    };
    assert_eq!(
        refused(kv.put(value_ignored("v")).await),
        invalid("value is provided")
    );
    assert_eq!(refused(kv.put(value_ignored("")).await), invalid("key not found"));
    let leased = with_lease(99, put("a", "v"));
    let no_lease = (Code::NotFound, "etcdserver: requested lease not found".to_owned());
    assert_eq!(refused(kv.put(leased).await), no_lease);
    let sorted = pb::RangeRequest {
        sort_order: 9,
        ..get("a")
    };
    assert_eq!(refused(kv.range(sorted).await), invalid("invalid sort option"));
    let unsortable = |key| pb::RangeRequest {
        sort_target: -1,
        ..get(key)
    };
    assert_eq!(
        refused(kv.range(unsortable("")).await),
        invalid("key is not provided")
    );
    for (ops, said) in [
        (
            vec![get_op(unsortable("a")), put_op(put("", "1"))],
            "invalid sort option",
        ),
        (
            vec![put_op(put("", "1")), get_op(unsortable("a"))],
            "key is not provided",
        ),
        (
            vec![get_op(unsortable("a")); 129],
            "too many operations in txn request",
        ),
    ] {
        let txn = transaction(ops);
        assert_eq!(refused(kv.txn(txn).await), invalid(said));
    }
    let twice = transaction(vec![put_op(put("a", "1")), put_op(put("a", "2"))]);
    assert_eq!(
        refused(kv.txn(twice).await),
        invalid("duplicate key given in txn request")
    );
    let many = transaction(vec![get_op(get("a")); 129]);
    assert_eq!(
        refused(kv.txn(many).await),
        invalid("too many operations in txn request")
    );
    let nothing = transaction(vec![pb::RequestOp::default()]);
    assert_eq!(refused(kv.txn(nothing).await), invalid("key not found"));
}

#[tokio::test]
async fn unknown_comparisons_have_etcds_result() {
    let one = One::start().await;
    let mut kv = one.kv();
    kv.put(put("there", "1")).await.expect("a put");
    let value = pb::compare::CompareTarget::Value as i32;
    let (equal, greater, less, not_equal, unknown) = (0, 1, 2, 3, 9);
    for (result, target, key, holds) in [
        (unknown, 0, "there", true),
        (unknown, 0, "missing", true),
        (unknown, value, "there", true),
        (unknown, value, "missing", false),
        (unknown, unknown, "missing", true),
        (equal, unknown, "there", true),
        (equal, unknown, "missing", true),
        (greater, unknown, "there", false),
        (less, unknown, "there", false),
        (not_equal, unknown, "there", false),
    ] {
        for success in [vec![], vec![put_op(put("x", "1"))]] {
            let compare = pb::Compare {
                result,
                target,
                key: key.into(),
                ..Default::default()
            };
            let txn = pb::TxnRequest {
                compare: vec![compare],
                success,
                failure: vec![],
            };
            let done = ok(kv.txn(txn)).await;
            assert_eq!(done.succeeded, holds, "{result} {target} {key}");
        }
    }
}

/// Outside a transaction, a read at a negative revision is one of the latest.
#[tokio::test]
async fn in_a_transaction_negative_revisions_are_refused_as_compacted() {
    let one = One::start().await;
    let mut kv = one.kv();
    let at = |revision| at_revision(revision, get("a"));
    let reads = |revision| transaction(vec![get_op(at(revision))]);
    let writes = |revision| transaction(vec![put_op(put("b", "1")), get_op(at(revision))]);
    let compacted = (
        Code::OutOfRange,
        "etcdserver: mvcc: required revision has been compacted".to_owned(),
    );
    for n in 0..3 {
        kv.put(put("a", &n.to_string())).await.expect("a put");
    }
    for txn in [reads(-1), writes(-1)] {
        kv.txn(txn).await.expect("nothing is compacted");
    }
    for txn in [reads(-2), writes(-2)] {
        assert_eq!(refused(kv.txn(txn).await), compacted);
    }
    let compact = compact_to(3);
    kv.compact(compact).await.expect("a compaction");
    for revision in [-1, -2, i64::MIN] {
        for txn in [reads(revision), writes(revision)] {
            assert_eq!(refused(kv.txn(txn).await), compacted, "{revision}");
        }
        kv.range(at(revision)).await.expect("the latest");
        let other_branch = pb::TxnRequest {
            failure: writes(revision).success,
            ..writes(0)
        };
        kv.txn(other_branch).await.expect("the branch is not taken");
    }
}

#[tokio::test]
async fn clients_may_compress_what_they_send() {
    use tonic::codec::CompressionEncoding::Gzip;
    let one = One::start().await;
    let mut kv = one.kv().send_compressed(Gzip);
    kv.put(put("a", &"x".repeat(10_000))).await.expect("a put");
    let read = ok(kv.range(get("a"))).await;
    assert_eq!(read.kvs[0].value.len(), 10_000);
    let (code, said) = refused(kv.put(put("a", &"x".repeat(8 << 20))).await);
    assert_eq!(
        code,
        Code::ResourceExhausted,
        "it is short only on the way: {said}"
    );
}

#[tokio::test]
async fn the_nospace_alarm_stops_puts_but_not_deletes_until_it_is_cleared() {
    let one = One::start().await;
    let (mut kv, mut maintenance) = (one.kv(), one.maintenance());
    kv.put(put("a", "1")).await.expect("a put");
    let mut alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate as i32,
        member_id: 7,
        alarm: pb::AlarmType::Nospace as i32,
    };
    let raised = ok(maintenance.alarm(alarm)).await;
    assert_eq!(
        raised.alarms,
        [pb::AlarmMember {
            member_id: 7,
            alarm: pb::AlarmType::Nospace as i32
        }]
    );
    let full = (
        Code::ResourceExhausted,
        "etcdserver: mvcc: database space exceeded".to_owned(),
    );
    assert_eq!(refused(kv.put(put("a", "2")).await), full);
    let status = ok(maintenance.status(pb::StatusRequest {})).await;
    assert_eq!(status.errors, ["memberID:7 alarm:NOSPACE "]);
    let list = |alarm| pb::AlarmRequest {
        alarm,
        ..Default::default()
    };
    for (kind, count) in [(0, 1), (1, 1), (2, 0), (9, 0)] {
        let listed = ok(maintenance.alarm(list(kind))).await;
        assert_eq!(listed.alarms.len(), count, "of kind {kind}");
    }
    kv.delete_range(deletion("a")).await.expect("a delete");
    let mut corrupt = pb::AlarmRequest {
        alarm: pb::AlarmType::Corrupt as i32,
        ..alarm
    };
    maintenance.alarm(corrupt).await.expect("an alarm");
    let both = refused(kv.put(put("a", "2")).await);
    assert_eq!(both, (Code::DataLoss, "etcdserver: corrupt cluster".to_owned()));
    corrupt.action = pb::alarm_request::AlarmAction::Deactivate as i32;
    maintenance.alarm(corrupt).await.expect("an alarm cleared");
    alarm.action = pb::alarm_request::AlarmAction::Deactivate as i32;
    maintenance.alarm(alarm).await.expect("an alarm cleared");
    kv.put(put("a", "2")).await.expect("a put again");
}

/// Otherwise members would raise each other's alarms again, faster than an operator can clear them one by
/// one.
#[tokio::test]
async fn a_member_does_not_raise_an_alarm_because_of_anothers() {
    let one = One::start().await;
    let (mut kv, mut maintenance) = (one.kv(), one.maintenance());
    let alarm = |action: pb::alarm_request::AlarmAction| pb::AlarmRequest {
        action: action as i32,
        member_id: 9,
        alarm: pb::AlarmType::Nospace as i32,
    };
    let raise = alarm(pb::alarm_request::AlarmAction::Activate);
    let raised = ok(maintenance.alarm(raise)).await;
    for _ in 0..50 {
        let delete = deletion("a");
        kv.delete_range(delete).await.expect("a delete");
    }
    let listed = maintenance
        .alarm(pb::AlarmRequest::default())
        .await
        .expect("a list");
    assert_eq!(listed.into_inner().alarms, raised.alarms);
    let clear = alarm(pb::alarm_request::AlarmAction::Deactivate);
    maintenance.alarm(clear).await.expect("an alarm cleared");
    kv.put(put("a", "1")).await.expect("a put");
}

#[tokio::test]
async fn status_and_hashes_tell_the_state_of_the_store() {
    let one = One::start().await;
    let mut maintenance = one.maintenance();
    one.kv().put(put("a", "1")).await.expect("a put");
    let status = ok(maintenance.status(pb::StatusRequest {})).await;
    assert_eq!(
        (status.leader, status.version.as_str(), status.errors.len()),
        (7, quorate_server::API_VERSION, 0)
    );
    assert!(status.raft_index >= 2 && status.raft_applied_index <= status.raft_index && status.raft_term > 0);
    let hash = |revision| pb::HashKvRequest { revision };
    let now = ok(maintenance.hash_kv(hash(0))).await;
    let same = ok(maintenance.hash_kv(hash(2))).await;
    let before = ok(maintenance.hash_kv(hash(1))).await;
    assert_eq!((now.hash, now.hash_revision), (same.hash, 2));
    assert_ne!(now.hash, before.hash);
    maintenance
        .defragment(pb::DefragmentRequest {})
        .await
        .expect("nothing to do");
    let refused = refused(
        maintenance
            .move_leader(pb::MoveLeaderRequest { target_id: 9 })
            .await,
    );
    assert_eq!(
        refused,
        (
            Code::FailedPrecondition,
            "etcdserver: bad leader transferee".to_owned()
        )
    );
}

#[tokio::test]
async fn a_streamed_range_is_the_range_in_pieces() {
    let one = One::start_with(|config| config.node.max_proposal = 4096).await;
    let mut kv = one.kv();
    for n in 0..60 {
        kv.put(put(&format!("k{n:02}"), &"v".repeat(n * 10)))
            .await
            .expect("a put");
    }
    let delete = deletion("k07");
    kv.delete_range(delete).await.expect("deleted");
    let all = pb::RangeRequest {
        range_end: "\0".into(),
        ..get("k")
    };
    for (request, pieces) in [
        (all.clone(), 4),
        (
            pb::RangeRequest {
                limit: 25,
                ..all.clone()
            },
            1,
        ),
        (
            pb::RangeRequest {
                limit: 59,
                ..all.clone()
            },
            4,
        ),
        (
            pb::RangeRequest {
                revision: 30,
                keys_only: true,
                ..all.clone()
            },
            1,
        ),
        (
            pb::RangeRequest {
                count_only: true,
                ..all.clone()
            },
            1,
        ),
        (get("k05"), 1),
        (get("nothing"), 1),
    ] {
        let mut stream = ok(kv.range_stream(request.clone())).await;
        let (mut merged, mut received) = (pb::RangeResponse::default(), 0);
        while let Some(piece) = stream.message().await.expect("a piece") {
            let piece = piece.range_response.expect("a part of the range");
            received += 1;
            merged.kvs.extend(piece.kvs);
            assert!(merged.header.is_none(), "only the last piece has a header");
            (merged.header, merged.more, merged.count) = (piece.header, piece.more, piece.count);
        }
        let whole = ok(kv.range(request.clone())).await;
        assert_eq!(merged, whole, "{request:?}");
        assert!(received >= pieces, "{received} pieces of {request:?}");
    }
    let sorted = pb::RangeRequest {
        sort_order: 2,
        ..all.clone()
    };
    assert_eq!(refused(kv.range_stream(sorted).await).0, Code::Unimplemented);
    let future = at_revision(1000, all);
    assert_eq!(refused(kv.range_stream(future).await).0, Code::OutOfRange);
}

#[tokio::test]
async fn a_streamed_range_with_a_sort_target_is_sorted_or_refused() {
    let one = One::start_with(|config| config.node.max_proposal = 4096).await;
    let mut kv = one.kv();
    for (key, value) in [("k1", "pear"), ("k2", "apple"), ("k3", "fig")] {
        ok(kv.put(put(key, value))).await;
    }
    let by_value = |limit, keys_only| pb::RangeRequest {
        range_end: "\0".into(),
        sort_target: pb::range_request::SortTarget::Value.into(),
        limit,
        keys_only,
        ..get("k")
    };
    for keys_only in [false, true] {
        let mut stream = ok(kv.range_stream(by_value(0, keys_only))).await;
        let piece = stream.message().await.expect("an answer").expect("a piece");
        let pairs = piece.range_response.expect("a range").kvs;
        let keys: Vec<_> = pairs.into_iter().map(|pair| pair.key).collect();
        assert_eq!(keys, ["k2", "k3", "k1"]);
    }

    for key in ["k4", "k5", "k6"] {
        ok(kv.put(put(key, &"v".repeat(3000)))).await;
    }
    let mut stream = ok(kv.range_stream(by_value(0, false))).await;
    let refusal = stream.message().await.expect_err("it needs several pieces");
    assert_eq!(refusal.code(), Code::Unimplemented);
    let mut stream = ok(kv.range_stream(by_value(2, false))).await;
    let piece = stream.message().await.expect("an answer").expect("a piece");
    assert_eq!(piece.range_response, Some(ok(kv.range(by_value(2, false))).await));
}

#[tokio::test]
async fn a_transaction_has_as_many_operations_as_the_server_allows() {
    let one = One::start_with(|config| config.member.max_txn_ops = 1000).await;
    let puts = |count: usize| transaction((0..count).map(|n| put_op(put(&format!("k{n}"), "v"))).collect());
    let refused = one.kv().txn(puts(1001)).await.expect_err("one too many");
    assert_eq!(
        refused.message(),
        "etcdserver: too many operations in txn request"
    );
    let done = ok(one.kv().txn(puts(1000))).await;
    assert_eq!(
        (done.responses.len(), done.header.expect("a header").revision),
        (1000, 2)
    );
    let reads = transaction(vec![get_op(get("k999")); 1000]);
    let read = ok(one.kv().txn(reads)).await;
    assert_eq!(read.responses.len(), 1000);
}
