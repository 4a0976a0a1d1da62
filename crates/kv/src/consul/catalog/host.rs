//! What belongs to a *host*: the machine that would run an agent in Consul.
//!
//! A host is known by its client's address, the [origin](Record::origin) of its registrations. It has the node of that
//! name, and every instance that it has registered, although one with an address of its own is on another node.
//! `resolve` finds one of them by its ID. The rules here concern them all.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::draft::{Draft, Rows};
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
    /// The host whose instances the checks of a node cover. Its name differs from the node's at most in case.
    fn host_checked_by(&self, node: &str) -> Result<Option<String>, Error> {
        let host = self.value(&named(rows::CHECKED_HOSTS, node))?;
        Ok(host.map(|host| String::from_utf8_lossy(&host).into_owned()))
    }

    /// The checks that cover all instances of a host, including its maintenance.
    pub(super) fn checks_of_host(&self, host: &str) -> Result<Vec<Check>, Error> {
        let Some(mut node) = self.record(&named(rows::NODES, host))? else {
            return Ok(Vec::new());
        };
        let is_maintained = node.host_maintenance().is_some();
        let is_checked =
            node.checks.iter().any(Check::is_of_host) && self.host_checked_by(host)?.as_deref() == Some(host);
        node.checks.retain(|check| {
            if check.is_of_host() {
                is_checked
            } else {
                is_maintained
            }
        });
        Ok(node.checks)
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

    /// Marks a host as checked until its last check is gone. Returns the keys of the indexes that must rise because
    /// instances on other nodes now show other checks.
    pub(super) fn mark_checked_hosts(&self, rows: &mut Rows) -> Result<BTreeSet<Bytes>, Error> {
        let versions = |node: Option<&Record>| {
            let checks = node.into_iter().flat_map(|node| &node.checks);
            Vec::from_iter(
                checks
                    .filter(|check| check.is_of_host())
                    .map(|check| check.modify_index),
            )
        };
        let mut hosts = Vec::new();
        for (old, new) in self.changes().filter(|(old, _)| old.host.is_some()) {
            let remaining = versions(new);
            if versions(Some(old)) != remaining
                && let Some(host) = self.state.host_checked_by(&old.node)?
            {
                if remaining.is_empty() {
                    rows.insert(named(rows::CHECKED_HOSTS, &host), None);
                }
                hosts.push(host);
            }
        }
        if let Some(host) = &self.checked_host
            && let former = self.state.host_checked_by(host)?
            && former.as_ref() != Some(host)
        {
            rows.insert(named(rows::CHECKED_HOSTS, host), Some(host.clone().into()));
            hosts.extend(former.into_iter().chain([host.clone()]));
        }
        let mut indexes = BTreeSet::new();
        for host in hosts {
            for row in self.instances_of(&host, "", usize::MAX)? {
                if let Some((service, node)) = rows::service_in(&row).zip(rows::node_in(&row))
                    && !node.eq_ignore_ascii_case(&host)
                {
                    indexes.extend([named(rows::SERVICE_INDEX, service), key(rows::ALL_INDEX, &[])]);
                }
            }
        }
        Ok(indexes)
    }

    /// The counters of the shared IDs that a deregistration makes unique again: a client has removed the older of a
    /// host's two instances with one ID, so the other is the same instance at its new address.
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
