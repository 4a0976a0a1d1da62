//! The Lease service on one member: grants, renewals, expiry, revocation.

mod http2;

use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb as pb;
use tonic::Code;

use crate::support::{One, get, in_time, next, ok, post, put, refused, watch_on, with_lease};

fn grant(ttl: i64, id: i64) -> pb::LeaseGrantRequest {
    pb::LeaseGrantRequest { ttl, id }
}

#[tokio::test]
async fn grants_are_bounded_and_ids_unique() {
    let one = One::start().await;
    let mut lease = one.lease();
    let chosen = ok(lease.lease_grant(grant(60, 0))).await;
    assert!(chosen.id > 0);
    assert_eq!(chosen.ttl, 60);
    assert_eq!(
        chosen.header.expect("a header").revision,
        1,
        "a grant is no revision"
    );
    let raised = ok(lease.lease_grant(grant(1, 42))).await;
    assert_eq!(
        (raised.id, raised.ttl),
        (42, 2),
        "the shortest is one and a half election timeouts"
    );
    let exists = (
        Code::FailedPrecondition,
        "etcdserver: lease already exists".to_owned(),
    );
    assert_eq!(refused(lease.lease_grant(grant(9, 42)).await), exists);
    let too_long = (Code::OutOfRange, "etcdserver: too large lease TTL".to_owned());
    assert_eq!(
        refused(lease.lease_grant(grant(9_000_000_001, 0)).await),
        too_long
    );
    let listed = ok(lease.lease_leases(pb::LeaseLeasesRequest {})).await;
    assert_eq!(listed.leases.len(), 2);
}

#[tokio::test]
async fn a_renewal_returns_the_ttl_and_zero_for_a_missing_lease() {
    let one = One::start().await;
    let mut lease = one.lease();
    lease.lease_grant(grant(60, 7)).await.expect("a grant");
    let asked = [7, 99, 7].map(|id| pb::LeaseKeepAliveRequest { id });
    let mut renewed = ok(lease.lease_keep_alive(tokio_stream::iter(asked))).await;
    // The TTL is what is left after leadership was confirmed.
    for (id, ttl) in [(7, 50..=60), (99, 0..=0), (7, 50..=60)] {
        let answer = next(&mut renewed).await;
        assert!(answer.id == id && ttl.contains(&answer.ttl), "{answer:?}");
    }
    assert_eq!(renewed.message().await.expect("a proper end"), None);
    let question = |id| pb::LeaseTimeToLiveRequest { id, keys: true };
    one.kv().put(with_lease(7, put("a", "1"))).await.expect("a put");
    let left = ok(lease.lease_time_to_live(question(7))).await;
    assert_eq!((left.granted_ttl, left.keys), (60, vec!["a".into()]));
    assert!((55..=60).contains(&left.ttl), "{}", left.ttl);
    let missing = ok(lease.lease_time_to_live(question(99))).await;
    assert_eq!((missing.ttl, missing.granted_ttl), (-1, 0));
}

#[tokio::test]
async fn many_keys_of_a_lease_are_streamed_as_one_message() {
    let one = One::start().await;
    let (mut kv, mut lease) = (one.kv(), one.lease());
    for (id, count, length) in [(4, 64, 3), (3, 65, 3), (2, 1, 5000), (1, 50, 60_000)] {
        ok(lease.lease_grant(grant(600, id))).await;
        let keys = Vec::from_iter((0..count).map(|n| format!("{id}/{n:0length$}")));
        for key in &keys {
            ok(kv.put(with_lease(id, put(key, "value")))).await;
        }
        let grpc = ok(lease.lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys: true })).await;
        let request = format!(r#"{{"ID":{id},"keys":true}}"#);
        let (_, text) = post(one.address, "/v3/lease/timetolive", &request).await;
        let json: pb::LeaseTimeToLiveResponse =
            quorate_proto::json::decode(text.as_bytes()).expect("a response");
        assert!(quorate_proto::json::encode(&json) == text.as_bytes());
        for left in [grpc, json] {
            assert_eq!((left.id, left.granted_ttl), (id, 600));
            assert!(left.ttl > 0 && left.keys == keys, "lease {id}");
        }
    }
}

/// A client with many leases renews them all at once, and does so several times before it has a response.
#[tokio::test]
async fn a_client_may_send_thousands_of_renewals_at_once() {
    let one = One::start().await;
    one.lease().lease_grant(grant(600, 1)).await.expect("a grant");
    let asked: Vec<i64> = (0..50_000)
        .map(|n| if n % 2 == 0 { 1 } else { i64::MAX })
        .collect();
    let renewing = http2::renew_at_once(one.address, &asked);
    let answers = in_time(renewing).await;
    let ids: Vec<i64> = answers.iter().map(|answer| answer.id).collect();
    assert_eq!(ids, asked, "in order");
    assert!(answers.iter().all(|answer| (answer.ttl > 0) == (answer.id == 1)));
}

#[tokio::test]
async fn revoking_deletes_the_keys_in_one_revision() {
    let one = One::start().await;
    let (mut kv, mut lease) = (one.kv(), one.lease());
    lease.lease_grant(grant(60, 7)).await.expect("a grant");
    for key in ["b", "a"] {
        kv.put(with_lease(7, put(key, "1"))).await.expect("a put");
    }
    let revoked = ok(lease.lease_revoke(pb::LeaseRevokeRequest { id: 7 })).await;
    assert_eq!(revoked.header.expect("a header").revision, 4);
    assert_eq!(ok(kv.range(get("a"))).await.count, 0);
    let missing = (Code::NotFound, "etcdserver: requested lease not found".to_owned());
    assert_eq!(
        refused(lease.lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await),
        missing
    );
}

#[tokio::test]
async fn an_expired_lease_deletes_its_keys_and_not_too_early() {
    let one = One::start().await;
    let (mut kv, mut lease) = (one.kv(), one.lease());
    let granted = Instant::now();
    lease.lease_grant(grant(2, 7)).await.expect("a grant");
    kv.put(with_lease(7, put("a", "1"))).await.expect("a put");
    let create = watch_on("a");
    let mut events = ok(one.watch().watch(tokio_stream::iter([create]))).await;
    assert!(next(&mut events).await.created);
    let deleted = next(&mut events).await;
    assert_eq!(
        deleted.events[0].r#type,
        quorate_proto::mvccpb::event::EventType::Delete as i32
    );
    assert!(
        granted.elapsed() >= Duration::from_secs(2),
        "not before its time: {:?}",
        granted.elapsed()
    );
}
