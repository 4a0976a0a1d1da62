//! `quorate history` and `quorate revert` against real servers.

mod ancestry;
mod backup;
mod interrupted;

use std::collections::BTreeMap;
use std::process::{Command, Output, Stdio};

use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
};
use quorate_testkit::Random;
use serde_json::{Value, json};
use tokio_stream::StreamExt;

use crate::common::admin::blob;
use crate::common::{
    Cluster, Process, QUORATE, Server, ends, quorate, quorate_ok, random, says, wait_for, words,
};

type State = BTreeMap<String, String>;

/// A single member. Its long election timeout also gives requests 105 seconds, so none times out and is repeated.
async fn single(test: &str, flags: &[&str]) -> Server {
    crate::common::single(test, &[flags, &["--election-timeout=50000"]].concat()).await
}

fn run(server: &Server, line: &str) -> Output {
    let url = server.url();
    let options = [
        "--endpoints",
        &url,
        "--dial-timeout=60s",
        "--command-timeout=100s",
    ];
    quorate(&[&words(line)[..], &options].concat(), None)
}

/// The output of a command that must succeed.
#[track_caller]
fn ok(server: &Server, line: &str) -> String {
    let output = run(server, line);
    ends(&output, 0, &[]);
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn ok_json(server: &Server, line: &str) -> Value {
    serde_json::from_str(&ok(server, &format!("{line} -o json"))).unwrap()
}

fn grant(server: &Server, ttl: u32) -> i64 {
    let id = ok_json(server, &format!("lease grant {ttl}"))["ID"].take();
    id.as_str().unwrap().parse().unwrap()
}

#[track_caller]
fn fits_80_columns(text: &str) {
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
}

/// The arguments of the first `quorate revert` command that a text suggests.
fn suggested(text: &str) -> Vec<String> {
    let text = text.replace("\\\n", "");
    let command = text.lines().find_map(|line| line.split_once("quorate revert "));
    let options = command.unwrap_or_else(|| panic!("no command in {text}")).1;
    ["revert"]
        .into_iter()
        .chain(options.split_whitespace())
        .map(str::to_owned)
        .collect()
}

fn put(key: &str, value: &str) -> Request {
    Request::RequestPut(PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..PutRequest::default()
    })
}

fn delete(key: &str) -> Request {
    Request::RequestDeleteRange(DeleteRangeRequest {
        key: key.to_owned().into(),
        ..DeleteRangeRequest::default()
    })
}

/// Writes one transaction, which is repeated if an election interrupts it, and returns the revision.
async fn write(server: &Server, requests: impl IntoIterator<Item = Request>) -> i64 {
    let operation = |request| RequestOp {
        request: Some(request),
    };
    let txn = TxnRequest {
        success: requests.into_iter().map(operation).collect(),
        ..TxnRequest::default()
    };
    let response = wait_for("a write", async || server.kv().await.txn(txn.clone()).await.ok()).await;
    response.into_inner().header.unwrap().revision
}

/// Puts `count` keys with a prefix, `batch` in each transaction.
async fn fill(server: &Server, prefix: &str, count: usize, batch: usize) -> i64 {
    let (numbers, mut revision): (Vec<usize>, _) = ((0..count).collect(), 0);
    for numbers in numbers.chunks(batch) {
        let puts = numbers
            .iter()
            .map(|n| put(&format!("{prefix}{n:04}"), &format!("v{n}")));
        revision = write(server, puts).await;
    }
    revision
}

async fn state(server: &Server) -> State {
    let all = RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        ..RangeRequest::default()
    };
    let response = wait_for("a read", async || server.kv().await.range(all.clone()).await.ok()).await;
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let kvs = response.into_inner().kvs;
    kvs.iter().map(|kv| (text(&kv.key), text(&kv.value))).collect()
}

/// A server's history, as a list of states and one of changes.
struct Model {
    /// By revision.
    states: Vec<State>,
    /// The revision, whether it was a delete, and the key.
    changes: Vec<(i64, bool, String)>,
}

impl Model {
    fn revision(&self) -> i64 {
        self.states.len() as i64 - 1
    }

    fn now(&self) -> &State {
        self.states.last().unwrap()
    }

    fn push(&mut self, state: State, touched: impl Iterator<Item = String>) {
        let revision = self.revision() + 1;
        self.changes
            .extend(touched.map(|key| (revision, !state.contains_key(&key), key)));
        self.states.push(state);
    }

