//! Three members. Each of them serves every request.

mod delay;

use std::collections::BTreeSet;
use std::time::Duration;

use prost::Message;
use quorate_base::NodeId;
use quorate_proto::etcdserverpb as pb;
use quorate_server::{Port, Server, ServerConfig};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tonic::transport::Channel;

use crate::gateway::metric;
use crate::support::{
    Cluster, Kv, Lease, Maintenance, Scratch, Watch, channel, configure, free_ports, get, in_time, members,
    next, ok, put, refused, serializable, status_when, wait_until_ready, watch_on,
};

pub struct Three {
    pub servers: Vec<Server>,
    pub channels: Vec<Channel>,
    _scratch: Scratch,
}

impl Three {
    pub async fn start() -> Three {
        let ports = free_ports(3);
        Three::start_at(&ports, &ports, |_| {}).await
    }

    /// Members on configurations changed by `adjust`.
    pub async fn start_with(adjust: impl Fn(&mut ServerConfig)) -> Three {
        let ports = free_ports(3);
        Three::start_at(&ports, &ports, adjust).await
    }

    /// Members whose messages take so much longer to arrive.
    async fn start_with_delay(delay: Duration) -> Three {
        let ports = free_ports(3);
        let mut peer_ports = Vec::new();
        for port in &ports {
            peer_ports.push(delay::port_to(*port, delay).await);
        }
        Three::start_at(&peer_ports, &ports, |_| {}).await
    }

    /// Members that listen on `ports` and reach each other at `peer_ports`.
    async fn start_at(peer_ports: &[u16], ports: &[u16], adjust: impl Fn(&mut ServerConfig)) -> Three {
        let scratch = Scratch::new();
        let mut servers = Vec::new();
        for mut config in configurations(&scratch, peer_ports, ports) {
            adjust(&mut config);
            servers.push(quorate_server::start(config).await.expect("the server starts"));
        }
        let mut channels = Vec::new();
        for server in &servers {
            wait_until_ready(server).await;
            channels.push(channel(server.addresses()[0]).await);
        }
        Three {
            servers,
            channels,
            _scratch: scratch,
        }
    }

    fn leader(&self) -> usize {
        let leads = |server: &Server| server.node().status().is_leader();
        self.servers.iter().position(leads).expect("one leads")
    }

    /// Takes the leader out, and waits until another one leads.
    pub async fn end_leader(&mut self) {
        let ended = self.servers.remove(self.leader());
        let id = ended.node().status().id;
        ended.shutdown().await.expect("ended in order");
        status_when(&self.servers[0], |now| {
            now.leader.is_some_and(|leader| leader != id)
        })
        .await;
    }

    /// The member that the others follow.
    pub fn leading(&self) -> &Server {
        let leader = self.servers[0].node().status().leader;
        let leads = |server: &&Server| Some(server.node().status().id) == leader;
        self.servers.iter().find(leads).expect("a member")
    }

    fn follower(&self) -> usize {
        (self.leader() + 1) % 3
    }
}

/// Those of three members that listen on `ports` and reach each other at `peer_ports`.
fn configurations(scratch: &Scratch, peer_ports: &[u16], ports: &[u16]) -> Vec<ServerConfig> {
    let all: Vec<(u64, u16)> = (1..=3).zip(peer_ports.iter().copied()).collect();
    let configuration = |((id, _), port): (&(u64, u16), &u16)| {
        let data = scratch.0.join(format!("n{id}"));
        let mut config = configure(NodeId(*id), 77, members(&all), data);
        config.ports = vec![Port::plain(([127, 0, 0, 1], 0))];
        config.node.listen_peers = vec![([127, 0, 0, 1], *port).into()];
        config
    };
    all.iter().zip(ports).map(configuration).collect()
}

