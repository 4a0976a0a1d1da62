//! Consul's data in backups and snapshots. The commands are proposed without the front end.

use std::time::Duration;

use quorate_backup::archive::Moment;
use quorate_backup::{Bump, Snapshot};
use quorate_base::NodeId;
use quorate_kv::consul::{
    Behavior, Command, Entry, FEATURE_LEVEL, Items, Op, Proposal, Query, SESSION_PREFIX, Session, SessionId,
    Verb,
};
use quorate_kv::reserved::Limit;
use quorate_server::Server;
use tonic::Code;

use crate::archive::{archived, saved};
use crate::gateway::metric;
use crate::snapshots::save;
use crate::support::{One, Scratch, configure, members, put, refused, status_when};
use crate::zookeeper::eventually;
use crate::zookeeper_store::{BUMP, app, edited_snapshot, plant_tree, recovered, restore};

const SESSION: SessionId = SessionId(0x1234 << 100);

/// Returns the revision after the command.
async fn propose(server: &Server, command: Command) -> i64 {
    status_when(server, |now| now.membership.level >= FEATURE_LEVEL).await;
    let (who, id) = (None, 0);
    let applied = server
        .node()
        .propose(Proposal { who, id, command }.encode())
        .await;
    let output = applied.expect("it is committed").expect("it is valid");
    output.applied.revision
}

async fn write(server: &Server, verb: Verb, key: &'static str, value: &'static str) -> i64 {
    let op = Op {
        value: value.into(),
        flags: 7,
        session: SESSION.to_string().into(),
        ..Op::new(verb, key.into())
    };
    let (ops, elapsed_delay) = (vec![op], 0);
    propose(server, Command::Txn { ops, elapsed_delay }).await
}

/// Writes `app/config`, and locks `app/lock` with a session that outlasts the test.
async fn hold_lock(server: &Server) -> i64 {
    write(server, Verb::Set, "app/config", "first").await;
    let session = Session {
        id: SESSION,
        name: String::new(),
        node: String::new(),
        has_node_check: false,
        behavior: Behavior::Release,
        ttl: Duration::from_secs(3600),
        ttl_text: "1h".into(),
        lock_delay: 0,
        index: 0,
    };
    propose(server, Command::CreateSession(session)).await;
    write(server, Verb::Lock, "app/lock", "holder").await
}

async fn query(one: &One, query: Query) -> (i64, Items) {
    let node = one.server.node();
    let read = node.read(move |machine| machine.kv().consul(None).query(&query, &mut { Limit::NONE }));
    let found = read.await.expect("a leader").expect("readable");
    (found.index, found.items)
}

/// The index and the entries of `app/`.
async fn tree(one: &One) -> (i64, Vec<Entry>) {
    match query(one, Query::Tree("app/".into())).await {
        (index, Items::Entries(entries)) => (index, entries),
        other => panic!("{other:?}"),
    }
}

/// The session has ended, and its key has kept everything but its holder.
async fn assert_released(one: &One) {
    assert_eq!(query(one, Query::Sessions).await.1, Items::Sessions(Vec::new()));
    let lock = tree(one).await.1.pop().expect("the key remains");
    assert_eq!(
        (&lock.value[..], lock.flags, lock.lock_index, lock.session),
        (&b"holder"[..], 7, 1, None)
    );
}

#[tokio::test]
async fn recovery_restores_keys_and_locks_at_any_revision() {
    let scratch = Scratch::new();
    let dir = scratch.0.join("backups");
    let one = One::start_with(archived(&dir)).await;
    saved(one.address).await;
    let locked = hold_lock(&one.server).await;
    let mut states = vec![tree(&one).await];
    write(&one.server, Verb::Delete, "app/config", "").await;
    states.push(tree(&one).await);
    let last = propose(&one.server, Command::DestroySession(SESSION)).await;
    states.push(tree(&one).await);
    saved(one.address).await;

    for (revision, state) in (locked..).zip(states) {
        let (new, proof) = recovered(&dir, Moment::Revision(revision), Bump::default(), None).await;
        assert!(proof.revision == revision && proof.is_chained, "{proof:?}");
        assert_eq!((state.0, tree(&new).await), (revision, state));
    }
    let (bumped, _) = recovered(&dir, Moment::Revision(locked), BUMP, None).await;
    assert_released(&bumped).await;
    // Blocking queries wait with indexes from after the restored revision.
    assert!(tree(&bumped).await.0 > last);
    assert!(query(&bumped, Query::Key("missing".into())).await.0 > last);
    assert!(query(&bumped, Query::Sessions).await.0 > last);
}

