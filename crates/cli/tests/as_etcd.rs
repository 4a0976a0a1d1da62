//! The program in place of etcd: its name, its configuration file, its signs.

use crate::common;

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use common::{Cluster, Process, QUORATE, Server, WAIT_LIMIT, free_port, fresh_dir, quorate_ok};
use common::{quorate_until_ok, refuses, says, serve_command, single, wait_for};

/// The program through a link named `etcd`, in this directory and without `ETCD_*` variables.
pub fn etcd(dir: &Path, args: &[String]) -> Command {
    let link = dir.join("etcd");
    if !link.exists() {
        symlink(QUORATE, &link).expect("a link");
    }
    let mut command = Command::new(link);
    command.args(args).current_dir(dir);
    common::without_settings(command)
}

/// A configuration file like those that people have made from etcd's sample, old keys and all.
fn configuration(server: &Server) -> String {
    let (clients, peers) = (server.url(), server.peer_url());
    format!(
        "# This is the configuration file for the server.\n\nname: 'n1'\n\n# Path to the data directory.\ndata-dir: {dir}\n\
         wal-dir:\nsnapshot-count: 10000\nheartbeat-interval: 100\nelection-timeout: \"1000\"\nquota-backend-bytes: 0\n\
         listen-peer-urls: {peers}\nlisten-client-urls: {clients}\ncors:\ninitial-advertise-peer-urls: {peers}\n\
         advertise-client-urls: {clients}\ndiscovery:\ndiscovery-fallback: 'proxy'\ninitial-cluster: \"n1={peers}\"\n\
         initial-cluster-token: 'etcd-cluster'\ninitial-cluster-state: 'new'\nstrict-reconfig-check: false\n\
         enable-pprof: true\nproxy: 'off'\nproxy-read-timeout: 0\n\nclient-transport-security:\n  # Path to the cert file.\n  \
         cert-file:\n  client-cert-auth: false\n  auto-tls: false\npeer-transport-security:\n  cert-file:\n  allowed-cn:\n\
         log-level: info\nlogger: zap\nlog-outputs: [stderr]\nforce-new-cluster: false\n\
         tls-min-version: 'TLS1.2'\ncipher-suites: [\n  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,\n  \
         TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384\n]\n",
        dir = server.data_dir.display(),
    )
}

#[tokio::test]
async fn a_configuration_file_of_etcd_is_taken_as_it_is() {
    let dir = fresh_dir("config-file");
    let mut server = Server::single(dir.path(), &[]);
    let file = dir.path().join("etcd.conf.yml");
    let text = configuration(&server);
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    for text in [&text, &windows] {
        fs::write(&file, text).expect("a file");
        let mut command = serve_command(&["--name=other".to_owned()]);
        command.env("ETCD_CONFIG_FILE", &file);
        server.start_by(command);
        server.wait_until_led().await;
        assert!(server.data_dir.join("identity").exists());
        let pprof = "enable-pprof (in the configuration file) has no effect";
        says(&server.log_text(), &["ignoring --name", pprof, "proxy in the"]);
        server.kill();
    }

    let flags = [format!("--config-file={}", file.display())];
    let mistyped = "etcd.conf.yml:10: unknown key election-timout (did you mean election-timeout?)";
    for (end, said) in [("snapshot: [\n", "etcd.conf.yml:"), ("", mistyped)] {
        let wrong = text.replace("election-timeout", "election-timout") + end;
        fs::write(&file, wrong).expect("a file");
        refuses(&flags, 2, &[said]).await;
    }
}

