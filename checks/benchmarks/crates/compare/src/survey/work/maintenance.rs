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

pub async fn metrics(client: &Client, _: u64) -> Result<Digest> {
    const KEYS: &str = "etcd_debugging_mvcc_keys_total ";
    let text = client.http(Method::GET, "/metrics", String::new()).await?;
    let keys = text.lines().find_map(|line| line.strip_prefix(KEYS));
    let keys: f64 = keys.with_context(|| format!("no metric {KEYS}"))?.parse()?;
    Ok(Digest::of(keys.to_bits()))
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
