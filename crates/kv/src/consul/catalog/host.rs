//! What belongs to a *host*: the machine that would run an agent in Consul.
//!
//! A host is known by its client's address, the [origin](Record::origin) of its registrations. It has the node of that
//! name, and every instance that it has registered, although one with an address of its own is on another node.
//! `resolve` finds one of them by its ID. The rules here concern them all.

use bytes::Bytes;

use super::draft::Draft;
use super::rows::{self, key, named};
use super::{Check, Id, Listing, Record, Service};
use crate::consul::State;
use crate::error::Error;
use crate::reserved::Limit;
use crate::rules::range::unlimited;

/// The ID of the check that stands for the maintenance of a node.
pub const NODE_MAINTENANCE: &str = "_node_maintenance";

impl Check {
    /// Whether it is a check of a node, other than its maintenance.
    pub(super) fn is_of_host(&self) -> bool {
        self.service_id.is_empty() && self.id != NODE_MAINTENANCE
    }
}

impl Record {
    /// The maintenance of this node, if it covers the whole host of that name. It then has an epoch.
    pub(super) fn host_maintenance(&self) -> Option<&Check> {
        self.check(NODE_MAINTENANCE)
            .filter(|check| check.epoch != 0 && !check.is_monitored())
    }
}

/// Whether some of these nodes are two other than the host's own. Its address may then be a load balancer's.
pub(super) fn spans_hosts<'a>(host: &str, nodes: impl Iterator<Item = &'a str>) -> bool {
    let mut others = nodes.filter(|node| !node.eq_ignore_ascii_case(host));
    others
        .next()
        .is_some_and(|first| others.any(|node| node != first))
}

impl Listing {
    /// Like [`hides_hosts`](Listing::hides_hosts), for the listed instances only.
    pub fn spans_hosts(&self, host: &str) -> bool {
        spans_hosts(host, self.instances.iter().map(|instance| &instance.node[..]))
    }
}

impl State<'_> {
    /// The checks of a host, including its maintenance, that cover its instances on another node.
    pub(super) fn checks_of_host(&self, host: &str, node: &str) -> Result<Vec<Check>, Error> {
        let Some(mut own) = self.record(&named(rows::NODES, host))? else {
            return Ok(Vec::new());
        };
        let is_maintained = own.host_maintenance().is_some();
        let is_checked = own.checks.iter().any(Check::is_of_host) && self.coverage(host)?.covers(host, node);
        own.checks.retain(|check| {
            if check.is_of_host() {
                is_checked
            } else {
                is_maintained
            }
        });
        Ok(own.checks)
    }
}

impl Draft<'_> {
    /// The keys of the host's stored instances whose ID begins with `id`.
    pub(super) fn instances_of(&self, host: &str, id: &str, max: usize) -> Result<Vec<Bytes>, Error> {
        let prefix = [
            &key(rows::BY_ORIGIN, &[host]),
            Id::Service(id.to_owned()).part().as_bytes(),
        ]
        .concat();
        unlimited(self.state.links(&prefix, max, &mut { Limit::NONE }, |_| true))
    }

    /// The counters of the shared IDs that a deregistration makes unique again: a client has removed the older of a
    /// host's two instances with one ID, so the other is the same instance at its new address. Two hosts
    /// behind a load balancer would look the same, which is why they need unique IDs.
    pub(super) fn ended_ambiguities(&self) -> Result<Vec<Bytes>, Error> {
        let mut counters = Vec::new();
        for (old, new) in self.changes().filter(|(old, _)| !old.origin.is_empty()) {
            let Some(service) = &old.service else { continue };
            let (own, records) = (old.row(), named(rows::INSTANCES, &service.name));
            for id in old
                .ids()
                .filter(|id| new.is_none_or(|new| new.ids().all(|kept| kept != *id)))
            {
                let (id, counter) = (id.part(), old.shared_by_origin(&id.part()));
                if self.state.counter(&counter)? != 2 {
                    continue;
                }
                let both = self.first_linked(&key(rows::BY_ORIGIN, &[&old.origin, &id]), &records, 2)?;
                if let Some(row) = both.iter().find(|row| **row != own)
                    && let Some(other) = self.state.record(row)?
                    && other.create_index > old.create_index
                    && other.service.is_some_and(|other| other.id == service.id)
                {
                    counters.push(counter);
                }
            }
        }
        Ok(counters)
    }

    /// Takes the instance that a registration on another node replaces, and returns its checks.
    ///
    /// The host must have exactly one instance with the ID, in the same service. An ID that equals the service's name is
    /// the default on all hosts, which one load balancer may hide. It replaces only an instance that is gone anyway.
    pub(super) fn take_moved(&mut self, host: &str, node: &str, new: &Service) -> Result<Vec<Check>, Error> {
        let [row] = &self.instances_of(host, &format!("{}\0", new.id), 2)?[..] else {
            return Ok(Vec::new());
        };
        let Some(old) = self.state.record(row)? else {
            return Ok(Vec::new());
        };
        let is_same_service = rows::service_in(row).is_some_and(|name| name.eq_ignore_ascii_case(&new.name));
        let is_shared = self
            .state
            .counter(&old.shared_by_origin(&Id::Service(new.id.clone()).part()))?
            > 0;
        let is_unique = !new.id.eq_ignore_ascii_case(&new.name) && !is_shared;
        if old.node.eq_ignore_ascii_case(node) || !is_same_service || !is_unique && old.removed_at().is_none()
        {
            return Ok(Vec::new());
        }
        *self.entry(row)? = None;
        Ok(old.checks)
    }
}
