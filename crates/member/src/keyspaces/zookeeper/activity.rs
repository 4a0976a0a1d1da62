//! Records the requests of ZooKeeper clients. A node counts under the prefix of the key that holds its data, which
//! the key browser can show. These clients have no etcd user.

use std::fmt::Display;
use std::net::IpAddr;

use bytes::Bytes;
use quorate_kv::zookeeper::{Command, DATA_PREFIX, Effect, ErrorCode, Op};

use crate::ZooKeeper;
use crate::records::activity::requests::Touch;
use crate::records::activity::sampler::Kind;
use crate::records::activity::{Client, ForeignClient, foreign};

/// The sender of consecutive ZooKeeper requests that were executed together.
#[derive(Clone, Copy, Debug)]
pub struct TreeClient {
    /// Its address.
    pub address: Option<IpAddr>,
    /// When their execution began.
    pub begun: std::time::Instant,
}

fn touch(op: &Op) -> Option<Touch<'_>> {
    let (path, data) = match op {
        Op::Create { path, data, .. } | Op::SetData { path, data, .. } => (path, data.as_ref()),
        Op::Delete { path, .. } | Op::SetAcl { path, .. } => (path, None),
        Op::Check { .. } | Op::Invalid(_) => return None,
    };
    Some(Touch {
        key: path,
        read: 0,
        written: path.len() + data.map_or(0, Bytes::len),
    })
}

impl ZooKeeper {
    /// Records the writes in an encoded [`Command`] that was applied. `results` has the [`Effect::Written`] of each
    /// request. It may be empty if none of them has failed or deleted a node.
    pub fn record_tree_results(&self, client: TreeClient, command: &Bytes, results: &[Effect]) {
        let Ok(Command::Write(batch) | Command::AnonymousWrite(batch)) = Command::decode(command) else {
            return;
        };
        for (at, ops) in batch.requests.iter().enumerate() {
            if let Some(Effect::Written { zxid, result, .. }) = results.get(at) {
                if let Err(failure) = result {
                    let path = ops.get(failure.at).and_then(touch).map(|touch| touch.key);
                    self.record_tree_error(client, failure.code, path);
                    continue;
                }
                if ops.iter().any(|op| matches!(op, Op::Delete { .. })) {
                    self.records.journal.note_client(*zxid, client.address);
                }
            }
            self.record_tree_request(client, Kind::Write, ops.iter().filter_map(touch));
        }
    }

    /// Records a request that got an error reply.
    pub fn record_tree_error(&self, client: TreeClient, code: ErrorCode, path: Option<&[u8]>) {
        self.records
            .activity
            .add_failure(&format_args!("ZooKeeper: {code:?}"), || {
                let prefix = path.map(|path| foreign::prefix_in(DATA_PREFIX, path));
                (Client::new(client.address, None), prefix)
            });
    }

    /// Records a connection that was refused, or closed because of an error.
    pub fn record_tree_disconnect(&self, address: Option<IpAddr>, reason: &dyn Display) {
        let error = format_args!("ZooKeeper: {reason}");
        self.records
            .activity
            .add_failure(&error, || (Client::new(address, None), None));
    }

    /// Records that a read has counted this many descendants of the node at `path`.
    pub fn record_tree_scan(&self, client: TreeClient, path: &[u8], nodes: u32) {
        let (client, prefix) = (
            Client::new(client.address, None),
            foreign::prefix_in(DATA_PREFIX, path),
        );
        self.records.activity.add_scanned(&client, &prefix, nodes.into());
    }

    /// Records a read of the node at `path` whose reply has this size.
    pub fn record_tree_read(&self, client: TreeClient, path: &[u8], bytes: usize) {
        let touch = Touch {
            key: path,
            read: bytes,
            written: 0,
        };
        self.record_tree_request(client, Kind::Read, std::iter::once(touch));
    }

    fn record_tree_request<'a>(
        &self,
        client: TreeClient,
        kind: Kind,
        touches: impl Iterator<Item = Touch<'a>> + Clone,
    ) {
        let (address, begun) = (client.address, client.begun.into());
        let user = None;
        self.record_foreign(ForeignClient { address, user, begun }, DATA_PREFIX, kind, touches);
    }
}
