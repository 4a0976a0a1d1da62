//! The binary gives the supervisor's advice for missing and corrupt files. The `files` campaign of member-sim shows that
//! this advice works, but runs nothing of what the command does before the supervisor.

use std::fs;
use std::path::Path;

use crate::as_etcd::etcd;
use crate::common::{Cluster, http_get, quorate_until_ok, says, serve_command, wait_for};

/// The prefixes of the files without which a member cannot keep its ID, and then of the others.
const FILES: [&str; 7] = [
    "identity",
    "boots",
    "wal-",
    "peers",
    "store",
    "whereabouts",
    "quorate-history",
];

/// Copies a directory. `states` has a letter for each of [`FILES`]: `m` for missing, `c` for corrupt, or `-`.
fn copy_damaged(from: &Path, to: &Path, states: &str) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let state = FILES
            .iter()
            .zip(states.chars())
            .find(|(prefix, _)| name.starts_with(**prefix));
        match state {
            Some((_, 'm')) => {}
            Some((_, 'c')) => fs::write(to.join(name), "garbage").unwrap(),
            _ => drop(fs::copy(from.join(&name), to.join(&name)).unwrap()),
        }
    }
}

/// Every state of the three essential files, and each other file as the last one.
fn all_states() -> Vec<String> {
    let state = |number: usize, digit| ['-', 'm', 'c'][number / 3_usize.pow(digit) % 3];
    let essential = (1..27).map(|number| (0..3).map(|digit| state(number, digit)).collect());
    let others = ["mmm-mmm", "mmmm-mm", "mmmmm-m", "mmmmmm-", "mmmmmmm", "ccccccc"];
    essential.chain(others.map(String::from)).collect()
}

#[tokio::test]
async fn every_loss_names_each_remedy_once() {
    let mut cluster = Cluster::start("lost-files", 3, &[]).await;
    let (intact, server) = (cluster.dir.path().join("intact"), &mut cluster.servers[0]);
    quorate_until_ok(&["put", "k", "kept", "--endpoints", &server.url()]).await;
    server.kill();
    server.explain("lost-data");
    let data = server.data_dir.clone();
    fs::rename(&data, &intact).unwrap();

    let mut cases = Vec::from_iter(all_states().into_iter().map(|states| (states, "", false, None)));
    for states in ["m", "c"] {
        cases.extend([
            (states.into(), "", true, None),
            (states.into(), "member/quorate", true, None),
            (states.into(), "member/quorate", false, None),
            (states.into(), "", false, Some("--force-new-cluster")),
            (states.into(), "", false, Some("--initial-cluster-state=existing")),
        ]);
    }
    for case @ (states, place, is_etcd, flag) in &cases {
        copy_damaged(&intact, &data.join(place), states);
        let mut command = if *is_etcd {
            etcd(cluster.dir.path(), server.flags())
        } else {
            serve_command(server.flags())
        };
        command.args(flag);
        server.start_by(command);
        let (code, log) = (server.wait_for_end().await.code(), server.log_text());
        let last = log.lines().last().unwrap();
        let counts =
            ["--auto-rejoin", "quorate member replace", "quorate salvage"].map(|it| last.matches(it).count());
        assert_eq!((code, counts), (Some(1), [1; 3]), "{case:?}: {last}");
        assert_eq!(
            data.join("member").is_dir(),
            !place.is_empty(),
            "{case:?}: the layout has changed"
        );
        fs::remove_dir_all(&data).unwrap();
    }

    server.add_flag("--auto-rejoin");
    for (states, place) in [("mmmmmmm", ""), ("m", "member/quorate")] {
        copy_damaged(&intact, &data.join(place), states);
        server.start_and_serve().await;
        let is_ready = || http_get(server.client_port, "/readyz").filter(|it| it.starts_with("HTTP/1.1 200"));
        wait_for("its readiness", async || is_ready()).await;
        says(
            &quorate_until_ok(&["get", "k", "--endpoints", &server.url()]).await,
            &["kept"],
        );
        server.kill();
        server.wipe();
    }
}
