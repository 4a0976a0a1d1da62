//! `quorate bench` against a real server. The figures match what the server has done, failures are counted
//! and reported, and the exit codes say whether anything was measured. These tests do not measure speed.

use crate::common;

use std::io::Read;
use std::net::TcpListener;
use std::process::{Command, Stdio};

use common::certs::Certs;
use common::{Process, Server, ends, fresh_dir, quorate, quorate_ok, says, single, wait_for, words};
use quorate_proto::etcdserverpb::LeaseLeasesRequest;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use rustix::process::Signal;
use serde_json::Value;

async fn revision(server: &Server) -> i64 {
    let status = wait_for("a status", async || server.status().await).await;
    status.header.expect("a header").revision
}

/// The report of a run that must succeed.
fn bench(args: &[&str], endpoints: &str) -> Value {
    // The machine may be slow, and no operation should time out because of that.
    let options = ["-o", "json", "--timeout", "100s", "--endpoints", endpoints];
    let text = quorate_ok(&[&["bench"], args, &options].concat());
    assert_eq!(text.lines().count(), 1, "one object on one line: {text}");
    serde_json::from_str(&text).expect("JSON")
}

fn number(report: &Value, name: &str) -> f64 {
    report[name]
        .as_f64()
        .unwrap_or_else(|| panic!("{name} is a number in {report}"))
}

#[tokio::test]
async fn puts_and_reads_add_up_with_what_the_server_has_done() {
    let server = single("bench", &[]).await;
    let url = server.url();
    let before = revision(&server).await;
    let keys = ["--sequential", "--key-space", "300", "--key-size", "5"];

    let empty = bench(&[&["range", "--total", "50"], &keys[..]].concat(), &url);
    assert_eq!(empty["not_found"], 50);

    let put = bench(
        &[&["put", "--total", "300", "--value-size", "10"], &keys[..]].concat(),
        &url,
    );
    assert_eq!(revision(&server).await, before + 300);
    assert_eq!(
        quorate_ok(&["get", "--prefix", "", "--count-only", "--endpoints", &url]),
        "300\n"
    );
    let last = ["get", "/bench/00299", "--print-value-only", "--endpoints", &url];
    assert_eq!(quorate(&last, None).stdout.len(), 10);
    assert_eq!(put["operation"], "put");
    assert_eq!(put["endpoints"][0], url);
    assert_eq!(
        (&put["total"], &put["failed"], &put["rate"]),
        (&300.into(), &0.into(), &Value::Null)
    );
    let throughput = number(&put, "total") / number(&put, "seconds");
    assert!(
        (throughput / number(&put, "throughput") - 1.0).abs() < 0.01,
        "{put}"
    );
    let latency = &put["latency_ms"];
    let quantiles = ["p50", "p90", "p99", "p99.9", "max"].map(|name| number(latency, name));
    assert!(quantiles.is_sorted() && quantiles[0] > 0.0, "{latency}");
    assert!(number(latency, "mean") <= quantiles[4]);
    assert!(number(&put, "client_cpu_us_per_op") > 0.0);
    assert!(number(&put, "longest_gap_ms") <= number(&put, "seconds") * 1e3);
    assert!(number(&put, "longest_gap_at_s") <= number(&put, "seconds"));

    for more in [&[][..], &["--serializable"], &["--threads", "3"]] {
        let range = bench(&[&["range", "--total", "500"], &keys[..], more].concat(), &url);
        assert_eq!((&range["total"], &range["not_found"]), (&500.into(), &0.into()));
    }
    let txn = bench(
        &[&["txn", "--total", "100", "--warm-up", "20"], &keys[..]].concat(),
        &url,
    );
    assert_eq!(txn["total"], 100, "the warm-up does not count");
    assert_eq!(revision(&server).await, before + 300 + 120);
}

#[tokio::test]
async fn no_workload_writes_outside_of_its_prefix() {
    let server = single("bench_prefix", &[]).await;
    let url = server.url();
    let ask = |line| quorate_ok(&[&words(line)[..], &["--endpoints", &url]].concat());
    ask("put 00000002 order");
    for workload in ["put", "txn", "watch", "range", "lease", "connect"] {
        bench(&[workload, "--sequential", "--total=5", "--clients=1"], &url);
    }
    bench(
        &words("kubernetes --nodes 100 --pods-per-node 1 --duration 2s"),
        &url,
    );
    ask("del --prefix /bench/");
    assert_eq!(ask("get --from-key \x01 --print-value-only").trim(), "order");

    bench(&words("put --sequential --total=5 --prefix=/mine/"), &url);
    assert_eq!(ask("get --prefix /mine/0000000 --count-only"), "5\n");
}

