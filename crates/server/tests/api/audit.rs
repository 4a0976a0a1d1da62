//! What the audit log says about each route and each protocol. The tests read its queue; those of the command line
//! cover the file.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use quorate_member::audit::AuditLog;
use quorate_proto::etcdserverpb::{self as pb, auth_client::AuthClient as Auth};
use quorate_server::{Address, Port, ServerConfig, Serves};
use serde_json::{Value, json};
use tonic::codegen::Service;
use tonic::codegen::http::Request;

use crate::access::zookeeper::{authenticate, digest, multi};
use crate::auth::{set_up, token, with};
use crate::consul::client::{Client as Consul, base64};
use crate::lifecycle::client::{Answer, User, four_letter_word, ports};
use crate::lifecycle::routes::{self, Access, Protocol, Route};
use crate::support::{One, channel, get, get_op, http_with, ok, put, put_op, with_lease};
use crate::zookeeper::client::{self as zk, Client as ZooKeeper, Record};
use crate::zookeeper::{address, eventually};

/// Every value and password in these tests has one of these.
const SECRETS: [&str; 2] = ["classified", "s password"];

struct Audited {
    one: One,
    log: Arc<AuditLog>,
}

impl Audited {
    async fn start(includes_reads: bool) -> Audited {
        Audited::start_with(includes_reads, |_| ()).await
    }

    async fn start_with(includes_reads: bool, adjust: impl FnOnce(&mut ServerConfig)) -> Audited {
        let (log, any) = (
            Arc::new(AuditLog::new("n1", includes_reads)),
            SocketAddr::from(([127, 0, 0, 1], 0)),
        );
        let port = |serves| Port {
            address: Address::Tcp(any),
            tls: false,
            serves,
        };
        let one = One::start_with(|config| {
            crate::zookeeper::enable(config);
            crate::consul::enable(config);
            config.member.audit_log = Some(log.clone());
            config
                .ports
                .extend([Serves::Grpc, Serves::Http, Serves::Metrics].map(port));
            config.member.auth.bcrypt_cost = 4;
            adjust(config);
        });
        Audited { one: one.await, log }
    }

    /// The lines since the last call, without the fields that all of them have in common.
    fn lines(&self) -> Vec<Value> {
        let text = String::from_utf8(self.log.take()).expect("text");
        assert!(!SECRETS.iter().any(|secret| text.contains(secret)), "{text}");
        let parse = |line| {
            let mut line: serde_json::Map<_, _> = serde_json::from_str(line).expect("a JSON object");
            assert!(line.remove("time").is_some() && line.remove("member").is_some());
            assert_eq!(line.remove("address").expect("an address"), "127.0.0.1");
            Value::Object(line)
        };
        text.lines().map(parse).collect()
    }

    #[track_caller]
    fn line(&self) -> Value {
        let mut lines = self.lines();
        assert_eq!(lines.len(), 1, "{lines:?}");
        lines.remove(0)
    }

    /// Calls a route, and returns its answer with the lines that can be its own.
    async fn call(&self, route: &Route, user: User<'_>) -> (Answer, Vec<Value>) {
        let ports = ports(&self.one.server).await;
        let port = ports.iter().find(|port| port.serves(route)).expect("a port");
        self.lines();
        let (answer, _) = port.call(route, user).await;
        let (protocol, operation) = match route.name.split_once(' ').expect("a kind") {
            ("admin", call) => ("admin", Some(call)),
            ("consul", _) => ("consul", None),
            // Locks and elections appear as the requests that they are made of.
            (_, method) => (
                "etcd",
                method
                    .strip_prefix("/etcdserverpb.")
                    .and_then(|it| it.rsplit('/').next()),
            ),
        };
        let mut lines = self.lines();
        lines.retain(|line| {
            line["protocol"] == protocol && operation.is_none_or(|it| line["operation"] == it)
        });
        (answer, lines)
    }
}

/// These have no user, and reveal only the member's health, its version and the peers' addresses.
fn is_public(route: &Route) -> bool {
    let prefixes = ["grpc /grpc.health.", "consul /v1/status/"];
    route.access == Access::Always
        || route.protocol == Protocol::Monitoring
        || prefixes.iter().any(|prefix| route.name.starts_with(prefix))
}

