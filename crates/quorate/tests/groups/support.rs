//! Hosts that can be stopped, crashed and silenced, and requests that are repeated through elections.

mod faults;
mod network;
mod shard;

use std::collections::BTreeMap;
use std::panic::Location;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use faults::{DiskFault, Fault, Faults};
use network::Network;
pub use quorate::*;
use quorate_testkit::disk::MemDisk;
pub use shard::{HASHED, Machine, Replica, Shard, insert, insert_padded};
use tokio::runtime::Runtime;

pub use crate::common::{CLUSTER, TempDir, breathe, panic_in_driver};

/// These differ from the IDs that replicas have within their groups, which begin at 1.
pub const A: NodeId = NodeId(0xa0);
pub const B: NodeId = NodeId(0xb0);
pub const C: NodeId = NodeId(0xc0);
pub const D: NodeId = NodeId(0xd0);
pub const E: NodeId = NodeId(0xe0);
pub const THREE: [NodeId; 3] = [A, B, C];
pub const G1: GroupId = GroupId(1);
pub const G2: GroupId = GroupId(2);
pub const G3: GroupId = GroupId(3);

pub const HEARTBEAT: Duration = Duration::from_millis(30);
pub const ELECTION: Duration = Duration::from_millis(240);

/// One host, running or not.
pub struct Site {
    pub disk: MemDisk,
    pub faults: Arc<Faults>,
    process: Option<Process>,
}

struct Process {
    groups: Groups<Machine>,
    running: Running,
    runtime: Runtime,
}

/// A cluster of hosts. Dropping it ends them all.
pub struct Hosts {
    pub network: Network,
    pub sites: BTreeMap<NodeId, Site>,
    founders: Vec<NodeId>,
    pub adjust: fn(Builder) -> Builder,
}

pub fn address(host: NodeId) -> String {
    format!("host-{:x}", host.0)
}

pub fn timed(builder: Builder) -> Builder {
    builder.configure(|config| {
        (config.heartbeat, config.election) = (HEARTBEAT, ELECTION);
        config.timeout = Duration::from_secs(10);
    })
}

/// For tests that wait for a timeout. On a busy machine, such hosts may not stop cleanly in time.
pub fn impatient(builder: Builder) -> Builder {
    builder.configure(|config| config.timeout = Duration::from_millis(500))
}

pub fn groups(count: u64) -> impl Iterator<Item = GroupId> + Clone {
    (1..=count).map(GroupId)
}

impl Hosts {
    pub async fn start(founders: &[NodeId]) -> Hosts {
        Hosts::start_with(founders, |builder| builder).await
    }

    pub async fn start_with(founders: &[NodeId], adjust: fn(Builder) -> Builder) -> Hosts {
        let mut hosts = Hosts::prepare(founders);
        hosts.adjust = adjust;
        for host in founders {
            hosts.restart(*host).await;
        }
        hosts
    }

    /// A cluster of which no host runs yet.
    pub fn prepare(founders: &[NodeId]) -> Hosts {
        Hosts {
            network: Network::default(),
            sites: BTreeMap::new(),
            founders: founders.to_vec(),
            adjust: |builder| builder,
        }
    }

    pub fn founder(&self, host: NodeId, dir: impl Into<PathBuf>) -> Builder {
        let add = |builder: Builder, id: &NodeId| builder.member(*id, address(*id));
        self.founders.iter().fold(Builder::new(host, CLUSTER, dir), add)
    }

    /// Starts a host with its data, or a founder without any.
    pub async fn restart(&mut self, host: NodeId) {
        self.launch(host, self.founder(host, "unused")).await;
    }

    pub async fn launch(&mut self, host: NodeId, builder: Builder) {
        let site = self.sites.entry(host).or_insert_with(|| Site {
            disk: MemDisk::default(),
            faults: Arc::default(),
            process: None,
        });
        assert!(site.process.is_none(), "the host runs already");
        let builder = (self.adjust)(timed(builder))
            .transport(self.network.transport(host))
            .disk(site.faults.over(site.disk.clone()));
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
        let starting = runtime.spawn(builder.start_groups(Shard::opener(&site.faults)));
        let (groups, running) = within(starting).await.unwrap().unwrap();
        site.process = Some(Process {
            groups,
            running,
            runtime,
        });
    }

    pub fn on(&self, host: NodeId) -> &Groups<Machine> {
        &self.sites[&host].process.as_ref().expect("the host runs").groups
    }

    pub fn faults(&self, host: NodeId) -> &Faults {
        &self.sites[&host].faults
    }

    pub fn up(&self) -> impl Iterator<Item = NodeId> {
        let up = self.sites.iter().filter(|(_, site)| site.process.is_some());
        up.map(|(host, _)| *host)
    }

    /// The names of a group's files on a host.
    pub fn files(&self, host: NodeId, group: GroupId) -> Vec<String> {
        let mut names = self.sites[&host].disk.list().unwrap();
        names.retain(|name| name.starts_with(&format!("group-{}.", group.0)));
        names
    }

    pub async fn stop(&mut self, host: NodeId) {
        within(self.on(host).shutdown()).await;
        self.end(host).await.unwrap();
    }

    /// Waits until a host ends by itself.
    pub async fn end(&mut self, host: NodeId) -> Result<(), Fatal> {
        let site = self.sites.get_mut(&host).unwrap();
        let result = within(&mut site.process.as_mut().unwrap().running).await;
        site.process.take().unwrap().runtime.shutdown_background();
        site.disk = site.disk.after_crash(&mut || false);
        result
    }

