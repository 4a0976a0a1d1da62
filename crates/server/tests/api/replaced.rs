//! A leader that was replaced and has not noticed it. None of its responses may be out of date.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::NodeId;
use quorate_conformance::transport::MemNetwork;
use quorate_proto::etcdserverpb as pb;
use quorate_server::{Port, Server};
use tonic::Code;

use crate::support::{
    Kv, Lease, Scratch, channel, configure, get, get_op, in_time, members, put, serializable, transaction,
};

const ALL: [(u64, u16); 3] = [(1, 1), (2, 2), (3, 3)];

fn address(id: u64) -> String {
    format!("127.0.0.1:{id}")
}

/// Three members on an in-memory network. The first leads, and takes a minute to notice that it is cut off.
async fn start(network: &MemNetwork, scratch: &Scratch) -> Vec<Server> {
    let mut servers = Vec::new();
    for (id, _) in ALL {
        let data = scratch.0.join(format!("n{id}"));
        let mut config = configure(NodeId(id), 77, members(&ALL), data);
        config.ports = vec![Port::plain(([127, 0, 0, 1], 0))];
        config.node.transport = Some(Arc::new(network.at(address(id))));
        if id == 1 {
            config.node.priority = quorate::Priority::High;
            config.set_election_timeout(Duration::from_secs(60));
        }
        servers.push(quorate_server::start(config).await.expect("the server starts"));
    }
    let mut status = servers[0].node().subscribe();
    let leads = status.wait_for(quorate::Status::is_leader);
    leads.await.expect("a running node");
    servers
}

async fn run() {
    let (network, scratch) = (MemNetwork::new(), Scratch::new());
    let servers = start(&network, &scratch).await;
    let old = channel(servers[0].addresses()[0]).await;
    let (mut kv, mut lease) = (Kv::new(old.clone()), Lease::new(old.clone()));
    kv.put(put("a", "old")).await.expect("a put");
    let grant = pb::LeaseGrantRequest { ttl: 600, id: 7 };
    lease.lease_grant(grant).await.expect("a grant");

    for other in 2..=3 {
        network.cut(&address(1), &address(other));
    }
    let mut status = servers[1].node().subscribe();
    let replaced = status.wait_for(|now| now.leader.is_some_and(|leader| leader != NodeId(1)));
    drop(replaced.await.expect("a running node"));
    let new = channel(servers[1].addresses()[0]).await;
    // These are repeated, since leadership may move once more.
    while Kv::new(new.clone()).put(put("a", "new")).await.is_err() {}
    let revoke = pb::LeaseRevokeRequest { id: 7 };
    let revoked =
        |result: Result<_, tonic::Status>| result.map_or_else(|why| why.code() == Code::NotFound, |_| true);
    while !revoked(Lease::new(new.clone()).lease_revoke(revoke).await) {}
    assert!(servers[0].node().status().is_leader(), "it does not know");

    let reads = transaction(vec![get_op(get("a"))]);
    let (mut kv_too, mut lease_too, mut lease_again) = (kv.clone(), lease.clone(), lease.clone());
    let renewed = async {
        let asked = [pb::LeaseKeepAliveRequest { id: 7 }];
        let answers = lease.lease_keep_alive(tokio_stream::iter(asked)).await?;
        answers.into_inner().message().await
    };
    let question = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
    let stale = serializable(get("a"));
    let mend = async {
        // The old leader serves these reads after it has received the other requests.
        for _ in 0..3 {
            let found = Kv::new(old.clone())
                .range(stale.clone())
                .await
                .expect("a local read");
            assert_eq!(found.into_inner().kvs[0].value, "old");
        }
        for other in 2..=3 {
            network.mend(&address(1), &address(other));
        }
    };
    let (read, txn, listed, renewed, left, ()) = tokio::join!(
        kv.range(get("a")),
        kv_too.txn(reads),
        lease_too.lease_leases(pb::LeaseLeasesRequest {}),
        renewed,
        lease_again.lease_time_to_live(question),
        mend,
    );
    assert_eq!(read.expect("a read").into_inner().kvs[0].value, "new");
    let read = txn.expect("a transaction").into_inner().responses.remove(0);
    let Some(pb::response_op::Response::ResponseRange(read)) = read.response else {
        panic!("another answer");
    };
    assert_eq!(read.kvs[0].value, "new");
    assert!(listed.expect("a list").into_inner().leases.is_empty());
    assert_eq!(
        renewed.expect("a renewal").expect("an answer").ttl,
        0,
        "it is gone"
    );
    assert_eq!(left.expect("an answer").into_inner().ttl, -1);
}

#[tokio::test]
async fn a_leader_that_was_replaced_unawares_answers_nothing_out_of_date() {
    in_time(run()).await;
}
