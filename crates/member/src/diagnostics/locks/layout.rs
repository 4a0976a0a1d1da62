//! Recognizes the contenders for locks among the keys that have a lease.
//!
//! - etcd's clients write `NAME/LEASE`. The lowest create revision holds the lock.
//! - ZooKeeper's create an ephemeral sequential node under `NAME`, and the lowest number holds it. Any other
//!   ephemeral node is a lock without a queue, like Kafka's `/controller`.
//! - A Consul session holds the key itself.

use bytes::Bytes;
use quorate_kv::keyspace::Keyspace;
use quorate_kv::zookeeper::{path, path_of};

/// How the recipes of Curator, kazoo and ZooKeeper's manual name the nodes of readers.
const READERS: [&[u8]; 3] = [b"__READ__", b"__rlock__", b"/read-"];
const SEQUENCE_DIGITS: usize = 10;

pub(super) struct Claim {
    pub keyspace: Option<Keyspace>,
    pub lock: Bytes,
    /// The contender's key or path.
    pub name: Bytes,
    pub sequence: Option<i64>,
    /// Consecutive such contenders hold the lock together.
    pub is_shared: bool,
}

impl Claim {
    pub fn of(key: &Bytes, lease: i64, has_reserved_keys: bool) -> Option<Claim> {
        let keyspace = Keyspace::of(key).filter(|_| has_reserved_keys);
        let whole = |name: Bytes| Claim {
            keyspace,
            lock: name.clone(),
            name,
            sequence: None,
            is_shared: false,
        };
        match keyspace {
            None => {
                let slash = key.iter().rposition(|byte| *byte == b'/')?;
                let id = i64::from_str_radix(str::from_utf8(&key[slash + 1..]).ok()?, 16).ok()?;
                (id == lease).then(|| Claim {
                    lock: key.slice(..slash),
                    ..whole(key.clone())
                })
            }
            Some(Keyspace::Consul) => Some(whole(key.slice_ref(Keyspace::split(key)?.1))),
            Some(Keyspace::ZooKeeper) => {
                let node = path_of(key)?;
                let suffix = node.split_last_chunk::<SEQUENCE_DIGITS>();
                // A counter begins with a zero for a long time, unlike the timestamps in the names of registrations.
                let Some((start, digits @ [b'0', ..])) =
                    suffix.filter(|(_, digits)| digits.iter().all(u8::is_ascii_digit))
                else {
                    return Some(whole(node));
                };
                Some(Claim {
                    lock: Bytes::copy_from_slice(path::parent(&node)?),
                    sequence: str::from_utf8(digits).ok()?.parse().ok(),
                    is_shared: READERS.iter().any(|reader| start.ends_with(reader)),
                    ..whole(node.clone())
                })
            }
        }
    }
}
