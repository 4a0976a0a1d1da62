//! An error that a state machine reports outside of `apply` is noticed before anything depends on the state.

use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quorate::{
    Answer, Builder, CheckpointError, Checkpointed, Damage, DamageKind, Disk, Fatal, GroupError, GroupId,
    Handle, Index, LogId, NodeId, ProposeError, ReadError, Reason, ReplicaSet, Running, SessionCommand,
    Sessions, State, backup, start,
};

use crate::common::{Nodes, TempDir, alone, commit, fate, stop, until, within};

/// The faults of one member's storage engine.
#[derive(Clone, Default)]
struct Engine {
    /// The result of the next commit of a write.
    next_commit: Arc<Mutex<Option<io::Error>>>,
    /// What `failure` returns once.
    error: Arc<Mutex<Option<io::Error>>>,
}

type Machine = Checkpointed<Sessions<Database>>;

impl Engine {
    fn open(&self, disk: Arc<dyn Disk>) -> io::Result<Machine> {
        let database = Database {
            engine: self.clone(),
            ..Database::default()
        };
        Checkpointed::open(disk, Sessions::new(database))
    }

    fn fail_next_commit(&self, error: impl Into<io::Error>) {
        *self.next_commit.lock().unwrap() = Some(error.into());
    }

    fn fail_now(&self) {
        *self.error.lock().unwrap() = Some(broken());
    }

    /// A node that has applied one write.
    async fn start(&self, dir: &TempDir) -> (Handle<Machine>, Running) {
        let node = start(alone(dir.path()), |disk| self.open(disk)).await.unwrap();
        assert_eq!(commit(&node.0, &write()).await, Some(Answer::Done(Bytes::new())));
        node
    }
}

/// Counts commands, with one transaction per batch.
#[derive(Default)]
struct Database {
    engine: Engine,
    uncommitted: u64,
    rows: u64,
}

impl State for Database {
    type Output = Bytes;

    fn apply(&mut self, _: LogId, _: &Bytes) -> Bytes {
        self.uncommitted += 1;
        Bytes::new()
    }

    fn batch_applied(&mut self) {
        let rows = std::mem::take(&mut self.uncommitted);
        match self.engine.next_commit.lock().unwrap().take_if(|_| rows > 0) {
            Some(error) => *self.engine.error.lock().unwrap() = Some(error),
            None => self.rows += rows,
        }
    }

    fn failure(&mut self) -> Option<io::Error> {
        self.engine.error.lock().unwrap().take()
    }

    fn save(&self) -> Vec<u8> {
        self.rows.to_le_bytes().to_vec()
    }

    fn load(&mut self, saved: &[u8]) -> io::Result<()> {
        self.rows = u64::from_le_bytes(saved.try_into().map_err(io::Error::other)?);
        Ok(())
    }
}

fn write() -> Bytes {
    SessionCommand::Plain { command: "w".into() }.encode()
}

fn broken() -> io::Error {
    io::Error::other("the engine is broken")
}

fn assert_broken(fatal: &Fatal) {
    assert!(
        matches!(fatal, Fatal::Machine(why) if why.contains("the engine is broken")),
        "{fatal}"
    );
}

#[tokio::test]
async fn a_failed_commit_is_neither_acknowledged_nor_saved() {
    let (dir, engine) = (TempDir::new(), Engine::default());
    let (node, running) = engine.start(&dir).await;
    engine.fail_next_commit(broken());
    assert_eq!(
        within(node.propose(write())).await,
        Err(ProposeError::Unknown(Reason::Stopped))
    );
    assert_eq!(within(node.catch_up()).await, Err(ReadError(Reason::Stopped)));
    assert_broken(&fate(running).await);
    let status = node.status();
    assert!(status.applied < status.last_log.index, "{status:?}");
    assert_eq!(node.log_reader().applied(), status.applied);

    let node = engine.start(&dir).await;
    assert_eq!(within(node.0.read(|database| database.rows)).await, Ok(3));
    stop(node).await;
}

#[tokio::test]
async fn a_failure_in_the_background_precedes_reads_and_checkpoints() {
    for request in ["local", "read", "checkpoint"] {
        let (dir, engine) = (TempDir::new(), Engine::default());
        let (node, running) = engine.start(&dir).await;
        engine.fail_now();
        let stopped = Err(ReadError(Reason::Stopped));
        match request {
            "local" => assert_eq!(within(node.local(|_| ())).await, stopped),
            "read" => assert_eq!(within(node.read(|_| ())).await, stopped),
            _ => assert_eq!(within(node.checkpoint()).await, Err(CheckpointError::Stopped)),
        }
        assert_broken(&fate(running).await);
        assert_eq!(node.status().durable, Index::ZERO);
    }
}