#[tokio::test]
async fn operations_with_a_rate_are_not_begun_before_they_are_due() {
    let server = single("bench_rate", &[]).await;
    let report = bench(&["put", "--rate", "200", "--total", "50"], &server.url());
    assert_eq!((&report["total"], &report["rate"]), (&50.into(), &200.into()));
    assert!(
        number(&report, "seconds") >= 49.0 / 200.0,
        "the last one is due then: {report}"
    );
    let report = bench(&["put", "--rate", "10", "--duration", "3s"], &server.url());
    assert_eq!(
        number(&report, "total") + number(&report, "not_started"),
        30.0,
        "{report}"
    );
}

#[tokio::test]
async fn each_watcher_gets_each_put() {
    let server = single("bench_watch", &[]).await;
    let url = server.url();
    for threads in ["1", "2"] {
        let args = "watch --watchers 7 --writers 3 --connections 4 --total 60 --warm-up 10 --value-size 16";
        let report = bench(&[&words(args)[..], &["--threads", threads]].concat(), &url);
        assert_eq!((&report["total"], &report["clients"]), (&60.into(), &3.into()));
        assert_eq!(
            (&report["events"], &report["events_missing"]),
            (&420.into(), &0.into())
        );
        assert!(number(&report["latency_ms"], "p50") > 0.0);
        assert!(number(&report["put_latency_ms"], "p50") > 0.0);
        assert!(number(&report, "events_per_second") > 0.0);
    }
}

#[tokio::test]
async fn leases_are_granted_renewed_revoked_and_none_is_left() {
    let server = single("bench_lease", &[]).await;
    let report = bench(
        &["lease", "--total", "111", "--clients", "5", "--renewals", "4"],
        &server.url(),
    );
    assert_eq!(report["total"], 111);
    let parts = report["parts"].as_object().expect("an object");
    let total: f64 = parts.values().map(|part| number(part, "total")).sum();
    assert_eq!((parts.len(), total), (3, 111.0), "{report}");
    let channel = wait_for("a connection", async || server.try_channel().await).await;
    let left = LeaseClient::new(channel)
        .lease_leases(LeaseLeasesRequest {})
        .await;
    assert_eq!(left.expect("an answer").into_inner().leases, []);
}

#[tokio::test]
async fn the_load_goes_over_tls_with_certificates_for_both_sides() {
    let dir = fresh_dir("bench_tls");
    let certs = Certs::create(dir.path());
    let (mut server, secure) = certs.server(dir.path());
    server.start_and_serve().await;

    let options = certs.options("me");
    let options = options.each_ref().map(String::as_str);
    let tls = [&options[..], &["--dial-timeout", "100s"]].concat();
    for load in [
        &["put", "--total", "50"][..],
        &["connect", "--total", "20", "--clients", "10"],
    ] {
        let report = bench(&[load, &tls].concat(), &secure);
        assert_eq!(report["failed"], 0, "{report}");
        assert_eq!(report["operation"], load[0]);
    }
    let nobody = ["bench", "put", "--total", "2", options[0], "--endpoints", &secure];
    ends(&quorate(&nobody, None), 1, &["certificate"]);
}

#[tokio::test]
async fn a_dead_endpoint_is_reported_and_the_others_serve() {
    let server = single("bench_dead", &[]).await;
    let dead = format!("127.0.0.1:{}", common::free_port());
    let endpoints = format!("{dead},{}", server.url());
    let report = bench(&["put", "--total", "100"], &endpoints);
    assert_eq!((&report["total"], &report["failed"]), (&100.into(), &0.into()));
    let errors = report["connection_errors"].as_object().expect("an object");
    assert!(errors.keys().all(|message| message.contains(&dead)), "{report}");
    assert!(
        errors
            .values()
            .map(|count| count.as_u64().unwrap_or_default())
            .sum::<u64>()
            >= 5
    );

    let table = quorate_ok(&["bench", "put", "--total", "10", "--endpoints", &endpoints]);
    says(&table, &["COUNT", "Failed connection attempts"]);
}

