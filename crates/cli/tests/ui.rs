//! The transports of the admin API: the console's routes on a member, logins without a leader, and the gateway of
//! `quorate ui`.

use crate::common;

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use common::admin::{blob, call_at, http};
use common::certs::Certs;
use common::{Cluster, Process, Server, ends, fresh_dir, quorate, quorate_until_ok, says, single, wait_for};
use serde_json::{Value, json};

fn address(server: &Server) -> String {
    server.url().replace("http://", "")
}

/// A running `quorate ui`.
struct Ui {
    _process: Process,
    address: String,
    token: String,
}

impl Ui {
    fn start(options: &[&str]) -> Ui {
        let mut command = common::without_settings(Command::new(common::QUORATE));
        command.args(["ui", "-o", "json", "--dial-timeout=60s", "--command-timeout=100s"]);
        let mut child = command
            .args(options)
            .stdout(Stdio::piped())
            .spawn()
            .expect("it starts");
        let mut line = String::new();
        let mut output = BufReader::new(child.stdout.take().expect("piped"));
        output.read_line(&mut line).expect("its output");
        let printed: Value = serde_json::from_str(&line).expect("the link");
        let link = printed["url"].as_str().expect("a URL").replace("http://", "");
        let (address, token) = link.split_once("/ui/#token=").expect("a token");
        Ui {
            _process: Process(child),
            address: address.to_owned(),
            token: token.to_owned(),
        }
    }

    /// The header with the session, if the token is accepted.
    fn redeem(&self, token: &str) -> Option<String> {
        let request = json!({ "token": token }).to_string();
        let (_, _, body) = http(&self.address, "POST /local/v1/session", &[], &request);
        let response: Value = serde_json::from_str(&body).expect("JSON");
        Some(format!("X-Quorate-Session: {}", response["session"].as_str()?))
    }
}

async fn enable_auth(endpoints: &str) {
    for command in ["user add root:secret", "user grant-role root root", "auth enable"] {
        quorate_until_ok(&common::words(&format!("{command} --endpoints {endpoints}"))).await;
    }
}

#[tokio::test]
async fn a_member_serves_the_console_unless_it_is_turned_off() {
    let server = single("ui-pages", &[]).await;
    let at = address(&server);
    let (status, head, page) = http(&at, "GET /ui/", &[], "");
    assert_eq!(status, 200);
    says(
        &head,
        &["default-src 'none'", "frame-ancestors 'none'", "nosniff"],
    );
    says(&page, &["<title>"]);
    assert_eq!(http(&at, "GET /ui", &[], "").0, 307);
    for path in ["/ui/missing.js", "/ui/../Cargo.toml", "/local/v1/demo/state"] {
        assert_eq!(http(&at, &format!("GET {path}"), &[], "").0, 404, "{path}");
    }

    let without = single(
        "ui-off",
        &["--enable-console=false", "--enable-grpc-gateway=false"],
    )
    .await;
    assert_eq!(http(&address(&without), "GET /ui/", &[], "").0, 404);
    assert_eq!(without.admin("session", &json!({}))["is_root"], true);
}

