//! Users and roles: etcd's rules as a table, permissions against a model that looks at each key, and the
//! state through flushes and snapshots.

mod consul;

use crate::support::{self, text};

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_base::{LogId, StateMachine};
use quorate_kv::auth::AuthChange;
use quorate_kv::*;
use quorate_proto::authpb::{Permission, UserAddOptions, permission::Type};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::Login;
use quorate_proto::quoratepb::auth_command::Change;
use quorate_testkit::disk::MemDisk;

pub struct Store {
    pub disk: MemDisk,
    pub kv: Kv,
}

impl Store {
    pub fn new() -> Store {
        let disk = MemDisk::default();
        let kv = Kv::open(Arc::new(disk.clone()), Options::default()).unwrap();
        Store { disk, kv }
    }

    /// A store with authentication on, the user `ann` with the role `r`, and these permissions of it.
    pub fn of_ann(permissions: &[(Type, &str, &str)]) -> Store {
        let mut store = Store::new();
        for change in [
            add_user("root"),
            grant_role("root", "root"),
            add_user("ann"),
            add_role("r"),
        ] {
            store.change(None, change).unwrap();
        }
        store.change(None, grant_role("ann", "r")).unwrap();
        for (kind, key, end) in permissions {
            store.change(None, grant("r", *kind, key, end)).unwrap();
        }
        store
            .change(None, Change::Enable(pb::AuthEnableRequest {}))
            .unwrap();
        store
    }

    fn apply(&mut self, who: Option<&Requester>, command: Command) -> Result<Response, Error> {
        self.apply_entry(&command.encode_from(who))
    }

    fn apply_entry(&mut self, entry: &Bytes) -> Result<Response, Error> {
        let at = LogId::new(1, self.kv.applied().index.get() + 1);
        Ok(self.kv.apply(at, entry)?.response)
    }

    fn change(&mut self, who: Option<&str>, change: Change) -> Result<Response, Error> {
        let who = who.map(|user| self.user(user));
        self.apply(who.as_ref(), Command::Auth(AuthChange(change)))
    }

    fn user(&self, name: &str) -> Requester {
        Requester {
            user: name.to_owned(),
            revision: self.kv.auth().revision(),
        }
    }

    /// What the user `ann` gets for a command.
    fn ann(&mut self, command: Command) -> Result<(), Error> {
        let ann = self.user("ann");
        self.apply(Some(&ann), command).map(|_| ())
    }
}

fn add_user(name: &str) -> Change {
    Change::UserAdd(pb::AuthUserAddRequest {
        name: name.to_owned(),
        hashed_password: format!("hash of {name}"),
        ..Default::default()
    })
}

fn delete_user(name: &str) -> Change {
    let name = name.to_owned();
    Change::UserDelete(pb::AuthUserDeleteRequest { name })
}

fn add_role(name: &str) -> Change {
    let name = name.to_owned();
    Change::RoleAdd(pb::AuthRoleAddRequest { name })
}

fn delete_role(role: &str) -> Change {
    let role = role.to_owned();
    Change::RoleDelete(pb::AuthRoleDeleteRequest { role })
}

fn grant_role(user: &str, role: &str) -> Change {
    let (user, role) = (user.to_owned(), role.to_owned());
    Change::UserGrantRole(pb::AuthUserGrantRoleRequest { user, role })
}

fn revoke_role(name: &str, role: &str) -> Change {
    let (name, role) = (name.to_owned(), role.to_owned());
    Change::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name, role })
}

fn grant(role: &str, kind: Type, key: &str, range_end: &str) -> Change {
    Change::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
        name: role.to_owned(),
        perm: Some(Permission {
            perm_type: kind as i32,
            key: text(key),
            range_end: text(range_end),
        }),
    })
}

fn revoke(role: &str, key: &str, range_end: &str) -> Change {
    Change::RoleRevokePermission(pb::AuthRoleRevokePermissionRequest {
        role: role.to_owned(),
        key: text(key),
        range_end: text(range_end),
    })
}

fn login(user: &str, revision: u64) -> Change {
    Change::Login(Login {
        user: user.to_owned(),
        token_hash: Bytes::new(),
        revision,
    })
}

fn put(key: &str) -> PutRequest {
    PutRequest {
        key: text(key),
        ..PutRequest::default()
    }
}

