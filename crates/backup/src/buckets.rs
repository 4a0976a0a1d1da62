//! What etcd's buckets hold: the names, and the forms of keys and values.

use bytes::Bytes;
use prost::Message;
use quorate_kv::{Event, EventKind, KeyValue};
use quorate_proto::mvccpb;

use quorate_kv::convert::key_value;

pub(super) const KEYS: &str = "key";
pub(super) const META: &str = "meta";
pub(super) const LEASES: &str = "lease";
pub(super) const ALARMS: &str = "alarm";
pub(super) const CLUSTER: &str = "cluster";
pub(super) const MEMBERS: &str = "members";
pub(super) const REMOVED: &str = "members_removed";
pub(super) const AUTH: &str = "auth";
pub(super) const USERS: &str = "authUsers";
pub(super) const ROLES: &str = "authRoles";

// The keys in `meta`.
pub(super) const CONFIGURATION: &[u8] = b"confState";
pub(super) const APPLIED_INDEX: &[u8] = b"consistent_index";
pub(super) const COMPACTED: &[u8] = b"finishedCompactRev";
pub(super) const TO_COMPACT: &[u8] = b"scheduledCompactRev";
pub(super) const STORAGE_VERSION: &[u8] = b"storageVersion";
pub(super) const TERM: &[u8] = b"term";

// The key in `cluster`.
pub(super) const VERSION_OF_CLUSTER: &[u8] = b"clusterVersion";

// The keys in `auth`.
pub(super) const AUTH_ENABLED: &[u8] = b"authEnabled";
pub(super) const AUTH_REVISION: &[u8] = b"authRevision";

/// A value in `lease`.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Lease {
    #[prost(int64, tag = "1")]
    pub id: i64,
    #[prost(int64, tag = "2")]
    pub ttl: i64,
    #[prost(int64, tag = "3")]
    pub remaining: i64,
    /// Of our own, see [`quorate_kv::Lease::grant`]. etcd skips it.
    #[prost(uint64, tag = "1000")]
    pub grant: u64,
}

/// A revision as a key: the revision, `_`, and the position of the change in it.
pub(super) fn revision(main: i64, position: u32) -> [u8; 17] {
    let mut key = [b'_'; 17];
    key[..8].copy_from_slice(&main.to_be_bytes());
    key[9..].copy_from_slice(&u64::from(position).to_be_bytes());
    key
}

/// Reads such a key. Deletions have a `t` behind it.
pub(super) fn parse_revision(key: &[u8]) -> Option<(i64, u32, EventKind)> {
    let (main, rest) = key.split_first_chunk()?;
    let (position, mark) = rest.strip_prefix(b"_")?.split_first_chunk()?;
    let kind = match mark {
        b"" => EventKind::Put,
        b"t" => EventKind::Delete,
        _ => return None,
    };
    let main = i64::from_be_bytes(*main);
    let position = u32::try_from(u64::from_be_bytes(*position)).ok()?;
    (main >= 0).then_some((main, position, kind))
}

/// The key and value of a change.
pub(super) fn event_row(event: Event) -> (Vec<u8>, Vec<u8>) {
    let mut key = revision(event.kv.mod_revision, event.sub).to_vec();
    let kv = match event.kind {
        EventKind::Put => event.kv,
        EventKind::Delete => {
            key.push(b't');
            KeyValue {
                key: event.kv.key,
                ..KeyValue::default()
            }
        }
    };
    (key, key_value(kv).encode_to_vec())
}

/// Whether a row only records a revision. `etcdutl snapshot restore --bump-revision` writes a put of the
/// empty key, which no client can read, watch or delete. etcd keeps the latest such row permanently.
pub(super) fn is_marker(event: &Event) -> bool {
    event.kv.key.is_empty()
}

/// A row that records the latest revision of a store whose last change is older. It is a deletion, so etcd
/// counts no key for it and removes it in a compaction.
pub(super) fn marker_row(main: i64) -> (Vec<u8>, Vec<u8>) {
    ([&revision(main, 0)[..], b"t"].concat(), Vec::new())
}

/// Reads a row of the bucket `key`.
pub(super) fn parse_event(key: &[u8], value: &Bytes) -> Option<Event> {
    let (main, sub, kind) = parse_revision(key)?;
    let kv = mvccpb::KeyValue::decode(value.clone()).ok()?;
    let kv = match kind {
        EventKind::Put => KeyValue {
            key: kv.key,
            create_revision: kv.create_revision,
            mod_revision: main,
            version: kv.version,
            value: kv.value,
            lease: kv.lease,
        },
        EventKind::Delete => KeyValue {
            key: kv.key,
            mod_revision: main,
            ..KeyValue::default()
        },
    };
    Some(Event {
        kind,
        sub,
        kv,
        prev_kv: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_come_back() {
        let put = KeyValue {
            key: "k".into(),
            create_revision: 2,
            mod_revision: 5,
            version: 3,
            value: "v".into(),
            lease: 7,
        };
        let deleted = KeyValue {
            key: "k".into(),
            mod_revision: 5,
            ..KeyValue::default()
        };
        for (kind, kv) in [(EventKind::Put, put), (EventKind::Delete, deleted)] {
            let event = Event {
                kind,
                sub: 1,
                kv,
                prev_kv: None,
            };
            let (key, value) = event_row(event.clone());
            let value = Bytes::from(value);
            assert_eq!(parse_event(&key, &value), Some(event));
            assert_eq!(parse_event(&key[1..], &value), None);
        }
    }
}
