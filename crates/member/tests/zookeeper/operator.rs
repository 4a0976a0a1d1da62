//! The key browser, `du`, `history`, `revert`, the lease list, the events and the activity of a store with a tree.

use quorate_admin::activity::LeasesRequest;
use quorate_admin::history::{HistoryRequest, PreviewRequest, RevertRequest};
use quorate_admin::keys::{self, DeleteRequest, GetRequest, ListRequest, UsageRequest};
use quorate_member::Reporter;
use quorate_member::activity::TreeClient;

use super::*;
use crate::{get, put};

#[tokio::test]
async fn the_children_of_a_node_are_a_read_only_folder() {
    let (one, anyone) = (One::start("browse").await, &Caller::default());
    let (replica, progress) = (&one.replica, &Reporter::default());
    one.plant_tree().await;
    let listing = async |prefix: &'static str| {
        let request = ListRequest {
            prefix: prefix.into(),
            ..ListRequest::default()
        };
        let entries = replica
            .diagnostics()
            .list_keys(anyone, request)
            .await
            .unwrap()
            .entries;
        let name = |entry: &keys::Entry| (entry.key[prefix.len()..].escape_ascii().to_string(), entry.folder);
        entries.iter().map(name).collect::<Vec<_>>()
    };
    let folders = [(r"app\x00".to_owned(), true), (r"zookeeper\x00".to_owned(), true)];
    assert_eq!(listing("__quorate/zk/stat/").await, folders);
    assert_eq!(
        listing("__quorate/zk/stat/app\0").await,
        [("lock".to_owned(), false)]
    );
    let usage = UsageRequest {
        prefix: "__quorate/zk/stat/".into(),
        ..UsageRequest::default()
    };
    let usage = replica
        .diagnostics()
        .usage(anyone, usage, progress)
        .await
        .unwrap();
    assert_eq!(
        usage.rows.iter().map(|row| row.is_key).collect::<Vec<_>>(),
        [false; 2]
    );

    let request = GetRequest {
        key: APP.into(),
        revision: None,
    };
    let got = replica.diagnostics().get_key(anyone, request).await.unwrap();
    assert_eq!((got.found.unwrap().value, got.writable), ("secret".into(), false));

    replica.etcd().grant_lease(anyone, 7, 600).await.unwrap();
    let leases = replica
        .diagnostics()
        .describe_leases(anyone, LeasesRequest::default())
        .await
        .unwrap()
        .leases;
    let leases: Vec<_> = leases
        .iter()
        .map(|lease| (lease.is_session, lease.key_count))
        .collect();
    assert_eq!(leases, [(true, 2), (false, 0)]);
    one.stop().await;
}

#[tokio::test]
async fn each_revision_of_a_batch_is_in_the_history() {
    let one = One::start("history").await;
    one.plant_tree().await;
    let last = one.write(vec![vec![set_data("/app")]; 3]).await;
    let request = HistoryRequest {
        key: APP.into(),
        limit: Some(3),
        ..HistoryRequest::default()
    };
    let (anyone, progress) = (&Caller::default(), &Reporter::default());
    let changes = one
        .replica
        .diagnostics()
        .history(anyone, &request, progress)
        .await
        .unwrap()
        .changes;
    let revisions: Vec<_> = changes.iter().map(|change| change.revision).collect();
    assert_eq!(revisions, [last, last - 1, last - 2]);
    assert!(
        changes
            .iter()
            .all(|change| change.time == changes[0].time && change.user.is_none())
    );
    one.stop().await;
}

#[tokio::test]
async fn deleting_a_wider_prefix_ignores_the_tree() {
    let (one, anyone) = (One::start("delete").await, &Caller::default());
    one.plant_tree().await;
    for key in ["__a", "__z"] {
        one.replica.etcd().put(anyone, put(key)).await.unwrap();
    }
    let request = |unchanged_since: Option<i64>| DeleteRequest {
        key: "__".into(),
        prefix: true,
        dry_run: unchanged_since.is_none(),
        unchanged_since,
    };
    let delete = async |since| {
        one.replica
            .diagnostics()
            .delete_keys(anyone, request(since))
            .await
            .unwrap()
    };
    let preview = delete(None).await;
    assert_eq!(
        (preview.count, preview.sample),
        (2, vec!["__a".into(), "__z".into()])
    );
    let rewritten = one.replica.etcd().put(anyone, put("__z")).await.unwrap().revision;
    assert!(!delete(Some(preview.revision)).await.succeeded);
    one.write(vec![vec![set_data("/app")]]).await;
    let deleted = delete(Some(rewritten)).await;
    assert_eq!((deleted.succeeded, deleted.count), (true, 2));
    one.stop().await;
}

#[tokio::test]
async fn a_revert_of_all_keys_skips_the_tree_and_says_so() {
    let (one, anyone) = (One::start("revert").await, &Caller::default());
    let (replica, progress) = (&one.replica, &Reporter::default());
    let before_tree = replica.etcd().put(anyone, put("kept")).await.unwrap().revision;
    one.plant_tree().await;
    let with_tree = one.write(vec![vec![set_data("/app")]]).await;
    for to_revision in [with_tree, before_tree] {
        for key in ["A", "z"] {
            replica.etcd().put(anyone, put(key)).await.unwrap();
        }
        one.write(vec![vec![create(&format!("/n{to_revision}"), Mode::Persistent)]])
            .await;
        let request = PreviewRequest {
            to_revision: Some(to_revision),
            ..PreviewRequest::default()
        };
        let preview = replica
            .diagnostics()
            .preview(anyone, request, progress)
            .await
            .unwrap();
        assert_eq!((preview.creates, preview.updates, preview.deletes), (0, 0, 2));
        assert_eq!(
            (preview.sample.len(), preview.leased.count, preview.atomic),
            (2, 0, true)
        );
        assert_eq!(preview.reserved.count, 0);

        one.write(vec![vec![set_data("/")]]).await;
        let rows = one.reserved_rows(anyone).await;
        let revert = RevertRequest {
            to_revision,
            preview_revision: preview.preview_revision,
            atomic: true,
            ..RevertRequest::default()
        };
        let result = replica
            .diagnostics()
            .revert(anyone, &revert, progress)
            .await
            .unwrap();
        assert_eq!(
            (result.deleted, result.conflicts.count, result.reserved),
            (2, 0, preview.reserved)
        );
        assert_eq!(one.reserved_rows(anyone).await, rows);
    }
    assert_eq!(
        replica
            .etcd()
            .range(anyone, get("kept"), false)
            .await
            .unwrap()
            .count,
        1
    );
    one.stop().await;
}

