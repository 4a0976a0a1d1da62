//! The admin API's calls about keys, `quorate du` and `quorate del --dry-run`, on real processes.

use base64::Engine as _;
use quorate_proto::etcdserverpb as pb;
use serde_json::{Value, json};

use crate::common::admin::blob;
use crate::common::{Cluster, Server, ends, quorate, quorate_ok, says, single, wait_for, words};

const INVALID: u64 = 3;
const DENIED: u64 = 7;
const OUT_OF_RANGE: u64 = 11;
const UNAVAILABLE: u64 = 14;

/// Runs a command of the command line that must succeed.
fn run(server: &Server, line: &str) -> String {
    quorate_ok(&[&words(line)[..], &["--endpoints", &server.url()]].concat())
}

/// Writes keys in one revision, and returns that.
async fn put_all(server: &Server, pairs: &[(&str, &str)]) -> i64 {
    let put = |(key, value): &(&str, &str)| pb::RequestOp {
        request: Some(pb::request_op::Request::RequestPut(pb::PutRequest {
            key: key.to_string().into(),
            value: value.to_string().into(),
            ..Default::default()
        })),
    };
    let txn = pb::TxnRequest {
        success: pairs.iter().map(put).collect(),
        ..Default::default()
    };
    let mut kv = server.kv().await;
    let written = wait_for("a write", async || kv.txn(txn.clone()).await.ok()).await;
    written.into_inner().header.unwrap().revision
}

fn text(blob: &Value) -> String {
    let bytes = base64::engine::general_purpose::STANDARD.decode(blob.as_str().unwrap());
    String::from_utf8(bytes.unwrap()).unwrap()
}

/// The keys of a listing or the prefixes of a usage report.
fn names(response: &Value) -> Vec<String> {
    let (list, name) = if response["rows"].is_array() {
        ("rows", "prefix")
    } else {
        ("entries", "key")
    };
    response[list]
        .as_array()
        .unwrap()
        .iter()
        .map(|item| text(&item[name]))
        .collect()
}

fn sizes(row: &Value) -> [u64; 3] {
    ["keys", "live_bytes", "history_bytes"].map(|field| row[field].as_u64().unwrap())
}

#[track_caller]
fn code(result: Result<Value, Value>) -> u64 {
    result.expect_err("the call must fail")["code"].as_u64().unwrap()
}

