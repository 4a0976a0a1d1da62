//! Whatever the umask is, the files that commands create are for their owner only.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::common::{Process, QUORATE, Server, ends, fresh_dir, ports, wait_for, without_settings, words};

const ZOOKEEPER: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../backup/tests/fixtures/zookeeper/3.9"
);

/// `quorate` in this directory, with the umask 0.
fn unmasked(dir: &Path) -> Command {
    let mut command = Command::new("sh");
    command
        .args(["-c", "umask 0; exec \"$0\" \"$@\"", QUORATE])
        .current_dir(dir);
    without_settings(command)
}

/// Adds the paths below `dir` that have any of these permissions.
fn find(dir: &Path, mask: u32, found: &mut Vec<String>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        // A running server renames and deletes files.
        let Ok(about) = path.symlink_metadata() else {
            continue;
        };
        let mode = about.permissions().mode() & 0o777;
        if mode & mask != 0 {
            found.push(format!("{mode:o} {}", path.display()));
        }
        if about.is_dir() {
            find(&path, mask, found);
        }
    }
}

#[track_caller]
fn has_none(dir: &Path, mask: u32) {
    let mut found = Vec::new();
    find(dir, mask, &mut found);
    assert!(found.is_empty(), "{found:#?}");
}

#[tokio::test]
async fn no_command_leaves_data_readable_by_others() {
    let (dir, logs) = (fresh_dir("private"), fresh_dir("private-logs"));
    let dir = dir.path();
    let run = |line: &str| unmasked(dir).args(words(line)).output().unwrap();
    let flags = [
        "--backup-to=archive",
        "--audit-log=audit.log",
        "--log-outputs=stderr,server.log",
    ];
    let mut server = Server::single(logs.path(), &flags);
    server.add_flag("--data-dir=data");
    let member = format!("--name=n1 --initial-cluster=n1={}", server.peer_url());
    let import = run(&format!(
        "import --from-zookeeper {ZOOKEEPER} --data-dir=data {member}"
    ));
    ends(&import, 0, &[]);
    let mut serve = unmasked(dir);
    serve.arg("serve").args(server.flags());
    server.start_by(serve);
    server.wait_until_led().await;
    let endpoints = format!("--endpoints {} --command-timeout=100s", server.url());
    wait_for("a restore", async || {
        run("restore --from archive --data-dir=restored/a")
            .status
            .success()
            .then_some(())
    })
    .await;
    for line in [
        &format!("snapshot save saved.db {endpoints}"),
        "snapshot restore saved.db --data-dir=restored/b",
        "export saved.db --to-zookeeper exported/zookeeper",
    ] {
        ends(&run(line), 0, &[]);
    }
    // Its exit code is about the findings.
    run(&format!("doctor --bundle bundle.json {endpoints}"));
    for name in ["bundle.json", "audit.log", "server.log"] {
        assert!(dir.join(name).exists(), "{name}");
    }
    has_none(dir, 0o077);

    let mask = run(&format!("lock l {endpoints} -- sh -c umask")).stdout;
    assert_eq!(mask, b"0000\n", "the user's command keeps the user's umask");
}

#[test]
fn the_demo_keeps_its_files_private() {
    let dir = fresh_dir("private-demo");
    let line = format!(
        "demo --nodes=1 --data-dir=demo --console-port=0 --base-port={}",
        ports::free_pairs(1)
    );
    let mut demo = unmasked(dir.path());
    let mut demo = Process(demo.args(words(&line)).stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(demo.0.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("leader")));
    has_none(dir.path(), 0o077);
}

#[test]
fn certificates_are_public_but_nobody_else_can_replace_them() {
    let dir = fresh_dir("private-certs");
    let create = words("cert create certs --client a");
    ends(&unmasked(dir.path()).args(create).output().unwrap(), 0, &[]);
    has_none(dir.path(), 0o022);
    let mode = |name| dir.path().join(name).metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(
        ["certs", "certs/ca.crt", "certs/a.key"].map(mode),
        [0o755, 0o644, 0o600]
    );
}
