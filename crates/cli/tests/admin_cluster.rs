//! Member reports, the leadership transfer, the list of backups, `quorate doctor` and `quorate status`.

mod access;
mod findings;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Output;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::common::certs::Certs;
use crate::common::{
    Cluster, Server, ends, free_port, fresh_dir, quorate, quorate_ok, quorate_until_ok, says, serve_command,
    single, wait_for, words,
};

fn run(server: &Server, line: &str) -> Output {
    quorate(
        &[&words(line)[..], &["--endpoints", &server.url()]].concat(),
        None,
    )
}

fn stdout(output: &Output) -> String {
    let text = String::from_utf8(output.stdout.clone()).expect("UTF-8");
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    text
}

/// Repeats a command until its output has all these parts.
async fn until_says(server: &Server, line: &str, parts: &[&str]) -> Output {
    wait_for(&format!("{line} to say {parts:?}"), async || {
        let output = run(server, line);
        // Wrapping may break a part.
        let text = stdout(&output).split_whitespace().collect::<Vec<_>>().join(" ");
        parts.iter().all(|part| text.contains(part)).then_some(output)
    })
    .await
}

/// Repeats the `cluster` call until its response meets a condition.
async fn until_cluster(server: &Server, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    wait_for(what, async || {
        Some(server.admin("cluster", &json!({}))).filter(&condition)
    })
    .await
}