#[tokio::test]
async fn keys_are_listed_searched_edited_and_deleted() {
    let server = single("admin-keys-edit", &[]).await;
    let pairs = [
        ("/a/1", "x"),
        ("/a/2", "yy"),
        ("/a/sub/1", ""),
        ("/b", "z"),
        ("jobs/1", ""),
    ];
    let first = put_all(&server, &pairs).await;
    let fails = |name, request| code(server.admin_as(None, name, &request));

    let root = server.admin("keys/list", &json!({}));
    assert_eq!(names(&root), ["/a/", "/b", "jobs/"]);
    assert_eq!((&root["next"], &root["stale"]), (&Value::Null, &json!(false)));
    let page = server.admin("keys/list", &json!({ "prefix": blob("/a/"), "limit": 2 }));
    let second = json!({
        "key": blob("/a/2"), "folder": false, "value_bytes": 2, "mod_revision": first, "lease": null
    });
    assert_eq!(page["entries"][1], second);
    let rest = server.admin(
        "keys/list",
        &json!({ "prefix": blob("/a/"), "from": page["next"] }),
    );
    assert_eq!(names(&rest), ["/a/sub/"]);
    let found = server.admin("keys/search", &json!({ "contains": blob("/1"), "limit": 2 }));
    assert_eq!(names(&found), ["/a/1", "/a/sub/1"]);
    let found = server.admin(
        "keys/search",
        &json!({ "contains": blob("/1"), "from": found["next"] }),
    );
    assert_eq!(names(&found), ["jobs/1"]);
    assert_eq!(fails("keys/list", json!({ "limit": 0 })), INVALID);
    assert_eq!(
        fails("keys/search", json!({ "contains": blob([0; 257]) })),
        INVALID
    );

    // A compare-and-swap keeps the lease, and reports a conflict with the current value.
    let granted: Value = serde_json::from_str(&run(&server, "lease grant 100000 -o json")).unwrap();
    let lease = format!("{:x}", granted["ID"].as_str().unwrap().parse::<i64>().unwrap());
    run(&server, &format!("put /b leased --lease {lease}"));
    let get = |request| server.admin("keys/get", &request);
    let seen = get(json!({ "key": blob("/b") }))["found"]["mod_revision"].clone();
    let swap = |key, value, seen: &Value| {
        server.admin(
            "keys/put",
            &json!({ "key": blob(key), "value": blob(value), "mod_revision": seen }),
        )
    };
    assert_eq!(swap("/b", "mine", &seen)["succeeded"], true);
    for outdated in [seen, json!(0)] {
        let conflict = swap("/b", "theirs", &outdated);
        assert_eq!(conflict["succeeded"], false);
        assert_eq!(text(&conflict["current"]["value"]), "mine");
        assert_eq!(conflict["current"]["lease"], lease);
    }
    assert_eq!(swap("/new", "v", &json!(first))["succeeded"], false);
    assert_eq!(swap("/new", "v", &json!(0))["succeeded"], true);
    assert_eq!(
        text(&get(json!({ "key": blob("/b"), "revision": first }))["found"]["value"]),
        "z"
    );
    assert_eq!(get(json!({ "key": blob("/none") }))["found"], Value::Null);
    assert_eq!(
        fails("keys/get", json!({ "key": blob("/b"), "revision": 999 })),
        OUT_OF_RANGE
    );
    assert_eq!(fails("keys/get", json!({})), INVALID);
    assert_eq!(fails("keys/put", json!({ "value": blob("v") })), INVALID);

    // A key that appears after the preview prevents the whole delete.
    let preview = || {
        server.admin(
            "keys/delete",
            &json!({ "key": blob("/a/"), "prefix": true, "dry_run": true }),
        )
    };
    let delete = |since: &Value| json!({ "key": blob("/a/"), "prefix": true, "unchanged_since": since });
    let outdated = preview();
    assert_eq!(
        (&outdated["count"], &outdated["sample"][2]),
        (&json!(3), &blob("/a/sub/1"))
    );
    put_all(&server, &[("/a/3", "")]).await;
    assert_eq!(
        server.admin("keys/delete", &delete(&outdated["revision"]))["succeeded"],
        false
    );
    assert_eq!(fails("keys/delete", delete(&Value::Null)), INVALID);
    assert_eq!(fails("keys/delete", delete(&json!(i64::MAX))), OUT_OF_RANGE);
    assert_eq!(
        fails("keys/delete", json!({ "prefix": true, "unchanged_since": 1 })),
        INVALID
    );
    let current = preview();
    let unrelated = put_all(&server, &[("/a0", "")]).await;
    let deleted = server.admin("keys/delete", &delete(&current["revision"]));
    assert_eq!(
        (&deleted["count"], &deleted["revision"]),
        (&json!(4), &json!(unrelated + 1))
    );
    let one = json!({ "key": blob("/new"), "unchanged_since": deleted["revision"] });
    assert_eq!(server.admin("keys/delete", &one)["count"], 1);
    assert_eq!(
        names(&server.admin("keys/list", &json!({}))),
        ["/a0", "/b", "jobs/"]
    );

    // A wait that is in progress ends with a later write, and so does one for a revision of another history.
    let now = put_all(&server, &[("/a0", "")]).await;
    let wait = |after: i64| {
        server.admin(
            "keys/wait",
            &json!({ "prefix": blob("jobs/"), "after_revision": after }),
        )
    };
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| std::iter::repeat_with(|| wait(now)).find(|end| end["changed"] == true));
        run(&server, "put /other v");
        run(&server, "del jobs/1");
        assert_eq!(waiter.join().unwrap().unwrap()["revision"], now + 2);
    });
    assert_eq!(wait(now + 1_000), json!({ "changed": true, "revision": now + 2 }));
}

