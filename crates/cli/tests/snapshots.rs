//! `quorate snapshot`: a cluster is saved, and another one begins with it. `checks/protocols/etcd` does the same
//! with etcd's tools.

use crate::common;

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use common::load::all_keys;
use common::{Cluster, Process, Server, add_member, quorate, quorate_ok, refuses, wait_for};
use rustix::process::Signal;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_saved_cluster_begins_again_with_three_members_and_grows() {
    let old = Cluster::start("snapshot", 1, &[]).await;
    let endpoints = old.endpoints();
    for n in 0..20 {
        quorate_ok(&[
            "put",
            &format!("k{}", n % 7),
            &n.to_string(),
            "--endpoints",
            &endpoints,
        ]);
    }
    let before = all_keys(&old.servers[0]).await;
    let mut new = Cluster::new("restored", 3, &[]);
    let file = new.dir.path().join("backup.db");
    let file = file.to_str().expect("text");
    let said = quorate_ok(&["snapshot", "save", file, "--endpoints", &endpoints]);
    assert!(said.contains("revision 21 with 7 keys"), "{said}");
    let mode = fs::metadata(file).expect("a file").permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "values are nobody else's business");
    let status = quorate_ok(&["snapshot", "status", file, "-o", "json"]);
    let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
    assert_eq!(
        (&status["revision"], &status["totalKey"]),
        (&21.into(), &7.into())
    );

    let verified = quorate_ok(&["snapshot", "verify", file]);
    assert!(verified.contains("it gives revision 21"), "{verified}");

    for server in &new.servers {
        let restored = quorate(&restore(file, server), None);
        assert!(restored.status.success(), "{restored:?}");
    }
    let again = quorate(&restore(file, &new.servers[0]), None);
    assert_eq!(again.status.code(), Some(1), "there is data already");
    for server in &mut new.servers {
        server.start();
    }
    new.leader().await;
    assert_eq!(all_keys(&new.servers[2]).await, before);

    // The newcomer gets the whole state, and not only what was written since.
    let mut newcomer = new.newcomer("n4");
    add_member("n4", &newcomer.peer_url(), &new.endpoints())
        .await
        .expect("added");
    newcomer.start_and_serve().await;
    assert_eq!(all_keys(&newcomer).await, before);
}

#[tokio::test]
async fn a_member_that_has_just_started_saves_all_that_was_acknowledged() {
    let mut cluster = Cluster::start("early", 3, &[]).await;
    quorate_ok(&["put", "a", "1", "--endpoints", &cluster.endpoints()]);
    for server in &mut cluster.servers {
        server.kill();
        server.add_flag("--election-timeout=20000");
    }
    // A member that runs alone cannot know that the put in its log is committed.
    let (first, others) = cluster.servers.split_first_mut().expect("three servers");
    first.start();
    wait_for("an answer", async || first.status().await).await;
    let (url, file) = (first.url(), cluster.dir.path().join("early.db"));
    let saving = std::thread::spawn(move || {
        quorate_ok(&[
            "snapshot",
            "save",
            file.to_str().expect("text"),
            "--endpoints",
            &url,
        ])
    });
    let series = r#"grpc_server_started_total{grpc_method="Snapshot",grpc_service="etcdserverpb.Maintenance",grpc_type="server_stream"} 1"#;
    wait_for("the request", async || {
        let mut stream = TcpStream::connect(("127.0.0.1", first.client_port)).ok()?;
        stream
            .write_all(b"GET /metrics HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")
            .ok()?;
        let mut page = String::new();
        stream.read_to_string(&mut page).ok()?;
        page.contains(series).then_some(())
    })
    .await;
    others.iter_mut().for_each(Server::start);
    let said = saving.join().expect("saved");
    assert!(said.contains("revision 2 with 1 key ("), "{said}");
}

#[tokio::test]
async fn a_checksum_is_skipped_when_asked_and_not_in_silence() {
    let dir = common::fresh_dir("checksums");
    let mut server = Server::single(dir.path(), &[]);
    server.start_and_serve().await;
    quorate_ok(&["put", "a", "1", "--endpoints", &server.url()]);
    let file = dir.path().join("backup.db");
    let name = file.to_str().expect("text");
    quorate_ok(&["snapshot", "save", name, "--endpoints", &server.url()]);
    let verify = ["snapshot", "verify", name, "--skip-hash-check"];
    let said = || {
        let output = quorate(&verify, None);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{said}");
        said
    };
    assert!(!said().contains("warning"));

    let mut bytes = fs::read(&file).expect("a snapshot");
    *bytes.last_mut().expect("a checksum") ^= 1;
    fs::write(&file, &bytes).expect("written");
    assert!(said().contains("checksum mismatch"));
    let output = quorate(&["snapshot", "status", name], None);
    assert_eq!(output.status.code(), Some(1));

    // A database as etcd has it in its data directory.
    fs::write(&file, &bytes[..bytes.len() - 32]).expect("written");
    assert!(!said().contains("warning"));
    quorate_ok(&["snapshot", "status", name]);
    let output = quorate(&verify[..3], None);
    assert_eq!(output.status.code(), Some(1));
}

