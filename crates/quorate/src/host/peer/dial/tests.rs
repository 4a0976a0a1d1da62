//! Tests a dialer. The test itself is the listener.

use bytes::Bytes;
use quorate_base::Term;
use quorate_dir::DirDisk;
use quorate_net::TcpTransport;
use quorate_node::handshake::{Hello, NodeInfo, Refusal};
use quorate_node::known_peers::KnownPeers;
use quorate_node::message::{PeerMessage, RequestId};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use super::super::Runtimes;
use super::super::frame::ReadBuffer;
use super::super::known_peers::KnownPeersFile;
use super::super::links::{Links, Myself};
use super::super::requests::{PeerRequests, RequestFrame, RequestQueue, RequestQueues};
use super::*;
use crate::host::work::Reports;
use crate::metrics::Metrics;
use crate::testing::TempDir;

struct NoQueues;

impl RequestQueues for NoQueues {
    fn queue(&self, _to: NodeId) -> Option<Arc<dyn RequestQueue>> {
        None
    }
}

fn forward(seq: u64) -> Item {
    let (node, boot) = (1, 1);
    Item::Message(PeerMessage::Forward {
        term: Term(1),
        request: RequestId { node, boot, seq },
        command: Bytes::from(vec![0; 1 << 20]),
    })
}

/// A dialer that connects to member 2, with its inputs and outputs.
struct Bench {
    outbox: Arc<Outbox>,
    reconnect: Arc<Notify>,
    addresses: watch::Sender<Vec<String>>,
    leaving: watch::Sender<bool>,
    events: mpsc::UnboundedReceiver<Event>,
    ends: mpsc::UnboundedReceiver<Fatal>,
    dialing: tokio::task::JoinHandle<()>,
    _dir: TempDir,
}

fn bench(address: String) -> Bench {
    let (events_to, events) = mpsc::unbounded_channel();
    let (ends_to, ends) = mpsc::unbounded_channel();
    let reports: Reports = Arc::new(move |report| match report {
        Report::Events(list) => list.into_iter().for_each(|event| _ = events_to.send(event)),
        Report::Failed(fatal) => _ = ends_to.send(fatal),
        _ => {}
    });
    let dir = TempDir::new();
    let disk = Arc::new(DirDisk::open(dir.path()).unwrap());
    let (peer, me) = (NodeId(2), NodeId(1));
    let (addresses, leaving) = (watch::channel(vec![address]).0, watch::channel(false).0);
    let (outbox, reconnect) = (Arc::<Outbox>::default(), Arc::<Notify>::default());
    let dialer = Dialer {
        peer,
        lane: Lane::Control,
        lane_lock: Arc::default(),
        addresses: addresses.subscribe(),
        last: None,
        connected_at: ConnectedAddress::default(),
        reconnect: reconnect.clone(),
        leaving: leaving.subscribe(),
        outbox: outbox.clone(),
        hint: Arc::default(),
        metrics: Arc::default(),
        jitter: Jitter(1),
        shared: Arc::new(Dialing {
            links: Links::new(me),
            myself: Arc::new(Myself {
                kind: quorate_dir::kind::Kind::OneGroup,
                id: me,
                cluster: 7,
                features: 2,
                boot: 1,
                info: NodeInfo {
                    nonces: vec![1],
                    ..NodeInfo::default()
                },
            }),
            requests: Arc::new(PeerRequests::new(me, Arc::new(NoQueues), TIMEOUT, 1 << 20)),
            metrics: Arc::new(Metrics::default()),
            known_peers: Arc::new(KnownPeersFile::new(
                KnownPeers::new(7, me),
                disk,
                None,
                reports.clone(),
            )),
            reports,
            transport: Arc::new(TcpTransport::new(Vec::new(), TIMEOUT).unwrap()),
            runtimes: Runtimes {
                node: tokio::runtime::Handle::current(),
                peers: tokio::runtime::Handle::current(),
            },
        }),
    };
    Bench {
        outbox,
        reconnect,
        addresses,
        leaving,
        events,
        ends,
        dialing: tokio::spawn(dialer.run_control()),
        _dir: dir,
    }
}