#[tokio::test]
async fn through_a_link_named_etcd_the_program_has_etcds_signs() {
    let dir = fresh_dir("link");
    let version = etcd(dir.path(), &["--version".to_owned()])
        .output()
        .expect("it runs");
    let version = String::from_utf8(version.stdout).expect("text");
    assert!(version.starts_with("etcd Version: 3."), "{version}");

    let mut server = Server::single(dir.path(), &[]);
    let kept = |flag: &&String| !flag.starts_with("--data-dir") && !flag.starts_with("--log-format");
    let mut flags: Vec<String> = server.flags().iter().filter(kept).cloned().collect();
    let second = dir.path().join("second.log");
    flags.push(format!("--log-outputs=stderr,{}", second.display()));
    server.start_by(etcd(dir.path(), &flags));
    server.wait_until_led().await;
    assert!(dir.path().join("n1.etcd/member/quorate/identity").exists());
    let log = fs::read_to_string(second).expect("a second log");
    assert!(
        !log.is_empty() && log.lines().all(|line| line.contains("\",\"caller\":\"")),
        "{log}"
    );
    assert!(server.log_text().starts_with(log.lines().next().expect("a line")));
}

#[tokio::test]
async fn the_log_says_when_the_server_is_ready_and_which_requests_were_slow() {
    let server = single("slow-requests", &["--warning-unary-request-duration=1us"]).await;
    let url = server.url();
    quorate_until_ok(&["put", "key", "secret", "--endpoints", &url]).await;
    quorate_ok(&["lease", "grant", "100", "--endpoints", &url]);
    let mut json = TcpStream::connect(("127.0.0.1", server.client_port)).expect("a connection");
    json.write_all(
        b"POST /v3/lease/leases HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{}",
    )
    .expect("sent");
    json.read_to_string(&mut String::new()).expect("an answer");
    let log = wait_for("the server to be ready", async || {
        Some(server.log_text()).filter(|log| log.contains("ready to serve client requests"))
    })
    .await;
    for request in [
        r#"put \"key\", 6 bytes"#,
        "/etcdserverpb.Lease/LeaseGrant",
        "/v3/lease/leases",
    ] {
        let told = |line: &&str| {
            let is_whole = line.contains(request) && line.contains("remote=127.0.0.1:");
            line.contains("request stats") && is_whole
        };
        assert!(log.lines().any(|line| told(&line)), "{request} in {log}");
    }
    assert!(!log.contains("secret"), "{log}");
}

#[tokio::test]
async fn a_forced_new_cluster_has_one_member_and_its_data() {
    let mut cluster = Cluster::start("forced", 3, &[]).await;
    let endpoints = cluster.endpoints();
    quorate_until_ok(&["put", "a", "before", "--endpoints", &endpoints]).await;
    // All three have the key then.
    for server in &cluster.servers {
        quorate_until_ok(&["get", "a", "--endpoints", &server.url()]).await;
    }
    cluster.servers.iter_mut().for_each(Server::kill);
    let survivor = &mut cluster.servers[0];
    survivor.add_flag("--force-new-cluster");
    let mut id = None;
    // The flag is forgotten and does no harm at the second start.
    for _ in 0..2 {
        survivor.start_and_serve().await;
        let url = survivor.url();
        let value = quorate_ok(&["get", "a", "--endpoints", &url]);
        assert!(value.contains("before"), "{value}");
        let members = quorate_ok(&["member", "list", "--endpoints", &url]);
        assert!(members.contains("n1") && !members.contains("n2"), "{members}");
        let header = survivor
            .status()
            .await
            .expect("a status")
            .header
            .expect("a header");
        assert_eq!(*id.get_or_insert(header.cluster_id), header.cluster_id);
        survivor.kill();
    }
    let log = survivor.log_text();
    assert_eq!(log.matches("last log entry are lost").count(), 1, "{log}");
}

#[tokio::test]
async fn a_gateway_passes_clients_on_to_a_member_that_runs() {
    let dir = fresh_dir("gateway");
    let server = single("gateway-member", &[]).await;
    let at = format!("127.0.0.1:{}", free_port());
    let args = [
        "gateway".to_owned(),
        "start".to_owned(),
        format!("--listen-addr={at}"),
        format!("--endpoints=127.0.0.1:{},{}", free_port(), server.url()),
    ];
    let _gateway = Process(etcd(dir.path(), &args).spawn().expect("it starts"));
    for _ in 0..3 {
        quorate_until_ok(&["put", "a", "1", "--endpoints", &at]).await;
    }
    let proxy = etcd(dir.path(), &["grpc-proxy".to_owned()])
        .output()
        .expect("it ends");
    assert_eq!(proxy.status.code(), Some(2));
}