    /// Puts or deletes up to three keys in one revision, and returns them.
    async fn write(&mut self, server: &Server, random: &mut Random) -> Vec<String> {
        let mut next = self.now().clone();
        let mut requests = BTreeMap::new();
        for _ in 0..=random.below(3) {
            let key = format!("{}{}", random.pick(&["/a/", "/a/", "/a", "/b/"]), random.below(8));
            if requests.contains_key(&key) {
                continue;
            }
            let request = if random.one_in(2) && next.remove(&key).is_some() {
                delete(&key)
            } else {
                next.insert(key.clone(), random.below(3).to_string());
                put(&key, &next[&key])
            };
            requests.insert(key, request);
        }
        assert_eq!(
            write(server, requests.values().cloned()).await,
            self.revision() + 1
        );
        self.push(next, requests.keys().cloned());
        requests.into_keys().collect()
    }

    /// Takes over the revisions that a revert has written, as a watcher sees them.
    async fn watch(&mut self, server: &Server, through: i64) {
        let create = RequestUnion::CreateRequest(WatchCreateRequest {
            key: "/".into(),
            range_end: "0".into(),
            start_revision: self.revision() + 1,
            ..WatchCreateRequest::default()
        });
        let requests = tokio_stream::once(WatchRequest {
            request_union: Some(create),
        });
        let mut client =
            WatchClient::new(wait_for("a connection", async || server.try_channel().await).await);
        let stream = client.watch(requests.chain(tokio_stream::pending())).await;
        let mut stream = stream.unwrap().into_inner();
        while self.revision() < through {
            let events = stream.message().await.unwrap().unwrap().events;
            let kvs: Vec<_> = events.into_iter().map(|event| event.kv.unwrap()).collect();
            for revision in kvs.chunk_by(|a, b| a.mod_revision == b.mod_revision) {
                let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
                let mut next = self.now().clone();
                for kv in revision {
                    match kv.version {
                        0 => next.remove(&text(&kv.key)),
                        _ => next.insert(text(&kv.key), text(&kv.value)),
                    };
                }
                self.push(next, revision.iter().map(|kv| text(&kv.key)));
            }
        }
    }

    /// Compares all pages of a history with the changes from the revision `first` on.
    fn check_history(&self, server: &Server, key: &str, prefix: bool, first: i64) {
        let mut request = json!({ "key": blob(key), "prefix": prefix, "limit": 7 });
        let mut listed = Vec::new();
        loop {
            let page = server.admin("history", &request);
            let changes = page["changes"].as_array().unwrap().iter();
            listed.extend(changes.map(|it| json!([it["revision"], it["deleted"], it["key"]])));
            request["before_revision"] = page["next"].clone();
            if page["next"].is_null() {
                break;
            }
        }
        let matches = |other: &str| {
            if prefix {
                other.starts_with(key)
            } else {
                other == key
            }
        };
        let mut expected: Vec<_> = self
            .changes
            .iter()
            .filter(|it| it.0 >= first && matches(&it.2))
            .collect();
        expected.sort_by_key(|(revision, deleted, key)| (-revision, *deleted, key.clone()));
        let expected: Vec<_> = expected
            .iter()
            .map(|it| json!([it.0, it.1, blob(&it.2)]))
            .collect();
        assert_eq!(listed, expected, "history of {key}");
    }
}

