//! Turns a tree and its sessions into the changes and the [`Contents`] that [`Kv::create`](crate::Kv::create) takes.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_base::Index;

use super::rows::{self, Session, lease_id, lease_seconds};
use super::{Acl, AclEntry, Id, Node, path, permission};
use crate::auth::Auth;
use crate::reserved::{MARKER_VALUE, MARKER_VERSION, PREFIX};
use crate::store::build::Contents;
use crate::types::{Event, EventKind, KeyValue, Lease};

/// The nodes of a new tree, as a new ZooKeeper has them. Their data is empty.
pub fn built_in_nodes() -> [(&'static [u8], Node); 4] {
    let node = |num_children| Node {
        num_children,
        data_length: Some(0),
        ..Node::default()
    };
    let read_only = AclEntry {
        permissions: permission::READ,
        id: Id::anyone(),
    };
    let config = Node {
        aversion: -1,
        acl: Acl::new(&[read_only]),
        ..node(0)
    };
    [
        (path::ROOT, node(1)),
        (path::SYSTEM, node(2)),
        (path::QUOTA, node(0)),
        (path::CONFIG, config),
    ]
}

/// Why something cannot be imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    /// Two sessions have the same ID or the same lease.
    #[error("session {0:#x} collides with another session")]
    SessionCollision(i64),
    /// An ephemeral node has no session.
    #[error("its owner, session {0:#x}, does not exist")]
    NoSession(i64),
    /// A path is not valid.
    #[error("its path is not valid")]
    InvalidPath,
}

/// Produces the changes of a new store, all at one revision. They must be stored in the order of the calls.
///
/// Sessions come before their nodes. The caller ensures that the nodes form a tree, include the
/// [built-in ones](built_in_nodes), have no zxid above the revision, and count their children correctly.
#[derive(Debug)]
pub struct Import {
    revision: i64,
    changes: u32,
    /// The sessions' IDs and leases, by lease ID.
    sessions: BTreeMap<i64, (i64, Lease)>,
}

impl Import {
    /// Begins an import of the state after this zxid. Returns the first change too.
    pub fn begin(zxid: i64) -> (Import, Event) {
        let mut import = Import {
            revision: zxid.max(2),
            changes: 0,
            sessions: BTreeMap::new(),
        };
        let mut marker = import.put(Bytes::from_static(PREFIX), Bytes::from_static(MARKER_VALUE), 0);
        marker.kv.version = MARKER_VERSION;
        (import, marker)
    }

    /// Adds a session, with the SHA-256 hash of its password. Its timeout starts when the cluster has a leader.
    pub fn session(
        &mut self,
        id: i64,
        timeout_ms: u32,
        password_hash: [u8; 32],
    ) -> Result<Event, ImportError> {
        let lease = Lease {
            id: lease_id(id),
            ttl: lease_seconds(timeout_ms),
            grant: Index::ZERO,
        };
        if self.sessions.insert(lease_id(id), (id, lease)).is_some() {
            return Err(ImportError::SessionCollision(id));
        }
        let row = Session {
            id,
            connection: 0,
            epoch: 0,
            password_hash,
        };
        Ok(self.put(rows::session_key(lease_id(id)), row.encode(), lease_id(id)))
    }

    /// Adds a node. Its `data_length` is set from `data`.
    pub fn node(
        &mut self,
        path: &[u8],
        mut node: Node,
        data: Option<Bytes>,
    ) -> Result<Vec<Event>, ImportError> {
        if !path::is_valid(path) {
            return Err(ImportError::InvalidPath);
        }
        if let Some(owner) = node.owner()
            && self
                .sessions
                .get(&lease_id(owner))
                .is_none_or(|(id, _)| *id != owner)
        {
            return Err(ImportError::NoSession(owner));
        }
        node.data_length = data.as_ref().map(|data| data.len() as i32);
        let mut events = vec![
            self.put(
                rows::stat_key(path),
                node.encode(),
                node.owner().map_or(0, lease_id),
            ),
            self.put(rows::data_key(path), data.unwrap_or_default(), 0),
        ];
        if node.mode.expires() {
            events.push(self.put(rows::expiring_key(path), Bytes::new(), 0));
        }
        Ok(events)
    }

    /// The rest of the store, once all sessions are added. The caller sets the applied entry.
    pub fn contents(&self) -> Contents {
        Contents {
            revision: self.revision,
            compacted: self.revision,
            leases: self.sessions.values().map(|(_, lease)| *lease).collect(),
            auth: Auth::default().to_proto(),
            ..Contents::default()
        }
    }

    fn put(&mut self, key: Bytes, value: Bytes, lease: i64) -> Event {
        let sub = self.changes;
        self.changes = sub.checked_add(1).expect("no tree has 2^32 rows");
        let kv = KeyValue {
            key,
            create_revision: self.revision,
            mod_revision: self.revision,
            version: 1,
            value,
            lease,
        };
        Event {
            kind: EventKind::Put,
            sub,
            kv,
            prev_kv: None,
        }
    }
}

/// ZooKeeper stores no passwords. It derives them from the session ID, with the linear congruential generator
/// that `java.util.Random` specifies.
pub fn session_password(id: i64) -> [u8; 16] {
    const ZOOKEEPER_SEED: u64 = 0xb341_5c00;
    const MULTIPLIER: u64 = 0x5_deec_e66d;
    let mut state = id.cast_unsigned() ^ ZOOKEEPER_SEED ^ MULTIPLIER;
    let mut password = [0; 16];
    for word in password.as_chunks_mut().0 {
        state = state.wrapping_mul(MULTIPLIER).wrapping_add(11);
        *word = ((state >> 16) as u32).to_le_bytes();
    }
    password
}
