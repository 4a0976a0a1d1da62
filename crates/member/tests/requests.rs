//! The replica as a front end uses it: no protocol, only its Rust API.

mod consul_checks;
mod consul_operator;
mod zookeeper;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::StreamExt;
use quorate::NodeId;
use quorate_admin::keys::WaitRequest;
use quorate_kv::watch::WatchRequest;
use quorate_kv::{AlarmAction, AlarmKind, AuthChange, AuthError, PutRequest, RangeRequest};
use quorate_member::{Caller, Error, Options, Replica, Running, Unencoded};
use quorate_proto::authpb::{Permission, permission::Type};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::auth_command::Change;
use quorate_proto::quoratepb::{HistoryBegin, Login};

/// A cluster of one member.
struct One {
    replica: Arc<Replica>,
    running: Running,
    dir: PathBuf,
}

impl One {
    async fn start(test: &str) -> One {
        One::start_with(test, |_| {}).await
    }

    async fn start_with(test: &str, adjust: impl FnOnce(&mut quorate::Config)) -> One {
        let dir = std::env::temp_dir().join(format!("quorate-member-{}-{test}", std::process::id()));
        let members = BTreeMap::from([(NodeId(1), quorate::Member::new("one", "127.0.0.1:0"))]);
        let mut node = quorate::Config::new(NodeId(1), 1, "one", members, &dir);
        // A busy machine must not make requests time out.
        node.timeout *= 20;
        adjust(&mut node);
        let mut options = Options::default();
        options.auth.bcrypt_cost = 4;
        options.memory_limit = Some(quorate_member::MemoryLimit::MIN);
        let (replica, running) = Replica::start(node, options).await.unwrap();
        One {
            replica,
            running,
            dir,
        }
    }

    /// Enables authentication with the users `root` and `guest`, who has no role.
    async fn enable_auth(&self) {
        let mut status = self.replica.node().subscribe();
        status.wait_for(|now| now.membership.level >= 3).await.unwrap();
        let user = |name: &str| {
            Change::UserAdd(pb::AuthUserAddRequest {
                name: name.into(),
                password: "secret".into(),
                ..Default::default()
            })
        };
        let grant = Change::UserGrantRole(pb::AuthUserGrantRoleRequest {
            user: "root".into(),
            role: "root".into(),
        });
        for change in [
            user("root"),
            user("guest"),
            grant,
            Change::Enable(Default::default()),
        ] {
            self.replica
                .cluster()
                .change_auth(&Caller::default(), AuthChange(change))
                .await
                .unwrap();
        }
    }

    async fn login(&self, user: &str) -> Caller {
        let mut caller = Caller::default();
        let token = self
            .replica
            .cluster()
            .login(&caller, user.into(), "secret")
            .await
            .unwrap();
        caller.credentials.token = Some(token.value.into());
        caller
    }

    async fn stop(self) {
        self.replica.node().shutdown().await;
        self.running.join().await.unwrap();
        std::fs::remove_dir_all(self.dir).unwrap();
    }
}

fn put(key: &'static str) -> PutRequest {
    PutRequest {
        key: key.into(),
        value: "value".into(),
        ..PutRequest::default()
    }
}

fn get(key: &'static str) -> RangeRequest {
    RangeRequest {
        key: key.into(),
        ..RangeRequest::default()
    }
}

fn watch(key: &'static str) -> WatchRequest {
    WatchRequest {
        key: key.into(),
        ..WatchRequest::default()
    }
}

