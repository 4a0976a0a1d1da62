//! Root's password from a member's host: `quorate auth reset-root` and `QUORATE_ROOT_PASSWORD`.

use std::fs;
use std::process::Output;

use crate::common::{
    Cluster, Server, ends, fresh_dir, quorate, quorate_ok, quorate_until_ok, says, serve_command, single,
    wait_for,
};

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

fn start_with_password(server: &mut Server, password: &str) {
    let mut command = serve_command(server.flags());
    command.env("QUORATE_ROOT_PASSWORD", password);
    server.start_by(command);
}

/// Polls without a user until the member says that it needs one. No earlier response may come from the store.
async fn never_serves_anonymously(server: &Server) {
    wait_for("the member to require a user", async || {
        let read = quorate(&["get", "--prefix", "", "--endpoints", &server.url()], None);
        assert!(!read.status.success(), "a client without a user was served");
        let error = String::from_utf8_lossy(&read.stderr);
        error.contains("user name is empty").then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_root_password_in_the_environment_closes_a_new_cluster_and_is_not_applied_again() {
    let mut cluster = Cluster::new("root-variable", 3, &["--bcrypt-cost=4"]);
    for server in &mut cluster.servers {
        start_with_password(server, "first");
    }
    for server in &cluster.servers {
        never_serves_anonymously(server).await;
    }
    let url = cluster.servers[0].url();
    quorate_until_ok(&["role", "get", "root", "--user=root:first", "--endpoints", &url]).await;
    ends(&reset(&cluster.servers[0], "second"), 0, &[]);
    cluster.servers[0].kill();
    start_with_password(&mut cluster.servers[0], "first");
    quorate_until_ok(&["put", "a", "b", "--user=root:second", "--endpoints", &url]).await;
}

#[tokio::test]
async fn a_root_password_in_the_environment_closes_existing_data_even_without_a_leader() {
    let mut cluster = Cluster::start("root-variable-data", 2, &["--bcrypt-cost=4"]).await;
    let url = cluster.servers[0].url();
    quorate_until_ok(&["put", "a", "secret", "--endpoints", &url]).await;
    quorate_ok(&["user", "add", "root:unknown", "--endpoints", &url]);
    cluster.servers.iter_mut().for_each(Server::kill);

    let stale = ["get", "a", "--consistency=s", "--endpoints", &url];
    start_with_password(&mut cluster.servers[0], "given");
    wait_for("the member to give up on a leader", async || {
        assert!(
            !quorate(&stale, None).status.success(),
            "it serves its stale state"
        );
        let log = cluster.servers[0].log_text();
        log.contains("until a leader has enabled authentication")
            .then_some(())
    })
    .await;
    assert!(
        !quorate(&stale, None).status.success(),
        "it serves its stale state"
    );
    cluster.servers[1].start();
    never_serves_anonymously(&cluster.servers[0]).await;
    let value = quorate_until_ok(&["get", "a", "--user=root:given", "--endpoints", &url]).await;
    says(&value, &["secret"]);
}

#[tokio::test]
async fn an_unusable_root_password_in_the_environment_is_refused() {
    let dir = fresh_dir("root-variable-length");
    for password in [String::new(), "x".repeat(73)] {
        let mut server = Server::single(dir.path(), &[]);
        server.explain("refused-start");
        start_with_password(&mut server, &password);
        assert_eq!(server.wait_for_end().await.code(), Some(2));
        says(
            &server.log_text(),
            &["QUORATE_ROOT_PASSWORD must have 1 to 72 bytes"],
        );
    }
}
