//! Reads the catalog as of one revision.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message;

use super::host::spans_hosts;
use super::rows::{self, key, named};
use super::{Agent, NODE_MAINTENANCE, Probe, Record, Service, Status};
use crate::auth::{Access, Auth};
use crate::consul::State;
use crate::keyspace::Keyspace;
use crate::keyspace::horizons::rows_with;
use crate::reserved::Limit;
use crate::rules::list::ListError;

/// Decoding a record takes about as long as visiting this many rows.
const RECORD_ROWS: usize = 4;

/// What to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// The names and tags of all services.
    Tags,
    /// The instances of a service.
    Service(String),
    /// All nodes.
    Nodes,
    /// A node and its instances.
    Node(String),
    /// The same for an agent's node, with the other instances that it has registered.
    Agent(Agent),
    /// The records that have a check with this status.
    WithStatus(Status),
    /// All records.
    All,
}

/// The result of a [`Query`]: what the user may read of it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Listing {
    /// It rises whenever the result changes, never falls, and is never 0.
    pub index: i64,
    /// The tags of each service.
    pub tags: BTreeMap<String, Vec<String>>,
    /// The nodes by name, including those of `instances`.
    pub nodes: BTreeMap<String, Record>,
    /// The instances.
    pub instances: Vec<Record>,
    /// For an [`Agent`]: whether its address has registered instances on several other nodes, as a load balancer's
    /// has. Those that the user may not read count too.
    pub hides_hosts: bool,
}

/// An instance in a [`Listing`].
#[derive(Clone, Copy, Debug)]
pub struct Instance<'a> {
    /// The record of its node.
    pub node: &'a Record,
    /// Its own record.
    pub record: &'a Record,
    /// Its attributes.
    pub service: &'a Service,
}

impl Query {
    /// The key of the row that is written whenever the result changes.
    pub fn index_row(&self) -> Bytes {
        match self {
            Query::Tags | Query::Nodes => key(rows::SERVICES_INDEX, &[]),
            Query::Service(name) => named(rows::SERVICE_INDEX, name),
            Query::Node(name) => named(rows::NODE_INDEX, name),
            Query::Agent(_) | Query::WithStatus(_) | Query::All => key(rows::ALL_INDEX, &[]),
        }
    }
}

impl Listing {
    /// The instances with their nodes.
    pub fn joined(&self) -> impl Iterator<Item = Instance<'_>> + Clone {
        self.instances.iter().filter_map(|record| {
            Some(Instance {
                node: self.nodes.get(&record.node)?,
                record,
                service: record.service.as_ref()?,
            })
        })
    }
}

impl<'a> Instance<'a> {
    /// The worst status of its own and its node's checks.
    pub fn status(&self) -> Status {
        self.node.status().min(self.record.status())
    }

    /// Its own address, or else its node's.
    pub fn address(&self) -> &'a str {
        let host = self
            .node
            .host
            .as_ref()
            .filter(|_| self.service.address.is_empty());
        host.map_or(&self.service.address, |host| &host.address)
    }
}