#[tokio::test]
async fn a_sink_gets_the_events_of_a_lease_and_its_key() {
    let (one, anyone) = (One::start("events").await, Caller::default());
    let replica = &one.replica;
    let (control, mut stream) = replica.etcd().watch(anyone.clone(), Unencoded).await.unwrap();
    control.create(watch("key")).await;
    assert!(stream.next().await.unwrap().unwrap().created);

    let (lease, _) = replica.etcd().grant_lease(&anyone, 0, 600).await.unwrap().value;
    let written = replica
        .etcd()
        .put(&anyone, PutRequest { lease, ..put("key") })
        .await
        .unwrap();
    let found = replica.etcd().range(&anyone, get("key"), false).await.unwrap();
    assert_eq!(
        (found.kvs[0].lease, found.kvs[0].mod_revision),
        (lease, written.revision)
    );
    let revoked = replica.etcd().revoke_lease(&anyone, lease).await.unwrap();

    let mut revisions = Vec::new();
    while revisions.len() < 2 {
        let response = stream.next().await.unwrap().unwrap();
        revisions.extend(response.events.iter().map(|event| event.kv.mod_revision));
    }
    assert_eq!(revisions, [written.revision, revoked]);
    control.close().await;
    assert!(
        stream.next().await.is_none(),
        "a closed stream ends without an error"
    );

    let (_, mut open) = replica.etcd().watch(anyone, Unencoded).await.unwrap();
    one.stop().await;
    assert_eq!(open.next().await.unwrap().unwrap_err(), Error::Stopped);
}

#[tokio::test]
async fn validation_and_the_quota_need_no_front_end() {
    let (one, anyone) = (One::start("quota").await, Caller::default());
    let replica = &one.replica;
    let refused = replica.etcd().put(&anyone, put("")).await;
    assert_eq!(refused, Err(quorate_kv::Error::EmptyKey.into()));
    let alarm = replica
        .cluster()
        .alarm(&anyone, AlarmAction::Activate, 9, Some(AlarmKind::NoSpace));
    alarm.await.unwrap();
    let full = Error::Store(quorate_kv::Error::NoSpace);
    assert_eq!(replica.etcd().put(&anyone, put("key")).await.unwrap_err(), full);
    assert_eq!(
        replica.etcd().grant_lease(&anyone, 0, 60).await.unwrap_err(),
        full
    );
    one.stop().await;
}

#[tokio::test]
async fn authorization_needs_no_front_end() {
    let one = One::start("auth").await;
    one.enable_auth().await;
    let (replica, root, guest) = (&one.replica, one.login("root").await, one.login("guest").await);
    let denied = Error::from(AuthError::PermissionDenied);
    let revision = replica.etcd().put(&root, put("key")).await.unwrap().revision;
    assert_eq!(replica.etcd().put(&guest, put("key")).await.unwrap_err(), denied);
    assert_eq!(
        replica.etcd().range(&guest, get("key"), true).await.unwrap_err(),
        denied
    );
    assert_eq!(
        replica.etcd().compact(&guest, revision, false).await.unwrap_err(),
        denied
    );
    assert_eq!(replica.cluster().snapshot(&guest).await.err().unwrap(), denied);
    let anonymous = replica.etcd().range(&Caller::default(), get("key"), false).await;
    assert_eq!(anonymous.unwrap_err(), AuthError::UserEmpty.into());
    assert!(!format!("{root:?}").contains(root.credentials.token.as_deref().unwrap()));

    let (control, mut stream) = replica.etcd().watch(guest, Unencoded).await.unwrap();
    control.create(watch("key")).await;
    let refused = stream.next().await.unwrap().unwrap();
    assert_eq!(
        (refused.canceled, refused.cancel_reason),
        (true, "permission denied")
    );

    // Not even root may propose the entries that only members make.
    let forged = Change::Login(Login {
        user: "guest".into(),
        token_hash: vec![0; 32].into(),
        revision: replica.cluster().auth_status(&root).await.unwrap().value.revision,
    });
    for change in [forged, Change::HistoryBegin(HistoryBegin { id: 7 })] {
        assert_eq!(
            replica
                .cluster()
                .change_auth(&root, AuthChange(change))
                .await
                .unwrap_err(),
            denied
        );
    }
    one.stop().await;
}

