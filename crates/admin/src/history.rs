//! The history of keys, and reverting a prefix to an earlier state.

use crate::{Blob, Id, Millis, Missing};

requests! {
    /// Lists the changes of a key or prefix that the caller may read, newest first.
    "history" LongRead: HistoryRequest -> History {
        /// The key or the prefix.
        pub key: Blob,
        /// Whether `key` is a prefix.
        pub prefix: bool,
        /// The `next` of the previous page.
        pub before_revision: Option<i64>,
        /// The most revisions; 50 by default, at most 1,000.
        pub limit: Option<u32>,
    }

    /// Compares a prefix with an earlier state. Needs permission to read and write the whole prefix.
    "revert/preview" LongRead: PreviewRequest -> Preview {
        /// The prefix.
        pub prefix: Blob,
        /// The revision whose state to restore. Give either this or `to_time`.
        pub to_revision: Option<i64>,
        /// The time whose state to restore.
        pub to_time: Option<Millis>,
        /// Repeats an earlier preview, which had this `preview_revision`.
        pub preview_revision: Option<i64>,
    }

    /// Writes the difference that a preview has shown. Keys that changed after the preview are left alone.
    /// Repeating an interrupted call continues it.
    "revert/apply" LongWrite: RevertRequest -> Reverted {
        /// The prefix of the preview.
        pub prefix: Blob,
        /// The `to_revision` of the preview.
        pub to_revision: i64,
        /// The `preview_revision` of the preview.
        pub preview_revision: i64,
        /// The `atomic` of the preview. If set, the call fails instead of using several transactions.
        pub atomic: bool,
    }

    /// Reads a page of a prefix, for a client that compares it with a backup. Needs the permissions of a revert.
    "revert/keys" Read: KeysRequest -> Keys {
        /// The prefix.
        pub prefix: Blob,
        /// The revision to read at; the current one by default.
        pub preview_revision: Option<i64>,
        /// The `next` of the previous page.
        pub start: Option<Blob>,
    }

    /// Tells a client that writes a revert itself what has changed since its preview. Needs the permissions of
    /// a revert.
    "revert/check" Read: CheckRequest -> Check {
        /// The prefix.
        pub prefix: Blob,
        /// Changes after this revision count.
        pub preview_revision: i64,
        /// Changes after this revision do not count; the current one by default.
        pub through_revision: Option<i64>,
        /// At most 10,000 keys with the prefix.
        pub keys: Vec<Blob>,
        /// At most 10,000 leases that may have ended.
        pub leases: Vec<Id>,
    }
}

impl Cause {
    /// Whether a client has asked for it.
    pub fn has_client(self) -> bool {
        matches!(
            self,
            Cause::Request | Cause::Revert | Cause::LeaseRevoked | Cause::SessionClosed
        )
    }

    /// Whether the keys were deleted with their lease or session.
    pub fn ends_lease(self) -> bool {
        use Cause::*;
        matches!(self, LeaseRevoked | LeaseExpired | SessionClosed | SessionExpired)
    }
}

choices! {
    /// Why a revision has deleted keys.
    Cause {
        /// A client deleted them, directly or in a transaction.
        #[default]
        Request,
        /// A revert deleted them.
        Revert,
        /// A client revoked their lease.
        LeaseRevoked,
        /// Their lease expired.
        LeaseExpired,
        /// A ZooKeeper or Consul client ended their session.
        SessionClosed,
        /// Their ZooKeeper or Consul session expired.
        SessionExpired,
        /// The leader deleted empty ZooKeeper containers, expired TTL nodes or elapsed Consul lock-delays.
        Cleanup,
        /// One that a later version has added.
        #[serde(other)]
        Unknown,
    }

    /// What a revert does to a key.
    Action {
        /// The key was deleted, and is created again.
        #[default]
        Create,
        /// The key gets its earlier value.
        Update,
        /// The key did not exist then, and is deleted.
        Delete,
    }
}