impl State<'_> {
    /// Runs a query. Unless the index exceeds `known`, the result has nothing else.
    pub fn catalog(&self, query: &Query, known: u64, limit: &mut Limit) -> Result<Listing, ListError> {
        self.check_user()?;
        if let Query::Service(name) = query {
            self.check_key(Access::Read, &rows::service_permission(name))?;
        }
        let floor = self.reader.horizons().horizon(Keyspace::Consul).floor;
        let index = self.indexed_row(&query.index_row())?.0.max(floor);
        let mut listing = Listing {
            index,
            ..Listing::default()
        };
        if index.cast_unsigned() <= known {
            return Ok(listing);
        }
        let mut hides_hosts = false;
        let mut add = |record, limit: &mut Limit| self.add(&mut listing, record, limit);
        match query {
            Query::Tags => listing.tags = self.tags(limit)?,
            Query::Service(name) => self.records(&named(rows::INSTANCES, name), limit, add)?,
            Query::Nodes => self.records(&key(rows::NODES, &[]), limit, add)?,
            Query::All => self.records(rows::RECORD_PREFIX, limit, add)?,
            Query::WithStatus(status) => self.records(rows::RECORD_PREFIX, limit, |record, limit| {
                if record.checks.iter().any(|check| check.status() == *status) {
                    add(record, limit)?;
                }
                Ok(())
            })?,
            Query::Node(node) | Query::Agent(Agent { node, .. }) => {
                let mut linked = self.links(&named(rows::BY_NODE, node), usize::MAX, limit, |_| true)?;
                if let Query::Agent(Agent {
                    origin: Some(origin), ..
                }) = query
                {
                    linked.extend(self.links(&key(rows::BY_ORIGIN, &[origin]), usize::MAX, limit, |_| true)?);
                    linked.sort();
                    linked.dedup();
                    hides_hosts = spans_hosts(origin, linked.iter().filter_map(|row| rows::node_in(row)));
                }
                for row in [named(rows::NODES, node)].iter().chain(&linked) {
                    limit.spend(RECORD_ROWS, 0)?;
                    self.record(row)?.map_or(Ok(()), |record| add(record, limit))?;
                }
            }
        }
        listing.hides_hosts = hides_hosts;
        if matches!(query, Query::Service(_) | Query::All) {
            self.add_host_checks(&mut listing, limit)?;
        }
        Ok(listing)
    }

    /// Gives the instances on other nodes the checks of their host.
    fn add_host_checks(&self, listing: &mut Listing, limit: &mut Limit) -> Result<(), ListError> {
        let mut hosts = BTreeMap::new();
        for Record {
            node, origin, checks, ..
        } in &mut listing.instances
        {
            if origin.is_empty() || origin.eq_ignore_ascii_case(node) {
                continue;
            }
            let place = (origin.clone(), node.clone());
            if !hosts.contains_key(&place) {
                let mut host = Record {
                    node: origin.clone(),
                    checks: self.checks_of_host(origin, node)?,
                    ..Record::default()
                };
                limit.spend(1 + host.checks.len(), 0)?;
                self.redact(&mut host);
                hosts.insert(place.clone(), host.checks);
            }
            let is_maintained = listing
                .nodes
                .get(node)
                .is_some_and(|node| node.check(NODE_MAINTENANCE).is_some());
            for check in hosts[&place]
                .iter()
                .filter(|check| check.is_of_host() || !is_maintained)
            {
                // The cache above may hold a second copy.
                limit.spend(0, 512 + 2 * check.encoded_len())?;
                checks.insert(checks.partition_point(|other| other.id < check.id), check.clone());
            }
        }
        Ok(())
    }

    /// Like [`catalog`](State::catalog) as if authentication were off: DNS has no credentials.
    pub fn public_catalog(&self, query: &Query, known: u64, limit: &mut Limit) -> Result<Listing, ListError> {
        let mut auth = Auth::default();
        auth.set_reserved_keys(self.auth.has_reserved_keys());
        State {
            reader: self.reader,
            auth: &auth,
            who: None,
        }
        .catalog(query, known, limit)
    }

    /// Visits the records whose keys have a prefix, regardless of permissions.
    pub fn records(
        &self,
        prefix: &[u8],
        limit: &mut Limit,
        mut visit: impl FnMut(Record, &mut Limit) -> Result<(), ListError>,
    ) -> Result<(), ListError> {
        let scanned = self.scan(prefix, b"", limit, |_, row, limit| {
            let value = self.reader.version(row.at)?.value;
            limit.spend(RECORD_ROWS + value.len() / 256, 0)?;
            visit(Record::from_row(&value)?, limit)
        });
        scanned.map(drop)
    }

    /// The first `wanted` values of the links with a prefix.
    pub(super) fn links(
        &self,
        prefix: &[u8],
        max: usize,
        limit: &mut Limit,
        wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<Vec<Bytes>, ListError> {
        let mut found = Vec::new();
        if self.auth.has_reserved_keys() {
            self.reader.layers.scan_keys::<ListError>(
                &rows_with(Bytes::copy_from_slice(prefix)),
                |_, row| {
                    limit.spend(1, 0)?;
                    if row.version != 0
                        && let target = self.reader.version(row.at)?.value
                        && wanted(&target)
                    {
                        limit.spend(0, target.len())?;
                        found.push(target);
                    }
                    Ok(if found.len() < max {
                        ControlFlow::Continue(())
                    } else {
                        ControlFlow::Break(())
                    })
                },
            )?;
        }
        Ok(found)
    }

    fn add(&self, listing: &mut Listing, mut record: Record, limit: &mut Limit) -> Result<(), ListError> {
        self.redact(&mut record);
        if record.service.is_none() {
            limit.spend(0, record.memory())?;
            listing.nodes.insert(record.node.clone(), record);
        } else if record.removed_at().is_none() && self.may_read(&record.permission_key()) {
            if !listing.nodes.contains_key(&record.node)
                && let Some(mut node) = self.record(&named(rows::NODES, &record.node))?
            {
                self.redact(&mut node);
                limit.spend(RECORD_ROWS, 0)?;
                listing.nodes.insert(record.node.clone(), node);
            }
            // A response repeats the node with each instance.
            limit.spend(
                0,
                record.memory() + listing.nodes.get(&record.node).map_or(0, Record::memory),
            )?;
            listing.instances.push(record);
        }
        Ok(())
    }

    /// Only a user who may replace a probe sees it.
    fn redact(&self, record: &mut Record) {
        if self.auth.is_enabled() && self.check_key(Access::Write, &record.permission_key()).is_err() {
            let probes = record
                .checks
                .iter_mut()
                .filter_map(|check| check.definition.probe.as_mut());
            probes.for_each(Probe::redact);
        }
    }

    fn tags(&self, limit: &mut Limit) -> Result<BTreeMap<String, Vec<String>>, ListError> {
        let mut tags = BTreeMap::<String, Vec<String>>::new();
        self.scan(&key(rows::TAGS, &[]), b"", limit, |parts, _, limit| {
            if let Some((name, tag)) = String::from_utf8_lossy(parts).split_once('\0')
                && self.may_read(&rows::service_permission(name))
            {
                limit.spend(0, parts.len() + 48)?;
                tags.entry(name.to_owned())
                    .or_default()
                    .extend(tag.strip_suffix('\0').map(str::to_owned));
            }
            Ok(())
        })?;
        Ok(tags)
    }
}
