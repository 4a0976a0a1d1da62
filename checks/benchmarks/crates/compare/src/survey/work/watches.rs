//! Watches. Every operation opens its own stream, and ends when it has received all that it expects. Unless
//! an operation reads history, the store's size is its number of watchers.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use tokio::sync::mpsc::{self, UnboundedSender};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;

use super::kv;
use crate::survey::client::{Client, DATA, Digest, prefix_end};

/// Enough for the events to cost much more than creating the watchers.
const FAN_OUT_PUTS: u64 = 50;

struct Stream {
    requests: UnboundedSender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Stream {
    /// Opens a stream, and waits until the watchers exist. Their IDs count from 1.
    async fn open(client: &Client, watchers: Vec<WatchCreateRequest>) -> Result<Stream> {
        let (requests, stream) = mpsc::unbounded_channel();
        let count = watchers.len();
        for (watch_id, watcher) in (1..).zip(watchers) {
            let create = RequestUnion::CreateRequest(WatchCreateRequest { watch_id, ..watcher });
            requests.send(WatchRequest {
                request_union: Some(create),
            })?;
        }
        let mut service = WatchClient::new(client.channel()).max_decoding_message_size(usize::MAX);
        let request = client.request(UnboundedReceiverStream::new(stream));
        let responses = service.watch(request).await?.into_inner();
        let mut stream = Stream { requests, responses };
        for _ in 0..count {
            let response = stream.next().await?;
            let reason = response.cancel_reason;
            ensure!(response.created && !response.canceled, "no watcher: {reason}");
        }
        Ok(stream)
    }

    async fn next(&mut self) -> Result<WatchResponse> {
        self.responses.message().await?.context("the watch stream ended")
    }

    /// Receives this many events. Each system chooses how to batch them, and which watcher comes first.
    async fn events(&mut self, count: u64) -> Result<Digest> {
        let (mut digest, mut received) = (Digest::default(), 0);
        while received < count {
            let response = self.next().await?;
            ensure!(!response.canceled, "canceled: {}", response.cancel_reason);
            received += response.events.len() as u64;
            for event in &response.events {
                digest += Digest::of((response.watch_id, event));
            }
        }
        Ok(digest)
    }
}

fn watcher(key: Bytes, range_end: Bytes) -> WatchCreateRequest {
    WatchCreateRequest {
        key,
        range_end,
        ..WatchCreateRequest::default()
    }
}

/// One watcher for each numbered key: on the key itself, or on the range up to the next key.
fn separate(client: &Client, ranges: bool) -> Vec<WatchCreateRequest> {
    let key = |number| client.key(DATA, number);
    let end = |number| if ranges { key(number + 1) } else { Bytes::new() };
    (0..client.size).map(|k| watcher(key(k), end(k))).collect()
}

/// Creates the watchers and cancels them.
pub async fn create_and_cancel(client: &Client, ranges: bool) -> Result<Digest> {
    let mut stream = Stream::open(client, separate(client, ranges)).await?;
    for watch_id in 1..=client.size.cast_signed() {
        let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id });
        stream.requests.send(WatchRequest {
            request_union: Some(cancel),
        })?;
    }
    let mut digest = Digest::default();
    for _ in 0..client.size {
        let response = stream.next().await?;
        digest += Digest::of((response.watch_id, response.canceled));
    }
    Ok(digest)
}

/// Creates the watchers, and sends 200 puts, each of which concerns one of them.
pub async fn one_of_many(client: &Client, ranges: bool) -> Result<Digest> {
    let mut stream = Stream::open(client, separate(client, ranges)).await?;
    let mut digest = Digest::default();
    for number in 0..200 {
        kv::put(client, number).await?;
        digest.push(stream.events(1).await?);
    }
    Ok(digest)
}

/// Divides watchers of one prefix among streams, and sends puts that concern them all.
pub async fn fan_out(client: &Client, streams: u64) -> Result<Digest> {
    let each = client.size / streams;
    let watchers = vec![watcher(DATA.into(), prefix_end(DATA)); each as usize];
    let mut open = Vec::new();
    for _ in 0..streams {
        open.push(Stream::open(client, watchers.clone()).await?);
    }
    let mut digest = Digest::default();
    for number in 0..FAN_OUT_PUTS {
        kv::put(client, number).await?;
        for stream in &mut open {
            digest.push(stream.events(each).await?);
        }
    }
    Ok(digest)
}

/// Receives the overwriting of all keys from history.
pub async fn catch_up(client: &Client, prev_kv: bool) -> Result<Digest> {
    let watcher = WatchCreateRequest {
        start_revision: client.target.old_revision.get() + 1,
        prev_kv,
        ..watcher(DATA.into(), prefix_end(DATA))
    };
    Stream::open(client, vec![watcher])
        .await?
        .events(client.size)
        .await
}

/// Receives the overwriting of one key from the history of all.
pub async fn catch_up_one(client: &Client, number: u64) -> Result<Digest> {
    let watcher = WatchCreateRequest {
        start_revision: client.target.old_revision.get() + 1,
        ..watcher(client.any_key(number), Bytes::new())
    };
    Stream::open(client, vec![watcher]).await?.events(1).await
}
