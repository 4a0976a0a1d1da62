//! The founders of a cluster must have the same list of founders. Nodes with the same cluster id and
//! different lists belong to different clusters, and say so. This file also tests the guide's way from one
//! node to several.

use crate::common;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use common::*;
use quorate::*;

/// The code of the guide, unchanged.
#[allow(unused_imports, reason = "it brings its own")]
mod guide {
    include!("guide/growing.rs");
}

/// The configuration of a member with this list of founders, at their real addresses.
fn config_with(cluster: &Cluster, id: u64, founders: &[u64]) -> Config {
    let mut config = cluster.config(id);
    let address = |id: &u64| (NodeId(*id), Member::from(cluster.address(*id).to_string()));
    config.members = founders.iter().map(address).collect();
    config
}

/// Starts a member that must be refused, and waits for its end.
async fn ends(cluster: &mut Cluster, id: u64, founders: &[u64]) {
    let config = config_with(cluster, id, founders);
    cluster.start_with(id, config, None).await;
    ended(cluster, id).await;
}

async fn ended(cluster: &mut Cluster, id: u64) {
    let member = cluster.members.remove(&id).unwrap();
    let end = fate(member.running).await;
    member.runtime.shutdown_background();
    let said = end.to_string();
    assert!(matches!(end, Fatal::Refused(_)), "{said}");
    for way in ["two clusters", "change_membership", "`join`"] {
        assert!(said.contains(way), "{said}");
    }
}

