//! The guide's backup procedure: a snapshot, the entries after it, and a new cluster restored from both.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::net::TcpListener;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate::typed::{self, TypedSession, TypedState};
use quorate::{
    Builder, Config, GroupId, Index, LogId, NodeId, ReplicaSet, Session, SessionCommand, SessionError,
    SessionId, SnapshotReader, StartError, StateMachine, backup, start,
};
use serde::{Deserialize, Serialize};

use crate::common::{CLUSTER, Sum, TempDir, add, alone, config, stop, sum, within};

#[derive(Default, Serialize, Deserialize)]
struct Total(u64);

impl TypedState for Total {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, _: LogId, n: u64) -> u64 {
        self.0 += n;
        self.0
    }
}

#[derive(Clone)]
struct Backup {
    at: LogId,
    snapshot: Vec<u8>,
    entries: Vec<(LogId, Option<Bytes>)>,
    session: SessionId,
}

impl Backup {
    /// One session adds 1 before the snapshot, and 10 and 100 after it. The cluster is then lost.
    /// The backup has no seals, so that faults reach the checks that these tests cover.
    async fn take() -> Backup {
        let dir = TempDir::new();
        let node = start(alone(dir.path()), typed::open::<Total>).await.unwrap();
        let mut session = within(node.0.session()).await.unwrap();
        within(session.execute(1)).await.unwrap();
        let view = node.0.read(|machine| (machine.applied(), machine.snapshot()));
        let (at, view) = within(view).await.unwrap();
        let mut subscription = node.0.committed_entries(at.index.next());
        let follower = tokio::spawn(async move {
            let mut entries = Vec::new();
            while let Ok(entry) = subscription.recv().await {
                entries.push((entry.at, entry.command));
            }
            entries
        });
        for n in [10, 100] {
            within(session.execute(n)).await.unwrap();
        }
        // The later commands must not show in the snapshot.
        let snapshot = view.unwrap().read_chunk(1 << 20).unwrap().to_vec();
        stop(node).await;
        Backup {
            at,
            snapshot,
            entries: within(follower).await.unwrap(),
            session: session.id(),
        }
    }

    fn restore(&self, config: Config) -> Result<u64, StartError> {
        let entries = self.entries.iter().cloned().map(backup::unverified_entry).map(Ok);
        backup::restore(config, typed::open::<Total>, self.at, self.snapshot(), entries)
    }

    fn snapshot(&self) -> impl Read {
        backup::unverified_snapshot(self.at, &self.snapshot[..]).unwrap()
    }
}

fn with_token(mut config: Config) -> Config {
    config.token = Some("restored".into());
    config
}

/// A restore gives up after a second without progress.
fn impatient(dir: &Path) -> Config {
    let mut config = alone(dir);
    config.heartbeat = Duration::from_millis(10);
    config.election = Duration::from_millis(100);
    config.timeout = Duration::from_millis(250);
    config
}

fn resume(dir: &Path) -> Builder {
    Builder::resume(dir).unwrap().expect("a restored directory")
}

#[tokio::test]
async fn a_restored_cluster_has_the_state_and_the_sessions() {
    let backup = Backup::take().await;
    let listeners = [1, 2, 3].map(|id| (id, TcpListener::bind("127.0.0.1:0").unwrap()));
    let address =
        |(id, listener): &(u64, TcpListener)| (NodeId(*id), listener.local_addr().unwrap().to_string());
    let members: BTreeMap<_, _> = listeners.iter().map(address).collect();
    let root = TempDir::new();
    let dir = |id: u64| root.path().join(id.to_string());
    let ids = [1, 2, 3].map(|id| {
        backup
            .restore(with_token(config(id, &members, &dir(id))))
            .unwrap()
    });
    assert!(ids[0] != CLUSTER && ids == [ids[0]; 3], "{ids:?}");

    let mut nodes = Vec::new();
    for (id, listener) in listeners {
        let builder = resume(&dir(id)).listener(listener);
        nodes.push(builder.start(typed::open::<Total>).await.unwrap());
    }
    for (node, _) in &nodes {
        // The client repeats its last command, which is not executed again.
        let mut session = TypedSession::from(Session::resume(node.clone(), backup.session, 2));
        assert_eq!(within(session.execute(100)).await, Ok(111));
        assert_eq!(within(node.local(|total| total.0)).await, Ok(111));
    }
    for node in nodes {
        stop(node).await;
    }
}