#[tokio::test]
async fn every_route_leaves_a_line_with_its_user_and_every_denial_is_logged() {
    for includes_reads in [true, false] {
        let audited = Audited::start(includes_reads).await;
        ok(audited
            .one
            .lease()
            .lease_grant(pb::LeaseGrantRequest { ttl: 3600, id: 7 }))
        .await;
        ok(audited.one.kv().put(with_lease(7, put("secret", "classified")))).await;
        set_up(&audited.one.channel).await;
        let (ann, mut wrong) = (token(&audited.one.channel, "ann").await, Vec::new());
        for route in routes::all().iter().filter(|route| !is_public(route)) {
            for user in [User::Anonymous, User::Ann(&ann)] {
                let (answer, lines) = audited.call(route, user).await;
                let is_login = ["uthenticate", "login"].iter().any(|it| route.name.ends_with(it));
                let name = json!((is_login || matches!(user, User::Ann(_))).then_some("ann"));
                let is_right = lines.iter().any(|line| line["result"] == "denied")
                    == (answer == Answer::Denied)
                    && lines.iter().all(|line| line["user"] == name)
                    && !(lines.is_empty() && (includes_reads || is_login))
                    && !json!(lines).to_string().contains(&ann);
                if !is_right {
                    wrong.push(format!("{} for {user}: {answer:?}, {}", route.name, json!(lines)));
                }
            }
        }
        assert!(
            wrong.is_empty(),
            "with reads: {includes_reads}\n{}",
            wrong.join("\n")
        );
    }
}

