//! The faults and operations that strike a group, and the numbering of their pairs.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use quorate::{GroupError, NodeId, ProposeError, ReplicaState};
use tokio::time::sleep;

use super::fleet::{AIMED, Fleet, PATIENCE};
use super::host::{DATA, Host};
use super::operator::Backup;
use crate::world::{Countdown, Tree};

/// At most this many hosts lose their data, so that the catalog keeps its majority.
const MAX_LOST: usize = 2;

/// A fault of some of a group's hosts, or an operation on the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// Their processes end.
    Down,
    /// They are killed and started again.
    Restart,
    /// Their power fails during a disk operation.
    PowerFailure,
    /// They are cut off, get writes that they cannot commit, and go down while the others continue.
    Isolated,
    /// They start again without their data.
    Wiped,
    /// They start again on older copies.
    RolledBack,
    /// Their disks fill up.
    FullDisk,
    /// Bits of their checkpoints flip.
    CorruptState,
    /// The group gets other hosts.
    Move,
    /// A majority goes down, and the group is recovered from the rest.
    Recovery,
    /// The group is removed or loses its majority, and is restored from a snapshot.
    Restore,
}

/// Which hosts of the group a fault strikes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// That of its leader.
    Leader,
    /// Another.
    Follower,
    /// So many that the rest is no majority.
    Majority,
    /// All hosts of the run.
    All,
}

/// One combination. The seed of a run chooses the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Case {
    /// The events, in order.
    pub events: [(Event, Target); 2],
    /// The second event strikes while the hosts react to the first.
    pub overlaps: bool,
}

impl Case {
    /// The number of ordered pairs of events. As many consecutive seeds have each of them.
    pub const PAIRS: u64 = 11 * 11;

    /// The case of a seed. 32 times [`PAIRS`](Case::PAIRS) consecutive seeds have each case once.
    pub fn of(seed: u64) -> Case {
        use Event::*;
        let events = [
            Down,
            Restart,
            PowerFailure,
            Isolated,
            Wiped,
            RolledBack,
            FullDisk,
            CorruptState,
            Move,
            Recovery,
            Restore,
        ];
        let targets = [Target::Leader, Target::Follower, Target::Majority, Target::All];
        let pair = (seed % Case::PAIRS * 37 % Case::PAIRS) as usize;
        let variant = ((seed / Case::PAIRS % 32) as usize + pair * 7) % 32;
        Case {
            events: [
                (events[pair / 11], targets[variant % 4]),
                (events[pair % 11], targets[variant / 4 % 4]),
            ],
            overlaps: variant >= 16,
        }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [(first, on), (second, then_on)] = self.events;
        write!(
            f,
            "{first:?}({on:?}), {} {second:?}({then_on:?})",
            if self.overlaps { "meanwhile" } else { "later" }
        )
    }
}

/// What the events need from before the first one.
pub struct Past {
    pub backup: Backup,
    pub copies: Vec<Option<Tree>>,
}

