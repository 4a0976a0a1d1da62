//! A member whose state machine is busy with one long operation.

use std::sync::mpsc;

use quorate_proto::etcdserverpb as pb;
use quorate_server::{KvMachine, Server};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Code;

use crate::auth::{self, token, with};
use crate::cluster::Three;
use crate::support::{
    Cluster, Kv, Maintenance, One, Watch, http, in_time, next, ok, put, refused, watch_on, with_lease,
};

/// Blocks the state machine until the returned sender is dropped.
async fn block(server: &Server) -> mpsc::Sender<()> {
    let (release, released) = mpsc::channel();
    let (begin, begun) = tokio::sync::oneshot::channel();
    let node = server.node().clone();
    let stuck = move |_: &KvMachine| {
        begin.send(()).expect("the test waits");
        let _ = released.recv();
    };
    tokio::spawn(async move { node.local(stuck).await });
    in_time(begun).await.expect("the read runs");
    release
}

/// Waits until a proposal is committed that the blocked machine cannot apply.
async fn until_behind(server: &Server) {
    let node = server.node();
    let pause = || tokio::time::sleep(std::time::Duration::from_millis(5));
    in_time(async {
        while node.metrics().proposals_pending.get() == 0 {
            pause().await;
        }
        // The status includes the proposal's entry after this.
        node.confirm_leadership_for(Vec::new()).await.expect("it leads");
        while node.status().commit < node.status().last_log.index {
            pause().await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_member_that_has_not_applied_auth_enable_forwards_no_anonymous_change() {
    let three = Three::start().await;
    let leader = three.leading().node().status().id;
    let at = three
        .servers
        .iter()
        .position(|server| server.node().status().id != leader);
    let at = at.expect("a follower");
    let (lagging, other) = (&three.channels[at], &three.channels[(at + 1) % 3]);
    let _blocked = block(&three.servers[at]).await;
    auth::set_up(other).await;

    let (mut cluster, mut maintenance) = (Cluster::new(lagging.clone()), Maintenance::new(lagging.clone()));
    let raise = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        member_id: leader.0,
        alarm: pb::AlarmType::Corrupt.into(),
    };
    let remove = pb::MemberRemoveRequest { id: leader.0 };
    let (removed, raised) = tokio::join!(cluster.member_remove(remove), maintenance.alarm(raise));
    assert!(removed.is_err() && raised.is_err());

    let root = token(other, "root").await;
    let alarms = ok(Maintenance::new(other.clone()).alarm(with(&root, pb::AlarmRequest::default()))).await;
    assert_eq!(alarms.alarms, []);
    let list = pb::MemberListRequest { linearizable: true };
    assert_eq!(
        ok(Cluster::new(other.clone()).member_list(with(&root, list)))
            .await
            .members
            .len(),
        3
    );
}

#[tokio::test]
async fn leases_are_renewed_while_commands_wait() {
    let one = auth::start().await;
    let (root, ann) = (
        token(&one.channel, "root").await,
        token(&one.channel, "ann").await,
    );
    let id = 7;
    ok(one
        .lease()
        .lease_grant(with(&ann, pb::LeaseGrantRequest { ttl: 600, id })))
    .await;
    ok(one.kv().put(with(&ann, with_lease(id, put("a", "lock"))))).await;
    let mut streams = Vec::new();
    for user in [&root, &ann] {
        let (renew, requests) = tokio::sync::mpsc::unbounded_channel();
        renew.send(pb::LeaseKeepAliveRequest { id }).expect("open");
        let requests = with(user, UnboundedReceiverStream::new(requests));
        let mut responses = ok(one.lease().lease_keep_alive(requests)).await;
        assert!(next(&mut responses).await.ttl > 0);
        streams.push((renew, responses));
    }

    let blocked = block(&one.server).await;
    let (mut kv, secret) = (one.kv(), with(&root, with_lease(id, put("secret", ""))));
    tokio::spawn(async move { kv.put(secret).await });
    until_behind(&one.server).await;
    for (renew, responses) in &mut streams {
        renew.send(pb::LeaseKeepAliveRequest { id }).expect("open");
        assert!(next(responses).await.ttl > 0);
    }

    drop(blocked);
    in_time(one.server.node().read(|_| ())).await.expect("a read");
    // The earlier permission counts only while the check is slow, which it may be on a busy machine.
    let (renew, responses) = &mut streams[1];
    let refusal = in_time(async {
        loop {
            renew.send(pb::LeaseKeepAliveRequest { id }).expect("open");
            if let Err(refusal) = responses.message().await {
                return refusal;
            }
        }
    });
    assert_eq!(refusal.await.code(), Code::PermissionDenied);
}

#[tokio::test]
async fn a_renewal_does_not_pass_the_revocation_of_its_lease_and_the_health_check_fails() {
    let one = One::start().await;
    let id = 7;
    ok(one.lease().lease_grant(pb::LeaseGrantRequest { ttl: 600, id })).await;
    let renew = async || {
        let renewal = tokio_stream::iter([pb::LeaseKeepAliveRequest { id }]);
        ok(one.lease().lease_keep_alive(renewal)).await.message().await
    };
    assert!(matches!(renew().await, Ok(Some(renewed)) if renewed.ttl > 0));

    let blocked = block(&one.server).await;
    let mut lease = one.lease();
    tokio::spawn(async move { lease.lease_revoke(pb::LeaseRevokeRequest { id }).await });
    until_behind(&one.server).await;
    let (renewed, (status, _)) = tokio::join!(renew(), http(one.address, "GET", "/health", ""));
    assert_eq!((refused(renewed).0, status), (Code::Unavailable, 503));

    drop(blocked);
    assert!(matches!(renew().await, Ok(Some(renewed)) if renewed.ttl == 0));
}

#[tokio::test]
async fn a_watcher_begins_at_its_members_revision_without_waiting_for_the_leader() {
    let three = Three::start().await;
    let lagging = (0..3)
        .find(|at| !std::ptr::eq(&three.servers[*at], three.leading()))
        .unwrap();
    let mut kv = Kv::new(three.channels[(lagging + 1) % 3].clone());
    let blocked = block(&three.servers[lagging]).await;
    ok(kv.put(put("a", "unapplied"))).await;
    let mut client = Watch::new(three.channels[lagging].clone());
    let mut watch = ok(client.watch(tokio_stream::iter([watch_on("a")]))).await;
    assert!(next(&mut watch).await.created);
    drop(blocked);
    assert_eq!(
        next(&mut watch).await.events[0].kv.as_ref().unwrap().value,
        "unapplied"
    );
}
