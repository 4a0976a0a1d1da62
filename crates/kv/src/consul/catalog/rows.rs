//! The keys of the catalog's rows, and the rows that are derived from each record. A *link* holds the key of a record.
//! A *counter* holds a decimal number, and is deleted at 0. An *index* is a counter that is written with every change
//! of what it counts, so its revision is the index of a query.

use bytes::Bytes;
use prost::Message;

use super::{Id, Kind, MAX_OUTPUT_BYTES, Record};
use crate::consul::State;
use crate::error::Error;

/// The prefix of the rows that hold records.
pub const RECORD_PREFIX: &[u8] = b"__quorate/consul/catalog/record/";

/// What the leader needs for a monitored check, besides its key and definition.
const MONITOR_BYTES: usize = MAX_OUTPUT_BYTES + 512;

/// The key in a table with these parts. With fewer parts it is a prefix.
pub(super) fn key(table: &str, parts: &[&str]) -> Bytes {
    let mut key = format!("__quorate/consul/catalog/{table}/");
    parts.iter().for_each(|part| key.extend([part, "\0"]));
    key.into()
}

/// The same for the name of a node or service, whose case does not count.
pub(super) fn named(table: &str, name: &str) -> Bytes {
    key(table, &[&name.to_ascii_lowercase()])
}

pub(super) const NODES: &str = "record/node";
pub(super) const INSTANCES: &str = "record/service";
/// Links from a node to its instances.
pub(super) const BY_NODE: &str = "by-node";
/// Links from the ID of an instance or check, and its node.
pub(super) const BY_ID: &str = "by-id";
/// The same after the origin.
pub(super) const BY_ORIGIN: &str = "by-origin";
/// Counts the nodes with an ID, from the time at which there is a second one.
pub(super) const SHARED: &str = "shared";
/// Marks the nodes whose checks cover instances on other nodes. The value is a `Coverage`.
pub(super) const CHECKED_HOSTS: &str = "checked-hosts";
/// Counts the instances of each service, and those with each tag.
pub(super) const TAGS: &str = "tags";
/// Counts the work of removing a node.
pub(super) const NODE_BYTES: &str = "node-bytes";
pub(super) const MONITORED_BYTES: &str = "monitored-bytes";
pub(super) const ALL_INDEX: &str = "index/all";
pub(super) const SERVICES_INDEX: &str = "index/services";
pub(super) const SERVICE_INDEX: &str = "index/service";
pub(super) const NODE_INDEX: &str = "index/node";

impl Record {
    /// The key of its row.
    pub fn row(&self) -> Bytes {
        let node = self.node.to_ascii_lowercase();
        match &self.service {
            Some(service) => key(
                INSTANCES,
                &[&service.name.to_ascii_lowercase(), &node, &service.id],
            ),
            None => key(NODES, &[&node]),
        }
    }

    /// Decodes the value of a row.
    pub fn from_row(value: &[u8]) -> Result<Record, Error> {
        let record = Record::decode(value).ok();
        record
            .filter(|record| record.host.is_some() != record.service.is_some())
            .ok_or_else(|| Error::Storage("cannot decode a row of Consul's catalog".to_owned()))
    }

