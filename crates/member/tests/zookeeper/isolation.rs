//! Only `root` reads the reserved keys, and nobody changes them or the leases of sessions.

use std::fmt::Debug;

use futures_util::StreamExt;
use quorate_admin::activity::{LeasesRequest, LocksRequest};
use quorate_admin::history::{CheckRequest, HistoryRequest, KeysRequest, PreviewRequest};
use quorate_admin::keys::{self, GetRequest, ListRequest, SearchRequest, UsageRequest, WaitRequest};
use quorate_kv::watch::WatchRequest;
use quorate_kv::{
    AuthChange, AuthError, Compare, CompareOp, CompareTarget, DeleteRangeRequest, PutRequest, RequestOp,
    TxnRequest,
};
use quorate_member::{Error, Reporter, Unencoded};
use quorate_proto::authpb::{Permission, permission::Type};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::auth_command::Change;

use super::*;
use crate::{get, put, watch};

#[track_caller]
fn assert_denied<T: Debug>(result: Result<T, Error>) {
    assert_eq!(result.err(), Some(AuthError::PermissionDenied.into()));
}

/// Enables authentication. Returns `root`, and a user who may read and write all keys.
async fn users(one: &One) -> (Caller, Caller) {
    one.enable_auth().await;
    let root = one.login("root").await;
    let changes = [
        Change::RoleAdd(pb::AuthRoleAddRequest { name: "all".into() }),
        Change::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
            name: "all".into(),
            perm: Some(Permission {
                perm_type: Type::Readwrite.into(),
                key: "\0".into(),
                range_end: "\0".into(),
            }),
        }),
        Change::UserGrantRole(pb::AuthUserGrantRoleRequest {
            user: "guest".into(),
            role: "all".into(),
        }),
    ];
    for change in changes {
        one.replica
            .cluster()
            .change_auth(&root, AuthChange(change))
            .await
            .unwrap();
    }
    (root, one.login("guest").await)
}

fn deletion(key: &'static [u8], range_end: &'static [u8], prev_kv: bool) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: Bytes::from_static(key),
        range_end: Bytes::from_static(range_end),
        prev_kv,
    }
}

/// A transaction with this operation in a nested branch that does not run.
fn nested(op: RequestOp) -> TxnRequest {
    let inner = TxnRequest {
        failure: vec![op],
        ..TxnRequest::default()
    };
    TxnRequest {
        success: vec![RequestOp::Txn(inner.into())],
        ..TxnRequest::default()
    }
}

