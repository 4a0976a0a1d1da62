//! What operators and monitoring ask of a member. Hashes, snapshots and metrics differ between the systems,
//! so the digests cover only the state that they refer to: the revision or the number of keys.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hyper::Method;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{
    DefragmentRequest, HashKvRequest, HashRequest, SnapshotRequest, StatusRequest,
};
use tonic::transport::Channel;

use super::kv::revision;
use crate::survey::client::{Client, Digest};

fn service(client: &Client) -> MaintenanceClient<Channel> {
    MaintenanceClient::new(client.channel())
}

pub async fn status(client: &Client, _: u64) -> Result<Digest> {
    let response = service(client).status(StatusRequest {}).await?;
    Ok(Digest::of(revision(response.get_ref().header.as_ref())))
}

async fn scrape(client: &Client) -> Result<String> {
    client.http(Method::GET, "/metrics", String::new()).await
}

fn metric(text: &str, name: &str) -> Result<f64> {
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value.with_context(|| format!("no metric {name}"))?.parse()?)
}

pub async fn metrics(client: &Client, _: u64) -> Result<Digest> {
    let keys = metric(&scrape(client).await?, "etcd_debugging_mvcc_keys_total")?;
    Ok(Digest::of(keys.to_bits()))
}

/// Whether a member of Quorate has written all that it has applied to its store.
pub async fn is_flushed(client: &Client) -> Result<bool> {
    let text = scrape(client).await?;
    Ok(metric(&text, "quorate_durable_index")? >= metric(&text, "quorate_applied_index")?)
}

pub async fn hash(client: &Client, _: u64) -> Result<Digest> {
    let response = service(client).hash(HashRequest {}).await?;
    Ok(Digest::of(revision(response.get_ref().header.as_ref())))
}

pub async fn hash_kv(client: &Client, _: u64) -> Result<Digest> {
    let response = service(client).hash_kv(HashKvRequest { revision: 0 }).await?;
    Ok(Digest::of(response.get_ref().hash_revision))
}

/// Downloads a snapshot, and fails if it is too short to hold the values.
pub async fn snapshot(client: &Client, number: u64) -> Result<Digest> {
    let mut chunks = service(client).snapshot(SnapshotRequest {}).await?.into_inner();
    let mut bytes = 0;
    while let Some(chunk) = chunks.message().await? {
        bytes += chunk.blob.len() as u64;
    }
    let values = client.size * client.shape.value as u64;
    ensure!(bytes >= values, "a snapshot of {bytes} bytes for {values}");
    status(client, number).await
}

pub async fn defragment(client: &Client) -> Result<Digest> {
    service(client).defragment(DefragmentRequest {}).await?;
    status(client, 0).await
}

/// Sends nothing for a second.
pub async fn idle(_: &Client, _: u64) -> Result<Digest> {
    tokio::time::sleep(Duration::from_secs(1)).await;
    Ok(Digest::default())
}
