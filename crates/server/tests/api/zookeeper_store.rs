//! ZooKeeper's tree in the features of the whole store: recovery, snapshots, hash checks, the quota and the activity view. Batches are
//! proposed directly, because a client cannot choose which of its writes share an entry.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate::DirDisk;
use quorate_backup::archive::{Archive, Moment, Observer, Proof, Recovery};
use quorate_backup::{Bump, Snapshot, export};
use quorate_base::NodeId;
use quorate_kv::zookeeper::{
    AclEntry, Attach, Batch, Command, FEATURE_LEVEL, Id, Limit, Mode, Op, Stat, Writer, lease_id, permission,
};
use quorate_kv::{Event, HashKv, Kv as Store, Options};
use quorate_proto::etcdserverpb as pb;
use quorate_server::{Port, Server, ServerConfig};
use tonic::Code;

use crate::archive::{archived, now, saved};
use crate::snapshots::save;
use crate::support::{
    Cluster, One, Scratch, compact_to, configure, free_ports, join, members, ok, post, put, refused,
    status_when, until_hashed,
};
use crate::zookeeper::client::{self, Client, PERSISTENT, Record};
use crate::zookeeper::{address, eventually};

const WRITER: Writer = Writer {
    session: 5,
    connection: 6,
    epoch: 0,
};

pub const BUMP: Bump = Bump {
    revisions: 1000,
    mark_compacted: true,
};

/// A session timeout that outlasts any test.
const HOUR_MS: u32 = 3_600_000;

/// Returns the revision after the command.
async fn propose(server: &Server, command: Command) -> i64 {
    let applied = server.node().propose(command.encode()).await;
    let output = applied.expect("it is committed").expect("it is valid");
    output.applied.revision
}

async fn attach(server: &Server, is_new: bool, timeout_ms: u32) -> i64 {
    status_when(server, |now| now.membership.level >= FEATURE_LEVEL).await;
    let attach = Attach {
        session: WRITER.session,
        is_new,
        connection: WRITER.connection,
        password_hash: [7; 32],
        timeout_ms,
        last_zxid: 0,
    };
    propose(server, Command::Attach(attach)).await
}

/// Creates these nodes in one entry, each with its own revision.
async fn create(server: &Server, paths: &[&'static str], mode: Mode) -> i64 {
    let create = |path: &&'static str| Op::Create {
        path: Bytes::from(*path),
        data: Some(Bytes::from(*path)),
        acl: vec![AclEntry {
            permissions: permission::ALL,
            id: Id::anyone(),
        }],
        mode,
        sequential: false,
    };
    let batch = Batch {
        writer: WRITER,
        time: 1,
        identities: Vec::new(),
        requests: paths.iter().map(|path| vec![create(path)]).collect(),
    };
    propose(server, Command::Write(batch)).await
}

/// Opens a session, and creates `/app` with the ephemeral child `lock`.
pub async fn plant_tree(server: &Server) -> i64 {
    attach(server, true, HOUR_MS).await;
    create(server, &["/app"], Mode::Persistent).await;
    create(server, &["/app/lock"], Mode::Ephemeral(0)).await
}

/// The store's revision, and the stat and the children of `/app`.
pub async fn app(server: &Server) -> (i64, Stat, Vec<Bytes>) {
    let read = server.node().read(|machine| {
        let kv = machine.kv();
        let node = kv.tree().node(b"/app").expect("readable").expect("it exists");
        let children = kv.tree().children(b"/app", &node, &mut { Limit::NONE });
        (kv.revision(), node.stat(), children.expect("readable"))
    });
    read.await.expect("a leader")
}

async fn assert_protected(one: &One) {
    let overwrite = one.kv().put(put("__quorate/zk/data/app", "")).await;
    assert_eq!(refused(overwrite).0, Code::PermissionDenied);
    let id = lease_id(WRITER.session);
    let revoke = one.lease().lease_revoke(pb::LeaseRevokeRequest { id }).await;
    assert_eq!(refused(revoke).0, Code::PermissionDenied);
}

/// Waits until the session of [`plant_tree`] has expired at `revision`, and checks the parent of its node.
async fn assert_expires(one: &One, revision: i64) {
    eventually(async || app(&one.server).await.2.is_empty()).await;
    let (_, stat, _) = app(&one.server).await;
    assert_eq!((stat.num_children, stat.cversion, stat.pzxid), (0, 2, revision));
}

async fn recover(dir: &Path, moment: Moment, observer: Option<Observer>) -> (Recovery, Scratch) {
    let archive = Archive::open(dir.to_str().expect("text")).expect("a directory");
    let scratch = Scratch::new();
    let copy = scratch.0.join("copy.db");
    let recovery = Recovery::fetch_observed(&archive, None, moment, true, &copy, observer).await;
    (recovery.expect("the moment is saved"), scratch)
}

