//! A restore rejects a backup that was altered, or whose parts do not belong together.

use std::collections::BTreeMap;
use std::io::{Cursor, Read};
use std::net::TcpListener;

use bytes::Bytes;
use quorate::{
    Builder, Checkpointed, Config, Disk, GroupError, GroupId, Handle, LogId, NodeId, ReplicaSet, StartError,
    State, SubscriptionError, backup, start,
};

use crate::common::{CLUSTER, TempDir, alone, commit, config, stop, until, within};

/// Accepts any bytes as a command or a state, so that only the backup's own checks can reject them.
#[derive(Default)]
struct Text(Vec<u8>);

impl State for Text {
    type Output = ();

    fn apply(&mut self, _: LogId, command: &Bytes) {
        self.0.extend_from_slice(command);
    }

    fn save(&self) -> Vec<u8> {
        self.0.clone()
    }

    fn load(&mut self, saved: &[u8]) -> std::io::Result<()> {
        self.0 = saved.to_vec();
        Ok(())
    }
}

type Node = Handle<Checkpointed<Text>>;

fn open(disk: std::sync::Arc<dyn Disk>) -> std::io::Result<Checkpointed<Text>> {
    Checkpointed::open(disk, Text::default())
}

#[derive(Clone)]
struct Backup {
    at: LogId,
    snapshot: Vec<u8>,
    entries: Vec<(LogId, Bytes)>,
}

impl Backup {
    /// The snapshot contains `first`, and the entries append "b" and "c".
    async fn of(node: &Node, first: &[u8]) -> Backup {
        commit(node, first).await.unwrap();
        let (mut view, mut snapshot) = (within(node.snapshot()).await.unwrap(), Vec::new());
        view.read_to_end(&mut snapshot).unwrap();
        let (at, mut entries) = (view.at(), Vec::new());
        let mut subscription = node.committed_entries(at.index.next());
        for command in [b"b", b"c"] {
            commit(node, command).await.unwrap();
        }
        while subscription.next_index() <= node.status().applied {
            entries.push(within(subscription.recv_sealed()).await.unwrap());
        }
        Backup {
            at,
            snapshot,
            entries,
        }
    }

    /// All these clusters have the same terms and indexes.
    async fn of_cluster(cluster: u64, first: &[u8]) -> Backup {
        let dir = TempDir::new();
        let config = Config {
            cluster,
            ..alone(dir.path())
        };
        let node = start(config, open).await.unwrap();
        until(|| node.0.repair_status().history.id.is_some()).await;
        let backup = Backup::of(&node.0, first).await;
        stop(node).await;
        backup
    }

    fn restore(&self, dir: &TempDir) -> Result<u64, StartError> {
        let entries = self.entries.iter().cloned().map(Ok);
        backup::restore(alone(dir.path()), open, self.at, &self.snapshot[..], entries)
    }

    #[track_caller]
    fn assert_rejected(&self, change: impl FnOnce(&mut Backup), why: &str) {
        let mut backup = self.clone();
        change(&mut backup);
        let error = backup.restore(&TempDir::new()).unwrap_err();
        assert!(error.to_string().contains(why), "{error}");
    }

    async fn restored_text(&self) -> Vec<u8> {
        let dir = TempDir::new();
        self.restore(&dir).unwrap();
        let node = start(alone(dir.path()), open).await.unwrap();
        let text = within(node.0.local(|text| text.0.clone())).await.unwrap();
        stop(node).await;
        text
    }
}

fn flip_last(entry: &mut (LogId, Bytes)) {
    let mut bytes = entry.1.to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    entry.1 = bytes.into();
}

#[tokio::test]
async fn an_altered_backup_is_rejected() {
    // The snapshot has several frames.
    let first = vec![b'a'; 600_000];
    let good = Backup::of_cluster(CLUSTER, &first).await;
    assert!(good.restored_text().await == [&first[..], b"bc"].concat());
    good.assert_rejected(|backup| flip_last(&mut backup.entries[1]), "is corrupt");
    good.assert_rejected(|backup| backup.snapshot[500_000] ^= 1, "is corrupt");
    good.assert_rejected(|backup| backup.snapshot.truncate(500_000), "is truncated");
    good.assert_rejected(|backup| backup.entries[1].0.term.0 += 1, "was stored as");
    good.assert_rejected(|backup| backup.at.index.0 -= 1, "was stored as");
    good.assert_rejected(|backup| backup.entries[1].1 = "c".into(), "has no seal");
    good.assert_rejected(|backup| backup.snapshot.clear(), "has no seal");
}

