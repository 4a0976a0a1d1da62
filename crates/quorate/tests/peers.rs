//! Connections to the peer port. Members and guests are accepted. Everything else is refused with a reason,
//! leaves nothing behind and disturbs nobody.

mod releases;

use crate::common;

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use common::*;
use quorate::*;
use quorate_node::groups::{Content, Envelope, HOST};
use quorate_node::handshake::{
    ANSWER_HEAD, Answer, FEATURE_LEVEL, HELLO_LEN, Hello, NodeInfo, Refusal, Verdict, answer_len,
};
use quorate_node::known_peers::{self, KnownPeers};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const THROUGH_0_4_0: &str = "must go through 0.4.0";

/// Sends bytes and waits until the other side disconnects. Returns its answer.
async fn send(address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    hung_up(stream).await
}

async fn hung_up(mut stream: TcpStream) -> Vec<u8> {
    let mut said = Vec::new();
    match within(stream.read_to_end(&mut said)).await {
        Ok(_) => {}
        Err(error) => assert_eq!(error.kind(), io::ErrorKind::ConnectionReset),
    }
    said
}

/// Greets as a member would.
async fn greet(address: SocketAddr, hello: &Hello) -> (TcpStream, Answer) {
    greet_with(address, &hello.encode()).await
}

/// Greets, and must be accepted.
async fn accepted(address: SocketAddr, hello: &Hello) -> TcpStream {
    let (stream, answer) = greet(address, hello).await;
    assert_eq!(answer, Answer::Accepted, "{hello:?}");
    stream
}

/// Greets, and must be refused for this reason, after which the connection ends.
async fn refused_for(address: SocketAddr, greeting: &[u8], verdict: Verdict, reason: &str) {
    let (stream, answer) = greet_with(address, greeting).await;
    let Answer::Refused { verdict: said, why } = answer else {
        panic!("this greeting is wrong: {greeting:?}")
    };
    assert!(why.contains(reason), "{why:?} does not say {reason:?}");
    assert_eq!(said, verdict, "{why}");
    assert!(hung_up(stream).await.is_empty());
}

async fn greet_with(address: SocketAddr, greeting: &[u8]) -> (TcpStream, Answer) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(greeting).await.unwrap();
    let mut head = [0; ANSWER_HEAD];
    within(stream.read_exact(&mut head)).await.unwrap();
    let mut body = vec![0; answer_len(&head).unwrap()];
    within(stream.read_exact(&mut body)).await.unwrap();
    (stream, Answer::decode(&head, body.into()).unwrap())
}

/// The greeting of member 9, which nobody knows, to member 1. It is the third start of its data directory.
fn guest() -> Hello {
    Hello {
        features: FEATURE_LEVEL,
        cluster: CLUSTER,
        from: NodeId(9),
        to: NodeId(1),
        boot: 3,
        lane: 0,
        info: NodeInfo {
            incarnation: 0x77,
            nonces: vec![1, 2, 3],
            ..NodeInfo::default()
        },
    }
}

fn info(change: impl FnOnce(&mut NodeInfo)) -> NodeInfo {
    let mut info = guest().info;
    change(&mut info);
    info
}

/// The guest's greeting in another protocol. Protocol 1, which 0.1.0 may speak, ends earlier.
fn in_protocol(protocol: u8) -> Vec<u8> {
    let mut bytes = guest().encode().to_vec();
    bytes[8] = protocol;
    if protocol == 1 {
        bytes.truncate(HELLO_LEN);
    }
    bytes
}

