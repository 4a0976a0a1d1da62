//! The handle of a replica works like that of a single node, with the IDs of hosts.

use std::cell::Cell;
use std::net::TcpListener;

use quorate::typed::{self, TypedState};
use serde::{Deserialize, Serialize};

use super::support::*;
use crate::common::certs::Authority;

#[tokio::test]
async fn status_and_raft_state_show_hosts() {
    let hosts = Hosts::start(&THREE).await;
    let mut events = hosts.on(B).events();
    hosts.create(1, &THREE).await;
    hosts.write(A, G1, 1).await;
    let leader = hosts.leader(G1, &THREE).await;
    event(
        &mut events,
        |event| matches!(event, GroupEvent::Leader(G1, Some(id)) if *id == leader),
    )
    .await;
    for host in THREE {
        let status = hosts.replica(host, G1).await.status();
        assert_eq!((status.id, status.cluster), (host, CLUSTER));
        assert!(status.membership.voters.iter().eq(&THREE));
        assert!(status.membership.members.keys().eq(&THREE));
        assert!(status.peers.keys().eq(THREE.iter().filter(|id| **id != host)));
    }
    let state = within(async {
        loop {
            let leader = hosts.replica(hosts.leader(G1, &THREE).await, G1).await;
            let state = leader.raft_state().await.unwrap();
            let last = Some(state.status.last_log.index);
            if state
                .status
                .peers
                .values()
                .all(|peer| peer.connected && peer.matched == last)
            {
                return state;
            }
            breathe().await;
        }
    })
    .await;
    assert_eq!(state.voted_for, Some(state.status.id));
    assert!(state.followers.keys().eq(state.status.peers.keys()));

    let replica = hosts.replica(A, G1).await;
    let change = replica
        .change_membership(vec![MemberChange::Remove(C)], true)
        .await;
    assert_eq!(change, Err(ChangeError::NotDone(ChangeRefusal::Level)));
    let reserved = within(hosts.on(A).wait_for(GroupId(0))).await;
    assert!(matches!(
        reserved,
        Err(GroupError::Refused(CatalogError::Reserved(_)))
    ));
    // 2 is the ID of one of the replicas.
    let transfer = repeat(
        || replica.transfer(Some(NodeId(2))),
        |error| matches!(error, TransferError::NotLeader(_)),
    );
    assert_eq!(transfer.await, Err(TransferError::NotMember));
}

#[tokio::test]
async fn a_transfer_from_the_leader_or_a_follower_lasts() {
    let hosts = Hosts::start(&THREE).await;
    let next_group = &Cell::new(1);
    // On a busy machine a host may seem lost, which rightly undoes a transfer. Each attempt takes a new group,
    // because a replica pauses between its own transfers.
    let lasts = async |asked: usize| {
        let group = GroupId(next_group.replace(next_group.get() + 1));
        done(|| hosts.on(A).create(group, THREE)).await.unwrap();
        let preferred = hosts.on(A).hosts(group).unwrap();
        let (from, to) = (preferred[0], preferred[2]);
        let (asked, successor) = (
            hosts.replica(preferred[asked], group).await,
            hosts.replica(to, group).await,
        );
        until(|| asked.status().leader == Some(from) && successor.status().leader == Some(from)).await;
        let term = asked.status().term;
        if asked.transfer(Some(to)).await.is_err() {
            return false;
        }
        commit(&successor, insert(1)).await;
        tokio::time::sleep(ELECTION * 3).await;
        let status = successor.status();
        let has_lasted = status.is_leader() && status.term == term.next();
        if has_lasted {
            let elected = EventKind::Elected(ElectionCause::Transfer(from));
            replica_event(&mut successor.events(), |kind| kind == elected).await;
        }
        has_lasted
    };
    tokio::join!(eventually(|| lasts(0)), eventually(|| lasts(1)));
}