#[tokio::test]
async fn bad_calls_are_refused_and_change_nothing() {
    let server = single("ui-bad", &["--max-request-bytes=10000"]).await;
    let at = address(&server);
    let put = json!({ "key": blob("k"), "value": blob("v"), "mod_revision": 0 }).to_string();
    let too_large = json!({ "key": blob("k"), "value": blob([b'v'; 20_000]) }).to_string();
    let rebound = ["Host: rebound.example", "Origin: http://rebound.example"];
    let cases: [(&str, &[&str], &str, u16, &str); 8] = [
        (
            "POST keys/put",
            &["Origin: http://other.example"],
            &put,
            403,
            "cross-origin",
        ),
        ("POST keys/put", &rebound, &put, 403, "cross-origin"),
        ("GET keys/put", &[], &put, 405, "POST"),
        ("POST keys/put", &[], &too_large, 400, "too large"),
        ("POST keys/put", &[], r#"{"key":"not base64!"}"#, 400, "base64"),
        ("POST keys/put", &[], "{", 400, "invalid request"),
        ("POST du", &[], r#"{"prefx":"aw=="}"#, 400, "prefx"),
        ("POST nothing", &[], "{}", 404, "no admin call"),
    ];
    for (line, headers, body, status, reason) in cases {
        let response = http(&at, &line.replace(' ', " /admin/v1/"), headers, body);
        assert_eq!(response.0, status, "{line}: {response:?}");
        says(&response.2, &[reason]);
    }
    assert_eq!(
        server.admin("keys/get", &json!({ "key": blob("k") }))["found"],
        Value::Null
    );
}

#[tokio::test]
async fn root_can_log_in_without_a_leader() {
    log_in_without_a_leader("ui-login", "--auth-token=simple").await;
}

#[tokio::test]
async fn a_member_without_a_leader_signs_no_token() {
    let dir = fresh_dir("ui-jwt-key");
    let key = dir.path().join("key");
    std::fs::write(&key, "a secret of at least thirty-two bytes").expect("a file");
    let flag = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display());
    log_in_without_a_leader("ui-jwt", &flag).await;
}

async fn log_in_without_a_leader(test: &str, tokens: &str) {
    let mut cluster = Cluster::start(test, 3, &["--bcrypt-cost=4", tokens]).await;
    enable_auth(&cluster.endpoints()).await;
    let has = async |server: &Server, field: &str, value: bool| {
        let holds = async || (server.admin("session", &json!({}))[field] == value).then_some(());
        wait_for(field, holds).await;
    };
    has(&cluster.servers[0], "auth_enabled", true).await;
    cluster.servers[1..].iter_mut().for_each(Server::kill);
    let survivor = &cluster.servers[0];
    has(survivor, "has_leader", false).await;

    assert!(survivor.admin_as(None, "member", &json!({})).is_err());
    let wrong = survivor.admin_as(None, "login", &json!({ "user": "root", "password": "wrong" }));
    says(
        &wrong.expect_err("it is refused").to_string(),
        &["authentication failed"],
    );
    let token = survivor.admin_login("root", "secret");
    let member = survivor.admin_as(Some(&token), "member", &json!({}));
    member.expect("the member's report");
    // The password may be out of date, so the token must not change anything.
    let write = survivor.admin_as(Some(&token), "keys/put", &json!({ "key": blob("k") }));
    assert_eq!(
        write.expect_err("it is refused")["message"],
        "etcdserver: invalid auth token"
    );
    let header = format!("Authorization: {token}");
    let disable = http(&address(survivor), "POST /v3/auth/disable", &[&header], "{}");
    says(&disable.2, &["invalid auth token"]);
    let stranger = survivor.admin_as(Some("unknown.0"), "session", &json!({}));
    assert_eq!(stranger.expect("a session")["user"], Value::Null);

    let url = survivor.url();
    let events = quorate_until_ok(&["events", "--user=root:secret", "--endpoints", &url]).await;
    says(&events, &["n1"]);
    let refused = quorate(&["events", "--user=root:wrong", "--endpoints", &url], None);
    ends(&refused, 1, &["authentication failed"]);
}

#[tokio::test]
async fn a_large_value_passes_through_the_gateway_in_both_directions() {
    let flags = ["--max-request-bytes=10000000", "--memory-limit=512MiB"];
    let server = single("ui-large", &flags).await;
    let ui = Ui::start(&["--endpoints", &server.url()]);
    let session = ui.redeem(&ui.token).expect("the token is valid");
    let value = blob((0..=255).cycle().take(700_001).collect::<Vec<u8>>());
    let put = json!({ "key": blob("k"), "value": value });
    assert_eq!(
        call_at(&ui.address, &[&session], "keys/put", &put).expect("written")["succeeded"],
        true
    );
    let get = json!({ "key": blob("k") });
    let got = call_at(&ui.address, &[&session], "keys/get", &get).expect("read");
    assert!(got["found"]["value"] == value && server.admin("keys/get", &get)["found"]["value"] == value);
}

#[tokio::test]
async fn the_gateway_lends_its_certificate_only_to_the_holder_of_the_token() {
    let dir = fresh_dir("ui-gateway");
    let certs = Certs::create(dir.path());
    let (mut server, secure) = certs.server(dir.path());
    server.add_flag("--client-cert-auth");
    server.add_flag("--bcrypt-cost=4");
    server.start_and_serve().await;
    for command in ["user add me:secret", "role add root", "user grant-role me root"] {
        quorate_until_ok(&common::words(&format!("{command} --endpoints {}", server.url()))).await;
    }
    enable_auth(&server.url()).await;
    // The first endpoint is down.
    let endpoints = format!(
        "--endpoints=https://127.0.0.1:{},{secure}",
        common::ports::free_port()
    );
    let [authority, cert, key] = certs.options("me");
    let ui = Ui::start(&[&endpoints, &authority, &cert, &key]);
    let call = |headers: &[&str], name| call_at(&ui.address, headers, name, &json!({}));

    assert_eq!(http(&ui.address, "GET /ui/", &[], "").0, 200);
    assert_eq!(call(&[], "users").expect_err("no session")["code"], 10);
    assert_eq!((ui.redeem(""), ui.redeem(&"0".repeat(32))), (None, None));
    let session = ui.redeem(&ui.token).expect("the token is valid");
    assert_eq!(ui.redeem(&ui.token), None, "it works once");
    assert!(call(&[&format!("X-Quorate-Session: {}", ui.token)], "users").is_err());

    let identity = call(&[&session], "session").expect("a session");
    assert_eq!(
        (&identity["user"], &identity["gateway"]),
        (&json!("me"), &json!("ui"))
    );
    assert_eq!(call(&[&session], "du").expect("a long call")["total"]["keys"], 0);
    for header in ["Origin: http://other.example", "Host: rebound.example"] {
        assert_eq!(
            call(&[&session, header], "users").expect_err("it is refused")["code"],
            7
        );
    }
    assert_eq!(
        http(&ui.address, "POST /local/v1/demo/state", &[&session], "").0,
        404
    );
}
