//! How a server starts: its directory, its addresses, its environment, and its messages to the service
//! manager. If it does not start, the log says why.

use crate::common;

use std::fs;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::Command;

use common::{
    Cluster, QUORATE, Server, free_port, fresh_dir, ports, quorate, quorate_ok, refuses, says, serve_command,
};
use common::{run_to_end, single, wait_for, words};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmType};

/// The names of everything in the directory, at any depth.
fn everything_in(dir: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(everything_in(&path));
        }
        found.push(path.display().to_string());
    }
    found.sort();
    found
}

#[test]
fn a_free_port_can_be_used_while_a_process_holds_the_socket_that_checked_it() {
    let port = free_port();
    let inherited = ports::look_at(port).expect("a free port");
    let listener = TcpListener::bind(("127.0.0.1", port)).expect("nobody listens");
    assert!(
        !ports::is_free(port),
        "a port that is listened on is seen as taken"
    );
    drop((listener, inherited));
    assert_ne!(free_port(), port, "no port is given twice");
}

#[tokio::test]
async fn a_server_does_not_start_among_somebody_elses_files() {
    let dir = fresh_dir("foreign");
    for (files, said) in [
        (
            &["member/snap/db", "member/wal/0-0.wal"][..],
            &["etcd data.", "quorate import --from-etcd"][..],
        ),
        (
            &["snap/db", "wal/0-0.wal"],
            &["etcd data.", "quorate import --from-etcd"],
        ),
        (
            &["PG_VERSION", "base/1/112", "global/1", "pg_wal/1"],
            &["(PG_VERSION, base, global and 1 more)", "quorate.data"],
        ),
        (&[".bashrc", "snap/firefox"], &["(.bashrc, snap)", "quorate.data"]),
        (&["peers", "routes"], &["(peers, routes)", "quorate.data"]),
        (
            &["wal-0000000000000001", "boots", "LOCK"],
            &["'identity' file is missing", "member replace"],
        ),
    ] {
        let mut server = Server::single(dir.path(), &[]);
        for file in files {
            let file = server.data_dir.join(file);
            fs::create_dir_all(file.parent().expect("a directory")).expect("directories");
            fs::write(file, "theirs").expect("a file");
        }
        let before = everything_in(&server.data_dir);
        refuses(server.flags(), 1, said).await;
        assert_eq!(everything_in(&server.data_dir), before, "nothing was touched");

        // The advice in the message works.
        let own = server.data_dir.join("quorate.data");
        server.add_flag(&format!("--data-dir={}", own.display()));
        server.start_and_serve().await;
        server.kill();
        fs::remove_dir_all(&server.data_dir).expect("the directory goes");
    }
}

/// Moves the server to the directory `quorate` of a volume on which Bitnami's chart has left etcd's data.
fn use_volume_of_etcd(server: &mut Server) -> PathBuf {
    let volume = server.data_dir.with_extension("volume");
    fs::create_dir_all(volume.join("data/member/snap")).expect("directories");
    fs::write(volume.join("data/member/snap/db"), "theirs").expect("a file");
    server.data_dir = volume.join("quorate");
    server.add_flag(&format!("--data-dir={}", server.data_dir.display()));
    volume
}

/// Starts the server with this value of the variable that the chart sets.
fn start_as_pod(server: &mut Server, value: &str) {
    let mut command = serve_command(server.flags());
    command.env("QUORATE_REFUSE_ETCD_VOLUME", value);
    server.start_by(command);
}

/// Checks that such a start ends with this code and adds this text to the log.
async fn pod_refuses(server: &mut Server, value: &str, code: i32, said: &str) {
    let before = fs::read(&server.log).map_or(0, |log| log.len());
    server.explain("refused-start");
    start_as_pod(server, value);
    assert_eq!(server.wait_for_end().await.code(), Some(code));
    says(&server.log_text()[before..], &[said]);
}

#[tokio::test]
async fn only_the_chart_refuses_to_bootstrap_on_a_volume_of_etcd() {
    let dir = fresh_dir("bitnami");
    let mut server = Server::single(dir.path(), &[]);
    let volume = use_volume_of_etcd(&mut server);
    let before = everything_in(&volume);
    pod_refuses(&mut server, "true", 1, "beside etcd's data").await;
    pod_refuses(&mut server, "yes", 2, "must be true or false").await;
    assert_eq!(everything_in(&volume), before, "nothing was touched");

    server.start_and_serve().await;
    server.kill();
    // Now the member has its own data.
    start_as_pod(&mut server, "true");
    server.wait_until_led().await;
    server.kill();
    server.wipe();
    start_as_pod(&mut server, "false");
    server.wait_until_led().await;
    server.kill();
    server.wipe();

    // The advice in the message works, but a directory that cannot be read may have data. Even root cannot read a loop.
    fs::rename(volume.join("data"), volume.join("old")).expect("renamed");
    symlink("data", volume.join("data")).expect("a link");
    pod_refuses(&mut server, "true", 1, "cannot look for etcd's data").await;
    fs::remove_file(volume.join("data")).expect("the link goes");
    start_as_pod(&mut server, "true");
    server.wait_until_led().await;
}

