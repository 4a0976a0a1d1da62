//! Users: logins, tokens, and what a client without permission sees. `quorate-kv` tests the rules.

use std::time::Duration;

use quorate_proto::authpb::{Permission, permission::Type};
use quorate_proto::etcdserverpb as pb;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Streaming};

use crate::cluster::Three;
use crate::memory;
use crate::support::{
    Cluster, Kv, Lease, Maintenance, One, Watch, at_revision, get, get_op, in_time, next, ok, post, put,
    put_op, refused, serializable, transaction, with_lease,
};

type Auth = pb::auth_client::AuthClient<Channel>;

pub async fn start() -> One {
    let one = One::start_with(|config| config.member.auth.bcrypt_cost = 4).await;
    set_up(&one.channel).await;
    one
}

/// Adds `root`, and `ann` who may do everything with keys from `a` to `b`, and switches authentication on.
pub async fn set_up(channel: &Channel) {
    let mut auth = Auth::new(channel.clone());
    for (name, role) in [("root", "root"), ("ann", "r")] {
        let user = pb::AuthUserAddRequest {
            name: name.to_owned(),
            password: format!("{name}'s password"),
            ..Default::default()
        };
        auth.user_add(user).await.expect("a user");
        let new = pb::AuthRoleAddRequest {
            name: role.to_owned(),
        };
        auth.role_add(new).await.expect("a role");
        let (user, role) = (name.to_owned(), role.to_owned());
        let grant = pb::AuthUserGrantRoleRequest { user, role };
        auth.user_grant_role(grant).await.expect("granted");
    }
    auth.role_grant_permission(grant()).await.expect("granted");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("on");
}

fn grant() -> pb::AuthRoleGrantPermissionRequest {
    pb::AuthRoleGrantPermissionRequest {
        name: "r".to_owned(),
        perm: Some(Permission {
            perm_type: Type::Readwrite as i32,
            key: "a".into(),
            range_end: "b".into(),
        }),
    }
}

pub fn revoke() -> pb::AuthRoleRevokePermissionRequest {
    pb::AuthRoleRevokePermissionRequest {
        role: "r".to_owned(),
        key: "a".into(),
        range_end: "b".into(),
    }
}

async fn log_in(channel: &Channel, name: &str, password: &str) -> Result<String, tonic::Status> {
    let request = pb::AuthenticateRequest {
        name: name.to_owned(),
        password: password.to_owned(),
    };
    let response = Auth::new(channel.clone()).authenticate(request).await?;
    Ok(response.into_inner().token)
}

pub async fn token(channel: &Channel, name: &str) -> String {
    let token = log_in(channel, name, &format!("{name}'s password")).await;
    token.expect("a token")
}

pub fn with<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let token = token.parse().expect("a header");
    request.metadata_mut().insert("token", token);
    request
}

#[tokio::test]
async fn requests_need_a_user_with_permission() {
    let one = start().await;
    let ann = token(&one.channel, "ann").await;
    let mut kv = one.kv();
    kv.put(with(&ann, put("a", "1"))).await.expect("allowed");
    kv.range(with(&ann, get("a"))).await.expect("allowed");
    let denied = (Code::PermissionDenied, "etcdserver: permission denied".to_owned());
    assert_eq!(refused(kv.put(with(&ann, put("b", "1"))).await), denied);
    assert_eq!(refused(kv.range(with(&ann, get("b"))).await), denied);
    let compact = pb::CompactionRequest::default();
    assert_eq!(refused(kv.compact(with(&ann, compact)).await), denied);

    let nobody = (Code::InvalidArgument, "etcdserver: user name is empty".to_owned());
    assert_eq!(refused(kv.put(put("a", "1")).await), nobody);
    assert_eq!(refused(kv.range(get("a")).await), nobody);
    assert_eq!(
        refused(one.maintenance().status(pb::StatusRequest {}).await),
        nobody
    );
    let grant = pb::LeaseGrantRequest { ttl: 60, id: 0 };
    assert_eq!(refused(one.lease().lease_grant(grant).await), nobody);
    let stranger = (Code::Unauthenticated, "etcdserver: invalid auth token".to_owned());
    for wrong in ["", "x", "x.1", &ann[1..]] {
        assert_eq!(
            refused(kv.range(with(wrong, get("a"))).await),
            stranger,
            "{wrong:?}"
        );
    }
}