#[tokio::test]
async fn history_and_revert_agree_with_a_model() {
    let mut server = single("revert-model", &["--max-txn-ops=4"]).await;
    let mut random = random();
    let mut model = Model {
        states: vec![State::new(); 2],
        changes: Vec::new(),
    };
    let mut oldest = 1;
    for round in 0..16 {
        for _ in 0..10 {
            model.write(&server, &mut random).await;
        }
        let span = (model.revision() - oldest).min(random.pick(&[3, 100]));
        let to = model.revision() - 1 - random.below(span as u64) as i64;
        let mut request = json!({ "prefix": blob("/a/"), "to_revision": to });
        let preview = server.admin("revert/preview", &request);
        let (earlier, previewed) = (model.states[to as usize].clone(), model.now().clone());
        let differing = (0..8).map(|n| format!("/a/{n}"));
        let differing: Vec<_> = differing
            .filter(|key| earlier.get(key) != previewed.get(key))
            .collect();
        let sample = preview["sample"].as_array().unwrap().iter();
        let sample: Vec<_> = sample
            .map(|it| json!([it["key"], it["current"], it["restored"]]))
            .collect();
        let difference = |key| {
            json!([
                blob(key),
                previewed.get(key).map(blob),
                earlier.get(key).map(blob)
            ])
        };
        assert_eq!(sample, differing.iter().map(difference).collect::<Vec<_>>());
        assert_eq!(preview["atomic"], differing.len() <= 4);

        let mut touched = Vec::new();
        for _ in 0..random.pick(&[0, 1, 6]) {
            touched.extend(model.write(&server, &mut random).await);
        }
        if round % 6 == 5 {
            // A second compaction at the same revision is an error.
            if std::mem::replace(&mut oldest, to) < to {
                ok(&server, &format!("compaction --physical {oldest}"));
            }
            server.kill();
            server.start_and_serve().await;
        }
        let mut expected = model.now().clone();
        let is_conflict = |key: &&String| touched.contains(key) && expected.get(*key) != earlier.get(*key);
        let conflicts: Vec<_> = differing.iter().filter(is_conflict).map(blob).collect();
        if conflicts.is_empty() || differing.len() > 4 {
            for key in differing.iter().filter(|key| !touched.contains(key)) {
                match earlier.get(key) {
                    Some(value) => expected.insert(key.clone(), value.clone()),
                    None => expected.remove(key),
                };
            }
        }
        request["preview_revision"] = preview["preview_revision"].clone();
        request["atomic"] = preview["atomic"].clone();
        let result = server.admin("revert/apply", &request);
        assert_eq!(result["conflicts"]["keys"], json!(conflicts));
        let again = server.admin("revert/apply", &request);
        assert_eq!(
            (&again["transactions"], &again["conflicts"]),
            (&json!(0), &result["conflicts"])
        );
        model.watch(&server, result["revision"].as_i64().unwrap()).await;
        assert_eq!((&state(&server).await, model.now()), (&expected, &expected));
        if round % 4 == 3 {
            model.check_history(&server, "/a/", true, oldest);
            model.check_history(&server, "/a/3", false, oldest);
        }
    }

    for (name, request, code) in [
        ("history", json!({}), 3),
        ("history", json!({ "key": blob("k"), "limit": 0 }), 3),
        ("revert/preview", json!({}), 3),
        ("revert/preview", json!({ "to_revision": 0 }), 3),
        ("revert/preview", json!({ "to_revision": 1 }), 11),
        ("revert/preview", json!({ "to_revision": i64::MAX }), 11),
        ("revert/preview", json!({ "to_time": u64::MAX }), 3),
        ("revert/preview", json!({ "to_time": 5 }), 9),
        ("revert/apply", json!({ "to_revision": oldest }), 11),
        ("revert/keys", json!({ "preview_revision": 1 }), 11),
        (
            "revert/check",
            json!({ "prefix": blob("/a/"), "keys": [blob("/b/1")] }),
            3,
        ),
    ] {
        let error = server.admin_as(None, name, &request).unwrap_err();
        assert_eq!(error["code"], code, "{name} {request}: {error}");
    }
}

/// Writes `key` until the server knows the time of that write, and returns the change.
async fn timed_write(server: &Server, key: &str, value: &str) -> Value {
    wait_for("a write with a known time", async || {
        write(server, [put(key, value)]).await;
        let change = server.admin("history", &json!({ "key": blob(key) }))["changes"][0].take();
        change["time"].is_u64().then_some(change)
    })
    .await
}

