//! `/v1/txn`: several operations on keys, of which all or none take effect.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use axum::response::Response;
use base64::Engine;
use base64::engine::{GeneralPurpose, general_purpose};
use bytes::Bytes;
use quorate_kv::consul::{Failure, Op, Verb};
use quorate_member::Charged;
use serde::Serialize;
use serde::de::{Deserialize, Deserializer, IgnoredAny, SeqAccess, Visitor};

use crate::body::max_bytes;
use crate::error::{Error, bad_request};
use crate::json::EntryJson;
use crate::object::{self, object};
use crate::request::Request;
use crate::session::malformed_id;
use crate::text::Quoted;

/// Consul's limit since 1.14. Vault needs that many.
const MAX_OPS: usize = 128;

/// Base64 as Go reads it, once line breaks are removed.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    general_purpose::PAD.with_decode_allow_trailing_bits(true),
);

object! {
    TxnOp, allows_unknown: false, {
        "KV" => kv: KvOp,
        "Node" => node: IgnoredAny,
        "Service" => service: IgnoredAny,
        "Check" => check: IgnoredAny,
    }
}

object! {
    /// Later versions of the Go client send a namespace and a partition.
    KvOp, allows_unknown: false, {
        "Verb" => verb: String,
        "Key" => key: String,
        "Value" => value: String,
        "Flags" => flags: u64,
        "Index" => index: u64,
        "Session" => session: String,
        "Namespace" => namespace: String,
        "Partition" => partition: String,
    }
}

/// The operations of a request. Those beyond the limit are only counted.
#[derive(Default)]
struct Ops {
    first: Vec<TxnOp>,
    count: usize,
}

impl<'de> Deserialize<'de> for Ops {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Ops, D::Error> {
        input.deserialize_seq(Ops::default())
    }
}

impl<'de> Visitor<'de> for Ops {
    type Value = Ops;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an array of operations")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Ops, A::Error> {
        while let Some(op) = items.next_element()? {
            self.count += 1;
            self.first.extend((self.count <= MAX_OPS).then_some(op));
        }
        Ok(self)
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Answer<'a> {
    results: Option<Vec<OpResult<'a>>>,
    errors: Option<&'a [OpError]>,
    #[serde(flatten)]
    read: Option<ReadMetadata>,
}

#[derive(Serialize)]
struct OpResult<'a> {
    #[serde(rename = "KV")]
    kv: EntryJson<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct OpError {
    op_index: usize,
    what: String,
}

/// What only a transaction without writes reports.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ReadMetadata {
    index: u64,
    last_contact: u64,
    known_leader: bool,
    consistency_level: &'static str,
}

fn malformed(error: impl std::fmt::Display) -> Error {
    bad_request(format!("Failed to parse body: {error}"))
}

/// The operations, and the names of unknown verbs by position. An operation with such a verb becomes a check that always
/// fails, so that its error is reported together with those of the others.
fn decode(body: &[u8]) -> Result<(Vec<Op>, BTreeMap<usize, String>), Error> {
    let Ops { first, count } = object::decode(body).map_err(malformed)?.unwrap_or_default();
    if count > MAX_OPS {
        return Err(Error::TooLarge(format!(
            "Transaction contains too many operations ({count} > {MAX_OPS})"
        )));
    }
    if first
        .iter()
        .any(|op| op.node.is_some() || op.service.is_some() || op.check.is_some())
    {
        return Err(Error::OutOfScope);
    }
    let (mut ops, mut unknown) = (Vec::new(), BTreeMap::new());
    for (op_index, op) in first.into_iter().filter_map(|op| op.kv).enumerate() {
        if op
            .namespace
            .iter()
            .chain(&op.partition)
            .any(|name| !name.is_empty())
        {
            return Err(malformed("namespaces and partitions are not supported"));
        }
        let mut value = op.value.unwrap_or_default();
        value.retain(|c| !matches!(c, '\r' | '\n'));
        let value = BASE64
            .decode(value)
            .map_err(|error| malformed(format_args!("illegal base64 data: {error}")))?;
        let (name, key) = (
            op.verb.unwrap_or_default(),
            Bytes::from(op.key.unwrap_or_default()),
        );
        let Some((verb, _)) = Verb::ALL.into_iter().find(|(_, known)| *known == name) else {
            unknown.insert(op_index, name);
            // No key has the index 0.
            ops.push(Op::new(Verb::CheckIndex, key));
            continue;
        };
        ops.push(Op {
            verb,
            key,
            value: value.into(),
            flags: op.flags.unwrap_or(0),
            index: op.index.unwrap_or(0),
            session: op.session.unwrap_or_default().into(),
        });
    }
    Ok((ops, unknown))
}

