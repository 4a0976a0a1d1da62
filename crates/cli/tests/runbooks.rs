//! Procedures that were written for etcd, with the program under etcd's name: restores, and what operators do
//! to `member`. The directories in `fixtures/restored-by-etcd` were made by etcd's own tools.

use crate::as_etcd::etcd;
use crate::common;

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use common::{Cluster, QUORATE, Server, ends, free_port, fresh_dir, quorate, quorate_ok, quorate_until_ok};
use common::{refuses, says, wait_for};

fn fixture(name: &str) -> PathBuf {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/restored-by-etcd");
    all.join(name)
}

/// Copies a directory as `cp -r` does, merging it with one that exists.
fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for name in names(from) {
        if from.join(&name).is_dir() {
            copy(&from.join(&name), &to.join(&name));
        } else {
            fs::copy(from.join(&name), to.join(&name)).expect("a copy");
        }
    }
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("a directory");
    let names = entries.map(|entry| entry.expect("an entry").file_name().display().to_string());
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

fn text(path: &Path) -> &str {
    path.to_str().expect("text")
}

fn start_as_etcd(server: &mut Server) {
    let dir = server.log.parent().expect("a directory");
    server.start_by(etcd(dir, server.flags()));
}

async fn serve_as_etcd(server: &mut Server) {
    start_as_etcd(server);
    server.wait_until_led().await;
}

/// Checks that the server ends with code 1 under etcd's name, and that its log has these parts.
async fn refused_as_etcd(server: &mut Server, parts: &[&str]) {
    server.explain("refused-start");
    let earlier = server.log_text().len();
    start_as_etcd(server);
    assert_eq!(server.wait_for_end().await.code(), Some(1));
    says(&server.log_text()[earlier..], parts);
}

async fn put(server: &Server, value: &str) {
    quorate_until_ok(&["put", "a", value, "--endpoints", &server.url()]).await;
}

/// The value of the only key, or nothing.
async fn value(server: &Server) -> String {
    let url = server.url();
    let get = ["get", "a", "--print-value-only", "--endpoints", &url];
    wait_for("an answer", async || {
        let output = quorate(&get, None);
        let value = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        matches!(output.status.code(), Some(0 | 4)).then_some(value)
    })
    .await
}

#[tokio::test]
async fn member_is_all_of_the_state() {
    let dir = fresh_dir("member");
    let mut server = Server::single(dir.path(), &[]);
    let (member, backup) = (server.data_dir.join("member"), dir.path().join("backup"));
    serve_as_etcd(&mut server).await;
    put(&server, "copied").await;
    server.kill();
    assert_eq!(names(&server.data_dir), ["member"]);
    copy(&member, &backup);
    serve_as_etcd(&mut server).await;
    put(&server, "set aside").await;
    server.kill();

    let aside = server.data_dir.join("member.bak");
    fs::rename(&member, &aside).expect("moved away");
    serve_as_etcd(&mut server).await;
    assert_eq!(value(&server).await, "");
    put(&server, "deleted").await;
    server.kill();

    for (replacement, expected) in [
        (None, ""),
        (Some(backup), "copied"),
        (Some(fixture("single/member")), "kept"),
        (Some(aside), "set aside"),
    ] {
        fs::remove_dir_all(&member).expect("deleted");
        if let Some(from) = replacement {
            copy(&from, &member);
        }
        serve_as_etcd(&mut server).await;
        assert_eq!(value(&server).await, expected);
        server.kill();
    }

    // The program finds the data under its own name, too.
    let data_dir = text(&server.data_dir);
    says(&quorate_ok(&["debug", "log", data_dir]), &["SEGMENT"]);
    says(
        &quorate_ok(&["recover", "--data-dir", data_dir, "--dry-run"]),
        &["(n1)"],
    );
    server.start_and_serve().await;
    assert_eq!(value(&server).await, "set aside");
}