#[tokio::test]
async fn a_read_that_finds_a_failure_is_the_last() {
    let (dir, engine) = (TempDir::new(), Engine::default());
    let (node, running) = engine.start(&dir).await;
    let reads = async {
        tokio::join!(
            biased;
            node.local(|database| database.engine.fail_now()),
            node.local(|_| ())
        )
    };
    assert_eq!(within(reads).await, (Ok(()), Err(ReadError(Reason::Stopped))));
    assert_broken(&fate(running).await);
}

#[tokio::test]
async fn damage_in_a_commit_is_repaired_and_not_acknowledged() {
    let (nodes, engines) = (Nodes::new(), [(); 3].map(|()| Engine::default()));
    let mut members = Vec::new();
    for (id, engine) in (1..).zip(&engines) {
        members.push(nodes.builder(id).start(|disk| engine.open(disk)).await.unwrap());
    }
    let node = members[0].0.clone();
    assert!(commit(&node, &write()).await.is_some());
    engines[0].fail_next_commit(Damage::new(DamageKind::Corrupt, "bad page"));
    while engines[0].next_commit.lock().unwrap().is_some() {
        let outcome = within(node.propose(write())).await;
        assert!(outcome.is_err(), "{outcome:?}");
    }
    until(|| node.repair_status().last.is_some()).await;
    assert!(commit(&node, &write()).await.is_some());
    let applied = node.status().applied;
    within(members[1].0.wait_for(|now| now.applied >= applied)).await;
    let rows = async |node: &Handle<Machine>| within(node.local(|database| database.rows)).await.unwrap();
    assert_eq!(rows(&node).await, rows(&members[1].0).await);
    for member in members {
        stop(member).await;
    }
}

/// A state without sessions or rows.
fn empty_snapshot() -> impl io::Read {
    let state = io::Cursor::new(Sessions::new(Database::default()).save());
    backup::unverified_snapshot(LogId::new(1, 1), state).unwrap()
}

#[tokio::test]
async fn a_failure_stops_a_hosted_group_and_its_restore() {
    let (dir, engine) = (TempDir::new(), Engine::default());
    let (host, hosted) = (NodeId(1), engine.clone());
    let builder = Builder::new(host, 7, dir.path()).member(host, "127.0.0.1:0");
    let (groups, running) = within(builder.start_groups(move |_, disk| hosted.open(disk)))
        .await
        .unwrap();
    within(groups.create(GroupId(1), [host])).await.unwrap();
    let group = within(groups.wait_for(GroupId(1))).await.unwrap();
    assert!(commit(&group, &write()).await.is_some());
    engine.fail_next_commit(broken());
    assert_eq!(
        within(group.propose(write())).await,
        Err(ProposeError::Unknown(Reason::Stopped))
    );
    until(|| groups.failure(GroupId(1)).is_some()).await;
    assert_broken(&groups.failure(GroupId(1)).unwrap());

    within(groups.finalize_upgrade()).await.unwrap();
    engine.fail_now();
    let (hosts, at) = (ReplicaSet::new([host]), LogId::new(1, 1));
    let restored = within(groups.restore(GroupId(2), hosts, at, empty_snapshot())).await;
    assert!(matches!(restored, Err(GroupError::Snapshot(..))), "{restored:?}");
    within(groups.shutdown()).await;
    within(running).await.unwrap();
}

#[test]
fn a_failure_ends_the_restore_of_a_backup() {
    // Without entries, with a last batch, and with a full one.
    for last in [1, 2, 1024] {
        let (dir, engine) = (TempDir::new(), Engine::default());
        if last == 1 {
            engine.fail_now();
        } else {
            engine.fail_next_commit(broken());
        }
        let entries =
            (2..=last).map(|index| Ok(backup::unverified_entry((LogId::new(1, index), Some(write())))));
        let (config, open) = (alone(dir.path()), |disk| engine.open(disk));
        let error = backup::restore(config, open, LogId::new(1, 1), empty_snapshot(), entries).unwrap_err();
        assert!(error.to_string().contains("the engine is broken"), "{error}");
    }
}
