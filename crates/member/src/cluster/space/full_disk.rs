//! What the cluster does about full disks. While any is full, the members survey each other every second, and
//! [`capacity`](crate::gate::capacity) decides.
//!
//! - If a quorum has space, a member with a full disk *withdraws*: it hands over leadership, is not ready and refuses
//!   clients. The others continue without an alarm.
//! - Otherwise the leader raises NOSPACE for the full voters, since they may be unable to propose it themselves.
//!
//! The leader's count prevails, so that a member which has merely lost one link does not stop the cluster. Members of
//! version 0.1.2 and earlier refuse the survey. They count as having space, because they raise their own alarm.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_admin::cluster::EventKind;
use quorate_base::NodeId;
use quorate_env::JoinSet;
use quorate_kv::{Alarm, AlarmAction};
use tokio::time::{Instant, timeout};

use super::{SETTLED, alarm_of, alarms, propose};
use crate::Cluster;
use crate::gate::capacity::{Capacity, Disk, Report, Situation};
use crate::store::peer_requests::{self, Refusal, Request};

/// The pause between two looks at the disk, and between two surveys.
const INTERVAL: Duration = Duration::from_secs(1);

/// Watches the disks until the member stops.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let mut status = cluster.member.status.clone();
    let mut monitor = Monitor {
        cluster: cluster.clone(),
        disk: Disk::Room,
        full_at: Instant::now(),
        has_caught_up: false,
        announced: false,
        alarm_change: JoinSet::new(),
        transfer: JoinSet::new(),
    };
    while !status.borrow_and_update().stopping {
        monitor.look_at_disk().await;
        monitor.survey().await;
        monitor.announce();
        quorate_env::select! {
            changed = status.changed() => if changed.is_err() { return },
            () = cluster.gate.disks.changed.notified() => {}
            () = tokio::time::sleep(INTERVAL) => {}
        }
    }
}

struct Monitor {
    cluster: Arc<Cluster>,
    disk: Disk,
    /// When the disk was last seen full.
    full_at: Instant,
    has_caught_up: bool,
    /// Whether the last event said that the disk is full.
    announced: bool,
    /// These may take until their timeout, so they run beside the surveys, one of each at a time.
    alarm_change: JoinSet<()>,
    transfer: JoinSet<()>,
}

impl Monitor {
    async fn look_at_disk(&mut self) {
        let cluster = &self.cluster;
        let was_full = self.disk != Disk::Room;
        if cluster.member.disk_full() {
            let status = cluster.member.status.borrow();
            let is_exhausted = status.space == quorate::Space::Out || status.restoring;
            self.disk = if is_exhausted { Disk::Exhausted } else { Disk::Full };
            (self.full_at, self.has_caught_up) = (Instant::now(), false);
        } else if was_full {
            self.disk = Disk::Recovering;
            self.publish_disk();
            if !self.has_caught_up {
                self.has_caught_up = matches!(timeout(INTERVAL, cluster.sync()).await, Ok(Ok(())));
            }
            if self.has_caught_up && self.full_at.elapsed() >= SETTLED && !cluster.member.disk_full() {
                tracing::info!("this member has disk space again, and has caught up");
                self.disk = Disk::Room;
            }
        }
        if !was_full && self.disk != Disk::Room {
            cluster.gate.disks.has_been_full.store(true, Relaxed);
            tracing::error!("this member's disk is full: free space on it, or enlarge it");
        }
        self.publish_disk();
    }

    fn publish_disk(&self) {
        let mut known = self.cluster.gate.disks.known();
        known.own.disk = self.disk;
        let own = known.own;
        known.note(self.cluster.id(), own);
    }

    /// Records an event. The event log takes none while the member replays its log.
    fn announce(&mut self) {
        let is_full = self.disk != Disk::Room;
        if is_full != self.announced && self.cluster.lifecycle().is_serving() {
            self.announced = is_full;
            let name = &self.cluster.member.config.name;
            let message = if is_full {
                format!("the disk of {name} is full")
            } else {
                format!("{name} has disk space again")
            };
            self.cluster
                .records
                .events
                .record(EventKind::Alarm, None, message);
        }
    }

    /// Asks the others about their disks, if any disk is full, and acts on the answers.
    async fn survey(&mut self) {
        let cluster = self.cluster.clone();
        if !self.is_survey_needed() {
            return self.publish(None, false, Vec::new());
        }
        let refusers = self.ask_all().await;
        let (id, leader, membership) = (cluster.id(), cluster.leader(), cluster.member.membership());
        let known = cluster.gate.disks.known();
        let peers = known.peers.iter().map(|(id, (report, _))| (*id, report.disk));
        let disks: BTreeMap<_, _> = peers.chain([(id, self.disk)]).collect();
        let leaders_count = leader.and_then(|leader| known.peers.get(&leader)?.0.capacity);
        let below_quota = known.were_full.iter().filter(|(_, at_quota)| !**at_quota);
        // A member may have gone down with its alarm before this one started. Its store is as large as this one's.
        let peers = cluster.node().status().peers;
        let is_down = |id: &&NodeId| !peers[*id].connected && !known.were_full.contains_key(*id);
        let down = peers.keys().filter(is_down).filter(|_| !known.own.at_quota);
        let below_quota = below_quota.map(|(id, _)| id).chain(down);
        let below_quota: Vec<Alarm> = below_quota.map(|id| alarm_of(*id)).collect();
        drop(known);

        let has_witness = cluster
            .node()
            .witness()
            .is_some_and(|it| it.is_ready || it.copies.is_some());
        let capacity = leaders_count.unwrap_or_else(|| Capacity::of(&membership, &disks, has_witness));
        let voters = || disks.iter().filter(|(id, _)| membership.is_voter(**id));
        let full = voters().filter(|(_, disk)| **disk >= Disk::Full);
        let full: Vec<Alarm> = full.map(|(id, _)| alarm_of(*id)).collect();
        let situation = Situation {
            disk: self.disk,
            capacity,
            is_voter: membership.is_voter(id),
            was_withdrawn: cluster.is_withdrawn(),
            has_caught_up: self.has_caught_up,
            leader: leader.and_then(|leader| disks.get(&leader).copied()),
        };
        let pending = if capacity == Capacity::Stalled {
            full.clone()
        } else {
            Vec::new()
        };
        self.publish(Some(capacity), situation.withdraws(), pending);

        if leader.is_some_and(|leader| leader == id || refusers.contains(&leader)) {
            match capacity {
                Capacity::Short => self.change_alarms(AlarmAction::Activate, full),
                Capacity::Enough if cluster.member.store_status.no_space_alarm() => {
                    self.change_alarms(AlarmAction::Deactivate, below_quota);
                }
                _ => {}
            }
        }
        if leader == Some(id) && cluster.is_withdrawn() {
            let with_room = voters().filter(|(_, disk)| **disk == Disk::Room);
            self.hand_over(with_room.map(|(id, _)| *id));
        }
    }