#[tokio::test]
async fn without_a_tree_the_prefix_is_reverted_like_any_other() {
    let (one, anyone) = (One::start("unreserved").await, &Caller::default());
    let preview_revision = one.replica.etcd().put(anyone, put(APP)).await.unwrap().revision;
    let revert = RevertRequest {
        to_revision: 1,
        preview_revision,
        ..RevertRequest::default()
    };
    let result = one
        .replica
        .diagnostics()
        .revert(anyone, &revert, &Reporter::default())
        .await
        .unwrap();
    assert_eq!((result.deleted, result.reserved.count), (1, 0));
    one.stop().await;
}

#[tokio::test]
async fn mass_deletes_of_nodes_are_reported_for_each_revision() {
    let one = One::start("mass-delete").await;
    one.plant_tree().await;
    let paths = |name: &'static str, count| (0..count).map(move |n| format!("/app/{name}{n}"));
    let delete = |path: String| Op::Delete {
        path: path.into(),
        version: -1,
    };
    let persistent = paths("a", 100)
        .chain(paths("b", 99))
        .map(|path| create(&path, Mode::Persistent));
    let ephemeral = paths("e", 120).map(|path| create(&path, Mode::Ephemeral(0)));
    one.write(vec![persistent.chain(ephemeral).collect()]).await;
    let root = one
        .replica
        .cluster()
        .authorize_root(&Caller::default())
        .await
        .unwrap();
    // Nothing is reported until the member knows that it is not replaying its log, which gives changes a time.
    let request = HistoryRequest {
        key: APP.into(),
        ..HistoryRequest::default()
    };
    let (anyone, progress) = (&Caller::default(), &Reporter::default());
    while one
        .replica
        .diagnostics()
        .history(anyone, &request, progress)
        .await
        .unwrap()
        .changes[0]
        .time
        .is_none()
    {
        one.write(vec![vec![set_data("/app")]]).await;
    }

    let last = one
        .write(vec![
            paths("a", 100).map(delete).collect(),
            paths("b", 99).map(delete).collect(),
        ])
        .await;
    one.propose(Command::Close(WRITER)).await;
    let events = quorate_member::events::merge([one.replica.common().recent_events(&root, 0, 100)], 100);
    let mut messages: Vec<_> = events.into_iter().map(|it| it.event.message).collect();
    messages.retain(|message| message.contains("deleted"));
    messages.sort();
    let expected = [
        format!(
            "100 ZooKeeper nodes with prefix \"/app/a\" were deleted at revision {}",
            last - 1
        ),
        format!(
            "121 ZooKeeper nodes with prefix \"/app/\" were deleted with their session at revision {}",
            last + 1
        ),
    ];
    assert_eq!(messages, expected);
    one.stop().await;
}

#[tokio::test]
async fn requests_count_under_the_prefix_of_their_data() {
    let one = One::start("activity").await;
    let client = TreeClient {
        address: Some([127, 0, 0, 1].into()),
        begun: std::time::Instant::now(),
    };
    let batch = Command::Write(Batch {
        writer: WRITER,
        time: 1,
        identities: Vec::new(),
        requests: vec![
            vec![set_data("/app/a"), set_data("/app/b")],
            vec![set_data("/app/c")],
        ],
    });
    for command in [batch, Command::Close(WRITER)] {
        one.replica
            .zookeeper()
            .record_tree_results(client, &command.encode(), &[]);
    }
    one.replica.zookeeper().record_tree_read(client, b"/app/a", 100);
    let root = one
        .replica
        .cluster()
        .authorize_root(&Caller::default())
        .await
        .unwrap();
    let counters = one.replica.diagnostics().counters(&root);
    assert_eq!((counters.reads, counters.writes), (1, 2));
    let top = one
        .replica
        .diagnostics()
        .activity_report(&root, 10)
        .await
        .unwrap();
    for (rows, name) in [
        (top.prefixes, "__quorate/zk/data/app/"),
        (top.clients, "127.0.0.1"),
    ] {
        assert_eq!((rows.len(), &rows[0].load.name), (1, &name.into()));
        assert!(
            rows[0].load.writes > rows[0].load.reads && rows[0].load.reads > 0.0,
            "{rows:?}"
        );
    }
    one.stop().await;
}

#[tokio::test]
async fn a_tree_leaves_automatic_compaction_off() {
    let one = One::start("compaction").await;
    let root = one
        .replica
        .cluster()
        .authorize_root(&Caller::default())
        .await
        .unwrap();
    assert!(!one.replica.diagnostics().store_state(&root).await.auto_compaction);
    one.plant_tree().await;
    assert!(!one.replica.diagnostics().store_state(&root).await.auto_compaction);
    one.stop().await;
}