#[tokio::test]
async fn entries_of_another_cluster_are_rejected_even_if_it_has_the_same_id() {
    let own = Backup::of_cluster(CLUSTER, b"a").await;
    for cluster in [CLUSTER + 1, CLUSTER] {
        let other = Backup::of_cluster(cluster, b"x").await;
        assert_eq!(other.at, own.at);
        own.assert_rejected(|backup| backup.entries = other.entries, "belongs to");
    }
}

#[tokio::test]
async fn the_backups_of_groups_are_checked_too() {
    let (dir, host) = (TempDir::new(), NodeId(1));
    let builder = Builder::new(host, 7, dir.path()).member(host, "127.0.0.1:0");
    let (groups, running) = within(builder.start_groups(|_, disk| open(disk))).await.unwrap();
    let mut backups = Vec::new();
    for group in [GroupId(1), GroupId(2)] {
        within(groups.create(group, [host])).await.unwrap();
        backups.push(Backup::of(&within(groups.wait_for(group)).await.unwrap(), b"a").await);
    }
    let own = &backups[0];
    assert_eq!(own.restored_text().await, b"abc");
    own.assert_rejected(|backup| backup.entries = backups[1].entries.clone(), "belongs to");

    within(groups.finalize_upgrade()).await.unwrap();
    let restore =
        |bytes| within(groups.restore(GroupId(3), ReplicaSet::new([host]), own.at, Cursor::new(bytes)));
    let mut altered = own.snapshot.clone();
    *altered.last_mut().unwrap() ^= 1;
    let result = restore(altered).await;
    assert!(matches!(result, Err(GroupError::Snapshot(..))), "{result:?}");
    restore(own.snapshot.clone()).await.unwrap();
    let restored = within(groups.wait_for(GroupId(3))).await.unwrap();
    assert_eq!(within(restored.local(|text| text.0.clone())).await.unwrap(), b"a");
    within(groups.shutdown()).await;
    within(running).await.unwrap();
}

#[tokio::test]
async fn a_backup_without_seals_is_restored_by_name() {
    let unverified = |at, stored: &[u8]| {
        let (mut reader, mut bytes) = (backup::unverified_snapshot(at, stored).unwrap(), Vec::new());
        reader.read_to_end(&mut bytes).unwrap();
        bytes
    };
    // Version 0.4.0 stored the bytes of the state, and the plain commands.
    let (at, entries) = (
        LogId::new(1, 2),
        [(LogId::new(1, 3), Some("b".into())), (LogId::new(2, 4), None)],
    );
    for state in [Vec::new(), vec![b'a'], vec![b'a'; 600_000]] {
        let backup = Backup {
            at,
            snapshot: unverified(at, &state),
            entries: entries.clone().map(backup::unverified_entry).into(),
        };
        assert!(backup.restored_text().await == [&state[..], b"b"].concat());
    }

    let mut sealed = Backup::of_cluster(CLUSTER, b"a").await;
    assert_eq!(unverified(sealed.at, &sealed.snapshot), sealed.snapshot);
    let (at, bytes) = sealed.entries.pop().unwrap();
    assert_eq!(backup::unverified_entry((at, Some(bytes.clone()))), (at, bytes));
    sealed
        .entries
        .push(backup::unverified_entry((at, Some("z".into()))));
    assert_eq!(sealed.restored_text().await, b"abz");
}

#[tokio::test]
async fn a_backup_without_seals_is_refused_by_default() {
    let good = Backup::of_cluster(CLUSTER, b"a").await;
    for snapshot in [&b""[..], b"a"] {
        let change =
            |backup: &mut Backup| (backup.snapshot, backup.entries) = (snapshot.to_vec(), Vec::new());
        good.assert_rejected(change, "has no seal");
    }
}

