//! Faults that a running cluster hides, provoked on real members, and what `quorate doctor` says about them. The
//! console crate has a test for every documented condition on constructed reports.

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::process::Command;

use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::common::admin::http;
use crate::common::certs::Certs;
use crate::common::{
    Cluster, QUORATE, Server, fresh_dir, http_get, quorate, quorate_ok, quorate_until_ok, says, single,
    wait_for, without_settings,
};

/// The findings of one check, the most serious first. Empty if the member cannot answer yet.
fn findings(server: &Server, check: &str) -> Vec<Value> {
    let diagnosis = server.admin_as(None, "doctor", &json!({})).unwrap_or_default();
    let findings = diagnosis["findings"].as_array().into_iter().flatten();
    findings.filter(|it| it["check"] == check).cloned().collect()
}

/// The message of a finding with this severity and text.
fn found(server: &Server, check: &str, severity: &str, part: &str) -> Option<String> {
    findings(server, check).iter().find_map(|finding| {
        let message = finding["message"].as_str()?;
        (finding["severity"] == severity && message.contains(part)).then(|| message.to_owned())
    })
}

async fn until_found(server: &Server, check: &str, severity: &str, part: &str) -> String {
    let what = format!("the {check} check to be {severity} with {part:?}");
    wait_for(&what, async || found(server, check, severity, part)).await
}

async fn put(server: &Server, key: &str, value: Vec<u8>) {
    let request = PutRequest {
        key: key.to_owned().into(),
        value: value.into(),
        ..PutRequest::default()
    };
    wait_for("a put", async || {
        server.kv().await.put(request.clone()).await.ok()
    })
    .await;
}

async fn stop(server: &mut Server) {
    server.terminate();
    server.wait_for_end().await;
}

#[tokio::test]
async fn repeated_failovers_and_crashes_are_problems_but_planned_changes_are_not() {
    // A busy machine must not add elections of its own. A killed leader is replaced at once all the same.
    let mut cluster = Cluster::start("doctor-flapping", 3, &["--election-timeout=3000"]).await;
    for _ in 0..4 {
        let next = &cluster.servers[(cluster.leader().await + 1) % 3];
        let to = next.admin("member", &json!({}))["id"].clone();
        let transfer = async || next.admin_as(None, "leader/transfer", &json!({ "to": to })).ok();
        wait_for("a transfer", transfer).await;
    }
    for _ in 0..4 {
        let leader = cluster.leader().await;
        stop(&mut cluster.servers[leader]).await;
        cluster.servers[leader].start_and_serve().await;
        put(&cluster.servers[leader], "k", Vec::new()).await;
    }
    for check in [
        "elections",
        "restarts",
        "integrity",
        "requests",
        "memory",
        "clients",
        "files",
    ] {
        until_found(&cluster.servers[0], check, "ok", "").await;
    }

    for _ in 0..4 {
        let leader = cluster.leader().await;
        cluster.servers[leader].kill();
        // The successor is killed next, and saves its election in the background.
        let successor = &cluster.servers[cluster.leader().await];
        let term = wait_for("a status", async || successor.status().await)
            .await
            .raft_term;
        wait_for("the failover to be saved", async || {
            let events = fs::read_to_string(successor.data_dir.join("events")).ok()?;
            events.contains(&format!("\"failover/{term}\"")).then_some(())
        })
        .await;
        cluster.servers[leader].start_and_serve().await;
        put(&cluster.servers[leader], "k", Vec::new()).await;
    }
    let part = "unplanned leader changes in the last 15 minutes";
    until_found(&cluster.servers[0], "elections", "warning", part).await;

    // A start is saved in the background, so a quick kill may lose it.
    wait_for("repeated crashes to be reported", async || {
        cluster.servers[2].kill();
        cluster.servers[2].start_and_serve().await;
        found(
            &cluster.servers[0],
            "restarts",
            "warning",
            "n3 has restarted after a failure",
        )
    })
    .await;
}