#[tokio::test]
async fn without_reads_only_routes_that_change_nothing_leave_no_line() {
    #[rustfmt::skip]
    const READS: &[&str] = &[
        "KV/Range", "kv/range", "KV/RangeStream", "Watch/Watch", "gateway watch", "LeaseKeepAlive", "keepalive",
        "LeaseTimeToLive", "timetolive", "LeaseLeases", "leases", "List", "list", "Status", "status", "Get", "get",
        "Election/Leader", "election/leader", "Observe", "observe", "session/renew/",
        "admin session", "users", "search", "decode", "cluster/name", "wait", "admin du", "history", "preview",
        "revert/keys", "revert/check", "revert/objects", "top", "locks", "services", "admin member", "admin cluster",
        "events", "admin upgrade", "admin witness", "backups", "repairs", "doctor",
    ];
    let is_read = |route: &Route| {
        let body = String::from_utf8_lossy(&route.body);
        match route.name.rsplit('/').next().expect("a name") {
            "Alarm" | "alarm" => route.access == Access::AnyUser,
            "Txn" => {
                let txn = pb::TxnRequest::decode(&route.body[5..]).expect("a transaction");
                matches!(
                    txn.success[0].request,
                    Some(pb::request_op::Request::RequestRange(_))
                )
            }
            "txn" => body.contains("request_range") || body.contains(r#""get""#),
            // The service or check `none` does not exist, so nothing follows its lookup.
            _ if route.protocol == Protocol::Consul && route.path.contains("/none") => true,
            _ => route.method == "GET" || READS.iter().any(|name| route.name.ends_with(name)),
        }
    };
    let (audited, mut wrong) = (Audited::start(false).await, Vec::new());
    // An observer waits until the election has a leader.
    ok(audited.one.kv().put(put("secret/leader", "classified"))).await;
    for route in routes::all().iter().filter(|route| !is_public(route)) {
        let (answer, lines) = audited.call(route, User::Anonymous).await;
        if lines.is_empty() != is_read(route) {
            wrong.push(format!(
                "{} {}: {answer:?}, {}",
                route.name,
                route.path,
                json!(lines)
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn a_line_of_etcd_has_the_keys_that_were_used_and_the_revision() {
    let audited = Audited::start(false).await;
    set_up(&audited.one.channel).await;
    let granted = &audited.lines()[6];
    assert_eq!(
        [&granted["operation"], &granted["role"]],
        ["RoleGrantPermission", "r"]
    );
    assert_eq!(
        granted["keys"],
        json!([{"action": "permission", "key": "a", "range_end": "b"}])
    );
    let (root, ann) = (
        token(&audited.one.channel, "root").await,
        token(&audited.one.channel, "ann").await,
    );
    audited.lines();

    let mut kv = audited.one.kv();
    let txn = pb::TxnRequest {
        compare: vec![pb::Compare {
            key: "a0".into(),
            result: pb::compare::CompareResult::Greater.into(),
            ..Default::default()
        }],
        success: vec![put_op(put("a1", "classified"))],
        failure: vec![put_op(put("a2", "classified")), get_op(get("a3"))],
    };
    ok(kv.txn(with(&ann, txn))).await;
    let keys = [("put", "a2"), ("compare", "a0"), ("read", "a3")]
        .map(|(action, key)| json!({"action": action, "key": key}));
    let expected = json!({"user": "ann", "protocol": "etcd", "operation": "Txn", "keys": keys, "result": "ok",
        "succeeded": false, "revision": 2});
    assert_eq!(audited.line(), expected);

    kv.range(with(&ann, get("z"))).await.expect_err("it is denied");
    let expected = json!({"user": "ann", "protocol": "etcd", "operation": "Range", "keys": [{"action": "read", "key": "z"}],
        "result": "denied", "error": "etcdserver: permission denied"});
    assert_eq!(audited.line(), expected);

    let swap = pb::PutRequest {
        prev_kv: true,
        ..put("a2", "classified")
    };
    ok(kv.put(with(&ann, swap))).await;
    assert_eq!(audited.line()["keys"][1], json!({"action": "read", "key": "a2"}));

    // This ends the token that it was sent with.
    let change = pb::AuthUserChangePasswordRequest {
        name: "root".into(),
        password: "classified".into(),
        ..Default::default()
    };
    ok(Auth::new(audited.one.channel.clone()).user_change_password(with(&root, change))).await;
    let line = audited.line();
    assert_eq!(
        [&line["user"], &line["target_user"], &line["result"]],
        ["root", "root", "ok"]
    );
}

#[tokio::test]
async fn a_failed_login_names_only_a_user_that_exists() {
    let audited = Audited::start(false).await;
    set_up(&audited.one.channel).await;
    audited.lines();
    for (name, claimed) in [("ann", json!("ann")), ("classified", Value::Null)] {
        let login = async |path: &str, body: Value| {
            http_with(audited.one.address, "accept: */*", path, &body.to_string()).await
        };
        login(
            "/v3/auth/authenticate",
            json!({"name": name, "password": "classified"}),
        )
        .await;
        login("/admin/v1/login", json!({"user": name, "password": "classified"})).await;
        // Without names, a field must not be taken for another.
        login("/admin/v1/login", json!([name, base64("classified")])).await;
        let consul = Consul::of(&audited.one.server).with("x-consul-token", &format!("{name}:classified"));
        assert_eq!(consul.get("kv/a").await.status, 403);
        let lines = audited.lines();
        assert_eq!(lines.len(), 4, "{lines:?}");
        for line in lines {
            let found = [&line["result"], &line["user"], &line["claimed_user"]];
            assert_eq!(found, [&json!("denied"), &Value::Null, &claimed], "{line}");
        }
    }
}

#[tokio::test]
async fn a_guess_of_a_password_is_logged_although_its_client_hangs_up() {
    let audited = Audited::start(false).await;
    set_up(&audited.one.channel).await;
    audited.lines();
    // HTTP/2 cancels a request at once.
    let address = audited.one.server.consul_addresses()[0];
    let channel = channel(address).await;
    let guess = || {
        let request =
            Request::get(format!("http://{address}/v1/kv/a")).header("x-consul-token", "ann:classified");
        let (mut channel, request) = (
            channel.clone(),
            request.body(Default::default()).expect("a request"),
        );
        async move {
            std::future::poll_fn(|cx| channel.poll_ready(cx)).await?;
            channel.call(request).await
        }
    };
    // A denial takes half a second. On a slow machine, the client may hang up before the server has read the request.
    let mut lines = Vec::new();
    eventually(async || {
        let _ = tokio::time::timeout(Duration::from_millis(100), guess()).await;
        lines.extend(
            audited
                .lines()
                .into_iter()
                .filter(|line| line["result"] == "unknown"),
        );
        !lines.is_empty()
    })
    .await;
    assert_eq!(lines[0]["claimed_user"], "ann");
}

#[tokio::test]
async fn lines_of_consul_and_the_admin_api_have_keys_and_no_secrets() {
    let audited = Audited::start(true).await;
    let consul = Consul::of(&audited.one.server);
    let session = consul.session(json!({})).await;
    let created = audited.lines().pop().expect("a line");
    assert!(created["lease"].is_string() && !created.to_string().contains(&session[24..]));
    assert!(consul.put(&format!("kv/k?acquire={session}"), "classified").await);
    let line = audited.line();
    let expected = json!({"protocol": "consul", "operation": "kv/write", "keys": [{"action": "lock", "key": "k"}],
        "result": "ok", "succeeded": true, "revision": consul.entry("k").await["ModifyIndex"]});
    assert_eq!(line, expected);
    assert!(!consul.put("kv/k?cas=0", "classified").await);
    assert_eq!(audited.lines()[1]["succeeded"], false);

    let call = async |name: &str, body: Value| {
        http_with(
            audited.one.address,
            "accept: */*",
            &format!("/admin/v1/{name}"),
            &body.to_string(),
        )
        .await;
        audited.lines().pop().expect("a line")
    };
    let line = call("keys/put", json!([base64("k"), base64("classified"), 0])).await;
    assert_eq!(line["keys"], json!([{"action": "key", "key": "k"}]));
    assert!(line["succeeded"] == true && line["revision"].is_i64(), "{line}");
    let line = call("keys/delete", json!({"key": base64("k"), "prefix": true})).await;
    assert_eq!(line["keys"], json!([{"action": "prefix", "key": "k"}]));
    let line = call(
        "witness/add",
        json!({"url": "ftp://ann:classified@127.0.0.1:1/w"}),
    )
    .await;
    assert_eq!(line["url"], "ftp://127.0.0.1:1/w");
    let objects = json!([{"name": base64("/other"), "content": base64("classified")}]);
    let line = call(
        "revert/restore",
        json!({"prefix": base64("__quorate/zk/data/tmp"), "objects": objects}),
    )
    .await;
    assert_eq!(line["keys"][1], json!({"action": "restore", "key": "/other"}));
}

/// `operation result user paths`
fn brief(line: &Value) -> String {
    let keys = line["keys"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|key| &key["key"]);
    let parts = ["operation", "result", "user"].map(|name| &line[name]);
    Vec::from_iter(parts.into_iter().chain(keys).filter_map(Value::as_str)).join(" ")
}

#[tokio::test]
async fn each_request_of_zookeeper_has_one_line() {
    for includes_reads in [true, false] {
        let audited = Audited::start(includes_reads).await;
        let address = address(&audited.one.server);
        let (mut amy, mut eve) = (
            ZooKeeper::connect(address).await,
            ZooKeeper::connect(address).await,
        );
        let hash = digest("amy:classified");
        amy.ok(authenticate("amy:classified")).await;
        let created = amy
            .ok(zk::create_for(("digest", &hash), "/a", "classified", 0))
            .await;
        amy.ok(zk::create("/s", "classified".repeat(100_000), zk::SEQUENTIAL))
            .await;
        amy.ok(zk::get_data("/a", true)).await;
        amy.call(zk::set_data("/none", "classified")).await;
        // This secret has no user.
        eve.ok(authenticate("classified")).await;
        eve.call(zk::get_data("/a", false)).await;
        eve.call(zk::set_data("/a", "classified")).await;
        // The second one is long enough to continue on a view.
        let (large, denied) = (zk::get_data("/s0000000001", false), zk::get_data("/a", false));
        eve.ok(multi(22, [denied.clone()])).await;
        eve.ok(multi(22, [large.clone(), large.clone(), large, denied]))
            .await;
        eve.ok(Record::request(11)).await;
        eve.ok(zk::sync()).await;
        eve.ok(zk::close_session()).await;
        four_letter_word(address, "dump").await;

        let lines = audited.lines();
        assert!(!json!(lines).to_string().contains(&hash[4..]));
        assert_eq!(lines[3]["revision"], created.zxid);
        let expected = [
            ("connect ok", true),
            ("connect ok", true),
            ("auth ok digest:amy", true),
            ("create ok digest:amy /a", true),
            ("create ok digest:amy /s0000000001", true),
            ("getData ok digest:amy /a", includes_reads),
            ("setData failed digest:amy /none", true),
            ("auth ok digest:", true),
            ("getData denied digest: /a", true),
            ("setData denied digest: /a", true),
            ("multiRead denied digest: /a", true),
            (
                "multiRead denied digest: /s0000000001 /s0000000001 /s0000000001 /a",
                true,
            ),
            ("sync ok digest: /", includes_reads),
            ("closeSession ok digest:", true),
            ("word ok", includes_reads),
        ];
        let expected = expected
            .into_iter()
            .filter_map(|(line, is_logged)| is_logged.then_some(line));
        assert_eq!(Vec::from_iter(lines.iter().map(brief)), Vec::from_iter(expected));
    }
}

#[tokio::test]
async fn zookeeper_logs_a_client_that_has_not_authenticated() {
    let audited = Audited::start_with(false, |config| {
        config.zookeeper.credentials.are_required = quorate_zookeeper::Required::Always
    })
    .await;
    let mut client = ZooKeeper::connect(address(&audited.one.server)).await;
    client.call(zk::get_data("/a", false)).await;
    assert_eq!(
        Vec::from_iter(audited.lines().iter().map(brief)),
        ["connect ok", "getData denied /a"]
    );
}

#[tokio::test]
async fn zookeepers_lines_have_verified_names_first_and_acls_without_hashes() {
    let secret = "super:classified";
    let audited = Audited::start_with(false, |config| {
        config.zookeeper.credentials.super_digest = Some(digest(secret))
    })
    .await;
    let mut client = ZooKeeper::connect(address(&audited.one.server)).await;
    client.ok(authenticate(&format!("{}:x", "n".repeat(2000)))).await;
    client.ok(authenticate(secret)).await;
    let user = format!("super:,digest:{},digest:super", "n".repeat(64));
    assert_eq!(audited.lines()[2]["user"], user);

    let acl = Record::request(7)
        .string("/")
        .int(2)
        .int(1)
        .string("world")
        .string("anyone");
    client
        .ok(acl.int(31).string("digest").string("amy:classified").int(-1))
        .await;
    assert_eq!(audited.line()["acl"], "world:anyone:r,digest:amy:x:rwcda");
}

#[tokio::test]
async fn a_write_whose_client_or_member_has_gone_has_an_unknown_result() {
    let audited = Audited::start(false).await;
    let mut session = ZooKeeper::connect(address(&audited.one.server)).await;
    audited.lines();
    // No entry is applied while this runs.
    let (release, released) = std::sync::mpsc::channel::<()>();
    let (begin, begun) = tokio::sync::oneshot::channel();
    let node = audited.one.server.node().clone();
    let blocked = tokio::spawn(async move { node.local(move |_| (begin.send(()), released.recv())).await });
    begun.await.expect("the state machine is blocked");

    let last_index = || audited.one.server.node().status().last_log.index;
    let (before, mut kv) = (last_index(), audited.one.kv());
    tokio::select! {
        _ = kv.put(put("k", "classified")) => panic!("the put was applied"),
        () = eventually(async || last_index() > before) => {}
    }
    let before = last_index();
    session.send([zk::create("/z", "classified", 0)]).await;
    eventually(async || last_index() > before).await;
    // The server closes the connection after a malformed frame.
    tokio::io::AsyncWriteExt::write_all(&mut session.stream, &[0, 0, 0, 1, 0])
        .await
        .expect("sent");
    let mut lines = Vec::new();
    eventually(async || {
        lines.extend(audited.lines().iter().map(brief));
        lines.len() >= 2
    })
    .await;
    lines.sort();
    assert_eq!(lines, ["Put unknown k", "create unknown /z"]);
    drop(release);
    blocked
        .await
        .expect("it ends")
        .expect("it has run")
        .0
        .expect("it had begun");
    assert_eq!(ok(kv.range(get("k"))).await.count, 1);
}