#[tokio::test]
async fn a_member_joins_on_a_volume_of_etcd() {
    let cluster = Cluster::start("bitnami-joins", 1, &[]).await;
    let mut newcomer = cluster.newcomer("n2");
    use_volume_of_etcd(&mut newcomer);
    common::add_member("n2", &newcomer.peer_url(), &cluster.endpoints()).await;
    start_as_pod(&mut newcomer, "true");
    newcomer.wait_until_led().await;
}

#[tokio::test]
async fn a_damaged_member_on_a_volume_of_etcd_gets_its_own_remedy() {
    let dir = fresh_dir("bitnami-damaged");
    let mut server = Server::single(dir.path(), &[]);
    use_volume_of_etcd(&mut server);
    server.start_and_serve().await;
    server.kill();
    server.explain("lost-data");
    fs::remove_file(server.data_dir.join("identity")).expect("an identity");
    pod_refuses(&mut server, "true", 1, "'identity' file is missing").await;
}

#[tokio::test]
async fn the_command_that_a_server_prints_takes_over_the_data_of_etcd() {
    let dir = fresh_dir("etcd");
    let mut old = Server::single(dir.path(), &[]);
    old.start_and_serve().await;
    quorate_ok(&["put", "a", "1", "--endpoints", &old.url()]);
    // A snapshot is a database of etcd, and an empty log has nothing later.
    let (around, etcds) = (
        dir.path().join("its data"),
        dir.path().join("its data/default.etcd"),
    );
    for part in ["snap", "wal"] {
        fs::create_dir_all(etcds.join("member").join(part)).expect("a directory");
    }
    let database = etcds.join("member/snap/db");
    let database = database.to_str().expect("text");
    quorate_ok(&["snapshot", "save", database, "--endpoints", &old.url()]);
    fs::write(etcds.join("member/wal/0-0.wal"), [0; 8]).expect("a log");

    let made = dir.path().join("its data/default.etcd.quorate");
    for named in [&around, &etcds, &etcds.join("member")] {
        let mut server = Server::single(dir.path(), &["--initial-cluster-token=its"]);
        server.add_flag(&format!("--data-dir={}", named.display()));
        let (code, text) = run_to_end(server.flags()).await;
        assert_eq!(code, 1, "{text}");
        let next = format!("start the server with --data-dir '{}'", made.display());
        assert!(text.contains(&next), "{text}");
        let printed = text.lines().find(|line| line.starts_with("  quorate import "));
        let printed = printed.unwrap_or_else(|| panic!("a command in {text}"));
        let program = Path::new(QUORATE).parent().expect("a directory").display();
        let command = format!("PATH={program}:$PATH; {printed}");
        let imported = Command::new("sh")
            .arg("-c")
            .arg(command)
            .output()
            .expect("a shell");
        assert!(imported.status.success(), "{printed}: {imported:?}");
        server.add_flag(&format!("--data-dir={}", made.display()));
        server.start_and_serve().await;
        let get = ["get", "a", "--print-value-only", "--endpoints", &server.url()];
        assert_eq!(quorate_ok(&get), "1");
        server.kill();
        fs::remove_dir_all(&made).expect("the directory goes");
    }

    let around = around.to_str().expect("text");
    let target = format!("--data-dir={}", dir.path().join("refused").display());
    let refused = quorate(&["import", "--from-etcd", around, &target], None);
    let said = String::from_utf8_lossy(&refused.stderr);
    let right = format!("use {}", etcds.display());
    assert!(
        refused.status.code() == Some(2) && said.contains(&right),
        "{said}"
    );
}