#[tokio::test]
async fn a_flat_directory_is_moved_into_member_whole() {
    let dir = fresh_dir("flat");
    let mut server = Server::single(dir.path(), &[]);
    server.start_and_serve().await;
    put(&server, "flat").await;
    let before = names(&server.data_dir);
    let second = etcd(dir.path(), server.flags()).output().expect("it ends");
    ends(&second, 1, &["in use"]);
    assert!(!server.data_dir.join("member").is_dir());
    server.kill();

    // A start that fails leaves the directory as an earlier release can use it.
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let taken = format!(
        "--listen-metrics-urls=http://{}",
        taken.local_addr().expect("an address")
    );
    for (flag, code, said) in [
        (&*taken, 1, "in use"),
        ("--trusted-ca-file=absent.crt", 2, "absent.crt"),
    ] {
        let flags = [server.flags(), &[flag.to_owned()]].concat();
        ends(
            &etcd(dir.path(), &flags).output().expect("it ends"),
            code,
            &[said],
        );
        assert!(!server.data_dir.join("member").is_dir(), "{flag}");
    }

    fs::write(server.data_dir.join("peers.pem"), "of an operator").expect("a file");
    serve_as_etcd(&mut server).await;
    assert_eq!(value(&server).await, "flat");
    assert_eq!(names(&server.data_dir), ["member", "peers.pem"], "of {before:?}");
}

#[tokio::test]
async fn a_path_that_is_one_level_off_is_refused() {
    let dir = fresh_dir("one-level-off");
    let mut server = Server::single(dir.path(), &[]);
    let above = server.data_dir.clone();
    let real = above.join("default.etcd");
    let at = |path: &Path| format!("--data-dir={}", path.display());
    server.add_flag(&at(&real));
    server.start_and_serve().await;
    put(&server, "kept").await;
    // The data is flat in the first round, and nested afterwards.
    for wrong in [&above, &above, &real.join("member")] {
        server.kill();
        let before = names(wrong);
        server.add_flag(&at(wrong));
        refused_as_etcd(
            &mut server,
            &["to use that data, pass --data-dir", "default.etcd. To start"],
        )
        .await;
        assert_eq!(names(wrong), before);
        server.add_flag(&at(&real));
        serve_as_etcd(&mut server).await;
        assert_eq!(value(&server).await, "kept");
    }
}

#[tokio::test]
async fn a_restore_beside_other_data_is_never_ignored() {
    let dir = fresh_dir("two-members");
    let mut server = Server::single(dir.path(), &[]);
    let member = server.data_dir.join("member");
    server.start_and_serve().await;
    put(&server, "old").await;
    server.kill();
    fs::remove_file(&member).expect("the guard against etcd");
    copy(&fixture("single/member"), &member);
    refuses(server.flags(), 1, &["two members", "move member/ away"]).await;
    refused_as_etcd(&mut server, &["two members", "move member/ away"]).await;
    fs::remove_dir_all(&member).expect("removed");
    serve_as_etcd(&mut server).await;
    assert_eq!(value(&server).await, "old");
    server.kill();

    // What `mv` and `cp -r` do if the old `member` is still there.
    for onto in [member.join("member"), member.clone()] {
        copy(&fixture("single/member"), &onto);
        refused_as_etcd(&mut server, &["two members", "replace member/ as a whole"]).await;
        fs::remove_dir_all(member.join("member")).ok();
    }
    fs::remove_dir_all(member.join("quorate")).expect("removed");
    serve_as_etcd(&mut server).await;
    assert_eq!(value(&server).await, "kept");
}

#[tokio::test]
async fn a_cluster_that_etcdutl_has_restored_is_served_with_its_ids() {
    let dir = fresh_dir("restored-cluster");
    // As in etcd's guide, the members start without --initial-cluster and without the token.
    let mut servers = ["n1", "n2", "n3"].map(|name| {
        let own = format!("{name}=unix://{name}:1");
        let listen = format!("--listen-peer-urls=unix://{name}:1");
        let ports = (free_port(), free_port());
        let mut server = Server::with_ports(dir.path(), name, ports, &own, &[&listen]);
        copy(&fixture(name), &server.data_dir);
        start_as_etcd(&mut server);
        server
    });
    for server in &mut servers {
        server.wait_until_led().await;
        assert_eq!(value(server).await, "kept");
        let id = quorate_member::ids::member_id(&[format!("unix://{}:1", server.name)], "restored");
        let header = wait_for("a status", async || server.status().await?.header).await;
        assert_eq!(header.member_id, id.0);
    }
    put(&servers[0], "later").await;
    // Bitnami's start script waits for this line.
    let connected = "established TCP streaming connection with remote peer";
    wait_for(connected, async || {
        servers[0].log_text().contains(connected).then_some(())
    })
    .await;

    // A second start does not convert again, whatever the token.
    servers.iter_mut().for_each(Server::kill);
    for server in &mut servers {
        server.add_flag("--initial-cluster-token=before");
        start_as_etcd(server);
    }
    servers[2].wait_until_led().await;
    assert_eq!(value(&servers[2]).await, "later");
}