fn delete(key: &str, range_end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: text(key),
        range_end: text(range_end),
        prev_kv: false,
    }
}

fn range(key: &str, range_end: &str) -> RequestOp {
    RequestOp::Range(RangeRequest {
        key: text(key),
        range_end: text(range_end),
        ..RangeRequest::default()
    })
}

#[test]
fn changes_follow_etcds_rules() {
    use AuthError::*;
    let enable = || Change::Enable(pb::AuthEnableRequest {});
    let disable = || Change::Disable(pb::AuthDisableRequest {});
    let nothing = Change::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
        name: "r".to_owned(),
        perm: None,
    });
    let mut store = Store::new();
    // The change, its result, and the revision of users and roles after it.
    for (change, expected, revision) in [
        (enable(), Err(RootUserNotExist), 1),
        (disable(), Ok(()), 1),
        (add_user(""), Err(UserEmpty), 1),
        (add_user("root"), Ok(()), 2),
        (add_user("root"), Err(UserExists), 2),
        (enable(), Err(RootRoleNotExist), 2),
        (grant_role("root", "root"), Ok(()), 3),
        (grant_role("root", "root"), Ok(()), 3),
        (grant_role("ann", "r"), Err(UserNotFound), 3),
        (add_user("ann"), Ok(()), 4),
        (grant_role("ann", "r"), Err(RoleNotFound), 4),
        (revoke_role("ann", "r"), Err(RoleNotGranted), 4),
        (add_role(""), Err(RoleEmpty), 4),
        (add_role("r"), Ok(()), 5),
        (add_role("r"), Err(RoleExists), 5),
        (grant_role("ann", "r"), Ok(()), 6),
        (nothing, Err(PermissionNotGiven), 6),
        (grant("r", Type::Read, "", ""), Err(InvalidManagement), 6),
        (grant("r", Type::Read, "b", "a"), Err(InvalidManagement), 6),
        (grant("x", Type::Read, "a", ""), Err(RoleNotFound), 6),
        (grant("r", Type::Read, "a", "\0"), Ok(()), 7),
        (revoke("r", "a", ""), Err(PermissionNotGranted), 7),
        (revoke("x", "a", ""), Err(RoleNotFound), 7),
        (revoke("r", "a", "\0"), Ok(()), 8),
        (login("ann", 8), Err(NotEnabled), 8),
        (enable(), Ok(()), 8),
        (enable(), Ok(()), 8),
        (login("ann", 8), Ok(()), 8),
        (login("ann", 7), Err(OldRevision), 8),
        (login("bob", 8), Err(Failed), 8),
        (delete_user("root"), Err(InvalidManagement), 8),
        (revoke_role("root", "root"), Err(InvalidManagement), 8),
        (delete_role("root"), Err(InvalidManagement), 8),
        (delete_role("x"), Err(RoleNotFound), 8),
        (delete_role("r"), Ok(()), 9),
        (revoke_role("ann", "r"), Err(RoleNotGranted), 9),
        (delete_user("bob"), Err(UserNotFound), 9),
        (delete_user("ann"), Ok(()), 10),
        (disable(), Ok(()), 11),
        (delete_user("root"), Ok(()), 12),
    ] {
        let what = format!("{change:?}");
        let result = store.change(Some("root"), change).map(|_| ());
        assert_eq!(result, expected.map_err(Error::Auth), "{what}");
        assert_eq!(store.kv.auth().revision(), revision, "{what}");
    }
}

#[test]
fn only_root_manages_users() {
    let mut store = Store::of_ann(&[(Type::Readwrite, "\0", "\0")]);
    for (who, expected) in [
        (None, AuthError::UserEmpty),
        (Some("ann"), AuthError::PermissionDenied),
        (Some("bob"), AuthError::UserNotFound),
    ] {
        assert_eq!(
            store.change(who, add_user("eve")),
            Err(expected.into()),
            "{who:?}"
        );
    }
    store.change(Some("root"), add_user("eve")).unwrap();
}

