//! Members that connect over TLS, by the code of the guide.

mod identities;

use crate::common;
use crate::examples::ports;

use common::certs::Authority;
use common::*;
use quorate::tls::{TlsOptions, TlsTransport};
use quorate::*;
use quorate_node::handshake::{
    ANSWER_HEAD, Answer, FEATURE_LEVEL, Hello, NodeInfo, Served, Verdict, answer_len,
};
use quorate_node::rejoin::Reply;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The code of the guide, unchanged.
#[allow(unused_imports, reason = "it brings its own")]
mod guide {
    include!("guide/secure.rs");
}

type Node = (Handle<Checkpointed<Count>>, Running);

/// `127.0.0.2`, `127.0.0.3`, …: members on machines of their own.
fn addresses(count: u8) -> Vec<String> {
    let port = ports::free_port();
    (1..=count).map(|n| format!("127.0.0.{}:{port}", n + 1)).collect()
}

fn listen(address: &str) -> std::net::SocketAddr {
    address.parse().expect("an IP address and a port")
}

fn host(address: &str) -> &str {
    address.split(':').next().expect("a host")
}

#[tokio::test]
async fn a_cluster_over_tls_needs_no_code_but_the_files() {
    let (authority, at) = (Authority::new(), addresses(4));
    for (n, address) in (1..).zip(&at) {
        authority.issue(&format!("n{n}"), &[host(address)]);
    }
    let (certs, dirs) = (authority.dir(), [(); 4].map(|()| TempDir::new()));
    let mut nodes: Vec<Node> = Vec::new();
    for id in 1..=3 {
        let founded = guide::found(
            id,
            &at[..3],
            listen(&at[id as usize - 1]),
            certs,
            dirs[id as usize - 1].path(),
        );
        nodes.push(within(founded).await.unwrap());
    }
    let first = &nodes[0].0;
    status_when(first, |now| now.leader.is_some()).await;
    assert_eq!(within(first.propose("a".into())).await, Ok(1));
    let plain = join(&at[..1], &at[3..]).await.unwrap_err().to_string();
    assert!(plain.contains("it uses TLS"), "{plain}");

    let add = MemberChange::AddLearner {
        id: NodeId(4),
        promote: Promote::WhenCaughtUp,
        member: Member::new("n4", at[3].as_str()),
    };
    within(first.change_membership(vec![add], false)).await.unwrap();
    for _ in 0..2 {
        // The second start asks nobody.
        let joined = guide::join::<Count>("n4", &at[3], listen(&at[3]), &at[..1], certs, dirs[3].path());
        let joined = within(joined).await.unwrap();
        assert_eq!(
            within(joined.0.propose("a".into())).await.map(|count| count > 1),
            Ok(true)
        );
        stop(joined).await;
    }
    for node in nodes {
        stop(node).await;
    }
}

