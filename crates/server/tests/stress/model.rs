//! The history of all keys. A watch supplies the order of the revisions, but is not trusted: each revision must be
//! exactly the effect of one write that a client has sent, and each acknowledged write must have its revision.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;

/// The operations of one write. They affect different keys.
#[derive(Clone, Debug, Default)]
pub struct Write {
    pub delete: Option<pb::RangeRequest>,
    pub puts: Vec<pb::PutRequest>,
}

/// A deletion is a version numbered 0.
#[derive(Default)]
pub struct Model {
    versions: BTreeMap<Bytes, Vec<KeyValue>>,
    pub changes: BTreeMap<i64, Vec<KeyValue>>,
    unacknowledged: BTreeSet<i64>,
    /// Writes that have failed, and may have happened.
    pub uncertain: Vec<Write>,
    /// The highest revision for which a compaction was requested.
    pub compacted: i64,
    /// The hashes that members have returned, by their compacted and hashed revisions.
    pub hashes: BTreeMap<(i64, i64), u32>,
}

/// A value that names its key and its write in every part.
pub fn value(key: &[u8], write: u64, bytes: usize) -> Bytes {
    let unit = format!("{}={write:016x};", key.escape_ascii());
    unit.repeat(bytes.div_ceil(unit.len())).into()
}

pub fn contains(range: &pb::RangeRequest, key: &Bytes) -> bool {
    *key == range.key || (&range.key..&range.range_end).contains(&key)
}

/// Shows only the first difference.
#[track_caller]
pub fn assert_same(found: &[KeyValue], expected: &[KeyValue], what: impl Debug) {
    if let Some(at) = (0..found.len().max(expected.len())).find(|at| found.get(*at) != expected.get(*at)) {
        let [found, expected] = [found, expected].map(|kvs| format!("{:?}", kvs.get(at)));
        panic!("{what:?}: at position {at}\n   found {found:.300}\nexpected {expected:.300}");
    }
}

impl Model {
    pub fn append(&mut self, revision: i64, changes: Vec<KeyValue>) {
        for change in &changes {
            self.versions
                .entry(change.key.clone())
                .or_default()
                .push(change.clone());
        }
        self.changes.insert(revision, changes);
        self.unacknowledged.insert(revision);
    }

    pub fn get(&self, key: &Bytes, revision: i64) -> Option<&KeyValue> {
        current(self.versions.get(key)?, revision)
    }

    pub fn range(&self, range: &pb::RangeRequest, revision: i64) -> Vec<KeyValue> {
        let keys = self
            .versions
            .range(range.key.clone()..=range.key.clone().max(range.range_end.clone()));
        let keys = keys.filter(|(key, _)| **key != range.range_end);
        keys.filter_map(|(_, versions)| current(versions, revision).cloned())
            .collect()
    }

    /// Checks the response to a read of the state at `latest`.
    pub fn check_range(&self, request: &pb::RangeRequest, response: &pb::RangeResponse, latest: i64) {
        let revision = if request.revision > 0 {
            request.revision
        } else {
            latest
        };
        let mut kvs = self.range(request, revision);
        let count = kvs.len() as i64;
        if request.sort_order() == pb::range_request::SortOrder::Descend {
            kvs.reverse();
        }
        let more = !request.count_only && (1..count).contains(&request.limit);
        if request.count_only {
            kvs.clear();
        } else if more {
            kvs.truncate(request.limit as usize);
        }
        if request.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value.clear());
        }
        assert_same(&response.kvs, &kvs, (request, revision));
        assert_eq!(
            (response.count, response.more),
            (count, more),
            "{request:?} at {revision}"
        );
    }

    /// The changes of `write`, if it gets this revision.
    fn effect(&self, write: &Write, revision: i64) -> Vec<KeyValue> {
        let deleted = write
            .delete
            .iter()
            .flat_map(|range| self.range(range, revision - 1));
        let deletions = deleted.map(|old| KeyValue {
            key: old.key,
            mod_revision: revision,
            ..Default::default()
        });
        let puts = write.puts.iter().map(|put| {
            let old = self.get(&put.key, revision - 1);
            KeyValue {
                key: put.key.clone(),
                create_revision: old.map_or(revision, |old| old.create_revision),
                mod_revision: revision,
                version: old.map_or(1, |old| old.version + 1),
                value: put.value.clone(),
                lease: put.lease,
            }
        });
        deletions.chain(puts).collect()
    }

    pub fn acknowledge(&mut self, write: &Write, revision: i64) {
        assert!(
            self.unacknowledged.remove(&revision),
            "two writes have revision {revision}"
        );
        assert_same(
            &self.changes[&revision],
            &self.effect(write, revision),
            ("the events of", revision),
        );
    }

    /// Checks, once all writes have returned, that no revision came from nowhere.
    pub fn check_unacknowledged(&mut self) {
        for revision in std::mem::take(&mut self.unacknowledged) {
            let explains = |write| self.effect(write, revision) == self.changes[&revision];
            let at = self.uncertain.iter().position(explains);
            self.uncertain
                .swap_remove(at.unwrap_or_else(|| panic!("no write explains revision {revision}")));
        }
    }
}

fn current(versions: &[KeyValue], revision: i64) -> Option<&KeyValue> {
    versions
        .iter()
        .rfind(|kv| kv.mod_revision <= revision)
        .filter(|kv| kv.version > 0)
}