#[tokio::test]
async fn a_login_needs_the_right_password() {
    let one = start().await;
    let refusal = "etcdserver: authentication failed, invalid user ID or password";
    for (name, password) in [("ann", "root's password"), ("bob", ""), ("", "")] {
        let refused = refused(log_in(&one.channel, name, password).await);
        assert_eq!(refused, (Code::InvalidArgument, refusal.to_owned()), "{name}");
    }
    let root = token(&one.channel, "root").await;
    let ann = token(&one.channel, "ann").await;
    let change = pb::AuthUserChangePasswordRequest {
        name: "ann".to_owned(),
        password: "another".to_owned(),
        ..Default::default()
    };
    let mut auth = Auth::new(one.channel.clone());
    auth.user_change_password(with(&root, change))
        .await
        .expect("changed");
    let old = one.kv().range(with(&ann, get("a"))).await;
    assert_eq!(
        refused(old).0,
        Code::Unauthenticated,
        "a token of the old password"
    );
    assert!(log_in(&one.channel, "ann", "ann's password").await.is_err());
    // Not even the old hash brings the old tokens back.
    let hash = || pb::AuthUserChangePasswordRequest {
        name: "ann".to_owned(),
        hashed_password: "JDJhJDA0JA==".to_owned(),
        ..Default::default()
    };
    auth.user_change_password(with(&root, hash()))
        .await
        .expect("changed");
    let old = one.kv().range(with(&ann, get("a"))).await;
    assert_eq!(refused(old).0, Code::Unauthenticated);
    let change = pb::AuthUserChangePasswordRequest {
        name: "ann".to_owned(),
        password: "another".to_owned(),
        ..Default::default()
    };
    auth.user_change_password(with(&root, change))
        .await
        .expect("changed");
    log_in(&one.channel, "ann", "another")
        .await
        .expect("the new password");
    let long = pb::AuthUserAddRequest {
        name: "long".to_owned(),
        password: "x".repeat(73),
        ..Default::default()
    };
    let long = refused(auth.user_add(with(&root, long)).await);
    assert_eq!(long.1, "bcrypt: password length exceeds 72 bytes");
}

#[tokio::test]
async fn an_unused_token_expires() {
    let one = One::start_with(|config| {
        config.member.auth.bcrypt_cost = 4;
        config.member.auth.token_ttl = Duration::from_millis(1);
    });
    let one = one.await;
    set_up(&one.channel).await;
    let ann = token(&one.channel, "ann").await;
    tokio::time::sleep(Duration::from_millis(2)).await;
    assert_eq!(
        refused(one.kv().range(with(&ann, get("a"))).await).0,
        Code::Unauthenticated
    );
}

#[tokio::test]
async fn any_member_knows_a_token_at_once() {
    let three = Three::start().await;
    set_up(&three.channels[0]).await;
    for n in 0..9 {
        let ann = token(&three.channels[n % 3], "ann").await;
        let mut other = Kv::new(three.channels[(n + 1) % 3].clone());
        other.put(with(&ann, put("a", "1"))).await.expect("known");
        let stale = serializable(get("a"));
        other.range(with(&ann, stale)).await.expect("known");
    }
}

/// The node's thread must not do that work: it also sends heartbeats.
#[tokio::test]
async fn others_are_answered_while_many_leases_are_listed() {
    const LEASES: usize = 20_000;
    const AT_A_TIME: usize = 500;
    let one = start().await;
    let ann = token(&one.channel, "ann").await;
    let lease = Lease::new(one.channel.clone());
    for _ in 0..LEASES / AT_A_TIME {
        let mut granted = tokio::task::JoinSet::new();
        for _ in 0..AT_A_TIME {
            let (mut lease, grant) = (lease.clone(), pb::LeaseGrantRequest { ttl: 600, id: 0 });
            let grant = with(&ann, grant);
            granted.spawn(async move { lease.lease_grant(grant).await.map(drop) });
        }
        for granted in granted.join_all().await {
            granted.expect("granted");
        }
    }
    // Other programs may hold up a few attempts.
    for _ in 0..20 {
        let mut lister = lease.clone();
        let listing = lister.lease_leases(with(&ann, pb::LeaseLeasesRequest {}));
        let mut listing = std::pin::pin!(listing);
        let mut answered = 0;
        loop {
            let mut kv = one.kv();
            let other = kv.range(with(&ann, serializable(get("a"))));
            tokio::select! {
                biased;
                listed = &mut listing => {
                    assert_eq!(listed.expect("listed").into_inner().leases.len(), LEASES);
                    break;
                }
                read = other => answered += usize::from(read.is_ok()),
            }
        }
        if answered >= 10 {
            return;
        }
    }
    panic!("other requests wait until all leases are listed");
}