    /// Ends a host at once. Its disk loses what was not synced.
    pub async fn crash(&mut self, host: NodeId) {
        let site = self.sites.get_mut(&host).unwrap();
        let process = site.process.take().unwrap();
        process.runtime.shutdown_background();
        until(|| process.groups.host_status().stopping).await;
        site.disk = site.disk.after_crash(&mut || false);
    }

    /// Creates the groups 1 to `count`, and waits for their replicas.
    pub async fn create(&self, count: u64, on: &[NodeId]) {
        let mut creations = tokio::task::JoinSet::new();
        for group in groups(count) {
            let (host, on) = (self.on(on[0]).clone(), on.to_vec());
            creations.spawn(async move { done(|| host.create(group, on.clone())).await.unwrap() });
        }
        creations.join_all().await;
        for group in groups(count) {
            for host in self.up().filter(|host| on.contains(host)) {
                self.replica(host, group).await;
            }
        }
    }

    pub async fn replica(&self, host: NodeId, group: GroupId) -> Replica {
        within(self.on(host).wait_for(group)).await.unwrap()
    }

    pub async fn write(&self, host: NodeId, group: GroupId, number: u64) {
        commit(&self.replica(host, group).await, insert(number)).await;
    }

    pub async fn read(&self, host: NodeId, group: GroupId) -> Vec<u64> {
        numbers(&self.replica(host, group).await).await
    }

    /// Waits until these hosts agree on a leader among them. That sends no request to the group.
    pub async fn leader(&self, group: GroupId, among: &[NodeId]) -> NodeId {
        let leader_for = |host: &NodeId| self.on(*host).get(group)?.status().leader;
        let agreed = || {
            let leader = leader_for(&among[0]).filter(|leader| among.contains(leader))?;
            let is_agreed = among.iter().all(|host| leader_for(host) == Some(leader));
            is_agreed.then_some(leader)
        };
        found(agreed).await
    }

    /// Waits until all replicas sleep, and the running hosts lead this many groups each.
    pub async fn rest(&self, leaders: &[usize]) {
        until(|| {
            let stats: Vec<GroupStats> = self.up().map(|host| self.on(host).stats()).collect();
            stats.iter().all(|stats| stats.asleep == stats.replicas)
                && stats.iter().map(|stats| &stats.leaders).eq(leaders)
        })
        .await;
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.faults.clear();
        if let Some(process) = self.process.take() {
            process.runtime.shutdown_background();
        }
    }
}

/// Awaits with a limit that only a hang reaches, and names the caller then.
#[track_caller]
pub fn within<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let caller = Location::caller();
    async move {
        let result = tokio::time::timeout(crate::common::PATIENCE / 2, future).await;
        result.unwrap_or_else(|_| panic!("timed out at {caller}"))
    }
}

/// Polls until there is a value.
#[track_caller]
pub fn found<T>(mut look: impl FnMut() -> Option<T>) -> impl Future<Output = T> {
    within(async move {
        loop {
            match look() {
                Some(value) => return value,
                None => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    })
}

#[track_caller]
pub fn until(mut condition: impl FnMut() -> bool) -> impl Future<Output = ()> {
    found(move || condition().then_some(()))
}

/// Repeats an attempt that a busy machine can spoil, until it returns `true`.
#[track_caller]
pub fn eventually<F: Future<Output = bool>>(mut attempt: impl FnMut() -> F) -> impl Future<Output = ()> {
    within(async move {
        while !attempt().await {
            breathe().await;
        }
    })
}

/// Repeats a request until it has a result that is not temporary.
#[track_caller]
pub fn repeat<T, E, F: Future<Output = Result<T, E>>>(
    mut request: impl FnMut() -> F,
    is_temporary: impl Fn(&E) -> bool,
) -> impl Future<Output = Result<T, E>> {
    within(async move {
        loop {
            match request().await {
                Err(error) if is_temporary(&error) => breathe().await,
                result => return result,
            }
        }
    })
}

/// Repeats an operation on the catalog through elections.
#[track_caller]
pub fn done<T, F: Future<Output = Result<T, GroupError>>>(
    operation: impl FnMut() -> F,
) -> impl Future<Output = Result<T, GroupError>> {
    repeat(operation, |error| matches!(error, GroupError::Unavailable(_)))
}

/// The catalog's reason for refusing an operation.
pub async fn refusal<F: Future<Output = Result<(), GroupError>>>(
    operation: impl FnMut() -> F,
) -> CatalogError {
    match done(operation).await {
        Err(GroupError::Refused(why)) => why,
        other => panic!("not refused: {other:?}"),
    }
}

/// Proposes until that is acknowledged. The commands of a [`Shard`] are idempotent.
pub async fn commit(replica: &Replica, command: bytes::Bytes) {
    let is_temporary = |error: &ProposeError| !matches!(error.reason(), Reason::Stopped | Reason::TooLarge);
    let proposed = repeat(|| replica.propose(command.clone()), is_temporary);
    proposed.await.unwrap();
}

/// A linearizable read of the whole state.
pub async fn numbers(replica: &Replica) -> Vec<u64> {
    let read = || replica.read(|shard| shard.numbers.iter().copied().collect());
    repeat(read, |error| error.0 != Reason::Stopped).await.unwrap()
}

/// Skips events until one matches.
pub async fn event(events: &mut GroupEvents, is_wanted: impl Fn(&GroupEvent) -> bool) {
    within(async { while !is_wanted(&events.recv().await.expect("the host runs")) {} }).await;
}

/// Skips a replica's events until one matches.
pub async fn replica_event(events: &mut Events, is_wanted: impl Fn(EventKind) -> bool) {
    within(async { while !is_wanted(events.recv().await.expect("the replica runs").kind) {} }).await;
}
