//! Servers that return with another peer address, as pods and containers do, without a `member update`.

use crate::common;

use std::collections::BTreeMap;

use common::{Cluster, Server, free_port, quorate, quorate_ok, refuses, wait_for};
use serde_json::Value;

/// The `--initial-cluster` flag for members at these ports.
fn initial_cluster_flag(places: &BTreeMap<&str, u16>) -> String {
    let members = places
        .iter()
        .map(|(name, port)| format!("{name}=http://127.0.0.1:{port}"));
    format!("--initial-cluster={}", members.collect::<Vec<_>>().join(","))
}

/// Shuts a server down, and sets its port and its `--initial-cluster` for the next start.
async fn stop_and_move(server: &mut Server, port: u16, cluster: &str) {
    server.terminate();
    assert_eq!(
        server.wait_for_end().await.code(),
        Some(0),
        "{}",
        server.log_text()
    );
    server.peer_port = port;
    server.add_flag(&format!("--listen-peer-urls=http://127.0.0.1:{port}"));
    server.add_flag(cluster);
}

/// Checks that every member accepts a write, and that `member list` has everybody's address.
async fn check_members(cluster: &mut Cluster) {
    for server in &mut cluster.servers {
        server.wait_until_led().await;
        let put = ["put", &server.name, "here", "--endpoints", &server.url()];
        wait_for("a write to be taken", async || {
            quorate(&put, None).status.success().then_some(())
        })
        .await;
    }
    let mut places: Vec<(String, String)> = cluster
        .servers
        .iter()
        .map(|server| (server.name.clone(), server.peer_url()))
        .collect();
    places.sort();
    let list = [
        "member",
        "list",
        "-o",
        "json",
        "--endpoints",
        &cluster.endpoints(),
    ];
    wait_for(&format!("the members to be listed at {places:?}"), async || {
        let answer: Value = serde_json::from_slice(&quorate(&list, None).stdout).ok()?;
        let members = answer["members"].as_array()?.iter();
        let mut listed: Vec<(String, String)> = members
            .map(|member| (member["name"].to_string(), member["peerURLs"].to_string()))
            .map(|(name, urls)| (name.replace('"', ""), urls.replace(['"', '[', ']'], "")))
            .collect();
        listed.sort();
        (listed == places).then_some(())
    })
    .await;
}

/// First one member moves. Then two move at the same time without knowing of each other. Then all three move
/// and know all addresses. At the end the first two exchange their addresses.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_take_part_again_after_their_peer_address_changed() {
    let mut cluster = Cluster::start("moved", 3, &[]).await;
    let names = ["n1", "n2", "n3"];
    let mut places: BTreeMap<&str, u16> = BTreeMap::new();
    for (name, server) in names.iter().zip(&cluster.servers) {
        places.insert(name, server.peer_port);
    }
    for movers in [&[1][..], &[0, 2]] {
        let before = places.clone();
        for at in movers {
            let port = free_port();
            places.insert(names[*at], port);
            let mut known = before.clone();
            known.insert(names[*at], port);
            stop_and_move(&mut cluster.servers[*at], port, &initial_cluster_flag(&known)).await;
        }
        movers.iter().for_each(|at| cluster.servers[*at].start());
        check_members(&mut cluster).await;
    }
    let free = names.map(|name| (name, free_port()));
    let exchanged = [("n1", free[1].1), ("n2", free[0].1), ("n3", free[2].1)];
    for places in [free, exchanged].map(BTreeMap::from) {
        for (name, server) in names.iter().zip(&mut cluster.servers) {
            stop_and_move(server, places[name], &initial_cluster_flag(&places)).await;
        }
        cluster.servers.iter_mut().for_each(Server::start);
        check_members(&mut cluster).await;
    }
}

/// Nobody corrects `--initial-cluster` for a member that has data, since etcd does not read it then.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_moves_although_its_flags_name_its_old_address() {
    let mut cluster = Cluster::start("moved-with-old-flags", 3, &[]).await;
    let (port, server) = (free_port(), &mut cluster.servers[1]);
    stop_and_move(server, port, "--initial-cluster-state=new").await;
    server.add_flag(&format!("--listen-peer-urls=http://0.0.0.0:{port}"));
    server.add_flag(&format!("--initial-advertise-peer-urls=http://127.0.0.1:{port}"));
    server.start();
    check_members(&mut cluster).await;
}

