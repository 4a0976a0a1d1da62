//! Copies a cluster that still takes writes, for `quorate migrate`. The copy starts from a snapshot and
//! applies each later change at its original revision. Users and roles stay as the snapshot has them.

use std::collections::BTreeMap;
use std::io;

use quorate::{Index, LogId, Term};
use quorate_kv::{Command, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use quorate_proto::mvccpb;
use quorate_proto::quoratepb::AuthState;

use super::hash::{KeysHash, Marker};
use super::invalid;
use super::replay::Replay;

/// The new cluster's log begins here, after any index that a copy reaches. All founders have the same state,
/// but each may have reached it by different commands.
const BEGIN: LogId = LogId {
    term: Term(1),
    index: Index(1 << 32),
};

/// Bytes of changes that are read at once to hash them.
const PAGE: usize = 1 << 20;

/// Keys of a lease that [`LiveCopy::doubtful_leases`] looks at.
const KEYS_LOOKED_AT: usize = 8;

/// A lease of the other cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Granted {
    /// Its TTL.
    pub ttl: i64,
    /// When the TTL was read, the other cluster was at this revision or a later one.
    pub asked_at: i64,
}

/// The copy of a cluster that still takes writes.
pub struct LiveCopy {
    replay: Replay,
    leases: BTreeMap<i64, Granted>,
    auth: AuthState,
    hash: Option<KeysHash>,
    marker: Option<Marker>,
}

impl LiveCopy {
    /// `auth` has the users and roles, which [`finish`](LiveCopy::finish) adds. Until then the store must
    /// have none.
    pub(super) fn new(replay: Replay, auth: AuthState, marker: Option<Marker>) -> io::Result<LiveCopy> {
        let leases = replay.0.leases().map_err(io::Error::other)?;
        let asked_at = replay.revision();
        let granted = |ttl| Granted { ttl, asked_at };
        Ok(LiveCopy {
            leases: leases
                .iter()
                .map(|lease| (lease.id, granted(lease.ttl)))
                .collect(),
            replay,
            auth,
            hash: None,
            marker,
        })
    }

    /// The latest revision.
    pub fn revision(&self) -> i64 {
        self.replay.revision()
    }

    /// The compacted revision, −1 for none.
    pub fn compacted(&self) -> i64 {
        self.replay.0.compacted_revision()
    }

    /// The users and roles, as the snapshot has them.
    pub(crate) fn auth(&self) -> &AuthState {
        &self.auth
    }

    /// The leases by id.
    pub fn leases(&self) -> &BTreeMap<i64, Granted> {
        &self.leases
    }

