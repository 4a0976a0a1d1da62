//! The hosts of a run, their clients, and the rules that must hold for each group.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate::{GroupId, NodeId};
use tokio::time::{Instant, sleep};

use super::Event;
use super::host::{HOSTS, Host};
use crate::marker::{self, Markers};
use crate::world::{World, lock};

/// The group that the faults and operations aim at. The others only share its hosts.
pub const AIMED: GroupId = GroupId(1);
pub const GROUPS: [GroupId; 3] = [AIMED, GroupId(2), GroupId(3)];
/// How long a client's request may take.
pub const PATIENCE: Duration = Duration::from_secs(1);

pub struct Fleet<'a> {
    pub world: &'a World,
    pub hosts: Vec<Host<'a>>,
    /// The writes that each group must have: those that it has acknowledged, or that a recovery had to keep.
    pub required: RefCell<BTreeMap<GroupId, Markers>>,
    /// The replicas that were seen to be deleted, and that no operation has asked for since.
    pub deleted: RefCell<BTreeSet<(NodeId, GroupId)>>,
    /// Held by a client during a request, and by the operator while a group's history is replaced.
    pub traffic: tokio::sync::Mutex<()>,
    /// Whether an operation among the events has not succeeded.
    pub has_failed_operation: Cell<bool>,
    /// Whether two events are in progress together.
    pub events_overlap: Cell<bool>,
    /// The hosts that each fault has struck.
    pub struck: RefCell<Vec<(Event, NodeId)>>,
    /// The number of operations among the events so far.
    pub operations: Cell<usize>,
    /// The hosts that the operator has failed to start.
    pub given_up: RefCell<Vec<NodeId>>,
    counter: Cell<u32>,
}

impl<'a> Fleet<'a> {
    pub fn new(world: &'a World) -> Fleet<'a> {
        Fleet {
            world,
            hosts: (1..=HOSTS).map(|id| Host::new(world, NodeId(id))).collect(),
            required: RefCell::new(GROUPS.map(|group| (group, Markers::new())).into()),
            deleted: RefCell::default(),
            traffic: tokio::sync::Mutex::default(),
            has_failed_operation: Cell::new(false),
            events_overlap: Cell::new(false),
            struck: RefCell::default(),
            operations: Cell::new(0),
            given_up: RefCell::default(),
            counter: Cell::new(0),
        }
    }

    pub fn host(&self, id: NodeId) -> &Host<'a> {
        &self.hosts[id.0 as usize - 1]
    }

    /// The running hosts that have their data, in random order.
    pub fn available(&self) -> Vec<&Host<'a>> {
        let mut hosts = Vec::from_iter(
            self.hosts
                .iter()
                .filter(|host| host.groups().is_some() && !host.is_lost.get()),
        );
        self.world.rng().shuffle(&mut hosts);
        hosts
    }

    /// The hosts of a group, according to the newest catalog.
    pub fn placement(&self, group: GroupId) -> Vec<NodeId> {
        let catalogs = self.available().into_iter().filter_map(Host::groups);
        let newest = catalogs.max_by_key(|groups| groups.host_status().applied);
        newest.and_then(|groups| groups.hosts(group)).unwrap_or_default()
    }

    /// Starts a write. The result says whether it was acknowledged.
    pub fn write(&self, host: &Host<'a>, group: GroupId) -> impl Future<Output = bool> {
        let number = self.counter.replace(self.counter.get() + 1);
        let response = host.call(PATIENCE, move |groups| async move {
            groups.get(group)?.propose(marker::value(number)).await.ok()
        });
        async move {
            let is_acknowledged = response.await.flatten().is_some();
            self.required
                .borrow_mut()
                .entry(group)
                .or_default()
                .extend(is_acknowledged.then_some(number));
            is_acknowledged
        }
    }

    /// What a replica has applied.
    pub async fn state(&self, host: &Host<'a>, group: GroupId, is_linearizable: bool) -> Option<Vec<u32>> {
        let state = host.call(PATIENCE, move |groups| async move {
            let replica = groups.get(group)?;
            if is_linearizable {
                replica.read(|list| list.0.clone()).await.ok()
            } else {
                replica.local(|list| list.0.clone()).await.ok()
            }
        });
        state.await?
    }

    /// A client that writes to random groups for as long as it is polled.
    pub async fn client<T>(&self) -> T {
        loop {
            self.world.pause(20..1000).await;
            let _turn = self.traffic.lock().await;
            let group = self.world.rng().pick(&[AIMED, AIMED, GROUPS[1], GROUPS[2]]);
            let has_replica = |host: &&Host| host.groups().is_some_and(|groups| groups.get(group).is_some());
            if let Some(host) = self.available().into_iter().find(has_replica) {
                self.write(host, group).await;
            }
        }
    }

    /// Each linearizable read has all required writes once, and continues the one before it. No deleted replica has
    /// come back: it would have forgotten its votes.
    pub async fn check(&self) -> Result<(), String> {
        let _turn = self.traffic.lock().await;
        for group in GROUPS {
            let (required, mut earlier) = (self.required.borrow()[&group].clone(), Vec::new());
            for host in &self.hosts {
                let problem = |what: String| Err(format!("group {group} on host {} {what}", host.id.0));
                if self.deleted.borrow().contains(&(host.id, group)) && lock(&host.opened).contains(&group) {
                    return problem("was deleted, and has been created again".into());
                }
                let Some(state) = self.state(host, group, true).await else {
                    continue;
                };
                let writes = Markers::from_iter(state.iter().copied());
                if !required.is_subset(&writes) {
                    return problem(format!("lacks the writes {:?}", &required - &writes));
                }
                if writes.len() < state.len() || !state.starts_with(&earlier) {
                    return problem(format!("has {state:?} after another had {earlier:?}"));
                }
                earlier = state;
            }
        }
        Ok(())
    }

    /// Whether, within `limit`, a group is at rest on hosts that have their data, and takes a write on each.
    pub async fn becomes_healthy(&self, group: GroupId, limit: Duration) -> bool {
        let began = Instant::now();
        while began.elapsed() < limit {
            let placement = self.placement(group);
            let mut is_healthy = !placement.is_empty();
            for host in placement.into_iter().map(|id| self.host(id)) {
                let _turn = self.traffic.lock().await;
                is_healthy = is_healthy
                    && !host.is_lost.get()
                    && host.groups().is_some_and(|groups| !groups.is_moving(group))
                    && self.write(host, group).await;
            }
            if is_healthy {
                return true;
            }
            sleep(Duration::from_millis(500)).await;
        }
        false
    }

    /// Notes the replicas of a group at rest that are gone from their hosts.
    pub async fn note_deletions(&self, group: GroupId) {
        sleep(Duration::from_secs(1)).await;
        let placement = self.placement(group);
        for host in self
            .available()
            .into_iter()
            .filter(|host| !placement.contains(&host.id))
        {
            if host
                .groups()
                .is_some_and(|groups| !groups.local().contains(&group) && !groups.is_moving(group))
            {
                lock(&host.opened).remove(&group);
                self.deleted.borrow_mut().insert((host.id, group));
            }
        }
    }
}
