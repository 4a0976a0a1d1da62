//! The flags `--election-priority` and `--lease-reads` on real processes.

use crate::common;

use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, lease_client::LeaseClient};
use rustix::process::{Pid, Signal, kill_process};

use common::{Cluster, quorate, quorate_until_ok, wait_for};

#[tokio::test]
async fn leadership_moves_to_the_member_with_the_highest_priority() {
    let mut cluster = Cluster::new("priority", 3, &[]);
    // The member with the high priority starts last, when another one leads already.
    cluster.servers[2].add_flag("--election-priority=high");
    cluster.servers[0].start();
    cluster.servers[1].start();
    cluster.servers[0].wait_until_led().await;
    cluster.servers[2].start_and_serve().await;
    wait_for("n3 to lead", async || (cluster.leader().await == 2).then_some(())).await;

    // Without this member another one leads.
    cluster.servers[2].kill();
    wait_for("another one to lead", async || {
        (cluster.leader().await != 2).then_some(())
    })
    .await;
    quorate_until_ok(&["put", "a", "1", "--endpoints", &cluster.servers[0].url()]).await;
}

#[tokio::test]
async fn lease_reads_are_on_everywhere_or_nowhere() {
    let mut cluster = Cluster::new("leases", 3, &["--election-timeout=2000"]);
    for server in &mut cluster.servers[..2] {
        server.add_flag("--lease-reads");
        server.start();
    }
    cluster.servers[0].wait_until_led().await;
    let url = cluster.servers[0].url();
    for n in 0..20 {
        quorate_until_ok(&["put", "a", &n.to_string(), "--endpoints", &url]).await;
        let other = cluster.servers[1].url();
        let read = quorate_until_ok(&["get", "a", "--print-value-only", "--endpoints", &other]).await;
        assert_eq!(read, n.to_string());
    }
    cluster.servers[2].start();
    wait_for("the refusal of the member without them", async || {
        let logs = [cluster.servers[0].log_text(), cluster.servers[2].log_text()].concat();
        logs.contains("lease reads must be enabled with the same election timeout")
            .then_some(())
    })
    .await;
    let unserved = quorate(&["get", "a", "--endpoints", &cluster.servers[2].url()], None);
    assert_ne!(unserved.status.code(), Some(0), "it takes no part");
    quorate_until_ok(&["put", "a", "after", "--endpoints", &url]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewal_that_was_forwarded_to_a_hung_leader_goes_to_its_successor() {
    let cluster = Cluster::start("hung-leader", 3, &[]).await;
    let mut outcomes = Vec::new();
    // On a busy machine, an election may take longer than a request is allowed to.
    for _ in 0..5 {
        let leader = cluster.leader().await;
        let follower = &cluster.servers[(leader + 1) % 3];
        let mut client =
            LeaseClient::new(wait_for("a connection", async || follower.try_channel().await).await);
        let grant = LeaseGrantRequest { ttl: 600, id: 0 };
        let id = wait_for("a lease", async || client.lease_grant(grant).await.ok())
            .await
            .into_inner()
            .id;
        let pid = Pid::from_raw(cluster.servers[leader].pid() as i32).expect("a process id");
        kill_process(pid, Signal::STOP).expect("SIGSTOP");
        let renewal = tokio_stream::iter([LeaseKeepAliveRequest { id }]);
        let renewed = async {
            client
                .lease_keep_alive(renewal)
                .await?
                .into_inner()
                .message()
                .await
        }
        .await;
        kill_process(pid, Signal::CONT).expect("SIGCONT");
        if matches!(&renewed, Ok(Some(renewed)) if renewed.ttl > 0) {
            return;
        }
        outcomes.push(renewed);
    }
    panic!("no renewal succeeded: {outcomes:?}");
}
