//! Which instances the checks of a [host](super::host) cover, besides those on its own node.
//!
//! A host that is named in `X-Forwarded-For` is one machine, so its checks cover all its instances. The address of a
//! connection may be a load balancer's, so there they cover one other node, and follow its instances when they move.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;

use super::Record;
use super::draft::{Draft, Rows};
use super::rows::{self, key, named};
use crate::consul::State;
use crate::error::Error;

/// The value of a row in [`rows::CHECKED_HOSTS`]. The default covers nothing.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Coverage {
    /// The origin of the instances. It differs from the name of the node with the checks at most in case.
    #[prost(string, tag = "1")]
    host: String,
    /// Whether its instances are covered on all nodes.
    #[prost(bool, tag = "2")]
    is_whole: bool,
    /// Otherwise the nodes on which they are, in lower case.
    #[prost(string, repeated, tag = "3")]
    nodes: Vec<String>,
    /// Whether the origin has added an instance at a second address, as a load balancer does. `nodes` is then final,
    /// so that no other host inherits the checks when the instances of a dead one are removed.
    #[prost(bool, tag = "4")]
    is_final: bool,
}

impl Coverage {
    pub fn covers(&self, origin: &str, node: &str) -> bool {
        let is_node = |name: &String| name.eq_ignore_ascii_case(node);
        self.host == origin && !is_node(&self.host) && (self.is_whole || self.nodes.iter().any(is_node))
    }
}

impl State<'_> {
    /// What the checks of a node cover.
    pub(super) fn coverage(&self, node: &str) -> Result<Coverage, Error> {
        let value = self.value(&named(rows::CHECKED_HOSTS, node))?;
        Coverage::decode(value.unwrap_or_default())
            .map_err(|_| Error::Storage("cannot decode a row of Consul's catalog".to_owned()))
    }
}

impl Draft<'_> {
    /// The nodes of the host's stored instances, other than its own. An instance that the command moves does not count.
    fn other_nodes(&self, host: &str) -> Result<Vec<String>, Error> {
        let moved = self.moved_row();
        let instances = self.instances_of(host, "", usize::MAX)?;
        let nodes = instances
            .iter()
            .filter(|row| Some(*row) != moved.as_ref())
            .filter_map(|row| rows::node_in(row))
            .filter(|node| !node.eq_ignore_ascii_case(host));
        Ok(Vec::from_iter(BTreeSet::from_iter(nodes.map(str::to_owned))))
    }

    /// The key of the instance that [`take_moved`](Draft::take_moved) has taken.
    fn moved_row(&self) -> Option<Bytes> {
        self.changes()
            .find(|(_, new)| new.is_none())
            .map(|(old, _)| old.row())
    }

    /// Decides the coverage when a host registers a check on its own node.
    pub(super) fn cover_host(&mut self, host: &str, is_whole: bool) -> Result<(), Error> {
        let old = self.state.coverage(host)?;
        let mut new = Coverage {
            host: host.to_owned(),
            is_whole: is_whole || old.is_whole && old.host == host,
            ..Coverage::default()
        };
        if !new.is_whole {
            new.nodes = self.other_nodes(host)?;
        }
        // The proposer has seen at most one node, but another registration may have overtaken this one.
        if new.nodes.len() > 1 {
            new.nodes.truncate(1);
            new.is_final = true;
            if old.host == host {
                new = old;
            }
        }
        self.coverage = Some(new);
        Ok(())
    }

    /// Decides it before a host puts an instance on a node. Returns whether that node becomes covered.
    pub(super) fn cover_node(&mut self, host: &str, node: &str) -> Result<bool, Error> {
        let mut coverage = self.state.coverage(host)?;
        if coverage.host != host
            || coverage.is_final
            || host.eq_ignore_ascii_case(node)
            || coverage.covers(host, node)
        {
            return Ok(false);
        }
        let mut nodes = self.other_nodes(host)?;
        let is_same_host = nodes.is_empty() || self.moved_row().is_some();
        if is_same_host {
            nodes.push(node.to_ascii_lowercase());
            coverage.nodes = nodes;
        } else {
            coverage.is_final = true;
        }
        self.coverage = Some(coverage);
        Ok(is_same_host)
    }

    /// Writes the coverage, which lasts until the host's last check is gone. Returns the keys of the indexes that must
    /// rise because instances on other nodes now show other checks.
    pub(super) fn write_coverage(&self, rows: &mut Rows) -> Result<BTreeSet<Bytes>, Error> {
        let versions = |node: Option<&Record>| {
            let checks = node.into_iter().flat_map(|node| &node.checks);
            Vec::from_iter(
                checks
                    .filter(|check| check.is_of_host())
                    .map(|check| check.modify_index),
            )
        };
        let mut indexes = BTreeSet::new();
        for (old, new) in self.changes().filter(|(old, _)| old.host.is_some()) {
            let remaining = versions(new);
            if versions(Some(old)) != remaining {
                let coverage = self.state.coverage(&old.node)?;
                self.add_indexes(&coverage, &Coverage::default(), &mut indexes)?;
                if remaining.is_empty() && !coverage.host.is_empty() {
                    rows.insert(named(rows::CHECKED_HOSTS, &old.node), None);
                }
            }
        }
        if let Some(new) = &self.coverage
            && let old = self.state.coverage(&new.host)?
            && old != *new
        {
            rows.insert(
                named(rows::CHECKED_HOSTS, &new.host),
                Some(new.encode_to_vec().into()),
            );
            self.add_indexes(&old, new, &mut indexes)?;
            self.add_indexes(new, &old, &mut indexes)?;
        }
        Ok(indexes)
    }

    /// Adds the indexes of the instances that only `coverage` covers. It never visits all instances of a load balancer.
    fn add_indexes(
        &self,
        coverage: &Coverage,
        except: &Coverage,
        indexes: &mut BTreeSet<Bytes>,
    ) -> Result<(), Error> {
        let host = &coverage.host;
        let mut instances = Vec::new();
        if coverage.is_whole {
            instances = self.instances_of(host, "", usize::MAX)?;
        }
        for node in &coverage.nodes {
            for row in self.instances_on(node)? {
                if self
                    .state
                    .record(&row)?
                    .is_some_and(|record| record.origin == *host)
                {
                    instances.push(row);
                }
            }
        }
        for row in instances {
            if let Some((service, node)) = rows::service_in(&row).zip(rows::node_in(&row))
                && coverage.covers(host, node)
                && !except.covers(host, node)
            {
                indexes.extend([named(rows::SERVICE_INDEX, service), key(rows::ALL_INDEX, &[])]);
            }
        }
        Ok(())
    }
}