#[tokio::test]
async fn a_restore_with_its_log_elsewhere_is_converted_after_an_interruption() {
    let dir = fresh_dir("wal-dir");
    let wal = dir.path().join("wal");
    let mut server = Server::single(dir.path(), &[]);
    copy(&fixture("single"), &server.data_dir);
    fs::rename(server.data_dir.join("member/wal"), &wal).expect("moved");
    refused_as_etcd(&mut server, &["--wal-dir"]).await;

    let interrupted = server.data_dir.join("member/quorate.new");
    fs::create_dir(&interrupted).expect("a directory");
    fs::write(interrupted.join("identity"), "of an earlier attempt").expect("a file");
    server.add_flag(&format!("--wal-dir={}", wal.display()));
    serve_as_etcd(&mut server).await;
    assert_eq!(value(&server).await, "kept");
    let kept = fs::read(server.data_dir.join("member/quorate/etcd/snap/db"));
    let original = fs::read(fixture("single/member/snap/db"));
    assert!(kept.expect("it is kept") == original.expect("a fixture"));
}

#[tokio::test]
async fn a_directory_on_which_etcd_has_run_is_not_converted() {
    let dir = fresh_dir("used");
    let mut server = Server::single(dir.path(), &[]);
    copy(&fixture("used"), &server.data_dir);
    refused_as_etcd(&mut server, &["quorate import --from-etcd"]).await;
    assert_eq!(names(&server.data_dir.join("member")), ["snap", "wal"]);
}

/// Checks that the machine's etcd does not serve from a copy of this directory.
async fn assert_etcd_fails(data_dir: &Path) {
    let dir = fresh_dir("real-etcd");
    let (data, log) = (dir.path().join("data"), dir.path().join("log"));
    copy(data_dir, &data);
    let [client, peer] = [free_port(), free_port()].map(|port| format!("http://127.0.0.1:{port}"));
    let mut command = common::without_settings(Command::new("etcd"));
    command
        .args(["--data-dir", text(&data)])
        .args([
            "--listen-client-urls",
            &client,
            "--advertise-client-urls",
            &client,
        ])
        .args([
            "--listen-peer-urls",
            &peer,
            "--initial-advertise-peer-urls",
            &peer,
        ])
        .arg(format!("--initial-cluster=default={peer}"))
        .stderr(fs::File::create(&log).expect("a log"));
    let Ok(mut etcd) = command.spawn().map(common::Process) else {
        return common::skip("etcd is not installed");
    };
    let said = || fs::read_to_string(&log).expect("a log");
    let status = wait_for("the end of etcd", async || {
        assert!(!said().contains("ready to serve"), "{}", said());
        etcd.0.try_wait().expect("its status")
    })
    .await;
    assert!(!status.success());
    says(&said(), &[text(&data.join("member"))]);
}

#[tokio::test]
async fn etcd_fails_on_new_earlier_and_restored_directories_of_both_layouts() {
    for (tool, guard) in [("quorate", "member"), ("etcdutl", "member/.touch")] {
        let dir = fresh_dir("guarded");
        let mut server = Server::single(dir.path(), &[]);
        let (file, restored) = (dir.path().join("backup.db"), dir.path().join("restored"));
        let guard = server.data_dir.join(guard);
        for _ in ["new", "of an earlier release"] {
            if tool == "quorate" {
                server.start_and_serve().await;
            } else {
                serve_as_etcd(&mut server).await;
            }
            put(&server, "kept").await;
            quorate_ok(&["snapshot", "save", text(&file), "--endpoints", &server.url()]);
            server.kill();
            assert_etcd_fails(&server.data_dir).await;
            fs::remove_dir(&guard)
                .or_else(|_| fs::remove_file(&guard))
                .expect("the guard");
        }

        symlink(QUORATE, dir.path().join(tool)).expect("a link");
        let mut restore = common::without_settings(Command::new(dir.path().join(tool)));
        restore.args(["snapshot", "restore", text(&file), "--data-dir", text(&restored)]);
        ends(&restore.output().expect("it ends"), 0, &[]);
        assert_etcd_fails(&restored).await;
    }
}