impl<'a> Fleet<'a> {
    fn choose(&self, target: Target, placement: &[NodeId]) -> Vec<&Host<'a>> {
        let mut hosts = self.available();
        hosts.retain(|host| target == Target::All || placement.contains(&host.id));
        let leads = |host: &&Host| {
            host.groups()
                .and_then(|groups| groups.get(AIMED))
                .is_some_and(|it| it.status().is_leader())
        };
        match target {
            Target::Leader => hosts.into_iter().max_by_key(leads).into_iter().collect(),
            Target::Follower => hosts.into_iter().min_by_key(leads).into_iter().collect(),
            Target::Majority => hosts.into_iter().take(placement.len().div_ceil(2)).collect(),
            Target::All => hosts,
        }
    }

    /// Whether a fault has struck this host, and still affects it or has overlapped the other event.
    fn is_impaired(&self, id: &NodeId) -> bool {
        let (host, struck) = (self.host(*id), self.struck.borrow());
        let lasts = host.groups().is_none() || host.is_lost.get() || host.volume.is_filled();
        struck.contains(&(Event::CorruptState, *id))
            || (lasts || self.events_overlap.get()) && struck.iter().any(|(_, it)| it == id)
    }

    /// Fails if the event does not take place, unless the other one has taken away something that it needs.
    pub async fn strike(&self, (event, target): (Event, Target), past: &Past) -> Result<(), String> {
        let (world, placement) = (self.world, self.placement(AIMED));
        let mut hosts = self.choose(target, &placement);
        let has_candidates = !hosts.is_empty();
        if matches!(event, Event::Wiped | Event::RolledBack) {
            hosts.truncate(MAX_LOST - self.hosts.iter().filter(|host| host.is_lost.get()).count());
        }
        let ids: Vec<NodeId> = hosts.iter().map(|host| host.id).collect();
        world.journal.log("fault", &format!("{event:?} {ids:?}"));
        if !matches!(event, Event::Move | Event::Recovery | Event::Restore) {
            self.struck.borrow_mut().extend(ids.iter().map(|id| (event, *id)));
        }
        let mut result = Ok(());
        match event {
            Event::Move | Event::Recovery | Event::Restore => {
                return self.operate(event, &placement, past).await;
            }
            _ if hosts.is_empty() => {
                // With candidates, the other event has reached `MAX_LOST`.
                let is_explained = has_candidates || placement.iter().all(|id| self.is_impaired(id));
                return world.missed(format!("{event:?} finds no host"), is_explained);
            }
            Event::Down | Event::Restart => hosts.iter().for_each(|host| host.kill()),
            Event::FullDisk => hosts.iter().for_each(|host| host.volume.fill(Some(0))),
            Event::Isolated => self.isolate(&hosts).await,
            Event::PowerFailure => self.cut_power(&hosts).await,
            Event::Wiped | Event::RolledBack => {
                for host in &hosts {
                    host.kill();
                    let copy = past.copies[host.id.0 as usize - 1].clone();
                    host.volume
                        .replace(DATA, copy.filter(|_| event == Event::RolledBack));
                    host.is_lost.set(true);
                }
                self.deleted.borrow_mut().retain(|(host, _)| !ids.contains(host));
            }
            Event::CorruptState => {
                result = Err(format!("{event:?} finds no file"));
                for host in &hosts {
                    let files = || {
                        host.volume
                            .list(DATA)
                            .into_iter()
                            .filter(|name| name.starts_with("group-1."))
                    };
                    // A shutdown need not write a checkpoint.
                    if files().count() == 0 && host.groups().is_some_and(|groups| groups.get(AIMED).is_some())
                    {
                        host.call(PATIENCE, |groups| async move {
                            groups.get(AIMED)?.checkpoint().await.ok()
                        })
                        .await;
                    }
                    host.stop().await;
                    for name in files() {
                        host.volume.corrupt(Path::new(DATA).join(name), 1);
                        result = Ok(());
                    }
                }
            }
        }
        if !matches!(event, Event::Down | Event::FullDisk | Event::Isolated) {
            for host in hosts {
                world.pause(1..1000).await;
                host.start();
            }
        }
        let is_moving = self.events_overlap.get() && self.operations.get() > 0;
        let is_struck_twice = |id| self.struck.borrow().iter().filter(|(_, it)| it == id).count() > 1;
        result.or_else(|miss| world.missed(miss, is_moving || ids.iter().all(is_struck_twice)))
    }

    pub async fn isolate(&self, hosts: &[&Host<'a>]) {
        for host in hosts {
            host.isolate(true);
            // None of these can be acknowledged.
            (0..30).for_each(|_| drop(self.write(host, AIMED)));
        }
        sleep(Duration::from_secs(2)).await;
        hosts.iter().for_each(|host| host.kill());
    }

    async fn cut_power(&self, hosts: &[&Host<'a>]) {
        for host in hosts {
            host.volume.arm(Countdown::draw(self.world));
            // A deletion need not be durable.
            self.deleted.borrow_mut().retain(|(id, _)| *id != host.id);
        }
        self.world.pause(1..1000).await;
        hosts.iter().for_each(|host| host.lose_power());
    }

    async fn operate(&self, event: Event, placement: &[NodeId], past: &Past) -> Result<(), String> {
        use GroupError::*;
        let is_second = self.operations.get() > 0 || !self.struck.borrow().is_empty();
        self.operations.set(self.operations.get() + 1);
        let is_removed = event == Event::Restore && self.world.coin();
        if is_removed && let Some(through) = self.available().first() {
            let removed = through.call(PATIENCE * 10, async |groups| groups.remove(AIMED).await);
            removed.await;
        } else if event != Event::Move {
            // Hosts that an earlier fault has stopped come back, with what they had then.
            let stopped = Vec::from_iter(self.hosts.iter().filter(|host| !host.is_running()));
            for host in self.choose(Target::Majority, &self.placement(AIMED)) {
                host.kill();
                self.struck.borrow_mut().push((Event::Down, host.id));
            }
            sleep(Duration::from_secs(3)).await;
            stopped.iter().for_each(|host| host.start());
            sleep(Duration::from_secs(5)).await;
        }
        let impaired = |ids: &[NodeId]| ids.iter().filter(|id| self.is_impaired(id)).count();
        let all = Vec::from_iter(self.hosts.iter().map(|host| host.id));
        let missed = |miss: String, is_explained: bool| {
            self.has_failed_operation.set(true);
            let lacks_catalog = impaired(&all) > MAX_LOST;
            // The hosts that this event has stopped are no excuse by themselves.
            let is_disturbed = is_second || self.events_overlap.get();
            self.world
                .missed(miss, is_disturbed && (is_explained || lacks_catalog))
        };
        let Some(through) = self.available().first().copied() else {
            return missed(format!("{event:?} finds no host"), false);
        };
        let to = self.choose_hosts(through);
        let outcome = match event {
            Event::Move => self.relocate(through, AIMED, to.clone()).await,
            Event::Recovery => self.recover(through, AIMED, to.clone()).await,
            _ => self.restore(through, AIMED, to.clone(), &past.backup).await,
        };
        let is_explained = match &outcome {
            Some(Ok(())) => {
                if event == Event::Move {
                    self.note_deletions(AIMED).await;
                }
                return Ok(());
            }
            // Two operations ask for different things.
            _ if self.events_overlap.get() && self.operations.get() > 1 => true,
            Some(Err(Stopped | Failed(..) | Snapshot(..))) => self.is_impaired(&through.id),
            Some(Err(HostDown(host) | Undecided { host, .. } | Stuck { host, .. })) => self.is_impaired(host),
            Some(Err(NoReplica(_))) => impaired(placement) == placement.len(),
            Some(Err(HasQuorum(_))) => {
                let now = self.placement(AIMED);
                let running = now.iter().filter(|id| self.host(**id).is_running()).count();
                2 * running > now.len()
            }
            // The catalog's leader may have failed with the request.
            Some(Err(Unavailable(error))) => !matches!(error, ProposeError::NotDone(_)) && impaired(&all) > 0,
            // A source must save its state to skip the lost indexes, even if it is not one of the new hosts.
            Some(Err(Unfinished(report, why)))
                if event == Event::Recovery
                    && self.host(report.source).volume.is_filled()
                    && matches!(**why, Stuck { host, state: ReplicaState::OutOfSpace, .. } if host == report.source) =>
            {
                true
            }
            None | Some(Err(NoQuorum(_) | Unfinished(..))) => {
                let lacks_majority = event == Event::Move && 2 * impaired(placement) >= placement.len();
                lacks_majority || to.voters.iter().any(|id| self.is_impaired(id))
            }
            Some(Err(_)) => false,
        };
        missed(format!("{event:?} returns {outcome:?}"), is_explained)
    }
}