/// Starts the first of three founders, which finds no other, and stops it.
async fn waits_in_vain(test: &str) -> Cluster {
    let mut cluster = Cluster::new(test, 3, &[]);
    let server = &mut cluster.servers[0];
    server.start();
    wait_for("the first start to be noted", async || {
        server.data_dir.join("boots").exists().then_some(())
    })
    .await;
    server.terminate();
    server.wait_for_end().await;
    cluster
}

/// A founder that has written nothing to its log founds a cluster with the members that its flags list. If it
/// ignored a list that it cannot read, or did without one, it would found one alone.
#[tokio::test]
async fn a_founder_that_waits_for_the_others_still_needs_their_list() {
    let mut cluster = waits_in_vain("founder-that-waits").await;
    let server = &mut cluster.servers[0];
    let without: Vec<String> = server.flags().to_vec();
    let without: Vec<String> = without
        .into_iter()
        .filter(|flag| !flag.starts_with("--initial-cluster="))
        .collect();
    refuses(
        &without,
        1,
        &["a different initial member list", "start it with that"],
    )
    .await;
    server.add_flag("--initial-cluster=what");
    refuses(server.flags(), 2, &["--initial-cluster", "what"]).await;
}

/// The others may have founded the cluster meanwhile, so it does not forget the first list by itself.
#[tokio::test]
async fn founders_with_a_corrected_list_begin_with_empty_directories() {
    let mut cluster = waits_in_vain("founders-corrected").await;
    let (port, mistaken) = (free_port(), cluster.servers[0].peer_url());
    let corrected = format!("http://127.0.0.1:{port}");
    let urls = cluster
        .servers
        .iter()
        .map(|server| format!("{}={}", server.name, server.peer_url()));
    let list = urls.collect::<Vec<_>>().join(",").replace(&mistaken, &corrected);
    for server in &mut cluster.servers {
        server.add_flag(&format!("--initial-cluster={list}"));
    }
    let first = &mut cluster.servers[0];
    first.peer_port = port;
    first.add_flag(&format!("--listen-peer-urls={corrected}"));
    refuses(
        first.flags(),
        1,
        &["a different initial member list", "empty the data directories"],
    )
    .await;
    std::fs::remove_dir_all(&first.data_dir).expect("the directory goes");
    cluster.servers.iter_mut().for_each(Server::start);
    check_members(&mut cluster).await;
}

/// The log of a member that was added is as empty as that of a founder until a leader sends it something.
#[tokio::test]
async fn a_new_member_moves_before_it_has_received_anything() {
    let mut cluster = Cluster::start("moved-while-new", 3, &[]).await;
    let mut newcomer = cluster.newcomer("n4");
    quorate_ok(&[
        "member",
        "add",
        "n4",
        "--peer-urls",
        &newcomer.peer_url(),
        "--endpoints",
        &cluster.endpoints(),
    ]);
    let url = cluster.servers[0].url();
    wait_for("the first member to know the new one", async || {
        let list = ["member", "list", "--consistency=s", "--endpoints", &url];
        let listed = quorate(&list, None).stdout;
        String::from_utf8_lossy(&listed)
            .contains(&newcomer.peer_url())
            .then_some(())
    })
    .await;
    // The one that is left tells it about the members, and there is no leader.
    cluster.servers[1..].iter_mut().for_each(Server::kill);
    newcomer.start();
    wait_for("the first start to be noted", async || {
        newcomer.data_dir.join("boots").exists().then_some(())
    })
    .await;
    let (port, list) = (
        free_port(),
        newcomer
            .flags()
            .iter()
            .rev()
            .find(|flag| flag.starts_with("--initial-cluster=")),
    );
    let list = list.expect("a list").clone();
    stop_and_move(&mut newcomer, port, &list).await;
    newcomer.add_flag(&format!("--initial-advertise-peer-urls=http://127.0.0.1:{port}"));
    newcomer.start();
    cluster.servers[1..].iter_mut().for_each(Server::start);
    cluster.servers.push(newcomer);
    check_members(&mut cluster).await;
}