#[tokio::test]
async fn a_snapshot_restored_with_only_a_data_dir_is_served_with_the_old_flags() {
    let dir = fresh_dir("only-data-dir");
    let mut server = Server::single(dir.path(), &["--initial-cluster-token=old"]);
    let (file, restored) = (dir.path().join("backup.db"), dir.path().join("restored"));
    serve_as_etcd(&mut server).await;
    put(&server, "saved").await;
    quorate_ok(&["snapshot", "save", text(&file), "--endpoints", &server.url()]);
    server.kill();
    for tool in ["etcdctl", "etcdutl"] {
        symlink(QUORATE, dir.path().join(tool)).expect("a link");
        let restore = |to: &Path| {
            let mut command = common::without_settings(Command::new(dir.path().join(tool)));
            command.args(["snapshot", "restore", text(&file), "--data-dir", text(to)]);
            command.output().expect("it ends")
        };
        ends(&restore(&server.data_dir), 1, &["already"]);
        ends(&restore(&restored), 0, &[]);
        fs::remove_dir_all(server.data_dir.join("member")).expect("removed");
        fs::rename(restored.join("member"), server.data_dir.join("member")).expect("moved");
        serve_as_etcd(&mut server).await;
        assert_eq!(value(&server).await, "saved");
        let list = ["member", "list", "--endpoints", &server.url()];
        wait_for("the member's own name and address", async || {
            let listed = quorate_until_ok(&list).await;
            (listed.contains("n1") && listed.contains(&server.peer_url())).then_some(())
        })
        .await;
        put(&server, "later").await;
        server.kill();
    }
}

#[tokio::test]
async fn a_token_that_is_left_out_is_not_another_one() {
    let dir = fresh_dir("token");
    let mut server = Server::single(dir.path(), &[]);
    let with_token = [server.flags(), &["--initial-cluster-token=first".to_owned()]].concat();
    server.start_by(common::serve_command(&with_token));
    server.wait_until_led().await;
    put(&server, "kept").await;
    server.kill();
    server.start_and_serve().await;
    assert_eq!(value(&server).await, "kept");
}

#[tokio::test]
async fn the_directory_of_another_member_is_refused_unless_a_new_cluster_is_forced() {
    let mut cluster = Cluster::start("other-member", 2, &[]).await;
    put(&cluster.servers[0], "1").await;
    cluster.servers.iter_mut().for_each(Server::kill);
    let first = format!("--data-dir={}", cluster.servers[0].data_dir.display());
    // Without --initial-cluster, only the stored membership shows the mistake.
    let dir = fresh_dir("other-member-unlisted");
    for name in ["n2", "n9"] {
        let ports = (free_port(), free_port());
        let own = format!("{name}=http://127.0.0.1:{}", ports.1);
        let mut server = Server::with_ports(dir.path(), name, ports, &own, &[&first]);
        refused_as_etcd(&mut server, &["belongs to member"]).await;
    }
    cluster.servers[1].add_flag(&first);
    refused_as_etcd(&mut cluster.servers[1], &["belongs to member"]).await;
    cluster.servers[1].add_flag("--force-new-cluster");
    serve_as_etcd(&mut cluster.servers[1]).await;
    assert_eq!(value(&cluster.servers[1]).await, "1");
}

#[tokio::test]
async fn the_only_member_may_be_renamed() {
    let dir = fresh_dir("renamed");
    let mut server = Server::single(dir.path(), &[]);
    serve_as_etcd(&mut server).await;
    put(&server, "kept").await;
    server.kill();
    server.add_flag("--name=other");
    server.add_flag(&format!("--initial-cluster=other={}", server.peer_url()));
    serve_as_etcd(&mut server).await;
    assert_eq!(value(&server).await, "kept");
}

#[tokio::test]
async fn a_member_is_reset_by_deleting_member_and_adding_it_again() {
    let mut cluster = Cluster::new("reset", 3, &[]);
    cluster.servers.iter_mut().for_each(start_as_etcd);
    cluster.leader().await;
    put(&cluster.servers[2], "kept").await;
    let endpoint = cluster.servers[0].url();
    let reset = &mut cluster.servers[2];
    reset.kill();
    fs::remove_dir_all(reset.data_dir.join("member")).expect("deleted");
    // The removal is refused until the others have been connected for a while.
    wait_for("the removal", async || {
        quorate(&["member", "remove", "n3", "--endpoints", &endpoint], None);
        let listed = quorate_until_ok(&["member", "list", "--endpoints", &endpoint]).await;
        (!listed.contains(&reset.peer_url())).then_some(())
    })
    .await;
    reset.explain("rejoin");
    common::add_member("n3", &reset.peer_url(), &endpoint).await;
    reset.add_flag("--initial-cluster-state=existing");
    serve_as_etcd(reset).await;
    assert_eq!(value(reset).await, "kept");
}

