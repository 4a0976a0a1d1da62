//! Members on a [simulated machine](crate::tests), and the faults that the tests of this layer give them.

use std::collections::BTreeMap;
use std::ops::Index;
use std::sync::Arc;
use std::time::Duration;

use quorate::{Config, Member, Priority};
use quorate_base::{Disk, LogId, NodeId, Shrink, StateMachine};
use quorate_kv::consul::{Op, Verb};
use quorate_kv::{AlarmAction, AlarmKind, Command, Kv, PutRequest};
use quorate_testkit::disk::MemDisk;
use tokio::time::{sleep, timeout};

use super::members::MemberAttributes;
use super::{Cluster, Shared};
use crate::tests::Machine;
pub(super) use crate::tests::simulate;
use crate::{Caller, MemoryLimit, Options, Replica, Root, Running};

pub(super) const ROOT: &Root = &Root {
    is_authenticated: true,
};
pub(super) const SECOND: Duration = Duration::from_secs(1);
/// The feature level of version 0.1.2, at which all keyspaces share one history.
pub(super) const OLD_LEVEL: u32 = 4;

/// Voters with IDs from 1. The first one leads if it can.
pub(super) struct Members {
    pub machine: Arc<Machine>,
    pub names: Vec<String>,
    /// For the members that start from now on.
    pub options: Options,
    disks: Vec<MemDisk>,
    running: BTreeMap<u64, (Arc<Replica>, Running)>,
}

impl Index<u64> for Members {
    type Output = Arc<Cluster>;

    fn index(&self, id: u64) -> &Arc<Cluster> {
        &self.running[&id].0.cluster
    }
}

impl Members {
    pub fn new(machine: Arc<Machine>, count: usize) -> Members {
        Members {
            machine,
            names: (1..=count).map(|id| format!("n{id}")).collect(),
            options: Options {
                memory_limit: Some(MemoryLimit::new(1 << 30).unwrap()),
                // The usual files take long to allocate.
                shrink: Shrink::by(1),
                ..Options::default()
            },
            disks: (0..count).map(|_| MemDisk::default()).collect(),
            running: BTreeMap::new(),
        }
    }

    pub fn without_repair(mut self) -> Members {
        self.options.repair.store_limit = 0;
        self
    }

    /// Starts the remaining members, and waits until the cluster is idle.
    pub async fn ready(mut self) -> Members {
        for id in 1..=self.names.len() as u64 {
            if !self.running.contains_key(&id) {
                self.start(id).await;
            }
        }
        self[1].node().wait_for(|now| now.is_leader()).await;
        sleep(SECOND).await;
        self
    }

    pub async fn start(&mut self, id: u64) {
        self.start_at_level(id, u32::MAX).await;
    }

    pub async fn start_at_level(&mut self, id: u64, level: u32) {
        let address = |id| format!("127.0.0.1:{id}");
        let member = |(id, name)| (NodeId(id), Member::new(name, address(id)));
        let members = (1..).zip(&self.names).map(member).collect();
        let name = &self.names[id as usize - 1];
        let mut node = Config::new(NodeId(id), 1, name, members, name);
        node.transport = Some(self.machine.network.listen(&address(id)));
        (node.heartbeat, node.timeout) = (SECOND / 5, 2 * SECOND);
        node.features = node.features.min(level);
        if id == 1 {
            node.priority = Priority::High;
        }
        let mut options = self.options.clone();
        options.disk = Some(self.disk(id).shared());
        self.running
            .insert(id, Replica::start(node, options).await.unwrap());
    }

    pub async fn stop(&mut self, id: u64) {
        let (member, running) = self.running.remove(&id).unwrap();
        member.node().shutdown().await;
        running.join().await.unwrap();
    }

    pub fn handles(&self, id: u64) -> &Replica {
        &self.running[&id].0
    }

    pub fn disk(&self, id: u64) -> &MemDisk {
        &self.disks[id as usize - 1]
    }

    /// A handle with options and a history of repairs of its own, which the member's background tasks do not see.
    pub fn detached(&self, id: u64, configure: impl FnOnce(&mut Options)) -> Arc<Cluster> {
        let mut common = self[id].common.clone();
        configure(Arc::make_mut(&mut common.options));
        let state = Arc::new(Shared {
            attributes: MemberAttributes::new(NodeId(id), "", Vec::new()),
            repairs: Arc::default(),
            disk_usage: Default::default(),
            questions: Default::default(),
            hashing: Default::default(),
            fail: self[id].state.fail.clone(),
            snapshots: self[id].state.snapshots.clone(),
        });
        Arc::new(Cluster { common, state })
    }

    /// Returns the revision after the command.
    pub async fn propose(&self, command: Command) -> i64 {
        self[1].gate.propose_own(&command).await.unwrap().revision
    }

    /// Writes one of Consul's keys, and returns the revision.
    pub async fn consul(&self, verb: Verb, key: &'static str) -> i64 {
        let (consul, ops) = (self.running[&1].0.consul(), vec![Op::new(verb, key.into())]);
        consul.consul_txn(&Caller::default(), ops, false).await.unwrap();
        self[1].revision()
    }

