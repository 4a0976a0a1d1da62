//! What DNS needs to know about a service. Resolvers cannot cache the answers, so a query reads only the index of its
//! service unless that has changed.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use quorate_kv::consul::catalog::{Instance, Status};
use quorate_member::{Consul, Error};
use tokio::sync::Mutex;

const SHARDS: usize = 16;
/// A shard that has grown beyond this is emptied before it takes another service.
const SHARD_BYTES: usize = 256 << 10;

/// An instance that is not critical.
#[derive(Debug)]
pub(super) struct Target {
    pub address: String,
    /// The tagged addresses that replace it in A and AAAA records.
    pub tagged: (Option<Ipv4Addr>, Option<Ipv6Addr>),
    pub port: u16,
    pub weight: u16,
    pub tags: Vec<String>,
}

#[derive(Debug, Default)]
struct Shard {
    services: HashMap<String, (u64, Arc<[Target]>)>,
    bytes: usize,
}

/// The targets of recent queries. The locks let only one query read a service that has changed.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    shards: [Mutex<Shard>; SHARDS],
    hasher: RandomState,
}

impl Target {
    fn of(instance: Instance<'_>) -> Option<Target> {
        let service = instance.service;
        let weight = match instance.status() {
            Status::Passing => service.passing_weight,
            Status::Warning => service.warning_weight,
            Status::Critical => return None,
        };
        let tagged = |tag| match &instance.node.host {
            Some(host) if service.address.is_empty() && !service.tagged_addresses.contains_key(tag) => {
                host.tagged_addresses.get(tag)
            }
            _ => service
                .tagged_addresses
                .get(tag)
                .map(|endpoint| &endpoint.address),
        };
        Some(Target {
            tagged: (
                tagged("lan_ipv4").and_then(|ip| ip.parse().ok()),
                tagged("lan_ipv6").and_then(|ip| ip.parse().ok()),
            ),
            address: instance.address().to_owned(),
            port: service.port as u16,
            weight: weight as u16,
            tags: service.tags.clone(),
        })
    }
}

impl Cache {
    pub(super) async fn get(&self, handle: &Consul, name: String) -> Result<Arc<[Target]>, Error> {
        let mut shard = self.shards[self.hasher.hash_one(&name) as usize % SHARDS]
            .lock()
            .await;
        if let Some((index, targets)) = shard.services.get(&name)
            && handle
                .public_instances(name.clone(), u64::MAX)
                .await?
                .value
                .index
                .cast_unsigned()
                == *index
        {
            return Ok(targets.clone());
        }
        let found = handle.public_instances(name.clone(), 0).await?;
        let targets: Arc<[Target]> = found.value.joined().filter_map(Target::of).collect();
        if found.memory.is_none() {
            // A small service is as quick to read as its index.
            shard.services.remove(&name);
            return Ok(targets);
        }
        if shard.bytes > SHARD_BYTES {
            *shard = Shard::default();
        }
        let texts = targets
            .iter()
            .flat_map(|target| target.tags.iter().chain([&target.address]));
        shard.bytes += texts.chain([&name]).map(|text| text.len() + 64).sum::<usize>();
        shard
            .services
            .insert(name, (found.value.index.cast_unsigned(), targets.clone()));
        Ok(targets)
    }
}
