//! The expected results are those of etcd 3.4.23 and 3.7.4; `checks/protocols/etcd/histories.py` compares with them.

use std::sync::Arc;

use quorate::DirDisk;
use quorate_kv::{AlarmKind, Options, zookeeper};
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::TempDir;

use super::*;

/// A store with authentication, in which the user `ann` may write the keys from `a` to `b`.
struct Store {
    replay: Replay,
    version: ClusterVersion,
    _dir: TempDir,
}

impl Store {
    fn of_version(minor: u32) -> Store {
        let dir = TempDir::new();
        let disk = Arc::new(DirDisk::open(&dir.0).unwrap());
        let mut store = Store {
            replay: Replay::open(disk, &Options::default()).unwrap(),
            version: Some((3, minor)),
            _dir: dir,
        };
        for (user, role) in [(ROOT, ROOT), ("ann", "writer")] {
            store.change(Change::UserAdd(pb::AuthUserAddRequest {
                name: user.into(),
                ..Default::default()
            }));
            store.change(Change::RoleAdd(pb::AuthRoleAddRequest { name: role.into() }));
            let (user, role) = (user.into(), role.into());
            store.change(Change::UserGrantRole(pb::AuthUserGrantRoleRequest { user, role }));
        }
        store.change(Change::Enable(pb::AuthEnableRequest {}));
        store.apply(ROOT, grant("a", "b", Type::Write));
        store
    }

    fn change(&mut self, change: Change) {
        self.apply(ROOT, Command::Auth(AuthChange(change)));
    }

    /// Returns whether there is a warning. An empty name stands for a client that has not logged in.
    fn apply(&mut self, user: &str, command: Command) -> bool {
        let who = (!user.is_empty()).then(|| Requester {
            user: user.to_owned(),
            revision: self.replay.0.auth().revision(),
        });
        let warning = self.replay.apply_as_etcd(self.version, who.as_ref(), command);
        warning.unwrap().is_some()
    }

    /// Returns whether the command has made a revision, and whether there is a warning.
    fn write(&mut self, user: &str, command: Command) -> (bool, bool) {
        let before = self.replay.revision();
        let is_warned = self.apply(user, command);
        (self.replay.revision() > before, is_warned)
    }
}

fn grant(key: &'static str, range_end: &'static str, access: Type) -> Command {
    let perm = Some(Permission {
        perm_type: access.into(),
        key: key.into(),
        range_end: range_end.into(),
    });
    let name = "writer".into();
    let grant = AuthRoleGrantPermissionRequest { name, perm };
    Command::Auth(AuthChange(Change::RoleGrantPermission(grant)))
}

fn put(key: &'static str, lease: i64, prev_kv: bool) -> PutRequest {
    PutRequest {
        key: key.into(),
        lease,
        prev_kv,
        ..PutRequest::default()
    }
}

fn txn(op: RequestOp) -> TxnRequest {
    TxnRequest {
        success: vec![op],
        ..TxnRequest::default()
    }
}

#[test]
fn grants_and_compactions_in_the_log_need_no_permission() {
    let mut store = Store::of_version(4);
    store.apply("", Command::grant(7, 0));
    assert_eq!(store.replay.0.lease(7).unwrap().unwrap().ttl, MIN_TTL);
    assert_eq!(
        store.write("ann", Command::Put(put("a", 7, false))),
        (true, false)
    );
    let (revision, physical) = (2, false);
    store.apply("ann", Command::Compact { revision, physical });
    assert_eq!(store.replay.0.compacted_revision(), 2);
}

#[test]
fn a_transaction_is_dropped_only_if_every_patch_release_denies_it() {
    for (minor, expected) in [(4, (true, true)), (6, (true, true)), (7, (false, false))] {
        let mut store = Store::of_version(minor);
        store.apply(ROOT, Command::grant(7, 60));
        store.apply(ROOT, Command::Put(put("x", 7, false)));
        let forbidden = || RequestOp::Put(put("x", 0, false));
        for op in [
            RequestOp::Put(put("a", 7, false)),
            RequestOp::Put(put("a", 0, true)),
            RequestOp::Txn(Box::new(txn(forbidden()))),
        ] {
            assert_eq!(store.write("ann", Command::Txn(txn(op))), expected, "3.{minor}");
        }
        let allowed = Command::Txn(txn(RequestOp::Put(put("a", 0, false))));
        assert_eq!(store.write("ann", allowed), (true, false));
        assert_eq!(store.write("ann", Command::Txn(txn(forbidden()))), (false, false));
        assert_eq!(
            store.write("ann", Command::Put(put("a", 0, true))),
            (false, false)
        );
    }
}

#[test]
fn permissions_are_granted_as_etcd_grants_them() {
    let mut store = Store::of_version(4);
    store.apply("ann", grant("x", "y", Type::Write));
    store.apply(ROOT, grant("", "\0", Type::Write));
    assert!(!store.write("ann", Command::Put(put("x", 0, false))).0);
    // The second grant does not replace the first, since another permission begins with the same key.
    store.apply(ROOT, grant("a", "c", Type::Read));
    store.apply(ROOT, grant("a", "c", Type::Write));
    assert!(store.write("ann", Command::Put(put("b", 0, true))).0);
}

#[test]
fn an_alarm_is_deactivated_only_for_its_own_member() {
    let mut store = Store::of_version(7);
    let alarm = |action, member| Command::Alarm {
        action,
        member,
        kind: Some(AlarmKind::NoSpace),
    };
    store.apply(ROOT, alarm(AlarmAction::Activate, 5));
    for (member, is_written) in [(0, false), (5, true)] {
        store.apply(ROOT, alarm(AlarmAction::Deactivate, member));
        assert_eq!(store.write(ROOT, Command::Put(put("a", 0, false))).0, is_written);
    }
}

#[test]
fn a_log_that_changes_a_zookeeper_tree_is_refused() {
    let mut store = Store::of_version(6);
    let delete = |key: &'static str, range_end: &'static str| {
        Command::DeleteRange(DeleteRangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            prev_kv: false,
        })
    };
    store.apply(ROOT, delete("__quorate/", ""));
    let attach = zookeeper::Command::Attach(zookeeper::Attach {
        session: 5,
        is_new: true,
        connection: 6,
        password_hash: [7; 32],
        timeout_ms: 4000,
        last_zxid: 0,
    });
    let kv = &mut store.replay.0;
    kv.apply(LogId::new(1, kv.applied().index.0 + 1), &attach.encode())
        .unwrap();
    store.apply(ROOT, delete("A", "__quorate/"));
    store.apply(ROOT, delete("__quorate0", "\0"));
    let expiry = Command::LeaseRevoke {
        id: zookeeper::lease_id(5),
        expiry: None,
    };
    for command in [
        expiry,
        delete("__quorate/", ""),
        delete("A", "a"),
        delete("\0", "\0"),
    ] {
        let error = store
            .replay
            .apply_as_etcd(store.version, None, command)
            .unwrap_err();
        assert!(error.to_string().contains("etcd's log changes it"), "{error}");
    }
}
