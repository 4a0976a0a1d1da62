//! A group loses its majority and is recovered under faults. The lost replicas return with their hosts, so they may
//! form a majority again, and must not affect the recovered group.

use quorate_base::{GroupId, NodeId};
use quorate_node::Boot;
use quorate_node::groups::{Command, Recovery};

use super::lifecycle::Stage;
use super::storage::Work;
use super::world::World;
use crate::failure::Failure;

impl World {
    /// The cluster must be at rest. All writes so far must then survive, and the group gets no others meanwhile.
    pub fn lose_majority(&mut self) {
        let group = self.random_group();
        let Some(source) = self.random_host_of(group) else {
            return;
        };
        for host in self.host_ids().into_iter().filter(|host| *host != source) {
            if self.rng.coin() {
                self.fail_replica(host, group);
            }
        }
        self.oracle.recovering = Some((group, self.oracle.last_applied(group)));
        let (version, hosts) = (self.oracle.catalog.version(group), self.random_replicas());
        self.submit(&Command::Recover {
            group,
            version,
            source,
            is_restore: false,
            hosts,
        });
    }

    /// The abandoned replica on a host that hears nothing from the catalog while the faults last.
    pub fn unaware_of(&self, host: NodeId) -> Option<(GroupId, NodeId)> {
        let (group, _) = self.oracle.recovering.filter(|_| self.now < self.active_until)?;
        let id = self.hosts[&host].process.as_ref()?.slots.get(&group)?.id;
        let recovery = self.oracle.catalog.placement(group).ok()?.recovery()?;
        (recovery.abandons(id) && !self.params.seed.is_multiple_of(3)).then_some((group, id))
    }

    pub fn begin_recovery(&mut self, group: GroupId, recovery: Recovery) {
        let host = recovery.source.host;
        self.stop_replica(host, group, Stage::Creating);
        self.queue(host, group, recovery.source.id, Work::Recover(recovery));
        self.maybe_lose_power_soon(host);
    }

    pub fn replica_recovered(
        &mut self,
        host: NodeId,
        group: GroupId,
        id: NodeId,
        boot: Boot,
    ) -> Result<(), Failure> {
        if let Err(error) = self.start_replica(host, group, id, None, boot) {
            return self.disk_failed(host, &*error);
        }
        let process = self.hosts[&host].process.as_ref().expect("the host is running");
        self.oracle
            .replica_started(host, group, &process.replicas[&group])?;
        self.follow_catalog(host)
    }
}