#[tokio::test]
async fn a_long_poll_reports_only_readable_keys_under_its_prefix() {
    let one = One::start("long-poll").await;
    one.enable_auth().await;
    let (replica, root) = (&one.replica, one.login("root").await);
    let permit = |kind: Type, key: &'static str, range_end: &'static str| {
        Change::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
            name: "some".into(),
            perm: Some(Permission {
                perm_type: kind.into(),
                key: key.into(),
                range_end: range_end.into(),
            }),
        })
    };
    for change in [
        Change::RoleAdd(pb::AuthRoleAddRequest { name: "some".into() }),
        permit(Type::Read, "p/b", "p/d"),
        permit(Type::Write, "p/e", ""),
        permit(Type::Read, "p/f", ""),
        permit(Type::Read, "q", ""),
        Change::UserGrantRole(pb::AuthUserGrantRoleRequest {
            user: "guest".into(),
            role: "some".into(),
        }),
    ] {
        replica
            .cluster()
            .change_auth(&root, AuthChange(change))
            .await
            .unwrap();
    }
    let guest = one.login("guest").await;
    for key in ["p/a", "p/b", "p/c", "p/d", "p/e", "p/f", "p/f/g", "q"] {
        let revision = replica.etcd().put(&root, put(key)).await.unwrap().revision;
        let is_visible = ["p/b", "p/c", "p/f"].contains(&key);
        let request = WaitRequest {
            prefix: "p/".into(),
            after_revision: revision - 1,
            timeout_ms: (!is_visible).then_some(0),
        };
        let waited = replica
            .diagnostics()
            .wait_for_keys(&guest, request)
            .await
            .unwrap();
        assert_eq!(waited.changed, is_visible, "{key}");
    }
    one.stop().await;
}

#[tokio::test]
async fn a_delete_whose_rows_exceed_the_memory_limit_is_served() {
    use quorate_kv::{DeleteRangeRequest, RequestOp, TxnRequest};
    let (one, caller) = (One::start("large-delete").await, Caller::default());
    let txn = |success| {
        one.replica.etcd().txn(
            &caller,
            TxnRequest {
                success,
                ..TxnRequest::default()
            },
            false,
        )
    };
    for batch in 0..520 {
        let put = |n| {
            RequestOp::Put(PutRequest {
                key: format!("{batch:04}/{n}").into(),
                ..PutRequest::default()
            })
        };
        txn((0..125).map(put).collect()).await.unwrap();
    }
    let delete = DeleteRangeRequest {
        key: "0".into(),
        range_end: "2".into(),
        prev_kv: false,
    };
    let response = one.replica.etcd().delete_range(&caller, delete).await.unwrap();
    assert_eq!((response.deleted, response.revision), (65_000, 522));
    one.stop().await;
}

#[tokio::test]
async fn a_finished_download_is_accounted_until_its_chunks_are_dropped() {
    struct Values;
    impl quorate_member::Encoder for Values {
        const MEASURES: bool = false;
        fn measure(&mut self, _: &quorate_kv::Part) {}
        fn length(&self) -> Option<usize> {
            None
        }
        fn begin(&mut self, _: quorate_kv::Operation, _: i64, _: &mut Vec<u8>) {}
        fn key(&mut self, kv: quorate_kv::KeyValue, out: &mut Vec<u8>) {
            out.extend(kv.value);
        }
        fn end(&mut self, _: bool, _: i64, _: &mut Vec<u8>) {}
    }
    let (one, caller) = (One::start("last-chunk").await, Caller::default());
    let (etcd, budget) = (one.replica.etcd(), one.replica.common().budget());
    let value = vec![0; 300_000].into();
    etcd.put(&caller, PutRequest { value, ..put("a") }).await.unwrap();
    let full = budget.charge_response(1 << 30);
    let Ok(quorate_member::Answer::Large(download)) = etcd.start_range(&caller, get("a"), true).await else {
        panic!("a full pool admitted a quick read");
    };
    drop(full);
    let chunks = download.encode(Values).await.unwrap();
    let held = || budget.clients().iter().map(|client| client.data).sum::<usize>();
    assert_eq!((chunks.length(), held()), (Some(300_000), 300_000));
    drop(chunks);
    assert_eq!(held(), 0);
    one.stop().await;
}
