//! The admin API's list of the services in Consul's catalog.

use std::collections::{BTreeMap, BTreeSet};

use quorate_admin::services::{Check, Instance, Service, Services, ServicesRequest};
use quorate_kv::consul::State;
use quorate_kv::consul::catalog::{self, Kind, Listing, Query, Record, Status};
use quorate_kv::reserved::Limit;

use super::activity::row_limit;
use crate::diagnostics::Diagnostics;
use crate::keyspaces::consul::checks::refresh_outputs;
use crate::keyspaces::consul::reads::read_as;
use crate::{Caller, CheckSummary, Error, Root};

impl Diagnostics {
    /// The state of the checks, if this member runs them.
    pub fn check_summary(&self, _root: &Root) -> Option<CheckSummary> {
        self.keyspaces.consul.check_summary()
    }

    /// Lists the services that the caller may read. It needs no leader.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn list_services(&self, caller: &Caller, request: ServicesRequest) -> Result<Services, Error> {
        let max = row_limit(request.limit, 100, 1000)?;
        let permit = self.gate.admit_read(caller, true).await?;
        let stale = !permit.store().sync_if_led().await?;
        let query = request.name.map_or(Query::All, Query::Service);
        let read =
            move |state: State<'_>, limit: &mut Limit| Ok(summarize(state.catalog(&query, 0, limit)?, max));
        let mut found = read_as(permit, permit.requester().await?, true, 2, &read).await?;
        let (mut services, mut listing) = found.value;
        if !stale {
            refresh_outputs(&self.keyspaces.consul, permit, &mut listing, &mut found.memory).await?;
        }
        (services.instances, services.stale) = (listing.joined().map(describe).collect(), stale);
        Ok(services)
    }
}

/// Counts all instances, and keeps the `max` worst.
fn summarize(mut listing: Listing, max: usize) -> (Services, Listing) {
    let mut by_name = BTreeMap::<String, Service>::new();
    for instance in listing.joined() {
        let service = by_name
            .entry(instance.service.name.to_ascii_lowercase())
            .or_default();
        service.name.clone_from(&instance.service.name);
        match instance.status() {
            Status::Passing => service.passing += 1,
            Status::Warning => service.warning += 1,
            Status::Critical => service.critical += 1,
        }
    }
    let services = Services {
        services: by_name.into_values().collect(),
        truncated: listing.instances.len() > max,
        ..Services::default()
    };
    let Listing { nodes, instances, .. } = &mut listing;
    instances.sort_by_cached_key(|record| {
        nodes
            .get(&record.node)
            .into_iter()
            .chain([record])
            .map(Record::status)
            .min()
    });
    instances.truncate(max);
    let used = BTreeSet::from_iter(instances.iter().map(|record| &record.node));
    nodes.retain(|name, _| used.contains(name));
    (services, listing)
}

fn describe(instance: catalog::Instance<'_>) -> Instance {
    let (service, host, mut shown) = (instance.service, instance.address(), Instance::default());
    (shown.service, shown.id, shown.tags) = (service.name.clone(), service.id.clone(), service.tags.clone());
    (shown.node, shown.status) = (instance.node.node.clone(), instance.status().name().to_owned());
    shown.address = if host.contains(':') {
        format!("[{host}]:{}", service.port)
    } else {
        format!("{host}:{}", service.port)
    };
    let mut checks = Vec::from_iter(instance.record.checks.iter().chain(&instance.node.checks));
    checks.sort_by_key(|check| check.status());
    for check in checks {
        let (kind, mut described) = (check.definition.kind(), Check::default());
        (described.id, described.kind) = (check.id.clone(), check.definition.type_name().to_owned());
        described.status = check.status().name().to_owned();
        described.output.clone_from(if kind == Kind::Maintenance {
            &check.notes
        } else {
            &check.output
        });
        shown.checks.push(described);
    }
    shown
}