#[tokio::test]
async fn a_mass_delete_is_logged_once_and_its_line_leads_to_the_revert() {
    let mut server = single("revert-mass", &[]).await;
    timed_write(&server, "/other", "1").await;
    fill(&server, "/app/", 300, 100).await;
    let before = state(&server).await;
    ok(&server, "del --prefix /app/");
    let lease = grant(&server, 600);
    let leased = (0..100).map(|n| {
        Request::RequestPut(PutRequest {
            key: format!("/\x1b[31m/{n}").into(),
            lease,
            ..PutRequest::default()
        })
    });
    let with_lease = write(&server, leased).await;
    ok(&server, &format!("lease revoke {lease:x}"));
    let reports = |server: &Server| server.log_text().matches("mass delete").count();
    wait_for("two reports", async || (reports(&server) == 2).then_some(())).await;
    says(&server.log_text(), &["300", "/app/0", "x1b[31m/"]);
    wait_for("the event", async || {
        ok(&server, "events").contains("300 keys").then_some(())
    })
    .await;

    let history = ok(&server, "history --prefix /app/");
    says(
        &history,
        &[
            "delete 300 keys /app/0*",
            "put 100 keys /app/02*",
            "also undoes later changes",
        ],
    );
    fits_80_columns(&history);
    let undo = suggested(&history);
    let undo: Vec<&str> = undo.iter().map(String::as_str).collect();
    ends(
        &run(&server, &undo[..5].join(" ")),
        2,
        &["nothing was written", "--yes"],
    );
    let preview = quorate_ok(&[&undo[..], &["--dry-run"]].concat());
    says(
        &preview,
        &[
            "create  /app/0000",
            "after: v0",
            "280 more",
            "300 to create",
            "not atomic",
        ],
    );
    fits_80_columns(&preview);
    assert_eq!(state(&server).await.len(), 1);
    says(
        &quorate_ok(&[&undo[..], &["--yes"]].concat()),
        &["Created 300", "3 transactions"],
    );
    assert_eq!(state(&server).await, before);

    let text = ok(&server, &format!("revert --prefix / --to {with_lease} --dry-run"));
    says(
        &text,
        &[
            "lease has expired or was revoked (100)",
            "/\\u{1b}[31m/0",
            "300 to delete",
        ],
    );
    let result = ok_json(&server, &format!("revert --prefix / --to {with_lease} --yes"))["result"].take();
    assert_eq!(
        (&result["deleted"], &result["lease_gone"]["count"]),
        (&json!(300), &json!(100))
    );

    server.kill();
    server.start_and_serve().await;
    timed_write(&server, "/other", "2").await;
    assert_eq!(
        reports(&server),
        2,
        "neither the revert nor the replay is reported"
    );
}

#[tokio::test]
async fn a_time_survives_a_restart_or_becomes_unknown() {
    let mut server = single("history-times", &[]).await;
    let (first, second) = wait_for("two consecutive writes with known times", async || {
        let first = timed_write(&server, "/k", "first").await;
        let second = timed_write(&server, "/k", "second").await;
        let follows = second["revision"] == first["revision"].as_i64().unwrap() + 1;
        (follows && second["time"].as_u64() > first["time"].as_u64()).then_some((first, second))
    })
    .await;
    let history = ok(&server, "history /k");
    let printed = history.lines().nth(2).unwrap().split_whitespace().nth(1).unwrap();
    let revert = format!("revert --prefix /k --to {printed} --dry-run");
    says(
        &ok(&server, &revert),
        &["now:   second", "after: first", "is atomic"],
    );
    let just_before = json!({ "to_time": second["time"].as_u64().unwrap() - 1 });
    assert_eq!(
        server.admin("revert/preview", &just_before)["to_revision"],
        first["revision"]
    );
    ends(
        &run(&server, "revert --prefix /k --to 1000h"),
        1,
        &["does not know the revision"],
    );

    // Every frame has the records up to the moment at which it is written.
    let journal = server.data_dir.join("journal");
    let size = || std::fs::metadata(&journal).map_or(0, |file| file.len());
    for _ in 0..2 {
        let before = size();
        write(&server, [put("/later", "")]).await;
        wait_for("a longer journal", async || (size() > before).then_some(())).await;
    }
    server.kill();
    server.start_and_serve().await;
    wait_for("the saved times", async || {
        (ok(&server, "history /k") == history).then_some(())
    })
    .await;
    says(&ok(&server, &revert), &["after: first"]);

    server.kill();
    std::fs::write(&journal, "damaged").unwrap();
    server.start_and_serve().await;
    wait_for("a warning", async || {
        server
            .log_text()
            .contains("damaged revision journal")
            .then_some(())
    })
    .await;
    let changes = ok_json(&server, "history /k")["changes"].take();
    assert!(
        changes
            .as_array()
            .unwrap()
            .iter()
            .all(|change| change["time"].is_null()),
        "{changes}"
    );
    ends(
        &run(&server, &revert),
        1,
        &["does not know the revision", "--from BACKUP"],
    );
}

/// The cause, client and member of each revision that has deleted keys under `/d/`, oldest first.
fn deletions(server: &Server) -> Option<Vec<String>> {
    let request = json!({ "key": blob("/d/"), "prefix": true });
    let page = server.admin_as(None, "history", &request).ok()?;
    let text = |it: &Value| {
        ["cause", "client", "member"]
            .map(|field| it[field].as_str().unwrap_or("-"))
            .join(" ")
    };
    Some(page["deletions"].as_array()?.iter().rev().map(text).collect())
}