#[tokio::test]
async fn a_first_node_that_is_started_as_one_of_three_keeps_its_cluster() {
    let mut cluster = Cluster::prepare(3);
    let alone = config_with(&cluster, 1, &[1]);
    cluster.start_with(1, alone, None).await;
    reach(cluster.handle(1), add(5), 5).await;
    cluster.stop(1).await;
    for id in 1..=3 {
        cluster.start_member(id).await;
    }
    for id in 2..=3 {
        ended(&mut cluster, id).await;
    }
    // Acknowledged commands are still there, and answers are correct.
    assert_eq!(within(cluster.handle(1).propose(add(1))).await, Ok(6));
    assert!(voting(&[1])(&cluster.handle(1).status().membership));
    // They do not connect again until their directories are emptied.
    let error = start(cluster.config(2), Sum::open).await.unwrap_err();
    assert!(matches!(error, StartError::Refused { .. }), "{error}");
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_founder_with_another_list_is_refused_and_the_others_continue() {
    let mut cluster = Cluster::prepare(4);
    for id in 1..=2 {
        let config = config_with(&cluster, id, &[1, 2, 3]);
        cluster.start_with(id, config, None).await;
    }
    reach(cluster.handle(1), add(5), 5).await;
    // One more, one fewer, another one.
    for founders in [&[1, 2, 3, 4][..], &[1, 3], &[2, 3, 4]] {
        ends(&mut cluster, 3, founders).await;
        cluster.dirs.insert(3, TempDir::new());
    }
    // In another order, and at other addresses.
    let mut config = config_with(&cluster, 3, &[3, 2, 1]);
    let elsewhere = Member {
        addresses: vec!["localhost:1".into(), cluster.address(1).to_string()],
        ..Member::default()
    };
    config.members.insert(NodeId(1), elsewhere);
    cluster.start_with(3, config, None).await;
    cluster.connected().await;
    reach(cluster.handle(3), add(1), 6).await;
    cluster.stop_all().await;
}

/// A member that has never written anything has not founded a cluster yet.
#[tokio::test]
async fn the_list_of_founders_counts_from_the_first_write() {
    let mut cluster = Cluster::prepare(2);
    // It has no majority, and nothing to write.
    cluster.start_member(1).await;
    cluster.stop(1).await;
    let alone = config_with(&cluster, 1, &[1]);
    cluster.start_with(1, alone, None).await;
    reach(cluster.handle(1), add(5), 5).await;
    ends(&mut cluster, 2, &[1, 2]).await;
    cluster.stop_all().await;
}

type Node = (Handle<Checkpointed<Count>>, Running);

/// Four addresses that were free a moment ago, with ports that the system gives to nobody by itself.
fn addresses() -> BTreeMap<u64, String> {
    let start = 10_000 + (std::process::id() % 3000) as u16 * 4;
    let free =
        |port: &u16| (*port..*port + 4).all(|port| std::net::TcpListener::bind(("127.0.0.1", port)).is_ok());
    let first = (start..24_000).step_by(4).find(free).expect("four free ports");
    (1..=4)
        .zip(first..)
        .map(|(id, port)| (id, format!("localhost:{port}")))
        .collect()
}

/// Where the member with this address listens.
fn listen(address: &str) -> SocketAddr {
    let port = address.strip_prefix("localhost:").expect("a host name");
    ([127, 0, 0, 1], port.parse().unwrap()).into()
}

/// The first node, as its program starts it every time.
async fn first(dir: &TempDir, address: &str) -> Node {
    Builder::new(NodeId(1), 0x6e, dir.path())
        .member(NodeId(1), address)
        .listen(listen(address))
        .configure(|config| config.timeout = Duration::from_secs(100))
        .start(|disk| Checkpointed::open(disk, Count::default()))
        .await
        .unwrap()
}

async fn count(node: &Node) -> u64 {
    within(async {
        loop {
            match node.0.read(|machine| machine.state().0).await {
                Ok(count) => return count,
                Err(_) => breathe().await,
            }
        }
    })
    .await
}

#[tokio::test]
async fn one_node_grows_to_three_with_programs_that_can_be_restarted() {
    let at = addresses();
    let dirs: BTreeMap<u64, TempDir> = (1..=3).map(|id| (id, TempDir::new())).collect();
    let others = [at[&1].clone()];
    let join = async |id: u64| -> Node {
        within(guide::join(dirs[&id].path(), &at[&id], listen(&at[&id]), &others))
            .await
            .unwrap()
    };
    let one = first(&dirs[&1], &at[&1]).await;
    assert_eq!(within(one.0.propose("a".into())).await, Ok(1));
    let mut joined = Vec::new();
    for id in 2..=3 {
        within(guide::add(&one.0, id, &at[&id])).await.unwrap();
        joined.push(join(id).await);
        let votes = |now: &Status| now.membership.voters.contains(&NodeId(id)) && !now.membership.is_joint();
        status_when(&one.0, votes).await;
    }
    stop(one).await;
    for node in joined {
        stop(node).await;
    }
    // The same programs start again, while no other member can be asked.
    let joined = [join(2).await, join(3).await];
    assert_eq!(count(&joined[0]).await, 1);
    let one = first(&dirs[&1], &at[&1]).await;
    assert_eq!(count(&one).await, 1);
    let [two, three] = joined;
    assert!(voting(&[1, 2, 3])(&three.0.status().membership));
    // One comes back at another address, and the others learn it.
    stop(three).await;
    let elsewhere = &at[&4];
    let three = guide::join(dirs[&3].path(), elsewhere, listen(elsewhere), &others);
    let three = within(three).await.unwrap();
    let heard = |now: &Status| now.membership.members[&NodeId(3)].addresses == [elsewhere.clone()];
    status_when(&one.0, heard).await;
    assert_eq!(count(&three).await, 1);
    for node in [two, three] {
        stop(node).await;
    }
    within(one.0.shutdown()).await;
}

#[tokio::test]
async fn founders_that_could_never_meet_are_refused_at_the_start() {
    let cases = [
        (["127.0.0.1:1", "127.0.0.1:2"], false, "Builder::listen"),
        (["127.0.0.1", "127.0.0.1"], true, "`host:port`"),
        (["http://127.0.0.1:1", "http://127.0.0.1:2"], true, "`host:port`"),
    ];
    for (addresses, listens, advice) in cases {
        let dir = TempDir::new();
        let mut node = Builder::new(NodeId(1), 1, dir.path());
        for (id, address) in (1..).zip(addresses) {
            node = node.member(NodeId(id), address);
        }
        if listens {
            node = node.listen(([127, 0, 0, 1], 0).into());
        }
        let refused = node.start(Sum::open).await.unwrap_err();
        let says = |why: &str| why.contains(advice);
        assert!(
            matches!(&refused, StartError::Config(why) if says(why)),
            "{refused}"
        );
        assert_eq!(owner(dir.path()).unwrap(), None, "the next start may be right");
    }
}

#[test]
fn the_guide_shows_the_code_that_is_tested_here() {
    let guide = include_str!("../../../docs/library/membership.md");
    assert!(guide.contains(include_str!("guide/growing.rs")));
}