#[tokio::test]
async fn a_prefix_of_the_entries_restores_an_earlier_state() {
    let mut backup = Backup::take().await;
    let mut ids = Vec::new();
    for (entries, total) in [(1, 11), (0, 1)] {
        backup.entries.truncate(entries);
        let dir = TempDir::new();
        ids.push(backup.restore(with_token(alone(dir.path()))).unwrap());
        let node = resume(dir.path()).start(typed::open::<Total>).await.unwrap();
        let mut session = within(node.0.session()).await.unwrap();
        assert_eq!(within(session.execute(0)).await, Ok(total));
        stop(node).await;
    }
    assert_ne!(ids[0], ids[1], "members with different states reject each other");
}

#[tokio::test]
async fn a_session_that_the_backup_lacks_is_not_mistaken_for_a_new_one() {
    let backup = Backup::take().await;
    let mut lost = None;
    // Both clusters open a session at the same index. The second one is a restore of the first.
    for n in [1, 2] {
        let dir = TempDir::new();
        backup.restore(alone(dir.path())).unwrap();
        let node = resume(dir.path()).start(typed::open::<Total>).await.unwrap();
        let mut session = within(node.0.session()).await.unwrap();
        assert_eq!(within(session.execute(n)).await, Ok(111 + n));
        if let Some(id) = lost.replace(session.id()) {
            let mut session = TypedSession::from(Session::resume(node.0.clone(), id, 0));
            let expired = typed::Error::Propose(SessionError::Expired { maybe_done: false });
            assert_eq!(within(session.execute(1)).await, Err(expired));
        }
        stop(node).await;
    }
}

