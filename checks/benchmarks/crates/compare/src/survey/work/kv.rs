//! Puts, deletes and transactions, and the fills that consist of them. A fill sends one transaction at a time,
//! so that every key has the same revisions in all systems.

use std::ops::Range;

use anyhow::{Result, ensure};
use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RequestOp, ResponseHeader, TxnRequest,
    TxnResponse,
};
use tonic::transport::Channel;

use super::ranges;
use crate::survey::client::{Client, DATA, Digest, prefix_end};

/// The prefix of a queue: deleted keys, followed by live ones.
pub const QUEUE: &str = "queue/";
const QUEUED: u64 = 100;
/// Limits of one transaction, within the defaults of both systems.
const MAX_TXN_KEYS: u64 = 100;
const MAX_TXN_BYTES: usize = 512 << 10;

pub fn service(client: &Client) -> KvClient<Channel> {
    KvClient::new(client.channel()).max_decoding_message_size(usize::MAX)
}

pub fn revision(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

pub fn put_request(key: Bytes, value: Bytes) -> PutRequest {
    PutRequest {
        key,
        value,
        ..PutRequest::default()
    }
}

fn ops(requests: impl IntoIterator<Item = Request>) -> Vec<RequestOp> {
    let requests = requests.into_iter().map(Some);
    requests.map(|request| RequestOp { request }).collect()
}

/// Sends a transaction, and fails unless its comparisons hold.
async fn txn(client: &Client, compare: Vec<Compare>, success: Vec<RequestOp>) -> Result<TxnResponse> {
    let request = client.request(TxnRequest {
        compare,
        success,
        failure: Vec::new(),
    });
    let response = service(client).txn(request).await?.into_inner();
    ensure!(response.succeeded, "a comparison failed");
    Ok(response)
}

fn digest(response: &TxnResponse) -> Digest {
    let mut digest = Digest::of(revision(response.header.as_ref()));
    for op in &response.responses {
        match &op.response {
            Some(Response::ResponseRange(range)) => digest.push(ranges::digest(range)),
            Some(Response::ResponseDeleteRange(delete)) => digest.push(delete.deleted),
            other => digest.push(other.is_some()),
        }
    }
    digest
}

/// Sends the puts for these numbers in transactions, and returns the last revision.
pub async fn put_all(client: &Client, numbers: Range<u64>, put: &dyn Fn(u64) -> PutRequest) -> Result<i64> {
    let batch = ((MAX_TXN_BYTES / (client.shape.key + client.shape.value)) as u64).clamp(1, MAX_TXN_KEYS);
    let mut last = 0;
    for first in numbers.clone().step_by(batch as usize) {
        let puts = (first..numbers.end.min(first + batch)).map(put);
        let response = txn(client, Vec::new(), ops(puts.map(Request::RequestPut))).await?;
        last = revision(response.header.as_ref());
    }
    Ok(last)
}

/// Writes numbered keys under a prefix. Each `generation` has other values.
async fn write(client: &Client, prefix: &str, numbers: Range<u64>, generation: u64) -> Result<i64> {
    let put = |number| put_request(client.key(prefix, number), client.value(number + generation));
    put_all(client, numbers, &put).await
}

/// Writes as many keys as the store's size.
pub async fn fill(client: &Client) -> Result<Digest> {
    Ok(Digest::of(write(client, DATA, 0..client.size, 0).await?))
}

/// Writes the keys, notes the revision, and overwrites them all.
pub async fn fill_twice(client: &Client) -> Result<Digest> {
    let old = write(client, DATA, 0..client.size, 0).await?;
    client.target.old_revision.set(old);
    Ok(Digest::of(write(client, DATA, 0..client.size, 1).await?))
}

/// Creates and deletes as many keys under a prefix as the store's size.
pub async fn churn(client: &Client, prefix: &'static str) -> Result<()> {
    for first in (0..client.size).step_by(1000) {
        write(client, prefix, first..client.size.min(first + 1000), 0).await?;
        delete(client, client.key(prefix, first), prefix_end(prefix), false).await?;
    }
    Ok(())
}

/// Makes a queue whose live keys follow deleted ones, notes the revision, and overwrites the live keys.
pub async fn fill_queue(client: &Client) -> Result<Digest> {
    churn(client, QUEUE).await?;
    let live = client.size..client.size + QUEUED;
    let old = write(client, QUEUE, live.clone(), 0).await?;
    client.target.old_revision.set(old);
    Ok(Digest::of(write(client, QUEUE, live, 1).await?))
}

/// Sends a put, and returns the digest of the previous value if the request asks for it.
pub async fn send_put(client: &Client, request: PutRequest) -> Result<Digest> {
    let response = service(client).put(client.request(request)).await?;
    Ok(Digest::of(response.into_inner().prev_kv))
}

/// Overwrites a key.
pub async fn put(client: &Client, number: u64) -> Result<Digest> {
    let request = put_request(client.any_key(number), client.value(number));
    let response = service(client).put(client.request(request)).await?;
    Ok(Digest::of(revision(response.get_ref().header.as_ref())))
}

/// Creates a key outside the listed range, where the order of concurrent puts affects no other row.
pub async fn create(client: &Client, number: u64) -> Result<Digest> {
    let request = put_request(client.key("new/", number), client.value(number));
    send_put(client, request).await
}

/// Overwrites a key and reads its previous value.
pub async fn swap(client: &Client, number: u64) -> Result<Digest> {
    let request = PutRequest {
        prev_kv: true,
        ..put_request(client.any_key(number), client.value(number))
    };
    send_put(client, request).await
}

async fn delete(client: &Client, key: Bytes, range_end: Bytes, prev_kv: bool) -> Result<Digest> {
    let request = client.request(DeleteRangeRequest {
        key,
        range_end,
        prev_kv,
    });
    let response = service(client).delete_range(request).await?.into_inner();
    Ok(Digest::of((response.deleted, response.prev_kvs)))
}

/// Deletes one key and reads its previous value.
pub async fn delete_one(client: &Client, number: u64) -> Result<Digest> {
    delete(client, client.any_key(number), Bytes::new(), true).await
}

/// Deletes all keys with one request.
pub async fn delete_all(client: &Client) -> Result<Digest> {
    delete(client, DATA.into(), prefix_end(DATA), false).await
}

fn modified(key: Bytes, range_end: Bytes, result: CompareResult, revision: i64) -> Compare {
    Compare {
        result: result.into(),
        target: CompareTarget::Mod.into(),
        key,
        range_end,
        target_union: Some(TargetUnion::ModRevision(revision)),
    }
}

/// Overwrites `keys` keys in one transaction, provided that they all exist.
pub async fn compare_and_put(client: &Client, number: u64, keys: u64) -> Result<Digest> {
    // etcd rejects a transaction that names a key twice, which scattering by a hash could cause.
    let key = |k| client.key(DATA, (number * 7919 + k * (client.size / keys)) % client.size);
    let exist = (0..keys).map(|k| modified(key(k), Bytes::new(), CompareResult::Greater, 0));
    let puts = (0..keys).map(|k| Request::RequestPut(put_request(key(k), client.value(number + k))));
    Ok(digest(&txn(client, exist.collect(), ops(puts)).await?))
}

/// Writes a key elsewhere, provided that a comparison holds for every key under the prefix.
pub async fn compare_prefix(client: &Client, prefix: &'static str, number: u64) -> Result<Digest> {
    let unchanged = modified(prefix.into(), prefix_end(prefix), CompareResult::Less, i64::MAX);
    let put = Request::RequestPut(put_request("guarded".into(), client.value(number)));
    Ok(digest(&txn(client, vec![unchanged], ops([put])).await?))
}

/// Reads 100 keys in one transaction.
pub async fn get_many(client: &Client, number: u64) -> Result<Digest> {
    let keys = (0..MAX_TXN_KEYS).map(|k| client.any_key(number * MAX_TXN_KEYS + k));
    let gets = keys.map(|key| Request::RequestRange(ranges::key(key)));
    Ok(digest(&txn(client, Vec::new(), ops(gets)).await?))
}

/// Compacts all history, and waits until the server has removed it.
pub async fn compact(client: &Client) -> Result<Digest> {
    let current = txn(client, Vec::new(), Vec::new()).await?;
    let request = client.request(CompactionRequest {
        revision: revision(current.header.as_ref()),
        physical: true,
    });
    let response = service(client).compact(request).await?;
    Ok(Digest::of(revision(response.get_ref().header.as_ref())))
}

/// Deletes all keys and compacts, which frees the whole store.
pub async fn delete_and_compact(client: &Client) -> Result<Digest> {
    Ok(Digest::of((delete_all(client).await?, compact(client).await?)))
}