records! {
    /// A page of history.
    History {
        /// The store's current revision.
        pub revision: i64,
        /// History before this revision has been compacted; 0 if none has.
        pub compacted_revision: i64,
        /// No leader confirmed this state, so it may be out of date.
        pub stale: bool,
        /// The changes, newest first.
        pub changes: Vec<Change>,
        /// The `before_revision` of the next page, if there may be one.
        pub next: Option<i64>,
        /// What is known about its revisions with deletes, newest first.
        pub deletions: Vec<Deletion>,
        /// Members that did not respond, if the client of some delete is unknown.
        pub missing: Vec<Missing>,
        /// The new ACLs among its puts, newest first, and at most ten for each revision.
        pub acls: Vec<AclChange>,
    }

    /// A new ACL of a ZooKeeper node.
    AclChange {
        /// The revision.
        pub revision: i64,
        /// The key of the node.
        pub key: Blob,
        /// The list, as `zkCli.sh` takes it.
        pub acl: String,
        /// Whether the revision has also written the node's data.
        pub with_data: bool,
    }

    /// Who or what deleted the keys of one revision.
    Deletion {
        /// The revision.
        pub revision: i64,
        /// Why.
        pub cause: Cause,
        /// The lease that was revoked or has expired.
        pub lease: Option<Id>,
        /// The client's address, if known. Only `root` sees it.
        pub client: Option<String>,
        /// The member that served that client.
        pub member: Option<String>,
    }

    /// A put or a delete. More than ten of one kind in one revision, such as a mass delete, are one change.
    Change {
        /// The revision.
        pub revision: i64,
        /// When it was applied, if known.
        pub time: Option<Millis>,
        /// Who made it, if known.
        pub user: Option<String>,
        /// Whether this is a delete.
        pub deleted: bool,
        /// The key, or the longest common prefix of several keys.
        pub key: Blob,
        /// The number of keys.
        pub count: u64,
        /// The size of the values that were put.
        pub value_bytes: u64,
    }

    /// What a revert would do.
    Preview {
        /// The revision whose state is restored.
        pub to_revision: i64,
        /// Its time, if known.
        pub to_time: Option<Millis>,
        /// The revision that it was compared with.
        pub preview_revision: i64,
        /// The number of keys to create again.
        pub creates: u64,
        /// The number of keys to update.
        pub updates: u64,
        /// The number of keys to delete.
        pub deletes: u64,
        /// Keys that are not restored, because the lease that they had has expired or was revoked.
        pub lease_gone: Skipped,
        /// Keys that are left alone, because they have or had the lease of a running client, such as locks.
        pub leased: Skipped,
        /// Keys that differ and are left alone, because they hold the data of ZooKeeper or Consul clients.
        pub reserved: Skipped,
        /// Whether all changes fit into one transaction.
        pub atomic: bool,
        /// The first differences, in key order.
        pub sample: Vec<Difference>,
        /// What changes besides the values. Absent for etcd's keys.
        pub attributes: Option<Attributes>,
    }

    /// What a revert changes about ZooKeeper's nodes or Consul's keys besides their values.
    Attributes {
        /// The number of existing nodes or keys that get another ACL, mode or flags.
        pub updates: u64,
        /// Those of the sample, and of the first 100 other such updates.
        pub listed: Vec<Attribute>,
    }

    /// One such change.
    Attribute {
        /// The key.
        pub key: Blob,
        /// `ACL`, `mode`, `flags`, `sequence` or `null`.
        pub name: String,
        /// Its text now, unless the key is created.
        pub current: Option<String>,
        /// Its text afterwards.
        pub restored: String,
    }

    /// One key that a revert changes.
    Difference {
        /// The key.
        pub key: Blob,
        /// What happens to it.
        pub action: Action,
        /// Its value now, cut after 4 KiB.
        pub current: Option<Blob>,
        /// Its value afterwards, cut after 4 KiB.
        pub restored: Option<Blob>,
        /// Whether a value was cut.
        pub truncated: bool,
        /// Its lease afterwards. Always absent, because a revert restores no key with a lease.
        pub lease: Option<Id>,
    }

    /// Keys that a revert leaves alone.
    Skipped {
        /// How many there are.
        pub count: u64,
        /// The first 100.
        pub keys: Vec<Blob>,
    }

    /// What a revert has done.
    Reverted {
        /// The store's revision afterwards.
        pub revision: i64,
        /// The number of keys created again.
        pub created: u64,
        /// The number of keys updated.
        pub updated: u64,
        /// The number of keys deleted.
        pub deleted: u64,
        /// The number of keys that had been restored since the preview, usually by an interrupted call.
        pub already_restored: u64,
        /// Whether the revert fitted into one transaction.
        pub atomic: bool,
        /// The number of transactions written.
        pub transactions: u64,
        /// Keys that were changed after the preview. An atomic revert with a conflict writes nothing.
        pub conflicts: Skipped,
        /// Keys whose lease has gone.
        pub lease_gone: Skipped,
        /// Keys that are left alone, because they have or had the lease of a running client, such as locks.
        pub leased: Skipped,
        /// Keys that differ and are left alone, because they hold the data of ZooKeeper or Consul clients.
        pub reserved: Skipped,
    }

    /// A page of a prefix, of about 1 MiB at most. It may be empty although more follow.
    Keys {
        /// The revision that was read.
        pub preview_revision: i64,
        /// The keys, in order.
        pub keys: Vec<StoredKey>,
        /// The `start` of the next page, if there may be one.
        pub next: Option<Blob>,
    }

    /// A key with its content.
    StoredKey {
        /// The key.
        pub key: Blob,
        /// The value.
        pub value: Blob,
        /// The revision of its last put.
        pub mod_revision: i64,
        /// Its lease.
        pub lease: Option<Id>,
    }

    /// What has changed since a preview.
    Check {
        /// The store's current revision.
        pub revision: i64,
        /// The keys that were put or deleted, also if they were created and deleted again.
        pub changed: Vec<Changed>,
        /// The leases that do not exist.
        pub missing_leases: Vec<Id>,
        /// The most keys that a transaction may write.
        pub max_keys: u64,
        /// The most bytes that its comparisons and operations may have.
        pub max_bytes: u64,
        /// Whether the keys under `__quorate/` are reserved, so that a transaction must not write them.
        pub has_reserved_keys: bool,
    }

    /// A key that has changed since a preview.
    Changed {
        /// The key.
        pub key: Blob,
        /// The SHA-256 of its lease ID (8 bytes, big-endian) and its value. Absent if it was deleted.
        pub digest: Option<Blob>,
    }
}
