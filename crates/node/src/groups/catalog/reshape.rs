//! The catalog's commands that go beyond replacing one voter: arbitrary sets of replicas, and recoveries.
//!
//! A removed group can be restored. Its replica IDs then continue in the next *generation*, their upper 32 bits, so
//! that the earlier replicas stay obsolete and a replayed removal does not apply to the new ones.

use quorate_base::{GroupId, NodeId};

use super::{Catalog, CatalogError, MAX_REPLICAS};
use crate::groups::envelope::HOST;
use crate::groups::placement::{Placement, Replica, ReplicaSet};
use crate::groups::recovery::Recovery;

const GENERATION_SHIFT: u32 = 32;
/// More IDs than the lost end of a log can have assigned in one group.
const SKIPPED_IDS: u64 = 1 << 20;

impl Catalog {
    /// A number that rises with each change of a group's replicas. The group need not exist.
    pub fn version(&self, group: GroupId) -> u64 {
        match self.groups.get(&group) {
            Some(placement) => placement.next_id,
            None => (self.generations.get(&group).unwrap_or(&0) + 1) << GENERATION_SHIFT,
        }
    }

    pub(super) fn keep_generation(&mut self, group: GroupId, placement: &Placement) {
        if let generation @ 1.. = placement.next_id >> GENERATION_SHIFT {
            self.generations.insert(group, generation);
        }
    }

    fn check_hosts(&self, group: GroupId, hosts: &ReplicaSet) -> Result<(), CatalogError> {
        if hosts.voters.is_empty()
            || hosts.hosts().count() > MAX_REPLICAS
            || !hosts.voters.is_disjoint(&hosts.learners)
        {
            return Err(CatalogError::Hosts);
        }
        let is_new = |host| {
            self.groups
                .get(&group)
                .is_none_or(|known| known.replica_on(host).is_none())
        };
        let drained = hosts
            .hosts()
            .find(|host| self.drained.contains(host) && is_new(*host));
        drained.map_or(Ok(()), |host| Err(CatalogError::Drained(host)))
    }

    pub(super) fn place(&mut self, group: GroupId, hosts: &ReplicaSet) -> Result<(), CatalogError> {
        self.placement(group)?;
        self.check_hosts(group, hosts)?;
        self.change_to(group, hosts);
        Ok(())
    }

    pub(super) fn change_to(&mut self, group: GroupId, hosts: &ReplicaSet) {
        if self.groups[&group].wanted() != *hosts {
            let mut placement = self.take(group);
            placement.change_to(hosts);
            self.put_balanced(group, placement);
        }
    }

    /// A move whose source is not a voter. If it is not a learner either, this may be a repetition.
    pub(super) fn move_learner(
        &mut self,
        group: GroupId,
        from: NodeId,
        to: NodeId,
    ) -> Result<(), CatalogError> {
        let placement = self.placement(group)?;
        let mut hosts = placement.wanted();
        if !hosts.learners.remove(&from) {
            return hosts
                .contains(to)
                .then_some(())
                .ok_or(CatalogError::NoReplica(from));
        }
        if placement.replica_on(to).is_some() {
            return Err(CatalogError::HasReplica(to));
        }
        self.place(group, &hosts.with_learners([to]))
    }

    pub(super) fn renew(&mut self, group: GroupId, version: u64, replicas: &[NodeId]) {
        let Some(placement) = self
            .groups
            .get_mut(&group)
            .filter(|known| known.next_id == version)
        else {
            return;
        };
        placement.previous = Some(Box::new(placement.settled()));
        for replica in placement.target.iter_mut().chain(&mut placement.learners) {
            if replicas.contains(&replica.id) {
                replica.id = NodeId(placement.next_id);
                placement.next_id += 1;
            }
        }
    }

    pub(super) fn recover(
        &mut self,
        group: GroupId,
        version: u64,
        (host, is_restore): (NodeId, bool),
        hosts: &ReplicaSet,
    ) -> Result<(), CatalogError> {
        if group == GroupId::ZERO || group == HOST {
            return Err(CatalogError::Reserved(group));
        }
        if version != self.version(group) {
            let last = self.groups.get(&group).and_then(Placement::recovery);
            let is_repeated = last.is_some_and(|last| {
                (last.fence.0, last.source.host, last.is_restore()) == (version, host, is_restore)
            });
            return is_repeated.then_some(()).ok_or(CatalogError::Changed(group));
        }
        self.check_hosts(group, hosts)?;
        let source = if is_restore {
            Replica {
                id: NodeId(version + 1),
                host,
            }
        } else {
            self.placement(group)?
                .replica_on(host)
                .ok_or(CatalogError::NoReplica(host))?
        };
        let before = self.groups.contains_key(&group).then(|| self.take(group));
        let others = before.iter().flat_map(Placement::replicas);
        let mut placement = Placement {
            target: vec![source],
            learners: Vec::new(),
            retiring: others.filter(|replica| replica.host != host).collect(),
            founders: before.map_or_else(
                || hosts.voters.iter().copied().collect(),
                |before| before.founders,
            ),
            next_id: version + 2,
            previous: Some(Box::new(ReplicaSet::new([host]))),
            recovery: Some(Recovery {
                source,
                fence: NodeId(version),
            }),
        };
        placement.change_to(hosts);
        self.removed.remove(&group);
        self.generations.remove(&group);
        self.put_balanced(group, placement);
        Ok(())
    }

    /// Also has each leader compare its configuration with the placement, since it may have followed a lost change.
    pub(super) fn skip_ids(&mut self) {
        for placement in self.groups.values_mut() {
            placement.previous = Some(Box::new(placement.settled()));
            placement.next_id += SKIPPED_IDS;
        }
    }
}
