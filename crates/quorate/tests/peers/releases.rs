//! Peers of earlier releases. Those before 0.4.0 are refused, and 0.4.0 is accepted whatever level it claims.

use quorate_node::handshake::Welcome;
use quorate_node::rejoin::Question;

use super::*;

const OLD: NodeId = NodeId(2);

/// A release, as far as its handshakes differ.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
enum Release {
    /// With `Config::features = 1`, at which it speaks only protocol 1.
    V0_1_0,
    V0_1_2,
    V0_2_0,
    V0_3_0,
    V0_4_0,
}

impl Release {
    fn respond(self, hello: &Hello) -> Vec<u8> {
        let answer = match (self, Question::of(hello)) {
            (Release::V0_1_0, _) => Answer::Refused {
                verdict: Verdict::Protocol,
                why: "this node speaks 1 to 1".to_owned(),
            },
            (_, None) => Answer::Accepted,
            (Release::V0_1_2, Some(_)) => Answer::Welcome(Welcome {
                cluster: CLUSTER,
                member: OLD,
                config: quorate_raft::Membership::of([NodeId(1), OLD]),
            }),
            (_, Some(_)) => return self.survey_reply(),
        };
        answer.encode().to_vec()
    }

    /// The bytes are written out, so that they stay those of the release when the encoder changes.
    fn survey_reply(self) -> Vec<u8> {
        let mut body = vec![0];
        body.extend([CLUSTER, OLD.0].map(u64::to_le_bytes).concat());
        // An empty configuration, the end of the log, and three flags.
        body.extend([0; 12 + 16 + 3]);
        if self >= Release::V0_3_0 {
            // The nonce of the start, and an empty history.
            body.extend(guest().info.nonces.last().unwrap().to_le_bytes());
            body.extend([0; 8 + 4]);
        }
        if self >= Release::V0_4_0 {
            // Whether the state is damaged.
            body.push(0);
        }
        body.extend(crc32c::crc32c(&body).to_le_bytes());
        [&[6][..], &(body.len() as u32).to_le_bytes(), &body].concat()
    }
}

/// Member 1 of two, on the test's thread. The test plays member 2.
struct Pair {
    node: (Handle<Sum>, Running),
    address: SocketAddr,
    peer: tokio::task::JoinHandle<()>,
    release: tokio::sync::watch::Sender<Release>,
    _dir: TempDir,
}

impl Pair {
    async fn start(level: u32, release: Release) -> Pair {
        let own = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, dir) = (own.local_addr().unwrap(), TempDir::new());
        let members = [(NodeId(1), address), (OLD, other.local_addr().unwrap())];
        let members = members.map(|(id, address)| (id, address.to_string())).into();
        let (release, running) = tokio::sync::watch::channel(release);
        let peer = tokio::spawn(async move {
            let mut open = Vec::new();
            loop {
                let (mut stream, hello) = answer(&other).await;
                let response = running.borrow().respond(&hello);
                // The member may have given up on this connection.
                let _ = stream.write_all(&response).await;
                open.push(stream);
            }
        });
        let config = Config {
            features: level,
            ..config(1, &members, dir.path())
        };
        let resources = Resources {
            listeners: vec![own],
            ..Resources::default()
        };
        Pair {
            node: start_with(config, resources, Sum::open).await.unwrap(),
            address,
            peer,
            release,
            _dir: dir,
        }
    }

    fn connects(&self) -> u64 {
        let peers = self.node.0.metrics().peers();
        peers.get(&OLD).map_or(0, |peer| peer.connects.get())
    }

    async fn stop(self) {
        self.peer.abort();
        stop(self.node).await;
    }
}

fn claiming(features: u32) -> Hello {
    Hello {
        features,
        from: OLD,
        ..guest()
    }
}

#[tokio::test]
async fn a_release_before_0_4_0_is_refused_in_both_directions_until_it_is_upgraded() {
    for (release, level) in [
        (Release::V0_1_0, 1),
        (Release::V0_1_2, 4),
        (Release::V0_2_0, 5),
        (Release::V0_3_0, 6),
    ] {
        let lines = Lines::default();
        let _another = tracing::Dispatch::new(Lines::default());
        let _guard = tracing::subscriber::set_default(lines.clone());
        let has_logged = |message| lines.with(message).iter().any(|it| it.contains(THROUGH_0_4_0));

        let pair = Pair::start(level, release).await;
        until(|| has_logged("peer is not reachable")).await;
        let (greeting, verdict) = match release {
            Release::V0_1_0 => (in_protocol(1), Verdict::Protocol),
            _ => (claiming(level).encode().to_vec(), Verdict::Retry),
        };
        refused_for(pair.address, &greeting, verdict, THROUGH_0_4_0).await;
        until(|| has_logged("rejected a connection")).await;
        assert_eq!(pair.connects(), 0, "{release:?}");

        pair.release.send_replace(Release::V0_4_0);
        until(|| pair.connects() > 0).await;
        accepted(pair.address, &claiming(7)).await;
        pair.stop().await;
    }
}

#[tokio::test]
async fn release_0_4_0_is_accepted_whatever_level_it_is_configured_for() {
    for level in 1..=7 {
        let pair = Pair::start(level, Release::V0_4_0).await;
        until(|| pair.connects() > 0).await;
        accepted(pair.address, &claiming(level)).await;
        pair.stop().await;
    }
}

#[tokio::test]
async fn a_release_below_the_level_of_the_cluster_is_told_to_upgrade_through_0_4_0() {
    let cluster = Cluster::start(1).await;
    let greeting = claiming(6).encode();
    refused_for(cluster.address(1), &greeting, Verdict::Retry, THROUGH_0_4_0).await;
    cluster.stop_all().await;
}

#[tokio::test]
async fn only_questions_of_releases_before_0_4_0_are_refused() {
    let cluster = Cluster::start(1).await;
    let address = cluster.address(1);
    for question in [Question::Survey, Question::Admit(1)] {
        let asked = |features| {
            let hello = question.greeting(Vec::new());
            Hello { features, ..hello }.encode()
        };
        refused_for(address, &asked(6), Verdict::Retry, THROUGH_0_4_0).await;
        assert_eq!(send(address, &asked(7)).await[0], 6, "the first byte of a reply");
    }
    // A member's plain inquiry has the level that the member is configured for.
    let (_, answer) = greet(address, &Hello::inquiry(2, Vec::new())).await;
    assert!(matches!(answer, Answer::Welcome(_)), "{answer:?}");
    cluster.stop_all().await;
}
