//! [`Watches`]: which connections of this member watch which paths.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::BitOr;

use bytes::Bytes;
use quorate_kv::zookeeper::{ChangeKind, path};

use crate::ConnectionId;

/// The memory of a watch besides its path.
const WATCH_OVERHEAD: usize = 192;

/// A set of kinds of watches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Kinds(u8);

impl Kinds {
    /// Fires once, when the node is created, changed or deleted.
    pub const DATA: Kinds = Kinds(1);
    /// Fires once, when its children change or it is deleted.
    pub const CHILDREN: Kinds = Kinds(2);
    /// Fires for every change of the node or its children.
    pub const PERSISTENT: Kinds = Kinds(4);
    /// Fires whenever the node or a descendant is created, changed or deleted.
    pub const RECURSIVE: Kinds = Kinds(8);
    const ALL: Kinds = Kinds(15);

    /// The kinds that a request to check or remove watches names.
    pub fn of_watcher_type(number: i32) -> Option<Kinds> {
        let types = [
            Kinds::CHILDREN,
            Kinds::DATA,
            Kinds::ALL,
            Kinds::PERSISTENT,
            Kinds::RECURSIVE,
        ];
        types.get(usize::try_from(number).ok()?.checked_sub(1)?).copied()
    }

    fn intersects(self, other: Kinds) -> bool {
        self.0 & other.0 != 0
    }
}

impl BitOr for Kinds {
    type Output = Kinds;

