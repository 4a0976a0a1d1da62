//! A simulated node as the archive's writer sees it. Reads and markers go through Raft, and entries come from
//! the node's real log.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::{BufMut, Bytes, BytesMut};
use quorate_archive::{
    Applied, Entry, Error, Hash, LogRead, Member, Millis, Parent, Position, Reading, Report, Store,
    state_hash,
};
use quorate_base::{Index, NodeId, StateMachine};
use quorate_kv::{Command, Kv, PutRequest, RangeRequest};
use quorate_node::entry::{self, Content};
use quorate_wal::ReadError;

use super::cluster::{Cluster, Input};
use super::store::{Client, until};
use crate::clients::read_all;
use crate::history::{Action, Outcome};
use crate::host::Process;
use crate::rng::Rng;

pub(super) const PAUSE: Millis = 2_000;
/// Bytes of one read of the log.
const READ_BYTES: usize = 512;

pub(super) struct SimMember {
    cluster: Rc<RefCell<Cluster>>,
    node: NodeId,
    store: Client,
    rng: RefCell<Rng>,
}

/// The checker's model has no users, so a marker is a key here. The oldest one names the history.
fn applied(kv: &Kv) -> Applied {
    let markers = RangeRequest {
        key: "marker".into(),
        range_end: "markes".into(),
        ..RangeRequest::default()
    };
    let markers = kv.range(&markers).expect("the store is readable").kvs;
    let first = markers.iter().min_by_key(|marker| marker.create_revision);
    let history = first.and_then(|marker| marker.value.first_chunk().copied());
    Applied {
        index: kv.applied().index.0,
        revision: kv.revision(),
        history: history.map_or(0, u64::from_be_bytes),
    }
}

impl SimMember {
    pub fn new(cluster: Rc<RefCell<Cluster>>, node: NodeId, store: Client, rng: Rng) -> SimMember {
        SimMember {
            cluster,
            node,
            store,
            rng: RefCell::new(rng),
        }
    }

    fn with<T>(&self, look: impl FnOnce(&Process) -> T) -> T {
        look(
            self.cluster
                .borrow()
                .process(self.node)
                .expect("a writer ends with its process"),
        )
    }

    fn input(&self, input: Input) -> usize {
        self.cluster
            .borrow_mut()
            .apply(input)
            .expect("the cluster's invariants hold")
    }

    async fn ask(&self, action: Action) -> Result<(), Error> {
        let call = self.input(Input::Ask(self.node, action));
        until(|| self.cluster.borrow().world.calls[call].returned != u64::MAX).await;
        match self.cluster.borrow().world.calls[call].outcome {
            Outcome::Written(Ok(_)) | Outcome::Read(Ok(_)) => Ok(()),
            _ => Err(Error::io("no quorum")),
        }
    }

    fn read(&self, first: u64, last: u64, max_bytes: usize) -> LogRead {
        assert!(
            first <= last && last <= self.applied(),
            "only applied entries are read"
        );
        self.with(|process| {
            let bodies = match process.wal.read(Index(first), Index(last), max_bytes) {
                Ok(bodies) => bodies,
                Err(ReadError::Compacted { first, .. }) => return LogRead::Compacted { first: first.0 },
                Err(error) => panic!("{error}"),
            };
            let entries = bodies.iter().map(|body| {
                let entry::Entry { at, content } = entry::Entry::decode(body).expect("it was applied");
                let command = match content {
                    Content::Command { request, command } => {
                        Some((command, [request.node, request.boot, request.seq]))
                    }
                    Content::Noop | Content::Config(_) => None,
                };
                let mut entry = Entry::new(at, command);
                process
                    .backup
                    .as_ref()
                    .expect("it has backups")
                    .journal
                    .annotate(&mut entry);
                entry
            });
            LogRead::Entries(entries.collect())
        })
    }
}

impl Member for SimMember {
    /// The state's hash, and the last entry followed by the store's own snapshot format.
    type View = (Hash, Bytes);

    fn now(&self) -> Millis {
        self.cluster.borrow().world.clocks(self.node).0
    }

    fn clock(&self) -> Reading {
        self.with(|process| process.backup.as_ref().expect("it has backups").clock)
    }

    fn random(&self) -> Result<u64, Error> {
        Ok(self.rng.borrow_mut().word())
    }

    fn cluster(&self) -> u64 {
        self.cluster.borrow().id
    }

    fn restored_from(&self) -> Option<Parent> {
        None
    }

    fn position(&self) -> Option<Position> {
        self.cluster.borrow().position(self.node)
    }

    fn applied(&self) -> u64 {
        self.with(|process| process.kv.applied().index.0)
    }

    fn report(&self, report: Report) {
        match report {
            Report::Position(position) => drop(self.input(Input::Position(self.node, position))),
            Report::Failed(Error::Lost(_) | Error::NotShared(_) | Error::Missing(_) | Error::Damaged(_)) => {
                self.cluster.borrow_mut().losses += 1;
            }
            Report::Failed(_) | Report::Complete(_) | Report::Gaps(_) => {}
        }
    }

    fn report_abandoned(&self, timeline: Option<u64>) {
        self.cluster.borrow_mut().abandoned = timeline;
    }

    async fn pause(&self) {
        let end = self.store.now() + PAUSE;
        until(|| self.store.now() >= end).await;
    }

    async fn catch_up(&self) -> Result<Applied, Error> {
        self.ask(read_all()).await?;
        Ok(self.with(|process| applied(&process.kv)))
    }

    async fn confirm_leadership(&self) -> Result<(), Error> {
        self.ask(read_all()).await?;
        let leads = self.cluster.borrow().leads(self.node);
        leads.then_some(()).ok_or_else(|| Error::io("not the leader"))
    }

    async fn mark(&self, id: u64) -> Result<u64, Error> {
        let (key, value) = (format!("marker{id}").into(), id.to_be_bytes().to_vec().into());
        let marker = Command::Put(PutRequest {
            key,
            value,
            ..PutRequest::default()
        });
        let (bytes, before) = (marker.encode(), self.applied());
        self.ask(Action::Write(marker)).await?;
        let LogRead::Entries(entries) = self.read(before + 1, self.applied(), usize::MAX) else {
            return Err(Error::Compacted(before + 1));
        };
        Ok(entries
            .iter()
            .find(|entry| entry.command == bytes)
            .expect("it was applied")
            .index)
    }

    async fn read_log(&self, first: u64, last: u64) -> Result<LogRead, Error> {
        Ok(self.read(first, last, READ_BYTES))
    }

    async fn view(&self) -> Result<(Self::View, Applied), Error> {
        self.with(|Process { kv, .. }| {
            let mut bytes = BytesMut::new();
            bytes.put_u64(kv.applied().term.0);
            bytes.put_u64(kv.applied().index.0);
            let mut snapshot = kv.snapshot().map_err(Error::io)?;
            loop {
                let chunk = snapshot.read_chunk(1 << 20).map_err(Error::io)?;
                if chunk.is_empty() {
                    return Ok(((state_hash(&kv.read_view())?, bytes.freeze()), applied(kv)));
                }
                bytes.put(chunk);
            }
        })
    }

    async fn hash(&self, view: &Self::View) -> Result<Hash, Error> {
        Ok(view.0)
    }

    async fn upload(&self, view: Self::View, path: &str) -> Result<(), Error> {
        let end = self.store.now() + self.rng.borrow_mut().within(0..3_000);
        until(|| self.store.now() >= end && !self.store.stalls_snapshots()).await;
        self.store.put(path, view.1).await
    }
}