#[test]
fn commands_need_permission_for_all_that_they_touch() {
    let denied = Err(Error::Auth(AuthError::PermissionDenied));
    let txn = |compare: &str, success, failure| {
        Command::Txn(TxnRequest {
            compare: vec![Compare {
                key: text(compare),
                range_end: Bytes::new(),
                op: CompareOp::Equal,
                target: CompareTarget::Version(0),
            }],
            success,
            failure,
        })
    };
    let prev_kv = true;
    let mut store = Store::of_ann(&[
        (Type::Readwrite, "a", "c"),
        (Type::Write, "w", ""),
        (Type::Read, "x", "\0"),
    ]);
    for (command, expected) in [
        (Command::Put(put("a")), Ok(())),
        (Command::Put(put("c")), denied.clone()),
        (Command::Put(put("x")), denied.clone()),
        (Command::Put(put("w")), Ok(())),
        (Command::Put(PutRequest { prev_kv, ..put("a") }), Ok(())),
        (Command::Put(PutRequest { prev_kv, ..put("w") }), denied.clone()),
        (Command::DeleteRange(delete("a", "c")), Ok(())),
        (Command::DeleteRange(delete("a", "c\0")), denied.clone()),
        (Command::DeleteRange(delete("a", "\0")), denied.clone()),
        (
            Command::DeleteRange(DeleteRangeRequest {
                prev_kv,
                ..delete("w", "")
            }),
            denied.clone(),
        ),
        (txn("a", vec![RequestOp::Put(put("a"))], vec![]), Ok(())),
        (txn("w", vec![RequestOp::Put(put("a"))], vec![]), denied.clone()),
        // The branch that does not run counts, and so do nested transactions.
        (
            txn("a", vec![RequestOp::Put(put("a"))], vec![range("w", "")]),
            denied.clone(),
        ),
        (
            txn(
                "a",
                vec![RequestOp::Txn(Box::new(TxnRequest {
                    failure: vec![RequestOp::Put(put("x"))],
                    ..TxnRequest::default()
                }))],
                vec![],
            ),
            denied.clone(),
        ),
        (
            txn("x", vec![RequestOp::Put(put("b"))], vec![range("x", "\0")]),
            Ok(()),
        ),
    ] {
        let what = format!("{command:?}");
        assert_eq!(store.ann(command), expected, "{what}");
    }
}

#[test]
fn a_lease_with_a_foreign_key_is_out_of_reach() {
    let denied = Err(Error::Auth(AuthError::PermissionDenied));
    let mut store = Store::of_ann(&[(Type::Readwrite, "a", "")]);
    let root = store.user("root");
    let leased = |key: &str, lease| Command::Put(PutRequest { lease, ..put(key) });
    for (id, key) in [(1, "a"), (2, "secret")] {
        store.apply(Some(&root), Command::grant(id, 60)).unwrap();
        store.apply(Some(&root), leased(key, id)).unwrap();
    }
    let revoke = |id| Command::LeaseRevoke { id, expiry: None };
    assert_eq!(store.ann(revoke(2)), denied);
    assert_eq!(store.ann(leased("a", 2)), denied, "it could be let expire");
    assert_eq!(store.ann(leased("a", 1)), Ok(()));
    assert_eq!(store.ann(revoke(1)), Ok(()));
    assert_eq!(store.ann(revoke(3)), Err(Error::LeaseNotFound));
}

#[test]
fn a_request_from_before_a_change_is_refused() {
    let mut store = Store::of_ann(&[(Type::Readwrite, "a", "")]);
    let ann = store.user("ann");
    store.change(Some("root"), add_role("other")).unwrap();
    let refused = store.apply(Some(&ann), Command::Put(put("a")));
    assert_eq!(refused, Err(AuthError::OldRevision.into()));
    assert_eq!(
        store.apply(None, Command::Put(put("a"))),
        Err(AuthError::UserEmpty.into())
    );
}

#[test]
fn users_and_roles_survive_flushes_and_snapshots() {
    let mut store = Store::of_ann(&[(Type::Readwrite, "a", "c"), (Type::Write, "w", "\0")]);
    let no_password = pb::AuthUserAddRequest {
        name: "certificate".to_owned(),
        options: Some(UserAddOptions { no_password: true }),
        ..Default::default()
    };
    store.change(Some("root"), Change::UserAdd(no_password)).unwrap();
    let (root, unmarked) = (store.user("root"), store.kv.auth().clone());
    store
        .apply(Some(&root), Command::encryption_marker(true))
        .unwrap();
    assert_ne!(store.kv.auth(), &unmarked);
    let (before, hash) = (store.kv.auth().clone(), store.kv.hash());

    let bytes = support::snapshot(&store.kv);
    let mut restored = Store::new();
    restored.kv.restore(store.kv.applied(), &mut &bytes[..]).unwrap();
    assert_eq!((restored.kv.auth(), restored.kv.hash()), (&before, hash.clone()));

    support::jobs(&mut store.kv, true);
    drop(store.kv);
    let opened = Kv::open(Arc::new(store.disk), Options::default()).unwrap();
    assert_eq!((opened.auth(), opened.hash()), (&before, hash));
}