/// Waits until doctor finds no problem. A busy machine really has slow disks, slow requests and elections, so
/// those checks are ignored.
async fn until_healthy(server: &Server) {
    wait_for("a diagnosis without problems", async || {
        let diagnosis = server.admin("doctor", &json!({}));
        let mut findings = diagnosis["findings"].as_array()?.iter();
        let passes = |it: &Value| it["severity"] == "ok" || it["severity"] == "info";
        // Neither is the free space under the test's control.
        let is_about_host = |it: &Value| {
            ["disk", "network", "space", "elections", "requests"]
                .iter()
                .any(|name| it["check"] == *name)
        };
        findings.all(|it| passes(it) || is_about_host(it)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn reports_and_findings_follow_a_cluster_until_it_has_no_quorum() {
    let mut cluster = Cluster::new("doctor-cluster", 3, &["--quota-backend-bytes=500000000"]);
    cluster.servers.iter_mut().for_each(Server::start);
    for server in &mut cluster.servers {
        server.wait_until_led().await;
    }
    let n1 = &cluster.servers[0];
    quorate_until_ok(&["put", "k", "v", "--endpoints", &n1.url()]).await;
    until_healthy(n1).await;
    let all = until_cluster(n1, "complete reports", |all| {
        (0..3).all(|at| {
            let report = &all["members"][at]["report"];
            let trips = report["round_trips_ms"].as_object().map(|trips| trips.len());
            trips == Some(2) && report["store"]["keys"] == 1 && report["store"]["disk_free_bytes"].is_u64()
        }) && all["has_quorum"] == true
    })
    .await;
    let report = &all["members"][1]["report"];
    assert_eq!(
        (&report["name"], &report["election_timeout_ms"]),
        (&json!("n2"), &json!(500))
    );
    assert_eq!(report["settings"]["quota-backend-bytes"], "500000000");
    assert!(report["sync_p99_ms"].is_f64(), "{report}");
    until_says(
        n1,
        "status --cluster",
        &[" n1 ", " n2 ", " n3 ", "476.8 MiB", "Backup: not configured"],
    )
    .await;

    // One of these two transfers is forwarded, whoever leads at first.
    for at in [1, 2] {
        let to = &all["members"][at]["id"];
        wait_for("a transfer", async || {
            n1.admin_as(None, "leader/transfer", &json!({ "to": to })).ok()?;
            (cluster.leader().await == at).then_some(())
        })
        .await;
    }
    let error = n1
        .admin_as(None, "leader/transfer", &json!({ "to": "abc" }))
        .unwrap_err();
    assert_eq!(error["message"], "there is no member with the ID abc");

    let n2 = Pid::from_raw(cluster.servers[1].pid() as i32).expect("a process id");
    kill_process(n2, Signal::STOP).expect("a signal");
    let output = until_says(
        n1,
        "doctor",
        &["CRITICAL quorum No response from n2. One more failure"],
    )
    .await;
    ends(&output, 1, &[]);

    cluster.servers[1].kill();
    cluster.servers[1].add_flag("--max-txn-ops=64");
    cluster.servers[1].start_and_serve().await;
    let skew = "WARNING settings `--max-txn-ops` differs: 128 on n1, n3; 64 on n2.";
    ends(&until_says(&cluster.servers[0], "doctor", &[skew]).await, 1, &[]);

    cluster.servers[1].kill();
    cluster.servers[2].kill();
    let n1 = &cluster.servers[0];
    let lost = until_cluster(n1, "no leader", |all| {
        all["leader"].is_null() && all["members"][0]["report"].is_object()
    });
    assert_eq!(
        lost.await["summary"],
        "No quorum: n1 gets no response from n2, n3."
    );
    let error = n1.admin_as(None, "leader/transfer", &json!({ "to": all["members"][0]["id"] }));
    assert_eq!(error.unwrap_err()["message"], "etcdserver: no leader");
    let output = until_says(n1, "doctor --fail-on critical", &["No quorum", "quorate recover"]).await;
    ends(&output, 1, &[]);
    let output = until_says(
        n1,
        "status --cluster --command-timeout=2s",
        &[" n1 ", "no leader"],
    )
    .await;
    ends(&output, 3, &["no quorum confirmed the member list"]);
    let path = cluster.dir.path().join("bundle.json");
    let bundle = bundle(n1, &path, "", |it| it["metrics"][0]["samples"].is_array());
    assert_eq!(bundle.await["diagnosis"]["severity"], "critical");

    cluster.servers[0].kill();
    ends(&run(&cluster.servers[0], "doctor"), 3, &[]);
}

/// Writes bundles until one meets a condition.
async fn bundle(
    server: &Server,
    path: &std::path::Path,
    options: &str,
    condition: impl Fn(&Value) -> bool,
) -> Value {
    wait_for("a bundle", async || {
        let _ = fs::remove_file(path);
        run(server, &format!("doctor --bundle {}{options}", path.display()));
        serde_json::from_slice(&fs::read(path).ok()?)
            .ok()
            .filter(&condition)
    })
    .await
}

#[tokio::test]
async fn a_backup_is_listed_and_its_failure_is_reported() {
    let dir = fresh_dir("doctor-backup");
    let archive = dir.path().join("archive");
    fs::create_dir(&archive).unwrap();
    let server = single(
        "doctor-backup-member",
        &[&format!("--backup-to={}", archive.display())],
    )
    .await;
    quorate_ok(&["put", "k", "v", "--endpoints", &server.url()]);
    until_says(&server, "status", &["Backup: complete up to revision 2,"]).await;
    until_says(&server, "doctor", &["ok backup The latest restorable state is"]).await;
    let listed = server.admin("backups", &json!({}));
    assert_eq!(listed["location"], archive.to_str().unwrap());
    let timeline = &listed["timelines"][0];
    assert_eq!(
        (&timeline["ranges"][0]["to_revision"], &timeline["gaps"]),
        (&json!(2), &json!([]))
    );

    // A timeline whose last piece is missing.
    let fixture = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../server/tests/archives/format-1-intact/."
    );
    let copied = std::process::Command::new("cp")
        .args(["-R", fixture])
        .arg(&archive)
        .status();
    assert!(copied.unwrap().success());
    let pieces = fs::read_dir(archive.join("afbd1738f5c83899/changes")).unwrap();
    fs::remove_file(pieces.map(|piece| piece.unwrap().path()).max().unwrap()).unwrap();
    let listed = server.admin("backups", &json!({}));
    let mut timelines = listed["timelines"].as_array().unwrap().iter();
    let broken = timelines
        .find(|it| it["id"] == "afbd1738f5c83899")
        .expect("listed");
    let gap = json!({
        "from_time": broken["ranges"][0]["to_time"],
        "to_time": null,
        "description": "The changes after revision 7 are missing.",
    });
    assert_eq!(broken["gaps"], json!([gap]));

    fs::rename(&archive, dir.path().join("moved")).unwrap();
    quorate_ok(&["put", "k", "w", "--endpoints", &server.url()]);
    let output = until_says(&server, "status", &["up to revision 2,", "FAILING"]).await;
    ends(&output, 0, &[]);
    ends(
        &until_says(&server, "doctor", &["An attempt on n1 failed"]).await,
        1,
        &[],
    );
    let error = server.admin_as(None, "backups", &json!({})).unwrap_err();
    says(error["message"].as_str().unwrap(), &["no such directory"]);
}

#[tokio::test]
async fn only_root_sees_reports_and_a_bundle_has_no_secrets() {
    let dir = fresh_dir("doctor-secrets");
    let certs = Certs::create(dir.path());
    let (mut server, _) = certs.server(dir.path());
    server.add_flag("--backup-to=s3://bucket/path");
    // The store cannot be reached.
    server.add_flag("--refuse-empty-start=false");
    server.add_flag("--bcrypt-cost=4");
    let mut command = serve_command(server.flags());
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("AWS_")) {
        command.env_remove(name);
    }
    command.envs([
        (
            "AWS_ENDPOINT",
            format!("http://me:PLANTED-url@127.0.0.1:{}", free_port()),
        ),
        ("AWS_ACCESS_KEY_ID", "PLANTED-id".into()),
        ("AWS_SECRET_ACCESS_KEY", "PLANTED-secret".into()),
        ("AWS_SESSION_TOKEN", "PLANTED-token".into()),
    ]);
    server.start_by(command);
    server.wait_until_led().await;
    let url = server.url();
    let ok = |line: &str| quorate_ok(&[&words(line)[..], &["--endpoints", &url]].concat());
    // Enough keys for their deletion to be an event.
    let puts: String = (0..100)
        .map(|at| format!("put /PLANTED-key/{at} PLANTED-value\n"))
        .collect();
    let txn = [
        "txn",
        "--dial-timeout=60s",
        "--command-timeout=100s",
        "--endpoints",
        &url,
    ];
    ends(&quorate(&txn, Some(format!("\n{puts}\n\n").as_bytes())), 0, &[]);
    ok("del --prefix /PLANTED-key/");
    ok("put PLANTED-key PLANTED-value");
    ok("user add root:PLANTED-password");
    ok("user add reader:pw");
    ok("auth enable");

    let token = server.admin_login("reader", "pw");
    for name in ["member", "cluster", "doctor", "backups", "leader/transfer"] {
        let error = server.admin_as(Some(&token), name, &json!({})).unwrap_err();
        assert_eq!(error["message"], "etcdserver: permission denied", "{name}");
        assert!(server.admin_as(None, name, &json!({})).is_err(), "{name}");
    }
    let output = until_says(&server, "status --user reader:pw", &[" n1 ", "leader"]).await;
    ends(&output, 0, &[]);
    assert!(!stdout(&output).contains("QUOTA") && !stdout(&output).contains("Backup"));

    let (path, root) = (dir.path().join("bundle.json"), " --user root:PLANTED-password");
    let bundle = bundle(&server, &path, root, |it| {
        let has_error = it["cluster"]["members"][0]["report"]["backup"]["error"].is_string();
        has_error
            && it["metrics"][0]["samples"].is_array()
            && it["events"].to_string().contains("mass_delete")
    })
    .await;
    let text = fs::read_to_string(&path).unwrap();
    assert_eq!(text.lines().find(|line| line.contains("PLANTED")), None);
    says(
        &text,
        &[
            "s3://bucket/path",
            "etcd_server_has_leader",
            "The first member certificate expires in 36",
        ],
    );
    assert_eq!(
        bundle["cluster"]["members"][0]["report"]["certificates"][0]["purpose"],
        "client port"
    );
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    let again = format!(
        "doctor --bundle {}{root} --command-timeout=100s --dial-timeout=60s",
        path.display()
    );
    ends(&run(&server, &again), 2, &["already exists"]);
    assert_eq!(fs::read_to_string(&path).unwrap(), text);
}
