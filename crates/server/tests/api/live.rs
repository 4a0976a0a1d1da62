//! Copies of a cluster that goes on. The hashes are those that etcd 3.4 and 3.6 give after the same requests.

use std::fs;
use std::io;
use std::path::Path;

use quorate_backup::{Granted, Snapshot, Summary};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{Event, KeyValue};
use tokio_stream::StreamExt;

use crate::snapshots::{attached, bumped_etcd, hash, save, with_history};
use crate::support::{One, Scratch, compact_to, get, next, ok, put, put_op, transaction, with_lease};

/// The changes from one revision to another.
async fn changes(one: &One, from: i64, through: i64) -> Vec<Event> {
    let create = pb::WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        start_revision: from,
        ..Default::default()
    };
    let create = pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
    };
    let requests = tokio_stream::iter([create]).chain(tokio_stream::pending());
    let mut answers = ok(one.watch().watch(requests)).await;
    let mut events: Vec<Event> = Vec::new();
    let revision = |event: &Event| event.kv.as_ref().expect("a key").mod_revision;
    while events.last().is_none_or(|last| revision(last) < through) {
        events.extend(next(&mut answers).await.events);
    }
    events
}

fn granted(ttl: i64, asked_at: i64) -> Granted {
    Granted { ttl, asked_at }
}

/// Takes this file for the snapshot that is asked for.
fn fetched(file: &Path) -> impl FnOnce(&Path) -> io::Result<Summary> {
    move |into| {
        fs::copy(file, into)?;
        let summary = Snapshot::open(into, false).and_then(|mut snapshot| snapshot.summary());
        summary.map_err(io::Error::other)
    }
}

/// Writes three revisions more: a leased key, a transaction, and the end of a lease with its key.
async fn go_on(one: &One) {
    let grant = pb::LeaseGrantRequest { id: 9, ttl: 700 };
    one.lease().lease_grant(grant).await.expect("a lease");
    let leased = with_lease(9, put("later", "1"));
    one.kv().put(leased).await.expect("a put");
    let delete = pb::DeleteRangeRequest {
        key: "k2".into(),
        range_end: "k3".into(),
        ..Default::default()
    };
    let delete = pb::RequestOp {
        request: Some(pb::request_op::Request::RequestDeleteRange(delete)),
    };
    let txn = transaction(vec![put_op(put("z", "3")), delete, put_op(put("a", "4"))]);
    one.kv().txn(txn).await.expect("a transaction");
    let revoke = pb::LeaseRevokeRequest { id: 7 };
    one.lease().lease_revoke(revoke).await.expect("revoked");
}

#[tokio::test]
async fn a_copy_gets_every_later_change_at_its_revision() {
    let (one, scratch) = (with_history().await, Scratch::new());
    let file = save(&one, &scratch.0).await;
    go_on(&one).await;
    let events = changes(&one, 306, 308).await;

    let new = One::start_with(|config| {
        let made = Snapshot::follow(config, fetched(&file), |copy| {
            assert_eq!((copy.revision(), copy.compacted()), (305, 100));
            assert_eq!(copy.hash()?, 1_083_567_738);
            let gap = copy.apply(&events[1..]).expect_err("revision 306 is missing");
            assert!(
                gap.to_string().contains("revision 307 does not follow 305"),
                "{gap}"
            );

            assert!(!copy.revoke(7)?, "its key is still there");
            copy.grant(9, granted(700, 305))?;
            copy.apply(&events)?;
            assert!(copy.revoke(7)?);
            assert_eq!(copy.doubtful_leases()?, [9], "its key is newer than its TTL");
            copy.grant(9, granted(600, 308))?;
            assert_eq!(copy.doubtful_leases()?, [0; 0]);
            let leases = [(&-7, &granted(800, 305)), (&9, &granted(600, 308))];
            assert!(copy.leases().iter().eq(leases));
            assert_eq!(copy.hash()?, 1_054_095_489);
            copy.compact(307)?;
            assert_eq!(copy.hash()?, 1_617_744_345);
            Ok(())
        });
        assert_eq!(made.expect("a copy").revision, 308);
    })
    .await;

    let leased = attached(new.lease(), 9).await;
    assert_eq!(
        leased,
        (600, vec!["later".into()]),
        "granted again, its key stays"
    );
    let compact = compact_to(307);
    one.kv().compact(compact).await.expect("compacted");
    assert_eq!(hash(new.maintenance()).await, hash(one.maintenance()).await);
    let answer = ok(new.kv().put(put("new", ""))).await;
    assert_eq!(answer.header.expect("a header").revision, 309);
}

