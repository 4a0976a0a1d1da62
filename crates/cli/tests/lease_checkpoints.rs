//! Lease checkpoints on real members. `quorate-kv` and the simulator test the rules.

use crate::common;

use common::{Cluster, wait_for};
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseTimeToLiveRequest, MoveLeaderRequest,
};

const ID: i64 = 7;
const TTL: i64 = 3600;

async fn move_leader(cluster: &Cluster) {
    wait_for("another leader", async || {
        let leader = cluster.leader().await;
        let target_id = cluster.servers[(leader + 1) % 3]
            .status()
            .await?
            .header?
            .member_id;
        let mut client = MaintenanceClient::new(cluster.servers[leader].try_channel().await?);
        client.move_leader(MoveLeaderRequest { target_id }).await.ok()
    })
    .await;
}

async fn left(cluster: &Cluster) -> i64 {
    wait_for("the remaining TTL", async || {
        let mut client = LeaseClient::new(cluster.servers[0].try_channel().await?);
        let request = LeaseTimeToLiveRequest { id: ID, keys: false };
        Some(client.lease_time_to_live(request).await.ok()?.into_inner().ttl)
    })
    .await
}

#[tokio::test]
async fn a_lease_keeps_its_remaining_time_across_leaders_until_it_is_renewed() {
    let cluster = Cluster::start("lease-checkpoints", 3, &["--feature-gates=LeaseCheckpoint=true"]).await;
    let mut client = LeaseClient::new(cluster.servers[0].try_channel().await.expect("a connection"));
    let grant = LeaseGrantRequest { id: ID, ttl: TTL };
    client.lease_grant(grant).await.expect("a lease");
    move_leader(&cluster).await;
    wait_for("time to pass", async || {
        (left(&cluster).await < TTL - 8).then_some(())
    })
    .await;
    move_leader(&cluster).await;
    let resumed = left(&cluster).await;
    assert!(resumed <= TTL - 5, "{resumed}");

    let asked = std::time::Instant::now();
    wait_for("a renewal", async || {
        let renewals = tokio_stream::iter([LeaseKeepAliveRequest { id: ID }]);
        let mut answers = client.lease_keep_alive(renewals).await.ok()?.into_inner();
        answers.message().await.ok()?
    })
    .await;
    move_leader(&cluster).await;
    let renewed = left(&cluster).await;
    assert!(renewed + asked.elapsed().as_secs() as i64 >= TTL - 1, "{renewed}");
}