#[tokio::test]
async fn the_history_says_who_or_what_deleted_a_key_also_after_a_restart() {
    let mut server = single("history-causes", &[]).await;
    let before = fill(&server, "/d/", 4, 4).await;
    ok(&server, "del /d/0000");
    ok(&server, "del --prefix --prev-kv /d/0001");
    write(&server, [delete("/d/0002")]).await;
    let lease = grant(&server, 6000);
    for key in ["/d/a", "/d/b"] {
        ok(&server, &format!("put {key} 1 --lease {lease:x}"));
    }
    ok(&server, &format!("lease revoke {lease:x}"));
    write(&server, [put("/d/new", "1")]).await;
    ok(&server, &format!("revert --prefix /d/ --to {before} --yes"));
    let [request, revoked, revert] =
        ["request", "lease_revoked", "revert"].map(|cause| format!("{cause} 127.0.0.1 n1"));
    let expected = Some(vec![request.clone(), request.clone(), request, revoked, revert]);
    assert_eq!(deletions(&server), expected);
    let text = ok(&server, "history --prefix /d/");
    says(
        &text,
        &[&format!(
            "deleted by the revocation of lease {lease:016x} from 127.0.0.1 via n1"
        )],
    );
    assert!(
        !text.contains("undo:"),
        "a revert does not restore leased keys: {text}"
    );
    fits_80_columns(&text);

    // Each save takes all notes so far, and at most two appends.
    let journal = server.data_dir.join("journal");
    let size = || std::fs::metadata(&journal).map_or(0, |file| file.len());
    for _ in 0..3 {
        let before = size();
        write(&server, [put("/later", "")]).await;
        wait_for("a longer journal", async || (size() > before).then_some(())).await;
    }
    server.kill();
    server.start_and_serve().await;
    wait_for("the saved clients", async || {
        (deletions(&server) == expected).then_some(())
    })
    .await;
}

#[tokio::test]
async fn any_member_names_the_client_of_a_delete_and_an_expiry() {
    let mut cluster = Cluster::start("history-members", 3, &[]).await;
    let (asked, serving) = (&cluster.servers[0], &cluster.servers[1]);
    let has = |expected: &str| deletions(asked).is_some_and(|all| all.iter().any(|it| it == expected));
    wait_for("the client", async || {
        write(serving, [put("/d/a", "1")]).await;
        write(serving, [delete("/d/a")]).await;
        // This deletes nothing, so its revision is that of the other member's request.
        write(asked, [delete("/d/a")]).await;
        has("request 127.0.0.1 n2").then_some(())
    })
    .await;
    assert!(!has("request 127.0.0.1 n1"));
    wait_for("a leased key", async || {
        let granted = run(serving, "lease grant 2 -o json").stdout;
        let lease: i64 = serde_json::from_slice::<Value>(&granted).ok()?["ID"]
            .as_str()?
            .parse()
            .ok()?;
        run(serving, &format!("put /d/b 1 --lease {lease:x}"))
            .status
            .success()
            .then_some(())
    })
    .await;
    wait_for("the expiry", async || has("lease_expired - -").then_some(())).await;

    cluster.servers[1].kill();
    let text = ok(&cluster.servers[0], "history --prefix /d/");
    says(
        &text,
        &[
            "deleted by the expiry of lease",
            "Member n2 may know who deleted keys",
        ],
    );
    fits_80_columns(&text);
}

