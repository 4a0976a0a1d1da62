//! The HTTP pages on the peer port.

use std::process::Command;

use serde_json::{Value, json};

use crate::common::admin::http;
use crate::common::certs::Certs;
use crate::common::{Server, fresh_dir, quorate_ok, says, single, skip, wait_for};

#[tokio::test]
async fn the_peer_port_lists_the_members_for_discovery_but_not_for_web_pages() {
    let server = single("peer-port", &[]).await;
    let id = server.status().await.unwrap().leader;
    let peer = format!("127.0.0.1:{}", server.peer_port);
    let (status, head, body) = http(&peer, "GET /members", &[], "");
    says(&head, &["x-etcd-cluster-id: ", "application/json"]);
    let own = json!({"id": id, "name": "n1", "peerURLs": [server.peer_url()], "clientURLs": [server.url()]});
    assert_eq!(
        (status, serde_json::from_str::<Value>(&body).unwrap()),
        (200, json!([own]))
    );
    says(&http(&peer, "GET /version", &[], "").2, &["etcdserver"]);

    let rebound = ["Host: evil.example", "User-Agent: Mozilla/5.0"];
    for headers in [&["Origin: http://evil.example"][..], &rebound] {
        assert_eq!(http(&peer, "GET /members", headers, "").0, 403);
    }
    assert!(!server.log_text().contains("rejected a connection"));
    for path in ["/v3/kv/range", "/metrics", "/debug/vars", "/ui/"] {
        let (status, _, body) = http(&peer, &format!("GET {path}"), &[], "");
        assert_eq!(status, 404);
        says(&body, &["--listen-client-urls"]);
    }
    let is_logged = async || server.log_text().contains("this is the peer port").then_some(());
    wait_for("a warning", is_logged).await;

    quorate_ok(&[
        "member",
        "add",
        "n2",
        "--learner",
        "--peer-urls=http://127.0.0.1:1",
        "--endpoints",
        &server.url(),
    ]);
    says(&http(&peer, "GET /members", &[], "").2, &[r#""isLearner":true"#]);
}

#[tokio::test]
async fn with_tls_the_pages_need_a_members_certificate_and_work_for_clients_that_offer_http2() {
    if Command::new("curl").arg("--version").output().is_err() {
        return skip("curl is not installed");
    }
    let dir = fresh_dir("peer-port-tls");
    let (certs, mut server) = (Certs::create(dir.path()), Server::single(dir.path(), &[]));
    let url = format!("https://127.0.0.1:{}", server.peer_port);
    let [ca, cert, key] = ["ca.crt", "n1.crt", "n1.key"].map(|name| certs.file(name));
    for flag in [
        format!("--listen-peer-urls={url}"),
        format!("--initial-cluster=n1={url}"),
        format!("--peer-trusted-ca-file={ca}"),
        format!("--peer-cert-file={cert}"),
        format!("--peer-key-file={key}"),
    ] {
        server.add_flag(&flag);
    }
    server.start_and_serve().await;
    let members = |identity: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["-q", "--noproxy", "*", "--cacert", &ca, &format!("{url}/members")]);
        String::from_utf8(curl.args(identity).output().unwrap().stdout).unwrap()
    };
    says(&members(&["--cert", &cert, "--key", &key]), &[&server.url()]);
    assert_eq!(members(&[]), "");
    let as_client = members(&["--cert", &certs.file("me.crt"), "--key", &certs.file("me.key")]);
    assert!(
        as_client.contains("certificate") && !as_client.contains("URLs"),
        "{as_client}"
    );
}
