//! Changes of a group's replicas, as their caller sees them. The group's leader carries them out; this file waits for
//! that, and reports what prevents it.

use std::collections::BTreeMap;

use quorate_base::{GroupId, Index, NodeId, StateMachine};
use quorate_node::groups::{Command, Placement, ReplicaSet, ReplicaState};

use super::Groups;
use super::error::GroupError;
use super::inspect::{Reports, has_quorum, progress, stranded_voter};

/// An obstacle is reported when this many checks in a row, an election timeout apart, have found it.
const MAX_CHECKS: u32 = 15;
/// The same for work whose length depends on the size of the state.
const MAX_LONG_CHECKS: u32 = 300;

/// What a caller does about hosts that are down.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outages {
    Await,
    Report,
}

/// For how many checks each replica has been in its state, and the group has had no majority.
#[derive(Default)]
struct Checks {
    states: BTreeMap<NodeId, (ReplicaState, u32)>,
    without_quorum: u32,
    /// For how many checks no voter could supply the state, while the intact replicas stayed at `progress`.
    stranded: u32,
    progress: Vec<(Index, Index)>,
}

impl Checks {
    fn is_stuck(&self, host: NodeId, outages: Outages) -> bool {
        self.states.get(&host).is_some_and(|(state, checks)| match state {
            ReplicaState::Failed(_) => true,
            ReplicaState::Running | ReplicaState::Joining | ReplicaState::Unknown => false,
            ReplicaState::Unreachable | ReplicaState::Absent if outages == Outages::Await => false,
            ReplicaState::Opening | ReplicaState::Restoring | ReplicaState::Repairing => {
                *checks >= MAX_LONG_CHECKS
            }
            _ => *checks >= MAX_CHECKS,
        })
    }

    fn add(
        &mut self,
        group: GroupId,
        placement: &Placement,
        reports: Reports,
        outages: Outages,
    ) -> Result<(), GroupError> {
        self.without_quorum = if has_quorum(placement, &reports) {
            0
        } else {
            self.without_quorum + 1
        };
        if self.without_quorum >= MAX_CHECKS && outages == Outages::Report {
            return Err(GroupError::NoQuorum(group));
        }
        let (settled, wanted) = (placement.settled(), placement.wanted());
        let votes = |host: &NodeId| reports.values().any(|report| report.voters.contains(host));
        let new_voters = wanted
            .voters
            .iter()
            .filter(|host| !(settled.voters.contains(host) && votes(host)));
        let new: Vec<NodeId> = new_voters
            .chain(wanted.learners.difference(&settled.learners))
            .copied()
            .collect();
        let awaits_host =
            outages == Outages::Await && reports.values().any(|it| it.state == ReplicaState::Unreachable);
        let is_still = std::mem::replace(&mut self.progress, progress(&reports)) == self.progress;
        let stranded = stranded_voter(placement, &reports).filter(|_| is_still && !awaits_host);
        self.stranded = stranded.map_or(0, |_| self.stranded + 1);
        // A damaged replica still votes. Its repair matters only if the change relies on its state.
        let removes_voter = !settled.voters.is_subset(&wanted.voters);
        let mut unrepairable = Vec::new();
        for (host, mut report) in reports {
            if report.obstacle.is_some() && !awaits_host && !placement.is_abandoned(host) {
                unrepairable.push(host);
            }
            if placement.is_abandoned(host) && report.state != ReplicaState::Unreachable {
                // It is about to be renewed or deleted.
                report.state = ReplicaState::Unknown;
            }
            let before = self
                .states
                .remove(&host)
                .filter(|before| before.0 == report.state);
            self.states
                .insert(host, (report.state, before.map_or(1, |before| before.1 + 1)));
        }
        // The change needs all new replicas, and a majority both of the old and of the new voters.
        let is_stuck = |host: &&NodeId| self.is_stuck(**host, outages);
        unrepairable
            .retain(|host| self.states[host].1 >= MAX_CHECKS && (removes_voter || new.contains(host)));
        let is_useless = |host: &&NodeId| is_stuck(host) || unrepairable.contains(host);
        let old = Vec::from_iter(settled.voters.iter().filter(is_stuck));
        let kept = Vec::from_iter(wanted.voters.iter().filter(is_useless));
        let majorities = [(old, &settled.voters), (kept, &wanted.voters)].into_iter();
        let lacking = majorities.filter(|(stuck, all)| 2 * stuck.len() >= all.len());
        let stranded = stranded.iter().filter(|_| self.stranded >= MAX_CHECKS);
        let stuck = new
            .iter()
            .filter(is_useless)
            .chain(lacking.flat_map(|(stuck, _)| stuck));
        let first = stuck.chain(stranded).next().copied();
        match first {
            Some(host) => Err(GroupError::Stuck {
                group,
                host,
                state: self.states[&host].0.clone(),
            }),
            None => Ok(()),
        }
    }
}