#[tokio::test]
async fn a_replica_that_was_shut_down_stays_stopped_until_its_host_restarts() {
    let mut hosts = Hosts::start(&THREE).await;
    hosts.create(2, &THREE).await;
    hosts.write(A, G1, 1).await;
    within(hosts.replica(A, G1).await.shutdown()).await;
    until(|| hosts.on(A).local() == [G2]).await;
    assert!(hosts.on(A).failure(G1).is_none());
    done(|| hosts.on(A).create(G1, THREE)).await.unwrap();
    hosts.write(B, G1, 2).await;
    // The others learn of it again, since they would otherwise never sleep.
    hosts.crash(C).await;
    hosts.restart(C).await;
    hosts.crash(B).await;
    hosts.restart(B).await;
    hosts.write(C, G1, 3).await;
    until(|| [B, C].iter().all(|host| hosts.on(*host).stats().asleep == 2)).await;

    hosts.stop(A).await;
    hosts.restart(A).await;
    assert_eq!(hosts.read(A, G1).await, [1, 2, 3]);
}

#[tokio::test]
async fn the_lease_of_a_sleeping_leader_runs_out() {
    let with_leases = |builder: Builder| impatient(builder).configure(|config| config.leases = true);
    let hosts = Hosts::start_with(&THREE, with_leases).await;
    hosts.create(1, &THREE).await;
    let old = hosts.replica(A, G1).await;
    // Only a lease lets the leader read while it is cut off.
    let read_alone = || async {
        hosts.rest(&[1, 0, 0]).await;
        commit(&old, insert(1)).await;
        numbers(&old).await;
        hosts.network.silence(A);
        let read = old.read(|shard| shard.numbers.len()).await;
        read.inspect_err(|_| hosts.network.reconnect(A))
    };
    assert_eq!(repeat(read_alone, |_| true).await, Ok(1));
    hosts.network.reconnect(A);

    hosts.rest(&[1, 0, 0]).await;
    hosts.network.silence(A);
    hosts.write(B, G1, 2).await;
    let stale = within(old.read(|shard| shard.numbers.len())).await;
    assert!(stale.is_err(), "{stale:?}");
    hosts.network.reconnect(A);
    assert_eq!(numbers(&old).await, [1, 2]);
}

#[tokio::test]
async fn hosts_exchange_requests_also_after_a_replica_has_gone() {
    let hosts = Hosts::start(&[A, B]).await;
    let mut requests = hosts.on(B).peer_requests();
    hosts.create(1, &[A, B]).await;
    for host in [A, B] {
        done(|| hosts.on(host).remove(G1)).await.unwrap();
    }
    tokio::spawn(async move {
        while let Some(request) = requests.recv().await {
            assert_eq!(request.from, A);
            let _ = request.reply.send("pong".into());
        }
    });
    let ask = || hosts.on(A).ask(hosts.on(B).id(), "ping".into());
    let answer = repeat(ask, |error| {
        matches!(error, PeerRequestError::Unreachable | PeerRequestError::Lost)
    });
    assert_eq!(answer.await, Ok("pong".into()));
}

#[derive(Default, Serialize, Deserialize)]
struct Total(u64);

impl TypedState for Total {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, _: LogId, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }
}

#[tokio::test]
async fn typed_sessions_work_over_tls_and_survive_their_host() {
    let authority = Authority::new();
    let listeners = THREE.map(|_| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = listeners
        .each_ref()
        .map(|at| at.local_addr().unwrap().to_string());
    let dirs = THREE.map(|_| TempDir::new());
    let mut hosts = Vec::new();
    for ((host, listener), dir) in THREE.into_iter().zip(listeners).zip(&dirs) {
        let mut builder = timed(Builder::new(host, CLUSTER, dir.path()))
            .listener(listener)
            .tls(authority.issue(&address(host), &["127.0.0.1"]));
        for (id, address) in THREE.into_iter().zip(&addresses) {
            builder = builder.member(id, address.as_str());
        }
        let starting = builder.start_groups(|_, disk| typed::open::<Total>(disk));
        hosts.push(within(starting).await.unwrap().0);
    }
    let mut sessions = Vec::new();
    for group in [G1, G2] {
        done(|| hosts[0].create(group, THREE)).await.unwrap();
        let replica = hosts[0].get(group).unwrap();
        let mut session = within(replica.session()).await.unwrap();
        assert_eq!(within(session.execute(group.0)).await.unwrap(), group.0);
        sessions.push((group, session));
    }
    within(hosts[0].shutdown()).await;
    for (group, mut session) in sessions {
        session.switch_to(within(hosts[1].wait_for(group)).await.unwrap());
        assert_eq!(within(session.execute(10)).await.unwrap(), group.0 + 10);
    }
    for host in &hosts[1..] {
        within(host.shutdown()).await;
    }
}
