//! Reports the nodes that a session's end deletes. There may be millions, so a member takes their effects in portions
//! while the entry is applied.

use std::fmt;
use std::sync::OnceLock;

use bytes::Bytes;
use quorate_base::Index;

use super::session_end::SessionEnd;
use super::{Acl, AclEntry, Change, ChangeKind, Effect, Id, path};
use crate::rules::delete::DeletedKeys;
use crate::rules::kv::Kv;
use crate::rules::unreadable::{Unreadable, must_read};
use crate::store::bulk_delete::Extent;

/// A portion has the size of a flush divided by this.
const PORTION_SHARE: usize = 16;

type Take = Box<dyn Fn(&[Effect]) + Send + Sync>;
type IsWatched = Box<dyn Fn(&Bytes) -> bool + Send + Sync>;

/// See [`Kv::stream_zookeeper_changes`].
#[derive(Default)]
pub(crate) struct ChangeSink {
    callbacks: OnceLock<(Take, IsWatched)>,
    /// The last entry that ended a session, and the paths that were streamed of it.
    taken: (Index, Extent),
}

impl fmt::Debug for ChangeSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ChangeSink")
    }
}

impl Kv {
    /// From now on, `take` gets all but the last effects of a large session's end, in order and while the entry is
    /// applied. [`zookeeper_effects`](Kv::zookeeper_effects) has only the rest.
    ///
    /// Reading the ACLs would take most of the time, and only watchers need them. So after the first portion, a
    /// node is reported as unreadable unless `is_watched` accepts its path.
    ///
    /// # Panics
    /// If it was called before.
    pub fn stream_zookeeper_changes(
        &self,
        take: impl Fn(&[Effect]) + Send + Sync + 'static,
        is_watched: impl Fn(&Bytes) -> bool + Send + Sync + 'static,
    ) {
        assert!(
            self.change_sink
                .callbacks
                .set((Box::new(take), Box::new(is_watched)))
                .is_ok(),
            "a store has one sink"
        );
    }

    /// The paths of the nodes whose deletion by the last entry was [streamed](Kv::stream_zookeeper_changes).
    pub fn streamed_deletions(&self) -> Option<DeletedKeys<'_>> {
        let (entry, paths) = &self.change_sink.taken;
        DeletedKeys::of(paths).filter(|_| *entry == self.meta.applied.index)
    }

    /// Reports the deletion of a session's nodes, and returns the changes that the caller must write.
    pub(super) fn announce_end(&mut self, lease: i64) -> Result<SessionEnd, Unreadable> {
        let (layers, tree, zxid) = (self.store.layers(), self.tree(), self.revision() + 1);
        let change = |kind, path: Bytes| {
            let node = must_read(tree.node(&path))?;
            let acl = node.ok_or_else(|| Unreadable::missing("a ZooKeeper node"))?.acl;
            Ok::<_, Unreadable>(Change {
                zxid,
                kind,
                path,
                acl,
            })
        };
        let into_effects = |changes: Vec<Change>| {
            self.listings.apply(&changes);
            Vec::from_iter(changes.into_iter().map(Effect::Changed))
        };
        let callbacks = self.change_sink.callbacks.get();
        let unreadable = Acl::new(&[AclEntry {
            permissions: 0,
            id: Id::anyone(),
        }]);
        let mut end = SessionEnd::new(lease, zxid);
        let (mut changes, mut bytes, mut taken) = (Vec::<Change>::new(), 0, Extent::default());
        let mut next = end.first_parent(layers, &[])?;
        while let Some(parent) = next {
            let path = parent.clone().max(Bytes::from_static(path::ROOT));
            let (of_parent, mut count) = (change(ChangeKind::Children, path)?, 0);
            bytes += of_parent.acl.size();
            for child in end.children(layers, &parent, &[])? {
                if bytes > self.store.options().flush_bytes / PORTION_SHARE
                    && let Some((take, _)) = callbacks
                {
                    changes
                        .iter()
                        .step_by(2)
                        .for_each(|deleted| taken.add(&deleted.path));
                    take(&into_effects(std::mem::take(&mut changes)));
                    bytes = 0;
                }
                let (kind, path) = (ChangeKind::Deleted, child?);
                let deleted =
                    if taken.count > 0 && callbacks.is_some_and(|(_, is_watched)| !is_watched(&path)) {
                        let acl = unreadable.clone();
                        Change {
                            zxid,
                            kind,
                            path,
                            acl,
                        }
                    } else {
                        change(kind, path)?
                    };
                bytes += 2 * size_of::<Effect>() + deleted.path.len() + deleted.acl.size();
                changes.extend([deleted, of_parent.clone()]);
                count += 1;
            }
            end.counted(&parent, count);
            next = end.next_parent(layers, &parent)?;
        }
        let effects = into_effects(changes);
        self.effects.extend(effects);
        self.change_sink.taken = (self.meta.applied.index, taken);
        Ok(end)
    }
}