/// Accepts a connection and reads its greeting.
async fn accept(listener: &TcpListener) -> (TcpStream, Vec<u8>) {
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut bytes = Vec::new();
    loop {
        let needs = Hello::needs(&bytes).unwrap();
        if needs == bytes.len() {
            return (stream, bytes);
        }
        let have = bytes.len();
        bytes.resize(needs, 0);
        stream.read_exact(&mut bytes[have..]).await.unwrap();
    }
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

#[tokio::test]
async fn messages_that_may_have_been_sent_are_not_reported_as_unsent() {
    let (listener, address) = listen().await;
    let mut bench = bench(address);
    // Several times: a reset may show first in a write or in a read.
    for _ in 0..8 {
        let (mut stream, _) = accept(&listener).await;
        stream.write_all(&Answer::Accepted.encode()).await.unwrap();
        assert!(matches!(bench.events.recv().await, Some(Event::LinkUp(_))));
        // The batch is longer than the system's buffers, so that the reset comes in the middle of it.
        (1..=24).for_each(|seq| bench.outbox.push(forward(seq)).unwrap());
        let mut read = ReadBuffer::new(2 << 20);
        while read.next().unwrap().is_none() {
            assert!(read.fill(&mut stream).await.unwrap() > 0);
        }
        // This waits behind the batch.
        bench.outbox.push(forward(99)).unwrap();
        drop(stream);
        let mut unsent = Vec::new();
        loop {
            match bench.events.recv().await.unwrap() {
                Event::Dropped {
                    message: PeerMessage::Forward { request, .. },
                    ..
                } => unsent.push(request.seq),
                Event::LinkDown(_) => break,
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(unsent, [99], "the peer has read the first of the others");
    }
    bench.dialing.abort();
}

#[tokio::test]
async fn only_a_final_refusal_ends_the_node() {
    let id = NodeId(1);
    let (known, shown) = (1, 2);
    let (wiped, removed) = (Refusal::Wiped { id, known, shown }, Refusal::Removed { id });
    for end in [wiped, removed] {
        let (listener, address) = listen().await;
        let mut bench = bench(address);
        let protocol = Refusal::Protocol { theirs: 2 };
        for refusal in [Refusal::NotRecorded, protocol, Refusal::OldRelease, end] {
            let (mut stream, _) = accept(&listener).await;
            stream.write_all(&Answer::from(&refusal).encode()).await.unwrap();
        }
        match (end, bench.ends.recv().await.unwrap()) {
            (Refusal::Removed { .. }, Fatal::Removed) => {}
            (_, Fatal::Refused(why)) => assert!(why.contains("its data was lost"), "{why}"),
            (_, other) => panic!("{other}"),
        }
        bench.dialing.await.unwrap();
    }
}

#[tokio::test]
async fn addresses_are_tried_in_turn_and_may_change() {
    let (first, first_at) = listen().await;
    let (second, second_at) = listen().await;
    drop(first);
    let bench = bench(first_at.clone());
    bench.addresses.send_replace(vec![first_at, second_at]);
    accept(&second).await;
    bench.dialing.abort();
}

#[tokio::test]
async fn a_member_that_left_gets_the_rest_of_its_queue() {
    let (listener, address) = listen().await;
    let mut bench = bench(address);
    let (mut stream, _) = accept(&listener).await;
    stream.write_all(&Answer::Accepted.encode()).await.unwrap();
    assert!(matches!(bench.events.recv().await, Some(Event::LinkUp(_))));
    let asked = Item::Request(RequestFrame::Answer { id: 1, answer: None });
    bench.outbox.push(asked).unwrap();
    bench.leaving.send_replace(true);
    let mut read = ReadBuffer::new(2 << 20);
    let mut arrived = 0;
    while read.fill(&mut stream).await.unwrap() > 0 {
        while read.next().unwrap().is_some() {
            arrived += 1;
        }
    }
    assert_eq!(arrived, 1);
    assert!(matches!(bench.events.recv().await, Some(Event::LinkDown(_))));
    bench.dialing.await.unwrap();
}

#[tokio::test]
async fn a_peer_that_stops_listening_is_reported_gone() {
    let (listener, address) = listen().await;
    drop(listener);
    // The first event is the connection: nobody was ever there, so nobody is gone.
    let mut bench = bench(address.clone());
    let listener = loop {
        match TcpListener::bind(&address).await {
            Ok(listener) => break listener,
            Err(_) => tokio::task::yield_now().await,
        }
    };
    let (mut stream, _) = accept(&listener).await;
    stream.write_all(&Answer::Accepted.encode()).await.unwrap();
    assert!(matches!(bench.events.recv().await, Some(Event::LinkUp(_))));
    // The connection breaks, but the process still listens.
    drop(stream);
    assert!(matches!(bench.events.recv().await, Some(Event::LinkDown(_))));
    let (mut stream, _) = accept(&listener).await;
    stream.write_all(&Answer::Accepted.encode()).await.unwrap();
    assert!(matches!(bench.events.recv().await, Some(Event::LinkUp(_))));
    // Now the process is gone, too. That is reported again and again: a late message may have contradicted
    // it.
    drop((stream, listener));
    assert!(matches!(bench.events.recv().await, Some(Event::LinkDown(_))));
    for _ in 0..3 {
        assert!(matches!(bench.events.recv().await, Some(Event::Gone(peer)) if peer == NodeId(2)));
    }
    bench.dialing.abort();
}

#[tokio::test]
async fn a_peer_is_not_reported_gone_while_one_of_its_addresses_accepts() {
    let (listener, address) = listen().await;
    let mut bench = bench(address.clone());
    let (mut stream, _) = accept(&listener).await;
    stream.write_all(&Answer::Accepted.encode()).await.unwrap();
    assert!(matches!(bench.events.recv().await, Some(Event::LinkUp(_))));
    // Somebody accepts connections at the second address, and closes them.
    let (second, second_at) = listen().await;
    bench.addresses.send_replace(vec![address.clone(), second_at]);
    drop((stream, listener));
    assert!(matches!(bench.events.recv().await, Some(Event::LinkDown(_))));
    for _ in 0..3 {
        drop(accept(&second).await);
    }
    assert!(bench.events.try_recv().is_err());
    drop(second);
    assert!(matches!(bench.events.recv().await, Some(Event::Gone(_))));
    bench.dialing.abort();
}

#[tokio::test]
async fn a_peer_that_has_moved_is_reached_though_its_old_address_does_not_answer() {
    // A proxy accepts for a machine that is gone.
    let (old, old_at) = listen().await;
    let (new, new_at) = listen().await;
    let mut bench = bench(old_at.clone());
    let _old = accept(&old).await;
    bench.addresses.send_replace(vec![old_at, new_at]);
    let (mut stream, _) = accept(&new).await;
    stream.write_all(&Answer::Accepted.encode()).await.unwrap();
    assert!(matches!(bench.events.recv().await, Some(Event::LinkUp(_))));
    bench.dialing.abort();
}

#[tokio::test]
async fn a_connection_on_which_nothing_arrives_is_replaced() {
    let (listener, address) = listen().await;
    let mut bench = bench(address);
    // It accepts what is written, and nobody reads it.
    let (mut swallows, _) = accept(&listener).await;
    swallows.write_all(&Answer::Accepted.encode()).await.unwrap();
    assert!(matches!(bench.events.recv().await, Some(Event::LinkUp(_))));
    bench.outbox.push(forward(1)).unwrap();
    let signalling = async {
        loop {
            bench.reconnect.notify_waiters();
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        () = signalling => {}
        _ = accept(&listener) => {}
    }
    loop {
        match bench.events.recv().await {
            Some(Event::LinkDown(_)) => break,
            // It had not been written yet.
            Some(Event::Dropped { .. }) => {}
            other => panic!("{other:?}"),
        }
    }
    bench.dialing.abort();
}
