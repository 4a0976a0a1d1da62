//! [`Listings`]: a member's cache of the children of directories with much churn, such as locks and queues.
//!
//! A deleted child leaves a tombstone until the next compaction, and a scan has to pass it. Once a scan has passed
//! many, the directory is cached, and the state machine keeps the entry current. No command depends on the cache.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::tree::NAME_OVERHEAD;
use super::{Change, ChangeKind, Limit, path};
use crate::rules::list::ListError;

const MAX_BYTES: usize = 8 << 20;
const MAX_DIRECTORIES: usize = 1024;

/// Shared by the state machine and its views.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listings(Arc<Mutex<Cache>>);

#[derive(Debug, Default)]
struct Cache {
    directories: BTreeMap<Bytes, Directory>,
    /// The sum over the directories.
    bytes: usize,
    /// Counts uses, to find the least recent one.
    clock: u64,
}

#[derive(Debug)]
struct Directory {
    /// The directory's `pzxid` in the latest state.
    pzxid: i64,
    /// While this is set, `names` has only the children that have changed since this `pzxid`. A long scan runs
    /// on another thread, and the directory changes in the meantime.
    changed_since: Option<i64>,
    /// Whether each child exists. Once the entry is complete, all do.
    names: BTreeMap<Bytes, bool>,
    bytes: usize,
    used: u64,
}

impl Listings {
    fn lock(&self) -> MutexGuard<'_, Cache> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The children of a directory, if they are cached for this `pzxid`.
    pub(super) fn get(
        &self,
        path: &[u8],
        pzxid: i64,
        limit: &mut Limit,
    ) -> Result<Option<Vec<Bytes>>, ListError> {
        let cache = &mut *self.lock();
        let directory = cache.directories.get_mut(path);
        let Some(directory) = directory.filter(|found| found.changed_since.is_none() && found.pzxid == pzxid)
        else {
            return Ok(None);
        };
        cache.clock += 1;
        directory.used = cache.clock;
        limit.spend(1, directory.bytes)?;
        Ok(Some(directory.names.keys().cloned().collect()))
    }

    /// Begins to follow a directory, whose `pzxid` in the latest state is given.
    pub(super) fn track(&self, path: &[u8], pzxid: i64) {
        let cache = &mut *self.lock();
        if cache.directories.contains_key(path) {
            return;
        }
        cache.clock += 1;
        let directory = Directory {
            pzxid,
            changed_since: Some(pzxid),
            names: BTreeMap::new(),
            bytes: path.len(),
            used: cache.clock,
        };
        cache.bytes += directory.bytes;
        cache.directories.insert(Bytes::copy_from_slice(path), directory);
        cache.evict();
    }

    /// Completes a tracked directory with the result of a scan at this `pzxid`.
    pub(super) fn fill(&self, path: &[u8], pzxid: i64, names: &[Bytes]) {
        let cache = &mut *self.lock();
        let directory = cache.directories.get_mut(path);
        let Some(directory) =
            directory.filter(|found| found.changed_since.is_some_and(|since| since <= pzxid))
        else {
            return;
        };
        if names.len() > MAX_BYTES / 4 / NAME_OVERHEAD {
            return cache.remove(path);
        }
        for name in names {
            directory.names.entry(name.clone()).or_insert(true);
        }
        directory.names.retain(|_, exists| *exists);
        directory.changed_since = None;
        let bytes = path.len()
            + directory
                .names
                .keys()
                .map(|name| name.len() + NAME_OVERHEAD)
                .sum::<usize>();
        cache.bytes = cache.bytes - std::mem::replace(&mut directory.bytes, bytes) + bytes;
        cache.evict();
    }

    /// Follows the changes of one revision.
    pub(super) fn apply(&self, changes: &[Change]) {
        let cache = &mut *self.lock();
        if cache.directories.is_empty() {
            return;
        }
        for change in changes {
            match change.kind {
                ChangeKind::Created => cache.set_child(change, true),
                ChangeKind::Deleted => {
                    cache.remove(&change.path);
                    cache.set_child(change, false);
                }
                ChangeKind::Data | ChangeKind::Children => {}
            }
        }
        cache.evict();
    }
}

impl Cache {
    fn set_child(&mut self, change: &Change, exists: bool) {
        let (parent, name) = path::split(&change.path).expect("the path is valid");
        let Some(directory) = self.directories.get_mut(parent) else {
            return;
        };
        directory.pzxid = change.zxid;
        let size = name.len() + NAME_OVERHEAD;
        if directory.names.remove(name).is_some() {
            directory.bytes -= size;
            self.bytes -= size;
        }
        if exists || directory.changed_since.is_some() {
            directory.names.insert(Bytes::copy_from_slice(name), exists);
            directory.bytes += size;
            self.bytes += size;
        }
    }

    fn remove(&mut self, path: &[u8]) {
        self.bytes -= self
            .directories
            .remove(path)
            .map_or(0, |directory| directory.bytes);
    }

    fn evict(&mut self) {
        while self.bytes > MAX_BYTES || self.directories.len() > MAX_DIRECTORIES {
            let oldest = self
                .directories
                .iter()
                .min_by_key(|(_, directory)| directory.used);
            let path = oldest.expect("the bytes belong to directories").0.clone();
            self.remove(&path);
        }
    }
}
