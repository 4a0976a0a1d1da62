//! Says why a group does not work, and which one action helps. It judges the replicas' reports by the same rules as
//! moves and recoveries do, so that they accept what it advises.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_base::{DamageKind, GroupId, Index, NodeId, StateMachine};
use quorate_node::groups::{Placement, ReplicaReport, ReplicaSet, ReplicaState};

use super::Groups;
use super::error::GroupError;
use super::inspect::{Reports, has_quorum, is_intact, is_unseen, lacks_space, stranded_voter, voters};
use super::recovery::best_source;

/// A remedy is named only if it still applies after this many election timeouts.
const CONFIRM_AFTER: u32 = 3;

/// The result of [`Groups::diagnose`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupDiagnosis {
    /// What is wrong.
    pub cause: GroupCause,
    /// What to do next.
    pub remedy: GroupRemedy,
    /// The reports on which this is based, by host.
    pub replicas: BTreeMap<NodeId, ReplicaReport>,
}

/// What is wrong with a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupCause {
    /// A majority is running, but a replica does not serve, or a change of the replicas is incomplete.
    Degraded,
    /// Too few of the voters are running.
    NoQuorum,
    /// Voters are damaged, and no running voter has an intact state that can catch up.
    NoIntactVoter,
}

/// What an operator should do about a group. A [`ReplicaSet`] is smaller than the group if too few hosts are free.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupRemedy {
    /// Work is in progress. Ask again later.
    Wait,
    /// Start or reconnect these hosts. If that is impossible, ask again and name them as lost.
    Start(Vec<NodeId>),
    /// Free space on the disks of these hosts.
    FreeSpace(Vec<NodeId>),
    /// Fix what has stopped or blocked the replicas on these hosts, and restart them. Their data may be intact.
    Restart(Vec<NodeId>),
    /// Call [`Groups::set_replicas`] with these hosts. That deletes the other replicas, but keeps a diverged state.
    SetReplicas(ReplicaSet),
    /// Call [`Groups::recover`] with these hosts.
    Recover(ReplicaSet),
    /// The states on these hosts are readable, but have diverged. Stop the host with the right one, delete its file
    /// `group-<group>.<replica>-repairs`, and start it.
    ChooseState(Vec<NodeId>),
    /// No usable data is left. Call [`Groups::restore`] with these hosts and a backup.
    Restore(ReplicaSet),
}

impl fmt::Display for GroupDiagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = match self.cause {
            GroupCause::Degraded => "the group is degraded",
            GroupCause::NoQuorum => "the group has lost its majority",
            GroupCause::NoIntactVoter => "no running voter of the group has a usable state",
        };
        let (action, hosts) = match &self.remedy {
            GroupRemedy::Wait => return write!(f, "{cause}: wait for the work in progress"),
            GroupRemedy::Start(hosts) => ("start", hosts.clone()),
            GroupRemedy::FreeSpace(hosts) => ("free disk space on", hosts.clone()),
            GroupRemedy::Restart(hosts) => ("fix and restart", hosts.clone()),
            GroupRemedy::SetReplicas(set) => ("call `set_replicas` with", set.hosts().collect()),
            GroupRemedy::Recover(set) => ("`recover` it to", set.hosts().collect()),
            GroupRemedy::ChooseState(hosts) => ("choose one of the diverged states on", hosts.clone()),
            GroupRemedy::Restore(set) => ("`restore` a backup to", set.hosts().collect()),
        };
        let hosts = Vec::from_iter(hosts.iter().map(|host| format!("host {:#x}", host.0)));
        write!(f, "{cause}: {action} {}", hosts.join(", "))
    }
}

impl<S: StateMachine> Groups<S> {
    /// Says what is wrong with a group and what to do next, or `None` if all its replicas serve and it is not moving.
    /// This changes nothing. It takes several election timeouts unless the group is healthy.
    ///
    /// `lost` has the hosts that you have stopped and given up **permanently**. No remedy discards the data of any other
    /// host that is down.
    ///
    /// # Errors
    /// If the catalog cannot be reached or does not have the group, or an upgrade from 0.1.2 is not finalized.
    /// [`GroupError::NoDestination`] if no host could take the group.
    pub async fn diagnose(
        &self,
        group: GroupId,
        lost: &[NodeId],
    ) -> Result<Option<GroupDiagnosis>, GroupError> {
        let Some(first) = self.diagnose_once(group, lost).await? else {
            return Ok(None);
        };
        tokio::time::sleep(self.config.election * CONFIRM_AFTER).await;
        let mut second = self.diagnose_once(group, lost).await?;
        if let Some(second) = second.as_mut().filter(|second| second.remedy != first.remedy) {
            second.remedy = GroupRemedy::Wait;
        }
        Ok(second)
    }

