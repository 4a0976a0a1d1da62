//! Bad input to real processes. Each case must give a clear error to the client that sent it, and must not
//! affect others.

use crate::common;

use std::process::Command;

use common::{Cluster, QUORATE, Server, ends, fresh_dir, quorate, quorate_ok, refuses, says, single};
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

fn put_request(key: &str, value: Vec<u8>) -> PutRequest {
    PutRequest {
        key: key.as_bytes().to_vec().into(),
        value: value.into(),
        ..PutRequest::default()
    }
}

async fn put(server: &Server, key: &str, value: &str) {
    server
        .kv()
        .await
        .put(put_request(key, value.into()))
        .await
        .expect("a put is acknowledged");
}

async fn get(server: &Server, key: &str) -> Option<Vec<u8>> {
    let request = RangeRequest {
        key: key.as_bytes().to_vec().into(),
        ..RangeRequest::default()
    };
    let answer = server
        .kv()
        .await
        .range(request)
        .await
        .expect("a get is answered")
        .into_inner();
    answer.kvs.first().map(|pair| pair.value.to_vec())
}

#[tokio::test]
async fn an_unknown_flag_is_refused_with_the_nearest() {
    for (flag, said) in [
        ("--election-timout=1000", "did you mean --election-timeout?"),
        ("--discovery=server", "--discovery=server is not supported: "),
    ] {
        refuses(&[flag.to_owned()], 2, &[said]).await;
    }
}

#[tokio::test]
async fn a_data_directory_of_another_cluster_or_member_is_refused() {
    let mut server = single("identity", &[]).await;
    put(&server, "mine", "1").await;
    server.kill();

    let mut flags = server.flags().to_vec();
    flags.push("--initial-cluster-token=another".to_owned());
    let dir = server.data_dir.display().to_string();
    refuses(
        &flags,
        1,
        &["with the token \"etcd-cluster\"", "\"another\"", &dir],
    )
    .await;

    // As in etcd, this flag does not matter to a member that was started before. A new one would have to
    // join.
    server.add_flag("--initial-cluster-state=existing");
    server.start_and_serve().await;
    assert_eq!(get(&server, "mine").await.as_deref(), Some(&b"1"[..]));
    let dir = fresh_dir("identity-join");
    let flags = [
        "--initial-cluster-state=existing".to_owned(),
        format!("--data-dir={}", dir.path().join("d").display()),
    ];
    refuses(&flags, 1, &["no other address is known"]).await;
}

#[tokio::test]
async fn a_data_directory_of_another_member_of_the_cluster_is_refused() {
    let mut cluster = Cluster::start("member", 3, &[]).await;
    let stolen = cluster.servers[0].data_dir.clone();
    cluster.servers[0].kill();
    cluster.servers[1].kill();
    let mut flags = cluster.servers[1].flags().to_vec();
    flags.push(format!("--data-dir={}", stolen.display()));
    refuses(&flags, 1, &["belongs to member", "\"n1\"", "\"n2\""]).await;
}

#[tokio::test]
async fn a_data_directory_in_use_is_refused() {
    let server = single("locked", &[]).await;
    let other = (common::free_port(), common::free_port());
    let mut flags = server.flags().to_vec();
    flags.push(format!("--listen-client-urls=http://127.0.0.1:{}", other.0));
    flags.push(format!("--listen-peer-urls=http://127.0.0.1:{}", other.1));
    refuses(&flags, 1, &["is in use by process", &server.pid().to_string()]).await;
    put(&server, "still", "served").await;
}

#[tokio::test]
async fn a_port_in_use_is_named() {
    let server = single("port", &[]).await;
    let dir = fresh_dir("port-other");
    let mut flags = server.flags().to_vec();
    flags.push(format!("--data-dir={}", dir.path().join("d").display()));
    let text = refuses(&flags, 1, &[]).await;
    let (client, peer) = (server.client_port.to_string(), server.peer_port.to_string());
    assert!(text.contains(&client) || text.contains(&peer), "{text}");
}