#[tokio::test]
async fn du_counts_history_until_it_is_compacted() {
    let mut server = single("admin-keys-du", &[]).await;
    let (big, long) = ("v".repeat(100_000), format!("/\x1b[2J{}", "k".repeat(200)));
    put_all(
        &server,
        &[
            ("/app/a/1", "12"),
            ("/app/b", "1"),
            ("/gone/1", &big),
            (&long, ""),
        ],
    )
    .await;
    let overwritten = put_all(&server, &[("/app/a/1", "1234")]).await;
    run(&server, "del --prefix /gone/");

    for _ in 0..2 {
        let usage: Value = serde_json::from_str(&run(&server, "du -o json")).unwrap();
        assert_eq!(names(&usage), ["/gone/", &long, "/app/"]);
        assert_eq!(sizes(&usage["rows"][0]), [0, 0, 100_014]);
        assert_eq!(sizes(&usage["rows"][2]), [2, 19, 10]);
        assert_eq!(sizes(&usage["total"]), [3, 224, 100_024]);
        server.terminate();
        server.wait_for_end().await;
        server.start_and_serve().await;
    }
    let table = run(&server, "du --depth 3");
    says(
        &table,
        &["97.7 KiB   100%  /gone/", "      /app/a/1\n", "/\\u{1b}[2J"],
    );
    assert!(table.lines().all(|line| line.chars().count() <= 80), "{table}");
    says(&run(&server, "du --limit 1"), &["(other)", "--limit"]);
    says(&run(&server, "du /none"), &["No readable keys"]);
    assert_eq!(
        names(&server.admin("du", &json!({ "prefix": blob("/app") }))),
        ["/app/a/", "/app/b"]
    );
    ends(
        &quorate(&["du", "--depth", "0", "--endpoints", &server.url()], None),
        2,
        &["--depth"],
    );

    for (revision, history) in [(overwritten, 100_014), (overwritten + 1, 0)] {
        run(&server, &format!("compaction {revision}"));
        let usage = server.admin("du", &json!({}));
        assert_eq!(sizes(&usage["total"]), [3, 224, history]);
        assert_eq!(usage["compacted_revision"], revision);
    }
}

#[tokio::test]
async fn a_dry_run_deletes_nothing() {
    let server = single("admin-keys-dry-run", &[]).await;
    let keys: Vec<String> = (10..35).map(|n| format!("/jobs/{n}")).collect();
    put_all(
        &server,
        &Vec::from_iter(keys.iter().map(|key| (key.as_str(), "value"))),
    )
    .await;
    for form in ["", " -w simple"] {
        let text = run(&server, &format!("del --prefix /jobs/ --dry-run{form}"));
        says(
            &text,
            &[
                "25 keys would be deleted\n  /jobs/10\n",
                "/jobs/29\n  ... and 5 more",
            ],
        );
    }
    says(
        &run(&server, "del /jobs/10 --dry-run --prev-kv"),
        &["1 key would", "value"],
    );
    assert_eq!(run(&server, "del /none --dry-run"), "0 keys would be deleted\n");
    let json: Value = serde_json::from_str(&run(&server, "del /jobs/10 /jobs/13 --dry-run -o json")).unwrap();
    assert_eq!(
        (&json["count"], &json["kvs"][0]["key"]),
        (&json!("3"), &blob("/jobs/10"))
    );

    let txn = quorate(
        &["txn", "--endpoints", &server.url()],
        Some(b"\ndel /jobs/10 --dry-run\n\n\n"),
    );
    ends(&txn, 2, &["--dry-run"]);
    assert_eq!(run(&server, "get --prefix /jobs/ --count-only"), "25\n");
}

