//! What etcd's maintenance calls report about a member across a restart.

use std::time::Instant;

use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{HashRequest, PutRequest};

use crate::common::{Cluster, Server, WAIT_LIMIT, quorate_until_ok, single, wait_for};

async fn hash(server: &Server) -> u32 {
    wait_for("a hash", async || {
        let mut client = MaintenanceClient::new(server.try_channel().await?);
        Some(client.hash(HashRequest {}).await.ok()?.into_inner().hash)
    })
    .await
}

#[tokio::test]
async fn the_hash_changes_with_the_data_and_not_with_a_restart() {
    let mut server = single("hash-restart", &[]).await;
    quorate_until_ok(&["put", "k", "v", "--endpoints", &server.url()]).await;
    let before = hash(&server).await;
    server.kill();
    server.start_and_serve().await;
    assert_eq!(hash(&server).await, before);
    quorate_until_ok(&["lease", "grant", "3600", "--endpoints", &server.url()]).await;
    assert_ne!(hash(&server).await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_status_without_errors_has_every_acknowledged_revision() {
    let mut cluster = Cluster::start("status-restart", 3, &[]).await;
    let server = &mut cluster.servers[0];
    // The member knows a leader only briefly before it has caught up, so this takes several rounds and never pauses.
    for _ in 0..8 {
        let put = PutRequest {
            key: "k".into(),
            ..PutRequest::default()
        };
        let acknowledged = wait_for("a put", async || server.kv().await.put(put.clone()).await.ok()).await;
        let acknowledged = acknowledged.into_inner().header.expect("a header").revision;
        server.kill();
        server.start();
        let deadline = Instant::now() + WAIT_LIMIT;
        let status = loop {
            if let Some(status) = server.status().await.filter(|status| status.errors.is_empty()) {
                break status;
            }
            assert!(Instant::now() < deadline, "the member does not catch up");
        };
        let reported = status.header.expect("a header").revision;
        assert!(reported >= acknowledged, "{reported} after {acknowledged}");
    }
}
