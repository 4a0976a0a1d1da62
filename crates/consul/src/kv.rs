//! `/v1/kv/KEY`: reads, which may block, and writes of one operation.

use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use quorate_kv::consul::{Failure, Items, Op, Query, Verb};

use crate::body::max_bytes;
use crate::error::{Error, bad_request, invalid};
use crate::json::{Array, EntryJson, Key};
use crate::request::Request;
use crate::{response, txn};

fn check_key(key: &[u8]) -> Result<(), Error> {
    if key.is_empty() {
        return Err(bad_request("Missing key name"));
    }
    Ok(())
}

pub(crate) async fn get(request: &Request, key: Bytes) -> Result<Response, Error> {
    let options = request.query_options()?;
    let is_root = key.is_empty();
    let query = if request.has("keys") {
        // Consul accepts this misspelling too.
        let separator = request.get("separator").or_else(|| request.get("seperator"));
        let separator = separator.cloned().unwrap_or_default();
        Query::Keys {
            prefix: key,
            separator,
        }
    } else if request.has("recurse") {
        Query::Tree(key)
    } else {
        check_key(&key)?;
        Query::Key(key)
    };
    request.check_scope()?;
    let is_raw = matches!(query, Query::Key(_)) && request.has("raw");
    let found = request
        .handle()
        .consul_query(&request.caller, query, options)
        .await?;
    let index = found.value.index;
    let response = match &found.value.items {
        Items::Entries(entries) if entries.is_empty() => response::empty(StatusCode::NOT_FOUND),
        Items::Keys(keys) if keys.is_empty() && !is_root => response::empty(StatusCode::NOT_FOUND),
        Items::Entries(entries) if is_raw => request.raw(&entries[0].value),
        _ => {
            let json = request.charged_json(found, |encoder, found| match &found.items {
                Items::Entries(entries) => encoder.encode(&Array(entries.iter().map(EntryJson))),
                Items::Keys(keys) => encoder.encode(&Array(keys.iter().map(|key| Key(key)))),
                Items::Sessions(_) => unreachable!("the query is for keys"),
            });
            json.await?
        }
    };
    Ok(request.with_query_headers(response, Some(index)))
}

pub(crate) async fn put(request: &Request, key: Bytes) -> Result<Response, Error> {
    request.query_options()?;
    check_key(&key)?;
    request.check_exclusive(&["cas", "acquire", "release"])?;
    let mut op = Op::new(Verb::Set, key);
    op.flags = request.number("flags")?.unwrap_or(0);
    if let Some(index) = request.number("cas")? {
        (op.verb, op.index) = (Verb::Cas, index);
    } else if let Some(session) = request.get("acquire") {
        (op.verb, op.session) = (Verb::Lock, session.clone());
    } else if let Some(session) = request.get("release") {
        (op.verb, op.session) = (Verb::Unlock, session.clone());
    }
    op.value = request.body.bytes(max_bytes(request.handle()))?.clone();
    write(request, op).await
}

pub(crate) async fn delete(request: &Request, key: Bytes) -> Result<Response, Error> {
    request.query_options()?;
    request.check_exclusive(&["cas", "recurse"])?;
    let mut op = Op::new(Verb::DeleteTree, key);
    if !request.has("recurse") {
        check_key(&op.key)?;
        (op.verb, op.index) = request
            .number("cas")?
            .map_or((Verb::Delete, 0), |index| (Verb::DeleteCas, index));
    }
    write(request, op).await
}

/// A failed condition is the answer `false`. Only a bad session is an error.
async fn write(request: &Request, op: Op) -> Result<Response, Error> {
    request.check_scope()?;
    let result = request
        .handle()
        .consul_txn(&request.caller, vec![op.clone()], false)
        .await?;
    match result.value.as_ref().map_err(Vec::as_slice) {
        Err(
            [
                (
                    _,
                    failure @ (Failure::MissingSession | Failure::MalformedSession | Failure::UnknownSession),
                ),
            ],
        ) => Err(invalid(txn::describe(&op, *failure))),
        result => Ok(request.json(&result.is_ok())),
    }
}
