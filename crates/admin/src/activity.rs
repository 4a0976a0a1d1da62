//! What clients are doing: the busiest prefixes and clients, slow requests, watchers, leases and locks.

use crate::{Blob, Id, Millis, Missing};

requests! {
    /// Reports the recent activity of all members. Needs `root`, but no leader.
    "top" Read: ActivityRequest -> Activity {
        /// The most rows in each list; 10 by default, at most 100.
        pub limit: Option<u32>,
    }

    /// Lists leases with their keys. Needs `root`.
    "leases" LongRead: LeasesRequest -> Leases {
        /// The `next` of the previous page.
        pub from: Option<Id>,
        /// The most leases; 100 by default, at most 1,000.
        pub limit: Option<u32>,
    }

    /// Lists locks and elections with their holders and waiters, among the keys that the caller may read.
    "locks" LongRead: LocksRequest -> Locks {
        /// Only locks whose names begin with this.
        pub prefix: Blob,
        /// The most locks; 100 by default, at most 1,000.
        pub limit: Option<u32>,
    }
}

choices! {
    /// The protocol of a client.
    Protocol {
        /// etcd's, over gRPC or JSON.
        #[default]
        Etcd,
        /// ZooKeeper's.
        Zookeeper,
        /// Consul's.
        Consul,
        /// One that a later version has added.
        #[serde(other)]
        Unknown,
    }
}

records! {
    /// Recent activity. Rates are estimates from a sample of the requests.
    Activity {
        /// The rates are averages over this many seconds.
        pub window_seconds: f64,
        /// All requests. Its `name` is empty.
        pub total: Traffic,
        /// The busiest key prefixes.
        pub prefixes: Vec<Traffic>,
        /// The busiest client addresses.
        pub clients: Vec<Traffic>,
        /// The busiest users.
        pub users: Vec<Traffic>,
        /// The most frequent errors, by client.
        pub errors: Vec<ClientError>,
        /// The most recent slow requests, newest first.
        pub slow_requests: Vec<SlowRequest>,
        /// The number of etcd watchers.
        pub watcher_count: u64,
        /// etcd watchers, those that lag most first.
        pub watchers: Vec<Watcher>,
        /// The clients with the most watchers.
        pub watching_clients: Vec<WatchingClient>,
        /// The clients that hold the most memory on a member, if that is at least 1 MiB.
        pub memory: Vec<ClientMemory>,
        /// Members whose activity is not included.
        pub missing: Vec<Missing>,
    }

    /// The requests for one prefix, or from one client or user, including those that failed.
    Traffic {
        /// The name and the successful requests.
        #[serde(flatten)]
        pub load: Load,
        /// Requests per second that failed, were denied, or were canceled.
        pub failures: f64,
        /// Keys per second that reads counted or filtered, but did not return.
        pub scanned_keys: f64,
    }

    /// The requests of one client that fail with one error.
    ClientError {
        /// The error. It contains no values or passwords.
        pub error: String,
        /// The client's address.
        pub client: Option<String>,
        /// The user, if the credentials were valid.
        pub user: Option<String>,
        /// Requests per second.
        pub failures: f64,
    }

    /// The memory that one client holds on one member.
    ClientMemory {
        /// The client's address.
        pub client: Option<String>,
        /// The member.
        pub member: String,
        /// The bytes of its requests and responses, plus an estimate for its connections and open calls.
        pub bytes: u64,
        /// Its open connections.
        pub connections: u64,
    }

    /// The watchers of one client.
    WatchingClient {
        /// The client's address.
        pub client: Option<String>,
        /// The user.
        pub user: Option<String>,
        /// Its protocol.
        pub protocol: Protocol,
        /// The number of its etcd watchers, ZooKeeper watches or blocked Consul queries.
        pub watchers: u64,
    }

    /// The requests for one prefix, or from one client or user.
    Load {
        /// The prefix, address or user name. The empty prefix stands for keys that fit no other row.
        pub name: Blob,
        /// Reads per second.
        pub reads: f64,
        /// Writes per second.
        pub writes: f64,
        /// Bytes read per second.
        pub read_bytes: f64,
        /// Bytes written per second.
        pub written_bytes: f64,
    }

    /// A request that took longer than `--warning-unary-request-duration`.
    SlowRequest {
        /// When it ended.
        pub time: Millis,
        /// The member that served it.
        pub member: String,
        /// How long it took.
        pub took_ms: f64,
        /// What it asked for, without values.
        pub request: String,
        /// The client's address.
        pub client: Option<String>,
        /// The user.
        pub user: Option<String>,
    }

    /// One watcher.
    Watcher {
        /// The member that serves it.
        pub member: String,
        /// The first key that it watches, cut after 128 bytes like `range_end`.
        pub key: Blob,
        /// The end of its range as in etcd: empty for one key, a zero byte for no end.
        pub range_end: Blob,
        /// The client's address.
        pub client: Option<String>,
        /// The user.
        pub user: Option<String>,
        /// The revisions from its first undelivered event to the member's latest. 0 if no event waits for it.
        pub lag: i64,
        /// Bytes that wait for its stream's client to read them.
        pub queued_bytes: u64,
    }

    /// A page of leases, by ID.
    Leases {
        /// The number of leases in the store.
        pub count: u64,
        /// The leases.
        pub leases: Vec<Lease>,
        /// Where the next page begins.
        pub next: Option<Id>,
        /// No leader confirmed this state, so it may be out of date.
        pub stale: bool,
    }

    /// A lease.
    Lease {
        /// Its ID.
        pub id: Id,
        /// The TTL that was granted, in seconds.
        pub granted_ttl: i64,
        /// The seconds left. Unknown without a leader.
        pub remaining_ttl: Option<i64>,
        /// The client that granted or last renewed it, if known.
        pub owner: Option<Owner>,
        /// Whether it belongs to a ZooKeeper or Consul session. Such a lease cannot be renewed or revoked by its ID.
        pub is_session: bool,
        /// The number of its keys.
        pub key_count: u64,
        /// The first ten, each cut after 256 bytes.
        pub keys: Vec<Blob>,
    }

    /// The client that keeps a lease alive.
    Owner {
        /// The member that it is connected to.
        pub member: String,
        /// Its address.
        pub client: Option<String>,
        /// Its user.
        pub user: Option<String>,
    }

    /// Locks and elections, by name.
    Locks {
        /// The locks.
        pub locks: Vec<Lock>,
        /// Whether there are more.
        pub truncated: bool,
        /// No leader confirmed this state, so it may be out of date.
        pub stale: bool,
    }

    /// A lock or election. ZooKeeper's and Consul's have [prefixed names](crate::keyspaces).
    Lock {
        /// The name.
        pub name: Blob,
        /// The contender that holds it.
        pub holder: Contender,
        /// The number of waiters.
        pub waiter_count: u64,
        /// The first 20 waiters, in the order in which they will get it.
        pub waiters: Vec<Contender>,
    }

    /// The holder of a lock, or a waiter.
    Contender {
        /// Its lease; 0 for a Consul client that waits in a blocking query.
        pub lease: Id,
        /// The seconds left of the lease. Unknown without a leader.
        pub remaining_ttl: Option<i64>,
        /// The revision at which it joined the queue.
        pub revision: i64,
        /// The time of that revision, if known.
        pub since: Option<Millis>,
        /// Its value, cut after 256 bytes. In an election this names the candidate.
        pub value: Blob,
        /// The client that keeps the lease alive, if known. Only `root` sees it.
        pub owner: Option<Owner>,
    }
}
