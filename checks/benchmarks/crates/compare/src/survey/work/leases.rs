//! Leases. The client chooses their IDs, so that they are the same in all systems.

use anyhow::{Result, ensure};
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    PutRequest,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;

use super::kv;
use crate::survey::client::{Client, DATA, Digest};
use crate::survey::row;

/// No lease expires during a run.
const TTL_SECONDS: i64 = 86_400;
/// The number of leases among which [`fill_keys`] divides the keys.
const OWNERS: u64 = 10;

fn service(client: &Client) -> LeaseClient<Channel> {
    LeaseClient::new(client.channel()).max_decoding_message_size(usize::MAX)
}

/// The ID of the lease with this number. An ID of 0 would let the server choose.
pub fn id(number: u64) -> i64 {
    number.cast_signed() + 1
}

pub async fn grant(client: &Client, number: u64) -> Result<Digest> {
    let request = client.request(LeaseGrantRequest {
        ttl: TTL_SECONDS,
        id: id(number),
    });
    let response = service(client).lease_grant(request).await?.into_inner();
    Ok(Digest::of((response.id, response.ttl)))
}

async fn revoke(client: &Client, number: u64) -> Result<Digest> {
    let request = client.request(LeaseRevokeRequest { id: id(number) });
    let response = service(client).lease_revoke(request).await?;
    Ok(Digest::of(kv::revision(response.get_ref().header.as_ref())))
}

/// Grants as many leases as the store's size.
pub async fn fill(client: &Client) -> Result<Digest> {
    let grants = row::write("", &[], grant).clients(50);
    grants.run(client, client.size).await
}

fn leased_put(client: &Client, number: u64) -> PutRequest {
    PutRequest {
        lease: id(number % OWNERS),
        ..kv::put_request(client.key(DATA, number), client.value(number))
    }
}

/// Writes as many keys as the store's size, and attaches them to ten leases in turn.
pub async fn fill_keys(client: &Client) -> Result<Digest> {
    for number in 0..OWNERS {
        grant(client, number).await?;
    }
    let put = |number| leased_put(client, number);
    Ok(Digest::of(kv::put_all(client, 0..client.size, &put).await?))
}

/// Attaches a new key to one of the ten leases.
pub async fn attach(client: &Client, number: u64) -> Result<Digest> {
    kv::send_put(client, leased_put(client, client.size + number)).await
}

/// Revokes the ten leases, and with them all keys.
pub async fn revoke_all(client: &Client) -> Result<Digest> {
    let mut digest = Digest::default();
    for number in 0..OWNERS {
        digest.push(revoke(client, number).await?);
    }
    Ok(digest)
}

/// Grants a further lease and revokes it.
pub async fn grant_and_revoke(client: &Client, number: u64) -> Result<Digest> {
    let granted = grant(client, client.size + number).await?;
    Ok(Digest::of((granted, revoke(client, client.size + number).await?)))
}

/// Asks for the remaining time of one of the first ten leases, and perhaps for its keys.
pub async fn time_to_live(client: &Client, number: u64, keys: bool) -> Result<Digest> {
    let id = id(number % OWNERS);
    let request = client.request(LeaseTimeToLiveRequest { id, keys });
    let response = service(client).lease_time_to_live(request).await?.into_inner();
    ensure!(response.ttl > 0, "lease {id} is gone");
    let mut digest = Digest::of(response.granted_ttl);
    // etcd returns the keys in no particular order.
    response.keys.iter().for_each(|key| digest += Digest::of(key));
    Ok(digest)
}

/// Renews 100 leases on one stream, each after the response for the one before.
pub async fn keep_alive(client: &Client, number: u64) -> Result<Digest> {
    let mut ids = (0..100).map(|k| id((number * 100 + k) % client.size));
    let (requests, stream) = mpsc::unbounded_channel();
    let mut send_next = || ids.next().map(|id| requests.send(LeaseKeepAliveRequest { id }));
    // A server may hold back the headers of the response until the first request.
    send_next().transpose()?;
    let request = client.request(UnboundedReceiverStream::new(stream));
    let mut responses = service(client).lease_keep_alive(request).await?.into_inner();
    let mut digest = Digest::default();
    while let Some(response) = responses.message().await? {
        digest.push((response.id, response.ttl));
        if send_next().transpose()?.is_none() {
            break;
        }
    }
    Ok(digest)
}

/// Lists all leases.
pub async fn list(client: &Client, _: u64) -> Result<Digest> {
    let request = client.request(LeaseLeasesRequest {});
    let response = service(client).lease_leases(request).await?.into_inner();
    let mut digest = Digest::default();
    response
        .leases
        .iter()
        .for_each(|lease| digest += Digest::of(lease.id));
    Ok(digest)
}