    /// The leases that may have been revoked, and granted again with another TTL, since their TTL was read.
    /// A revocation deletes the keys, so a lease that still has a key from before is the same one. This looks
    /// at the first keys of each only: writes are paused meanwhile, and reading a TTL too many does no harm.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn doubtful_leases(&self) -> io::Result<Vec<i64>> {
        let kv = &self.replay.0;
        let mut doubtful = Vec::new();
        for (id, granted) in &self.leases {
            let mut is_same = false;
            let keys = kv.lease_keys(*id).map_err(io::Error::other)?;
            for key in keys.into_iter().take(KEYS_LOOKED_AT) {
                let key = RangeRequest {
                    key,
                    ..RangeRequest::default()
                };
                let found = kv.range(&key).map_err(io::Error::other)?;
                is_same = found.kvs.iter().any(|kv| kv.mod_revision <= granted.asked_at);
                if is_same {
                    break;
                }
            }
            if !is_same {
                doubtful.push(*id);
            }
        }
        Ok(doubtful)
    }

    /// Applies what a watch of all keys has reported: whole revisions, in order. The leases of new keys must
    /// be there.
    ///
    /// # Errors
    /// If a revision is missing or cannot be applied, or the disk fails.
    pub fn apply(&mut self, events: &[mvccpb::Event]) -> io::Result<()> {
        let revision = |event: &mvccpb::Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        for changes in events.chunk_by(|a, b| revision(a) == revision(b)) {
            let (at, last) = (revision(&changes[0]), self.revision());
            if at != last + 1 {
                return Err(invalid(&format!("revision {at} does not follow {last}")));
            }
            // As one transaction, they get the next revision and the same order in it.
            let txn = TxnRequest {
                success: changes.iter().map(change).collect(),
                ..TxnRequest::default()
            };
            match self.replay.apply_next(&Command::Txn(txn), None)? {
                Ok(applied) if applied.revision == at => {}
                Ok(_) => {
                    return Err(invalid(&format!(
                        "revision {at} deletes a key that does not exist"
                    )));
                }
                Err(error) => return Err(invalid(&format!("cannot apply revision {at}: {error}"))),
            }
        }
        self.replay.write_behind()
    }

    /// Adds a lease. A lease that the copy already has gets the new TTL and keeps its keys: it was revoked
    /// and granted again.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn grant(&mut self, id: i64, granted: Granted) -> io::Result<()> {
        // A named grant stores its index in the log, and that differs between founders.
        let (named, ttl) = (false, granted.ttl);
        match self.leases.insert(id, granted) {
            Some(before) if before.ttl == ttl => {}
            Some(_) => self.replay.0.change_ttl(id, ttl).map_err(io::Error::other)?,
            None => {
                let grant = Command::LeaseGrant { id, ttl, named };
                let _ = self.replay.apply_next(&grant, None)?;
            }
        }
        Ok(())
    }

    /// Removes a lease, unless it still has keys. Returns whether it has gone.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn revoke(&mut self, id: i64) -> io::Result<bool> {
        let keys = self.replay.0.lease_keys(id).map_err(io::Error::other)?;
        if !keys.is_empty() {
            return Ok(false);
        }
        self.leases.remove(&id);
        let _ = self
            .replay
            .apply_next(&Command::LeaseRevoke { id, expiry: None }, None)?;
        Ok(true)
    }

    /// Forgets the history before a revision.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn compact(&mut self, revision: i64) -> io::Result<()> {
        let physical = false;
        let _ = self
            .replay
            .apply_next(&Command::Compact { revision, physical }, None)?;
        Ok(())
    }

    /// Makes this copy equal to one whose snapshot was taken after etcd's latest compaction; see
    /// [`Kv::trim_compacted_revision`](quorate_kv::Kv::trim_compacted_revision).
    ///
    /// # Errors
    /// Those of the disk.
    pub fn trim_compacted_revision(&mut self, keeps_deletions: bool) -> io::Result<()> {
        self.replay.0.trim_compacted_revision(keeps_deletions)
    }

    /// The hash that etcd's `HashKV` gives for the latest revision. It reads what has changed since the last
    /// call, or everything after a compaction.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn hash(&mut self) -> io::Result<u32> {
        let (compacted, revision) = (self.compacted(), self.revision());
        let before = self.hash.take().filter(|hash| hash.compacted == compacted);
        let kv = &self.replay.0;
        let mut hash = match before {
            Some(hash) => hash,
            None => KeysHash::new(compacted, self.marker.as_ref(), |each| {
                let read = kv.read_view().each_current(compacted, each);
                read.map_err(io::Error::other)
            })?,
        };
        while hash.through < revision {
            let history = kv
                .history(hash.through + 1, PAGE, true)
                .map_err(io::Error::other)?;
            history.events.iter().for_each(|event| hash.add(event));
            hash.through = history.through;
        }
        let all = RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            limit: 1,
            ..RangeRequest::default()
        };
        let first = kv
            .read_view()
            .page_of_rows(&all, PAGE)
            .map_err(io::Error::other)?;
        let value = hash.value(!first.kvs.is_empty());
        self.hash = Some(hash);
        Ok(value)
    }

    /// The hash that `HashKV` of Quorate gives for a revision. It reads everything.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn hash_of_quorate(&self, revision: i64) -> io::Result<u32> {
        let answer = self.replay.0.hash_kv(revision).map_err(io::Error::other)?;
        Ok(answer.hash)
    }

    /// Writes what waits in memory, so that less is left to write at the end, while writes are paused.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn flush(&mut self) -> io::Result<()> {
        self.replay.flush()
    }

    /// Completes the store. Returns the entry after which the new cluster's log begins, and a hash of the
    /// state.
    pub(super) fn finish(mut self) -> io::Result<(LogId, u64)> {
        let keys = u64::from(self.hash()?);
        // Copies with the same keys may differ in how much history they have.
        let state = keys << 32 | u64::from(crc32c::crc32c(&self.compacted().to_be_bytes()));
        self.replay.0.complete(BEGIN, self.auth);
        self.replay.flush()?;
        Ok((BEGIN, state))
    }
}

fn change(event: &mvccpb::Event) -> RequestOp {
    let kv = event.kv.clone().unwrap_or_default();
    match event.r#type() {
        mvccpb::event::EventType::Put => RequestOp::Put(PutRequest {
            key: kv.key,
            value: kv.value,
            lease: kv.lease,
            ..PutRequest::default()
        }),
        mvccpb::event::EventType::Delete => RequestOp::DeleteRange(DeleteRangeRequest {
            key: kv.key,
            ..DeleteRangeRequest::default()
        }),
    }
}
