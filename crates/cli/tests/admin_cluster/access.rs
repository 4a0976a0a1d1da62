//! Reaching the diagnostics: with a password but without a quorum, and under a name that no member advertises.

use serde_json::json;

use super::{run, until_says};
use crate::common::admin::http;
use crate::common::{Cluster, Server, ends, quorate_until_ok, says, single, wait_for, words};

async fn enable_auth(endpoints: &str) {
    for command in ["user add root:secret", "user add reader:pw", "auth enable"] {
        quorate_until_ok(&words(&format!("{command} --endpoints {endpoints}"))).await;
    }
}

async fn until_session(server: &Server, field: &str, value: bool) {
    let holds = async || (server.admin_as(None, "session", &json!({})).ok()?[field] == value).then_some(());
    wait_for(field, holds).await;
}

#[tokio::test]
async fn a_password_shows_the_survivors_without_a_quorum() {
    // Each of the two survivors issues a token that the other refuses.
    let mut cluster = Cluster::start("status-no-quorum", 4, &["--bcrypt-cost=4"]).await;
    enable_auth(&cluster.endpoints()).await;
    for server in &cluster.servers {
        until_session(server, "auth_enabled", true).await;
    }
    cluster.servers[2..].iter_mut().for_each(Server::kill);
    let (n1, n2) = (&cluster.servers[0], &cluster.servers[1]);
    until_session(n1, "has_leader", false).await;
    until_session(n2, "has_leader", false).await;

    for user in ["root:secret", "reader:pw"] {
        let both = format!("status --user {user} --endpoints {}", n2.url());
        ends(
            &until_says(n1, &both, &[" n1 ", " n2 ", "no leader"]).await,
            0,
            &[],
        );
        let all = format!("status --cluster --command-timeout=2s --user {user}");
        let output = until_says(n1, &all, &[" n1 ", " n2 "]).await;
        ends(&output, 3, &["no quorum confirmed the member list"]);
    }
    let url = n1.url();
    for (command, part) in [
        ("endpoint status -w table", "etcdserver: no leader"),
        ("endpoint hashkv", "HASH"),
        ("member list --serializable", " n4 "),
        ("events", "n1"),
        ("events -o json", "n3"),
    ] {
        let line = format!("{command} --user root:secret --endpoints {url}");
        says(&quorate_until_ok(&words(&line)).await, &[part]);
    }
    ends(
        &run(n1, "status --user root:wrong"),
        1,
        &["authentication failed"],
    );
    ends(&run(n1, "status"), 1, &["user name is empty"]);

    // The password may be out of date, so its token must not change anything.
    let token = format!("Authorization: {}", n1.admin_login("root", "secret"));
    for path in ["maintenance/defragment", "cluster/member/remove", "kv/put"] {
        let (address, line) = (url.strip_prefix("http://").unwrap(), format!("POST /v3/{path}"));
        let response = http(address, &line, &[&token], r#"{"key":"aw=="}"#);
        says(&response.2, &["invalid auth token"]);
    }
}

#[tokio::test]
async fn the_console_works_under_an_unknown_name_only_over_https() {
    let server = single(
        "console-name",
        &["--bcrypt-cost=4", "--host-whitelist=listed.example"],
    )
    .await;
    let address = format!("127.0.0.1:{}", server.client_port);
    let send = |line: &str, headers: &[&str]| {
        let (status, _, body) = http(&address, line, headers, "{}");
        (status, body)
    };
    let users = |headers: &[&str]| send("POST /admin/v1/users", headers);
    let named = ["Host: lb.example:81", "Origin: http://lb.example:81"];
    let https = "Origin: https://lb.example";
    let same_origin = "Sec-Fetch-Site: same-origin";

    assert_eq!(send("GET /ui/main.js", &named).0, 200);
    let (status, why) = users(&named);
    assert_eq!(status, 403);
    says(&why, &["--host-whitelist=lb.example`", "HTTPS"]);
    assert_eq!(
        users(&["Host: listed.example", "Origin: http://listed.example"]).0,
        200
    );
    // A proxy has terminated TLS, and may have replaced the host.
    assert_eq!(users(&[https, same_origin]).0, 200);
    assert_eq!(send("POST /v3/lease/leases", &[https, same_origin]).0, 403);
    for refused in [
        &[named[0], named[1], same_origin][..],
        &[https, "Sec-Fetch-Site: same-site"],
        // A form that an HTTPS page posts to plain HTTP.
        &["Host: lb.example", https],
    ] {
        assert_eq!(users(refused).0, 403, "{refused:?}");
    }

    enable_auth(&server.url()).await;
    assert_eq!(
        send("POST /admin/v1/login", &named).0,
        403,
        "a rebound page must not guess passwords"
    );
}
