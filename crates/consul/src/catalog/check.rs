//! Decodes and validates a check.

use std::collections::BTreeMap;

use quorate_kv::consul::catalog::{Check, Definition, Header, Kind, NODE_MAINTENANCE, Probe, Status};

use super::fields::Fields;
use crate::error::{Error, bad_request};

/// As in Consul, shorter times are raised to these.
const MIN_INTERVAL_MS: u64 = 1000;
const MIN_DEREGISTER_MS: u64 = 60_000;
const DEFAULT_TIMEOUT_MS: u64 = 10_000;
const MAX_HEADERS: usize = 32;
const MAX_TIMEOUT_MS: u64 = 60_000;

fn invalid(why: &str) -> Error {
    bad_request(format!("Invalid check: {why}"))
}

/// Takes the fields that all checks have. `id` and `name` are defaults; without either ID, the name is the ID.
pub(super) fn decode(fields: &mut Fields, id: &str, name: &str) -> Result<Check, Error> {
    let name = fields.text_or("Name", name)?;
    let id = fields.text_or("CheckID", if id.is_empty() { &name } else { id })?;
    let status = Status::parse(&fields.text_or("Status", Status::Critical.name())?);
    Ok(Check {
        id: fields.text_or("ID", &id)?,
        service_id: fields.take("ServiceID")?,
        name,
        notes: fields.take("Notes")?,
        status: status
            .ok_or_else(|| bad_request("Status for checks must 'passing', 'warning', 'critical'"))?
            .into(),
        ..Check::default()
    })
}

/// Like [`definition`], with an agent's minimum time before a deregistration.
pub(super) fn agent_definition(fields: Fields) -> Result<Definition, Error> {
    let mut definition = definition(fields)?;
    if definition.deregister_ms > 0 {
        definition.deregister_ms = definition.deregister_ms.max(MIN_DEREGISTER_MS);
    }
    Ok(definition)
}

/// Decodes a TTL, HTTP, TCP or gRPC check.
pub(super) fn definition(mut fields: Fields) -> Result<Definition, Error> {
    let (http, tcp): (String, String) = (fields.take("HTTP")?, fields.take("TCP")?);
    let (grpc, has_tls): (String, bool) = (fields.take("GRPC")?, fields.take("GRPCUseTLS")?);
    let (ttl, interval) = (fields.millis("TTL")?, fields.millis("Interval")?);
    let probe = probe(&mut fields)?;
    let (critical, warning): (u32, u32) = (
        fields.take("FailuresBeforeCritical")?,
        fields.take("FailuresBeforeWarning")?,
    );
    let successes_before_passing = fields.take("SuccessBeforePassing")?;
    let deregister = fields.millis("DeregisterCriticalServiceAfter")?;
    fields.finish(&[])?;
    let (kind, target) = match (http.is_empty(), tcp.is_empty()) {
        _ if ttl > 0 && interval > 0 => return Err(invalid("Interval and TTL cannot both be specified")),
        (true, true) if !grpc.is_empty() && interval > 0 => {
            let host = if grpc.starts_with(':') { "localhost" } else { "" };
            (
                Kind::Tcp,
                Some(format!("grpc{}://{host}{grpc}", if has_tls { "s" } else { "" })),
            )
        }
        _ if !grpc.is_empty() => {
            return Err(invalid(
                "a gRPC check needs an Interval, and neither HTTP nor TCP",
            ));
        }
        (true, true) if ttl == 0 => return Err(invalid("TTL must be > 0 for TTL checks")),
        (true, true) => (Kind::Ttl, None),
        _ if interval == 0 => return Err(invalid("Interval must be > 0 for Script, HTTP, or TCP checks")),
        (false, false) => return Err(invalid("HTTP and TCP cannot both be specified")),
        (false, true) if !http.to_ascii_lowercase().starts_with("http") => {
            return Err(invalid("the URL must begin with http:// or https://"));
        }
        (false, true) => (Kind::Http, Some(http)),
        (true, false) if tcp.starts_with(':') => (Kind::Tcp, Some(format!("tcp://localhost{tcp}"))),
        (true, false) => (Kind::Tcp, Some(format!("tcp://{tcp}"))),
    };
    if warning > critical {
        return Err(invalid(
            "FailuresBeforeWarning can't be higher than FailuresBeforeCritical",
        ));
    }
    Ok(Definition {
        kind: kind.into(),
        interval_ms: if kind == Kind::Ttl {
            ttl
        } else {
            interval.max(MIN_INTERVAL_MS)
        },
        deregister_ms: deregister,
        successes_before_passing,
        failures_before_warning: if warning == 0 { critical } else { warning },
        failures_before_critical: critical,
        probe: target.map(|target| Probe {
            target: without_ipv4_brackets(target),
            ..probe
        }),
    })
}

/// Go accepts an IPv4 address in brackets, and Fabio sends one.
fn without_ipv4_brackets(url: String) -> String {
    if let Some((scheme, rest)) = url.split_once("://[")
        && let Some((host, rest)) = rest.split_once(']')
        && !host.contains(':')
    {
        return format!("{scheme}://{host}{rest}");
    }
    url
}

fn probe(fields: &mut Fields) -> Result<Probe, Error> {
    let timeout_ms = match fields.millis("Timeout")? {
        0 => DEFAULT_TIMEOUT_MS,
        millis @ ..=MAX_TIMEOUT_MS => millis,
        _ => return Err(invalid("Timeout must be at most 1m")),
    };
    let mut headers = Vec::new();
    for (name, values) in fields.take::<BTreeMap<String, Vec<String>>>("Header")? {
        if headers.len() + values.len() > MAX_HEADERS {
            return Err(invalid(&format!("more than {MAX_HEADERS} headers")));
        }
        headers.extend(values.into_iter().map(|value| Header {
            name: name.clone(),
            value,
        }));
    }
    Ok(Probe {
        timeout_ms,
        method: fields.text_or("Method", "GET")?,
        headers,
        body: fields.take("Body")?,
        skip_verify: fields.take("TLSSkipVerify")?,
        server_name: fields.take("TLSServerName")?,
        disable_redirects: fields.take("DisableRedirects")?,
        ..Probe::default()
    })
}

/// The check that stands for the maintenance of an instance, or without one, of a node.
pub(super) fn maintenance(service_id: String, reason: Option<String>) -> Check {
    let (id, name, subject) = if service_id.is_empty() {
        (NODE_MAINTENANCE.to_owned(), "Node Maintenance Mode", "node")
    } else {
        (
            format!("_service_maintenance:{service_id}"),
            "Service Maintenance Mode",
            "service",
        )
    };
    let default = || {
        format!(
            "Maintenance mode is enabled for this {subject}, but no reason was provided. This is a default message."
        )
    };
    Check {
        id,
        service_id,
        name: name.to_owned(),
        notes: reason.unwrap_or_else(default),
        definition: Definition {
            kind: Kind::Maintenance.into(),
            ..Definition::default()
        },
        ..Check::default()
    }
}