/// What a watch reports of a put of the value `1`, or of a deletion.
fn event(kind: EventType, key: &'static str, mod_revision: i64) -> Event {
    let kv = KeyValue {
        key: key.into(),
        mod_revision,
        value: if kind == EventType::Put { "1" } else { "" }.into(),
        ..KeyValue::default()
    };
    Event {
        r#type: kind.into(),
        kv: Some(kv),
        prev_kv: None,
    }
}

#[tokio::test]
async fn the_hash_covers_the_row_that_raised_the_revision() {
    One::start_with(|config| {
        let made = Snapshot::follow(config, fetched(&bumped_etcd()), |copy| {
            assert_eq!(copy.hash()?, 4_001_245_726);
            // For etcd that row is still a key when all others are gone.
            copy.apply(&["a", "b", "c"].map(|key| event(EventType::Delete, key, 2005)))?;
            assert_eq!(copy.hash()?, 3_996_014_557);
            Ok(())
        });
        assert_eq!(made.expect("a copy").revision, 2005);
    })
    .await;
}

#[tokio::test]
async fn a_copy_keeps_of_the_compacted_revision_what_etcd_keeps() {
    use EventType::{Delete, Put};
    let (one, scratch) = (One::start().await, Scratch::new());
    let file = save(&one, &scratch.0).await;
    let events = [
        event(Put, "a", 2),
        event(Put, "y", 3),
        event(Put, "z", 4),
        event(Delete, "y", 4),
        event(Delete, "z", 4),
        event(Put, "b", 5),
    ];
    // As etcd 3.4.23 and 3.7.4 report them.
    for (keeps_deletions, expected) in [(false, &events[5..]), (true, &events[3..])] {
        let new = One::start_with(|config| {
            let made = Snapshot::follow(config, fetched(&file), |copy| {
                copy.apply(&events)?;
                copy.compact(4)?;
                assert_eq!(copy.hash()?, 1_748_162_044);
                copy.trim_compacted_revision(keeps_deletions)
            });
            made.expect("a copy");
        })
        .await;
        let brief = |event: &Event| (event.r#type(), event.kv.clone().map(|kv| kv.key));
        let found = changes(&new, 4, 5).await;
        assert!(
            found.iter().map(brief).eq(expected.iter().map(brief)),
            "{found:?}"
        );
        for (key, count) in [("a", 1), ("y", 0), ("z", 0)] {
            assert_eq!(ok(new.kv().range(get(key))).await.count, count, "{key}");
        }
    }
}

#[tokio::test]
async fn a_revision_may_have_more_changes_than_a_client_may_ask_for() {
    let (one, scratch) = (One::start().await, Scratch::new());
    let file = save(&one, &scratch.0).await;
    let grant = pb::LeaseGrantRequest { id: 9, ttl: 700 };
    one.lease().lease_grant(grant).await.expect("a lease");
    for part in 0..3 {
        let leased = (0..100).map(|n| with_lease(9, put(&format!("{part}/{n}"), "")));
        let txn = transaction(leased.map(put_op).collect());
        one.kv().txn(txn).await.expect("a transaction");
    }
    let revoke = pb::LeaseRevokeRequest { id: 9 };
    one.lease().lease_revoke(revoke).await.expect("revoked");
    let events = changes(&one, 2, 5).await;
    assert_eq!(events.len(), 600);

    let new = One::start_with(|config| {
        let made = Snapshot::follow(config, fetched(&file), |copy| {
            copy.grant(9, granted(700, 2))?;
            copy.apply(&events)?;
            assert!(copy.revoke(9)?);
            Ok(())
        });
        assert_eq!(made.expect("a copy").revision, 5);
    })
    .await;
    assert_eq!(hash(new.maintenance()).await, hash(one.maintenance()).await);
}
