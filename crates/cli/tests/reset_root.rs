//! `quorate auth reset-root`.

use std::fs;
use std::process::Output;

use crate::common::{Cluster, Server, ends, quorate, quorate_ok, quorate_until_ok, says, single, wait_for};

fn reset(server: &Server, password: &str) -> Output {
    let dir = server.data_dir.to_str().unwrap();
    quorate(
        &["auth", "reset-root", "--data-dir", dir],
        Some(password.as_bytes()),
    )
}

#[tokio::test]
async fn a_reset_on_a_follower_replaces_the_password_and_is_recorded_on_all_members() {
    let mut cluster = Cluster::start("reset-root", 3, &["--bcrypt-cost=4"]).await;
    let endpoints = cluster.endpoints();
    let follower = (cluster.leader().await + 1) % 3;
    ends(
        &reset(&cluster.servers[follower], "new"),
        1,
        &["nothing was changed", "user name not found"],
    );
    quorate_ok(&[
        "auth",
        "enable",
        "--create-root",
        "--user=root:lost",
        "--endpoints",
        &endpoints,
    ]);
    ends(
        &reset(&cluster.servers[follower], &"x".repeat(73)),
        2,
        &["72 bytes"],
    );
    ends(&reset(&cluster.servers[follower], "new"), 0, &[]);

    cluster.servers[follower].kill();
    let events = quorate_until_ok(&["events", "--user=root:new", "--endpoints", &endpoints]).await;
    assert_eq!(
        events.matches("the root password was reset").count(),
        1,
        "{events}"
    );
    let old = quorate(&["get", "a", "--user=root:lost", "--endpoints", &endpoints], None);
    says(&String::from_utf8_lossy(&old.stderr), &["authentication failed"]);
}

#[tokio::test]
async fn a_request_that_nobody_waits_for_resets_nothing() {
    let server = single("reset-root-stale", &["--bcrypt-cost=4"]).await;
    let url = server.url();
    quorate_ok(&[
        "auth",
        "enable",
        "--create-root",
        "--user=root:kept",
        "--endpoints",
        &url,
    ]);
    let (staged, request) = (
        server.data_dir.join("staged"),
        server.data_dir.join("reset-root-password"),
    );
    fs::write(&staged, format!("$2b$04${}", ".".repeat(53))).unwrap();
    fs::rename(staged, &request).unwrap();
    wait_for("the request to be discarded", async || {
        server.log_text().contains("discarded a request").then_some(())
    })
    .await;
    assert!(!request.exists());
    quorate_ok(&[
        "get",
        "a",
        "--count-only",
        "--user=root:kept",
        "--endpoints",
        &url,
    ]);
}

#[tokio::test]
async fn a_root_without_a_password_is_not_reported_as_reset() {
    let server = single("reset-root-certificate", &[]).await;
    quorate_ok(&[
        "user",
        "add",
        "root",
        "--no-password",
        "--endpoints",
        &server.url(),
    ]);
    ends(
        &reset(&server, "new"),
        1,
        &["nothing was changed", "client certificate"],
    );
}
