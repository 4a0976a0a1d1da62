//! `quorate import --from-zookeeper`: its flags, output and exit codes. `quorate-backup` tests the file formats.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::common::{Cluster, ends, fresh_dir, quorate, quorate_until_ok, says};

const FIXTURE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../backup/tests/fixtures/zookeeper/3.9"
);

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect()
}

/// Copies the fixture's snapshots and logs into the directories `data` and `logs`.
fn split_copy(dir: &Path) -> [PathBuf; 2] {
    let (data, logs) = (dir.join("data"), dir.join("logs"));
    for (path, bytes) in contents(&Path::new(FIXTURE).join("version-2")) {
        let name = path.file_name().unwrap().to_str().unwrap();
        let target = if name.starts_with("log.") { &logs } else { &data };
        fs::create_dir_all(target).unwrap();
        fs::write(target.join(name), bytes).unwrap();
    }
    [data, logs]
}

#[tokio::test]
async fn members_that_import_the_same_files_form_a_cluster() {
    let mut cluster = Cluster::new("import-zookeeper", 2, &[]);
    let [data, logs] = split_copy(cluster.dir.path());
    let before = [contents(&data), contents(&logs)];
    let sources = [&[FIXTURE][..], &[text(&data), "--data-log-dir", text(&logs)]];
    for (server, source) in cluster.servers.iter_mut().zip(sources) {
        let is_shared = |flag: &&str| {
            ["--name=", "--data-dir=", "--initial-cluster"]
                .iter()
                .any(|it| flag.starts_with(it))
        };
        let member: Vec<&str> = server
            .flags()
            .iter()
            .map(String::as_str)
            .filter(is_shared)
            .collect();
        let output = quorate(&[&["import", "--from-zookeeper"], source, &member].concat(), None);
        ends(&output, 0, &["warning: quotas are not supported"]);
        let summary = [
            "matches the digest",
            "Imported 18 nodes and 2 sessions.",
            "--listen-zookeeper-urls",
        ];
        says(&String::from_utf8_lossy(&output.stdout), &summary);
        server.start();
    }
    let leader = cluster.leader().await;
    let expected = fs::read_to_string(Path::new(FIXTURE).join("expected")).unwrap();
    let zxid: i64 = expected.split_whitespace().last().unwrap().parse().unwrap();
    let status = cluster.servers[leader].status().await.expect("a status");
    assert_eq!(status.header.unwrap().revision, zxid);
    assert_eq!([contents(&data), contents(&logs)], before);

    let url = cluster.servers[leader].url();
    let run = async |words: &[&str]| quorate_until_ok(&[words, &["--endpoints", &url]].concat()).await;
    for key in ["__a", "__z"] {
        run(&["put", key, "value"]).await;
    }
    let preview = ["del", "--prefix", "__", "--dry-run"];
    assert_eq!(run(&preview).await, "2 keys would be deleted\n  __a\n  __z\n");
    let delete = ["del", "--prefix", "__"];
    let output = quorate(&[&delete[..], &["--endpoints", &url]].concat(), None);
    if output.status.code() == Some(3) {
        // The outcome is unknown, and so is the count of a second attempt.
        run(&delete).await;
    } else {
        ends(&output, 0, &[]);
        assert_eq!(String::from_utf8_lossy(&output.stdout), "2 keys deleted\n");
    }
    assert_eq!(run(&preview).await, "0 keys would be deleted\n");
}

#[test]
fn the_directory_with_the_most_recent_log_is_used() {
    let dir = fresh_dir("import-zookeeper-several");
    let older = Path::new(FIXTURE).with_file_name("3.4");
    let sources = [text(&older), FIXTURE, text(&older)].map(|dir| ["--from-zookeeper", dir]);
    let import = [
        &["import", "--data-dir", text(dir.path())],
        sources.as_flattened(),
    ]
    .concat();
    let with_logs = [&import[..], &["--data-log-dir", FIXTURE]].concat();
    ends(&quorate(&with_logs, None), 2, &["requires a single directory"]);
    ends(&quorate(&import, None), 0, &[&format!("Using {FIXTURE},")]);
}

#[test]
fn problems_are_reported_together_and_nothing_is_imported() {
    let dir = fresh_dir("import-zookeeper-problems");
    let [data, logs] = split_copy(dir.path());
    let target = dir.path().join("target");
    let import = |flags: &[&str]| quorate(&[&["import", "--data-dir", text(&target)], flags].concat(), None);
    let source = ["--from-zookeeper", text(&data)];
    let import_with = |flags: &[&str]| import(&[&source, flags].concat());

    ends(&import(&[]), 2, &["--from-etcd", "--from-zookeeper"]);
    ends(&import_with(&["--from-etcd", "a"]), 2, &["cannot be used with"]);
    ends(&import_with(&["--wal-dir", "a"]), 2, &["cannot be used with"]);
    ends(
        &import(&["--from-etcd", "a", "--data-log-dir", "b"]),
        2,
        &["cannot be used with"],
    );
    ends(
        &import_with(&["--name", "stranger"]),
        1,
        &["--data-log-dir", "stranger"],
    );

    let (log, mut bytes) = contents(&logs).pop_last().unwrap();
    bytes[40] ^= 1;
    fs::write(&log, bytes).unwrap();
    let parts = [text(&log), "offset 16", "checksum", "another server's directory"];
    ends(&import_with(&["--data-log-dir", text(&logs)]), 1, &parts);
    crate::snapshots::assert_only_marked(&target);
}