#[tokio::test]
async fn what_a_member_writes_is_for_its_owner_alone() {
    let dir = fresh_dir("private");
    let (backups, restored) = (dir.path().join("backups"), dir.path().join("restored"));
    let text = |path: &Path| path.to_str().expect("text").to_owned();
    let mut server = Server::single(dir.path(), &[&format!("--backup-to={}", text(&backups))]);
    // As an operator makes them by hand.
    let made = [&server.data_dir, &backups, &restored].map(|made| text(made));
    for made in &made {
        fs::create_dir(made).expect("a directory");
        fs::set_permissions(made, fs::Permissions::from_mode(0o755)).expect("open");
    }
    let check = |made: &str| {
        let found = everything_in(Path::new(made));
        assert!(!found.is_empty(), "nothing in {made}");
        for path in found {
            let about = fs::metadata(&path).expect("an entry");
            let expected = if about.is_dir() { 0o700 } else { 0o600 };
            assert_eq!(about.permissions().mode() & 0o777, expected, "{path}");
        }
    };
    server.start_and_serve().await;
    let status = ["backup", "status", "--from", &made[1]];
    wait_for("a backup", async || {
        quorate(&status, None).status.success().then_some(())
    })
    .await;
    quorate_ok(&["put", "a", "1", "--endpoints", &server.url()]);
    server.terminate();
    server.wait_for_end().await;
    quorate_ok(&["restore", "--from", &made[1], "--data-dir", &made[2]]);
    made.iter().for_each(|made| check(made));

    // Earlier releases left their files open. The server has no reason to read this one.
    fs::write(server.data_dir.join("identity.new"), "").expect("a file");
    for path in everything_in(&server.data_dir) {
        fs::set_permissions(path, fs::Permissions::from_mode(0o644)).expect("open");
    }
    server.start_and_serve().await;
    check(&made[0]);
}

#[tokio::test]
async fn files_of_the_file_system_and_of_the_server_itself_do_no_harm() {
    let dir = fresh_dir("harmless");
    let mut server = Server::single(dir.path(), &[]);
    for directory in ["lost+found", ".snapshot/hourly", "..data", "mounted/later"] {
        fs::create_dir_all(server.data_dir.join(directory)).expect("a directory");
    }
    // A shell or a service manager may send the output there.
    server.log = server.data_dir.join("stderr.log");
    let log = server.data_dir.join("server.log");
    server.add_flag(&format!("--log-outputs={}", log.display()));
    server.start_and_serve().await;
    assert!(log.exists());
}

#[tokio::test]
async fn the_log_says_why_a_server_did_not_start() {
    let first = single("reason", &[]).await;
    let dir = first.log.parent().expect("a directory");
    let log = dir.join("other.log");
    let (clients, peers) = (first.url(), first.peer_url());
    fs::create_dir(dir.join("damaged")).expect("a directory");
    fs::write(dir.join("damaged/identity"), "{").expect("a file");
    for (data, flag, code, reason) in [
        ("other", format!("--listen-client-urls={clients}"), 1, "in use"),
        ("other", format!("--listen-peer-urls={peers}"), 1, "in use"),
        ("n1", "--name=n1".to_owned(), 1, "in use by process"),
        ("damaged", "--name=n1".to_owned(), 1, "is corrupt"),
        (
            "other",
            "--heartbeat-interval=900".to_owned(),
            2,
            "at least 5 times",
        ),
        (
            "other",
            "--initial-cluster-state=existing".to_owned(),
            1,
            "cannot join",
        ),
    ] {
        let flags = [
            format!("--listen-client-urls=http://127.0.0.1:{}", free_port()),
            format!("--listen-peer-urls=http://127.0.0.1:{}", free_port()),
            "--log-format=json".to_owned(),
            format!("--log-outputs={}", log.display()),
            format!("--data-dir={}", dir.join(data).display()),
            flag,
        ];
        refuses(&flags, code, &[reason]).await;
        let logged = fs::read_to_string(&log).expect("a log");
        let last = logged.lines().last().expect("a line");
        says(last, &["{\"level\":\"error\"", reason]);
        fs::remove_file(&log).expect("the log goes");
    }
}

#[tokio::test]
async fn a_version_in_the_environment_and_a_scheme_in_capitals_do_no_harm() {
    let dir = fresh_dir("environment");
    let mut server = Server::single(dir.path(), &[]);
    let (clients, peers) = (server.client_port, server.peer_port);
    server.add_flag(&format!("--listen-client-urls=HTTP://127.0.0.1:{clients}"));
    server.add_flag(&format!("--initial-cluster=n1=Http://127.0.0.1:{peers}"));
    let mut command = serve_command(server.flags());
    command
        .env("ETCD_VERSION", "3.5.21")
        .env("ETCD_UNHEARD_OF", "yes");
    server.start_by(command);
    server.wait_until_led().await;
    says(&server.log_text(), &["ETCD_VERSION", "ETCD_UNHEARD_OF"]);
    let url = server.url().replace("http", "HTTP");
    quorate_ok(&["put", "a", "1", "--endpoints", &url]);
}