    fn is_survey_needed(&self) -> bool {
        // A member that is slow to answer keeps its last report for a while.
        let lifetime = self.cluster.member.cut_off_after().max(3 * INTERVAL);
        let mut known = self.cluster.gate.disks.known();
        known.peers.retain(|_, (_, at)| at.elapsed() < lifetime);
        let is_any_down = || {
            self.cluster
                .node()
                .status()
                .peers
                .values()
                .any(|peer| !peer.connected)
        };
        self.disk != Disk::Room
            || known.peers.values().any(|(report, _)| report.disk != Disk::Room)
            // The alarm of a member that has gone down must end when the others are a quorum.
            || self.cluster.member.store_status.no_space_alarm() && (!known.were_full.is_empty() || is_any_down())
    }

    /// Exchanges reports with all members. Returns those that do not know the request.
    async fn ask_all(&self) -> BTreeSet<NodeId> {
        let cluster = &self.cluster;
        let request = Request::Space(Bytes::copy_from_slice(&cluster.gate.disks.known().own.encode()));
        let membership = cluster.member.membership();
        let peers = membership
            .members
            .keys()
            .copied()
            .filter(|id| *id != cluster.id());
        let asked = peers.map(async |peer| {
            let response = peer_requests::send::<Bytes>(cluster.own_store(), peer, &request);
            let response = timeout(cluster.member.config.election.max(INTERVAL), response)
                .await
                .ok()?;
            let mut known = cluster.gate.disks.known();
            match response.map(|bytes| Report::decode(&bytes)) {
                Ok(Some(report)) => drop(known.heard(peer, report)),
                Err(Refusal::NotTaken) => {
                    known.heard(peer, Report::default());
                    return Some(peer);
                }
                _ => drop(known.peers.remove(&peer)),
            }
            None
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    fn publish(&self, capacity: Option<Capacity>, withdraws: bool, pending: Vec<Alarm>) {
        let disks = &self.cluster.gate.disks;
        disks.is_stalled.store(!pending.is_empty(), Relaxed);
        {
            let mut known = disks.known();
            (known.own.capacity, known.pending) = (capacity, pending);
        }
        if disks.is_withdrawn.swap(withdraws, Relaxed) != withdraws {
            disks.withdrawn.send_replace(withdraws);
            if withdraws {
                tracing::warn!("refusing clients until this member has disk space; other members serve them");
            } else {
                tracing::info!("serving clients again");
            }
        }
    }

    /// Raises or clears those of `wanted` that need it.
    fn change_alarms(&mut self, action: AlarmAction, wanted: Vec<Alarm>) {
        let cluster = self.cluster.clone();
        spawn_if_idle(&mut self.alarm_change, async move {
            let (active, raises) = (
                alarms(&cluster).await.unwrap_or_default(),
                action == AlarmAction::Activate,
            );
            for alarm in wanted
                .into_iter()
                .filter(|alarm| active.contains(alarm) != raises)
            {
                let member = format!("{:x}", alarm.member);
                if raises {
                    tracing::error!(
                        member,
                        "the disk is full, and no majority has space: raising the NOSPACE alarm; writes are \
                         refused until space is freed"
                    );
                } else {
                    tracing::info!(member, "a majority has space: clearing the NOSPACE alarm");
                }
                propose(&cluster, action, alarm).await;
            }
        });
    }

    /// The node does this itself when its log lacks space, but knows nothing of the store.
    fn hand_over(&mut self, candidates: impl Iterator<Item = NodeId>) {
        let (handle, status) = (self.cluster.node().clone(), self.cluster.node().status());
        let matched = |id: &NodeId| status.peers.get(id).and_then(|peer| peer.matched);
        if let Some(successor) = candidates.max_by_key(matched) {
            spawn_if_idle(&mut self.transfer, async move {
                handle.transfer_from_full_disk(successor);
                // A leader takes no proposals during an attempt, so the next one waits.
                tokio::time::sleep(SETTLED).await;
            });
        }
    }
}

fn spawn_if_idle(tasks: &mut JoinSet<()>, task: impl Future<Output = ()> + Send + 'static) {
    tasks.try_join_next();
    if tasks.is_empty() {
        tasks.spawn(task);
    }
}