/// The command that makes a member's data directory, with the flags that the member is started with.
fn restore<'a>(file: &'a str, server: &'a Server) -> Vec<&'a str> {
    let wanted = [
        "--name",
        "--data-dir",
        "--initial-cluster=",
        "--initial-cluster-token",
    ];
    let flags = server.flags().iter().map(String::as_str);
    let flags = flags.filter(|flag| wanted.iter().any(|wanted| flag.starts_with(wanted)));
    ["snapshot", "restore", file].into_iter().chain(flags).collect()
}

#[test]
fn a_snapshot_that_cannot_be_used_is_refused_and_nothing_is_restored() {
    let dir = common::fresh_dir("no-snapshot");
    let (file, data) = (dir.path().join("backup.db"), dir.path().join("data"));
    fs::write(&file, "not a database").expect("written");
    let (file, data_dir) = (file.to_str().expect("text"), data.to_str().expect("text"));
    let target = format!("--data-dir={data_dir}");
    let restore = ["snapshot", "restore", file, &target];
    for (args, code, why) in [
        (&restore[..], 1, "not an etcd database"),
        (&["snapshot", "status", "absent.db"], 1, "No such file"),
        (&["snapshot", "verify", file], 1, "not an etcd database"),
        (
            &[&restore[..], &["--bump-revision=-5"]].concat(),
            2,
            "--bump-revision",
        ),
        (&["import", "--from-etcd", "absent", &target], 1, "No such file"),
        (
            &[
                "import",
                "--from-etcd",
                "a",
                "--from-etcd",
                "b",
                "--wal-dir",
                "c",
                &target,
            ],
            2,
            "goes with one directory",
        ),
    ] {
        let output = quorate(args, None);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(code) && said.contains(why),
            "{args:?}: {said}"
        );
    }
    assert_only_marked(&data);
}

/// Checks that a failed command has left nothing in a data directory but the marker that keeps servers out.
#[track_caller]
pub fn assert_only_marked(dir: &Path) {
    let entries = fs::read_dir(dir).expect("a directory");
    let names: Vec<_> = entries
        .map(|entry| entry.expect("an entry").file_name())
        .collect();
    assert_eq!(names, [".quorate-restore-pending"]);
}

fn without_data_dir(server: &Server) -> Vec<String> {
    let flags = server
        .flags()
        .iter()
        .filter(|flag| !flag.starts_with("--data-dir"));
    flags.cloned().collect()
}

/// The log of a server that must refuse to start.
async fn refusal_of(command: Command, log_dir: &Path) -> String {
    let mut server = Server::single(log_dir, &[]);
    let earlier = server.log_text().len();
    server.explain("refused-start");
    server.start_by(command);
    assert_eq!(server.wait_for_end().await.code(), Some(1));
    server.log_text().split_off(earlier)
}

#[tokio::test]
async fn a_joining_member_ignores_an_old_restore() {
    let cluster = Cluster::start("join-beside-restore", 1, &[]).await;
    let url = cluster.servers[0].url();
    let mut newcomer = cluster.newcomer("n2");
    let volume = newcomer.data_dir.clone();
    let file = volume.with_extension("db").display().to_string();
    quorate_ok(&["snapshot", "save", &file, "--endpoints", &url]);
    quorate_ok(&[
        "snapshot",
        "restore",
        &file,
        &format!("--data-dir={}", volume.display()),
    ]);
    quorate_ok(&["put", "a", "later", "--endpoints", &url]);

    add_member("n2", &newcomer.peer_url(), &url).await;
    let mut serve = common::serve_command(&without_data_dir(&newcomer));
    serve.current_dir(&volume);
    newcomer.start_by(serve);
    newcomer.wait_until_led().await;
    assert_eq!(all_keys(&newcomer).await["a"].value, "later");
}

