//! `snapshot save` with members that have no leader.

use std::fs;

use crate::common::{Cluster, Server, ends, quorate, quorate_until_ok, says, single, wait_for};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_leader_is_the_last_choice_and_replaces_no_newer_file() {
    let mut cluster = Cluster::start("stale-snapshot", 3, &[]).await;
    let path = |name| cluster.dir.path().join(name).display().to_string();
    let (file, older, key) = (path("saved.db"), path("older.db"), path("backup.key"));
    let (all, first) = (cluster.endpoints(), cluster.servers[0].url());
    let save = |file: &str, endpoints: &str, more: &[&str]| {
        let args = [
            "snapshot",
            "save",
            file,
            "--command-timeout=100s",
            "--endpoints",
            endpoints,
        ];
        quorate(&[&args[..], more].concat(), None)
    };
    let saved = |file: &str, endpoints: &str| {
        let output = save(file, endpoints, &[]);
        (ends(&output, 0, &[]), String::from_utf8(output.stdout).unwrap())
    };
    saved(&older, &all);
    quorate_until_ok(&["put", "k", "old", "--endpoints", &first]).await;

    // A clean shutdown keeps the write. The first member then runs alone, and a single server plays the majority.
    cluster.servers[0].terminate();
    cluster.servers[0].wait_for_end().await;
    cluster.servers[1..].iter_mut().for_each(Server::kill);
    cluster.servers[0].start();
    quorate_until_ok(&["get", "k", "--consistency=s", "--endpoints", &first]).await;
    let led = single("stale-snapshot-led", &[]).await;
    let revision = async |server: &Server| {
        let status = wait_for("a status", async || server.status().await).await;
        status.header.unwrap().revision
    };
    let stale = revision(&cluster.servers[0]).await;
    while revision(&led).await <= stale {
        quorate_until_ok(&["put", "k", "new", "--endpoints", &led.url()]).await;
    }

    let both = format!("{first},{}", led.url());
    let (errors, said) = saved(&file, &both);
    assert!(!errors.contains("warning"), "{errors}");
    says(&said, &[&format!("revision {} ", stale + 1)]);

    let secret = age::pq::Identity::generate().to_string();
    fs::write(&key, age::secrecy::ExposeSecret::expose_secret(&secret)).unwrap();
    for more in [&[][..], &["--backup-key-file", &key]] {
        ends(&save(&file, &both, more), 0, &[]);
        let good = fs::read(&file).unwrap();
        let refusal = ["no endpoint has a leader", "was not replaced: it has revision"];
        ends(&save(&file, &all, more), 1, &refusal);
        assert!(fs::read(&file).unwrap() == good);
    }
    ends(&save(&file, &all, &[]), 1, &["its revision is unknown"]);

    let (errors, said) = saved(&older, &all);
    says(&errors, &["no endpoint has a leader"]);
    says(&said, &[&format!("revision {stale} ")]);
}
