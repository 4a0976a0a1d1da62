//! Sessions on three members: moves, a lost leader and a lost majority.

use super::client::*;
use super::{address, disconnects, eventually, metric_becomes, start_three};
use crate::support::status_when;

#[tokio::test]
async fn a_session_moves_with_its_ephemeral_nodes_and_watches() {
    let (servers, _scratch) = start_three().await;
    let mut old = Client::connect(address(&servers[0])).await;
    old.ok(create("/a", "0", EPHEMERAL)).await;
    let (session, seen) = (old.session.clone(), old.session.last_zxid);
    Client::connect(address(&servers[2]))
        .await
        .ok(set_data("/a", "1"))
        .await;

    let mut new = Client::resume(address(&servers[1]), session.clone()).await;
    assert_eq!(
        (new.session.id, new.session.timeout_ms),
        (session.id, session.timeout_ms)
    );
    assert!(old.receive().await.is_none());
    metric_becomes(&servers[0], &disconnects("moved"), 1).await;
    let set_watches = Record::request(101).long(seen).int(1).string("/a").int(0).int(0);
    new.ok(set_watches).await;
    assert_eq!(new.ok(get_data("/a", false)).await.string(), "1");
    assert_eq!(new.notifications, [(DATA_CHANGED, "/a".to_owned())]);
}

#[tokio::test]
async fn pipelined_writes_are_applied_once_and_in_order_when_the_leader_goes() {
    const WINDOW: usize = 200;
    for is_clean in [true, false] {
        let (mut servers, _scratch) = start_three().await;
        let mut client = Client::connect(address(&servers[0])).await;
        client.ok(create("/queue", "", PERSISTENT)).await;
        // A write that is lost, repeated or reordered would get another sequence number.
        let append = |n: usize| create(&format!("/queue/{n}-"), "", SEQUENTIAL);
        client.send((0..WINDOW).map(append)).await;

        let leader = servers.pop().unwrap();
        let id = leader.node().status().id;
        let (mut leader, mut shutdown) = (Some(leader), None);
        let (mut sent, mut answered) = (WINDOW, 0);
        while answered < sent {
            let mut reply = client.receive().await.expect("the connection survives");
            assert_eq!(
                (reply.error, reply.string()),
                (0, format!("/queue/{answered}-{answered:010}"))
            );
            answered += 1;
            let is_replaced = servers[0]
                .node()
                .status()
                .leader
                .is_some_and(|leader| leader != id);
            if !is_replaced || sent < 3 * WINDOW {
                client.send([append(sent)]).await;
                sent += 1;
            }
            match leader.take_if(|_| answered == WINDOW) {
                Some(leader) if is_clean => shutdown = Some(tokio::spawn(leader.shutdown())),
                crashed => drop(crashed),
            }
        }
        if let Some(shutdown) = shutdown {
            shutdown.await.unwrap().unwrap();
        }
        let mut other = Client::connect(address(&servers[1])).await;
        other.ok(sync()).await;
        assert_eq!(other.ok(get_children("/queue")).await.strings().len(), sent);
    }
}

#[tokio::test]
async fn a_member_without_a_majority_disconnects_its_clients_and_admits_none() {
    let (mut servers, _scratch) = start_three().await;
    let alone = address(&servers[0]);
    let mut client = Client::resume(alone, Session::new(9000)).await;
    servers.truncate(1);
    // Reads are local, so they are answered for as long as the session is certain to live.
    eventually(async || {
        let request = exists("/", false);
        client.try_send([request]).await.is_err() || client.receive().await.is_none()
    })
    .await;
    status_when(&servers[0], |now| now.leader.is_none()).await;
    assert!(
        Client::handshake(dial(alone).await, client.session)
            .await
            .is_none()
    );
    metric_becomes(&servers[0], "connections", 0).await;

    assert_eq!(word(alone, "ruok").await, "imok");
    assert_eq!(word(alone, "isro").await, "null");
    for name in ["srvr", "stat", "mntr", "conf", "cons", "wchs"] {
        assert_eq!(
            word(alone, name).await,
            "This ZooKeeper instance is not currently serving requests\n"
        );
    }
}

#[tokio::test]
async fn the_leader_reports_its_live_followers() {
    let (mut servers, _scratch) = start_three().await;
    for followers in [2, 1] {
        eventually(async || {
            let mut pages = String::new();
            for server in &servers {
                pages += &word(address(server), "mntr").await;
            }
            let counts = format!("zk_followers\t{followers}\nzk_synced_followers\t{followers}\n");
            let states = ["leader", "follower"]
                .map(|state| pages.matches(&format!("zk_server_state\t{state}\n")).count());
            states == [1, followers] && pages.contains(&counts)
        })
        .await;
        servers.remove(0);
    }
}