    /// The members that have an alarm. 0 is the whole cluster.
    pub async fn alarms(&self) -> Vec<u64> {
        let alarms = self[1].read_unchecked(false, Kv::alarms).await.unwrap();
        alarms.iter().map(|alarm| alarm.member).collect()
    }

    /// Gives a member an intact store with the same alarms, and with a lease that no other member has.
    pub async fn diverge(&self, id: u64) {
        let read = self[id].read_unchecked(false, |kv| (kv.applied(), kv.alarms()));
        let ((applied, alarms), mut other) = (read.await.unwrap(), empty_store(&MemDisk::default()));
        apply(&mut other, Command::grant(id as i64, 3600));
        for alarm in alarms {
            apply(&mut other, arm(alarm.member));
        }
        for index in other.applied().index.0..applied.index.0 {
            other.skip(LogId::new(applied.term.0, index + 1));
        }
        self.overwrite(id, &other);
    }

    /// Gives a member the store of another, without the knowledge of its node.
    pub async fn converge(&self, id: u64, source: u64) {
        self[id].sync().await.unwrap();
        self[source].sync().await.unwrap();
        self.overwrite(id, &self[source].own_store().kv.read());
    }

    fn overwrite(&self, id: u64, source: &Kv) {
        let (mut kv, mut snapshot) = (self[id].own_store().kv.write(), source.snapshot().unwrap());
        assert_eq!(kv.applied(), source.applied());
        let chunks = std::iter::repeat_with(|| snapshot.read_chunk(1 << 16).unwrap());
        let bytes = Vec::from_iter(chunks.take_while(|chunk| !chunk.is_empty())).concat();
        kv.rebuild(source.applied(), &mut &bytes[..]).unwrap();
        kv.repaired().unwrap();
    }

    /// Writes a key, and corrupts it in the first member's files that begin with `prefix`.
    pub async fn corrupt(&self, prefix: &str) {
        let key = format!("corrupted-{}", self[1].revision());
        self.propose(put(&key, 1)).await;
        self[1].node().checkpoint().await.unwrap();
        corrupt(self.disk(1), prefix, &key);
    }
}

/// Changes a byte wherever the files that begin with `prefix` have this text.
pub(super) fn corrupt(disk: &MemDisk, prefix: &str, text: &str) {
    let mut has_changed = false;
    for (name, bytes) in disk.files().iter().filter(|(name, _)| name.starts_with(prefix)) {
        let blocks = (0..).step_by(4096).zip(bytes.chunks(4096));
        for (start, block) in blocks.filter(|(_, block)| *block != [0; 4096]) {
            let places = (start..).zip(block.windows(text.len()));
            for (offset, _) in places.filter(|(_, found)| *found == text.as_bytes()) {
                disk.open(name, false).unwrap().write_at(offset, b"?").unwrap();
                has_changed = true;
            }
        }
    }
    assert!(has_changed, "no {prefix} has {text}");
}

pub(super) fn empty_store(disk: &MemDisk) -> Kv {
    let options = quorate_kv::Options {
        slack_bytes: 0,
        ..Default::default()
    };
    Kv::open(disk.shared(), options).unwrap()
}

pub(super) fn apply(kv: &mut Kv, command: Command) {
    let at = LogId::new(1, kv.applied().index.0 + 1);
    kv.apply(at, &command.encode()).unwrap();
}

pub(super) fn put(key: &str, bytes: usize) -> Command {
    let (key, value) = (key.to_owned().into(), vec![7; bytes].into());
    Command::Put(PutRequest {
        key,
        value,
        ..PutRequest::default()
    })
}

pub(super) fn compact_to(revision: i64) -> Command {
    let physical = false;
    Command::Compact { revision, physical }
}

/// Raises the CORRUPT alarm.
pub(super) fn arm(member: u64) -> Command {
    let (action, kind) = (AlarmAction::Activate, Some(AlarmKind::Corrupt));
    Command::Alarm { action, member, kind }
}

pub(super) fn disarm(member: u64) -> Command {
    let (action, kind) = (AlarmAction::Deactivate, Some(AlarmKind::Corrupt));
    Command::Alarm { action, member, kind }
}

/// Runs `work` for some seconds, in which it must not complete.
pub(super) async fn run_for(seconds: u32, work: impl Future) {
    assert!(timeout(seconds * SECOND, work).await.is_err(), "it has completed");
}

/// The result of `work`, which must not wait for a timer.
pub(super) async fn at_once<T>(work: impl Future<Output = T>) -> T {
    timeout(SECOND / 10, work).await.expect("it does not wait")
}

pub(super) async fn until(condition: impl Fn() -> bool) {
    for _ in 0..300 {
        if condition() {
            return;
        }
        sleep(SECOND / 10).await;
    }
    panic!("the condition does not hold after 30 seconds");
}