#[tokio::test]
async fn leases_show_only_keys_that_a_user_may_read() {
    let one = start().await;
    let (root, ann) = (
        token(&one.channel, "root").await,
        token(&one.channel, "ann").await,
    );
    let mut lease = Lease::new(one.channel.clone());
    let id = 7;
    lease
        .lease_grant(with(&ann, pb::LeaseGrantRequest { ttl: 60, id }))
        .await
        .expect("granted");
    let leases = || pb::LeaseLeasesRequest {};
    assert_eq!(ok(lease.lease_leases(with(&ann, leases()))).await.leases.len(), 1);
    let secret = with_lease(id, put("secret", ""));
    one.kv().put(with(&root, secret)).await.expect("allowed");
    assert_eq!(
        refused(lease.lease_leases(with(&ann, leases())).await).0,
        Code::PermissionDenied
    );
    let left = |keys| with(&ann, pb::LeaseTimeToLiveRequest { id, keys });
    lease.lease_time_to_live(left(false)).await.expect("no keys");
    assert_eq!(
        refused(lease.lease_time_to_live(left(true)).await).0,
        Code::PermissionDenied
    );
    // The lease before the one that is refused is renewed.
    let renewals = [5, id].map(|id| pb::LeaseKeepAliveRequest { id });
    lease
        .lease_grant(with(&ann, pb::LeaseGrantRequest { ttl: 60, id: 5 }))
        .await
        .expect("granted");
    let renewals = with(&ann, tokio_stream::iter(renewals));
    let mut renewed = ok(lease.lease_keep_alive(renewals)).await;
    assert_eq!(next(&mut renewed).await.ttl, 60);
    assert_eq!(refused(renewed.message().await).0, Code::PermissionDenied);
}

#[tokio::test]
async fn the_gateway_takes_the_token_as_authorization() {
    let one = start().await;
    let body = r#"{"name":"ann","password":"ann's password"}"#;
    let (status, answer) = post(one.address, "/v3/auth/authenticate", body).await;
    assert_eq!(status, 200, "{answer}");
    let answer: serde_json::Value = serde_json::from_str(&answer).expect("JSON");
    let token = answer["token"].as_str().expect("a token");
    let put = r#"{"key":"YQ==","value":"MQ=="}"#;
    assert_eq!(post(one.address, "/v3/kv/put", put).await.0, 400, "no user");
    for header in [
        format!("authorization: {token}"),
        format!("authorization: Bearer {token}"),
        format!("grpc-metadata-token: {token}"),
    ] {
        let (status, answer) = crate::support::http_with(one.address, &header, "/v3/kv/put", put).await;
        assert_eq!(status, 200, "{header}: {answer}");
    }
}