#[tokio::test]
async fn files_of_launchers_do_no_harm_but_remains_of_a_member_do() {
    let dir = fresh_dir("launchers");
    let mut server = Server::single(dir.path(), &[]);
    for (file, said) in [
        ("wal-0000000000000001", "'identity' file is missing"),
        ("member/quorate/store", "'identity' file is missing"),
        ("member/wal/0-0.wal", "(member/wal)"),
        ("member/member/quorate/identity", "(member/member)"),
        ("default.etcd/member/snap/db", "etcd data"),
        (".quorate-restore-1/snapshot.db", "incomplete restore"),
    ] {
        let file = server.data_dir.join(file);
        fs::create_dir_all(file.parent().expect("a directory")).expect("directories");
        fs::write(file, "remains").expect("a file");
        refused_as_etcd(&mut server, &[said]).await;
        fs::remove_dir_all(&server.data_dir).expect("removed");
    }
    copy(&fixture("used/member"), &server.data_dir.join("member.old"));
    for file in ["config", "new_member_envs"] {
        fs::write(server.data_dir.join(file), "of a launcher").expect("a file");
    }
    serve_as_etcd(&mut server).await;
    put(&server, "1").await;
}

#[tokio::test]
async fn restores_write_only_inside_the_data_directory() {
    let dir = fresh_dir("own-directory");
    let (archive, file) = (dir.path().join("archive"), dir.path().join("backup.db"));
    let mut server = Server::single(dir.path(), &[&format!("--backup-to={}", archive.display())]);
    server.start_and_serve().await;
    quorate_ok(&["snapshot", "save", text(&file), "--endpoints", &server.url()]);
    wait_for("a backup", async || {
        let status = quorate(&["backup", "status", "--from", text(&archive)], None);
        status.status.success().then_some(())
    })
    .await;
    server.terminate();
    server.wait_for_end().await;

    let (parent, etcds) = (dir.path().join("lib"), fixture("used"));
    let data_dir = parent.join("quorate");
    let run = |args: &[&str]| {
        let mut command = Command::new(QUORATE);
        command.args(args).args(["--data-dir", text(&data_dir)]);
        command
            .env("TMPDIR", parent.join("absent"))
            .output()
            .expect("it ends")
    };
    let restore = ["restore", "--from", text(&archive)];
    for args in [
        ["snapshot", "restore", text(&file)],
        ["import", "--from-etcd", text(&etcds)],
        restore,
    ] {
        fs::create_dir_all(&data_dir).expect("a directory");
        // Permissions do not stop root, but every entry that comes or goes changes this time.
        let handle = fs::File::open(&parent).expect("a directory");
        handle.set_modified(UNIX_EPOCH).expect("a time");
        ends(&run(&args), 0, &[]);
        let modified = handle.metadata().and_then(|about| about.modified());
        assert_eq!(modified.expect("a time"), UNIX_EPOCH, "{args:?}");
        fs::remove_dir_all(&data_dir).expect("removed");
    }

    ends(&run(&[&restore[..], &["--at", "1000"]].concat()), 1, &[]);
    crate::snapshots::assert_only_marked(&data_dir);
    copy(
        &fixture("used/member/snap"),
        &data_dir.join(".quorate-restore-notes"),
    );
    copy(&fixture("used/member/snap"), &data_dir.join(".quorate-restore-1"));
    ends(&run(&restore), 0, &[]);
    let mut left = names(&data_dir);
    left.retain(|name| name.starts_with('.'));
    assert_eq!(left, [".quorate-restore-notes"]);
}

#[tokio::test]
async fn a_member_whose_directory_is_moved_away_stops_and_is_not_restarted() {
    let dir = fresh_dir("moved-away");
    let mut server = Server::single(dir.path(), &[]);
    serve_as_etcd(&mut server).await;
    put(&server, "kept").await;
    let (member, aside) = (server.data_dir.join("member"), dir.path().join("aside"));
    server.explain("lost-data-while-running");
    fs::rename(&member, &aside).expect("moved away");
    assert_eq!(server.wait_for_end().await.code(), Some(5));
    says(&server.log_text(), &[text(&member), "deleted, moved or replaced"]);

    fs::rename(&aside, &member).expect("put back");
    serve_as_etcd(&mut server).await;
    assert_eq!(value(&server).await, "kept");
}