pub(crate) async fn run(request: &Request) -> Result<Response, Error> {
    let (ops, unknown) = decode(request.body.bytes(max_bytes(request.handle()))?)?;
    let is_read = !ops.iter().any(|op| op.verb.is_write());
    let stale = is_read && request.query_options()?.stale;
    request.check_scope()?;
    let Charged { value, memory } = request
        .handle()
        .consul_txn(&request.caller, ops.clone(), stale)
        .await?;
    let error = |(op_index, failure): (usize, Failure)| OpError {
        op_index,
        what: match unknown.get(&op_index) {
            Some(verb) if !ops[op_index].key.is_empty() => {
                format!("unknown KV verb {}", Quoted(verb.as_bytes()))
            }
            _ => describe(&ops[op_index], failure),
        },
    };
    let value = value.map_err(|failures| failures.into_iter().map(error).collect::<Vec<_>>());
    let result = Charged { value, memory };
    let status = if result.value.is_ok() {
        StatusCode::OK
    } else {
        StatusCode::CONFLICT
    };
    let leaderless = request.handle().time_without_leader();
    let read = is_read.then(|| ReadMetadata {
        index: 0,
        last_contact: leaderless.unwrap_or_default().as_nanos() as u64,
        known_leader: leaderless.is_none(),
        consistency_level: "",
    });
    let json = request.charged_json(result, |encoder, result| {
        let results = result
            .as_ref()
            .ok()
            .map(|entries| entries.iter().map(|entry| OpResult { kv: EntryJson(entry) }));
        encoder.encode(&Answer {
            results: results.map(Iterator::collect),
            errors: result.as_ref().err().map(Vec::as_slice),
            read,
        })
    });
    let mut response = json.await?;
    *response.status_mut() = status;
    Ok(if is_read {
        request.with_query_headers(response, None)
    } else {
        response
    })
}

/// Consul's text for a failure. Patroni looks for `invalid session` at its beginning.
pub(crate) fn describe(op: &Op, failure: Failure) -> String {
    let (key, session) = (Quoted(&op.key), Quoted(&op.session));
    match (op.verb, failure) {
        (_, Failure::MissingKey) => "Must provide key".to_owned(),
        (_, Failure::MissingSession) => "missing session".to_owned(),
        (_, Failure::MalformedSession) => malformed_id(&op.session),
        (_, Failure::UnknownSession) => format!("invalid session {session}"),
        (_, Failure::Delayed(_)) => format!("failed to lock key {key} due to lock delay"),
        (_, Failure::Exists) => format!("key {key} exists"),
        (Verb::CheckIndex, Failure::NotFound) => format!("failed to check index, key {key} doesn't exist"),
        (Verb::CheckSession, Failure::NotFound) => {
            format!("failed to check session, key {key} doesn't exist")
        }
        (_, Failure::NotFound) => format!("key {key} doesn't exist"),
        (Verb::Cas, Failure::Index(_)) => format!("failed to set key {key}, index is stale"),
        (Verb::DeleteCas, Failure::Index(_)) => format!("failed to delete key {key}, index is stale"),
        (_, Failure::Index(index)) => {
            format!(
                "failed index check for key {key}, current modify index {index} != {}",
                op.index
            )
        }
        (Verb::Lock, Failure::Holder(_)) => format!("failed to lock key {key}, lock is already held"),
        (Verb::Unlock, Failure::Holder(_)) => {
            format!("failed to unlock key {key}, lock isn't held, or is held by another session")
        }
        (_, Failure::Holder(holder)) => {
            let holder = holder.map(|id| id.to_string()).unwrap_or_default();
            format!("failed session check for key {key}, current session {holder:?} != {session}")
        }
    }
}