/// What etcd's public advisories describe, each as a user with too little permission would try it.
#[tokio::test]
async fn holes_that_etcd_had_do_not_exist_here() {
    let one = start().await;
    let root = token(&one.channel, "root").await;
    let mut auth = Auth::new(one.channel.clone());
    auth.role_revoke_permission(with(&root, revoke()))
        .await
        .expect("revoked");
    for (kind, key) in [(Type::Read, "readable"), (Type::Write, "writable")] {
        let mut grant = grant();
        let permission = grant.perm.as_mut().expect("set");
        (permission.perm_type, permission.key) = (kind as i32, key.into());
        permission.range_end = Default::default();
        auth.role_grant_permission(with(&root, grant))
            .await
            .expect("granted");
    }
    let id = 7;
    one.lease()
        .lease_grant(with(&root, pb::LeaseGrantRequest { ttl: 60, id }))
        .await
        .expect("granted");
    let leased = |key| with_lease(id, put(key, ""));
    one.kv()
        .put(with(&root, leased("secret")))
        .await
        .expect("allowed");
    let ann = token(&one.channel, "ann").await;

    let txn = |success| transaction(vec![success]);
    let nested = pb::RequestOp {
        request: Some(pb::request_op::Request::RequestTxn(txn(get_op(get("secret"))))),
    };
    let before = pb::PutRequest {
        prev_kv: true,
        ..put("writable", "")
    };
    for (advisory, request) in [
        ("GHSA-rfx7-8w68-q57q: nested transactions", txn(nested)),
        ("GHSA-x35m-3gp4-4fh5: previous values", txn(put_op(before))),
        ("GHSA-x35m-3gp4-4fh5: leases", txn(put_op(leased("writable")))),
    ] {
        let denied = refused(one.kv().txn(with(&ann, request)).await);
        assert_eq!(denied.0, Code::PermissionDenied, "{advisory}");
    }
    let watch = Watcher::open(&one, Some(&ann))
        .await
        .create("readable", "\0")
        .await;
    assert!(
        watch.canceled,
        "GHSA-xg4h-6gfc-h4m8: a watch from a readable key on"
    );
    let left = with(&ann, pb::LeaseTimeToLiveRequest { id, keys: true });
    let denied = refused(one.lease().lease_time_to_live(left).await);
    assert_eq!(
        denied.0,
        Code::PermissionDenied,
        "CVE-2023-32082: the names of a lease's keys"
    );

    // GHSA-q8m4-xhhv-38mg: calls that took no notice of the user.
    let nobody = "etcdserver: user name is empty";
    let mut cluster = Cluster::new(one.channel.clone());
    let (mut lease, mut maintenance, mut kv) = (one.lease(), one.maintenance(), one.kv());
    for refusal in [
        refused(cluster.member_list(pb::MemberListRequest::default()).await),
        refused(maintenance.alarm(pb::AlarmRequest::default()).await),
        refused(
            maintenance
                .alarm(pb::AlarmRequest {
                    action: 1,
                    alarm: 1,
                    member_id: 1,
                })
                .await,
        ),
        refused(lease.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 0 }).await),
        refused(lease.lease_revoke(pb::LeaseRevokeRequest { id }).await),
        refused(lease.lease_leases(pb::LeaseLeasesRequest {}).await),
        refused(kv.compact(pb::CompactionRequest::default()).await),
    ] {
        assert_eq!(refusal, (Code::InvalidArgument, nobody.to_owned()));
    }
}

struct Watcher {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
}

impl Watcher {
    async fn open(one: &One, token: Option<&str>) -> Watcher {
        let (requests, sent) = mpsc::channel(16);
        let sent = ReceiverStream::new(sent);
        let request = match token {
            Some(token) => with(token, sent),
            None => Request::new(sent),
        };
        let responses = Watch::new(one.channel.clone()).watch(request).await;
        let responses = responses.expect("a stream").into_inner();
        Watcher { requests, responses }
    }

    async fn create(&mut self, key: &str, range_end: &str) -> pb::WatchResponse {
        let create = pb::WatchCreateRequest {
            key: key.to_owned().into(),
            range_end: range_end.to_owned().into(),
            ..Default::default()
        };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        self.requests
            .send(pb::WatchRequest { request_union })
            .await
            .expect("open");
        next(&mut self.responses).await
    }
}

#[tokio::test]
async fn watchers_need_permission_for_the_whole_range() {
    let one = start().await;
    let ann = token(&one.channel, "ann").await;
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    let nobody = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";
    let stranger = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
    for (token, key, range_end, reason) in [
        (Some(&ann[..]), "a", "b", ""),
        (Some(&ann), "a", "", ""),
        (Some(&ann), "a", "\0", denied),
        (Some(&ann), "a", "c", denied),
        (Some(&ann), "", "\0", denied),
        (None, "a", "", nobody),
        (Some("x.1"), "a", "", stranger),
    ] {
        let created = Watcher::open(&one, token).await.create(key, range_end).await;
        assert!(created.created, "{created:?}");
        assert_eq!(created.canceled, !reason.is_empty(), "{created:?}");
        assert_eq!(created.cancel_reason, reason, "{key:?} {range_end:?}");
    }
}

