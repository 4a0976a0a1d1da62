//! The queries of `/v1/catalog/` and `/v1/health/`. All of them may block.

use std::collections::{BTreeMap, BTreeSet};

use axum::response::Response;
use quorate_kv::consul::catalog::{Instance, Listing, Query, Record, Status};

use super::json::{CheckJson, FlatJson, HealthJson, NodeJson, NodeServicesJson, ServiceJson};
use super::{argument, boolean};
use crate::error::{Error, bad_request};
use crate::json::Array;
use crate::request::Request;
use crate::response::Encoder;

const NODE_META: &str = "node-meta";
/// It asks only for an order, which needs network coordinates. Consul does not sort without them either.
const NEAR: &str = "near";

/// The form of a response.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum View {
    Services,
    Service,
    ServiceHealth,
    ServiceChecks,
    Node,
    NodeServices,
    NodeChecks,
    State,
}

/// What the parameters select.
pub(crate) struct Filter {
    tags: Vec<String>,
    node_meta: Vec<String>,
    only_passing: bool,
}

impl Filter {
    pub fn of(request: &Request) -> Result<Filter, Error> {
        let passing = request.get("passing").map_or(Some(false), |value| {
            boolean(value).or(value.is_empty().then_some(true))
        });
        Ok(Filter {
            tags: request.texts("tag").collect(),
            node_meta: request.texts(NODE_META).collect(),
            only_passing: passing.ok_or_else(|| bad_request("Invalid value for ?passing"))?,
        })
    }

    pub fn admits_node(&self, node: &Record) -> bool {
        self.node_meta.iter().all(|pair| {
            let (key, value) = pair.split_once(':').unwrap_or((pair, ""));
            node.host
                .as_ref()
                .and_then(|host| host.meta.get(key))
                .is_some_and(|own| own == value)
        })
    }

    fn admits(&self, instance: &Instance<'_>) -> bool {
        self.admits_node(instance.node)
            && self.tags.iter().all(|tag| instance.service.has_tag(tag))
            && (!self.only_passing || instance.status() == Status::Passing)
    }
}

pub(crate) async fn get(request: &Request, view: View, name: &[u8]) -> Result<Response, Error> {
    let options = request.query_options()?;
    let (service, node) = (
        || argument(name, "service name").map(Query::Service),
        || argument(name, "node name"),
    );
    let (query, parameters): (_, &[&str]) = match view {
        View::Services if request.has(NODE_META) => (Query::All, &[NODE_META]),
        View::Services => (Query::Tags, &[]),
        View::Service => (service()?, &[NEAR, NODE_META, "tag"]),
        View::ServiceHealth => (service()?, &[NEAR, NODE_META, "tag", "passing"]),
        View::ServiceChecks => (service()?, &[NEAR, NODE_META]),
        View::Node | View::NodeServices | View::NodeChecks => (Query::Node(node()?), &[]),
        View::State => (
            Status::parse(&argument(name, "check state")?.to_ascii_lowercase())
                .map_or(Query::All, Query::WithStatus),
            &[NEAR, NODE_META],
        ),
    };
    request.check_parameters(parameters)?;
    let (filter, settings) = (Filter::of(request)?, request.frontend.options.clone());
    let state = (view == View::State && name != b"any").then(|| name.to_ascii_lowercase());
    let mut found = request
        .handle()
        .catalog_query(&request.caller, query, options)
        .await?;
    if matches!(view, View::Node | View::NodeServices) && found.value.nodes.is_empty() {
        let members = crate::cluster::member_nodes(request).await?.1.into_iter();
        found
            .value
            .nodes
            .extend(members.filter(|(member, _)| name.eq_ignore_ascii_case(member.as_bytes())));
    }
    let index = found.value.index;
    let json = request.charged_json(found, move |encoder, listing| {
        encode(encoder, view, listing, &filter, state, &settings.datacenter)
    });
    Ok(request.with_query_headers(json.await?, Some(index)))
}

fn encode(
    encoder: Encoder,
    view: View,
    listing: &Listing,
    filter: &Filter,
    state: Option<Vec<u8>>,
    datacenter: &str,
) -> Vec<u8> {
    let instances = listing.joined().filter(|instance| filter.admits(instance));
    let node = listing
        .nodes
        .values()
        .next()
        .map(|node| NodeJson::new(node, datacenter));
    match view {
        View::Services if filter.node_meta.is_empty() => encoder.encode(&listing.tags),
        View::Services => {
            let mut tags = BTreeMap::<_, BTreeSet<_>>::new();
            instances.for_each(|Instance { service, .. }| {
                tags.entry(&service.name).or_default().extend(&service.tags)
            });
            encoder.encode(&tags)
        }
        View::Service => encoder.encode(&Array(
            instances.map(|instance| FlatJson::new(instance, datacenter)),
        )),
        View::ServiceHealth => encoder.encode(&Array(
            instances.map(|instance| HealthJson::new(instance, datacenter)),
        )),
        View::Node => {
            let services = BTreeMap::from_iter(
                instances.map(|instance| (&instance.service.id, ServiceJson::new(instance))),
            );
            encoder.encode(&node.is_some().then_some(NodeServicesJson { node, services }))
        }
        View::NodeServices => {
            let services = node.is_some().then(|| Array(instances.map(ServiceJson::new)));
            encoder.encode(&NodeServicesJson { node, services })
        }
        View::ServiceChecks | View::NodeChecks | View::State => {
            let nodes = listing
                .nodes
                .values()
                .filter(|node| view != View::ServiceChecks && filter.admits_node(node));
            let mut checks = Vec::from_iter(
                nodes
                    .chain(instances.map(|instance| instance.record))
                    .flat_map(CheckJson::all),
            );
            checks.retain(|check| {
                state
                    .as_ref()
                    .is_none_or(|state| state == check.status.as_bytes())
            });
            checks.sort_by_key(|check| (check.node, check.check_id));
            encoder.encode(&checks)
        }
    }
}