    /// The key for which a user needs a permission.
    pub(super) fn permission_key(&self) -> Bytes {
        match &self.service {
            Some(service) => service_permission(&service.name),
            None => format!("_node/{}", self.node.to_ascii_lowercase()).into(),
        }
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = Id> {
        let checks = self.checks.iter().map(|check| Id::Check(check.id.clone()));
        checks.chain(self.service.iter().map(|service| Id::Service(service.id.clone())))
    }

    /// The counter in [`SHARED`] for the instances of its service that have its origin.
    pub(super) fn shared_by_origin(&self, id: &str) -> Bytes {
        let service = self.service.as_ref().map_or("", |service| &service.name);
        key(SHARED, &[id, &self.origin, &service.to_ascii_lowercase()])
    }

    pub(super) fn links(&self) -> Vec<Bytes> {
        let node = self.node.to_ascii_lowercase();
        let mut links = Vec::from_iter(
            self.service
                .iter()
                .map(|service| key(BY_NODE, &[&node, &service.id])),
        );
        for id in self.ids().map(|id| id.part()) {
            links.push(key(BY_ID, &[&id, &node]));
            if !self.origin.is_empty() {
                links.push(key(BY_ORIGIN, &[&self.origin, &id, &node]));
            }
        }
        links
    }

    /// About as much memory as the leader needs for its checks.
    pub fn monitored_bytes(&self) -> usize {
        let bytes = self
            .checks
            .iter()
            .filter(|check| check.is_monitored())
            .map(|check| {
                let headers = check
                    .definition
                    .probe
                    .as_ref()
                    .map_or(0, |probe| probe.headers.len());
                MONITOR_BYTES
                    + self.row().len()
                    + check.id.len()
                    + check.definition.encoded_len()
                    + 64 * headers
            });
        bytes.sum()
    }

    /// What it adds to counters other than indexes. The leader limits the memory of removed instances itself.
    pub(super) fn counts(&self) -> Vec<(Bytes, i64)> {
        let is_listed = self.removed_at().is_none();
        let mut counts =
            Vec::from_iter(is_listed.then(|| (key(MONITORED_BYTES, &[]), self.monitored_bytes() as i64)));
        if let Some(service) = &self.service {
            let checks = self
                .checks
                .iter()
                .filter(|check| check.definition.kind() != Kind::Maintenance);
            let checks: usize = checks
                .map(|check| {
                    256 + 2 * check.id.len()
                        + check.name.len()
                        + check.notes.len()
                        + check.definition.encoded_len()
                })
                .sum();
            let tags = service.tags.len() * (64 + service.name.len());
            counts.push((
                named(NODE_BYTES, &self.node),
                (512 + service.encoded_len() + tags + checks) as i64,
            ));
        }
        if let Some(service) = self.service.as_ref().filter(|_| is_listed) {
            counts.push((key(TAGS, &[&service.name]), 1));
            counts.extend(
                service
                    .tags
                    .iter()
                    .map(|tag| (key(TAGS, &[&service.name, tag]), 1)),
            );
        }
        counts
    }
}

pub(super) fn service_permission(name: &str) -> Bytes {
    format!("_service/{}", name.to_ascii_lowercase()).into()
}

/// The lower-case name of the service in the key of an instance.
pub(super) fn service_in(row: &[u8]) -> Option<&str> {
    let parts = row.strip_prefix(&key(INSTANCES, &[])[..])?;
    str::from_utf8(parts).ok()?.split('\0').next()
}

/// The same for its node.
pub(super) fn node_in(row: &[u8]) -> Option<&str> {
    let parts = row.strip_prefix(&key(INSTANCES, &[])[..])?;
    str::from_utf8(parts).ok()?.split('\0').nth(1)
}

impl State<'_> {
    pub(super) fn value(&self, row: &Bytes) -> Result<Option<Bytes>, Error> {
        Ok(self.indexed_row(row)?.1.map(|row| row.value))
    }

    pub(super) fn record(&self, row: &Bytes) -> Result<Option<Record>, Error> {
        if !row.starts_with(RECORD_PREFIX) {
            return Ok(None);
        }
        self.value(row)?.map(|value| Record::from_row(&value)).transpose()
    }

    /// The key of the record on a node that has this ID.
    pub(super) fn row_with(&self, node: &str, id: &Id) -> Result<Option<Bytes>, Error> {
        self.value(&key(BY_ID, &[&id.part(), &node.to_ascii_lowercase()]))
    }

    pub(super) fn counter(&self, row: &Bytes) -> Result<i64, Error> {
        let parse = |value: Bytes| str::from_utf8(&value).ok()?.parse().ok();
        Ok(self.value(row)?.and_then(parse).unwrap_or(0))
    }
}
