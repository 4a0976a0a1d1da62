//! Records the requests of ZooKeeper clients. A node counts under the prefix of the key that holds its data, which
//! the key browser can show. These clients have no etcd user.

use std::net::IpAddr;
use std::time::Instant;

use bytes::Bytes;
use quorate_kv::zookeeper::{Command, DATA_PREFIX, Op};

use super::ForeignClient;
use super::requests::Touch;
use super::sampler::Kind;
use crate::Replica;

/// The sender of consecutive ZooKeeper requests that were executed together.
#[derive(Clone, Copy, Debug)]
pub struct TreeClient {
    /// Its address.
    pub address: Option<IpAddr>,
    /// When their execution began.
    pub begun: Instant,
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

impl Replica {
    /// Records the writes in an encoded [`Command`] that was applied, including those that failed.
    pub fn record_tree_writes(&self, client: TreeClient, command: &Bytes) {
        if let Ok(Command::Write(batch)) = Command::decode(command) {
            for ops in &batch.requests {
                self.record_tree_request(client, Kind::Write, ops.iter().filter_map(touch));
            }
        }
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
        let TreeClient { address, begun } = client;
        let user = None;
        self.record_foreign(ForeignClient { address, user, begun }, DATA_PREFIX, kind, touches);
    }
}
