//! The audit log's output: a file that is rotated, a disk that runs full, and a reader that stops.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use serde_json::Value;

use crate::common::small_disk::SmallDisk;
use crate::common::{
    Process, Server, fresh_dir, http_get, quorate, quorate_ok, refuses, says, serve_command, single,
    wait_for, words,
};

async fn start(dir: &Path, log: &Path) -> Server {
    let mut server = Server::single(dir, &[&format!("--audit-log={}", log.display())]);
    server.start_and_serve().await;
    server
}

fn put(server: &Server, key: &str) {
    quorate_ok(&["put", key, "v", "--endpoints", &server.url()]);
}

async fn put_long_key(server: &Server, length: usize) {
    let put = PutRequest {
        key: "k".repeat(length).into(),
        ..PutRequest::default()
    };
    server.kv().await.put(put).await.expect("written");
}

fn lines(log: &Path) -> Vec<Value> {
    let text = fs::read_to_string(log).unwrap_or_default();
    // The last one may be incomplete at this moment.
    let whole = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    whole
        .map(|line| serde_json::from_str(line).expect(line))
        .collect()
}

async fn has_keys(log: &Path, expected: &[&str]) {
    let name = |line: &Value| line.get("event").unwrap_or(&line["keys"][0]["key"]).clone();
    let keys = || Vec::from_iter(lines(log).iter().map(name));
    wait_for("the lines", async || {
        (keys().len() >= expected.len()).then_some(())
    })
    .await;
    assert_eq!(keys(), expected);
}

fn dropped(server: &Server) -> u64 {
    let metrics = http_get(server.client_port, "/metrics").expect("metrics");
    let count = metrics
        .lines()
        .find_map(|line| line.strip_prefix("quorate_audit_dropped_lines_total "));
    count.expect("the series").parse().expect("a number")
}

/// Writes until lines are dropped, and returns the number of writes. All of them must succeed.
async fn overflow(server: &Server) -> u64 {
    server.explain("blocked-audit-log");
    let put = |n: usize| RequestOp {
        request: Some(Request::RequestPut(PutRequest {
            key: format!("{n:0>1000}").into(),
            ..PutRequest::default()
        })),
    };
    let txn = TxnRequest {
        success: (0..50).map(put).collect(),
        ..TxnRequest::default()
    };
    let (mut kv, mut writes) = (server.kv().await, 0);
    while dropped(server) == 0 {
        assert!(writes < 1000, "the queue has no bound");
        for _ in 0..20 {
            kv.txn(txn.clone())
                .await
                .expect("writes do not depend on the audit log");
            writes += 1;
        }
    }
    writes
}

/// How many requests a line stands for.
fn weight(line: &Value) -> u64 {
    line["dropped_lines"]
        .as_u64()
        .unwrap_or(line.get("event").is_none().into())
}

fn doctor(server: &Server) -> String {
    let output = quorate(&["doctor", "--endpoints", &server.url()], None);
    let text = String::from_utf8_lossy(&output.stdout);
    Vec::from_iter(text.split_whitespace()).join(" ")
}

#[tokio::test]
async fn the_file_follows_each_kind_of_rotation_and_is_complete_after_a_shutdown() {
    let dir = fresh_dir("audit-rotation");
    let (log, old) = (dir.path().join("audit.log"), |n| {
        dir.path().join(format!("audit.log.{n}"))
    });
    let mut server = start(dir.path(), &log).await;
    put(&server, "a");
    has_keys(&log, &["start", "a"]).await;
    says(&doctor(&server), &["Every member writes an audit log"]);

    fs::rename(&log, old(1)).expect("renamed");
    put(&server, "b");
    has_keys(&log, &["b"]).await;
    assert_eq!(
        log.metadata().expect("a file").permissions().mode() & 0o777,
        0o600
    );
    // logrotate's `create`, then its `copytruncate`.
    fs::rename(&log, old(2)).expect("renamed");
    File::create(&log).expect("created");
    put(&server, "c");
    has_keys(&log, &["c"]).await;
    File::create(&log).expect("truncated");
    put(&server, "d");
    server.terminate();
    assert!(server.wait_for_end().await.success());
    has_keys(&old(1), &["start", "a"]).await;
    has_keys(&old(2), &["b"]).await;
    has_keys(&log, &["d", "stop"]).await;

    // Half a line from before a crash does not spoil the next.
    fs::write(&log, "{\"time").expect("written");
    server.start_and_serve().await;
    let second = async || {
        Some(
            fs::read_to_string(&log)
                .ok()?
                .strip_suffix('\n')?
                .lines()
                .nth(1)?
                .to_owned(),
        )
    };
    assert!(serde_json::from_str::<Value>(&wait_for("a second line", second).await).is_ok());
}

