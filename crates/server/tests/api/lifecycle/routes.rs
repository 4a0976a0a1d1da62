//! Every route, with a valid request and who may call it. Requests name the key `secret` or its lease. [`declared`]
//! finds the routes in the server's source, so that a new one fails the test until it is listed here.

use std::collections::BTreeSet;
use std::path::Path;

use prost::{Message, Name};
use quorate_admin::wire::{GRPC_METHOD, GrpcRequest, HTTP_PREFIX};
use quorate_proto::{etcdserverpb as pb, health, v3electionpb as election, v3lockpb as lock};

use Access::*;

pub const DOCTOR: &str = "/admin/v1/doctor";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Access {
    /// The member's own health, or something that does not depend on the cluster.
    Always,
    /// Like `AnyUser`, but a member that cannot identify users yet reports its own health to anybody.
    Status,
    /// It needs the cluster's state, but no user.
    Anybody,
    AnyUser,
    /// It needs `root`, or a permission for the key.
    Restricted,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Protocol {
    Grpc,
    Http,
    /// HTTP that the port for metrics serves too.
    Monitoring,
    Consul,
}

#[derive(Clone, Debug)]
pub struct Route {
    /// As in [`declared`].
    pub name: String,
    pub protocol: Protocol,
    pub access: Access,
    pub method: &'static str,
    pub path: String,
    pub body: Vec<u8>,
    pub is_stream: bool,
    /// A successful response that means "not serving".
    pub refusal: Option<&'static [u8]>,
    /// An error that the request gets only after it was authorized.
    pub expected_error: Option<&'static str>,
}

impl Route {
    /// Whether a member that is cut off must still serve it: stale reads and diagnostics.
    pub fn needs_no_leader(&self) -> bool {
        const LOCAL: [&str; 6] = [
            "stale",
            "serializable",
            "admin",
            "Maintenance/Status",
            "MemberList",
            "Health/",
        ];
        let request = format!(
            "{} {} {}",
            self.name,
            self.path,
            String::from_utf8_lossy(&self.body)
        );
        // Consul's token is a password, which a member accepts for the first time only with a leader.
        self.protocol != Protocol::Consul && LOCAL.iter().any(|part| request.contains(part))
    }
}

/// ZooKeeper's four-letter words, and whether they describe a serving member.
pub const WORDS: [(&str, bool); 10] = [
    ("ruok", false),
    ("envi", false),
    ("isro", true),
    ("srvr", true),
    ("stat", true),
    ("mntr", true),
    ("conf", true),
    ("cons", true),
    ("wchs", true),
    ("dump", true),
];

const KEY: &str = r#"{"key":"c2VjcmV0"}"#;
const PREFIX: &str = r#"{"prefix":"c2VjcmV0"}"#;
const NAME: &str = r#"{"name":"c2VjcmV0","lease":7}"#;
const LEADER: &str = r#"{"leader":{"name":"c2VjcmV0","key":"c2VjcmV0","rev":2,"lease":7}}"#;
const NONE: &str = "{}";

fn route(
    name: String,
    protocol: Protocol,
    access: Access,
    method: &'static str,
    path: &str,
    body: &[u8],
) -> Route {
    Route {
        name,
        protocol,
        access,
        method,
        path: path.to_owned(),
        body: body.to_owned(),
        is_stream: false,
        refusal: None,
        expected_error: None,
    }
}

fn grpc(name: String, access: Access, path: &str, message: &impl Message) -> Route {
    let length = u32::try_from(message.encoded_len()).expect("a short message");
    let body = [&[0][..], &length.to_be_bytes(), &message.encode_to_vec()].concat();
    route(name, Protocol::Grpc, access, "POST", path, &body)
}

/// A gRPC method, and its paths in the JSON gateway.
fn etcd<M: Message + Name + Default>(method: &str, gateway: &str, access: Access, json: &str) -> Vec<Route> {
    let message: M = quorate_proto::json::decode(json.as_bytes()).expect("a valid request");
    let (service, name) = method.split_once('/').expect("a service and a method");
    let known = quorate_proto::methods().find(|known| known.service.ends_with(service) && known.name == name);
    let known = known.expect("a method of the API");
    let path = format!("/{}/{name}", known.service);
    let mut routes = vec![grpc(format!("grpc {path}"), access, &path, &message)];
    for call in gateway.split_whitespace() {
        for version in ["v3", "v3beta"] {
            let (name, path) = (format!("gateway {call}"), format!("/{version}/{call}"));
            routes.push(route(
                name,
                Protocol::Http,
                access,
                "POST",
                &path,
                json.as_bytes(),
            ));
        }
    }
    for route in &mut routes {
        route.is_stream = known.kind != "unary";
    }
    routes
}

#[rustfmt::skip]
fn etcd_routes() -> Vec<Route> {
    [
        etcd::<pb::RangeRequest>("KV/Range", "kv/range", Restricted, KEY),
        etcd::<pb::RangeRequest>("KV/Range", "kv/range", Restricted, r#"{"key":"c2VjcmV0","serializable":true}"#),
        etcd::<pb::RangeRequest>("KV/Range", "kv/range", AnyUser, r#"{"key":"YQ==","serializable":true}"#),
        etcd::<pb::RangeRequest>("KV/RangeStream", "", Restricted, r#"{"key":"c2VjcmV0","serializable":true}"#),
        etcd::<pb::PutRequest>("KV/Put", "kv/put", Restricted, KEY),
        etcd::<pb::DeleteRangeRequest>("KV/DeleteRange", "kv/deleterange", Restricted, KEY),
        etcd::<pb::TxnRequest>("KV/Txn", "kv/txn", Restricted, r#"{"success":[{"request_put":{"key":"c2VjcmV0"}}]}"#),
        etcd::<pb::TxnRequest>("KV/Txn", "kv/txn", Restricted,
            r#"{"success":[{"request_range":{"key":"c2VjcmV0","serializable":true}}]}"#),
        etcd::<pb::CompactionRequest>("KV/Compact", "kv/compaction", Restricted, r#"{"revision":2}"#),
        etcd::<pb::WatchRequest>("Watch/Watch", "watch", Restricted,
            r#"{"create_request":{"key":"c2VjcmV0","start_revision":1}}"#),
        etcd::<pb::LeaseGrantRequest>("Lease/LeaseGrant", "lease/grant", AnyUser, r#"{"TTL":600}"#),
        etcd::<pb::LeaseRevokeRequest>("Lease/LeaseRevoke", "lease/revoke kv/lease/revoke", Restricted, r#"{"ID":7}"#),
        etcd::<pb::LeaseKeepAliveRequest>("Lease/LeaseKeepAlive", "lease/keepalive", Restricted, r#"{"ID":7}"#),
        etcd::<pb::LeaseTimeToLiveRequest>("Lease/LeaseTimeToLive", "lease/timetolive kv/lease/timetolive", Restricted,
            r#"{"ID":7,"keys":true}"#),
        etcd::<pb::LeaseLeasesRequest>("Lease/LeaseLeases", "lease/leases kv/lease/leases", Restricted, NONE),
        etcd::<pb::MemberListRequest>("Cluster/MemberList", "cluster/member/list", AnyUser, NONE),
        etcd::<pb::MemberAddRequest>("Cluster/MemberAdd", "cluster/member/add", Restricted,
            r#"{"peerURLs":["http://127.0.0.1:1"],"isLearner":true}"#),
        etcd::<pb::MemberRemoveRequest>("Cluster/MemberRemove", "cluster/member/remove", Restricted, r#"{"ID":1}"#),
        etcd::<pb::MemberUpdateRequest>("Cluster/MemberUpdate", "cluster/member/update", Restricted,
            r#"{"ID":1,"peerURLs":["http://127.0.0.1:1"]}"#),
        etcd::<pb::MemberPromoteRequest>("Cluster/MemberPromote", "cluster/member/promote", Restricted, r#"{"ID":1}"#),
        etcd::<pb::StatusRequest>("Maintenance/Status", "maintenance/status", Status, NONE),
        etcd::<pb::AlarmRequest>("Maintenance/Alarm", "maintenance/alarm", AnyUser, NONE),
        etcd::<pb::AlarmRequest>("Maintenance/Alarm", "maintenance/alarm", Restricted, r#"{"action":1,"alarm":1}"#),
        etcd::<pb::DefragmentRequest>("Maintenance/Defragment", "maintenance/defragment", Restricted, NONE),
        etcd::<pb::HashRequest>("Maintenance/Hash", "maintenance/hash", Restricted, NONE),
        etcd::<pb::HashKvRequest>("Maintenance/HashKV", "maintenance/hashkv", Restricted, NONE),
        etcd::<pb::SnapshotRequest>("Maintenance/Snapshot", "maintenance/snapshot", Restricted, NONE),
        etcd::<pb::MoveLeaderRequest>("Maintenance/MoveLeader", "maintenance/transfer-leadership", Restricted,
            r#"{"targetID":1}"#),
        etcd::<pb::DowngradeRequest>("Maintenance/Downgrade", "maintenance/downgrade", Restricted, r#"{"action":2}"#),
        etcd::<pb::AuthStatusRequest>("Auth/AuthStatus", "auth/status", Anybody, NONE),
        etcd::<pb::AuthenticateRequest>("Auth/Authenticate", "auth/authenticate", Anybody,
            r#"{"name":"ann","password":"ann's password"}"#),
        etcd::<pb::AuthEnableRequest>("Auth/AuthEnable", "auth/enable", Restricted, NONE),
        etcd::<pb::AuthDisableRequest>("Auth/AuthDisable", "auth/disable", Restricted, NONE),
        etcd::<pb::AuthUserAddRequest>("Auth/UserAdd", "auth/user/add", Restricted, r#"{"name":"eve","password":"x"}"#),
        etcd::<pb::AuthUserGetRequest>("Auth/UserGet", "auth/user/get", Restricted, r#"{"name":"root"}"#),
        etcd::<pb::AuthUserListRequest>("Auth/UserList", "auth/user/list", Restricted, NONE),
        etcd::<pb::AuthUserDeleteRequest>("Auth/UserDelete", "auth/user/delete", Restricted, r#"{"name":"ann"}"#),
        etcd::<pb::AuthUserChangePasswordRequest>("Auth/UserChangePassword", "auth/user/changepw", Restricted,
            r#"{"name":"root","password":"x"}"#),
        etcd::<pb::AuthUserGrantRoleRequest>("Auth/UserGrantRole", "auth/user/grant", Restricted,
            r#"{"user":"ann","role":"root"}"#),
        etcd::<pb::AuthUserRevokeRoleRequest>("Auth/UserRevokeRole", "auth/user/revoke", Restricted,
            r#"{"name":"ann","role":"r"}"#),
        etcd::<pb::AuthRoleAddRequest>("Auth/RoleAdd", "auth/role/add", Restricted, r#"{"name":"new"}"#),
        etcd::<pb::AuthRoleGetRequest>("Auth/RoleGet", "auth/role/get", Restricted, r#"{"role":"root"}"#),
        etcd::<pb::AuthRoleListRequest>("Auth/RoleList", "auth/role/list", Restricted, NONE),
        etcd::<pb::AuthRoleDeleteRequest>("Auth/RoleDelete", "auth/role/delete", Restricted, r#"{"role":"r"}"#),
        etcd::<pb::AuthRoleGrantPermissionRequest>("Auth/RoleGrantPermission", "auth/role/grant", Restricted,
            r#"{"name":"r","perm":{"key":"c2VjcmV0"}}"#),
        etcd::<pb::AuthRoleRevokePermissionRequest>("Auth/RoleRevokePermission", "auth/role/revoke", Restricted,
            r#"{"role":"r","key":"YQ==","range_end":"Yg=="}"#),
        etcd::<lock::LockRequest>("Lock/Lock", "lock/lock", Restricted, NAME),
        etcd::<lock::UnlockRequest>("Lock/Unlock", "lock/unlock", Restricted, KEY),
        etcd::<election::CampaignRequest>("Election/Campaign", "election/campaign", Restricted, NAME),
        etcd::<election::ProclaimRequest>("Election/Proclaim", "election/proclaim", Restricted, LEADER),
        etcd::<election::ResignRequest>("Election/Resign", "election/resign", Restricted, LEADER),
        etcd::<election::LeaderRequest>("Election/Leader", "election/leader", Restricted, r#"{"name":"c2VjcmV0"}"#),
        etcd::<election::LeaderRequest>("Election/Observe", "election/observe", Restricted, r#"{"name":"c2VjcmV0"}"#),
    ]
    .concat()
}

/// gRPC's health checks and reflection.
fn grpc_extras() -> Vec<Route> {
    let check = |method: &str, refusal| {
        let path = format!("/grpc.health.v1.Health/{method}");
        Route {
            is_stream: true,
            refusal: Some(refusal),
            ..grpc(
                format!("grpc {path}"),
                Anybody,
                &path,
                &health::HealthCheckRequest::default(),
            )
        }
    };
    let reflection = |version: &str| {
        let path = format!("/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo");
        // The request is `list_services`.
        let name = format!("reflection {version}");
        route(name, Protocol::Grpc, Always, "POST", &path, b"\0\0\0\0\x02\x3a\0")
    };
    // The refusals are the encodings of `NOT_SERVING`.
    vec![
        check("Check", b"\0\0\0\0\x02\x08\x02"),
        check("Watch", b"\0\0\0\0\x02\x08\x02"),
        check("List", b"\0\0\0\0\x06\x0a\x04\x12\x02\x08\x02"),
        reflection("v1"),
        reflection("v1alpha"),
    ]
}

#[rustfmt::skip]
const ADMIN: [(&str, Access, &str); 41] = [
    ("session", Anybody, NONE),
    ("login", Anybody, r#"{"user":"ann","password":"ann's password"}"#),
    ("logout", Anybody, r#"{"token":"none"}"#),
    ("users", Restricted, NONE),
    ("keys/list", AnyUser, NONE),
    ("keys/search", AnyUser, r#"{"contains":"c2VjcmV0"}"#),
    ("keys/get", Restricted, KEY),
    ("keys/put", Restricted, KEY),("keys/decode", Restricted, KEY),("keys/create", Restricted, r#"{"key":"c2VjcmV0","ttl":60}"#),("cluster/name", AnyUser, NONE),
    ("keys/delete", Restricted, r#"{"key":"c2VjcmV0","dry_run":true}"#),
    ("keys/wait", AnyUser, r#"{"timeout_ms":1}"#),
    ("du", AnyUser, NONE),
    ("history", AnyUser, r#"{"key":"","prefix":true}"#),
    ("revert/preview", Restricted, r#"{"prefix":"c2VjcmV0","to_revision":1}"#),
    ("revert/apply", Restricted, r#"{"prefix":"c2VjcmV0","to_revision":1,"preview_revision":2}"#),
    ("revert/keys", Restricted, PREFIX),
    ("revert/check", Restricted, r#"{"prefix":"c2VjcmV0","preview_revision":2}"#),
    ("revert/objects", Restricted, NONE),
    ("revert/restore", Restricted, NONE),
    ("keyspaces/get", Restricted, NONE),
    ("keyspaces/put", Restricted, NONE),
    ("keyspaces/end-session", Restricted, NONE),
    ("top", Restricted, NONE),
    ("leases", Restricted, NONE),
    ("locks", AnyUser, NONE),
    ("services", AnyUser, NONE),
    ("member", Restricted, NONE),
    ("cluster", Restricted, NONE),
    ("events", Restricted, NONE),
    ("upgrade", Restricted, NONE),
    ("upgrade/finalize", Restricted, NONE),
    ("witness", Restricted, NONE),
    ("witness/add", Restricted, NONE),
    ("witness/remove", Restricted, NONE),
    ("leader/transfer", Restricted, r#"{"to":"1"}"#),
    ("backups", Restricted, NONE),
    ("repairs", Restricted, NONE),
    ("scrub", Restricted, NONE),
    ("doctor", Restricted, NONE),
];

fn admin_routes() -> Vec<Route> {
    let both = |(call, access, json): (&str, Access, &'static str)| {
        let (name, path) = (format!("admin {call}"), format!("{HTTP_PREFIX}{call}"));
        let request = GrpcRequest {
            name: call.to_owned(),
            json: json.into(),
        };
        [
            grpc(name.clone(), access, GRPC_METHOD, &request),
            route(name, Protocol::Http, access, "POST", &path, json.as_bytes()),
        ]
    };
    ADMIN.into_iter().flat_map(both).collect()
}

/// The router's patterns, each with a path.
#[rustfmt::skip]
const PAGES: [(&str, &str, Protocol, Access); 14] = [
    ("/version", "/version", Protocol::Monitoring, Always),
    ("/metrics", "/metrics", Protocol::Monitoring, Always),
    ("/livez", "/livez", Protocol::Monitoring, Always),
    ("/livez/{*check}", "/livez/serializable_read", Protocol::Monitoring, Always),
    ("/health", "/health", Protocol::Monitoring, Anybody),
    ("/health", "/health?serializable=true", Protocol::Monitoring, Anybody),
    ("/readyz", "/readyz", Protocol::Monitoring, Anybody),
    ("/readyz/{*check}", "/readyz/serializable_read", Protocol::Monitoring, Anybody),
    ("/debug/vars", "/debug/vars", Protocol::Http, Always),
    ("/v3", "/v3", Protocol::Http, Always),
    ("/", "/", Protocol::Http, Always),("/ui", "/ui", Protocol::Http, Always),
    ("/ui/", "/ui/", Protocol::Http, Always),
    ("/ui/{*file}", "/ui/main.js", Protocol::Http, Always),
];

fn consul_routes() -> Vec<Route> {
    const SESSION: &str = "11111111-2222-3333-4444-555555555555";
    let call = |method, pattern: &str, rest: &str, access, body: &str| {
        let (name, path) = (format!("consul {pattern}"), format!("{pattern}{rest}"));
        route(name, Protocol::Consul, access, method, &path, body.as_bytes())
    };
    let txn = |verb| format!(r#"[{{"KV":{{"Verb":"{verb}","Key":"secret"}}}}]"#);
    let failing = |error, route| Route {
        expected_error: Some(error),
        ..route
    };
    let heartbeat = |path| {
        failing(
            "associated TTL",
            call("PUT", path, "none", AnyUser, r#"{"Status":"passing"}"#),
        )
    };
    vec![
        call("GET", "/v1/kv/", "secret", Restricted, ""),
        call("GET", "/v1/kv/", "secret?stale", Restricted, ""),
        call("PUT", "/v1/kv/", "secret", Restricted, "x"),
        call("DELETE", "/v1/kv/", "secret", Restricted, ""),
        call("PUT", "/v1/txn", "", Restricted, &txn("set")),
        call("PUT", "/v1/txn", "?stale", Restricted, &txn("get")),
        call("PUT", "/v1/session/create", "", AnyUser, ""),
        call("PUT", "/v1/session/destroy/", SESSION, AnyUser, ""),
        Route {
            expected_error: Some("not found"),
            ..call("PUT", "/v1/session/renew/", SESSION, AnyUser, "")
        },
        call(
            "GET",
            "/v1/session/info/",
            &format!("{SESSION}?stale"),
            AnyUser,
            "",
        ),
        call("GET", "/v1/session/node/", "n1?stale", AnyUser, ""),
        call("GET", "/v1/session/list", "?stale", AnyUser, ""),
        Route {
            refusal: Some(br#""""#),
            ..call("GET", "/v1/status/leader", "", Anybody, "")
        },
        Route {
            refusal: Some(b"[]"),
            ..call("GET", "/v1/status/peers", "", Anybody, "")
        },
        call("GET", "/v1/agent/self", "", AnyUser, ""),
        call("GET", "/v1/catalog/datacenters", "", Always, ""),
        call("GET", "/v1/catalog/nodes", "?stale", AnyUser, ""),
        call("GET", "/v1/catalog/services", "?stale", AnyUser, ""),
        call("GET", "/v1/catalog/service/", "web?stale", Restricted, ""),
        call("GET", "/v1/catalog/node/", "n1?stale", AnyUser, ""),
        call("GET", "/v1/catalog/node-services/", "n1?stale", AnyUser, ""),
        call("GET", "/v1/health/service/", "web?stale", Restricted, ""),
        call("GET", "/v1/health/checks/", "web?stale", Restricted, ""),
        call("GET", "/v1/health/node/", "n1?stale", AnyUser, ""),
        call("GET", "/v1/health/state/", "any?stale", AnyUser, ""),
        call("GET", "/v1/agent/services", "", AnyUser, ""),
        call("GET", "/v1/agent/checks", "", AnyUser, ""),
        call(
            "PUT",
            "/v1/catalog/register",
            "",
            Restricted,
            r#"{"Node":"x","Address":"::1"}"#,
        ),
        call("PUT", "/v1/catalog/deregister", "", AnyUser, r#"{"Node":"none"}"#),
        call(
            "PUT",
            "/v1/agent/service/register",
            "",
            Restricted,
            r#"{"Name":"web"}"#,
        ),
        call("PUT", "/v1/agent/service/deregister/", "none", AnyUser, ""),
        failing(
            "No service",
            call(
                "PUT",
                "/v1/agent/service/maintenance/",
                "none?enable=1",
                AnyUser,
                "",
            ),
        ),
        failing(
            "unknown service",
            call("GET", "/v1/agent/service/", "none", AnyUser, ""),
        ),
        call("PUT", "/v1/agent/maintenance", "?enable=1", Restricted, ""),
        call(
            "PUT",
            "/v1/agent/check/register",
            "",
            Restricted,
            r#"{"Name":"c","TTL":"1h"}"#,
        ),
        call("PUT", "/v1/agent/check/deregister/", "none", AnyUser, ""),
        heartbeat("/v1/agent/check/pass/"),
        heartbeat("/v1/agent/check/warn/"),
        heartbeat("/v1/agent/check/fail/"),
        heartbeat("/v1/agent/check/update/"),
    ]
}

/// The routes of all HTTP ports.
pub fn all() -> Vec<Route> {
    let page = |(pattern, path, protocol, access)| {
        route(format!("page {pattern}"), protocol, access, "GET", path, b"")
    };
    let pages = PAGES.map(page).into();
    [
        etcd_routes(),
        grpc_extras(),
        admin_routes(),
        pages,
        consul_routes(),
    ]
    .concat()
}

/// The names of the routes that this file lists.
pub fn names() -> BTreeSet<String> {
    let words = WORDS.map(|(word, _)| format!("word {word}"));
    all().into_iter().map(|route| route.name).chain(words).collect()
}

/// The names of the routes that the server has.
pub fn declared() -> BTreeSet<String> {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let source = |file: &str| std::fs::read_to_string(crates.join(file)).expect("a source file");
    let sources = |dir: &str| -> String {
        let files = std::fs::read_dir(crates.join(dir)).expect("a directory");
        let texts = files.filter_map(|file| std::fs::read_to_string(file.expect("an entry").path()).ok());
        texts.collect()
    };
    let grpc = quorate_proto::methods().map(|method| format!("grpc /{}/{}", method.service, method.name));
    let mut names: BTreeSet<String> = grpc.collect();
    let mut add =
        |kind: &str, found: Vec<&str>| names.extend(found.iter().map(|name| format!("{kind} {name}")));

    let services = source("etcd/src/grpc.rs");
    add("reflection", after(&services, "reflection().build_", '('));
    let gateway = source("etcd/src/gateway.rs");
    add(
        "gateway",
        literals(between(&gateway, "fn is_known", "/// The caller of a request")),
    );
    let admin = sources("admin/src");
    let declarations = admin
        .lines()
        .filter(|line| line.starts_with("    \"") && line.contains(" -> "));
    add("admin", declarations.flat_map(literals).collect());
    let router = (source("server/src/http.rs") + &sources("server/src/http")).replace([' ', '\n'], "");
    add("page", after(&router, ".route(\"", '"'));
    let consul = source("consul/src/routes.rs");
    add(
        "consul",
        after(between(&consul, "const ROUTES", "\n];"), "(\"", '"'),
    );
    let words = source("zookeeper/src/words.rs");
    let patterns = between(&words, "fn answer", "\n}")
        .lines()
        .filter_map(|line| line.split_once("=>"));
    add(
        "word",
        patterns.flat_map(|(pattern, _)| literals(pattern)).collect(),
    );
    // The text of the gateway's error for an unknown call.
    names.remove("gateway Not Found");
    names
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(start).expect("the start of a list of routes");
    rest.split_once(end).expect("the end of a list of routes").0
}

/// The text from each `start` to the next `end`.
fn after<'a>(text: &'a str, start: &str, end: char) -> Vec<&'a str> {
    text.split(start)
        .skip(1)
        .filter_map(|rest| rest.split(end).next())
        .collect()
}

fn literals(text: &str) -> Vec<&str> {
    text.split('"').skip(1).step_by(2).collect()
}