/// The guest's greeting for Raft group 5.
fn for_group_5() -> Vec<u8> {
    let mut bytes = guest().encode().to_vec();
    bytes.truncate(bytes.len() - 4);
    bytes[HELLO_LEN] += 8;
    bytes.extend_from_slice(&[5, 0, 0, 0, 0, 0, 0, 0]);
    let crc = crc32c::crc32c(&bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes
}

#[tokio::test]
async fn garbage_ends_only_its_own_connection() {
    let cluster = Cluster::start(3).await;
    assert_eq!(within(cluster.handle(1).propose(add(1))).await, Ok(1));
    let refused = cluster.handle(1).metrics().peer_refused.get();
    let address = cluster.address(1);
    for garbage in [
        &b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"[..],
        &[0; 1],
        &[0xff; 70_000],
        b"q",
        b"quorate\x01",
    ] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        // The other side may hang up before it has read all of it.
        let _ = stream.write_all(garbage).await;
        let _ = stream.shutdown().await;
        hung_up(stream).await;
    }
    until(|| cluster.handle(1).metrics().peer_refused.get() >= refused + 5).await;

    // Garbage after a valid greeting also ends the connection.
    let oversized = u32::MAX.to_le_bytes();
    let mut flipped = vec![9, 0, 0, 0, 1, 2, 3, 4];
    flipped.resize(17, 0);
    for frame in [[&oversized[..], &[0; 4]].concat(), flipped] {
        let mut stream = accepted(address, &guest()).await;
        stream.write_all(&frame).await.unwrap();
        assert!(hung_up(stream).await.is_empty());
    }
    assert_eq!(within(cluster.handle(1).propose(add(1))).await, Ok(2));
    cluster.connected().await;
    assert_eq!(
        cluster.handle(1).metrics().peers()[&NodeId(2)].connects.get(),
        1,
        "no member was disconnected"
    );
    cluster.stop_all().await;
}

#[tokio::test]
async fn each_mismatch_is_refused_with_its_reason() {
    let cluster = Cluster::start(3).await;
    let address = cluster.address(1);
    let (other, to, from) = (0xbad, NodeId(3), NodeId(1));
    let greetings = [
        (
            Hello {
                cluster: other,
                ..guest()
            },
            Verdict::Retry,
            "cluster",
        ),
        (Hello { to, ..guest() }, Verdict::Retry, "peer URLs"),
        (Hello { from, ..guest() }, Verdict::Retry, "this node's own ID"),
        (Hello { lane: 7, ..guest() }, Verdict::Retry, "connection"),
        (
            Hello {
                features: 1,
                ..guest()
            },
            Verdict::Retry,
            "feature level",
        ),
        (
            Hello {
                info: info(|info| info.leases = Some(500)),
                ..guest()
            },
            Verdict::Retry,
            "lease",
        ),
    ]
    .map(|(hello, verdict, reason)| (hello.encode().to_vec(), verdict, reason));
    let others = [
        (in_protocol(99), Verdict::Protocol, "version 99"),
        (in_protocol(1), Verdict::Protocol, THROUGH_0_4_0),
        (for_group_5(), Verdict::Retry, "group 0000000000000005"),
    ];
    for (greeting, verdict, reason) in greetings.into_iter().chain(others) {
        refused_for(address, &greeting, verdict, reason).await;
    }
    cluster.stop_all().await;
}