#[tokio::test]
async fn members_from_different_backups_reject_each_other_without_a_token() {
    let right = Backup::of_cluster(CLUSTER, b"a").await;
    let wrong = Backup::of_cluster(CLUSTER, b"x").await;
    let listeners = [1, 2, 3].map(|id| (id, TcpListener::bind("127.0.0.1:0").unwrap()));
    let address =
        |(id, listener): &(u64, TcpListener)| (NodeId(*id), listener.local_addr().unwrap().to_string());
    let members: BTreeMap<_, _> = listeners.iter().map(address).collect();
    let (root, mut nodes) = (TempDir::new(), Vec::new());
    for ((id, listener), backup) in listeners.into_iter().zip([&right, &right, &wrong]) {
        let config = config(id, &members, &root.path().join(id.to_string()));
        let entries = backup.entries.iter().cloned().map(Ok);
        backup::restore(config.clone(), open, backup.at, &backup.snapshot[..], entries).unwrap();
        // The configured cluster ID still opens the directory.
        nodes.push(
            Builder::from(config)
                .listener(listener)
                .start(open)
                .await
                .unwrap(),
        );
    }
    let odd = &nodes[2].0;
    let is_refused = || odd.repair_status().history.conflicts.len() == 2;
    until(|| is_refused() || odd.status().leader.is_some()).await;
    commit(&nodes[0].0, b"d").await.unwrap();
    assert_eq!(
        odd.status().leader,
        None,
        "the member with another state is in the cluster"
    );
    for node in nodes {
        stop(node).await;
    }
}

/// The original had the entry `lost`, which the backup lacks.
async fn assert_index_is_not_reused(restored: &Node, lost: quorate::Index) {
    commit(restored, b"new").await.unwrap();
    let resumed = within(restored.committed_entries(lost).recv()).await;
    assert!(
        matches!(resumed, Err(SubscriptionError::Compacted { .. })),
        "{resumed:?}"
    );
}

#[tokio::test]
async fn a_restore_reuses_no_index() {
    let (mut backup, dir) = (Backup::of_cluster(CLUSTER, b"a").await, TempDir::new());
    let (lost, _) = backup.entries.pop().unwrap();
    backup.restore(&dir).unwrap();
    let node = start(alone(dir.path()), open).await.unwrap();
    assert_index_is_not_reused(&node.0, lost.index).await;
    stop(node).await;
}

/// The only host of cluster 7, with the group 1.
async fn host(dir: &TempDir) -> (quorate::Groups<Checkpointed<Text>>, quorate::Running) {
    let builder = Builder::new(NodeId(1), 7, dir.path()).member(NodeId(1), "127.0.0.1:0");
    let (groups, running) = within(builder.start_groups(|_, disk| open(disk))).await.unwrap();
    within(groups.create(GroupId(1), [NodeId(1)])).await.unwrap();
    within(groups.finalize_upgrade()).await.unwrap();
    (groups, running)
}

#[tokio::test]
async fn the_restore_of_a_group_reuses_no_index() {
    let dir = TempDir::new();
    let ((groups, running), group) = (host(&dir).await, GroupId(1));
    let backup = Backup::of(&within(groups.wait_for(group)).await.unwrap(), b"a").await;
    within(groups.remove(group)).await.unwrap();
    let (hosts, snapshot) = (ReplicaSet::new([NodeId(1)]), Cursor::new(backup.snapshot));
    let report = within(groups.restore(group, hosts, backup.at, snapshot))
        .await
        .unwrap();
    assert_eq!(report.last_log, backup.at);
    let restored = within(groups.wait_for(group)).await.unwrap();
    assert_index_is_not_reused(&restored, backup.entries[0].0.index).await;
    within(groups.shutdown()).await;
    within(running).await.unwrap();
}

#[tokio::test]
async fn entries_of_another_clusters_group_are_rejected_even_if_all_ids_are_the_same() {
    let mut backups = Vec::new();
    for first in [b"a", b"x"] {
        let dir = TempDir::new();
        let (groups, running) = host(&dir).await;
        backups.push(Backup::of(&within(groups.wait_for(GroupId(1))).await.unwrap(), first).await);
        within(groups.shutdown()).await;
        within(running).await.unwrap();
    }
    backups[0].assert_rejected(
        |backup| backup.entries.clone_from(&backups[1].entries),
        "belongs to",
    );
}
