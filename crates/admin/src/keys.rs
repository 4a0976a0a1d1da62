//! Browsing, editing and measuring keys. Keys form a tree whose separator is `/`. Every call sees only the keys
//! that the caller may read. Reads use the responding member's state if the cluster has no leader, and say so.
//!
//! If a prefix does not end with `/`, a `/` that follows it immediately does not end a folder. So the key `/a/b/c` is
//! in the folder `/a/` under the empty prefix, and in the folder `/a/b/` under both `/a` and `/a/`. Under `__quorate/`, a
//! NUL is a separator too.

use crate::{Blob, Id};

requests! {
    /// Lists one page of the keys and folders directly under a prefix. The work is bounded, so a page that has
    /// a `next` may be short or even empty.
    "keys/list" Read: ListRequest -> Listing {
        /// The prefix; empty for the root.
        pub prefix: Blob,
        /// The `next` of the previous page.
        pub from: Option<Blob>,
        /// The most entries; 100 by default, at most 1,000.
        pub limit: Option<u32>,
    }

    /// Finds one page of the keys under a prefix whose names contain some bytes. The result has no folders.
    "keys/search" LongRead: SearchRequest -> Listing {
        /// The prefix; empty for all keys.
        pub prefix: Blob,
        /// The bytes to find anywhere in the key, at most 256.
        pub contains: Blob,
        /// The `next` of the previous page.
        pub from: Option<Blob>,
        /// The most entries; 100 by default, at most 1,000.
        pub limit: Option<u32>,
    }

    /// Reads one key.
    "keys/get" Read: GetRequest -> Got {
        /// The key.
        pub key: Blob,
        /// A past revision to read at.
        pub revision: Option<i64>,
    }

    /// Describes the value of a key, if it is a Kubernetes object or a gzip stream.
    "keys/decode" Read: DecodeRequest -> Decoded {
        /// The key.
        pub key: Blob,
        /// A past revision to read at.
        pub revision: Option<i64>,
    }

    /// Creates a key with a new lease, unless it exists.
    "keys/create" Write: CreateRequest -> Swapped {
        /// The key.
        pub key: Blob,
        /// The value.
        pub value: Blob,
        /// The TTL of the lease in seconds.
        pub ttl: i64,
    }

    /// Writes a key if nobody else has changed it. An existing key keeps its lease.
    "keys/put" Write: PutRequest -> Swapped {
        /// The key.
        pub key: Blob,
        /// The new value.
        pub value: Blob,
        /// The key's `mod_revision` as the caller read it; 0 if the key must not exist.
        pub mod_revision: i64,
    }

    /// Deletes a key or a prefix if none of its keys was written after `unchanged_since`.
    "keys/delete" Write: DeleteRequest -> Deleted {
        /// The key or the prefix. It must not be empty.
        pub key: Blob,
        /// Whether `key` is a prefix. The caller must be allowed to read and write all of it.
        pub prefix: bool,
        /// Only count the keys and return a sample.
        pub dry_run: bool,
        /// The `revision` of the dry run. Required unless `dry_run` is set.
        pub unchanged_since: Option<i64>,
    }

    /// Waits for a change of a readable key under a prefix, for at most 20 seconds.
    "keys/wait" LongRead: WaitRequest -> Waited {
        /// The prefix; empty for all keys.
        pub prefix: Blob,
        /// Changes up to this revision are known.
        pub after_revision: i64,
        /// How long to wait; 20,000 by default and at most.
        pub timeout_ms: Option<u64>,
    }

    /// Measures keys and history by prefix.
    "du" LongRead: UsageRequest -> Usage {
        /// The prefix; empty for all keys.
        pub prefix: Blob,
        /// How many levels below the prefix to report; 1 by default, at most 64.
        pub depth: Option<u32>,
        /// The most rows. The largest are kept; 1,000 by default, at most 10,000.
        pub limit: Option<u32>,
    }
}

records! {
    /// A page of keys and folders, in key order.
    Listing {
        /// The revision that was read.
        pub revision: i64,
        /// No leader confirmed this state, so it may be out of date.
        pub stale: bool,
        /// The entries.
        pub entries: Vec<Entry>,
        /// Where the next page begins, if there may be one.
        pub next: Option<Blob>,
    }

    /// A key or a folder.
    Entry {
        /// The whole key, or the folder's whole prefix including its final `/`.
        pub key: Blob,
        /// Whether this is a folder. The other fields are then empty.
        pub folder: bool,
        /// The size of the value.
        pub value_bytes: u64,
        /// The revision of the last put.
        pub mod_revision: i64,
        /// The key's lease.
        pub lease: Option<Id>,
    }

    /// The result of reading one key.
    Got {
        /// The store's current revision.
        pub revision: i64,
        /// No leader confirmed this state, so it may be out of date.
        pub stale: bool,
        /// The key, if it exists.
        pub found: Option<KeyValue>,
        /// Whether the caller may write the key.
        pub writable: bool,
    }

    /// The description of a value.
    Decoded {
        /// At most about 2 MiB. `None` if the key does not exist, or its value has another format.
        pub text: Option<String>,
    }

    /// A key with its value.
    KeyValue {
        /// The key.
        pub key: Blob,
        /// The value.
        pub value: Blob,
        /// The revision that created the key.
        pub create_revision: i64,
        /// The revision of the last put.
        pub mod_revision: i64,
        /// The number of puts since the key was created.
        pub version: i64,
        /// The key's lease.
        pub lease: Option<Id>,
    }

    /// The result of a compare-and-swap.
    Swapped {
        /// Whether the value was written. Otherwise somebody else has changed or deleted the key.
        pub succeeded: bool,
        /// The store's revision afterwards.
        pub revision: i64,
        /// After a conflict, the key as it is now, if it exists.
        pub current: Option<KeyValue>,
    }

    /// The result of a delete or of its dry run.
    Deleted {
        /// False if a key was written after `unchanged_since`. Nothing was deleted then.
        pub succeeded: bool,
        /// The store's revision afterwards.
        pub revision: i64,
        /// The number of keys that were deleted, or would be.
        pub count: u64,
        /// In a dry run, the first 20 of them, or fewer if they exceed 1 MiB.
        pub sample: Vec<Blob>,
    }

    /// The end of a wait.
    Waited {
        /// Whether something has changed, or may have.
        pub changed: bool,
        /// The `after_revision` for the next wait.
        pub revision: i64,
    }

    /// What fills the store.
    Usage {
        /// The revision that was measured.
        pub revision: i64,
        /// The revision at which the history begins; 0 if it was never compacted.
        pub compacted_revision: i64,
        /// No leader confirmed this state, so it may be out of date.
        pub stale: bool,
        /// Everything under the requested prefix.
        pub total: UsageRow,
        /// The folders and keys down to the requested depth, largest first. A folder includes its contents, and
        /// precedes them. Keys that are in no folder are grouped by the part before an ID, such as `session:`. Such a
        /// row is at level 1, does not end with a separator, and has no rows below it.
        pub rows: Vec<UsageRow>,
        /// Whether smaller rows were left out.
        pub truncated: bool,
    }

    /// The size of one prefix. Bytes are those of keys and values, without the store's overhead.
    UsageRow {
        /// The prefix, or the key.
        pub prefix: Blob,
        /// How many levels it is below the requested prefix.
        pub level: u32,
        /// Whether this is a single key rather than a folder or a group. The key may have been deleted.
        pub is_key: bool,
        /// The keys that exist now.
        pub keys: u64,
        /// Their size.
        pub live_bytes: u64,
        /// The size of superseded versions and of deletions, which a compaction would free.
        pub history_bytes: u64,
    }
}