impl<S: StateMachine> Groups<S> {
    /// Moves a group's replica from one host to another. The old replica stays until the new one has applied the log,
    /// and the group keeps serving meanwhile. `from` may be down.
    ///
    /// This waits without a time limit for hosts that are down. Once begun, the move continues after a crash, an error or
    /// if this future is dropped. It can be [canceled](Groups::cancel_move), or redirected by relocating from `to` to a
    /// third host.
    ///
    /// If `to` has a replica and `from` has none, the call counts as a repetition and only waits for the move.
    ///
    /// # Errors
    /// [`GroupError::Stuck`] if the new replica fails or blocks, or if too many are damaged: see [`diagnose`](Groups::diagnose).
    /// Also if both hosts have a replica or neither has, if `to`
    /// is unknown or drained, or if the group is removed or the move redirected meanwhile.
    pub async fn relocate(&self, group: GroupId, from: NodeId, to: NodeId) -> Result<(), GroupError> {
        self.check_hosts(&[to]).await?;
        self.submit(Command::Move { group, from, to }).await?;
        self.settled(group, Outages::Await, |hosts| hosts.contains(to))
            .await
    }

    /// Changes a group's voters and learners to these, and returns when that is complete. It replaces any change in
    /// progress. Like a [move](Groups::relocate), it removes no voter before the new replicas work. A voter that becomes a
    /// learner starts over with an empty replica.
    ///
    /// # Errors
    /// As [`relocate`](Groups::relocate), but also if a host that the change needs stays down for 15 election timeouts.
    pub async fn set_replicas(&self, group: GroupId, hosts: ReplicaSet) -> Result<(), GroupError> {
        self.check_finalized().await?;
        self.check_hosts(&Vec::from_iter(hosts.hosts())).await?;
        self.submit(Command::Place(group, hosts.clone())).await?;
        self.settled(group, Outages::Report, |wanted| *wanted == hosts)
            .await
    }

    /// Returns a group to the hosts that it had before the change in progress, if there is one.
    ///
    /// # Errors
    /// As [`set_replicas`](Groups::set_replicas).
    pub async fn cancel_move(&self, group: GroupId) -> Result<(), GroupError> {
        self.check_finalized().await?;
        self.submit(Command::Cancel(group)).await?;
        self.settled(group, Outages::Report, |_| true).await
    }

    /// A group's voters and learners after any change in progress, according to the local copy of the catalog.
    pub fn replicas(&self, group: GroupId) -> Option<ReplicaSet> {
        Some(self.placement(group).ok()?.wanted())
    }

    /// Waits until the group's change is complete, or is no longer the intended one.
    pub(super) async fn settled(
        &self,
        group: GroupId,
        outages: Outages,
        is_intended: impl Fn(&ReplicaSet) -> bool + Sync,
    ) -> Result<(), GroupError> {
        let check = || match self.catalog.lock().placement(group) {
            Ok(placement) if !is_intended(&placement.wanted()) => Some(Err(GroupError::Redirected(group))),
            Ok(placement) => (!placement.is_moving()).then_some(Ok(())),
            Err(error) => Some(Err(error.into())),
        };
        tokio::select! {
            biased;
            settled = self.slots.wait(group, check) => settled,
            Err(obstacle) = self.find_obstacle(group, outages) => Err(obstacle),
        }
    }

    async fn find_obstacle(
        &self,
        group: GroupId,
        outages: Outages,
    ) -> Result<std::convert::Infallible, GroupError> {
        let mut checks = Checks::default();
        loop {
            for _ in 0..MAX_CHECKS {
                tokio::time::sleep(self.config.election).await;
                let placement = self.placement(group)?;
                checks.add(group, &placement, self.reports(group, &placement).await, outages)?;
            }
            if outages == Outages::Report {
                // No change completes without the catalog.
                self.catch_up().await?;
            }
        }
    }
}
