//! The catalog: the replicated record of which hosts have each group. It is the state machine of group 0, so
//! two callers cannot bootstrap rival groups under one ID.
//!
//! Hosts follow it and never undo it. A host that restarts replays the catalog from an older state, in which a
//! replica that it has since deleted still exists. Creating that replica again, empty, would let it vote twice.
//! So a host must create no replica until its catalog has caught up by a linearizable read, and must delete one
//! only when it [is obsolete](Catalog::is_obsolete), which stays true for ever.

mod bytes;
mod reshape;

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::{GroupId, NodeId};
use thiserror::Error;

use super::envelope::HOST;
use super::placement::{Placement, Replica, ReplicaSet};

/// The most replicas of a group.
pub const MAX_REPLICAS: usize = 9;

/// The feature level of group 0 that the commands from [`Command::Place`] on need.
pub const RESHAPE_LEVEL: u32 = 5;

/// A change of the catalog. Each can be repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Creates a group.
    Create {
        /// An ID that was never used.
        group: GroupId,
        /// One for each replica, in any order.
        hosts: Vec<NodeId>,
    },
    /// Begins to replace a replica by a new one on another host.
    Move {
        /// The group.
        group: GroupId,
        /// The host that gives the group up.
        from: NodeId,
        /// The host that gets it.
        to: NodeId,
    },
    /// The group has committed the configuration that this version of its placement asks for.
    Settle {
        /// The group.
        group: GroupId,
        /// The version.
        version: u64,
    },
    /// Removes a group permanently.
    Remove(GroupId),
    /// Whether a host is drained: it hands over its leaderships and gets no new replicas.
    Drain(NodeId, bool),
    /// Only advances group 0's log. Peers recognize an old copy of a data directory by that log's length, so a
    /// host proposes this regularly while its other groups write.
    Tick,
    /// Begins to change a group's replicas to these.
    Place(GroupId, ReplicaSet),
    /// Returns a group to the hosts that it had before the change in progress.
    Cancel(GroupId),
    /// The group has removed replicas that its placement lists, so their hosts must start over with new ones.
    Renew {
        /// The group.
        group: GroupId,
        /// The version of its placement.
        version: u64,
        /// Their IDs.
        replicas: Vec<NodeId>,
    },
    /// Begins a [`Recovery`](super::Recovery).
    Recover {
        /// The group.
        group: GroupId,
        /// The [version](Catalog::version) on which the caller has based its choice.
        version: u64,
        /// The host from whose data the group continues.
        source: NodeId,
        /// Whether that is a snapshot for a new replica, instead of the host's present replica.
        is_restore: bool,
        /// The group's hosts afterwards.
        hosts: ReplicaSet,
    },
    /// Skips the replica IDs that the lost end of a recovered catalog's log may have assigned.
    SkipIds,
}

/// Why the catalog refused a command. It is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CatalogError {
    /// The lowest and the highest ID are reserved.
    #[error("group ID {0} is reserved")]
    Reserved(GroupId),
    /// The list of hosts is empty, too long, or has duplicates.
    #[error("a group needs between 1 and {MAX_REPLICAS} distinct hosts")]
    Hosts,
    /// The group was created on other hosts.
    #[error("group {0} already exists, and was created on other hosts")]
    Exists(GroupId),
    /// There is no such group.
    #[error("group {0} does not exist")]
    NotFound(GroupId),
    /// The group was removed.
    #[error("group {0} was removed, and its ID cannot be reused")]
    Removed(GroupId),
    /// The group has no replica on this host.
    #[error("the group has no replica on host {:#x}", .0.0)]
    NoReplica(NodeId),
    /// The group has a replica on this host, possibly one that is moving away.
    #[error("the group already has a replica on host {:#x}", .0.0)]
    HasReplica(NodeId),
    /// This host is drained.
    #[error("host {:#x} is drained and gets no new replicas", .0.0)]
    Drained(NodeId),
    /// Another request has changed the group's replicas.
    #[error("the replicas of group {0} have changed in the meantime")]
    Changed(GroupId),
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    groups: BTreeMap<GroupId, Placement>,
    removed: BTreeSet<GroupId>,
    /// The generation that each removed group had reached, unless it is 0.
    generations: BTreeMap<GroupId, u64>,
    drained: BTreeSet<NodeId>,
    /// For how many groups each host is the preferred leader. Hosts with none are absent.
    preferred: BTreeMap<NodeId, usize>,
}

impl Command {
    /// The group whose placement it may change.
    pub fn group(&self) -> Option<GroupId> {
        match self {
            Command::Create { group, .. }
            | Command::Move { group, .. }
            | Command::Settle { group, .. }
            | Command::Renew { group, .. }
            | Command::Recover { group, .. }
            | Command::Place(group, _)
            | Command::Cancel(group)
            | Command::Remove(group) => Some(*group),
            Command::Drain(..) | Command::Tick | Command::SkipIds => None,
        }
    }
}

