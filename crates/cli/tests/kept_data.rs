//! Data and endpoints of other histories: the reports of kept data, `quorate diff`, and the comparison of endpoints.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::common::admin::blob;
use crate::common::small_disk::SmallDisk;
use crate::common::{
    Cluster, Server, ends, free_port, fresh_dir, http_get, quorate, quorate_until_ok, says, single, wait_for,
    words,
};

/// Runs a command that must succeed.
async fn send(server: &Server, line: &str) {
    quorate_until_ok(&[&words(line)[..], &["--endpoints", &server.url()]].concat()).await;
}

/// The exit code and the output of a command.
fn run(args: &[&str], endpoints: &str) -> (i32, String) {
    let options = [
        "--endpoints",
        endpoints,
        "--dial-timeout=60s",
        "--command-timeout=100s",
    ];
    let output = quorate(&[args, &options].concat(), None);
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    (
        output.status.code().unwrap(),
        String::from_utf8(output.stdout).unwrap(),
    )
}

/// A text without its line breaks.
fn unwrapped(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

/// The exit code of `diff`, its listed versions, and its summary.
fn diff(path: &Path, server: &Server, options: &[&str]) -> (i32, Vec<Value>, Value) {
    let args = [&["diff", path.to_str().unwrap(), "-w", "json"], options].concat();
    let (code, text) = run(&args, &server.url());
    let mut lines: Vec<Value> = text
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let summary = lines.pop().expect("a summary")["summary"].take();
    (code, lines, summary)
}

#[track_caller]
fn assert_states(listed: &[Value], expected: &[(&str, &str)]) {
    let listed = Vec::from_iter(listed.iter().map(|it| (it["key"].clone(), it["state"].clone())));
    let expected = Vec::from_iter(expected.iter().map(|(key, state)| (blob(key), json!(state))));
    assert_eq!(listed, expected);
}

/// The content, mode and time of each file.
fn files(dir: &Path) -> BTreeMap<PathBuf, (Vec<u8>, u32, i64, i64)> {
    let describe = |path: PathBuf| {
        let (content, it) = (fs::read(&path).unwrap(), fs::metadata(&path).unwrap());
        (path, (content, it.mode(), it.ctime(), it.ctime_nsec()))
    };
    fs::read_dir(dir)
        .unwrap()
        .map(|it| describe(it.unwrap().path()))
        .collect()
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

/// Damages each copy of `mark` in the files whose names have this prefix.
fn damage(dir: &Path, prefix: &str, mark: &str) {
    let mut count = 0;
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        if entry.file_name().to_str().unwrap().starts_with(prefix) {
            let bytes = fs::read(entry.path()).unwrap();
            let file = fs::File::options().write(true).open(entry.path()).unwrap();
            let used = 0..bytes.len().min(16 << 20);
            for at in used.filter(|at| bytes[*at] == b'<' && bytes[*at..].starts_with(mark.as_bytes())) {
                file.write_all_at(b"###", at as u64).unwrap();
                count += 1;
            }
        }
    }
    assert!(count > 0, "{mark} is in no {prefix}");
}

async fn stop(server: &mut Server) {
    server.terminate();
    server.wait_for_end().await;
}

/// Lets the server write, moves its data away after a crash, and starts it with the data from before those writes.
async fn fork(server: &mut Server, write: impl AsyncFnOnce(&Server)) -> PathBuf {
    let [earlier, kept] = ["earlier", "kept"].map(|name| server.data_dir.with_file_name(name));
    stop(server).await;
    copy(&server.data_dir, &earlier);
    server.start_and_serve().await;
    write(server).await;
    server.kill();
    fs::rename(&server.data_dir, &kept).unwrap();
    fs::rename(earlier, &server.data_dir).unwrap();
    server.start_and_serve().await;
    kept
}

#[tokio::test]
async fn diff_tells_lost_writes_from_later_changes_and_only_reads() {
    let mut server = single("diff", &[]).await;
    for key in ["same", "changed", "gone", "overwritten", "removed"] {
        send(&server, &format!("put {key} 1")).await;
    }
    let long = format!("z\x1b[2J{}", "k".repeat(100));
    let kept = fork(&mut server, async |server| {
        for line in [
            "put new 2",
            "put overwritten 2",
            "del removed",
            &format!("put {long} 2"),
        ] {
            send(server, line).await;
        }
    })
    .await;
    for line in ["put changed 3", "del gone", "put a 3", "put a 4", "put a 5"] {
        send(&server, line).await;
    }
    // A member would correct this mode.
    fs::set_permissions(kept.join("identity"), fs::Permissions::from_mode(0o444)).unwrap();
    let before = files(&kept);

    let (code, listed, summary) = diff(&kept, &server, &[]);
    let lost = [
        ("new", "missing"),
        ("overwritten", "differs"),
        (&long, "missing"),
        ("removed", "deleted"),
    ];
    assert_states(&listed, &lost);
    assert_eq!((code, &listed[1]["value"]), (1, &blob("2")));
    assert_eq!([&listed[1]["revision"], &listed[1]["cluster_revision"]], [8, 5]);
    assert_eq!(
        (&summary["counts"]["outdated"], &summary["unread"]),
        (&json!(2), &json!([]))
    );
    assert_states(
        &diff(&kept, &server, &["--all"]).1[..2],
        &[("changed", "outdated"), ("gone", "outdated")],
    );

    let (_, text) = run(&["diff", kept.to_str().unwrap()], &server.url());
    says(
        &text,
        &["member n1", "not yet in the store", "z\\u{1b}[2J", "2 outdated"],
    );
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");

    // The lost writes were only in the log.
    let store = kept.with_file_name("store.outvoted-1");
    fs::copy(kept.join("store"), &store).unwrap();
    let (code, listed, _) = diff(&store, &server, &[]);
    assert_eq!((code, listed), (0, vec![]));

    send(&server, "compaction 11").await;
    assert_states(
        &diff(&store, &server, &[]).1,
        &[("changed", "compacted"), ("gone", "compacted")],
    );
    assert!(before == files(&kept), "the data has changed");

    for (path, why) in [
        (&server.data_dir, "is running"),
        (&kept.join("none"), "No such file"),
    ] {
        ends(
            &quorate(
                &["diff", path.to_str().unwrap(), "--endpoints", &server.url()],
                None,
            ),
            1,
            &[why],
        );
    }
}

#[tokio::test]
async fn diff_visits_each_of_many_keys_and_deletions_once() {
    let mut server = single("diff-many", &[]).await;
    send(&server, "bench put --sequential --total 1200").await;
    let kept = fork(&mut server, async |server| {
        send(server, "del --prefix /bench/").await;
        send(server, "bench put --sequential --total 1300 --key-size 9").await;
        // The commit index is recorded with the next entry.
        send(server, "lease grant 600").await;
    })
    .await;
    let (_, listed, summary) = diff(&kept, &server, &[]);
    assert_eq!(summary["counts"], json!({ "missing": 1300, "deleted": 1200 }));
    assert_eq!(listed.len(), 2500);
}

#[tokio::test]
async fn diff_reads_what_is_intact_and_names_the_rest() {
    let mut server = single("diff-damage", &[]).await;
    let kept = fork(&mut server, async |server| {
        for key in ["a", "b", "c"] {
            send(
                server,
                &format!("put {key} {0}<stored-{key}>{0}", "v".repeat(10_000)),
            )
            .await;
        }
        send(server, "defrag").await;
        for key in ["d", "e", "f"] {
            send(server, &format!("put {key} <logged-{key}>")).await;
        }
    })
    .await;
    let missing = |keys: &'static str| Vec::from_iter(words(keys).into_iter().map(|key| (key, "missing")));

    // The log still has its first entry, and replaces the store.
    fs::write(kept.join("identity"), "garbage").unwrap();
    damage(&kept, "store", "<stored-b>");
    let (_, listed, summary) = diff(&kept, &server, &[]);
    assert_states(&listed, &missing("a b c d e f"));
    says(
        &summary["damage"].to_string(),
        &["`store` is corrupt", "`identity`"],
    );
    assert_eq!(summary["unread"], json!([]));

    damage(&kept, "wal-", "<stored-a>");
    damage(&kept, "wal-", "<logged-e>");
    let (code, listed, summary) = diff(&kept, &server, &[]);
    assert_states(&listed, &missing("a c d"));
    says(
        &summary["unread"].to_string(),
        &["the value of b", "missing or damaged", "is intact: put"],
    );
    assert_eq!(code, 1);
}

#[tokio::test]
async fn diff_does_not_let_an_uncommitted_deletion_hide_a_write() {
    let mut cluster = Cluster::start("diff-uncommitted", 2, &["--election-timeout=3000"]).await;
    let other = single("diff-uncommitted-other", &[]).await;
    let at = cluster.leader().await;
    send(&cluster.servers[at], "put k v").await;
    // The commit index is recorded with the next entry.
    send(&cluster.servers[at], "put l v").await;
    cluster.servers[1 - at].kill();
    let leader = &mut cluster.servers[at];
    quorate(
        &["del", "k", "--endpoints", &leader.url(), "--command-timeout=2s"],
        None,
    );
    leader.kill();
    let (_, listed, _) = diff(&leader.data_dir, &other, &["--all"]);
    let committed = listed
        .iter()
        .find(|it| it["key"] == blob("k"))
        .expect("the write");
    assert_eq!(
        (&committed["value"], &committed["committed"]),
        (&blob("v"), &json!(true))
    );
}

#[tokio::test]
async fn diff_covers_consul_and_says_what_the_user_may_not_read() {
    let port = free_port();
    let mut server = single(
        "diff-consul",
        &[&format!("--listen-consul-urls=http://127.0.0.1:{port}")],
    )
    .await;
    let kept = fork(&mut server, async |server| {
        send(server, "put plain 1").await;
        for path in ["kv/app?flags=7", "session/create"] {
            wait_for("Consul's API", async || {
                let (mut stream, mut response) =
                    (TcpStream::connect(("127.0.0.1", port)).ok()?, String::new());
                write!(stream, "PUT /v1/{path} HTTP/1.0\r\nContent-Length: 2\r\n\r\n{{}}").ok()?;
                stream.read_to_string(&mut response).ok()?;
                response.contains(" 200 ").then_some(())
            })
            .await;
        }
    })
    .await;
    for line in [
        "user add root:secret",
        "user grant-role root root",
        "user add guest:secret",
        "auth enable",
    ] {
        send(&server, line).await;
    }
    let (_, listed, summary) = diff(&kept, &server, &["--user=root:secret"]);
    assert_states(
        &listed,
        &[("__quorate/consul/kv/app", "missing"), ("plain", "missing")],
    );
    assert_eq!(listed[0]["value"], blob("{}"));
    assert!(summary["metadata_rows"].as_u64() > Some(0), "{summary}");
    let (code, listed, _) = diff(&kept, &server, &["--user=guest:secret"]);
    assert_states(
        &listed,
        &[("__quorate/consul/kv/app", "denied"), ("plain", "denied")],
    );
    assert_eq!(code, 1);
}

#[tokio::test]
async fn kept_data_is_reported_until_it_is_deleted() {
    let server = single("kept-data", &[]).await;
    let until_kept = async |count: usize| {
        wait_for("the report of kept data", async || {
            let kept = server.admin("repairs", &json!({}))["members"][0]["kept"].take();
            let is_measured = kept.as_array()?.iter().all(|it| it["bytes"].as_u64() > Some(0));
            (kept.as_array()?.len() == count && is_measured).then_some(kept)
        })
        .await
    };
    let metrics = || http_get(server.client_port, "/metrics").unwrap();
    let path = server.data_dir.join("store.outvoted-1");
    fs::copy(server.data_dir.join("store"), &path).unwrap();
    assert_eq!(until_kept(1).await[0]["path"], path.to_str().unwrap());
    says(&metrics(), &["\nquorate_kept_data 1\n"]);
    let (code, text) = run(&["doctor"], &server.url());
    says(
        &unwrapped(&text),
        &["WARNING repairs n1 keeps", "`quorate diff PATH`"],
    );
    assert_eq!(code, 1);
    says(&run(&["status"], &server.url()).1, &["Kept: n1 keeps"]);

    fs::remove_file(path).unwrap();
    until_kept(0).await;
    says(
        &metrics(),
        &["\nquorate_kept_data 0\n", "\nquorate_kept_data_bytes 0\n"],
    );
}

#[tokio::test]
async fn endpoints_of_different_clusters_are_a_problem_even_with_equal_ids() {
    let dir = fresh_dir("twins");
    // The same name and peer URL give the same member ID and cluster ID.
    let peer = format!("http://127.0.0.1:{}", free_port());
    let mut twins = ["a", "b"].map(|name| {
        let (dir, flag) = (
            dir.path().join(name),
            format!("--initial-advertise-peer-urls={peer}"),
        );
        fs::create_dir(&dir).unwrap();
        Server::with_ports(
            &dir,
            "n1",
            (free_port(), free_port()),
            &format!("n1={peer}"),
            &[&flag],
        )
    });
    for twin in &mut twins {
        twin.start_and_serve().await;
    }
    let both = format!("{},{}", twins[0].url(), twins[1].url());
    let (code, text) = run(&["doctor", "--fail-on=critical"], &both);
    says(
        &unwrapped(&text),
        &["CRITICAL endpoints", "belong to different clusters"],
    );
    assert_eq!(code, 1);
    for command in ["status", "status --cluster"] {
        let (code, text) = run(&words(command), &both);
        says(&unwrapped(&text), &["PROBLEM:", "belong to different clusters"]);
        assert_eq!(code, 0);
    }

    let one = format!("{},localhost:{}", twins[0].url(), twins[0].client_port);
    says(&unwrapped(&run(&["doctor"], &one).1), &["ok endpoints"]);
    assert!(!run(&["status"], &one).1.contains("PROBLEM"));
}

#[tokio::test]
async fn a_lone_member_warns_that_it_ignores_the_other_initial_members() {
    const WARNING: &str = "--initial-cluster lists other members";
    let mut server = single("lone-member", &[]).await;
    stop(&mut server).await;
    assert!(!server.log_text().contains(WARNING));
    let (own, other) = (server.peer_url(), free_port());
    server.add_flag(&format!("--initial-cluster=n1={own},n2=http://127.0.0.1:{other}"));
    server.start_and_serve().await;
    wait_for("the warning", async || {
        server.log_text().contains(WARNING).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_repair_without_space_says_what_it_needs_and_what_takes_it() {
    let mut cluster = Cluster::new("repair-space", 3, &[]);
    let Some(disk) = SmallDisk::mount(&cluster.servers[2].data_dir, "400m") else {
        return;
    };
    cluster.servers.iter_mut().for_each(Server::start);
    for n in 0..40 {
        send(
            &cluster.servers[2],
            &format!("put k{n} {0}<mark>{0}", "v".repeat(50_000)),
        )
        .await;
    }
    send(&cluster.servers[2], "defrag").await;
    assert!(!cluster.servers[2].log_text().contains("lists other members"));
    cluster.servers[2].explain("corrupt-store");
    damage(&disk.0, "store", "<mark>");
    for (server, fault) in cluster
        .servers
        .iter()
        .zip(["full-peer", "full-peer", "full-disk"])
    {
        server.explain(fault);
    }
    let ballast = disk.0.join("store.outvoted-1");
    let free = rustix::fs::statvfs(&disk.0).unwrap();
    fs::write(
        &ballast,
        vec![1; (free.f_bavail * free.f_frsize) as usize - (1 << 20)],
    )
    .unwrap();
    let url = cluster.servers[0].url();
    // It ends when the damage is found.
    run(&["scrub"], &url);

    let parts = [
        "n3 cannot repair its store",
        "it needs about",
        "is free",
        "store.outvoted-1 (kept data)",
    ];
    wait_for("the shortage", async || {
        let text = unwrapped(&run(&["doctor"], &url).1);
        parts.iter().all(|part| text.contains(part)).then_some(())
    })
    .await;
    fs::remove_file(ballast).unwrap();
    wait_for("the repair", async || {
        let reports = cluster.servers[0].admin("repairs", &json!({}));
        (reports["members"][2]["state"] == "healthy").then_some(())
    })
    .await;
    assert_eq!(
        cluster.servers[2]
            .log_text()
            .matches("waits for disk space: it needs")
            .count(),
        1
    );
    // A running member would report the unmounting of its disk.
    cluster.servers[2].kill();
}

#[tokio::test]
async fn diff_reads_a_kept_segment_before_and_after_the_log_drops_it() {
    let mut server = single("diff-segment", &[]).await;
    let kept = fork(&mut server, async |server| send(server, "put lost 1").await).await;
    let segment = kept.join("wal-0000000000000001");
    let held = segment.with_extension("kept");
    fs::write(&held, "").unwrap();
    assert_states(&diff(&held, &server, &[]).1, &[("lost", "missing")]);
    fs::rename(segment, &held).unwrap();
    assert_states(&diff(&held, &server, &[]).1, &[("lost", "missing")]);
}