#[tokio::test]
async fn a_role_for_all_keys_does_not_read_the_tree_through_etcd_requests() {
    let one = One::start("etcd-reads").await;
    let (replica, (root, guest)) = (&one.replica, users(&one).await);
    let everything = || WatchRequest {
        range_end: "\0".into(),
        ..watch("\0")
    };
    let (control, mut stream) = replica.etcd().watch(guest.clone(), Unencoded).await.unwrap();
    control.create(everything()).await;
    let created = stream.next().await.unwrap().unwrap();
    assert!(created.created && !created.canceled);
    replica
        .etcd()
        .range(&guest, range(b"\0", b"\0"), false)
        .await
        .unwrap();

    one.plant_tree().await;
    let from_start = WatchRequest {
        start_revision: 1,
        ..watch(APP)
    };
    control.create(from_start).await;
    assert_eq!(
        stream.next().await.unwrap().unwrap().cancel_reason,
        "permission denied"
    );
    // Wide watchers get only etcd's keys, live and from the history.
    control
        .create(WatchRequest {
            start_revision: 1,
            ..everything()
        })
        .await;
    assert!(!stream.next().await.unwrap().unwrap().canceled);
    replica.etcd().put(&guest, put("key")).await.unwrap();
    for _ in 0..2 {
        let response = stream.next().await.unwrap().unwrap();
        assert_eq!(
            Vec::from_iter(response.events.iter().map(|event| event.kv.key.clone())),
            ["key"]
        );
    }

    assert_eq!(
        replica.etcd().range(&root, get(APP), false).await.unwrap().kvs[0].value,
        "secret"
    );
    let count = RangeRequest {
        count_only: true,
        ..range(b"_", b"a")
    };
    for caller in [&guest, &root] {
        for (read, keys) in [
            (count.clone(), 0),
            (range(b"\0", b"\0"), 1),
            (range(reserved::PREFIX, b"\0"), 1),
        ] {
            assert_eq!(
                replica.etcd().range(caller, read, false).await.unwrap().count,
                keys
            );
        }
        let is_empty = Compare {
            key: "_".into(),
            range_end: "a".into(),
            op: CompareOp::Equal,
            target: CompareTarget::Version(0),
        };
        let txn = TxnRequest {
            compare: vec![is_empty],
            success: vec![RequestOp::Put(put("key"))],
            failure: Vec::new(),
        };
        assert!(replica.etcd().txn(caller, txn, false).await.unwrap().succeeded);
    }
    for read in [
        get(APP),
        get("__quorate/"),
        range(reserved::PREFIX, reserved::END),
    ] {
        for serializable in [false, true] {
            assert_denied(replica.etcd().range(&guest, read.clone(), serializable).await);
        }
        let compare = Compare {
            key: read.key.clone(),
            range_end: read.range_end.clone(),
            op: CompareOp::Equal,
            target: CompareTarget::Value("secret".into()),
        };
        for success in [Vec::new(), vec![RequestOp::Put(put("key"))]] {
            let txn = TxnRequest {
                compare: vec![compare.clone()],
                success,
                ..TxnRequest::default()
            };
            assert_denied(replica.etcd().txn(&guest, txn, false).await);
        }
        assert_denied(
            replica
                .etcd()
                .txn(&guest, nested(RequestOp::Range(read)), false)
                .await,
        );
    }
    assert_eq!(
        replica
            .etcd()
            .delete_range(&guest, deletion(b"\0", b"\0", true))
            .await
            .unwrap()
            .prev_kvs
            .len(),
        1
    );
    assert_denied(replica.cluster().snapshot(&guest).await.map(drop));
    for caller in [&guest, &root] {
        let lease = replica
            .etcd()
            .lease_time_to_live(caller, session_lease(), true)
            .await;
        assert!(lease.unwrap().is_none());
        assert!(replica.etcd().list_leases(caller).await.unwrap().is_empty());
    }
    for beside in [range(b"\0", reserved::PREFIX), range(reserved::END, b"\0")] {
        replica.etcd().range(&guest, beside, false).await.unwrap();
    }
    one.stop().await;
}

#[tokio::test]
async fn a_role_for_all_keys_does_not_read_the_tree_through_the_admin_api() {
    let one = One::start("admin-reads").await;
    let (replica, (root, guest)) = (&one.replica, users(&one).await);
    let progress = &Reporter::default();
    let before = replica.etcd().put(&guest, put("key")).await.unwrap().revision;
    one.plant_tree().await;

    for (caller, sees_tree) in [(&guest, false), (&root, true)] {
        let history = HistoryRequest {
            prefix: true,
            ..HistoryRequest::default()
        };
        let history = replica
            .diagnostics()
            .history(caller, &history, progress)
            .await
            .unwrap();
        let listed = replica
            .diagnostics()
            .list_keys(caller, ListRequest::default())
            .await
            .unwrap();
        let found = replica
            .diagnostics()
            .search_keys(caller, SearchRequest::default(), progress)
            .await
            .unwrap();
        let usage = replica
            .diagnostics()
            .usage(caller, UsageRequest::default(), progress)
            .await
            .unwrap();
        // Only the sizes include the other keyspaces.
        assert_eq!(
            [history.changes.len(), listed.entries.len(), found.entries.len()],
            [1; 3]
        );
        assert_eq!(usage.total.keys > 1, sees_tree);
        let wait = WaitRequest {
            after_revision: before,
            timeout_ms: Some(0),
            ..WaitRequest::default()
        };
        assert_eq!(
            replica
                .diagnostics()
                .wait_for_keys(caller, wait)
                .await
                .unwrap()
                .changed,
            sees_tree
        );
        let locks = replica
            .diagnostics()
            .list_locks(caller, LocksRequest::default(), progress)
            .await;
        assert_eq!(locks.unwrap().locks.is_empty(), !sees_tree);
    }

    let get = GetRequest {
        key: APP.into(),
        revision: None,
    };
    assert_denied(replica.diagnostics().get_key(&guest, get).await);
    let history = HistoryRequest {
        key: APP.into(),
        ..HistoryRequest::default()
    };
    assert_denied(replica.diagnostics().history(&guest, &history, progress).await);
    let preview = PreviewRequest {
        to_revision: Some(before),
        ..PreviewRequest::default()
    };
    assert_eq!(
        replica
            .diagnostics()
            .preview(&guest, preview, progress)
            .await
            .unwrap()
            .reserved
            .count,
        0
    );
    assert_eq!(
        replica
            .diagnostics()
            .revert_keys(&guest, KeysRequest::default())
            .await
            .unwrap()
            .keys
            .len(),
        1
    );
    for keys in [vec![APP.into()], vec!["key".into(), APP.into()]] {
        let check = CheckRequest {
            preview_revision: before,
            keys,
            ..CheckRequest::default()
        };
        assert_denied(replica.diagnostics().revert_check(&guest, check).await);
    }
    let session = quorate_admin::Id(session_lease().cast_unsigned());
    let check = CheckRequest {
        prefix: "key".into(),
        preview_revision: before,
        leases: vec![session],
        ..CheckRequest::default()
    };
    assert_eq!(
        replica
            .diagnostics()
            .revert_check(&guest, check)
            .await
            .unwrap()
            .missing_leases,
        [session]
    );
    let dry_run = keys::DeleteRequest {
        key: "_".into(),
        prefix: true,
        dry_run: true,
        unchanged_since: None,
    };
    assert_eq!(
        replica
            .diagnostics()
            .delete_keys(&guest, dry_run)
            .await
            .unwrap()
            .count,
        0
    );
    assert_denied(
        replica
            .diagnostics()
            .describe_leases(&guest, LeasesRequest::default())
            .await,
    );
    // The events and the activity need this proof.
    assert_denied(replica.cluster().authorize_root(&guest).await.map(drop));
    one.stop().await;
}

