//! `make-mirror`: copies keys to another cluster, and then every change as it comes. The changes of a
//! revision arrive as one transaction, unless they are more than a transaction may have.

use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use prost::Message;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchResponse,
};
use quorate_proto::mvccpb::event::EventType;
use tonic::Response;

use super::follow::follow;
use super::{Call, Cluster, Failure, keys, signals};
use crate::args::ServerArgs;
use crate::args::mirror::MirrorArgs;
use crate::output;

/// Keys in one read of the first copy.
const PAGE: i64 = 1000;

/// The changes in one transaction take at most this many bytes, unless one alone takes more. By default a
/// server takes requests of 1.5 MiB.
const MOST_BYTES: usize = 1 << 20;

/// The number of changes so far is printed after a write, but at most this often. etcdctl prints it at this
/// interval, even without a write.
const TELL_EVERY: Duration = Duration::from_secs(30);

/// `quorate make-mirror`, until Ctrl-C.
pub async fn mirror(args: MirrorArgs) -> Result<(), Failure> {
    signals::end_the_program();
    let servers = ServerArgs {
        endpoints: vec![args.destination.clone()],
        dial_timeout: args.client.servers.dial_timeout,
    };
    let mut mirror = Mirror {
        source: Cluster::new(&args.client)?,
        destination: Cluster::with_servers(&servers, &args.destination_tls(), args.client.command_timeout)?,
        copied: 0,
        told: tokio::time::Instant::now(),
        args,
    };
    Err(mirror.run().await)
}

struct Mirror {
    args: MirrorArgs,
    source: Cluster,
    destination: Cluster,
    copied: u64,
    told: tokio::time::Instant,
}

impl Mirror {
    async fn run(&mut self) -> Failure {
        let start = match self.args.rev {
            ..=0 => match self.copy_all().await {
                Ok(revision) => revision + 1,
                Err(failure) => return failure,
            },
            revision => revision,
        };
        let (key, range_end) = self.source_range();
        let request = WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            start_revision: start,
            ..WatchCreateRequest::default()
        };
        let source = self.source.clone();
        follow(&source, request, async |answer| self.copy_changes(answer).await).await
    }

    fn source_range(&self) -> (Vec<u8>, Vec<u8>) {
        match self.args.prefix.as_bytes() {
            [] => (vec![0], vec![0]),
            prefix => (prefix.to_vec(), quorate_kv::prefix_end(prefix).to_vec()),
        }
    }

    /// Copies all keys as they are at one revision, and returns that revision.
    async fn copy_all(&mut self) -> Result<i64, Failure> {
        let (mut key, range_end) = self.source_range();
        let mut revision = 0;
        loop {
            let request = RangeRequest {
                key: key.clone().into(),
                range_end: range_end.clone().into(),
                limit: PAGE,
                revision,
                ..RangeRequest::default()
            };
            let page = keys::range(&self.source, request).await?;
            if revision == 0 {
                revision = page.header.map_or(0, |header| header.revision);
            }
            let Some(last) = page.kvs.last() else {
                return Ok(revision);
            };
            // The next key after this one.
            key = [&last.key[..], &[0]].concat();
            let puts: Vec<Request> = page
                .kvs
                .iter()
                .map(|pair| self.put(&pair.key, &pair.value))
                .collect();
            self.write(puts, revision).await?;
            if !page.more {
                return Ok(revision);
            }
        }
    }

    /// Copies the changes of a watch response, which come in the order of their revisions.
    async fn copy_changes(&mut self, answer: &WatchResponse) -> Result<(), Failure> {
        let revision =
            |event: &quorate_proto::mvccpb::Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        for events in answer.events.chunk_by(|a, b| revision(a) == revision(b)) {
            let change = |event: &quorate_proto::mvccpb::Event| {
                let pair = event.kv.clone().unwrap_or_default();
                match event.r#type == EventType::Delete as i32 {
                    true => Request::RequestDeleteRange(DeleteRangeRequest {
                        key: self.renamed(&pair.key).into(),
                        ..DeleteRangeRequest::default()
                    }),
                    false => self.put(&pair.key, &pair.value),
                }
            };
            let changes: Vec<Request> = events.iter().map(change).collect();
            self.write(changes, revision(&events[0])).await?;
        }
        Ok(())
    }

    fn put(&self, key: &[u8], value: &[u8]) -> Request {
        Request::RequestPut(PutRequest {
            key: self.renamed(key).into(),
            value: value.to_vec().into(),
            ..PutRequest::default()
        })
    }

    /// The key's name in the mirror.
    fn renamed(&self, key: &[u8]) -> Vec<u8> {
        let rest = key.strip_prefix(self.args.prefix.as_bytes()).unwrap_or(key);
        match self.args.dest_prefix.as_bytes() {
            [] if self.args.no_dest_prefix => rest.to_vec(),
            [] => key.to_vec(),
            prefix => [prefix, rest].concat(),
        }
    }

    /// Writes changes of one revision, in as few transactions as may be.
    async fn write(&mut self, changes: Vec<Request>, revision: i64) -> Result<(), Failure> {
        for success in transactions(changes, self.args.max_txn_ops) {
            let written = success.len() as u64;
            let request = TxnRequest {
                success,
                ..TxnRequest::default()
            };
            let call = |channel| {
                let request = request.clone();
                async move { keys::kv(channel).txn(request).await.map(Response::into_inner) }
            };
            self.destination
                .call(Call::Write, call)
                .await
                .map_err(|failure| Failure {
                    message: format!(
                        "cannot write revision {revision} to the destination: {}",
                        failure.message
                    ),
                    ..failure
                })?;
            self.copied += written;
        }
        if self.told.elapsed() >= TELL_EVERY {
            self.told = tokio::time::Instant::now();
            output::print(format!("{}\n", self.copied).as_bytes());
        }
        Ok(())
    }
}

/// Splits changes so that each part has at most `most` of them, and fits into a request.
fn transactions(changes: Vec<Request>, most: usize) -> Vec<Vec<RequestOp>> {
    let mut parts: Vec<Vec<RequestOp>> = Vec::new();
    let mut room = 0;
    for change in changes {
        let op = RequestOp {
            request: Some(change),
        };
        let size = op.encoded_len();
        match parts.last_mut() {
            Some(part) if part.len() < most && size <= room => {
                room -= size;
                part.push(op);
            }
            _ => {
                room = MOST_BYTES.saturating_sub(size);
                parts.push(vec![op]);
            }
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_is_limited_in_changes_and_bytes() {
        let put = |size: usize| {
            Request::RequestPut(PutRequest {
                value: vec![0; size].into(),
                ..PutRequest::default()
            })
        };
        let sizes = |changes: &[usize]| {
            let parts = transactions(changes.iter().map(|size| put(*size)).collect(), 3);
            parts.iter().map(Vec::len).collect::<Vec<_>>()
        };
        assert_eq!(sizes(&[1; 7]), [3, 3, 1]);
        assert_eq!(sizes(&[600_000, 300_000, 300_000, 2_000_000, 1]), [2, 1, 1, 1]);
        assert!(sizes(&[]).is_empty());
    }
}
