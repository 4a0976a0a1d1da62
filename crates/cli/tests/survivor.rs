//! Snapshots from the only member that comes back after all members have crashed.

use quorate_proto::etcdserverpb::SnapshotRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;

use crate::common::{Cluster, Server, ends, http_get, quorate, quorate_ok, quorate_until_ok, says, wait_for};

/// Writes through the first member, so that it has applied the write. Returns the revision.
async fn write(cluster: &Cluster) -> i64 {
    let survivor = &cluster.servers[0];
    quorate_until_ok(&["put", "k", "v", "--endpoints", &survivor.url()]).await;
    revision(survivor).await
}

async fn revision(server: &Server) -> i64 {
    let status = wait_for("a status", async || server.status().await).await;
    status.header.expect("a header").revision
}

/// Kills all members, and restarts the first one until it serves stale reads.
async fn crash_and_restart_one(cluster: &mut Cluster) -> &Server {
    cluster.servers.iter_mut().for_each(Server::kill);
    cluster.servers[0].start();
    let survivor = &cluster.servers[0];
    quorate_until_ok(&[
        "get",
        "",
        "--prefix",
        "--consistency=s",
        "--endpoints",
        &survivor.url(),
    ])
    .await;
    survivor
}

/// Asks for a snapshot as `etcdctl` does, which cannot show a warning.
async fn plain_snapshot(server: &Server) -> Result<(), String> {
    let channel = wait_for("a connection", async || server.try_channel().await).await;
    let begun = MaintenanceClient::new(channel).snapshot(SnapshotRequest {}).await;
    begun.map(drop).map_err(|status| status.message().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_pause_in_writes_the_snapshot_has_the_last_one() {
    let mut cluster = Cluster::start("survivor-idle", 3, &[]).await;
    let file = cluster.dir.path().join("saved.db");
    let file = file.to_str().expect("text");
    let served = write(&cluster).await;
    let survivor = &cluster.servers[0];
    let applied = wait_for("a status", async || survivor.status().await)
        .await
        .raft_applied_index;
    wait_for("the store to be flushed", async || {
        let metrics = http_get(survivor.client_port, "/metrics")?;
        let durable = metrics
            .lines()
            .find_map(|line| line.strip_prefix("quorate_durable_index "))?;
        (durable.parse::<u64>().ok()? >= applied).then_some(())
    })
    .await;

    let url = crash_and_restart_one(&mut cluster).await.url();
    let saved = quorate_ok(&["snapshot", "save", file, "--endpoints", &url]);
    says(&saved, &[&format!("revision {served} ")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_never_lacks_a_served_write_silently() {
    let mut cluster = Cluster::start("survivor-busy", 3, &[]).await;
    let file = cluster.dir.path().join("saved.db");
    let file = file.to_str().expect("text");
    // On a very slow machine the store is flushed before the crash. Then the write is not lost, and this tries again.
    for attempt in 1.. {
        let served = write(&cluster).await;
        if revision(crash_and_restart_one(&mut cluster).await).await < served {
            break;
        }
        assert!(attempt < 5, "every crash came after a flush");
        cluster.servers[1..].iter_mut().for_each(Server::start);
    }
    let survivor = &cluster.servers[0];
    let refusal = plain_snapshot(survivor).await.expect_err("it may lack a write");
    says(&refusal, &["may lack its last writes", "quorate recover"]);
    let url = survivor.url();
    let save = [
        "snapshot",
        "save",
        file,
        "--command-timeout=100s",
        "--endpoints",
        &url,
    ];
    ends(
        &quorate(&save, None),
        0,
        &["warning", "may lack", "quorate recover"],
    );

    cluster.servers[1..].iter_mut().for_each(Server::start);
    wait_for("a snapshot without a warning", async || {
        let saved = quorate(&save, None);
        (saved.status.success() && !String::from_utf8_lossy(&saved.stderr).contains("warning")).then_some(())
    })
    .await;
}