#[tokio::test]
async fn no_server_starts_after_a_failed_restore_until_one_succeeds() {
    let dir = common::fresh_dir("failed-restore");
    let mut server = Server::single(dir.path(), &[]);
    server.start_and_serve().await;
    quorate_ok(&["put", "a", "kept", "--endpoints", &server.url()]);
    let [file, absent] = ["backup.db", "absent"].map(|name| dir.path().join(name).display().to_string());
    quorate_ok(&["snapshot", "save", &file, "--endpoints", &server.url()]);
    server.kill();

    let (restore, closed) = (
        restore(&file, &server),
        format!("127.0.0.1:{}", common::free_port()),
    );
    let (member, data_dir) = (&restore[3..], server.data_dir.display().to_string());
    let flags: Vec<&str> = server.flags().iter().map(String::as_str).collect();
    for (command, flags) in [
        (&["snapshot", "restore", &absent][..], member),
        (&["restore", "--from", &absent], member),
        (
            &["restore", "--from", &absent, "--initial-cluster=mistyped"],
            &["--data-dir", &data_dir],
        ),
        (&["import", "--from-etcd", &absent], member),
        (&["import", "--from-zookeeper", &absent], member),
        (&["migrate", "--from", &closed, "--"], &flags),
    ] {
        fs::remove_dir_all(&server.data_dir).expect("removed");
        assert!(!quorate(&[command, flags].concat(), None).status.success());
        refuses(
            server.flags(),
            1,
            &["incomplete restore", ".quorate-restore-pending"],
        )
        .await;
    }

    // A file that was there before the first attempt is refused, however often it is repeated.
    let copy = server.data_dir.join("backup.db");
    fs::remove_file(server.data_dir.join(".quorate-restore-pending")).expect("removed");
    fs::copy(&file, &copy).expect("copied");
    for _ in 0..2 {
        common::ends(
            &quorate(&restore, None),
            1,
            &["not empty", ".quorate-restore-pending"],
        );
    }
    for default in [&[][..], &["--data-dir=quorate.data".to_owned()]] {
        let mut serve = common::serve_command(&[&without_data_dir(&server), default].concat());
        serve.current_dir(&server.data_dir);
        common::says(
            &refusal_of(serve, dir.path()).await,
            &["./.quorate-restore-pending"],
        );
    }

    // One that is added later is kept, unless the restore needs its name.
    fs::remove_file(&copy).expect("removed");
    assert!(
        !quorate(&[&["snapshot", "restore", &absent], member].concat(), None)
            .status
            .success()
    );
    let store = server.data_dir.join("store");
    fs::copy(&file, &store).expect("copied");
    common::ends(&quorate(&restore, None), 1, &["not empty"]);
    fs::rename(&store, &copy).expect("renamed");
    quorate_ok(&restore);
    assert!(copy.exists() && !server.data_dir.join(".quorate-restore-pending").exists());
    // The server's directory is in the volume, and the restore went to the volume itself.
    let inside = [format!(
        "--data-dir={}",
        server.data_dir.join("quorate").display()
    )];
    refuses(
        &[server.flags(), &inside].concat(),
        1,
        &["contains no member data, but"],
    )
    .await;
    server.start_and_serve().await;
    assert_eq!(all_keys(&server).await["a"].value, "kept");
}

#[tokio::test]
async fn no_server_starts_after_a_signal_during_a_download() {
    let dir = common::fresh_dir("interrupted-download");
    let server = Server::single(dir.path(), &[]);
    for signal in [Signal::TERM, Signal::INT, Signal::KILL] {
        // An object store that never answers.
        let store = TcpListener::bind("127.0.0.1:0").expect("a port");
        store.set_nonblocking(true).expect("a socket");
        let mut command = Command::new(common::QUORATE);
        command
            .args(["restore", "--from", "s3://bucket/path", "--data-dir"])
            .arg(&server.data_dir)
            .env_clear()
            .env(
                "AWS_ENDPOINT",
                format!("http://{}", store.local_addr().expect("an address")),
            )
            .envs([("AWS_ACCESS_KEY_ID", "dummy"), ("AWS_SECRET_ACCESS_KEY", "dummy")]);
        let mut restore = Process(command.spawn().expect("it starts"));
        let _request = wait_for("a request", async || store.accept().ok()).await;
        restore.signal(signal);
        wait_for("its end", async || restore.0.try_wait().expect("a status")).await;
        refuses(server.flags(), 1, &["incomplete restore"]).await;
        fs::remove_dir_all(&server.data_dir).expect("removed");
    }
}