    async fn diagnose_once(
        &self,
        group: GroupId,
        lost: &[NodeId],
    ) -> Result<Option<GroupDiagnosis>, GroupError> {
        self.check_finalized().await?;
        let placement = self.placement(group)?;
        let replicas = self.confirmed_reports(group, &placement).await?;
        let cause = if stranded_voter(&placement, &replicas).is_some() {
            GroupCause::NoIntactVoter
        } else if !has_quorum(&placement, &replicas) {
            GroupCause::NoQuorum
        } else if placement.is_moving() || replicas.values().any(|it| it.state != ReplicaState::Running) {
            GroupCause::Degraded
        } else {
            return Ok(None);
        };
        let hosts = self.root.status().membership;
        let drained = self.catalog.lock().drained().clone();
        let is_spare = |host: &NodeId| {
            !replicas.contains_key(host) && !drained.contains(host) && self.router.is_up(*host)
        };
        let mut spares = Vec::from_iter(hosts.members.keys().copied().filter(is_spare));
        // The groups of a lost host must not all go to the same one.
        let first = group.0.checked_rem(spares.len() as u64).unwrap_or(0);
        spares.rotate_left(first as usize);
        let situation = Situation {
            placement: &placement,
            reports: &replicas,
            lost,
            spares,
        };
        let remedy = situation.remedy(cause).ok_or(GroupError::NoDestination(group))?;
        Ok(Some(GroupDiagnosis {
            cause,
            remedy,
            replicas,
        }))
    }
}

struct Situation<'a> {
    placement: &'a Placement,
    reports: &'a Reports,
    lost: &'a [NodeId],
    /// The hosts that could take a new replica.
    spares: Vec<NodeId>,
}

impl Situation<'_> {
    /// The remedies that keep more data come first. `None` if no host could take the group.
    fn remedy(&self, cause: GroupCause) -> Option<GroupRemedy> {
        use ReplicaState::*;
        let (placement, reports, wanted) = (self.placement, self.reports, self.placement.wanted());
        let serves = cause == GroupCause::Degraded
            && voters(placement, reports)
                .iter()
                .any(|(_, report)| report.state == Running);
        let hosts_with = |has: fn(&ReplicaReport) -> bool| {
            let matters = |host: &NodeId| !self.lost.contains(host) && (!serves || wanted.contains(*host));
            let hosts = reports
                .keys()
                .filter(|host| matters(host) && has(&reports[*host]));
            Some(Vec::from_iter(hosts.copied())).filter(|hosts| !hosts.is_empty())
        };
        if let Some(hosts) = hosts_with(|it| it.state == Unreachable) {
            return Some(GroupRemedy::Start(hosts));
        }
        if let Some(hosts) = hosts_with(lacks_space) {
            return Some(GroupRemedy::FreeSpace(hosts));
        }
        if serves {
            let is_broken = |host: NodeId| match &reports[&host] {
                // It is about to be renewed.
                report if placement.is_abandoned(host) => report.state == Unreachable,
                report => report.state.is_down() || report.state == Blocked || report.obstacle.is_some(),
            };
            if !wanted.hosts().any(is_broken) {
                return Some(GroupRemedy::Wait);
            }
            return self.hosts_without(is_broken).map(GroupRemedy::SetReplicas);
        }
        if let Some(hosts) = hosts_with(|it| {
            // Only a restart shows whether a replica that has failed as diverged can vote and be repaired.
            let has_run = it.state.is_down() && it.applied > Index::ZERO;
            has_run
                || (it.damage.is_none() && (it.state.is_down() || matches!(it.state, Blocked | Repairing)))
        }) {
            return Some(GroupRemedy::Restart(hosts));
        }
        if cause == GroupCause::Degraded || reports.values().any(|report| is_unseen(&report.state)) {
            return Some(GroupRemedy::Wait);
        }
        // A recovery renews the damaged replicas, so their hosts can stay.
        let hosts = self.hosts_without(|_| false);
        if best_source(placement, reports).is_some() {
            return hosts.map(GroupRemedy::Recover);
        }
        match hosts_with(|it| it.damage == Some(DamageKind::Diverged)) {
            Some(diverged) => Some(GroupRemedy::ChooseState(diverged)),
            None => hosts.map(GroupRemedy::Restore),
        }
    }

    /// The wanted hosts, with others in place of those that are broken or lost.
    fn hosts_without(&self, is_broken: impl Fn(NodeId) -> bool) -> Option<ReplicaSet> {
        let wanted = self.placement.wanted();
        let mut retiring = Vec::from_iter(self.reports.keys().filter(|host| !wanted.contains(**host)));
        retiring.sort_by_key(|host| !is_intact(&self.reports[*host]));
        retiring.retain(|host| !is_broken(**host));
        let others = retiring.into_iter().chain(&self.spares);
        let mut others = others.filter(|host| !self.lost.contains(host)).copied();
        let mut replace = |hosts: &BTreeSet<NodeId>| {
            let stays = |host: &NodeId| !self.lost.contains(host) && !is_broken(*host);
            Vec::from_iter(
                hosts
                    .iter()
                    .filter_map(|host| if stays(host) { Some(*host) } else { others.next() }),
            )
        };
        let (mut voters, mut learners) = (replace(&wanted.voters), replace(&wanted.learners));
        if voters.is_empty() {
            voters.push(learners.pop()?);
        }
        Some(ReplicaSet::new(voters).with_learners(learners))
    }
}