#[tokio::test]
async fn writes_and_reads_go_through_any_member() {
    let three = Three::start().await;
    for (n, channel) in three.channels.iter().enumerate() {
        let written = ok(Kv::new(channel.clone()).put(put("a", &n.to_string()))).await;
        let header = written.header.expect("a header");
        assert_eq!((header.member_id, header.revision), (n as u64 + 1, n as i64 + 2));
        for other in &three.channels {
            let read = ok(Kv::new(other.clone()).range(get("a"))).await;
            assert_eq!(read.kvs[0].value, n.to_string(), "linearizable on every member");
        }
    }
}

#[tokio::test]
async fn the_member_list_fills_with_client_urls_on_every_member() {
    let three = Three::start().await;
    let own: BTreeSet<String> = three
        .servers
        .iter()
        .map(|s| format!("http://{}", s.addresses()[0]))
        .collect();
    for channel in &three.channels {
        let mut cluster = Cluster::new(channel.clone());
        let filled = async {
            loop {
                let request = pb::MemberListRequest { linearizable: true };
                let listed = ok(cluster.member_list(request)).await;
                assert_eq!(listed.members.len(), 3);
                let urls: BTreeSet<String> =
                    listed.members.into_iter().flat_map(|m| m.client_ur_ls).collect();
                if urls == own {
                    return;
                }
            }
        };
        in_time(filled).await;
    }
}

#[tokio::test]
async fn a_follower_serves_renewals_and_remaining_times() {
    let three = Three::start().await;
    let mut lease = Lease::new(three.channels[three.follower()].clone());
    lease
        .lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 7 })
        .await
        .expect("a grant");
    let asked = [7, 99].map(|id| pb::LeaseKeepAliveRequest { id });
    let mut renewed = ok(lease.lease_keep_alive(tokio_stream::iter(asked))).await;
    assert!((50..=60).contains(&next(&mut renewed).await.ttl));
    assert_eq!(next(&mut renewed).await.ttl, 0);
    let question = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
    let left = ok(lease.lease_time_to_live(question)).await;
    assert_eq!(left.granted_ttl, 60);
}