#[tokio::test]
async fn a_member_that_exited_at_a_corrupt_block_reports_it_until_its_store_is_rewritten() {
    // The values exceed the cache, so some are read from the file.
    let mut server = single("doctor-damage", &["--memory-limit=192MiB"]).await;
    for key in 0..24 {
        put(&server, &format!("k{key}"), vec![b'v'; 1_000_000]).await;
    }
    stop(&mut server).await;
    server.start_and_serve().await;
    until_found(&server, "integrity", "ok", "").await;

    let store = server.data_dir.join("store");
    let bytes = fs::read(&store).unwrap();
    let file = fs::File::options().write(true).open(&store).unwrap();
    let set_values_to = |byte: u8| {
        let offsets = (0..bytes.len()).step_by(500_000);
        for at in offsets.filter(|at| bytes[*at..].starts_with(&[b'v'; 64])) {
            file.write_all_at(&[byte], at as u64).unwrap();
        }
    };
    server.explain("corrupt-store");
    server.explain("unrepairable-store");
    set_values_to(b'w');
    wait_for("the member to exit at a corrupt block", async || {
        quorate(&["get", "--prefix", "k", "--endpoints", &server.url()], None);
        server.ended()
    })
    .await;
    says(&server.log_text(), &["is corrupt at bytes"]);
    // In a debug build, redb reads every page when it opens the file, so the member would not start.
    set_values_to(b'v');

    server.start_and_serve().await;
    until_found(
        &server,
        "integrity",
        "critical",
        "The store of n1 has a corrupt block",
    )
    .await;
    until_found(&server, "history", "unknown", "busy or damaged").await;
    let metrics = http_get(server.client_port, "/metrics").expect("metrics");
    says(&metrics, &["quorate_store_damaged 1"]);
    quorate_ok(&["defrag", "--endpoints", &server.url()]);
    until_found(&server, "integrity", "ok", "").await;
}

#[tokio::test]
async fn a_suspect_member_and_a_wiped_one_are_reported() {
    let mut cluster = Cluster::start("doctor-wiped", 3, &[]).await;
    put(&cluster.servers[2], "k", Vec::new()).await;
    until_found(&cluster.servers[0], "integrity", "ok", "").await;
    let id = cluster.servers[2].admin("member", &json!({}))["id"].clone();
    let id = u64::from_str_radix(id.as_str().unwrap(), 16).unwrap();
    let alarm = json!({ "action": "ACTIVATE", "alarm": "CORRUPT", "memberID": id.to_string() }).to_string();
    let n1 = format!("127.0.0.1:{}", cluster.servers[0].client_port);
    let raise = async || (http(&n1, "POST /v3/maintenance/alarm", &[], &alarm).0 == 200).then_some(());
    wait_for("an alarm", raise).await;
    until_found(
        &cluster.servers[0],
        "integrity",
        "critical",
        "A CORRUPT alarm has named n3",
    )
    .await;

    let n3 = &mut cluster.servers[2];
    n3.kill();
    n3.wipe();
    n3.start();
    assert_eq!(n3.wait_for_end().await.code(), Some(5));
    until_found(&cluster.servers[0], "peers", "critical", "has rejected a member").await;
    until_found(&cluster.servers[0], "integrity", "unknown", "Not checked: n3.").await;

    let n3 = &mut cluster.servers[2];
    n3.add_flag("--auto-rejoin");
    n3.start_and_serve().await;
    until_found(&cluster.servers[0], "peers", "ok", "").await;
    for server in &cluster.servers {
        assert!(
            !server.log_text().contains("member ID mismatch"),
            "{}",
            server.log_text()
        );
    }
}

#[tokio::test]
async fn a_few_large_revisions_are_reported_until_they_are_compacted() {
    let server = single("doctor-history", &["--quota-backend-bytes=12000000"]).await;
    let compact = async |revision: &str| {
        quorate_until_ok(&["compaction", revision, "--endpoints", &server.url()]).await
    };
    put(&server, "k", Vec::new()).await;
    compact("2").await;
    until_found(&server, "history", "ok", "").await;
    for _ in 0..5 {
        put(&server, "k", vec![b'v'; 1_000_000]).await;
    }
    let message = until_found(&server, "history", "warning", "History takes 3.8 MiB").await;
    says(&message, &["the current keys 976.6 KiB", "33% of the quota"]);
    compact("7").await;
    until_found(&server, "history", "ok", "").await;
}

