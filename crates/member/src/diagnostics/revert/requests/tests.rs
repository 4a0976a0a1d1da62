//! The preconditions and answers of both requests, on running members.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::Arc;

use quorate::{Config, Member, NodeId, TcpTransport};
use quorate_kv::{AuthChange, AuthError, PutRequest};
use quorate_proto::authpb::{Permission, permission::Type};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::auth_command::Change;
use quorate_testkit::TempDir;

use super::*;
use crate::{MemoryLimit, Options, Replica, Running};

struct Started {
    diagnostics: Arc<Diagnostics>,
    handles: Arc<Replica>,
    running: Running,
    _dir: TempDir,
}

/// Starts a cluster, and waits until its members are ready.
async fn cluster(size: u64) -> Vec<Started> {
    let (mut members, mut listeners, mut started) = (BTreeMap::new(), Vec::new(), Vec::new());
    for id in 1..=size {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        members.insert(NodeId(id), Member::new(id.to_string(), address));
        listeners.push(listener);
    }
    for (id, listener) in (1..).zip(listeners) {
        let dir = TempDir::new();
        let mut node = Config::new(NodeId(id), 1, id.to_string(), members.clone(), dir.path());
        // A busy machine must not make requests time out.
        node.timeout *= 20;
        node.transport = Some(Arc::new(TcpTransport::new(vec![listener], node.timeout).unwrap()));
        let mut options = Options::default();
        options.auth.bcrypt_cost = 4;
        options.memory_limit = Some(MemoryLimit::MIN);
        let (handles, running) = Replica::start(node, options).await.unwrap();
        let diagnostics = handles.diagnostics.clone();
        started.push(Started {
            diagnostics,
            handles,
            running,
            _dir: dir,
        });
    }
    for member in &started {
        member.handles.admit(&Caller::default()).await.unwrap();
    }
    started
}

impl Started {
    async fn put(&self, key: &'static str, bytes: usize) -> i64 {
        let put = PutRequest {
            key: key.into(),
            value: vec![1; bytes].into(),
            ..PutRequest::default()
        };
        self.handles
            .etcd()
            .put(&Caller::default(), put)
            .await
            .unwrap()
            .revision
    }

    /// Enables authentication. Returns a user who may read the keys before `s` and write those from `_` on.
    async fn log_in(&self) -> Caller {
        let mut status = self.handles.unchecked.node().subscribe();
        status.wait_for(|now| now.membership.level >= 3).await.unwrap();
        let mut changes = Vec::new();
        for name in ["root", "ann"] {
            changes.extend([
                Change::UserAdd(pb::AuthUserAddRequest {
                    name: name.into(),
                    password: "secret".into(),
                    ..Default::default()
                }),
                Change::RoleAdd(pb::AuthRoleAddRequest { name: name.into() }),
                Change::UserGrantRole(pb::AuthUserGrantRoleRequest {
                    user: name.into(),
                    role: name.into(),
                }),
            ]);
        }
        for (kind, key, end) in [(Type::Read, "\0", "s"), (Type::Write, "_", "\0")] {
            let perm = Some(Permission {
                perm_type: kind.into(),
                key: key.into(),
                range_end: end.into(),
            });
            changes.push(Change::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
                name: "ann".into(),
                perm,
            }));
        }
        changes.push(Change::Enable(Default::default()));
        let (cluster, mut caller) = (&self.handles.cluster, Caller::default());
        for change in changes {
            cluster.change_auth(&caller, AuthChange(change)).await.unwrap();
        }
        let token = cluster.login(&caller, "ann".into(), "secret").await.unwrap();
        caller.credentials.token = Some(token.value.into());
        caller
    }

    /// The error with which both requests fail.
    async fn refusal(&self, caller: &Caller, prefix: &'static str, preview: i64) -> Option<Error> {
        let keys = KeysRequest {
            prefix: prefix.into(),
            preview_revision: Some(preview),
            start: None,
        };
        let error = self.diagnostics.revert_keys(caller, keys).await.err();
        let check = self
            .diagnostics
            .revert_check(caller, request(prefix, preview, &[], &[]));
        assert_eq!(check.await.err(), error, "{prefix} at {preview}");
        error
    }

    async fn stop(self) {
        self.handles.unchecked.node().shutdown().await;
        self.running.join().await.unwrap();
    }
}

