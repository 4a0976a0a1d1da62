//! The lock and election services, on a name whose prefix holds deleted keys. Each contender keeps its lease
//! and therefore its key, so the rows add no deleted keys of their own to those of the fill.

use anyhow::Result;
use quorate_proto::v3electionpb::election_client::ElectionClient;
use quorate_proto::v3electionpb::{CampaignRequest, LeaderRequest, ResignRequest};
use quorate_proto::v3lockpb::lock_client::LockClient;
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};

use super::{kv, leases};
use crate::survey::client::{Client, Digest};

const NAME: &str = "lock";
const PREFIX: &str = "lock/";
/// With three clients, one is waiting whenever another releases the lock.
pub const CONTENDERS: u64 = 3;

/// Leaves deleted keys under the lock's name and in a queue, and grants the contenders' leases.
pub async fn fill(client: &Client) -> Result<Digest> {
    for number in 0..CONTENDERS {
        leases::grant(client, number).await?;
    }
    kv::churn(client, PREFIX).await?;
    kv::fill_queue(client).await
}

/// Acquires the lock and releases it.
pub async fn lock(client: &Client, number: u64) -> Result<Digest> {
    let mut service = LockClient::new(client.channel());
    let request = client.request(LockRequest {
        name: NAME.into(),
        lease: leases::id(number % CONTENDERS),
    });
    let key = service.lock(request).await?.into_inner().key;
    let digest = Digest::of(&key);
    service.unlock(client.request(UnlockRequest { key })).await?;
    Ok(digest)
}

/// Wins an election, asks who leads, and resigns.
pub async fn elect(client: &Client, number: u64) -> Result<Digest> {
    let mut service = ElectionClient::new(client.channel());
    let request = client.request(CampaignRequest {
        name: NAME.into(),
        lease: leases::id(number % CONTENDERS),
        value: client.value(number),
    });
    let leader = service.campaign(request).await?.into_inner().leader;
    let request = client.request(LeaderRequest { name: NAME.into() });
    let seen = service.leader(request).await?.into_inner().kv;
    service.resign(client.request(ResignRequest { leader })).await?;
    Ok(Digest::of(seen.map(|kv| (kv.key, kv.value))))
}