/// With a round to a majority for each renewal, this would take minutes.
#[tokio::test]
async fn waiting_renewals_share_rounds_on_every_member() {
    const RENEWALS: usize = 5_000;
    let three = Three::start_with_delay(Duration::from_millis(10)).await;
    let (leader, follower) = (three.leader(), three.follower());
    for id in 1..=2 {
        Lease::new(three.channels[leader].clone())
            .lease_grant(pb::LeaseGrantRequest { ttl: 600, id })
            .await
            .expect("a grant");
    }
    // Every third renewal is for lease 0, which does not exist.
    let asked = || (0..RENEWALS).map(|n| n as i64 % 3);
    let by_grpc = async |at: usize| {
        let requests = asked().map(|id| pb::LeaseKeepAliveRequest { id });
        let mut lease = Lease::new(three.channels[at].clone());
        let renewed = lease.lease_keep_alive(tokio_stream::iter(requests)).await;
        let mut renewed = renewed.expect("a stream").into_inner();
        for id in asked() {
            let answer = renewed.message().await.expect("no error").expect("an answer");
            assert_eq!((answer.id, answer.ttl > 0), (id, id > 0), "in order");
        }
        assert_eq!(renewed.message().await.expect("a proper end"), None);
    };
    let by_http = async |at: usize| {
        let body: String = asked().map(|id| format!(r#"{{"ID":{id}}}"#)).collect();
        let address = three.servers[at].addresses()[0];
        let (status, lines) = crate::support::post(address, "/v3/lease/keepalive", &body).await;
        assert_eq!((status, lines.lines().count()), (200, RENEWALS), "{lines:.200}");
        let renewed = lines.lines().filter(|line| line.contains(r#""TTL""#)).count();
        assert_eq!(renewed, asked().filter(|id| *id > 0).count());
    };
    let all = async {
        tokio::join!(
            by_grpc(leader),
            by_grpc(follower),
            by_http(leader),
            by_http(follower)
        );
    };
    in_time(all).await;
}

/// During an upgrade the leader may still be of the first release. It takes one renewal in a request.
#[tokio::test]
async fn a_leader_of_the_first_release_renews_for_its_followers() {
    let three = Three::start().await;
    // The test responds in place of the server.
    let mut asked = three.servers[three.leader()].node().peer_requests();
    tokio::spawn(async move {
        while let Some(ask) = asked.recv().await {
            // Everything but a renewal is refused.
            let Some((1, renewal)) = ask.request.split_first() else {
                continue;
            };
            let lease = pb::LeaseKeepAliveRequest::decode(renewal).expect("a request");
            let answer = pb::LeaseKeepAliveResponse {
                ttl: lease.id * 10,
                ..Default::default()
            };
            let answer = [&[0], &answer.encode_to_vec()[..]].concat();
            ask.reply.send(answer.into()).expect("somebody waits");
        }
    });
    let ids = 0..600;
    let requests = ids.clone().map(|id| pb::LeaseKeepAliveRequest { id });
    let mut lease = Lease::new(three.channels[three.follower()].clone());
    let renewed = lease.lease_keep_alive(tokio_stream::iter(requests)).await;
    let mut renewed = renewed.expect("a stream").into_inner();
    for id in ids {
        let answer = next(&mut renewed).await;
        assert_eq!((answer.id, answer.ttl), (id, id * 10));
    }
}

#[tokio::test]
async fn a_renewal_stream_ends_as_unavailable_when_its_member_stops() {
    let mut three = Three::start().await;
    let at = three.follower();
    let (renew, renewals) = mpsc::channel(1);
    let mut lease = Lease::new(three.channels[at].clone());
    let mut renewed = ok(lease.lease_keep_alive(ReceiverStream::new(renewals))).await;
    let missing = pb::LeaseKeepAliveRequest { id: 99 };
    renew.send(missing).await.expect("an open stream");
    assert_eq!(next(&mut renewed).await.ttl, 0);
    three.servers.remove(at).shutdown().await.expect("an orderly end");
    let ended = tokio::time::timeout(Duration::from_secs(20), renewed.message());
    let (code, _) = refused(ended.await.expect("in time"));
    assert_eq!(code, Code::Unavailable, "clients ask another member then");
}

#[tokio::test]
async fn only_the_leader_can_transfer_leadership_and_leases_move_with_it() {
    let three = Three::start().await;
    let (leader, follower) = (three.leader(), three.follower());
    let target = three.servers[follower].node().status().id;
    let mut lease = Lease::new(three.channels[leader].clone());
    lease
        .lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 7 })
        .await
        .expect("a grant");
    let request = pb::MoveLeaderRequest { target_id: target.0 };
    let mut from_follower = Maintenance::new(three.channels[follower].clone());
    let not_leader = (Code::FailedPrecondition, "etcdserver: not leader".to_owned());
    assert_eq!(refused(from_follower.move_leader(request).await), not_leader);
    let mut from_leader = Maintenance::new(three.channels[leader].clone());
    from_leader.move_leader(request).await.expect("a new leader");
    status_when(&three.servers[follower], quorate::Status::is_leader).await;
    let asked = [7].map(|id| pb::LeaseKeepAliveRequest { id });
    let mut renewed = ok(lease.lease_keep_alive(tokio_stream::iter(asked))).await;
    let left = next(&mut renewed).await.ttl;
    assert!((50..=60).contains(&left), "the new leader knows the lease");
}

/// A request that fails when there is no leader.
fn requiring_leader<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    let value = "true".parse().expect("a value");
    request.metadata_mut().insert("hasleader", value);
    request
}

#[tokio::test]
async fn a_watch_that_insists_on_a_leader_waits_for_the_first_one() {
    let (scratch, ports) = (Scratch::new(), free_ports(3));
    let mut configs = configurations(&scratch, &ports, &ports);
    // The others are there before the first one gives up.
    configs
        .iter_mut()
        .for_each(|config| config.set_election_timeout(Duration::from_secs(20)));
    let others = configs.split_off(1);
    let first = configs.remove(0);
    let first = quorate_server::start(first).await.expect("the server starts");
    let address = first.addresses()[0];
    let mut watch = Watch::new(channel(address).await);
    let create = pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(
            pb::WatchCreateRequest::default(),
        )),
    };
    let mut request = tonic::Request::new(tokio_stream::iter([create]).chain(tokio_stream::pending()));
    request
        .metadata_mut()
        .insert("hasleader", "true".parse().expect("a value"));
    let opened = tokio::spawn(async move { watch.watch(request).await });
    let series = r#"grpc_server_started_total{grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#;
    let asked = async {
        while metric(address, series).await == "0" {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let asked = tokio::time::timeout(Duration::from_secs(60), asked);
    asked.await.expect("the request arrives");

    let mut servers = Vec::new();
    for config in others {
        servers.push(quorate_server::start(config).await.expect("the server starts"));
    }
    let opened = tokio::time::timeout(Duration::from_secs(60), opened);
    let opened = opened.await.expect("in time").expect("no panic");
    assert!(next(&mut opened.expect("a stream").into_inner()).await.created);
}

#[tokio::test]
async fn a_new_watcher_begins_between_its_members_writes_before_and_after_its_call() {
    let three = Three::start_with_delay(Duration::from_millis(50)).await;
    let channel = &three.channels[(three.leader() + 1) % 3];
    let (mut kv, mut follower) = (Kv::new(channel.clone()), Watch::new(channel.clone()));
    for _ in 0..3 {
        ok(kv.put(put("a", "before"))).await;
        let mut watch = ok(follower.watch(tokio_stream::iter([watch_on("a")]))).await;
        assert!(next(&mut watch).await.created);
        ok(kv.put(put("a", "after"))).await;
        assert_eq!(
            next(&mut watch).await.events[0].kv.as_ref().expect("a key").value,
            "after"
        );
    }
}

#[tokio::test]
async fn without_a_majority_requests_fail_with_no_leader() {
    let mut three = Three::start().await;
    let last = three.channels[2].clone();
    let mut kv = Kv::new(last.clone());
    kv.put(put("a", "1")).await.expect("a put");
    let request = requiring_leader(tokio_stream::iter([watch_on("a")]));
    let mut watch = ok(Watch::new(last.clone()).watch(request)).await;
    assert!(next(&mut watch).await.created);
    let (renew, renewals) = mpsc::channel(1);
    let request = requiring_leader(ReceiverStream::new(renewals));
    let missing = pb::LeaseKeepAliveRequest { id: 99 };
    renew.send(missing).await.expect("an open stream");
    let mut renewed = ok(Lease::new(last.clone()).lease_keep_alive(request)).await;
    assert_eq!(next(&mut renewed).await.ttl, 0);
    for _ in 0..2 {
        three.servers.remove(0).shutdown().await.expect("an orderly end");
    }
    status_when(&three.servers[0], |now| now.leader.is_none()).await;
    let no_leader = (Code::Unavailable, "etcdserver: no leader".to_owned());
    assert_eq!(refused(kv.range(requiring_leader(get("a"))).await), no_leader);
    // A stream that insists ends. So does one of renewals, though none is asked for.
    assert_eq!(refused(in_time(watch.message()).await), no_leader);
    assert_eq!(refused(in_time(renewed.message()).await), no_leader);
    drop(renew);
    let mut watch = ok(Watch::new(last.clone()).watch(tokio_stream::iter([watch_on("a")]))).await;
    assert!(next(&mut watch).await.created, "other watchers need no leader");
    let local = serializable(get("a"));
    assert_eq!(ok(kv.range(local)).await.kvs[0].value, "1");
    let (code, said) = refused(kv.put(put("a", "2")).await);
    assert_eq!(code, Code::Unavailable, "{said}");
    let status = ok(Maintenance::new(last).status(pb::StatusRequest {})).await;
    assert_eq!(
        (status.leader, status.errors),
        (0, vec!["etcdserver: no leader".to_owned()])
    );
    let (code, said) = crate::support::http(three.servers[0].addresses()[0], "GET", "/health", "").await;
    assert_eq!(
        (code, said.trim_end()),
        (503, r#"{"health":"false","reason":"RAFT NO LEADER"}"#)
    );
}

/// Starts one of three members. `n` counts from 1.
async fn member(n: u16, scratch: &Scratch, ports: &[u16], election: Duration) -> Server {
    let all: Vec<(u64, u16)> = (1..=3).zip(ports.iter().copied()).collect();
    let mut config = configure(
        NodeId(n.into()),
        77,
        members(&all),
        scratch.0.join(format!("n{n}")),
    );
    config.ports = vec![Port::plain(([127, 0, 0, 1], 0))];
    config.node.listen_peers = vec![([127, 0, 0, 1], ports[usize::from(n) - 1]).into()];
    config.set_election_timeout(election);
    config.node.heartbeat = election / 10;
    quorate_server::start(config).await.expect("the server starts")
}

#[tokio::test]
async fn a_member_that_has_not_caught_up_serves_only_its_own_status() {
    let scratch = Scratch::new();
    // The timeout is so long that the member does not stop looking for a leader during the test.
    let server = member(1, &scratch, &free_ports(3), Duration::from_secs(30)).await;
    let channel = channel(server.addresses()[0]).await;
    let (mut kv, mut watch) = (Kv::new(channel.clone()), Watch::new(channel.clone()));
    let mut lease = Lease::new(channel.clone());
    let data = async {
        // None of these may complete.
        tokio::select! {
            read = kv.range(serializable(get("a"))) => format!("{read:?}"),
            opened = watch.watch(tokio_stream::pending()) => format!("{:?}", opened.map(drop)),
            listed = lease.lease_leases(pb::LeaseLeasesRequest {}) => format!("{listed:?}"),
        }
    };
    let itself = async {
        for _ in 0..50 {
            let status = Maintenance::new(channel.clone())
                .status(pb::StatusRequest {})
                .await;
            assert_eq!(status.expect("a status").into_inner().leader, 0);
            let address = server.addresses()[0];
            for (page, status) in [
                ("/livez", 200),
                ("/health?serializable=true", 503),
                ("/metrics", 200),
            ] {
                assert_eq!(
                    crate::support::http(address, "GET", page, "").await.0,
                    status,
                    "{page}"
                );
            }
        }
    };
    tokio::select! {
        answer = data => panic!("served before it caught up: {answer}"),
        () = itself => {}
    }
    server.shutdown().await.expect("an orderly end");
}

#[tokio::test]
async fn a_member_that_finds_no_leader_begins_to_serve_stale_reads() {
    let scratch = Scratch::new();
    let ports = free_ports(3);
    let mut two = Vec::new();
    for n in 1..=2 {
        two.push(member(n, &scratch, &ports, Duration::from_secs(1)).await);
    }
    let mut kv = Kv::new(channel(two[0].addresses()[0]).await);
    kv.put(put("a", "1")).await.expect("a put");
    for server in two {
        server.shutdown().await.expect("an orderly end");
    }
    let server = member(1, &scratch, &ports, Duration::from_millis(100)).await;
    let mut kv = Kv::new(channel(server.addresses()[0]).await);
    let read = ok(kv.range(serializable(get("a")))).await;
    assert_eq!(read.kvs[0].value, "1");
    assert_eq!(server.node().status().leader, None);
    server.shutdown().await.expect("an orderly end");
}