#[tokio::test]
async fn everything_that_is_wrong_is_said_at_once() {
    let dir = fresh_dir("at-once");
    let data_dir = format!("--data-dir={}", dir.path().join("n1").display());
    for (flags, parts) in [
        (
            "--heartbeat-interval=900 --initial-cluster-state=old --max-learners=-1 \
             --listen-client-urls=http://example.org:1 --auto-compaction-mode=daily \
             --election-priority=highest --nonsense",
            "--heartbeat-interval --initial-cluster-state --max-learners --listen-client-urls \
             --auto-compaction-mode --election-priority --nonsense",
        ),
        (
            "--cert-file=a.crt --key-file=a.key --trusted-ca-file=a.ca \
             --peer-cert-file=b.crt --peer-key-file=b.key --peer-trusted-ca-file=b.ca",
            "a.crt b.crt",
        ),
    ] {
        let flags = words(flags).into_iter().chain([&*data_dir]).map(str::to_owned);
        refuses(&flags.collect::<Vec<_>>(), 2, &words(parts)).await;
    }
}

/// Reads messages to the service manager until one has the line `part`.
async fn wait_for_message(socket: &UnixDatagram, part: &str) {
    let what = format!("{part} to be told");
    wait_for(&what, async || {
        let mut message = [0; 256];
        let read = socket.recv(&mut message).ok()?;
        let text = String::from_utf8_lossy(&message[..read]).into_owned();
        text.lines().any(|line| line == part).then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_service_manager_is_notified_when_a_member_serves_and_when_it_ends() {
    let mut cluster = Cluster::new("notify", 3, &[]);
    let path = cluster.dir.path().join("notify");
    let name = format!("quorate-test-{}", std::process::id());
    let unnamed = SocketAddr::from_abstract_name(&name).expect("a name");
    for (at, (variable, socket)) in [
        (path.display().to_string(), UnixDatagram::bind(&path)),
        (format!("@{name}"), UnixDatagram::bind_addr(&unnamed)),
    ]
    .into_iter()
    .enumerate()
    {
        let socket = socket.expect("a socket");
        socket.set_nonblocking(true).expect("a socket");
        let server = &mut cluster.servers[at];
        let mut command = serve_command(server.flags());
        command.env("NOTIFY_SOCKET", variable);
        server.start_by(command);
        if at == 0 {
            let alone = &cluster.servers[0];
            wait_for("an answer", async || alone.status().await).await;
            assert!(
                socket.recv(&mut [0]).is_err(),
                "not ready before there is a leader"
            );
            cluster.servers[2].start();
        }
        wait_for_message(&socket, "READY=1").await;
        assert_ne!(cluster.servers[at].status().await.expect("it serves").leader, 0);
        cluster.servers[at].terminate();
        wait_for_message(&socket, "STOPPING=1").await;
        assert_eq!(cluster.servers[at].wait_for_end().await.code(), Some(0));
        cluster.servers[at].start();
    }
}

#[tokio::test]
async fn a_member_reports_that_it_is_ready_only_when_readyz_succeeds() {
    let mut server = single("ready-as-readyz", &[]).await;
    let reports = |server: &Server| server.log_text().matches("ready to serve").count();
    wait_for("readiness", async || (reports(&server) == 1).then_some(())).await;
    let raise = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: server.status().await.unwrap().header.unwrap().member_id,
        alarm: AlarmType::Corrupt.into(),
    };
    let mut maintenance = MaintenanceClient::new(server.try_channel().await.unwrap());
    maintenance.alarm(raise).await.expect("an alarm");
    server.kill();

    server.start_and_serve().await;
    let readyz = |server: &Server| common::http_get(server.client_port, "/readyz").expect("a response");
    let reads = async || Some(readyz(&server)).filter(|it| !it.contains("[-]linearizable_read"));
    says(&wait_for("a read", reads).await, &["503", "alarm activated"]);
    assert_eq!(reports(&server), 1, "{}", server.log_text());
    quorate_ok(&["alarm", "disarm", "--endpoints", &server.url()]);
    wait_for("readiness", async || (reports(&server) == 2).then_some(())).await;
    says(&readyz(&server), &["200 OK"]);
}

/// Otherwise three hosts that once ran with the defaults would serve three different stores.
#[tokio::test]
async fn a_cluster_of_one_does_not_start_under_the_flags_of_a_larger_one() {
    let mut former = single("alone-before", &[]).await;
    former.kill();
    let mut cluster = common::Cluster::new("alone-after", 3, &[]);
    let server = &mut cluster.servers[0];
    server.add_flag(&format!("--data-dir={}", former.data_dir.display()));
    let remedy = "--initial-cluster-state=existing";
    common::refuses(server.flags(), 1, &["only ever had this member", remedy]).await;
    server.add_flag(remedy);
    server.start_and_serve().await;
}