#[tokio::test]
async fn a_user_sees_and_reverts_only_what_it_may() {
    let server = single("revert-users", &["--bcrypt-cost=4"]).await;
    fill(&server, "/t/mine/", 20, 20).await;
    let full = fill(&server, "/t/secret/", 30, 30).await;
    for line in [
        "user add root:pw",
        "user grant-role root root",
        "user add app:pw",
        "role add app",
        "role grant-permission app readwrite /t/mine/ --prefix",
        "role grant-permission app read /shared/ --prefix",
        "user grant-role app app",
        "auth enable",
        "del --prefix /t/ --user root:pw",
    ] {
        ok(&server, line);
    }
    let history = ok(&server, "history --prefix / --user app:pw");
    says(&history, &["root", "delete 20 keys /t/mine/00*", "--user app\n"]);
    assert!(
        !history.contains("from 127.0.0.1"),
        "only root sees clients: {history}"
    );
    says(
        &ok(&server, "history --prefix / --user root:pw"),
        &["deleted by a request from 127.0.0.1 via n1"],
    );
    assert!(
        !history.contains("secret") && !history.contains("50 keys"),
        "{history}"
    );
    fits_80_columns(&history);
    ends(
        &run(&server, "history /t/secret/0001 --user app:pw"),
        1,
        &["permission denied"],
    );
    for prefix in ["/t/", "/shared/"] {
        let denied = run(
            &server,
            &format!("revert --prefix {prefix} --to {full} --dry-run --user app:pw"),
        );
        ends(&denied, 1, &["permission denied"]);
    }
    let token = server.admin_login("app", "pw");
    for name in ["revert/keys", "revert/check", "revert/apply"] {
        let request = json!({ "prefix": blob("/t/"), "preview_revision": full });
        assert_eq!(
            server.admin_as(Some(&token), name, &request).unwrap_err()["code"],
            7
        );
        assert!(server.admin_as(None, name, &request).is_err());
    }
    ok(
        &server,
        &format!("revert --prefix /t/mine/ --to {full} --yes --user app:pw"),
    );
    let latest = ok_json(&server, "history --prefix /t/ --user root:pw")["changes"][0].take();
    assert_eq!((&latest["user"], &latest["count"]), (&json!("app"), &json!(20)));
}

#[tokio::test]
async fn a_revert_leaves_locks_alone_and_explains_an_empty_result() {
    let server = single("revert-lock", &[]).await;
    let full = fill(&server, "/j/cfg", 3, 3).await;
    ok(&server, "del --prefix /j/");
    let lease = grant(&server, 6000);
    ok(&server, &format!("put /j/lock holder --lease {lease:x}"));
    says(
        &ok(&server, "history --prefix /j/"),
        &[&format!("undo: quorate revert --prefix /j/cfg000 --to {full}")],
    );
    let text = ok(&server, &format!("revert --prefix /j/ --to {full} --yes"));
    says(&text, &["3 to create, 0 to update, 0 to delete"]);
    assert_eq!(
        text.matches("holds their lease (1):\n  /j/lock").count(),
        2,
        "{text}"
    );
    assert_eq!(state(&server).await["/j/lock"], "holder");

    // The lock is handed over within its lease, and then released while the lease lives on.
    let held = write(&server, [put("/j/cfg0000", "good")]).await;
    for change in [
        format!("put /j/lock next --lease {lease:x}"),
        "del /j/lock".to_owned(),
    ] {
        ok(&server, &change);
        let expected = state(&server).await;
        write(&server, [put("/j/cfg0000", "bad")]).await;
        let text = ok(&server, &format!("revert --prefix /j/ --to {held} --yes"));
        says(&text, &["holds their lease (1):\n  /j/lock", "held or released"]);
        fits_80_columns(&text);
        assert_eq!(state(&server).await, expected);
    }
    write(&server, [put("/j/cfg0000", "v0")]).await;

    says(&ok(&server, "history /j/"), &["add --prefix"]);
    for (prefix, is_empty) in [("/typo/", true), ("/j/", false)] {
        let text = ok(&server, &format!("revert --prefix {prefix} --to {full}"));
        assert_eq!(text.contains("No key has this prefix"), is_empty, "{text}");
    }
    write(&server, [put("/n\0/1", ""), put("/n\0/2", "")]).await;
    ok(&server, "del --prefix /n");
    assert!(!ok(&server, "history --prefix /n").contains("undo:"));
}

#[tokio::test]
async fn a_revert_finishes_although_its_view_fills_the_memory_pool() {
    let server = single("revert-memory", &["--memory-limit=192MiB"]).await;
    // The pool for views has about 4.5 MiB, and the memory table is flushed at 6 MiB.
    let value = "x".repeat(280_000);
    for n in 0..19 {
        write(&server, [put(&format!("/fill/{n}"), &value)]).await;
    }
    let full = fill(&server, "/app/", 300, 100).await;
    ok(&server, "del --prefix /app/");
    let mut command = Command::new(QUORATE);
    let line = format!(
        "revert --prefix /app/ --to {full} --yes --dial-timeout=60s --endpoints {}",
        server.url()
    );
    command.args(words(&line)).stdout(Stdio::null());
    let mut process = Process(command.spawn().unwrap());
    assert!(
        wait_for("the revert", async || process.0.try_wait().unwrap())
            .await
            .success()
    );
    assert_eq!(state(&server).await.len(), 319);
}
