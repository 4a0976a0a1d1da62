//! Requests through the JSON gateway, on one HTTP/1.1 connection.

use anyhow::{Result, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hyper::Method;
use serde_json::{Value, json};

use crate::survey::client::{Client, DATA, Digest, prefix_end};

async fn post(client: &Client, path: &str, request: Value) -> Result<Value> {
    let text = client.http(Method::POST, path, request.to_string()).await?;
    Ok(serde_json::from_str(&text)?)
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

async fn range(client: &Client, request: Value) -> Result<Digest> {
    let response = post(client, "/v3/kv/range", request).await?;
    ensure!(response["kvs"].is_array(), "a read found no key");
    Ok(Digest::of((&response["kvs"], &response["count"])))
}

pub async fn get(client: &Client, number: u64) -> Result<Digest> {
    range(client, json!({"key": encode(client.any_key(number))})).await
}

pub async fn list(client: &Client, _: u64) -> Result<Digest> {
    let request = json!({"key": encode(DATA), "range_end": encode(prefix_end(DATA))});
    range(client, request).await
}

fn put_request(client: &Client, number: u64) -> Value {
    json!({"key": encode(client.any_key(number)), "value": encode(client.value(number))})
}

pub async fn put(client: &Client, number: u64) -> Result<Digest> {
    let response = post(client, "/v3/kv/put", put_request(client, number)).await?;
    Ok(Digest::of(&response["header"]["revision"]))
}

pub async fn compare_and_put(client: &Client, number: u64) -> Result<Digest> {
    let put = put_request(client, number);
    let exists = json!({"key": put["key"], "target": "MOD", "result": "GREATER", "mod_revision": "0"});
    let request = json!({"compare": [exists], "success": [{"request_put": put}]});
    let response = post(client, "/v3/kv/txn", request).await?;
    ensure!(response["succeeded"] == true, "a comparison failed");
    Ok(Digest::of(&response["header"]["revision"]))
}
