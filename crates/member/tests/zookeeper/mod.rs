//! ZooKeeper's tree as etcd clients and operators meet it. `isolation` checks what they cannot do with it,
//! `compaction` what it does to their history, and `operator` what the admin API shows of it. The commands are proposed
//! without a front end.

mod compaction;
mod isolation;
mod operator;

use bytes::Bytes;
use quorate_kv::zookeeper::{
    AclEntry, Attach, Batch, Command, FEATURE_LEVEL, Id, Mode, Op, Writer, lease_id, permission,
};
use quorate_kv::{KeyValue, RangeRequest, reserved};
use quorate_member::{Caller, Code};

use crate::One;

const WRITER: Writer = Writer {
    session: 5,
    connection: 6,
    epoch: 0,
};

/// The key with the data of `/app`.
const APP: &str = "__quorate/zk/data/app";

fn session_lease() -> i64 {
    lease_id(WRITER.session)
}

fn create(path: &str, mode: Mode) -> Op {
    Op::Create {
        path: path.to_owned().into(),
        data: Some("secret".into()),
        acl: vec![AclEntry {
            permissions: permission::ALL,
            id: Id::anyone(),
        }],
        mode,
        sequential: false,
    }
}

fn set_data(path: &'static str) -> Op {
    Op::SetData {
        path: path.into(),
        data: Some("changed".into()),
        version: -1,
    }
}

/// The range from `key` up to `range_end`.
fn range(key: &'static [u8], range_end: &'static [u8]) -> RangeRequest {
    RangeRequest {
        key: Bytes::from_static(key),
        range_end: Bytes::from_static(range_end),
        ..RangeRequest::default()
    }
}

impl One {
    /// Opens a session that outlasts the test, and creates `/app` and the ephemeral `/app/lock`.
    async fn plant_tree(&self) {
        let mut status = self.replica.node().subscribe();
        let upgraded = status.wait_for(|now| now.membership.level >= FEATURE_LEVEL);
        upgraded.await.map(drop).unwrap();
        self.propose(Command::Attach(Attach {
            session: WRITER.session,
            is_new: true,
            connection: WRITER.connection,
            password_hash: [7; 32],
            timeout_ms: 3_600_000,
            last_zxid: 0,
        }))
        .await;
        let lock = create("/app/lock", Mode::Ephemeral(0));
        self.write(vec![vec![create("/app", Mode::Persistent)], vec![lock]])
            .await;
    }

    async fn propose(&self, command: Command) {
        self.replica
            .zookeeper()
            .propose_to_tree(command.encode())
            .await
            .unwrap();
    }

    /// Applies these requests in one entry, and returns the revision after it.
    async fn write(&self, requests: Vec<Vec<Op>>) -> i64 {
        self.propose(Command::Write(Batch {
            writer: WRITER,
            time: 1,
            identities: Vec::new(),
            requests,
        }))
        .await;
        self.replica.zookeeper().sync_tree().await.unwrap()
    }

    async fn reserved_rows(&self, root: &Caller) -> Vec<KeyValue> {
        let all = range(reserved::PREFIX, reserved::END);
        self.replica.etcd().range(root, all, false).await.unwrap().kvs
    }
}

#[tokio::test]
async fn a_cluster_below_the_feature_level_refuses_sessions() {
    let one = One::start_with("level", |node| node.features = FEATURE_LEVEL - 1).await;
    let mut status = one.replica.node().subscribe();
    let settled = status.wait_for(|now| now.leader.is_some() && now.membership.level == FEATURE_LEVEL - 1);
    settled.await.map(drop).unwrap();
    let refused = one.replica.zookeeper().admit_session().await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.to_string().contains("upgrade every member"), "{refused}");
    let proposed = one
        .replica
        .zookeeper()
        .propose_to_tree(Command::Close(WRITER).encode())
        .await;
    assert_eq!(proposed, Err(quorate_member::Error::UpgradeRequired));
    one.stop().await;
}

#[tokio::test]
async fn the_memory_limit_does_not_limit_the_ephemeral_nodes_of_a_session() {
    let one = One::start("ephemerals").await;
    one.plant_tree().await;
    let path = |n| format!("/{n:04}{}", "x".repeat(10_000));
    let succeeds =
        async |op| one.replica.zookeeper().sync_tree().await.unwrap() < one.write(vec![vec![op]]).await;
    for n in 0..400 {
        assert!(succeeds(create(&path(n), Mode::Ephemeral(0))).await, "node {n}");
    }
    one.stop().await;
}
