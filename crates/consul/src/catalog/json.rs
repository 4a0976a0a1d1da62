//! The JSON of nodes, instances and checks. Only records that no agent call has registered show their checks' definitions.

use std::collections::BTreeMap;

use quorate_kv::consul::catalog::{Check, Definition, Endpoint, Instance, Record, Service};
use quorate_member::units::format_duration;
use serde::{Serialize, Serializer};
use serde_json::json;

use super::fields::is_zero;

type Pairs = BTreeMap<String, String>;

#[derive(Clone, Default, Serialize)]
struct Empty {}

#[derive(Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Weights {
    passing: u32,
    warning: u32,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct EndpointJson<'a> {
    address: &'a str,
    port: u32,
}

fn endpoints<S: Serializer>(all: &BTreeMap<String, Endpoint>, out: S) -> Result<S::Ok, S::Error> {
    out.collect_map(
        all.iter()
            .map(|(tag, Endpoint { address, port })| (tag, EndpointJson { address, port: *port })),
    )
}

#[derive(Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct NodeJson<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: &'a Pairs,
    meta: &'a Pairs,
    create_index: i64,
    modify_index: i64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ServiceJson<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    service: &'a str,
    tags: &'a [String],
    address: &'a str,
    #[serde(serialize_with = "endpoints", skip_serializing_if = "BTreeMap::is_empty")]
    tagged_addresses: &'a BTreeMap<String, Endpoint>,
    meta: &'a Pairs,
    port: u32,
    weights: Weights,
    enable_tag_override: bool,
    #[serde(flatten)]
    stored: Option<Stored>,
}

/// What the catalog adds to an agent's form of an instance.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Stored {
    proxy: Empty,
    connect: Empty,
    create_index: i64,
    modify_index: i64,
}

#[derive(Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct CheckJson<'a> {
    pub node: &'a str,
    #[serde(rename = "CheckID")]
    pub check_id: &'a str,
    name: &'a str,
    pub status: &'static str,
    notes: &'a str,
    output: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [String],
    r#type: &'static str,
    #[serde(serialize_with = "definition")]
    definition: Option<&'a Definition>,
    create_index: i64,
    modify_index: i64,
}

/// The fields that a client has set for a probe, unless its reader may not see them.
fn definition<S: Serializer>(definition: &Option<&Definition>, out: S) -> Result<S::Ok, S::Error> {
    let Some((definition, probe)) = definition
        .and_then(|it| Some((it, it.probe.as_ref()?)))
        .filter(|(_, probe)| !probe.is_redacted())
    else {
        return Empty {}.serialize(out);
    };
    let (kind, target) = match probe.target.split_once("://") {
        Some(("tcp", address)) => ("TCP", address),
        Some((_, address)) if probe.is_grpc() => ("GRPC", address),
        _ => ("HTTP", &probe.target[..]),
    };
    let mut headers = BTreeMap::<_, Vec<_>>::new();
    for header in &probe.headers {
        headers.entry(&header.name).or_default().push(&header.value);
    }
    let fields = [
        (kind, json!(target)),
        ("Interval", json!(format_duration(definition.interval_ms))),
        ("Timeout", json!(format_duration(probe.timeout_ms))),
        (
            "DeregisterCriticalServiceAfter",
            json!(format_duration(definition.deregister_ms)),
        ),
        ("Method", json!(probe.method)),
        ("Header", json!(headers)),
        ("Body", json!(probe.body)),
        ("TLSServerName", json!(probe.server_name)),
        ("TLSSkipVerify", json!(probe.skip_verify)),
        ("DisableRedirects", json!(probe.disable_redirects)),
        ("GRPCUseTLS", json!(probe.target.starts_with("grpcs:"))),
    ];
    out.collect_map(fields.into_iter().filter(|(_, value)| !is_zero(value)))
}

/// An item of `health/service`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct HealthJson<'a> {
    node: NodeJson<'a>,
    service: ServiceJson<'a>,
    checks: Vec<CheckJson<'a>>,
}

/// An item of `catalog/service`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct FlatJson<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: &'a Pairs,
    node_meta: &'a Pairs,
    service_kind: &'static str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [String],
    service_address: &'a str,
    #[serde(serialize_with = "endpoints", skip_serializing_if = "BTreeMap::is_empty")]
    service_tagged_addresses: &'a BTreeMap<String, Endpoint>,
    service_weights: Weights,
    service_meta: &'a Pairs,
    service_port: u32,
    service_enable_tag_override: bool,
    service_proxy: Empty,
    service_connect: Empty,
    create_index: i64,
    modify_index: i64,
}