#[tokio::test]
async fn a_restricted_user_learns_nothing_about_other_keys() {
    let server = single("admin-keys-auth", &["--bcrypt-cost=4"]).await;
    let keys = [
        "/secret/1",
        "/team/a/1",
        "/team/b/1",
        "/team/c",
        "/team/d",
        "/top",
    ];
    let revision = put_all(&server, &keys.map(|key| (key, "v"))).await;
    for line in [
        "user add root:secret",
        "user add ann:secret",
        "role add team",
        "role grant-permission team readwrite /team/a/ --prefix",
        "role grant-permission team read /team/c",
        "role grant-permission team read /empty/ --prefix",
        "user grant-role ann team",
        "auth enable",
    ] {
        run(&server, line);
    }
    let token = server.admin_login("ann", "secret");
    let call = |name, request| server.admin_as(Some(&token), name, &request);
    let ok = |name, request| call(name, request).unwrap();

    let root = ok("keys/list", json!({ "limit": 1 }));
    assert_eq!(
        (names(&root), &root["next"]),
        (vec!["/team/".to_owned()], &Value::Null)
    );
    assert_eq!(
        names(&ok("keys/list", json!({ "prefix": blob("/team/") }))),
        ["/team/a/", "/team/c"]
    );
    assert!(names(&ok("keys/list", json!({ "prefix": blob("/secret/") }))).is_empty());
    assert_eq!(names(&ok("keys/search", json!({}))), ["/team/a/1", "/team/c"]);
    let usage = ok("du", json!({}));
    assert_eq!(
        (names(&usage), sizes(&usage["total"])),
        (vec!["/team/".to_owned()], [2, 18, 0])
    );

    assert_eq!(
        ok("keys/get", json!({ "key": blob("/team/a/1") }))["writable"],
        true
    );
    assert_eq!(
        ok("keys/get", json!({ "key": blob("/team/c") }))["writable"],
        false
    );
    for (name, request) in [
        ("keys/get", json!({ "key": blob("/top") })),
        ("keys/get", json!({ "key": blob("/absent") })),
        (
            "keys/put",
            json!({ "key": blob("/team/c"), "mod_revision": revision }),
        ),
        ("keys/put", json!({ "key": blob("/top") })),
        ("keys/delete", json!({ "key": blob("/team/c"), "dry_run": true })),
        (
            "keys/delete",
            json!({ "key": blob("/team/"), "prefix": true, "dry_run": true }),
        ),
        (
            "keys/delete",
            json!({ "key": blob("/team/"), "prefix": true, "unchanged_since": revision }),
        ),
    ] {
        assert_eq!(code(call(name, request.clone())), DENIED, "{name} {request}");
    }
    for name in ["keys/list", "keys/search", "keys/wait", "du"] {
        let refused = server.admin_as(None, name, &json!({})).unwrap_err();
        says(refused["message"].as_str().unwrap(), &["user name is empty"]);
    }

    let wait = || {
        ok(
            "keys/wait",
            json!({ "after_revision": revision, "timeout_ms": 0 }),
        )
    };
    run(&server, "put /team/d changed --user root:secret");
    assert_eq!(wait(), json!({ "changed": false, "revision": revision + 1 }));
    run(&server, "put /team/c changed --user root:secret");
    assert_eq!(wait(), json!({ "changed": true, "revision": revision + 2 }));
}

#[tokio::test]
async fn reads_continue_without_a_quorum_and_say_so() {
    let mut cluster = Cluster::start("admin-keys-quorum", 2, &[]).await;
    put_all(&cluster.servers[0], &[("/a/1", "v")]).await;
    cluster.servers[1].kill();
    // It has forgotten the leader after a restart, and never becomes ready.
    cluster.servers[0].terminate();
    cluster.servers[0].wait_for_end().await;
    cluster.servers[0].start();
    let server = &cluster.servers[0];
    wait_for("the restart", async || server.status().await).await;

    let listing = server.admin("keys/list", &json!({}));
    assert_eq!(
        (names(&listing), &listing["stale"]),
        (vec!["/a/".to_owned()], &json!(true))
    );
    assert_eq!(
        server.admin("keys/get", &json!({ "key": blob("/a/1") }))["stale"],
        true
    );
    let preview = json!({ "key": blob("/a/1"), "dry_run": true });
    assert_eq!(code(server.admin_as(None, "keys/delete", &preview)), UNAVAILABLE);
    // The first endpoint is the member that is down.
    let endpoints = format!("{},{}", cluster.servers[1].url(), server.url());
    let du = quorate(&["du", "--dial-timeout=60s", "--endpoints", &endpoints], None);
    ends(&du, 0, &["may be out of date"]);
    says(&String::from_utf8_lossy(&du.stdout), &["/a/"]);
}

#[tokio::test]
async fn du_groups_keys_without_slashes() {
    let server = single("admin-keys-flat", &[]).await;
    let keys = [
        "job1",
        "job2",
        "jobs/a",
        "session:001",
        "session:002",
        "session:003",
    ];
    put_all(&server, &keys.map(|key| (key, "value"))).await;
    let rows = |line| {
        let table = run(&server, line);
        let rows = table.lines().skip(1).take_while(|row| !row.ends_with("(total)"));
        let cells = |row: &str| {
            format!(
                "{} {}",
                row.split_whitespace().next().unwrap(),
                row.rsplit(' ').next().unwrap()
            )
        };
        rows.map(cells).collect::<Vec<_>>()
    };
    assert_eq!(
        rows("du --depth 2"),
        ["3 session:*", "2 job*", "1 jobs/", "1 jobs/a"]
    );
    assert_eq!(rows("du job"), ["1 jobs/", "1 job1", "1 job2"]);
}