#[tokio::test]
async fn a_damaged_log_is_refused_with_file_offset_and_remedy() {
    let mut server = single("damage", &[]).await;
    for n in 0..50 {
        put(&server, &format!("k{n}"), &format!("the-value-number-{n:04}")).await;
    }
    server.kill();

    // Flips one bit of a value in the middle of the log, with valid frames before and after it.
    let mut hit = None;
    for entry in std::fs::read_dir(&server.data_dir).expect("the data directory") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().expect("a name").to_string_lossy().into_owned();
        if !name.starts_with("wal-") {
            continue;
        }
        let mut bytes = std::fs::read(&path).expect("a segment");
        let needle = b"the-value-number-0025";
        if let Some(at) = bytes.windows(needle.len()).position(|window| window == needle) {
            bytes[at + 3] ^= 0x10;
            // The store may have that value. But nothing replaces the last record. An earlier one of its frame would
            // not do: after a checkpoint, intact entries may follow it, which show where the log ends.
            let last = bytes.windows(4).rposition(|window| window == b"QwFr");
            let frame = last.expect("a frame");
            let length = u32::from_le_bytes(bytes[frame + 16..frame + 20].try_into().unwrap());
            bytes[frame + length as usize - 1] ^= 0x10;
            std::fs::write(&path, bytes).expect("the segment is written back");
            hit = Some((name, at));
        }
    }
    let (file, at) = hit.expect("the value is in the log");

    let text = refuses(server.flags(), 1, &[&file, "quorate salvage"]).await;
    let offset = text.split("at offset ").nth(1).and_then(|rest| {
        rest.split(|c: char| !c.is_ascii_digit())
            .next()
            .and_then(|digits| digits.parse::<usize>().ok())
    });
    let near = offset.is_some_and(|offset| offset.abs_diff(at) <= 4_096);
    assert!(near, "names an offset near {at}: {text}");

    let dir = server.data_dir.to_string_lossy().into_owned();
    let output = quorate(&["debug", "log", &dir], None);
    ends(&output, 1, &[]);
    // What is sound around the damage is shown, too.
    let shown = String::from_utf8_lossy(&output.stdout);
    says(&shown, &["DAMAGE", &file, "k24", "k48"]);

    says(&text, &["quorate salvage"]);
    let shown = quorate_ok(&["salvage", "--data-dir", &dir, "--dry-run"]);
    says(
        &shown,
        &[
            &file,
            "Kept:",
            "the end of the log is damaged",
            "will be raised by 1000000000",
            "nothing was changed",
        ],
    );
    assert!(shown.lines().all(|line| line.len() <= 80), "{shown}");
    ends(
        &quorate(&["salvage", "--data-dir", &dir], None),
        2,
        &["--confirm"],
    );
    let cluster = shown
        .split("of cluster ")
        .nth(1)
        .and_then(|rest| rest.lines().next());
    quorate_ok(&[
        "salvage",
        "--data-dir",
        &dir,
        "--confirm",
        cluster.expect("an ID"),
    ]);
    server.start_and_serve().await;
    assert_eq!(
        get(&server, "k24").await.as_deref(),
        Some(&b"the-value-number-0024"[..])
    );
    let header = common::wait_for("a status", async || server.status().await?.header).await;
    assert!(header.revision > 1_000_000_000, "{header:?}");
}

#[tokio::test]
async fn a_salvage_keeps_the_intact_keys_of_a_damaged_store_whose_log_is_compacted() {
    let mut server = single("salvage-store", &[]).await;
    let value = |n: usize| format!("<value {n:0900}>");
    for n in 0..30 {
        put(&server, &format!("k{n}"), &value(n)).await;
    }
    let first_segment = server.data_dir.join("wal-0000000000000001");
    common::wait_for("the log to be compacted", async || {
        put(&server, "filler", &"f".repeat(1 << 20)).await;
        (!first_segment.exists()).then_some(())
    })
    .await;
    put(&server, "last", "in the log").await;
    server.kill();
    let store = server.data_dir.join("store");
    let mut bytes = std::fs::read(&store).expect("the store");
    let needle = value(12).into_bytes();
    for at in 0..bytes.len() {
        if bytes[at] == b'<' && bytes[at..].starts_with(&needle) {
            bytes[at..][..100].fill(0);
        }
    }
    std::fs::write(&store, bytes).expect("the store is written back");

    let dir = server.data_dir.to_string_lossy().into_owned();
    let shown = quorate_ok(&["salvage", "--data-dir", &dir, "--dry-run"]);
    println!("{shown}");
    says(&shown, &["`store` is corrupt", " k12\n", "the history"]);
    assert!(shown.lines().all(|line| line.len() <= 80), "{shown}");
    let cluster = shown
        .split("of cluster ")
        .nth(1)
        .and_then(|rest| rest.lines().next());
    quorate_ok(&[
        "salvage",
        "--data-dir",
        &dir,
        "--confirm",
        cluster.expect("an ID"),
    ]);
    server.start_and_serve().await;
    let is_lost = |n: &usize| shown.contains(&format!(" k{n}\n"));
    assert!((0..30).filter(is_lost).count() <= 5, "{shown}");
    for n in 0..30 {
        let expected = (!is_lost(&n)).then(|| value(n).into_bytes());
        assert_eq!(get(&server, &format!("k{n}")).await, expected, "k{n}");
    }
    assert_eq!(get(&server, "last").await.as_deref(), Some(&b"in the log"[..]));

    server.kill();
    std::fs::remove_file(&store).expect("removed");
    quorate(&["salvage", "--data-dir", &dir, "--dry-run"], None);
    assert!(!store.exists(), "a dry run creates nothing");
}

#[tokio::test]
async fn debug_log_shows_a_log_without_changing_it() {
    let mut server = single("debuglog", &[]).await;
    put(&server, "greeting", "hello").await;
    let dir = server.data_dir.to_string_lossy().into_owned();
    says(&quorate_ok(&["debug", "log", &dir]), &["greeting", "term 1"]);
    server.kill();
    let before = files(&server);
    quorate_ok(&["debug", "log", &dir]);
    assert_eq!(files(&server), before);
    ends(&quorate(&["debug", "log", "/no/such/directory"], None), 1, &[]);
}