#[tokio::test]
async fn a_member_accepts_a_leader_that_was_added_while_it_was_down() {
    let (authority, at) = (Authority::new(), addresses(4));
    for (n, address) in (1..).zip(&at) {
        authority.issue(&format!("n{n}"), &[host(address)]);
    }
    let (certs, dirs) = (authority.dir(), [(); 4].map(|()| TempDir::new()));
    let start = async |n: usize| -> Node {
        let started = guide::found(n as u64 + 1, &at[..3], listen(&at[n]), certs, dirs[n].path());
        within(started).await.unwrap()
    };
    let (first, second, third) = (start(0).await, start(1).await, start(2).await);
    status_when(&third.0, |now| now.leader.is_some()).await;
    within(third.0.propose("a".into())).await.unwrap();
    stop(third).await;

    let new = NodeId(4);
    status_when(&first.0, |now| now.leader.is_some_and(|id| id != NodeId(3))).await;
    let add = MemberChange::AddLearner {
        id: new,
        promote: Promote::WhenCaughtUp,
        member: Member::new("n4", at[3].as_str()),
    };
    within(first.0.change_membership(vec![add], true)).await.unwrap();
    let joined = guide::join::<Count>("n4", &at[3], listen(&at[3]), &at[..1], certs, dirs[3].path());
    let fourth = within(joined).await.unwrap();
    status_when(&fourth.0, |now| now.membership.is_voter(new)).await;
    // The promotion may not be committed yet.
    within(async {
        while first.0.transfer(Some(new)).await.is_err() {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    })
    .await;

    let third = start(2).await;
    status_when(&third.0, |now| now.leader == Some(new)).await;
    for node in [first, second, third, fourth] {
        stop(node).await;
    }
}

#[test]
fn the_guide_shows_the_code_that_is_tested_here() {
    let guide = include_str!("../../../docs/library/tls.md");
    assert!(guide.contains(include_str!("guide/secure.rs")));
}

#[tokio::test]
async fn certificates_that_keep_nobody_out_are_refused_at_the_start() {
    let (authority, dir) = (Authority::new(), TempDir::new());
    let whole = authority.issue("n1", &["127.0.0.1"]);
    let without = |change: fn(&mut TlsOptions)| {
        let mut options = whole.clone();
        change(&mut options);
        options
    };
    for (options, said) in [
        (without(|options| options.identity = None), "TlsOptions::identity"),
        (
            without(|options| options.authorities = None),
            "TlsOptions::authorities",
        ),
        (
            without(|options| options.authorities = Some("gone.crt".into())),
            "cannot read gone.crt",
        ),
    ] {
        let node = Builder::new(NodeId(1), 1, dir.path()).member(NodeId(1), "127.0.0.1:0");
        let refused = node
            .tls(options)
            .start(Sum::open)
            .await
            .expect_err("it keeps nobody out");
        assert!(refused.to_string().contains(said), "{refused}");
    }
}

/// The answer to somebody who connects with this certificate and says that it is member `from`, or asks a
/// question if that is 0. An error is what ended the connection.
async fn greet(with: &TlsOptions, address: &str, from: u64) -> std::io::Result<Answer> {
    let hello = Hello {
        cluster: 0x5eed,
        from: NodeId(from),
        to: NodeId(1),
        boot: 100,
        ..Hello::inquiry(FEATURE_LEVEL, Vec::new())
    };
    let hello = match from {
        0 => Hello::inquiry(FEATURE_LEVEL, Vec::new()),
        _ => Hello {
            info: NodeInfo {
                incarnation: from,
                nonces: vec![from],
                ..NodeInfo::default()
            },
            ..hello
        },
    };
    let (head, body) = exchange(with, address, &hello).await?;
    Ok(Answer::decode(&head, body.into()).unwrap())
}

/// Sends a greeting, and returns the head and the body of the response.
async fn exchange(
    with: &TlsOptions,
    address: &str,
    hello: &Hello,
) -> std::io::Result<([u8; ANSWER_HEAD], Vec<u8>)> {
    let transport = TlsTransport::outgoing(with.clone()).unwrap();
    let mut stream = within(transport.connect(address)).await?;
    stream.write_all(&hello.encode()).await?;
    stream.flush().await?;
    let mut head = [0; ANSWER_HEAD];
    within(stream.read_exact(&mut head)).await?;
    let mut body = vec![0; Reply::body_len(&head).unwrap_or_else(|| answer_len(&head).unwrap())];
    within(stream.read_exact(&mut body)).await?;
    Ok((head, body))
}

#[tokio::test]
async fn a_certificate_speaks_only_for_the_member_that_it_names() {
    let lines = Lines::default();
    // See the test that both sides log a refusal once.
    let _another = tracing::Dispatch::new(Lines::default());
    let _guard = tracing::subscriber::set_default(lines.clone());
    let (authority, at, dir) = (Authority::new(), addresses(3), TempDir::new());
    for (n, address) in (1..).zip(&at) {
        authority.issue(&format!("n{n}"), &[host(address), "localhost", "127.0.0.1"]);
    }
    let founded = guide::found::<Count>(1, &at, listen(&at[0]), authority.dir(), dir.path());
    let node = within(founded).await.unwrap();
    let (client, second) = (
        authority.issue("backup", &[]),
        authority.issue("second", &[host(&at[1])]),
    );
    let moved = authority.issue("moved", &["127.0.0.99", host(&at[2])]);
    let service = authority.issue("service", &["127.0.0.99"]);
    let neighbor = authority.issue_to_client_at("neighbor", &[host(&at[1])]);
    for (with, from, said) in [
        (&client, 2, "a client certificate"),
        (&client, 0, "a client certificate"),
        (&neighbor, 2, "a client certificate"),
        (&service, 2, "--peer-cert-allowed-cn"),
        (&service, 9, "--peer-cert-allowed-cn"),
        (
            &second,
            3,
            "the certificate of member 2, but claims to be member 3:",
        ),
        (&second, 1, "this node's own ID"),
    ] {
        let answer = greet(with, &at[0], from).await.unwrap();
        let Answer::Refused { verdict, why } = answer else {
            panic!("{with:?} is not member {from}")
        };
        assert!(why.contains(said) && verdict == Verdict::Retry, "{why}");
    }
    for shown in [
        r#"Certificate: "backup""#,
        r#"--peer-cert-allowed-cn. Certificate: "service""#,
        r#"Certificate: "second" for ["127.0.0.3"]"#,
    ] {
        // The client has been refused with two greetings, and its address is the same.
        assert_eq!(lines.with(shown).len(), 1, "{shown}");
    }
    let none = TlsOptions {
        identity: None,
        ..client.clone()
    };
    let refused = greet(&none, &at[0], 2).await.unwrap_err().to_string();
    assert!(refused.contains("requires a client certificate"), "{refused}");

    assert_eq!(greet(&second, &at[0], 2).await.unwrap(), Answer::Accepted);
    assert_eq!(greet(&moved, &at[0], 3).await.unwrap(), Answer::Accepted);
    stop(node).await;
}

#[tokio::test]
async fn an_unusual_client_certificate_does_not_speak_for_members() {
    for case in [
        "version 1: valid",
        "client with its usage twice",
        "client with a long serial",
    ] {
        let (authority, at, dir) = (Authority::new(), addresses(3), TempDir::new());
        let files = TempDir::new();
        let (client, its_ca) = crate::certificate_forms::client_of(case, &files);
        authority.issue("n1", &[host(&at[0])]);
        std::fs::copy(its_ca, authority.dir().join("ca.crt")).unwrap();
        let founded = guide::found::<Count>(1, &at, listen(&at[0]), authority.dir(), dir.path());
        let node = within(founded).await.unwrap();
        let answer = greet(&client, &at[0], 2).await.unwrap();
        let is_refused =
            matches!(&answer, Answer::Refused { why, .. } if why.contains("presented a client certificate"));
        assert!(is_refused, "{case}: {answer:?}");
        stop(node).await;
    }
}

#[tokio::test]
async fn members_may_share_a_certificate_or_connect_with_one_like_a_clients() {
    let authority = Authority::new();
    for separate in [false, true] {
        let (at, dirs) = (addresses(3), [(); 3].map(|()| TempDir::new()));
        let hosts: Vec<&str> = at.iter().map(|address| host(address)).collect();
        let mut options = authority.issue("shared", &hosts);
        if separate {
            // `--peer-client-cert-file`
            options.client_identity = authority.issue("connects", &[]).identity;
        }
        let mut nodes = Vec::new();
        for (id, dir) in (1..).zip(&dirs) {
            let mut node = Builder::new(NodeId(id), 7, dir.path()).tls(options.clone());
            for (member, address) in (1..).zip(&at) {
                node = node.member(NodeId(member), address);
            }
            let node = node.listen(at[id as usize - 1].parse().unwrap());
            nodes.push(within(node.start(Sum::open)).await.unwrap());
        }
        for (node, _) in &nodes {
            let all = |now: &Status| now.peers.len() == 2 && now.peers.values().all(|peer| peer.connected);
            status_when(node, all).await;
        }
        for (node, running) in nodes {
            stop((node, running)).await;
        }
    }
}

#[tokio::test]
async fn a_process_without_data_asks_only_visitors_whose_certificates_its_settings_name() {
    let lines = Lines::default();
    let _another = tracing::Dispatch::new(Lines::default());
    let _guard = tracing::subscriber::set_default(lines.clone());
    let (authority, at, dir) = (Authority::new(), addresses(4), TempDir::new());
    let own = authority.issue("n1", &[host(&at[0])]);
    let builder = || {
        let node = Builder::new(NodeId(1), 0x5eed, dir.path()).listen(listen(&at[0]));
        let node = node.member(NodeId(1), &at[0]).member(NodeId(2), &at[1]);
        node.tls(own.clone())
    };
    let open = |disk| Checkpointed::open(disk, Count::default());
    let waiting = rejoin::Rejoin::automatic().run(builder, open, |_| panic!("it has started"));
    // Names `address` as that of a member that has had a leader.
    let visit = async |with: &TlsOptions, address: &String| {
        let mut hello = Hello::inquiry(FEATURE_LEVEL, vec![address.clone()]);
        hello.info.served = Served::new(true);
        within(async {
            while exchange(with, &at[0], &hello).await.is_err() {
                tokio::task::yield_now().await;
            }
        })
        .await;
    };
    let visits = async {
        let bind = |address| tokio::net::TcpListener::bind(address);
        let (foreign, moved) = (bind(&at[2]).await.unwrap(), bind(&at[3]).await.unwrap());
        visit(&authority.issue("service", &[host(&at[2])]), &at[2]).await;
        visit(&authority.issue("second", &[host(&at[1])]), &at[3]).await;
        // The second survey that asks this address begins after the first has ended.
        for _ in 0..2 {
            within(moved.accept()).await.unwrap();
        }
        let asked = foreign.into_std().unwrap().accept();
        assert_eq!(asked.unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    };
    tokio::select! {
        ended = waiting => panic!("{ended:?}"),
        () = visits => {}
    }
    assert_eq!(
        lines
            .with(r#"--peer-cert-allowed-cn. Certificate: "service""#)
            .len(),
        1
    );
}