#[tokio::test]
async fn a_faulty_backup_is_rejected_and_the_restore_can_be_repeated() {
    let good = Backup::take().await;
    type Fault = fn(&mut Backup);
    let faults: [(Fault, &str); 5] = [
        (|backup| _ = backup.entries.remove(0), "not consecutive"),
        (
            |backup| backup.entries.push(backup.entries[1].clone()),
            "not consecutive",
        ),
        (|backup| backup.at = LogId::ZERO, "not the position of a snapshot"),
        (
            |backup| backup.snapshot.truncate(backup.snapshot.len() - 1),
            "deserialization failed",
        ),
        (
            |backup| backup.entries[1].1 = Some(SessionCommand::Plain { command: "?".into() }.encode()),
            "cannot decode the command",
        ),
    ];
    let dir = TempDir::new();
    for (fault, expected) in faults {
        let mut backup = good.clone();
        fault(&mut backup);
        let error = backup.restore(alone(dir.path())).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
    let unreadable = [Err(io::Error::other("the archive is offline"))];
    let (config, open) = (alone(dir.path()), typed::open::<Total>);
    let error = backup::restore(config, open, good.at, good.snapshot(), unreadable).unwrap_err();
    assert!(error.to_string().contains("offline"), "{error}");
    let error = start(alone(dir.path()), open).await.unwrap_err();
    assert!(error.to_string().contains("did not finish"), "{error}");

    good.restore(alone(dir.path())).unwrap();
    let node = start(alone(dir.path()), open).await.unwrap();
    assert_eq!(within(node.0.local(|total| total.0)).await, Ok(111));
    stop(node).await;
}

#[tokio::test]
async fn a_machine_with_its_own_storage_is_restored_durably_or_not_at_all() {
    let dir = TempDir::new();
    let node = start(alone(dir.path()), Sum::open).await.unwrap();
    within(node.0.propose(add(5))).await.unwrap();
    let restore = async |dir: &Path, reluctance| {
        let snapshot = within(node.0.snapshot()).await.unwrap();
        let at = snapshot.at();
        // Every second entry has no command.
        let entry = |n| {
            let at = LogId::new(at.term.0, at.index.0 + n);
            Ok(backup::unverified_entry((at, (n % 2 == 0).then(|| add(1)))))
        };
        let open = |disk| {
            let mut machine = Sum::open_eager(disk)?;
            machine.reluctance = reluctance;
            Ok(machine)
        };
        backup::restore(impatient(dir), open, at, snapshot, (1..=3000).map(entry))
    };
    let target = TempDir::new();
    let error = restore(target.path(), u32::MAX).await.unwrap_err();
    assert!(error.to_string().contains("did not become durable"), "{error}");
    // The next attempt deletes the machine's own file, unless an earlier release has left no record of it.
    let error = restore(target.path(), u32::MAX).await.unwrap_err();
    assert!(error.to_string().contains("did not become durable"), "{error}");
    std::fs::write(target.path().join("quorate-unfinished"), "").unwrap();
    let error = restore(target.path(), 4).await.unwrap_err();
    assert!(error.to_string().contains("empty the directory"), "{error}");
    for file in std::fs::read_dir(target.path()).unwrap() {
        std::fs::remove_file(file.unwrap().path()).unwrap();
    }
    restore(target.path(), 4).await.unwrap();
    stop(node).await;

    let node = start(alone(target.path()), Sum::open).await.unwrap();
    assert_eq!(sum(&node.0).await, Ok(1505));
    stop(node).await;
}

/// A machine without jobs, whose storage makes one more entry durable every 100 ms.
#[derive(Default)]
struct Background {
    applied: LogId,
    restored: Option<Instant>,
}

impl StateMachine for Background {
    type Output = ();

    fn apply(&mut self, at: LogId, _: &Bytes) {
        self.applied = at;
    }

    fn skip(&mut self, at: LogId) {
        self.applied = at;
    }

    fn applied(&self) -> LogId {
        self.applied
    }

    fn durable(&self) -> Index {
        let flushed = self
            .restored
            .map_or(0, |at| 1 + at.elapsed().as_millis() as u64 / 100);
        // The last entry is the restore's own, which is far ahead.
        if flushed > 25 {
            return self.applied.index;
        }
        self.applied.index.min(Index(flushed))
    }

    fn snapshot(&self) -> io::Result<Box<dyn SnapshotReader>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn restore(&mut self, at: LogId, _: &mut dyn Read) -> io::Result<()> {
        (self.applied, self.restored) = (at, Some(Instant::now()));
        Ok(())
    }
}

#[test]
fn a_restore_waits_as_long_as_a_background_flush_makes_progress() {
    let dir = TempDir::new();
    let entries = (2..=25).map(|index| Ok(backup::unverified_entry((LogId::new(1, index), None))));
    let open = |_| Ok(Background::default());
    backup::restore(
        impatient(dir.path()),
        open,
        LogId::new(1, 1),
        backup::unverified_snapshot(LogId::new(1, 1), io::empty()).unwrap(),
        entries,
    )
    .unwrap();
    assert!(Builder::resume(dir.path()).unwrap().is_some());
}

#[tokio::test]
async fn the_restore_of_a_group_waits_for_a_background_flush() {
    let (dir, host, group) = (TempDir::new(), NodeId(1), GroupId(1));
    // The restore loads the snapshot into one machine, and the replica opens another on the same storage.
    let storage = Arc::new(Mutex::new(Background::default()));
    let open = move |_, _| Ok(Reopened(storage.clone()));
    let builder = Builder::new(host, CLUSTER, dir.path()).member(host, "127.0.0.1:0");
    let (groups, running) = within(builder.start_groups(open)).await.unwrap();
    let at = LogId::new(1, 1);
    let snapshot = backup::unverified_snapshot(at, io::empty()).unwrap();
    within(groups.restore(group, ReplicaSet::new([host]), at, snapshot))
        .await
        .unwrap();
    let replica = within(groups.wait_for(group)).await.unwrap();
    assert!(within(replica.read(|machine| machine.durable())).await.unwrap() > Index(1_000_000_000));
    within(groups.shutdown()).await;
    within(running).await.unwrap();
}

/// A [`Background`] whose storage outlives the machine.
struct Reopened(Arc<Mutex<Background>>);

impl StateMachine for Reopened {
    type Output = ();

    fn apply(&mut self, at: LogId, command: &Bytes) {
        self.0.lock().unwrap().apply(at, command);
    }

    fn skip(&mut self, at: LogId) {
        self.0.lock().unwrap().skip(at);
    }

    fn applied(&self) -> LogId {
        self.0.lock().unwrap().applied()
    }

    fn durable(&self) -> Index {
        self.0.lock().unwrap().durable()
    }

    fn snapshot(&self) -> io::Result<Box<dyn SnapshotReader>> {
        self.0.lock().unwrap().snapshot()
    }

    fn restore(&mut self, at: LogId, source: &mut dyn Read) -> io::Result<()> {
        self.0.lock().unwrap().restore(at, source)
    }
}