fn request(
    prefix: &'static str,
    preview_revision: i64,
    keys: &[&'static str],
    leases: &[Id],
) -> CheckRequest {
    CheckRequest {
        prefix: prefix.into(),
        preview_revision,
        through_revision: None,
        keys: keys.iter().copied().map(Blob::from).collect(),
        leases: leases.to_vec(),
    }
}

#[tokio::test]
async fn a_request_needs_a_retained_preview_and_both_permissions() {
    let (one, anyone) = (cluster(1).await.remove(0), Caller::default());
    let (compacted, current) = (one.put("a", 1).await, one.put("a", 1).await);
    for preview in [0, current + 1] {
        let error = one.refusal(&anyone, "a", preview).await.unwrap();
        assert!(
            error.to_string().contains("there is no preview revision"),
            "{error}"
        );
    }
    one.handles
        .etcd()
        .compact(&anyone, compacted, false)
        .await
        .unwrap();
    let (ann, denied) = (one.log_in().await, Some(AuthError::PermissionDenied.into()));
    for (prefix, preview, expected) in [
        ("a", compacted - 1, Some(preview_compacted(compacted - 1))),
        ("a", compacted, None),
        ("a", current, None),
        ("READABLE", current, denied.clone()),
        ("writable", current, denied),
    ] {
        assert_eq!(one.refusal(&ann, prefix, preview).await, expected);
    }
    one.stop().await;
}

#[tokio::test]
async fn a_request_needs_a_leader() {
    let mut members = cluster(2).await;
    members.remove(1).stop().await;
    let survivor = members.remove(0);
    let mut status = survivor.handles.unchecked.node().subscribe();
    status.wait_for(|now| now.leader.is_none()).await.unwrap();
    assert_eq!(
        survivor.refusal(&Caller::default(), "a", 1).await,
        Some(Error::NO_LEADER)
    );
    survivor.stop().await;
}

#[tokio::test]
async fn a_check_takes_at_most_10_000_keys_which_must_all_have_the_prefix() {
    let (one, anyone) = (cluster(1).await.remove(0), Caller::default());
    for (number, (request, is_valid)) in (1..).zip([
        (request("a", 1, &vec!["a"; 10_000], &[]), true),
        (request("a", 1, &vec!["a"; 10_001], &[]), false),
        (request("a", 1, &[], &vec![Id(1); 10_001]), false),
        (request("a", 1, &["a", "b"], &[]), false),
        (request("", 1, &["a", ""], &[]), false),
    ]) {
        let error = one.diagnostics.revert_check(&anyone, request).await.err();
        assert_eq!(
            error.map(|error| error.code()),
            (!is_valid).then_some(Code::InvalidArgument),
            "case {number}"
        );
    }
    one.stop().await;
}

#[tokio::test]
async fn a_check_lists_changed_keys_and_missing_leases_whether_or_not_some_are_reserved() {
    use quorate_kv::zookeeper::{Attach, Command, FEATURE_LEVEL, lease_id};
    for (is_reserved, key, lease) in [(false, "__quorate/a", lease_id(5)), (true, "_a", 1)] {
        let one = cluster(1).await.remove(0);
        if is_reserved {
            let mut status = one.handles.unchecked.node().subscribe();
            status
                .wait_for(|now| now.membership.level >= FEATURE_LEVEL)
                .await
                .unwrap();
            let open = Command::Attach(Attach {
                session: 5,
                is_new: true,
                connection: 6,
                password_hash: [7; 32],
                timeout_ms: 3_600_000,
                last_zxid: 0,
            });
            one.handles
                .zookeeper()
                .propose_to_tree(open.encode())
                .await
                .unwrap();
        }
        let preview = one.put("_old", 1).await;
        // This value ends a step.
        one.put("_large", CHECK_BYTES).await;
        one.put(key, 1).await;
        let ann = one.log_in().await;
        one.handles.etcd().grant_lease(&ann, lease, 3600).await.unwrap();
        let request = request(
            "_",
            preview,
            &["_old", "_large", "_none", key],
            &[Id(lease.cast_unsigned()), Id(2)],
        );
        let check = one.diagnostics.revert_check(&ann, request).await.unwrap();
        assert_eq!(
            Vec::from_iter(check.changed.into_iter().map(|it| it.key.0)),
            ["_large", key]
        );
        assert_eq!(
            (check.missing_leases, check.has_reserved_keys),
            (vec![Id(2)], is_reserved)
        );
        one.stop().await;
    }
}

#[tokio::test]
async fn a_step_on_the_nodes_thread_ends_at_its_limit_of_bytes() {
    let one = cluster(1).await.remove(0);
    let revision = one.put("a", CHECK_BYTES / 2).await;
    let step = one.handles.unchecked.read_unchecked(true, move |kv| {
        let mut keys = vec![Blob::from("a"); 5].into_iter();
        (
            next_changes(kv, &mut keys, 1, revision).unwrap().len(),
            keys.len(),
        )
    });
    assert_eq!(step.await, Ok((2, 3)));
    one.stop().await;
}
