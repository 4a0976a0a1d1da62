//! `/v1/session/`: creates, renews, destroys and lists sessions.

use std::ops::RangeInclusive;
use std::time::Duration;

use axum::response::Response;
use bytes::Bytes;
use quorate_kv::consul::{Behavior, Items, Query, Session, SessionId};
use quorate_member::QueryOptions;
use quorate_member::units::parse_duration;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::cluster;
use crate::error::{Error, bad_request, invalid};
use crate::json::Array;
use crate::object::{self, object};
use crate::request::Request;

const SECOND: i64 = 1_000_000_000;
const TTL_NANOS: RangeInclusive<i64> = 10 * SECOND..=24 * 3600 * SECOND;
const DEFAULT_LOCK_DELAY: i64 = 15 * SECOND;
const MAX_BODY_BYTES: usize = 64 << 10;

/// Consul's check that a node is alive. It ends only sessions without a TTL here.
const NODE_CHECK: &str = "serfHealth";

object! {
    Create, allows_unknown: true, {
        "Name" => name: String,
        "Node" => node: String,
        "Behavior" => behavior: String,
        "TTL" => ttl: String,
        "LockDelay" => lock_delay: LockDelay,
        "Checks" => checks: Vec<String>,
        "NodeChecks" => node_checks: Vec<String>,
        "ServiceChecks" => service_checks: Vec<IgnoredAny>,
    }
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "LockDelay must be a duration or a number")]
enum LockDelay {
    Text(String),
    Number(f64),
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SessionJson<'a> {
    #[serde(rename = "ID")]
    id: String,
    name: &'a str,
    node: &'a str,
    lock_delay: i64,
    behavior: &'static str,
    #[serde(rename = "TTL")]
    ttl: &'a str,
    node_checks: &'static [&'static str],
    service_checks: (),
    create_index: i64,
    modify_index: i64,
}

impl<'a> From<&'a Session> for SessionJson<'a> {
    fn from(session: &'a Session) -> SessionJson<'a> {
        SessionJson {
            id: session.id.to_string(),
            name: &session.name,
            node: &session.node,
            lock_delay: session.lock_delay,
            behavior: match session.behavior {
                Behavior::Release => "release",
                Behavior::Delete => "delete",
            },
            ttl: &session.ttl_text,
            node_checks: if session.has_node_check {
                &[NODE_CHECK]
            } else {
                &[]
            },
            service_checks: (),
            create_index: session.index,
            modify_index: session.index,
        }
    }
}

fn undecodable(error: impl std::fmt::Display) -> Error {
    bad_request(format!("Request decode failed: {error}"))
}

/// In nanoseconds. Consul takes a number below 1,000 for seconds.
fn lock_delay(given: Option<LockDelay>) -> Result<i64, Error> {
    let nanos = match given {
        None => DEFAULT_LOCK_DELAY,
        Some(LockDelay::Number(number)) => number as i64,
        Some(LockDelay::Text(text)) => {
            parse_duration(&text).map_err(|error| undecodable(format_args!("{error} {text}")))?
        }
    };
    Ok(if nanos < 1000 {
        nanos.saturating_mul(SECOND)
    } else {
        nanos
    })
}

/// Zero if there is none. Patroni looks for `Invalid Session TTL`.
fn ttl(text: &str) -> Result<Duration, Error> {
    let nanos = if text.is_empty() {
        Ok(0)
    } else {
        parse_duration(text)
    };
    let nanos = nanos.map_err(|error| invalid(format!("Session TTL '{text}' invalid: {error} {text}")))?;
    if nanos != 0 && !TTL_NANOS.contains(&nanos) {
        return Err(invalid(format!(
            "Invalid Session TTL '{nanos}', must be between [10s=24h0m0s]"
        )));
    }
    Ok(Duration::from_nanos(nanos.cast_unsigned()))
}

