//! Members that lose their data come back with the flags that they had, and a cluster that loses its majority
//! comes back with one flag.

use crate::common;

use std::fs;
use std::path::{Path, PathBuf};

use common::{Cluster, Server, add_member, free_port, http_get, quorate_until_ok, refuses, says, wait_for};

const AUTO: &str = "--auto-rejoin";
const REPLACED: &str = "quorate-replaced";

fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    fs::create_dir_all(to).expect("a directory");
    for file in files(from, "") {
        fs::copy(&file, to.join(file.file_name().expect("a name"))).expect("a copy");
    }
}

fn files(dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir)
        .expect("a data directory")
        .map(|entry| entry.expect("an entry"));
    let named = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
    named
        .map(|entry| entry.path())
        .filter(|path| path.is_file())
        .collect()
}

fn wipe(server: &mut Server) {
    server.kill();
    server.wipe();
}

async fn put(server: &Server, key: &str) {
    quorate_until_ok(&["put", key, key, "--endpoints", &server.url()]).await;
}

/// The cluster and the member.
async fn identity(server: &Server) -> (u64, u64) {
    let header = wait_for("a status", async || server.status().await?.header).await;
    (header.cluster_id, header.member_id)
}

/// Waits until the server is ready with another ID than `former`, and checks that it has the key.
async fn rejoined(server: &mut Server, former: u64, key: &str) -> u64 {
    let id = wait_for("a new ID", async || {
        assert_eq!(server.ended(), None, "{}", server.log_text());
        let status = server.status().await?;
        let id = status.header?.member_id;
        let is_ready = http_get(server.client_port, "/readyz")?.starts_with("HTTP/1.1 200");
        (id != former && is_ready).then_some(id)
    })
    .await;
    says(
        &quorate_until_ok(&["get", key, "--endpoints", &server.url()]).await,
        &[key],
    );
    id
}

async fn logs(server: &Server, text: &str) {
    wait_for(text, async || server.log_text().contains(text).then_some(())).await;
}