#[test]
fn only_a_user_with_a_password_gets_a_new_one_and_logs_in() {
    for no_password in [false, true] {
        let mut store = Store::of_ann(&[]);
        let add = Change::UserAdd(pb::AuthUserAddRequest {
            name: "bob".into(),
            options: Some(UserAddOptions { no_password }),
            ..Default::default()
        });
        let set = Change::UserChangePassword(pb::AuthUserChangePasswordRequest {
            name: "bob".into(),
            hashed_password: "new".into(),
            ..Default::default()
        });
        store.change(Some("root"), add).unwrap();
        store.change(Some("root"), set).unwrap();
        let auth = store.kv.auth().clone();
        assert_eq!(auth.users()["bob"].password, if no_password { "" } else { "new" });
        let refusal = store.change(None, login("bob", auth.revision())).err();
        assert_eq!(refusal, no_password.then_some(AuthError::Failed.into()));
    }
}

#[test]
fn a_role_has_one_permission_per_range_ordered_by_key_and_then_by_age() {
    let mut store = Store::of_ann(&[]);
    for (change, expected) in [
        (grant("r", Type::Read, "b", "y"), "Read b-y"),
        (grant("r", Type::Read, "a", "y"), "Read a-y, Read b-y"),
        (grant("r", Type::Read, "b", "x"), "Read a-y, Read b-y, Read b-x"),
        (grant("r", Type::Write, "b", "y"), "Read a-y, Write b-y, Read b-x"),
        (revoke("r", "b", "y"), "Read a-y, Read b-x"),
    ] {
        store.change(Some("root"), change).unwrap();
        let show = |it: &Permission| {
            format!(
                "{:?} {}-{}",
                it.perm_type(),
                it.key.escape_ascii(),
                it.range_end.escape_ascii()
            )
        };
        let listed = Vec::from_iter(store.kv.auth().role("r").unwrap().iter().map(show));
        assert_eq!(listed.join(", "), expected);
    }
}

#[test]
fn only_the_first_history_marker_counts() {
    let mut store = Store::new();
    for id in [7, 8] {
        store.apply(None, Command::history_marker(id)).unwrap();
        assert_eq!((store.kv.auth().history(), store.kv.auth().revision()), (7, 1));
    }
}

#[test]
fn the_last_encryption_marker_counts_and_starts_no_history() {
    let mut store = Store::new();
    for is_encrypted in [true, true, false, false, true] {
        store
            .apply(None, Command::encryption_marker(is_encrypted))
            .unwrap();
        let auth = store.kv.auth();
        assert_eq!(auth.is_backup_encrypted(), is_encrypted);
        assert_eq!((auth.history(), auth.revision()), (0, 1));
    }
    store.apply(None, Command::history_marker(7)).unwrap();
    assert!(store.kv.auth().is_backup_encrypted() && store.kv.history_id() == 7);
}

#[test]
fn listing_leases_needs_a_user_who_may_read_all_their_keys() {
    assert_eq!(Store::new().kv.read_view().leases_for(None), Ok(Vec::new()));
    // Until the reservation, the ID of a session's lease is like any other.
    for (id, is_reserved) in [(1, false), (1, true), (zookeeper::lease_id(1), false)] {
        let mut store = Store::of_ann(&[(Type::Read, "a", ""), (Type::Write, "w", "")]);
        let (ann, root) = (store.user("ann"), store.user("root"));
        assert_eq!(
            store.kv.read_view().leases_for(None),
            Err(AuthError::UserEmpty.into())
        );
        if is_reserved {
            store.open_session(Some("root")).unwrap();
        }
        store.ann(Command::grant(id, 60)).unwrap();
        for (key, refusal) in [("a", None), ("w", Some(AuthError::PermissionDenied.into()))] {
            store
                .apply(
                    Some(&root),
                    Command::Put(PutRequest {
                        lease: id,
                        ..put(key)
                    }),
                )
                .unwrap();
            assert_eq!(
                store.kv.read_view().leases_for(Some(&ann)).err(),
                refusal,
                "lease {id:x}"
            );
        }
    }
}