#[tokio::test]
async fn a_snapshot_without_a_zookeeper_tree_keeps_locks_unless_the_revision_is_raised() {
    let (one, scratch) = (One::start().await, Scratch::new());
    hold_lock(&one.server).await;
    let file = save(&one, &scratch.0).await;
    let new = One::start_with(|config| restore(&file, config, Bump::default())).await;
    assert_eq!(tree(&new).await, tree(&one).await);
    assert_eq!(tree(&new).await.1[1].session, Some(SESSION));
    assert_eq!(
        query(&new, Query::Sessions).await,
        query(&one, Query::Sessions).await
    );
    let overwrite = new.kv().put(put("__quorate/consul/kv/app/lock", "")).await;
    assert_eq!(refused(overwrite).0, Code::PermissionDenied);

    // The first ZooKeeper session creates its root beside Consul's rows.
    plant_tree(&new.server).await;
    let file = save(&new, &scratch.0).await;
    let bumped = One::start_with(|config| restore(&file, config, BUMP)).await;
    assert_released(&bumped).await;
    assert_eq!(app(&bumped.server).await.1.num_children, 0);
}

#[tokio::test]
async fn a_consul_session_from_a_snapshot_expires() {
    let (one, scratch) = (One::start().await, Scratch::new());
    hold_lock(&one.server).await;
    let file = scratch.0.join("snapshot.db");
    // In the running cluster, a short session could expire before the snapshot is taken.
    edited_snapshot(&one, &file, 1, |_| true).await;
    let new = One::start_with(|config| restore(&file, config, Bump::default())).await;
    eventually(async || tree(&new).await.1[1].session.is_none()).await;
    assert_released(&new).await;
}

#[tokio::test]
async fn a_snapshot_is_refused_if_etcd_has_removed_a_holder_or_the_root_of_a_tree() {
    let (one, scratch) = (One::start().await, Scratch::new());
    hold_lock(&one.server).await;
    plant_tree(&one.server).await;
    let restore_without = async |name: &str, is_removed: fn(&[u8]) -> bool| {
        let file = scratch.0.join(format!("{name}.db"));
        edited_snapshot(&one, &file, 60, |event| !is_removed(&event.kv.key)).await;
        let config = configure(NodeId(1), 77, members(&[(1, 0)]), scratch.0.join(name));
        let mut snapshot = Snapshot::open(&file, false).expect("a snapshot");
        let restored = snapshot.restore(&config, Bump::default());
        restored.map(drop).map_err(|error| error.to_string())
    };
    let holder = restore_without("holder", |key| key.starts_with(SESSION_PREFIX)).await;
    let text = holder.expect_err("refused");
    assert!(text.contains("\"__quorate/consul/kv/app/lock\""), "{text}");
    let root = restore_without("root", |key| key == b"__quorate/zk/stat").await;
    let text = root.expect_err("refused");
    assert!(text.contains("del --prefix __quorate/zk/'"), "{text}");
    let advised = restore_without("tree", |key| key.starts_with(b"__quorate/zk/")).await;
    assert_eq!(advised, Ok(()));
}

#[tokio::test]
async fn the_time_to_apply_consul_commands_has_its_own_series() {
    let one = One::start().await;
    hold_lock(&one.server).await;
    let series = r#"etcd_server_apply_duration_seconds_count{op="Consul",success="true",version="v3"}"#;
    assert_eq!(metric(one.address, series).await, "3");
}