    fn bitor(self, other: Kinds) -> Kinds {
        Kinds(self.0 | other.0)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Watches {
    /// No value is empty.
    by_path: BTreeMap<(Bytes, ConnectionId), Kinds>,
    by_connection: BTreeMap<ConnectionId, Watcher>,
    /// While this is 0, a change need not look at its ancestors.
    recursive: usize,
    /// The number of distinct paths.
    paths: usize,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Watcher {
    paths: BTreeSet<Bytes>,
    bytes: usize,
}

impl Watches {
    /// The number of pairs of a path and a connection.
    pub fn len(&self) -> usize {
        self.by_path.len()
    }

    pub fn paths(&self) -> usize {
        self.paths
    }

    /// The number of connections that have a watch.
    pub fn connections(&self) -> usize {
        self.by_connection.len()
    }

    /// The connections that have a watch, with the number of paths that each watches.
    pub fn counts(&self) -> impl Iterator<Item = (ConnectionId, usize)> {
        self.by_connection
            .iter()
            .map(|(id, watcher)| (*id, watcher.paths.len()))
    }

    fn is_watched(&self, path: &Bytes) -> bool {
        self.watchers(path.clone(), Kinds::ALL).next().is_some()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The connection whose watches take the most memory.
    pub fn largest_watcher(&self) -> Option<ConnectionId> {
        let largest = self.by_connection.iter().max_by_key(|(_, watcher)| watcher.bytes);
        largest.map(|(id, _)| *id)
    }

    pub fn add(&mut self, id: ConnectionId, path: &[u8], kinds: Kinds) {
        // A slice would keep the whole receive buffer.
        let path = Bytes::copy_from_slice(path);
        self.paths += usize::from(!self.is_watched(&path));
        let entry = self.by_path.entry((path.clone(), id)).or_default();
        let before = std::mem::replace(entry, *entry | kinds);
        self.recursive +=
            usize::from(kinds.intersects(Kinds::RECURSIVE) && !before.intersects(Kinds::RECURSIVE));
        if before == Kinds::default() {
            let watcher = self.by_connection.entry(id).or_default();
            watcher.bytes += path.len() + WATCH_OVERHEAD;
            self.bytes += path.len() + WATCH_OVERHEAD;
            watcher.paths.insert(path);
        }
    }

    /// Whether the connection has any of these watches.
    pub fn contains(&self, id: ConnectionId, path: &Bytes, kinds: Kinds) -> bool {
        self.by_path
            .get(&(path.clone(), id))
            .is_some_and(|set| set.intersects(kinds))
    }

    /// Returns whether the connection had any of these watches.
    pub fn remove(&mut self, id: ConnectionId, path: &Bytes, kinds: Kinds) -> bool {
        let key = (path.clone(), id);
        let Some(entry) = self.by_path.get_mut(&key) else {
            return false;
        };
        let removed = Kinds(entry.0 & kinds.0);
        entry.0 &= !kinds.0;
        self.recursive -= usize::from(removed.intersects(Kinds::RECURSIVE));
        if *entry == Kinds::default() {
            self.by_path.remove(&key);
            self.paths -= usize::from(!self.is_watched(path));
            self.bytes -= path.len() + WATCH_OVERHEAD;
            if let Some(watcher) = self.by_connection.get_mut(&id) {
                watcher.paths.remove(path);
                watcher.bytes -= path.len() + WATCH_OVERHEAD;
                if watcher.paths.is_empty() {
                    self.by_connection.remove(&id);
                }
            }
        }
        removed != Kinds::default()
    }

    pub fn remove_connection(&mut self, id: ConnectionId) {
        for path in self.by_connection.remove(&id).unwrap_or_default().paths {
            self.remove(id, &path, Kinds::ALL);
        }
    }

    /// The connections to notify of a change, each once. Their one-shot watches end.
    pub fn trigger(&mut self, kind: ChangeKind, changed: &Bytes) -> Vec<ConnectionId> {
        if self.by_path.is_empty() {
            return Vec::new();
        }
        let (one_shot, lasting) = match kind {
            ChangeKind::Created | ChangeKind::Data => (Kinds::DATA, Kinds::PERSISTENT | Kinds::RECURSIVE),
            ChangeKind::Deleted => (
                Kinds::DATA | Kinds::CHILDREN,
                Kinds::PERSISTENT | Kinds::RECURSIVE,
            ),
            ChangeKind::Children => (Kinds::CHILDREN, Kinds::PERSISTENT),
        };
        let mut ids: Vec<_> = self.watchers(changed.clone(), one_shot | lasting).collect();
        for id in &ids {
            self.remove(*id, changed, one_shot);
        }
        if self.recursive > 0 && lasting.intersects(Kinds::RECURSIVE) {
            ids.extend(self.watchers_above(changed));
            ids.sort_unstable();
            ids.dedup();
        }
        ids
    }

    /// Whether a node has a watch, or an ancestor has a recursive one.
    pub fn covers(&self, path: &Bytes) -> bool {
        self.is_watched(path) || self.recursive > 0 && self.watchers_above(path).next().is_some()
    }

    fn watchers_above(&self, node: &Bytes) -> impl Iterator<Item = ConnectionId> {
        std::iter::successors(path::parent(node), |child| path::parent(child))
            .flat_map(|ancestor| self.watchers(node.slice(..ancestor.len()), Kinds::RECURSIVE))
    }

    fn watchers(&self, path: Bytes, kinds: Kinds) -> impl Iterator<Item = ConnectionId> {
        let all = self
            .by_path
            .range((path.clone(), ConnectionId(0))..=(path, ConnectionId(u64::MAX)));
        all.filter(move |(_, set)| set.intersects(kinds))
            .map(|((_, id), _)| *id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_covered_if_its_deletion_triggers_a_watch() {
        for kinds in [Kinds::DATA, Kinds::CHILDREN, Kinds::PERSISTENT, Kinds::RECURSIVE] {
            for watched in ["/", "/a", "/a/b", "/a/b/c", "/other"] {
                let (mut watches, node) = (Watches::default(), Bytes::from("/a/b"));
                watches.add(ConnectionId(1), watched.as_bytes(), kinds);
                assert_eq!(
                    watches.covers(&node),
                    !watches.trigger(ChangeKind::Deleted, &node).is_empty()
                );
            }
        }
    }
}