pub async fn recovered(dir: &Path, moment: Moment, bump: Bump, observer: Option<Observer>) -> (One, Proof) {
    let ((recovery, _scratch), mut proof) = (recover(dir, moment, observer).await, None);
    let one =
        One::start_with(|config| proof = Some(recovery.restore(config, bump).expect("restored").1)).await;
    (one, proof.expect("it has run"))
}

/// Waits until the archive has a hash of the state at this revision, which is the latest.
async fn hashed(dir: &Path, revision: i64) {
    loop {
        let (recovery, scratch) = recover(dir, Moment::Latest, None).await;
        let config = configure(NodeId(1), 77, members(&[(1, 0)]), scratch.0.join("data"));
        let (_, proof) = recovery.restore(&config, Bump::default()).expect("restored");
        if proof.state_hash_at == Some(revision) {
            return;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

pub fn restore(file: &Path, config: &ServerConfig, bump: Bump) {
    let mut snapshot = Snapshot::open(file, false).expect("a snapshot");
    snapshot.restore(config, bump).expect("restored");
}

#[tokio::test]
async fn recovery_stops_at_any_revision_of_a_batch() {
    let scratch = Scratch::new();
    let dir = scratch.0.join("backups");
    let one = One::start_with(archived(&dir)).await;
    saved(one.address).await;
    let before = plant_tree(&one.server).await;
    let time = now();
    // The second request fails, and takes no revision.
    let batch = ["/app/a", "/app/a", "/app/b", "/app/c"];
    assert_eq!(create(&one.server, &batch, Mode::Persistent).await, before + 3);
    // A restore into the batch must not be compared with this hash.
    until_hashed(hashed(&dir, before + 3)).await;

    for (moment, bump, created) in [
        (Moment::Time(time), Bump::default(), 0),
        (Moment::Revision(before + 1), Bump::default(), 1),
        (Moment::Revision(before + 2), BUMP, 2),
        (Moment::Revision(before + 3), Bump::default(), 3),
        (Moment::Latest, BUMP, 3),
    ] {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let revisions = seen.clone();
        let observer: Observer = Box::new(move |kv, first, _, _| {
            revisions.lock().expect("no panic").extend(first..=kv.revision());
            Ok(())
        });
        let (new, proof) = recovered(&dir, moment, bump, Some(observer)).await;
        let target = before + created as i64;
        assert!(proof.revision == target && proof.is_chained, "{proof:?}");
        let hashed_at = proof.state_hash_at.expect("an earlier hash");
        assert!(
            if created == 3 {
                hashed_at == target
            } else {
                hashed_at <= before
            },
            "{proof:?}"
        );
        assert_eq!(*seen.lock().expect("no panic"), Vec::from_iter(2..=target));
        let (revision, stat, children) = app(&new.server).await;
        // A bump ends the session, which takes a revision.
        let ended = i64::from(bump == BUMP);
        assert_eq!(
            (revision, stat.pzxid),
            (target + ended + bump.revisions, revision),
            "{moment:?}"
        );
        let lock: &[&str] = if bump == BUMP { &[] } else { &["lock"] };
        assert_eq!(children, [&["a", "b", "c"][..created], lock].concat());
        assert_protected(&new).await;
    }
}

#[tokio::test]
async fn a_recovered_session_expires() {
    let scratch = Scratch::new();
    let dir = scratch.0.join("backups");
    let one = One::start_with(archived(&dir)).await;
    saved(one.address).await;
    plant_tree(&one.server).await;
    let short_timeout = attach(&one.server, false, 1).await;
    saved(one.address).await;
    let (new, _) = recovered(&dir, Moment::Revision(short_timeout), Bump::default(), None).await;
    assert_expires(&new, short_timeout + 1).await;
}

#[tokio::test]
async fn a_snapshot_keeps_the_tree_its_protection_and_its_sessions() {
    let (one, scratch) = (One::start().await, Scratch::new());
    let last = plant_tree(&one.server).await;
    // The marker is older than this compaction.
    let last = ok(one.kv().compact(compact_to(last)))
        .await
        .header
        .unwrap()
        .revision;
    let file = save(&one, &scratch.0).await;
    let (_, stat, children) = app(&one.server).await;
    let new = One::start_with(|config| restore(&file, config, Bump::default())).await;
    assert_eq!(app(&new.server).await, (last, stat, children));
    assert_protected(&new).await;
    assert_eq!(
        attach(&new.server, false, HOUR_MS).await,
        last + 1,
        "the session resumes"
    );
    assert_eq!(create(&new.server, &["/new"], Mode::Persistent).await, last + 2);
}

#[tokio::test]
async fn a_client_cannot_resume_its_session_after_a_restore_that_raises_the_revision() {
    let (one, scratch) = (One::start().await, Scratch::new());
    let last = plant_tree(&one.server).await;
    let file = save(&one, &scratch.0).await;
    let new = One::start_with(|config| restore(&file, config, BUMP)).await;
    let (revision, stat, children) = app(&new.server).await;
    assert_eq!(
        (revision, stat.num_children, children),
        (last + 1 + BUMP.revisions, 0, Vec::new())
    );
    assert_eq!(
        attach(&new.server, false, HOUR_MS).await,
        revision,
        "the session is refused"
    );
    assert_protected(&new).await;
}

/// A store with the changes of a running one that `keeps` accepts, and leases with this TTL, as a snapshot file.
pub async fn edited_snapshot(one: &One, file: &Path, ttl: i64, keeps: impl Fn(&Event) -> bool) {
    let view = one.server.node().read(|machine| machine.kv().read_view()).await;
    let view = view.expect("a leader");
    let mut contents = view.contents().expect("readable");
    contents.leases.iter_mut().for_each(|lease| lease.ttl = ttl);
    let events = view
        .events()
        .expect("readable")
        .map(|event| event.expect("readable"));
    let scratch = Scratch::new();
    let disk = Arc::new(DirDisk::open(&scratch.0).expect("a directory"));
    let mut events = events.filter(keeps).map(Ok);
    Store::create(&*disk, &Options::default(), &contents, &mut events).expect("created");
    let store = Store::open(disk, Options::default()).expect("a store");
    let (mut parts, mut bytes) = (export(store.read_view(), Vec::new()), Vec::new());
    while let Some(part) = parts.recv().await {
        bytes.extend(part.expect("a part").bytes);
    }
    std::fs::write(file, bytes).expect("written");
}

#[tokio::test]
async fn a_session_from_a_snapshot_expires() {
    let (one, scratch) = (One::start().await, Scratch::new());
    let last = plant_tree(&one.server).await;
    let file = scratch.0.join("snapshot.db");
    // In the running cluster, a short session could expire before the snapshot is taken.
    edited_snapshot(&one, &file, 1, |_| true).await;
    let plain = One::start_with(|config| restore(&file, config, Bump::default())).await;
    assert_expires(&plain, last + 1).await;
}

#[tokio::test]
async fn a_tree_whose_sessions_have_expired_in_etcd_is_refused() {
    let (one, scratch) = (One::start().await, Scratch::new());
    plant_tree(&one.server).await;
    let file = scratch.0.join("snapshot.db");
    // etcd deletes just the keys of a lease.
    edited_snapshot(&one, &file, 60, |event| event.kv.lease == 0).await;
    let config = |name: &str| configure(NodeId(1), 77, members(&[(1, 0)]), scratch.0.join(name));
    let open = |skip_checksum| Snapshot::open(&file, skip_checksum).expect("a snapshot");
    let restored = open(false).restore(&config("restored"), Bump::default());
    let fetch = |into: &Path| {
        std::fs::copy(&file, into)?;
        open(false).summary().map_err(std::io::Error::other)
    };
    let migrated = Snapshot::follow(&config("migrated"), fetch, |_| {
        panic!("the source must not be paused")
    });
    let mut forced = open(true);
    forced
        .restore(&config("forced"), Bump::default())
        .expect("restored");
    let refusals = [restored, migrated].map(|result| result.expect_err("refused").to_string());
    for text in [&refusals[0], &refusals[1], &forced.warnings()[0]] {
        assert!(
            text.contains("\"/app\"") && text.contains("del --prefix __quorate/"),
            "{text}"
        );
    }
}

async fn hash_of(server: &Server, revision: i64) -> HashKv {
    let applied = async || {
        server
            .node()
            .local(|machine| machine.kv().revision())
            .await
            .expect("it runs")
    };
    eventually(async || applied().await >= revision).await;
    let hash = server.node().local(|machine| machine.kv().hash_kv(0)).await;
    hash.expect("it runs").expect("readable")
}

#[tokio::test]
async fn members_agree_after_a_restart_and_after_a_snapshot() {
    let (source, scratch, ports) = (One::start().await, Scratch::new(), free_ports(2));
    let planted = plant_tree(&source.server).await;
    let file = save(&source, &scratch.0).await;
    // A restored member has no log, so those that join get the tree in a snapshot.
    let first = One::start_with(|config| {
        let own = quorate::Member::new("n7", format!("127.0.0.1:{}", ports[0]));
        config.node.members.insert(NodeId(7), own);
        config.node.listen_peers = vec![([127, 0, 0, 1], ports[0]).into()];
        restore(&file, config, Bump::default());
    })
    .await;
    status_when(&first.server, |now| now.membership.level >= FEATURE_LEVEL).await;
    let peer = |port: u16| format!("127.0.0.1:{port}");
    let add = async |port: u16| {
        let request = pb::MemberAddRequest {
            peer_ur_ls: vec![format!("http://{}", peer(port))],
            is_learner: true,
        };
        ok(Cluster::new(first.channel.clone()).member_add(request)).await;
        join(ports[0], port).await
    };
    let start = async |joined: &quorate::Joined, port: u16| {
        let known = joined.members.iter().map(|(id, member)| {
            let peer_urls = member.addresses.iter().map(|at| format!("http://{at}")).collect();
            let name = member.name.clone();
            (*id, quorate_server::Member { name, peer_urls })
        });
        let name = format!("m{port}");
        let mut config = configure(joined.id, joined.cluster, known.collect(), scratch.0.join(&name));
        (config.node.name, config.node.join) = (name, true);
        config.ports = vec![Port::plain(([127, 0, 0, 1], 0))];
        config.node.listen_peers = vec![([127, 0, 0, 1], port).into()];
        quorate_server::start(config).await.expect("it starts")
    };
    let joined = add(ports[1]).await;
    let second = start(&joined, ports[1]).await;
    create(&first.server, &["/a", "/a/b", "/a/b/c"], Mode::Container).await;
    // This has another effect on a member that has lost the reservation.
    let delete_all = async || {
        ok(first.kv().put(put("key", ""))).await;
        let everything = pb::DeleteRangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            prev_kv: false,
        };
        let deleted = ok(first.kv().delete_range(everything)).await;
        assert_eq!(deleted.deleted, 1);
        deleted.header.expect("a header").revision
    };
    hash_of(&second, planted).await;
    let revision = delete_all().await;
    assert_eq!(
        hash_of(&second, revision).await,
        hash_of(&first.server, revision).await
    );
    second.shutdown().await.expect("a clean shutdown");
    let second = start(&joined, ports[1]).await;
    delete_all().await;
    assert_protected(&first).await;
    let revision = attach(&first.server, false, 1).await + 1;
    assert_expires(&first, revision).await;
    assert_eq!(
        hash_of(&second, revision).await,
        hash_of(&first.server, revision).await
    );
}

#[tokio::test]
async fn a_store_over_its_quota_admits_sessions_and_deletes() {
    const QUOTA_EXCEEDED: i32 = -125;
    let (one, _) = crate::zookeeper::start_with(|config| config.member.quota = Some(16 << 20)).await;
    let mut writer = Client::connect(address(&one.server)).await;
    let data = vec![7; 1_000_000];
    for n in 0.. {
        match writer
            .call(client::create(&format!("/n{n}"), &data, PERSISTENT))
            .await
            .error
        {
            0 => assert!(n < 500, "the quota has no effect"),
            QUOTA_EXCEEDED => break,
            other => panic!("error {other}"),
        }
    }
    // The member would end its own alarm if it found unused space.
    let hold = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        member_id: 9,
        alarm: pb::AlarmType::Nospace.into(),
    };
    ok(one.maintenance().alarm(hold)).await;

    let mut cleaner = Client::connect(address(&one.server)).await;
    assert_eq!(
        cleaner.call(client::set_data("/n0", "")).await.error,
        QUOTA_EXCEEDED
    );
    assert_eq!(cleaner.ok(client::get_data("/n0", false)).await.buffer(), data);
    cleaner.ok(Record::request(2).string("/n0").int(-1)).await;
    assert_eq!(
        cleaner.call(client::exists("/n0", false)).await.error,
        client::NO_NODE
    );
    cleaner.ok(client::close_session()).await;
}

#[tokio::test]
async fn the_activity_view_and_the_apply_times_include_zookeeper_clients() {
    let (one, _) = crate::zookeeper::start_one().await;
    let mut client = Client::connect(address(&one.server)).await;
    client.ok(client::create("/app", "data", PERSISTENT)).await;
    client.ok(client::get_data("/app", false)).await;
    let (_, top) = post(one.address, "/admin/v1/top", "{}").await;
    let top: quorate_admin::activity::Activity = serde_json::from_str(&top).expect(&top);
    for (rows, name) in [
        (top.prefixes, "__quorate/zk/data/app"),
        (top.clients, "127.0.0.1"),
    ] {
        assert_eq!((rows.len(), &rows[0].load.name), (1, &name.into()));
        assert!(
            rows[0].load.reads > 0.0 && rows[0].load.written_bytes > 0.0,
            "{rows:?}"
        );
    }
    let series = r#"etcd_server_apply_duration_seconds_count{op="ZooKeeper",success="true",version="v3"}"#;
    assert_eq!(crate::gateway::metric(one.address, series).await, "2");
}
