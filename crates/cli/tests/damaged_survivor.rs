//! The last member with data is itself damaged. A recovery refuses it, and a salvage gets at what is intact.

use std::fs;
use std::path::Path;

use crate::common::{
    Cluster, Server, ends, quorate, quorate_ok, quorate_until_ok, refuses, says, single, wait_for,
};

/// The middle of a long value is in a block that a start does not read.
const MARK: &str = "<the middle of the value>";

async fn put(server: &Server, key: &str, value: &str) {
    quorate_until_ok(&["put", key, value, "--endpoints", &server.url()]).await;
}

async fn get(server: &Server, key: &str) -> String {
    quorate_until_ok(&["get", key, "--endpoints", &server.url()]).await
}

async fn revision(server: &Server) -> i64 {
    wait_for("a status", async || server.status().await?.header)
        .await
        .revision
}

fn flip_mark(store: &Path) {
    let mut bytes = fs::read(store).unwrap();
    let is_mark = |at: &usize| bytes[*at] == b'<' && bytes[*at..].starts_with(MARK.as_bytes());
    let places: Vec<usize> = (0..bytes.len()).filter(is_mark).collect();
    assert!(!places.is_empty(), "the value is in the store");
    places.into_iter().for_each(|at| bytes[at + 1] ^= 1);
    fs::write(store, bytes).unwrap();
}

fn cluster_in(shown: &str) -> &str {
    let (_, rest) = shown.split_once("of cluster ").expect("a cluster ID");
    rest.lines().next().expect("a cluster ID")
}

/// Runs `quorate salvage`, and returns its report.
fn salvage(dir: &Path) -> String {
    let dir = dir.to_str().unwrap();
    let shown = quorate_ok(&["salvage", "--data-dir", dir, "--dry-run"]);
    quorate_ok(&["salvage", "--data-dir", dir, "--confirm", cluster_in(&shown)]);
    shown
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_recovery_begins_with_a_damaged_store() {
    let mut cluster = Cluster::start("damaged-survivor", 3, &[]).await;
    let value = format!("{0}{MARK}{0}", "v".repeat(10_000));
    put(&cluster.servers[0], "marked", &value).await;
    quorate_until_ok(&["defrag", "--endpoints", &cluster.servers[0].url()]).await;
    cluster.servers.iter_mut().for_each(Server::kill);
    let (survivor, lost) = cluster.servers.split_first_mut().unwrap();
    let data = survivor.data_dir.clone();
    let recover = ["recover", "--data-dir", data.to_str().unwrap()];
    let shown = quorate_ok(&[&recover[..], &["--dry-run"]].concat());
    let (id, identity) = (cluster_in(&shown), fs::read(data.join("identity")).unwrap());
    let remedy = ["recover from another survivor", "quorate salvage"];
    let assert_refused = || {
        for options in [
            &["--dry-run"][..],
            &["--confirm", id],
            &["--confirm", id, "--bump-revision=0"],
        ] {
            ends(&quorate(&[&recover[..], options].concat(), None), 1, &remedy);
        }
    };

    // A record of repairs that cannot be decoded counts as an unfinished repair.
    for record in ["store.damaged", "store.suspect", "repairs"] {
        fs::write(data.join(record), "?").unwrap();
        assert_refused();
        quorate_ok(&["salvage", "--data-dir", data.to_str().unwrap(), "--dry-run"]);
        fs::remove_file(data.join(record)).unwrap();
    }

    flip_mark(&data.join("store"));
    assert_refused();
    let with = |flag: &str| [survivor.flags(), &[flag.to_owned()]].concat();
    refuses(&with("--force-new-cluster"), 1, &remedy).await;
    let recover_from = format!("--recover-from=n1/{id}");
    for other in &mut *lost {
        other.wipe();
        other.add_flag(&recover_from);
        other.start();
    }
    refuses(&with(&recover_from), 1, &remedy).await;
    assert_eq!(fs::read(data.join("identity")).unwrap(), identity);

    lost.iter_mut().for_each(Server::kill);
    salvage(&data);
    survivor.start_and_serve().await;
    says(&get(survivor, "marked").await, &[MARK]);
    assert!(
        revision(survivor).await > 1_000_000_000,
        "the others may have had more"
    );
}

#[tokio::test]
async fn a_salvage_replaces_a_lost_identity_in_both_layouts() {
    let mut server = single("lost-identity", &[]).await;
    put(&server, "k", "kept").await;
    server.kill();
    let data = server.data_dir.clone();
    fs::write(data.join("identity"), [0; 300]).unwrap();
    refuses(server.flags(), 1, &["quorate salvage"]).await;
    says(&salvage(&data), &["`identity` is corrupt", "Lost:    nothing"]);
    server.start_and_serve().await;
    says(&get(&server, "k").await, &["kept"]);
    assert_eq!(revision(&server).await, 2, "nothing was lost");
    server.kill();

    let moved = data.with_extension("moved");
    fs::remove_file(data.join("identity")).unwrap();
    fs::rename(&data, &moved).unwrap();
    fs::create_dir_all(data.join("member")).unwrap();
    fs::rename(&moved, data.join("member/quorate")).unwrap();
    refuses(server.flags(), 1, &["quorate salvage"]).await;
    says(&salvage(&data), &["`identity` is missing", "Lost:    nothing"]);
    server.start_and_serve().await;
    says(&get(&server, "k").await, &["kept"]);
}

#[tokio::test]
async fn no_member_starts_on_salvaged_data_until_its_revision_is_raised() {
    let mut server = single("salvage-unfinished", &[]).await;
    put(&server, "k", "kept").await;
    server.kill();
    let data_dir = format!("--data-dir={}", server.data_dir.display());
    fs::write(server.data_dir.join("identity"), [0; 300]).unwrap();
    let confirmed = |command: &str, more: &[&str]| {
        let shown = quorate_ok(&[command, &data_dir, "--dry-run"]);
        let args = [command, &data_dir, "--confirm", cluster_in(&shown)];
        quorate(&[&args[..], more].concat(), None)
    };
    // This amount makes the second step fail.
    let too_much = format!("--bump-revision={}", (1_i64 << 62) - 1);
    ends(&confirmed("salvage", &[&too_much]), 1, &["quorate recover"]);
    refuses(server.flags(), 1, &["run the recovery again"]).await;
    ends(&quorate(&["salvage", &data_dir], None), 1, &["quorate recover"]);
    ends(&confirmed("recover", &[]), 0, &[]);
    server.start_and_serve().await;
    says(&get(&server, "k").await, &["kept"]);
    assert_eq!(revision(&server).await, 1_000_000_002);
}