/// A later release may share one connection among several groups.
#[tokio::test]
async fn frames_of_another_group_are_counted_and_do_not_end_the_connection() {
    let cluster = Cluster::start(1).await;
    let mut stream = accepted(cluster.address(1), &guest()).await;
    let body = [0x80, 5, 0, 0, 0, 0, 0, 0, 0, 7, 7, 7];
    let crc = crc32c::crc32c(&body).to_le_bytes();
    let frame = [&[body.len() as u8, 0, 0, 0][..], &crc, &body].concat();
    for sent in 1..=3 {
        stream.write_all(&frame).await.unwrap();
        until(|| cluster.handle(1).metrics().frames_skipped.get() == sent).await;
    }
    assert_eq!(cluster.handle(1).metrics().peer_refused.get(), 0);
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_member_with_other_or_older_data_is_refused_even_after_a_restart() {
    let mut cluster = Cluster::start(1).await;
    // Nobody knows it, and its cluster is right.
    accepted(cluster.address(1), &guest()).await;
    let wiped = Hello {
        boot: 1,
        info: info(|info| (info.incarnation, info.nonces) = (0x78, vec![9])),
        ..guest()
    };
    let old_copy = Hello {
        boot: 2,
        info: info(|info| info.nonces = vec![1, 2]),
        ..guest()
    };
    let twin = Hello {
        info: info(|info| info.nonces = vec![1, 2, 4]),
        ..guest()
    };
    for restarted in [false, true] {
        if restarted {
            cluster.kill(1);
            cluster.start_member(1).await;
        }
        let refused = cluster.handle(1).metrics().impostors_refused.get();
        for (greeting, reason) in [
            (&wiped, "its data was lost"),
            (&old_copy, "older than when it was last seen"),
            (&twin, "another process"),
        ] {
            refused_for(cluster.address(1), &greeting.encode(), Verdict::Final, reason).await;
        }
        assert_eq!(cluster.handle(1).metrics().impostors_refused.get(), refused + 3);
        // The true one has its place still.
        accepted(cluster.address(1), &guest()).await;
    }
    cluster.stop_all().await;
}

/// Accepts a connection of a member and reads its greeting.
async fn answer(listener: &TcpListener) -> (TcpStream, Hello) {
    let (mut stream, _) = within(listener.accept()).await.unwrap();
    let mut bytes = Vec::new();
    loop {
        let needs = Hello::needs(&bytes).unwrap();
        if needs == bytes.len() {
            return (stream, Hello::decode(bytes.into()).unwrap());
        }
        let have = bytes.len();
        bytes.resize(needs, 0);
        within(stream.read_exact(&mut bytes[have..])).await.unwrap();
    }
}

#[tokio::test]
async fn a_guest_is_dialled_at_the_address_in_its_greeting_while_it_is_connected() {
    let cluster = Cluster::start(1).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let greeting = Hello {
        info: info(|info| info.addresses = vec![address]),
        ..guest()
    };
    for _ in 0..2 {
        let stream = accepted(cluster.address(1), &greeting).await;
        let (mut back, hello) = answer(&listener).await;
        assert_eq!((hello.from, hello.to), (NodeId(1), NodeId(9)));
        assert_eq!((hello.boot, hello.info.nonces.len()), (1, 1), "its first start");
        back.write_all(&Answer::Accepted.encode()).await.unwrap();
        drop(stream);
        hung_up(back).await;
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_node_left_over_from_an_earlier_cluster_ends_no_member() {
    let cluster = Cluster::start(3).await;
    cluster.connected().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let greeting = Hello {
        info: info(|info| info.addresses = vec![address]),
        ..guest()
    };
    let _stream = accepted(cluster.address(1), &greeting).await;
    let refusal = Answer::Refused {
        verdict: Verdict::Final,
        why: "its data was lost".to_owned(),
    };
    // It tries again, so it runs.
    for _ in 0..2 {
        let (mut back, _) = answer(&listener).await;
        back.write_all(&refusal.encode()).await.unwrap();
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn an_old_copy_ends_when_a_member_that_it_does_not_know_rejects_it() {
    let mut cluster = Cluster::start(3).await;
    cluster.connected().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let greeting = Hello {
        info: info(|info| info.addresses = vec![address]),
        ..guest()
    };
    let _stream = accepted(cluster.address(1), &greeting).await;
    let refusal = Refusal::Duplicate {
        id: NodeId(1),
        boot: 1,
    };
    let (mut back, _) = answer(&listener).await;
    back.write_all(&Answer::from(&refusal).encode_refusal(&refusal))
        .await
        .unwrap();
    let member = cluster.members.remove(&1).unwrap();
    assert!(matches!(fate(member.running).await, Fatal::Refused(_)));
    member.runtime.shutdown_background();
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_follower_rejects_another_that_has_lost_acknowledged_entries() {
    let cluster = Cluster::start_patient().await;
    let leader = cluster.leader().await;
    let (witness, other) = (leader % 3 + 1, NodeId((leader + 1) % 3 + 1));
    reach(cluster.handle(leader), add(1), 1).await;
    let written = cluster.handle(leader).status().commit;
    let file = cluster.dirs[&witness].path().join(known_peers::FILE);
    let record = || {
        let peers = KnownPeers::decode(&std::fs::read(&file).unwrap()).unwrap();
        peers
            .known(other)
            .copied()
            .filter(|known| known.matched >= written)
    };
    until(|| record().is_some()).await;
    let known = record().unwrap();
    let rolled_back = Hello {
        from: other,
        to: NodeId(witness),
        boot: known.boot + 1,
        info: NodeInfo {
            incarnation: known.incarnation,
            nonces: vec![known.nonce, 1],
            term: known.term,
            last: Index(written.0 - 1),
            ..NodeInfo::default()
        },
        ..guest()
    };
    refused_for(
        cluster.address(witness),
        &rolled_back.encode(),
        Verdict::Final,
        "is older",
    )
    .await;
    cluster.stop_all().await;
}

fn envelope_frame(envelope: &Envelope) -> Vec<u8> {
    let content = [&[0x84][..], &envelope.encode().to_vec()].concat();
    let header = [content.len() as u32, crc32c::crc32c(&content)].map(u32::to_le_bytes);
    [header.concat(), content].concat()
}

/// Member 9 has restarted and acknowledged entries, and greets this member only after the leader's report of that.
#[tokio::test]
async fn a_report_about_a_start_that_is_not_known_here_rejects_nobody() {
    let cluster = Cluster::start(1).await;
    let (address, leader, restarted) = (cluster.address(1), NodeId(8), NodeId(9));
    accepted(address, &guest()).await;
    let mut stream = accepted(
        address,
        &Hello {
            from: leader,
            ..guest()
        },
    )
    .await;
    for (member, nonce) in [(restarted, 4), (leader, 0)] {
        let content = Content::Durable {
            member,
            nonce,
            index: Index(150),
        };
        stream
            .write_all(&envelope_frame(&Envelope::new(HOST, leader, NodeId(1), content)))
            .await
            .unwrap();
    }
    let file = cluster.dirs[&1].path().join(known_peers::FILE);
    let peers = || KnownPeers::decode(&std::fs::read(&file).unwrap()).unwrap();
    until(|| peers().known(leader).unwrap().matched == Index(150)).await;
    let next_start = Hello {
        boot: 4,
        info: info(|info| (info.nonces, info.last) = (vec![1, 2, 3, 4], Index(100))),
        ..guest()
    };
    accepted(address, &next_start).await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_member_that_has_moved_is_dialled_at_the_address_in_its_greeting() {
    let mut cluster = Cluster::prepare(2);
    // Nobody listens on port 1.
    cluster.addresses.insert(NodeId(2), "127.0.0.1:1".to_owned());
    cluster.start_member(1).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let greeting = Hello {
        from: NodeId(2),
        info: info(|info| info.addresses = vec![address]),
        ..guest()
    };
    let _stream = accepted(cluster.address(1), &greeting).await;
    let (_back, hello) = answer(&listener).await;
    assert_eq!((hello.from, hello.to), (NodeId(1), NodeId(2)));
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_new_start_of_a_member_ends_its_earlier_connections() {
    let cluster = Cluster::start(1).await;
    let mut older = Vec::new();
    for lane in [0, 1] {
        let stream = accepted(cluster.address(1), &Hello { lane, ..guest() }).await;
        older.push(stream);
    }
    let later = Hello {
        boot: 4,
        info: info(|info| info.nonces.push(4)),
        ..guest()
    };
    let _stream = accepted(cluster.address(1), &later).await;
    for stream in older {
        assert!(hung_up(stream).await.is_empty());
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_node_that_wants_to_join_gets_the_membership() {
    let cluster = Cluster::start(3).await;
    let inquiry = Hello::inquiry(FEATURE_LEVEL, vec!["127.0.0.1:1".into()]);
    let (stream, answer) = greet(cluster.address(2), &inquiry).await;
    let Answer::Welcome(welcome) = answer else {
        panic!("it only asked: {answer:?}")
    };
    assert_eq!((welcome.cluster, welcome.member), (CLUSTER, NodeId(2)));
    assert_eq!(welcome.config.voters, [1, 2, 3].map(NodeId).into());
    assert!(hung_up(stream).await.is_empty());
    cluster.stop_all().await;
}

#[tokio::test]
async fn connections_without_a_greeting_do_not_block_members() {
    let mut cluster = Cluster::start(3).await;
    cluster.stop(2).await;
    let address = cluster.address(1);
    let mut strangers = VecDeque::new();
    for _ in 0..100 {
        strangers.push_back(TcpStream::connect(address).await.unwrap());
    }
    // It greets at once, and they say nothing.
    let _guest = accepted(address, &guest()).await;
    // The oldest ends for each one too many, and not only after the time limit of a greeting.
    assert!(hung_up(strangers.pop_front().unwrap()).await.is_empty());
    cluster.start_member(2).await;
    cluster.connected().await;
    assert_eq!(within(cluster.handle(2).propose(add(4))).await, Ok(4));
    drop(strangers);
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_member_of_another_cluster_is_refused_and_both_sides_log_it_once() {
    let lines = Lines::default();
    // With only one dispatcher, `tracing` asks on the first thread with an event whether anybody listens to
    // it, and remembers the answer for all threads. Another test's thread would then decide for this one.
    let _another = tracing::Dispatch::new(Lines::default());
    let _guard = tracing::subscriber::set_default(lines.clone());
    let prepared = Cluster::prepare(2);
    let listen = |id: u64| {
        std::net::TcpListener::bind("127.0.0.1:0")
            .map(|listener| (listener.local_addr().unwrap(), id, listener))
    };
    let bound = [listen(1).unwrap(), listen(2).unwrap()];
    let members = bound
        .iter()
        .map(|(address, id, _)| (NodeId(*id), address.to_string()))
        .collect();
    let mut handles = Vec::new();
    for ((_, id, listener), cluster) in bound.into_iter().zip([0xaa, 0xbb]) {
        let config = Config {
            cluster,
            ..config(id, &members, prepared.dirs[&id].path())
        };
        let resources = Resources {
            listeners: vec![listener],
            ..Resources::default()
        };
        handles.push(start_with(config, resources, Sum::open).await.unwrap().0);
    }
    // Both keep trying, and are refused each time.
    for handle in &handles {
        until(|| handle.metrics().peer_refused.get() >= 4).await;
        assert!(handle.status().peers.values().all(|peer| !peer.connected));
        assert_eq!(handle.status().leader, None);
    }
    for (mine, theirs) in [("aa", "bb"), ("bb", "aa")] {
        let words = format!("cluster ID mismatch: the peer belongs to cluster {theirs}, this node to {mine}");
        let (listener, dialer) = (lines.with(&words), lines.with(&format!("refused: {words}")));
        assert_eq!((dialer.len(), listener.len()), (1, 2), "{listener:#?}");
    }
    for handle in handles {
        within(handle.shutdown()).await;
    }
}

#[tokio::test]
async fn notes_of_the_core_are_logged() {
    let lines = Lines::default();
    let _another = tracing::Dispatch::new(Lines::default());
    let _guard = tracing::subscriber::set_default(lines.clone());
    let dir = TempDir::new();
    let (node, running) = start(alone(dir.path()), Sum::open).await.unwrap();
    assert_eq!(within(node.propose(add(1))).await, Ok(1));
    stop((node, running)).await;
    assert_eq!(lines.with("message=is elected").len(), 1);
}

#[tokio::test]
async fn a_newer_connection_of_a_member_replaces_the_older() {
    let cluster = Cluster::start(1).await;
    let first = accepted(cluster.address(1), &guest()).await;
    let second = accepted(cluster.address(1), &guest()).await;
    assert!(hung_up(first).await.is_empty());
    drop(second);
    assert!(
        send(cluster.address(1), b"x").await.len() > ANSWER_HEAD,
        "a stranger hears why"
    );
    cluster.stop_all().await;
}

/// A dialler gives a connection up whose greeting takes long, and makes another.
#[tokio::test]
async fn a_late_greeting_does_not_end_a_newer_connection() {
    let cluster = Cluster::start(1).await;
    let address = cluster.address(1);
    let greeting = guest().encode();
    let (begin, rest) = greeting.split_at(10);
    let mut late = TcpStream::connect(address).await.unwrap();
    late.write_all(begin).await.unwrap();
    let mut newer = accepted(address, &guest()).await;
    late.write_all(rest).await.unwrap();
    // The late greeting is answered, and its connection ends.
    assert!(!hung_up(late).await.is_empty());
    let mut end = [0; 1];
    let open = tokio::time::timeout(Duration::from_millis(100), newer.read(&mut end)).await;
    assert!(open.is_err(), "{open:?}");
    cluster.stop_all().await;
}

/// As while the limit is raised member by member: what one of them may propose the others can take in.
#[tokio::test]
async fn a_command_over_the_limit_of_other_members_ends_no_connection() {
    let cluster = Cluster::start_adjusted(3, |config| {
        config.max_proposal = if config.id == NodeId(1) { 32 << 20 } else { 1 << 20 };
    })
    .await;
    cluster.connected().await;
    let mut command = add(1).to_vec();
    command.resize(12 << 20, 0);
    let command = bytes::Bytes::from(command);
    let sum = within(async {
        loop {
            let leader = cluster.leader().await;
            if leader != 1 {
                let _ = cluster.handle(leader).transfer(Some(NodeId(1))).await;
            }
            match cluster.handle(1).propose(command.clone()).await {
                Ok(sum) => return sum,
                // Another leads.
                Err(ProposeError::NotDone(_)) => breathe().await,
                Err(error) => panic!("{error}"),
            }
        }
    })
    .await;
    assert_eq!(sum, 1);
    for id in 2..=3 {
        assert_eq!(sum_at(cluster.handle(id)).await, 1);
        let connects = cluster.handle(1).metrics().peers()[&NodeId(id)].connects.get();
        assert_eq!(connects, 1, "to member {id}");
    }
    cluster.stop_all().await;
}