#[tokio::test]
async fn clients_continue_after_a_failure_and_an_interrupted_run_reports_its_results() {
    let mut server = single("bench_failover", &[]).await;
    let before = revision(&server).await;
    let load = endless(&["put", "--duration", "1h", "--clients", "20"], &server.url());
    wait_for("writes", async || {
        (revision(&server).await > before + 50).then_some(())
    })
    .await;
    server.kill();
    server.start_and_serve().await;
    let restarted = revision(&server).await;
    wait_for("writes after the restart", async || {
        (revision(&server).await > restarted + 50).then_some(())
    })
    .await;
    let report = interrupt(load);
    assert_eq!(report["interrupted"], true);
    let failed = number(&report, "failed");
    let errors = report["errors"].as_object().expect("an object");
    let counted: f64 = errors.values().filter_map(Value::as_f64).sum();
    assert!(failed >= 1.0 && counted == failed, "{report}");
    let done = (revision(&server).await - before) as f64;
    let succeeded = number(&report, "total");
    // More than 50 writes were seen before and after, and each of the 20 clients may have lost an answer
    // twice.
    assert!(
        succeeded > 60.0 && succeeded <= done,
        "{succeeded} acknowledged of {done} done"
    );
    // The gap's position counts from the start of the run, but `seconds` from the first request.
    let gap = number(&report, "longest_gap_ms") / 1e3;
    assert!(gap > 0.0 && gap <= number(&report, "seconds"), "{report}");
    assert!(number(&report, "longest_gap_at_s") > 0.0, "{report}");
}

#[test]
fn when_nothing_succeeds_the_exit_code_says_so() {
    let run = |args: &[&str]| quorate(&[&["bench"], args].concat(), None);
    let dead = format!("127.0.0.1:{}", common::free_port());
    ends(&run(&["put", "--endpoints", &dead]), 3, &[&dead]);

    // This server accepts connections, and never sends anything.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = silent.local_addr().expect("an address").to_string();
    let silence = words("put --total 3 --clients 1 --timeout 50ms -o json --endpoints");
    let output = run(&[&silence[..], &[&address]].concat());
    ends(&output, 1, &["no answer in time"]);
    let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!((&report["total"], &report["failed"]), (&0.into(), &3.into()));
    assert_eq!(report["errors"]["no answer in time"], 3);
    assert_eq!(report["latency_ms"]["p50"], Value::Null);

    for wrong in [
        &["put", "--key-size", "3", "--key-space", "1001"][..],
        &["watch", "--value-size", "15"],
        &["put", "--rate", "0"],
        &["put", "--clients", "0"],
        &["put", "--cert", "a.crt"],
    ] {
        ends(&run(wrong), 2, &[]);
    }
}

/// Starts a run that ends only when it is interrupted.
fn endless(args: &[&str], endpoints: &str) -> Process {
    let child = Command::new(common::QUORATE)
        .arg("bench")
        .args(args)
        .args(["-o", "json", "--endpoints", endpoints])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn();
    Process(child.expect("the load starts"))
}

/// Sends the signal of Ctrl-C, and returns the report.
fn interrupt(mut load: Process) -> Value {
    load.signal(Signal::INT);
    let mut report = String::new();
    let stdout = load.0.stdout.as_mut().expect("piped");
    stdout.read_to_string(&mut report).expect("a report");
    let status = load.0.wait().expect("the load ends");
    assert!(status.success(), "{status}");
    serde_json::from_str(&report).expect("JSON")
}

#[tokio::test]
async fn the_load_of_a_kubernetes_cluster_is_answered_and_watched() {
    let server = single("bench-kubernetes", &[]).await;
    let url = server.url();
    let run = |more: &[&str]| {
        let nodes = words("kubernetes --nodes 1000 --pods-per-node 1 --duration 2s");
        bench(&[&nodes[..], more].concat(), &url)
    };
    let report = run(&[]);
    assert_eq!(report["failed"], 0, "{report}");
    assert_eq!(report["events_missing"], 0, "{report}");
    for part in ["lease", "pod", "event"] {
        assert!(
            number(&report["parts"][part], "total") > 0.0,
            "{part} in {report}"
        );
    }
    // A lease, a node and a pod each. The rest is removed.
    let count = words("get --prefix /bench/registry/ --count-only --endpoints");
    assert_eq!(quorate_ok(&[&count[..], &[&url]].concat()), "3000\n");
    let again = run(&["--filled", "--api-servers", "0"]);
    assert_eq!(again["failed"], 0, "{again}");
}

#[tokio::test]
async fn only_an_unoptimized_build_says_so() {
    let server = common::single("bench-profile", &[]).await;
    let output = common::quorate(
        &["bench", "put", "--total=10", "--endpoints", &server.url()],
        None,
    );
    for text in [common::ends(&output, 0, &[]), server.log_text()] {
        assert_eq!(text.contains("not optimized"), cfg!(debug_assertions), "{text}");
    }
}