#[tokio::test]
async fn the_failures_of_clients_are_reported() {
    let dir = fresh_dir("doctor-clients");
    let (mut server, secure) = Certs::create(dir.path()).server(dir.path());
    server.add_flag("--memory-limit=192MiB");
    server.start_and_serve().await;
    until_found(&server, "clients", "ok", "").await;

    // This client does not know the CA.
    quorate(&["get", "k", "--endpoints", &secure], None);
    until_found(&server, "clients", "info", "failed the TLS handshake").await;
    let secure = secure.strip_prefix("https://").unwrap();
    (0..10).for_each(|_| assert_eq!(http(secure, "GET /version", &[], "").0, 400));
    until_found(&server, "clients", "warning", "used the wrong scheme").await;
    let plain = format!("127.0.0.1:{}", server.client_port);
    http(
        &plain,
        "POST /v3/kv/range",
        &["Origin: http://other.example"],
        "{}",
    );
    until_found(&server, "clients", "info", "refused 1 request from web pages").await;
    let mut peer = TcpStream::connect(("127.0.0.1", server.peer_port)).unwrap();
    peer.write_all(b"GET /health HTTP/1.1\r\nhost: a\r\n\r\n")
        .unwrap();
    drop(peer);
    until_found(&server, "peers", "info", "on its peer port").await;

    for key in 0..12 {
        put(&server, &format!("k{key}"), vec![b'v'; 1_000_000]).await;
    }
    until_found(&server, "memory", "ok", "").await;
    let sorted = RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        sort_target: SortTarget::Value as i32,
        sort_order: SortOrder::Ascend as i32,
        ..RangeRequest::default()
    };
    let mut kv = server.kv().await;
    for _ in 0..10 {
        kv.range(sorted.clone()).await.expect_err("it cannot fit");
        kv.range(RangeRequest::default())
            .await
            .expect_err("it has no key");
    }
    until_found(&server, "memory", "warning", "for lack of memory").await;
    until_found(&server, "requests", "warning", "10 ResourceExhausted").await;
    until_found(&server, "requests", "info", "10 InvalidArgument").await;
}

#[tokio::test]
async fn writes_that_wait_for_a_paused_majority_are_slow() {
    let cluster = Cluster::start("doctor-slow", 2, &["--election-timeout=4000"]).await;
    let at = cluster.leader().await;
    let (leader, follower) = (&cluster.servers[at], &cluster.servers[1 - at]);
    let follower = Pid::from_raw(follower.pid() as i32).expect("a process id");
    put(leader, "k", Vec::new()).await;
    wait_for("slow writes to be reported", async || {
        let kv = leader.kv().await;
        let write = |_| {
            let (mut kv, key) = (kv.clone(), "k".into());
            async move {
                kv.put(PutRequest {
                    key,
                    ..PutRequest::default()
                })
                .await
            }
        };
        kill_process(follower, Signal::STOP).expect("a signal");
        let resume = async {
            // This is the fault's duration, and not a wait for something.
            tokio::time::sleep(std::time::Duration::from_millis(1500)).await;
            kill_process(follower, Signal::CONT).expect("a signal");
        };
        tokio::join!(futures_util::future::join_all((0..10).map(write)), resume);
        found(leader, "requests", "warning", "writes took more than a second")
    })
    .await;
}

#[tokio::test]
async fn connections_near_the_open_file_limit_are_reported() {
    let dir = fresh_dir("doctor-files");
    let mut server = Server::single(dir.path(), &[]);
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -n 256 && exec \"$0\" serve \"$@\"", QUORATE]);
    command.args(server.flags());
    server.start_by(without_settings(command));
    server.wait_until_led().await;
    quorate_ok(&["put", "k", "v", "--endpoints", &server.url()]);
    until_found(&server, "files", "ok", "").await;
    let connect = |_| TcpStream::connect(("127.0.0.1", server.client_port)).unwrap();
    let idle: Vec<_> = (0..110).map(connect).collect();
    until_found(&server, "files", "warning", "its open file limit allows 128").await;
    drop(idle);
    until_found(&server, "files", "ok", "").await;
}