#[test]
fn only_reads_skip_the_reserved_keys_and_only_once_they_are_reserved() {
    let mut store = Store::of_ann(&[
        (Type::Readwrite, "A", "__quorate/"),
        (Type::Readwrite, "__quorate0", "x"),
        (Type::Write, "x", "z"),
    ]);
    let ann = store.user("ann");
    let allowed = |store: &mut Store| {
        let may = |access, key, end| {
            store
                .kv
                .auth()
                .check_keys(Some(&ann), access, &text(key), &text(end))
                .is_ok()
        };
        assert!(!may(Access::Write, "A", "x") && !may(Access::Read, "A", "z"));
        assert!(!may(Access::Read, "__quorate/a", "__quorate/b"));
        let success = vec![range("A", "x"), RequestOp::Put(put("a"))];
        let txn = Command::Txn(TxnRequest {
            success,
            ..TxnRequest::default()
        });
        (may(Access::Read, "A", "x"), store.ann(txn).is_ok())
    };
    assert_eq!(allowed(&mut store), (false, false));
    store.open_session(Some("root")).unwrap();
    assert_eq!(
        allowed(&mut store),
        (true, false),
        "version 0.1.2 may apply the command"
    );
    store.separate_keyspaces();
    assert_eq!(allowed(&mut store), (true, true));
}

#[test]
fn root_revokes_a_lease_without_a_check_of_its_keys() {
    let mut store = Store::of_ann(&[(Type::Write, "a", "")]);
    store.ann(Command::grant(1, 60)).unwrap();
    store
        .ann(Command::Put(PutRequest { lease: 1, ..put("a") }))
        .unwrap();
    let (ann, root) = (store.user("ann"), store.user("root"));
    store.change(Some("root"), add_role("other")).unwrap();
    for (who, refusal) in [(ann, Some(AuthError::OldRevision.into())), (root, None)] {
        let revoke = Command::LeaseRevoke { id: 1, expiry: None };
        assert_eq!(store.apply(Some(&who), revoke).err(), refusal);
    }
}

/// Keys of one or two letters, so that ranges often touch.
fn key() -> impl Strategy<Value = String> {
    "[abc][abc]?"
}

fn end() -> impl Strategy<Value = String> {
    prop_oneof![3 => Just(String::new()), 6 => key(), 1 => Just("\0".to_owned())]
}

fn contains((key, end): (&str, &str), other: &str) -> bool {
    match end {
        "" => other == key,
        "\0" => other >= key,
        end => other >= key && other < end,
    }
}

proptest! {
    #[test]
    fn a_range_is_allowed_if_each_of_its_keys_is(
        granted in prop::collection::vec((0..3usize, key(), end()), 0..6),
        asked in (key(), end()),
    ) {
        let kinds = [Type::Read, Type::Write, Type::Readwrite];
        let mut store = Store::of_ann(&[]);
        let mut valid = Vec::new();
        for (kind, key, end) in &granted {
            let kind = kinds[*kind];
            if store.change(Some("root"), grant("r", kind, key, end)).is_ok() {
                valid.retain(|(_, range)| *range != (&key[..], &end[..]));
                valid.push((kind, (&key[..], &end[..])));
            }
        }
        // All keys of up to three letters. No range begins or ends with the first and the last.
        const LETTERS: [&str; 6] = ["", "!", "a", "b", "c", "d"];
        let keys = (0..216).map(|n| [n / 36, n / 6 % 6, n % 6].map(|letter| LETTERS[letter]).concat());
        let keys: Vec<String> = keys.filter(|key| !key.is_empty()).collect();
        let (first, last) = &asked;
        for (access, other) in [(Access::Read, Type::Write), (Access::Write, Type::Read)] {
            let allows = |key: &String| {
                valid.iter().any(|(kind, range)| *kind != other && contains(*range, key))
            };
            let mut wanted = keys.iter().filter(|key| contains((first, last), key));
            let expected = allows(first) && wanted.all(allows);
            let who = store.user("ann");
            let may = store.kv.auth().check_keys(Some(&who), access, &text(first), &text(last));
            prop_assert_eq!(may.is_ok(), expected, "{:?} of {:?} with {:?}", access, asked, valid);
        }
    }
}