/// The response of `catalog/node` and `catalog/node-services`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct NodeServicesJson<'a, T> {
    pub node: Option<NodeJson<'a>>,
    pub services: T,
}

impl<'a> NodeJson<'a> {
    pub fn new(record: &'a Record, datacenter: &'a str) -> NodeJson<'a> {
        let host = record.host.as_ref().expect("the record is a node's");
        NodeJson {
            id: &host.id,
            node: &record.node,
            address: &host.address,
            datacenter,
            tagged_addresses: &host.tagged_addresses,
            meta: &host.meta,
            create_index: record.create_index,
            modify_index: record.modify_index,
        }
    }
}

impl<'a> ServiceJson<'a> {
    pub fn of_agent(service: &'a Service) -> ServiceJson<'a> {
        ServiceJson {
            id: &service.id,
            service: &service.name,
            tags: &service.tags,
            address: &service.address,
            tagged_addresses: &service.tagged_addresses,
            meta: &service.meta,
            port: service.port,
            weights: Weights {
                passing: service.passing_weight,
                warning: service.warning_weight,
            },
            enable_tag_override: service.enable_tag_override,
            stored: None,
        }
    }

    pub fn new(Instance { record, service, .. }: Instance<'a>) -> ServiceJson<'a> {
        let stored = Some(Stored {
            create_index: record.create_index,
            modify_index: record.modify_index,
            ..Stored::default()
        });
        ServiceJson {
            stored,
            ..ServiceJson::of_agent(service)
        }
    }
}

impl<'a> CheckJson<'a> {
    /// The record's own checks, which excludes those of an instance's host.
    pub fn all(record: &'a Record) -> impl Iterator<Item = CheckJson<'a>> {
        let is_own = |check: &&Check| check.service_id.is_empty() == record.service.is_none();
        record
            .checks
            .iter()
            .filter(is_own)
            .map(move |check| CheckJson::new(record, check))
    }

    fn new(record: &'a Record, check: &'a Check) -> CheckJson<'a> {
        let service = record.service.as_ref().filter(|_| !check.service_id.is_empty());
        CheckJson {
            node: &record.node,
            check_id: &check.id,
            name: &check.name,
            status: check.status().name(),
            notes: &check.notes,
            output: &check.output,
            service_id: &check.service_id,
            service_name: service.map_or("", |service| &service.name),
            service_tags: service.map_or(&[], |service| &service.tags),
            r#type: check.definition.type_name(),
            definition: record.origin.is_empty().then_some(&check.definition),
            create_index: check.create_index,
            modify_index: check.modify_index,
        }
    }
}

impl<'a> HealthJson<'a> {
    pub fn new(instance: Instance<'a>, datacenter: &'a str) -> HealthJson<'a> {
        HealthJson {
            node: NodeJson::new(instance.node, datacenter),
            service: ServiceJson::new(instance),
            checks: CheckJson::all(instance.node)
                .chain(
                    instance
                        .record
                        .checks
                        .iter()
                        .map(|check| CheckJson::new(instance.record, check)),
                )
                .collect(),
        }
    }
}

impl<'a> FlatJson<'a> {
    pub fn new(instance: Instance<'a>, datacenter: &'a str) -> FlatJson<'a> {
        let (node, service) = (
            NodeJson::new(instance.node, datacenter),
            ServiceJson::new(instance),
        );
        FlatJson {
            id: node.id,
            node: node.node,
            address: node.address,
            datacenter,
            tagged_addresses: node.tagged_addresses,
            node_meta: node.meta,
            service_kind: "",
            service_id: service.id,
            service_name: service.service,
            service_tags: service.tags,
            service_address: service.address,
            service_tagged_addresses: service.tagged_addresses,
            service_weights: service.weights,
            service_meta: service.meta,
            service_port: service.port,
            service_enable_tag_override: service.enable_tag_override,
            service_proxy: Empty {},
            service_connect: Empty {},
            create_index: instance.record.create_index,
            modify_index: instance.record.modify_index,
        }
    }
}