pub(crate) async fn create(request: &Request) -> Result<Response, Error> {
    let body = request.body.bytes(MAX_BODY_BYTES)?;
    let given = if body.is_empty() {
        Ok(None)
    } else {
        object::decode(body)
    };
    let given: Create = given.map_err(undecodable)?.unwrap_or_default();
    let lock_delay = lock_delay(given.lock_delay)?;
    request.check_scope()?;
    if given.node.as_deref() == Some("") {
        return Err(invalid("Must provide Node"));
    }
    let behavior = match given.behavior.as_deref() {
        None | Some("" | "release") => Behavior::Release,
        Some("delete") => Behavior::Delete,
        Some(other) => return Err(invalid(format!("Invalid Behavior setting '{other}'"))),
    };
    let ttl_text = given.ttl.unwrap_or_default();
    let ttl = ttl(&ttl_text)?;
    let node = cluster::session_node(request, given.node).await?;
    let names_checks = given.checks.is_some() || given.node_checks.is_some();
    let checks: Vec<_> = given
        .checks
        .into_iter()
        .chain(given.node_checks)
        .flatten()
        .collect();
    // A session that depends on a check which never runs would keep its locks for too long.
    if let Some(check) = checks.iter().find(|check| *check != NODE_CHECK) {
        return Err(invalid(format!("Missing check '{check}' registration")));
    }
    if given.service_checks.is_some_and(|checks| !checks.is_empty()) {
        return Err(Error::OutOfScope);
    }
    let session = Session {
        id: SessionId(0),
        name: given.name.unwrap_or_default(),
        node,
        has_node_check: !names_checks || !checks.is_empty(),
        behavior,
        ttl,
        ttl_text,
        lock_delay,
        index: 0,
    };
    let id = request
        .handle()
        .create_consul_session(&request.caller, session)
        .await?;
    Ok(request.json(&serde_json::json!({ "ID": id.to_string() })))
}

pub(crate) fn malformed_id(text: &[u8]) -> String {
    let why = if text.len() == 36 {
        "Invalid UUID"
    } else {
        "UUID must be 36 characters"
    };
    format!("failed session lookup: index error: {why}")
}

fn parse_id(request: &Request, text: &[u8]) -> Result<SessionId, Error> {
    if text.is_empty() {
        return Err(bad_request("Missing session"));
    }
    request.check_scope()?;
    SessionId::parse(text).ok_or_else(|| invalid(malformed_id(text)))
}

pub(crate) async fn destroy(request: &Request, id: &[u8]) -> Result<Response, Error> {
    request
        .handle()
        .destroy_consul_session(&request.caller, parse_id(request, id)?)
        .await?;
    Ok(request.json(&true))
}

pub(crate) async fn renew(request: &Request, text: &[u8]) -> Result<Response, Error> {
    request.query_options()?;
    let renewed = request
        .handle()
        .renew_consul_session(&request.caller, parse_id(request, text)?)
        .await?;
    let not_found = || {
        Error::NotFound(format!(
            "Session id '{}' not found",
            String::from_utf8_lossy(text)
        ))
    };
    Ok(request.json(&[SessionJson::from(&renewed.ok_or_else(not_found)?)]))
}

pub(crate) async fn info(request: &Request, id: &[u8]) -> Result<Response, Error> {
    let options = request.query_options()?;
    query(request, Query::Session(parse_id(request, id)?), options, None).await
}

/// All sessions, or those of one node.
pub(crate) async fn list(request: &Request, node: Option<Bytes>) -> Result<Response, Error> {
    let options = request.query_options()?;
    if node.as_ref().is_some_and(Bytes::is_empty) {
        return Err(bad_request("Missing node name"));
    }
    request.check_scope()?;
    query(request, Query::Sessions, options, node).await
}

async fn query(
    request: &Request,
    query: Query,
    options: QueryOptions,
    node: Option<Bytes>,
) -> Result<Response, Error> {
    let found = request
        .handle()
        .consul_query(&request.caller, query, options)
        .await?;
    let index = found.value.index;
    let json = request.charged_json(found, move |encoder, found| {
        let Items::Sessions(sessions) = &found.items else {
            unreachable!("the query is for sessions");
        };
        let is_wanted = |session: &&Session| {
            node.as_ref()
                .is_none_or(|node| node.eq_ignore_ascii_case(session.node.as_bytes()))
        };
        encoder.encode(&Array(sessions.iter().filter(is_wanted).map(SessionJson::from)))
    });
    Ok(request.with_query_headers(json.await?, Some(index)))
}