async fn try_to_change_the_tree(one: &One, caller: &Caller) {
    let (replica, lease) = (&one.replica, session_lease());
    let attached = PutRequest { lease, ..put("key") };
    for put in [put(APP), put("__quorate/"), put("__quorate/new"), attached] {
        assert_denied(replica.etcd().put(caller, put.clone()).await);
        assert_denied(
            replica
                .etcd()
                .txn(caller, nested(RequestOp::Put(put)), false)
                .await,
        );
    }
    for delete in [
        deletion(APP.as_bytes(), b"", false),
        deletion(reserved::PREFIX, reserved::END, false),
    ] {
        assert_denied(replica.etcd().delete_range(caller, delete.clone()).await);
        assert_denied(
            replica
                .etcd()
                .txn(caller, nested(RequestOp::DeleteRange(delete)), false)
                .await,
        );
    }
    for key in ["A", "z"] {
        replica.etcd().put(caller, put(key)).await.unwrap();
    }
    let deleted = replica
        .etcd()
        .delete_range(caller, deletion(b"\0", b"\0", false))
        .await;
    assert_eq!(deleted.unwrap().deleted, 2);

    assert_denied(replica.etcd().revoke_lease(caller, lease).await);
    assert_denied(replica.etcd().grant_lease(caller, lease + 1, 60).await.map(drop));
    let renewer = replica.etcd().lease_renewer(caller.clone()).await.unwrap();
    let renewed = renewer.renew(&[lease]).await.unwrap();
    assert_eq!(
        (renewed.ttls.len(), renewed.refusal),
        (0, Some(AuthError::PermissionDenied.into()))
    );

    let swap = keys::PutRequest {
        key: APP.into(),
        ..keys::PutRequest::default()
    };
    let mut refusals = vec![replica.diagnostics().swap_key(caller, swap).await.unwrap_err()];
    for (key, prefix, dry_run) in [
        (APP, false, true),
        (APP, false, false),
        ("__quorate/", true, false),
    ] {
        let delete = keys::DeleteRequest {
            key: key.into(),
            prefix,
            dry_run,
            unchanged_since: Some(1),
        };
        refusals.push(
            replica
                .diagnostics()
                .delete_keys(caller, delete)
                .await
                .unwrap_err(),
        );
    }
    for refusal in refusals {
        assert!(refusal.to_string().contains("are read-only"), "{refusal}");
    }
}

#[tokio::test]
async fn nobody_changes_the_tree_or_its_leases() {
    let (one, anyone) = (One::start("writes").await, Caller::default());
    one.plant_tree().await;
    let rows = one.reserved_rows(&anyone).await;
    try_to_change_the_tree(&one, &anyone).await;
    let (root, guest) = users(&one).await;
    try_to_change_the_tree(&one, &root).await;
    try_to_change_the_tree(&one, &guest).await;
    assert_eq!(one.reserved_rows(&root).await, rows);
    one.stop().await;
}