fn files(server: &Server) -> Vec<(String, Vec<u8>)> {
    let mut all: Vec<_> = std::fs::read_dir(&server.data_dir)
        .expect("the data directory")
        .map(|entry| entry.expect("an entry").path())
        .map(|path| (path.display().to_string(), std::fs::read(&path).expect("a file")))
        .collect();
    all.sort();
    all
}

#[tokio::test]
async fn sigterm_hands_leadership_over_and_exits_0() {
    // With this election timeout nobody campaigns in time, unless the leader hands over.
    let slow = ["--election-timeout=8000", "--heartbeat-interval=100"];
    let mut cluster = Cluster::start("sigterm", 3, &slow).await;
    put(&cluster.servers[0], "before", "1").await;
    let leader = cluster.leader().await;
    cluster.servers[leader].terminate();
    let status = cluster.servers[leader].wait_for_end().await;
    let log = cluster.servers[leader].log_text();
    assert_eq!(status.code(), Some(0), "{log}");
    let last = log.split("\tstopping").last().expect("a part");
    assert!(
        last.contains("following a leader") || last.contains("no leader"),
        "it has seen its successor's election before it ended: {log}"
    );
    let next = cluster.leader().await;
    assert_ne!(next, leader);
    put(&cluster.servers[next], "after", "2").await;
    cluster.servers[leader].start_and_serve().await;
    for key in ["before", "after"] {
        assert!(get(&cluster.servers[leader], key).await.is_some(), "{key}");
    }
}

#[tokio::test]
async fn ten_thousand_idle_connections_disturb_nobody() {
    const IDLE: usize = 10_000;
    let needed = IDLE as u64 * 17 / 16 + 500;
    let mut limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    if limit.maximum.is_some_and(|maximum| maximum < needed) {
        return common::skip(&format!("{needed} open files are needed: raise `ulimit -Hn`"));
    }
    limit.current = Some(limit.current.map_or(needed, |current| current.max(needed)));
    rustix::process::setrlimit(rustix::process::Resource::Nofile, limit).expect("the limit can be raised");

    let mut server = single("idle", &[]).await;
    let mut idle = Vec::new();
    for n in 0..IDLE {
        let to = format!("127.0.0.1:{}", server.client_port);
        let stream = tokio::net::TcpStream::connect(&to).await;
        idle.push(stream.unwrap_or_else(|error| panic!("connection {n}: {error}")));
    }
    put(&server, "beside", "idlers").await;
    assert_eq!(get(&server, "beside").await.as_deref(), Some(&b"idlers"[..]));
    // They are served after all.
    for stream in idle.iter_mut().step_by(1000) {
        let request = b"GET /version HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
        stream.write_all(request).await.expect("sent");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.expect("an answer");
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
    assert!(server.ended().is_none());
    drop(idle);
    put(&server, "after", "idlers").await;
}

#[tokio::test]
async fn one_hosts_connections_leave_file_descriptors_for_the_log_and_for_other_clients() {
    let (dir, metrics) = (fresh_dir("files"), common::free_port());
    let listen = format!("--listen-metrics-urls=http://127.0.0.1:{metrics}");
    let mut server = Server::single(dir.path(), &[&listen]);
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -n 256 && exec \"$0\" serve \"$@\"", QUORATE]);
    command.args(server.flags());
    server.start_by(command);
    server.wait_until_led().await;

    let mut kv = server.kv().await;
    let mut idle = Vec::new();
    for _ in 0..400 {
        idle.push(tokio::net::TcpStream::connect(("127.0.0.1", server.client_port)).await);
    }
    // These are more than a segment of the log, so it needs new files.
    for n in 0..40 {
        let request = put_request(&format!("large/{n}"), vec![b'x'; 1 << 20]);
        kv.put(request).await.expect("a put is acknowledged");
    }
    assert!(server.ended().is_none(), "it goes on");
    // Only Linux has more than one loopback address by default.
    let other_host = cfg!(target_os = "linux").then_some((2, server.client_port));
    let mut others = Vec::new();
    for (host, port) in [(1, metrics); 2].into_iter().chain(other_host) {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, host], 0).into()).unwrap();
        let mut stream = socket.connect(([127, 0, 0, 1], port).into()).await.unwrap();
        stream
            .write_all(b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n")
            .await
            .unwrap();
        let mut status = [0; 12];
        let read = tokio::time::timeout(common::WAIT_LIMIT, stream.read_exact(&mut status));
        read.await.expect("an answer in time").expect("an answer");
        assert_eq!(&status, b"HTTP/1.1 200");
        others.push(stream);
    }
    drop(idle);
    common::quorate_until_ok(&["put", "after", "the crowd", "--endpoints", &server.url()]).await;
}
