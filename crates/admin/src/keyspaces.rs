//! ZooKeeper's nodes and Consul's keys. All of these calls need the `root` role.
//!
//! A `key` or `prefix` here is `__quorate/zk/data` and a path, or `__quorate/consul/kv/` and a key. The calls that list,
//! measure and revert keys and show their history accept such names too.

use crate::keys::{Got, Swapped};
use crate::{Blob, Done, Id};

requests! {
    /// Reads a node or key with its metadata.
    "keyspaces/get" Read: GetObjectRequest -> GotObject {
        /// The name.
        pub key: Blob,
        /// A past revision to read at.
        pub revision: Option<i64>,
    }

    /// Replaces the value of a node or key if nobody else has changed it. It keeps its ACL, flags and session.
    "keyspaces/put" Write: PutObjectRequest -> Swapped {
        /// The name.
        pub key: Blob,
        /// The new value.
        pub value: Blob,
        /// Its `mod_revision` as the caller read it.
        pub mod_revision: i64,
    }

    /// Ends a ZooKeeper or Consul session as if it had expired.
    "keyspaces/end-session" Write: EndSessionRequest -> Done {
        /// The session's lease.
        pub lease: Id,
    }

    /// Reads a page of a prefix, for a client that compares it with a backup.
    "revert/objects" Read: ObjectsRequest -> Objects {
        /// The prefix.
        pub prefix: Blob,
        /// The revision to read at.
        pub preview_revision: i64,
        /// The `next` of the previous page.
        pub start: Blob,
    }

    /// Writes one batch of a revert that the client has computed.
    "revert/restore" Write: RestoreRequest -> RestoreResult {
        /// The prefix, which selects the keyspace.
        pub prefix: Blob,
        /// What has changed after this revision is left alone.
        pub preview_revision: i64,
        /// Whether one conflict prevents all writes.
        pub atomic: bool,
        /// At most 1,000 objects. Parents are created first and deleted last.
        pub objects: Vec<StoredObject>,
    }
}

records! {
    /// A node or key as its own clients see it.
    GotObject {
        /// Its value and revisions.
        #[serde(flatten)]
        pub got: Got,
        /// Its stat, ACL and owner, or its flags and session, as pairs of a label and a text.
        pub details: Vec<(String, String)>,
    }

    /// A page of about 1 MiB at most. It may be empty although more follow.
    Objects {
        /// The objects, in order.
        pub objects: Vec<StoredObject>,
        /// The `start` of the next page, if there may be one.
        pub next: Option<Blob>,
        /// The member's limit on a batch.
        pub max_request_bytes: u64,
    }

    /// A node or key in the store's encoding.
    StoredObject {
        /// Its path or key, without the keyspace's prefix.
        pub name: Blob,
        /// Its value and metadata. Absent for a delete.
        pub content: Option<Blob>,
    }

    /// What a batch has done.
    RestoreResult {
        /// The store's revision afterwards.
        pub revision: i64,
        /// The number of objects created.
        pub created: u64,
        /// The number updated.
        pub updated: u64,
        /// The number deleted.
        pub deleted: u64,
        /// The number that needed no write.
        pub already_restored: u64,
        /// The names of those that were left alone.
        pub conflicts: Vec<Blob>,
    }
}