impl Catalog {
    /// Applies a committed command.
    pub fn apply(&mut self, command: &Command) -> Result<(), CatalogError> {
        match *command {
            Command::Create { group, ref hosts } => self.create(group, hosts)?,
            Command::Move { group, from, to } => self.begin_move(group, from, to)?,
            Command::Settle { group, version } => {
                let current = self.groups.get_mut(&group);
                if let Some(placement) = current.filter(|placement| placement.next_id == version) {
                    (placement.retiring, placement.previous) = (Vec::new(), None);
                }
            }
            Command::Remove(group) if self.removed.contains(&group) => {}
            Command::Remove(group) => {
                self.placement(group)?;
                let placement = self.take(group);
                self.keep_generation(group, &placement);
                self.removed.insert(group);
            }
            Command::Drain(host, true) => drop(self.drained.insert(host)),
            Command::Drain(host, false) => drop(self.drained.remove(&host)),
            Command::Tick => {}
            Command::Place(group, ref hosts) => self.place(group, hosts)?,
            Command::Cancel(group) => self.change_to(group, &self.placement(group)?.settled()),
            Command::Renew {
                group,
                version,
                ref replicas,
            } => self.renew(group, version, replicas),
            Command::Recover {
                group,
                version,
                source,
                is_restore,
                ref hosts,
            } => self.recover(group, version, (source, is_restore), hosts)?,
            Command::SkipIds => self.skip_ids(),
        }
        Ok(())
    }

    /// The placement of a group that exists.
    pub fn placement(&self, group: GroupId) -> Result<&Placement, CatalogError> {
        match self.groups.get(&group) {
            Some(placement) => Ok(placement),
            None if self.removed.contains(&group) => Err(CatalogError::Removed(group)),
            None => Err(CatalogError::NotFound(group)),
        }
    }

    /// All groups, in order.
    pub fn groups(&self) -> impl Iterator<Item = (GroupId, &Placement)> {
        self.groups.iter().map(|(group, placement)| (*group, placement))
    }

    /// The hosts that are drained.
    pub fn drained(&self) -> &BTreeSet<NodeId> {
        &self.drained
    }

    /// Whether this replica will never be needed again, so that its host may delete it. A replica that the
    /// catalog does not know yet is not obsolete.
    pub fn is_obsolete(&self, group: GroupId, replica: NodeId) -> bool {
        match self.groups.get(&group) {
            Some(placement) => {
                replica.0 < placement.next_id && placement.replicas().all(|known| known.id != replica)
            }
            None => self.removed.contains(&group) && replica.0 < self.version(group),
        }
    }

    fn create(&mut self, group: GroupId, hosts: &[NodeId]) -> Result<(), CatalogError> {
        if group == GroupId::ZERO || group == HOST {
            return Err(CatalogError::Reserved(group));
        }
        let distinct: BTreeSet<NodeId> = hosts.iter().copied().collect();
        if distinct.len() != hosts.len() || !(1..=MAX_REPLICAS).contains(&hosts.len()) {
            return Err(CatalogError::Hosts);
        }
        match self.placement(group) {
            Ok(known) if known.founders.iter().copied().collect::<BTreeSet<_>>() == distinct => return Ok(()),
            Ok(_) => return Err(CatalogError::Exists(group)),
            Err(CatalogError::NotFound(_)) => {}
            Err(removed) => return Err(removed),
        }
        if let Some(host) = distinct.intersection(&self.drained).next() {
            return Err(CatalogError::Drained(*host));
        }
        // Replica IDs follow the order of preference, because the lowest ID campaigns first. The second choice
        // rotates, so that a lost host's groups spread over all others.
        let mut founders: Vec<NodeId> = distinct.into_iter().collect();
        let first = self.least_preferred(founders.iter().copied());
        founders[..=first].rotate_right(1);
        let shift = self.preferences(founders[0]) % (founders.len() - 1).max(1);
        founders[1..].rotate_left(shift);
        self.put(group, Placement::founded_by(founders));
        Ok(())
    }

    fn begin_move(&mut self, group: GroupId, from: NodeId, to: NodeId) -> Result<(), CatalogError> {
        let placement = self.placement(group)?;
        let Some(position) = placement.hosts().position(|host| host == from) else {
            return self.move_learner(group, from, to);
        };
        if placement.replica_on(to).is_some() {
            return Err(CatalogError::HasReplica(to));
        }
        if self.drained.contains(&to) {
            return Err(CatalogError::Drained(to));
        }
        let mut placement = self.take(group);
        let id = NodeId(placement.next_id);
        placement.next_id += 1;
        let old = std::mem::replace(&mut placement.target[position], Replica { id, host: to });
        placement.retiring.push(old);
        self.put_balanced(group, placement);
        Ok(())
    }

    fn put_balanced(&mut self, group: GroupId, mut placement: Placement) {
        let first = self.least_preferred(placement.hosts());
        placement.target[..=first].rotate_right(1);
        self.put(group, placement);
    }

    fn preferences(&self, host: NodeId) -> usize {
        self.preferred.get(&host).copied().unwrap_or(0)
    }

    /// The position of the first host that is the preferred leader of the fewest groups.
    fn least_preferred(&self, hosts: impl Iterator<Item = NodeId>) -> usize {
        let least = hosts.enumerate().min_by_key(|(_, host)| self.preferences(*host));
        least.expect("a group has a host").0
    }

    fn put(&mut self, group: GroupId, placement: Placement) {
        *self.preferred.entry(placement.target[0].host).or_default() += 1;
        self.groups.insert(group, placement);
    }

    fn take(&mut self, group: GroupId) -> Placement {
        let placement = self
            .groups
            .remove(&group)
            .expect("the caller has found the group");
        let host = placement.target[0].host;
        match self.preferences(host) {
            1 => self.preferred.remove(&host),
            count => self.preferred.insert(host, count - 1),
        };
        placement
    }
}