#[tokio::test]
async fn a_watcher_ends_when_its_permission_is_taken_away() {
    let one = start().await;
    let (root, ann) = (
        token(&one.channel, "root").await,
        token(&one.channel, "ann").await,
    );
    let (mut hers, mut roots) = (
        Watcher::open(&one, Some(&ann)).await,
        Watcher::open(&one, Some(&root)).await,
    );
    for watcher in [&mut hers, &mut roots] {
        assert!(!watcher.create("a", "b").await.canceled);
    }
    let mut kv = one.kv();
    kv.put(with(&root, put("a1", ""))).await.expect("allowed");
    let mut auth = Auth::new(one.channel.clone());
    auth.role_revoke_permission(with(&root, revoke()))
        .await
        .expect("revoked");
    kv.put(with(&root, put("a2", ""))).await.expect("allowed");
    let seen = next(&mut hers.responses).await;
    assert_eq!(seen.events.len(), 1, "only the event from before: {seen:?}");
    let ended = next(&mut hers.responses).await;
    assert!(
        ended.canceled && ended.cancel_reason.contains("permission denied"),
        "{ended:?}"
    );
    let mut keys = Vec::new();
    while keys.len() < 2 {
        let events = next(&mut roots.responses).await.events;
        keys.extend(events.into_iter().filter_map(|event| Some(event.kv?.key)));
    }
    assert_eq!(keys, ["a1", "a2"], "others go on");
}

#[tokio::test]
async fn a_watcher_ends_when_its_token_is_logged_out() {
    let one = start().await;
    let (ended, other) = (token(&one.channel, "ann").await, token(&one.channel, "ann").await);
    let mut watchers = Vec::new();
    for token in [&ended, &other] {
        let mut watcher = Watcher::open(&one, Some(token)).await;
        assert!(!watcher.create("a", "b").await.canceled);
        watchers.push(watcher);
    }
    let logout = format!(r#"{{"token":"{ended}"}}"#);
    assert_eq!(post(one.address, "/admin/v1/logout", &logout).await.0, 200);
    ok(one.kv().put(with(&other, put("a1", "")))).await;
    let canceled = next(&mut watchers[0].responses).await;
    assert!(
        canceled.cancel_reason.contains("invalid auth token"),
        "{canceled:?}"
    );
    assert_eq!(next(&mut watchers[1].responses).await.events.len(), 1);
}

#[tokio::test]
async fn switching_authentication_off_ends_all_tokens() {
    let one = start().await;
    let root = token(&one.channel, "root").await;
    let mut auth = Auth::new(one.channel.clone());
    auth.auth_disable(with(&root, pb::AuthDisableRequest {}))
        .await
        .expect("off");
    one.kv().put(put("x", "")).await.expect("anybody may");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("on");
    let mut maintenance = Maintenance::new(one.channel.clone());
    let status = maintenance.status(with(&root, pb::StatusRequest {})).await;
    assert_eq!(refused(status).0, Code::Unauthenticated);
}

#[tokio::test]
async fn members_compact_by_themselves_while_users_need_permission() {
    let one = One::start_with(|config| {
        config.member.auth.bcrypt_cost = 4;
        let time = Duration::from_millis(20);
        config.member.auto_compaction = Some(quorate_server::Retention::Time(time));
    });
    let one = one.await;
    set_up(&one.channel).await;
    let ann = token(&one.channel, "ann").await;
    let old = at_revision(2, get("a"));
    let compacted = async {
        loop {
            one.kv().put(with(&ann, put("a", ""))).await.expect("a put");
            match one.kv().range(with(&ann, old.clone())).await {
                Err(status) if status.code() == Code::OutOfRange => return,
                other => other.expect("a range"),
            };
        }
    };
    in_time(compacted).await;
}

#[tokio::test]
async fn a_streamed_list_needs_permission_for_its_range() {
    let one = memory::start(memory::NEVER).await;
    memory::fill(&one, 15, 200_000).await;
    set_up(&one.channel).await;
    let ann = token(&one.channel, "ann").await;
    assert_eq!(ok(one.kv().range(with(&ann, memory::all()))).await.kvs.len(), 15);
    let wider = pb::RangeRequest {
        range_end: "c".into(),
        ..memory::all()
    };
    assert_eq!(
        refused(one.kv().range(with(&ann, wider)).await).0,
        Code::PermissionDenied
    );
    assert_eq!(
        refused(one.kv().range(memory::all()).await).0,
        Code::InvalidArgument
    );
}