/// Checks that the server is live and not ready.
async fn waits(server: &Server) {
    let probe = |path| http_get(server.client_port, path);
    says(&wait_for("/livez", async || probe("/livez")).await, &["200 OK"]);
    says(
        &probe("/readyz").expect("a response"),
        &["503", "waiting to join"],
    );
    says(
        &probe("/v3/kv/range").expect("a response"),
        &["503", r#""code":14"#],
    );
    let get = ["get", "k", "--endpoints", &server.url(), "--command-timeout=2s"];
    wait_for("the client to say why it fails", async || {
        let error = common::quorate(&get, None).stderr;
        String::from_utf8_lossy(&error)
            .contains("waiting to join")
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn every_kind_of_loss_is_repaired_up_to_the_limit() {
    let mut cluster = Cluster::start("rejoin-kinds", 3, &[AUTO, "--auto-rejoin-limit=5"]).await;
    put(&cluster.servers[0], "k").await;
    let (leader, old_copy) = (cluster.leader().await, cluster.dir.path().join("old"));
    for server in &cluster.servers {
        assert!(
            !server.log_text().contains("replaced the ID"),
            "a new cluster needs no repair"
        );
    }
    let server = &mut cluster.servers[leader];
    let (dir, mut id) = (server.data_dir.clone(), identity(server).await.1);
    let remove = |prefix| {
        files(&dir, prefix)
            .iter()
            .for_each(|file| fs::remove_file(file).expect("removed"))
    };

    // The leader loses its directory while it runs.
    server.explain("lost-data-while-running");
    fs::rename(&dir, &old_copy).expect("moved");
    id = rejoined(server, id, "k").await;
    fs::write(dir.join("notes"), "the operator's").expect("written");
    let damages: [&dyn Fn(); 4] = [
        &|| fs::write(dir.join("identity"), "garbage").expect("written"),
        &|| remove("identity"),
        &|| {
            copy(&old_copy, &dir);
            fs::write(dir.join("notes"), "the operator's").expect("written");
        },
        &|| remove("wal-0"),
    ];
    for (at, damage) in damages.iter().enumerate() {
        server.kill();
        damage();
        server.start();
        id = rejoined(server, id, "k").await;
        // Without the log, the proof depends on whether there was an election since.
        let may_be_kept = at == damages.len() - 1;
        wait_for("the old data to be deleted", async || {
            (!dir.join(REPLACED).exists() || (may_be_kept && dir.join(REPLACED).join("rejoin-keep").exists()))
                .then_some(())
        })
        .await;
        assert!(dir.join("notes").exists());
    }
    wipe(server);
    refuses(server.flags(), 5, &["limit of new IDs", "probably failing"]).await;
}

#[tokio::test]
async fn an_old_copy_rejoins_after_all_members_were_replaced() {
    let mut cluster = Cluster::start("rejoin-all", 3, &[AUTO]).await;
    put(&cluster.servers[0], "k").await;
    let old_copy = cluster.dir.path().join("old");
    let mut ids = Vec::new();
    for at in 0..3 {
        let id = identity(&cluster.servers[at]).await.1;
        cluster.servers[at].kill();
        if at == 0 {
            copy(&cluster.servers[at].data_dir, &old_copy);
        }
        cluster.servers[at].wipe();
        cluster.servers[at].start();
        let id = rejoined(&mut cluster.servers[at], id, "k").await;
        // Only a voter can lead.
        wait_for("its promotion", async || {
            let target = format!("{id:x}");
            common::quorate(
                &["move-leader", &target, "--endpoints", &cluster.endpoints()],
                None,
            );
            (cluster.servers[at].status().await?.leader == id).then_some(())
        })
        .await;
        ids.push(id);
    }
    let first = &mut cluster.servers[0];
    first.kill();
    copy(&old_copy, &first.data_dir);
    first.start();
    rejoined(first, ids[0], "k").await;
}

#[tokio::test]
async fn a_member_that_is_added_again_joins_with_the_same_flags() {
    let mut cluster = Cluster::start("rejoin-manual", 3, &[]).await;
    let endpoint = cluster.servers[0].url();
    put(&cluster.servers[0], "k").await;
    let server = &mut cluster.servers[2];
    server.explain("removed");
    server.explain("rejoin");
    for (flag, is_wiped) in [(None, false), (None, true), (Some(AUTO), false)] {
        let id = identity(server).await.1;
        flag.inspect(|flag| server.add_flag(flag));
        wait_for("the removal", async || {
            common::quorate(&["member", "remove", "n3", "--endpoints", &endpoint], None);
            server.ended().map(|status| assert_eq!(status.code(), Some(5)))
        })
        .await;
        if is_wiped {
            server.wipe();
        }
        if flag.is_some() {
            server.start();
            logs(server, "it was removed, or has not been added").await;
            waits(server).await;
        } else {
            refuses(server.flags(), 5, &["removed from the cluster"]).await;
        }
        add_member("n3", &server.peer_url(), &endpoint).await;
        if flag.is_none() {
            server.start();
        }
        rejoined(server, id, "k").await;
    }

    let mut fourth = cluster.newcomer("n4");
    fourth.add_flag("--initial-cluster-state=new");
    refuses(fourth.flags(), 1, &["has not been added"]).await;
    add_member("n4", &fourth.peer_url(), &endpoint).await;
    fourth.start();
    rejoined(&mut fourth, 0, "k").await;
}

#[tokio::test]
async fn a_clone_at_another_address_takes_no_place() {
    let mut cluster = Cluster::start("rejoin-clone", 3, &[AUTO]).await;
    let id = identity(&cluster.servers[2]).await.1;
    let founders = cluster
        .servers
        .iter()
        .map(|server| format!("{}={}", server.name, server.peer_url()));
    let (founders, ports) = (founders.collect::<Vec<_>>().join(","), (free_port(), free_port()));
    let dir = cluster.dir.path().join("clone");
    fs::create_dir(&dir).expect("a directory");
    cluster.servers[2].kill();
    let mut clone = Server::with_ports(&dir, "n3", ports, &founders, &[AUTO, "--election-timeout=500"]);
    clone.start();
    logs(&clone, "does not reach this process").await;
    cluster.servers[2].start_and_serve().await;
    assert_eq!(identity(&cluster.servers[2]).await.1, id);
}

#[tokio::test]
async fn two_wiped_members_wait_for_the_survivor_and_one_flag_recovers() {
    let mut cluster = Cluster::start("rejoin-majority", 3, &[AUTO]).await;
    put(&cluster.servers[0], "k").await;
    let (former, _) = identity(&cluster.servers[0]).await;
    let [survivor, others @ ..] = &mut cluster.servers[..] else {
        unreachable!()
    };
    survivor.kill();
    others.iter_mut().for_each(wipe);
    others.iter_mut().for_each(Server::start);
    logs(&others[0], "waiting for n1. Start").await;
    waits(&others[0]).await;

    survivor.start();
    let flag = format!("--recover-from n1/{former:x}");
    for server in others.iter().chain([&*survivor]) {
        logs(
            server,
            &format!("lose any later writes, restart the members with {flag}"),
        )
        .await;
    }
    survivor.kill();
    survivor.add_flag(&flag.replace(' ', "="));
    survivor.start();
    for server in others.iter_mut() {
        rejoined(server, 0, "k").await;
    }
    let recovered = identity(survivor).await;
    assert_ne!(recovered.0, former);

    // The flag stays.
    cluster.servers.iter_mut().for_each(Server::kill);
    cluster.servers.iter_mut().for_each(Server::start);
    put(&cluster.servers[0], "after").await;
    assert_eq!(identity(&cluster.servers[0]).await, recovered);
}

#[tokio::test]
async fn volume_snapshots_of_different_times_are_recovered_from_the_newest() {
    let mut cluster = Cluster::start("rejoin-snapshots", 3, &[]).await;
    let (former, _) = identity(&cluster.servers[0]).await;
    let dir = cluster.dir.path().to_owned();
    let snapshot = |server: &Server| dir.join(format!("{}.snapshot", server.name));
    for (at, key) in ["first", "second", "third"].into_iter().enumerate() {
        let server = &mut cluster.servers[at];
        put(server, key).await;
        server.kill();
        copy(&server.data_dir, &snapshot(server));
        server.start_and_serve().await;
    }
    cluster.servers.iter_mut().for_each(Server::kill);
    for server in &cluster.servers {
        server.explain("lost-data");
        copy(&snapshot(server), &server.data_dir);
    }
    cluster.servers[2].start();
    refuses(cluster.servers[0].flags(), 5, &["volume snapshots", "newest log"]).await;
    cluster.servers[2].kill();

    for server in &mut cluster.servers {
        server.add_flag(&format!("--recover-from=n2/{former:x}"));
    }
    cluster.servers[2].start();
    logs(&cluster.servers[2], "waiting for the member from which").await;
    cluster.servers[1].start();
    logs(&cluster.servers[1], "since n3 has a newer log").await;

    cluster.servers[1..].iter_mut().for_each(Server::kill);
    for server in &mut cluster.servers {
        server.add_flag(&format!("--recover-from=n3/{former:x}"));
    }
    cluster.servers[2].start();
    logs(&cluster.servers[2], "not recovering yet").await;
    cluster.servers[2].kill();
    // The two outdated members are a majority, and start first.
    cluster.servers[..2].iter_mut().for_each(Server::start);
    logs(&cluster.servers[1], "waiting for the member from which").await;
    cluster.servers[2].start();
    for server in &mut cluster.servers[..2] {
        rejoined(server, 0, "third").await;
        logs(server, "the former data stays in").await;
        assert!(server.data_dir.join(REPLACED).join("store").exists());
    }
}

#[tokio::test]
async fn a_running_survivor_joins_a_cluster_that_was_recovered_offline() {
    let mut cluster = Cluster::start("rejoin-offline", 3, &[AUTO]).await;
    put(&cluster.servers[0], "k").await;
    let (former, _) = identity(&cluster.servers[0]).await;
    let id = identity(&cluster.servers[1]).await.1;
    cluster.servers[0].kill();
    cluster.servers[2].kill();
    let (dir, former) = (
        cluster.servers[0].data_dir.display().to_string(),
        format!("{former:x}"),
    );
    cluster.servers[1].explain("rejoin");
    let shown = common::quorate_ok(&[
        "recover",
        "--data-dir",
        &dir,
        "--confirm",
        &former,
        "--keep-members",
    ]);
    assert!(!shown.contains("single-member"), "{shown}");
    cluster.servers[0].start();
    rejoined(&mut cluster.servers[1], id, "k").await;
}

#[tokio::test]
async fn a_running_learner_joins_the_recovered_cluster() {
    let mut cluster = Cluster::start("rejoin-learner", 2, &[AUTO]).await;
    let endpoint = cluster.servers[0].url();
    put(&cluster.servers[0], "k").await;
    let mut learner = cluster.newcomer("n3");
    let add = [
        "member",
        "add",
        "n3",
        "--learner",
        "--peer-urls",
        &learner.peer_url(),
        "--endpoints",
        &endpoint,
    ];
    quorate_until_ok(&add).await;
    learner.add_flag(AUTO);
    learner.start_and_serve().await;
    let (former, _) = identity(&learner).await;
    cluster.servers.iter_mut().for_each(Server::kill);
    let (dir, confirm) = (
        cluster.servers[0].data_dir.display().to_string(),
        format!("{former:x}"),
    );
    learner.explain("rejoin");
    common::quorate_ok(&[
        "recover",
        "--data-dir",
        &dir,
        "--confirm",
        &confirm,
        "--keep-members",
    ]);
    cluster.servers[0].start();
    wait_for("the new cluster", async || {
        (identity(&learner).await.0 != former).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_wiped_founder_says_why_it_serves_nothing_and_its_remedy_works() {
    let mut founder = common::single("rejoin-founder", &[AUTO]).await;
    put(&founder, "k").await;
    let dir = common::fresh_dir("rejoin-founder-peers");
    let ports = [(); 2].map(|()| (free_port(), free_port()));
    let (mut members, mut others) = (format!("n1={}", founder.peer_url()), Vec::new());
    let mut endpoints = founder.url();
    for (name, ports) in ["n2", "n3"].into_iter().zip(ports) {
        members += &format!(",{name}=http://127.0.0.1:{}", ports.1);
        let mut server = Server::with_ports(
            dir.path(),
            name,
            ports,
            &members,
            &["--initial-cluster-state=existing"],
        );
        add_member(name, &server.peer_url(), &founder.url()).await;
        server.start_and_serve().await;
        endpoints += &format!(",{}", server.url());
        // Only a voter can lead.
        wait_for("its promotion", async || {
            let moved = common::quorate(&["move-leader", name, "--endpoints", &endpoints], None);
            moved.status.success().then_some(())
        })
        .await;
        others.push(server);
    }
    others.iter_mut().for_each(Server::kill);
    wipe(&mut founder);
    founder.start_and_serve().await;

    others.iter_mut().for_each(Server::start);
    wait_for("its suspension", async || {
        let errors = founder.status().await?.errors;
        errors
            .iter()
            .any(|it| it.contains("another cluster"))
            .then_some(())
    })
    .await;
    logs(&founder, "move it away, and start it with --auto-rejoin").await;
    let get = [
        "get",
        "k",
        "--consistency=s",
        "--endpoints",
        &founder.url(),
        "--command-timeout=2s",
    ];
    // Code 4 would say that the key does not exist.
    assert!(!matches!(common::quorate(&get, None).status.code(), Some(0 | 4)));

    put(&others[0], "later").await;
    wipe(&mut founder);
    founder.start();
    rejoined(&mut founder, 0, "k").await;
}

#[tokio::test]
async fn a_waiting_member_says_why_it_reaches_nobody() {
    let mut cluster = Cluster::new("rejoin-reason", 3, &[AUTO]);
    cluster.servers[0].start();
    logs(&cluster.servers[0], "Connection refused").await;
}

#[tokio::test]
async fn a_single_member_does_not_come_back_empty() {
    let mut server = common::single("rejoin-single", &[AUTO]).await;
    server.explain("lost-data-while-running");
    // The running member may create a file between the listing and the removal of the directory.
    wait_for("the deletion", async || fs::remove_dir_all(&server.data_dir).ok()).await;
    assert_eq!(server.wait_for_end().await.code(), Some(5));
    server.add_flag("--recover-from=n1");
    refuses(server.flags(), 2, &["NAME/CLUSTER_ID"]).await;
}