#[tokio::test]
async fn a_full_disk_drops_lines_and_counts_them() {
    let dir = fresh_dir("audit-full");
    let Some(disk) = SmallDisk::mount(&dir.path().join("disk"), "128k") else {
        return;
    };
    let log = disk.0.join("audit.log");
    let server = start(dir.path(), &log).await;
    let mut writes = overflow(&server).await;
    // Smaller lines take the space that is left, and then all that puts may have.
    for length in [1000; 100].into_iter().chain([1; 20]) {
        put_long_key(&server, length).await;
        writes += 1;
    }
    writes += 1;
    quorate_ok(&["role", "add", "late", "--endpoints", &server.url()]);
    says(
        &doctor(&server),
        &["cannot write its audit log: No space left", "has dropped"],
    );

    // The rest must go to the new file in whole lines.
    let old = disk.0.join("audit.log.1");
    fs::rename(&log, &old).expect("renamed");
    wait_for("a new file", async || log.exists().then_some(())).await;
    disk.resize("32m");
    let all = || [lines(&old), lines(&log)].concat();
    let is_complete = async || (all().iter().map(weight).sum::<u64>() == writes).then_some(());
    wait_for("a line or a count for every write", is_complete).await;
    assert_eq!(weight(all().last().expect("a line")), dropped(&server));
    assert!(
        all().iter().any(|line| line["role"] == "late"),
        "administration has its own share"
    );
    assert!(fs::read(&old).expect("a file").ends_with(b"\n"));
    assert!(!doctor(&server).contains("cannot write"));
}

#[tokio::test]
async fn a_reader_that_stops_delays_neither_writes_nor_the_shutdown() {
    let dir = fresh_dir("audit-blocked");
    let fifo = dir.path().join("audit");
    assert!(
        std::process::Command::new("mkfifo")
            .arg(&fifo)
            .status()
            .expect("mkfifo")
            .success()
    );
    let mut server = start(dir.path(), &fifo).await;
    let writes = overflow(&server).await;
    let (mut reader, mut seen) = (BufReader::new(File::open(&fifo).expect("a FIFO")).lines(), 0);
    while seen < writes {
        seen += weight(&serde_json::from_str(&reader.next().expect("a line").expect("text")).expect("JSON"));
    }
    assert_eq!(seen, writes);

    for _ in 0..100 {
        put_long_key(&server, 1000).await;
    }
    server.terminate();
    assert!(server.wait_for_end().await.success());
    says(
        &server.log_text(),
        &["the last lines of the audit log could not be written"],
    );
}

#[tokio::test]
async fn standard_output_has_the_lines_and_the_servers_log_names_who_saved_a_snapshot() {
    let server = single(
        "audit-stdout",
        &["--audit-log=stdout", "--audit-log-reads", "--bcrypt-cost=4"],
    )
    .await;
    let file = server.data_dir.with_extension("db");
    let save = format!("snapshot save {}", file.display());
    for command in [
        "user add root:pw",
        "user grant-role root root",
        "role add app",
        "auth enable",
    ] {
        quorate_ok(&[words(command), vec!["--endpoints", &server.url()]].concat());
    }
    for command in [
        "role grant-permission app read payroll/ --prefix",
        &save,
        "get k --prefix",
    ] {
        quorate_ok(
            &[
                words(command),
                vec!["--user=root:pw", "--endpoints", &server.url()],
            ]
            .concat(),
        );
    }
    wait_for("the read", async || {
        server.log_text().contains(r#""operation":"Range""#).then_some(())
    })
    .await;
    let parts = [
        r#""user":"root","address":"127.0.0.1","protocol":"etcd","operation":"Snapshot","result":"ok""#,
        "sending a snapshot to a client\tby=root\tfrom=127.0.0.1",
        "key=payroll/\tpermission=read\trange_end=payroll0\trole=app",
    ];
    says(&server.log_text(), &parts);
}

#[tokio::test]
async fn a_server_does_not_start_without_the_audit_log_that_it_was_given() {
    let dir = fresh_dir("audit-flags");
    let missing = format!("--audit-log={}/none/audit.log", dir.path().display());
    for (flags, code, part) in [
        (&[&missing[..]][..], 1, "No such file"),
        (&["--audit-log-reads"], 2, "needs --audit-log"),
        (&["--audit-log=stderr"], 2, "cannot share"),
    ] {
        let server = Server::single(dir.path(), flags);
        refuses(server.flags(), code, &[part]).await;
        assert!(!server.data_dir.exists());
    }
}

#[test]
fn the_two_logs_cannot_share_a_pipe() {
    let dir = fresh_dir("audit-pipe");
    let (reader, writer) = std::io::pipe().expect("a pipe");
    let mut command = serve_command(Server::single(dir.path(), &["--audit-log=stdout"]).flags());
    command.stdout(writer.try_clone().expect("a pipe")).stderr(writer);
    let _process = Process(command.spawn().expect("it starts"));
    let first = BufReader::new(reader).lines().next().expect("a line");
    says(&first.expect("text"), &["cannot share"]);
}