#[tokio::test]
async fn clients_wait_at_a_gateway_that_has_no_open_files_left() {
    let dir = fresh_dir("gateway-files");
    let server = single("gateway-files-member", &[]).await;
    let port = free_port();
    let args = [
        "gateway".to_owned(),
        "start".to_owned(),
        format!("--listen-addr=127.0.0.1:{port}"),
        format!("--endpoints={}", server.url()),
    ];
    let gateway = etcd(dir.path(), &args);
    let mut limited = Command::new("sh");
    limited.args(["-c", "ulimit -n 64 && exec \"$0\" \"$@\""]);
    limited.arg(gateway.get_program()).args(gateway.get_args());
    let _gateway = Process(limited.spawn().expect("it starts"));
    let connect = || TcpStream::connect(("127.0.0.1", port)).ok();
    let mut clients = vec![wait_for("the gateway", async || connect()).await];
    clients.extend((0..60).map(|_| connect().expect("a connection")));
    for (at, mut client) in clients.into_iter().enumerate() {
        client
            .write_all(b"GET /version HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")
            .expect("sent");
        client.set_read_timeout(Some(WAIT_LIMIT)).expect("a time");
        let mut said = String::new();
        client.read_to_string(&mut said).expect("an answer");
        assert!(said.starts_with("HTTP/1.1 200"), "client {at}: {said:?}");
    }
}

#[tokio::test]
async fn members_connect_to_sockets_in_the_file_system() {
    let dir = fresh_dir("sockets");
    let cluster = "--initial-cluster=n1=unix://n1:1,n2=unix://n2:1,n3=unix://n3:1";
    let mut servers: Vec<Server> = ["n1", "n2", "n3"]
        .iter()
        .map(|name| {
            let ports = (free_port(), free_port());
            let mut server = Server::with_ports(dir.path(), name, ports, "", &[cluster]);
            server.add_flag(&format!(
                "--listen-client-urls={},unix://{name}.client",
                server.url()
            ));
            server.add_flag(&format!("--listen-peer-urls=unix://{name}:1"));
            server.add_flag(&format!("--initial-advertise-peer-urls=unix://{name}:1"));
            server.start_by(etcd(dir.path(), server.flags()));
            server
        })
        .collect();
    for server in &mut servers {
        server.wait_until_led().await;
        let socket = format!("unix://{}/{}.client", dir.path().display(), server.name);
        quorate_until_ok(&["put", &server.name, "1", "--endpoints", &socket]).await;
    }
    // A process that was killed leaves its sockets behind.
    servers[0].kill();
    let endpoint = servers[1].url();
    quorate_until_ok(&["put", "n1", "2", "--endpoints", &endpoint]).await;
    let again = etcd(dir.path(), servers[0].flags());
    servers[0].start_by(again);
    servers[0].wait_until_led().await;

    let add = [
        "member",
        "add",
        "n4",
        "--peer-urls",
        "unix://n4:1",
        "--endpoints",
        &endpoint,
    ];
    let added = quorate_until_ok(&add).await;
    assert!(added.contains("n1=unix://n1:1"), "{added}");
    let mut fourth = Server::with_ports(dir.path(), "n4", (free_port(), free_port()), "", &[cluster]);
    fourth.add_flag(&format!("{cluster},n4=unix://n4:1"));
    fourth.add_flag("--initial-cluster-state=existing");
    fourth.add_flag("--listen-peer-urls=unix://n4:1");
    fourth.start_by(etcd(dir.path(), fourth.flags()));
    fourth.wait_until_led().await;
    let value = quorate_until_ok(&["get", "n1", "--endpoints", &fourth.url()]).await;
    assert!(value.contains('2'), "{value}");

    servers[0].terminate();
    servers[0].wait_for_end().await;
    for file in ["n1:1", "n1.client"] {
        assert!(!dir.path().join(file).exists(), "{file} goes with the server");
    }
}
