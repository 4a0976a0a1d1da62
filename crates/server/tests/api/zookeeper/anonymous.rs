//! What clients without a verified identity get once the cluster has authentication enabled.

use std::net::SocketAddr;

use quorate_proto::etcdserverpb as pb;
use quorate_server::ServerConfig;

use super::client::*;
use super::start_with;
use crate::access::zookeeper::{authenticate, digest};
use crate::auth::{set_up, token, with};
use crate::support::{One, http_with, ok};

const SUPER: &str = "super:secret";
const SESSION_CLOSED_REQUIRE_AUTH: i32 = -124;

/// A member without authentication, and a session of the superuser, which has created `/config`.
async fn start(adjust: impl FnOnce(&mut ServerConfig)) -> (One, SocketAddr, Client) {
    let (one, address) = start_with(|config| {
        config.zookeeper.credentials.super_digest = Some(digest(SUPER));
        config.member.auth.bcrypt_cost = 4;
        adjust(config);
    })
    .await;
    let mut verified = Client::connect(address).await;
    verified.ok(authenticate(SUPER)).await;
    verified.ok(create("/config", "old", PERSISTENT)).await;
    (one, address, verified)
}

#[tokio::test]
async fn anonymous_clients_are_refused_while_authentication_is_enabled() {
    let (one, address, mut verified) = start(|_| {}).await;
    set_up(&one.channel).await;
    let delete = Record::request(2).string("/config").int(-1);
    for request in [get_data("/config", false), delete] {
        let mut client = Client::connect(address).await;
        // Anybody can claim this.
        client.ok(authenticate("root:root's password")).await;
        assert_eq!(client.call(request).await.error, SESSION_CLOSED_REQUIRE_AUTH);
    }
    assert_eq!(verified.ok(get_data("/config", false)).await.string(), "old");

    let root = token(&one.channel, "root").await;
    let header = format!("authorization: {root}");
    super::eventually(async || {
        let (_, findings) = http_with(one.address, &header, "/admin/v1/doctor", "{}").await;
        findings.contains("--zookeeper-require-auth=false")
    })
    .await;

    let mut auth = pb::auth_client::AuthClient::new(one.channel.clone());
    ok(auth.auth_disable(with(&root, pb::AuthDisableRequest {}))).await;
    Client::connect(address)
        .await
        .ok(get_data("/config", false))
        .await;
}

#[tokio::test]
async fn enabling_authentication_ends_anonymous_connections_and_their_watches() {
    let (one, address, mut verified) = start(|_| {}).await;
    let mut watcher = Client::connect(address).await;
    watcher.ok(get_data("/config", true)).await;
    verified.ok(get_data("/config", true)).await;
    set_up(&one.channel).await;
    verified.ok(set_data("/config", "new")).await;
    assert_eq!(verified.notification().await, (DATA_CHANGED, "/config".into()));

    // The connection may be closed already.
    let _ = watcher.try_send([get_data("/config", false)]).await;
    assert!(watcher.receive().await.is_none());
    assert_eq!(watcher.notifications, []);
    // The session lives on, for a client that can authenticate.
    let mut resumed = Client::resume(address, watcher.session).await;
    resumed.ok(authenticate(SUPER)).await;
    assert_eq!(resumed.ok(get_data("/config", false)).await.string(), "new");
}

/// Whether `cons`, `dump` and `stat` each reveal this client.
async fn is_listed(address: SocketAddr, client: &Client) -> [bool; 3] {
    let session = format!("{:#x}", client.session.id);
    let socket = client.stream.local_addr().unwrap().to_string();
    [
        word(address, "cons").await.contains(&session),
        word(address, "dump").await.contains(&session),
        word(address, "stat").await.contains(&socket),
    ]
}

#[tokio::test]
async fn words_reveal_no_clients_or_sessions_while_authentication_is_enabled() {
    let (one, address, verified) = start(|_| {}).await;
    assert_eq!(is_listed(address, &verified).await, [true; 3]);
    set_up(&one.channel).await;
    assert_eq!(is_listed(address, &verified).await, [false; 3]);
    assert!(word(address, "cons").await.contains("--zookeeper-require-auth"));
    assert!(word(address, "stat").await.contains("Mode: standalone"));
}

#[tokio::test]
async fn a_setting_keeps_the_port_open() {
    let never = quorate_zookeeper::Required::Never;
    let (one, address, _) = start(|config| config.zookeeper.credentials.are_required = never).await;
    let mut anonymous = Client::connect(address).await;
    anonymous.ok(create("/own", "", EPHEMERAL)).await;
    set_up(&one.channel).await;
    assert_eq!(anonymous.ok(get_data("/config", false)).await.string(), "old");
    assert_eq!(is_listed(address, &anonymous).await, [true; 3]);
    let owner = format!("{:#x}:\n\t(nodes: 1)", anonymous.session.id);
    assert!(word(address, "dump").await.contains(&owner));
}
