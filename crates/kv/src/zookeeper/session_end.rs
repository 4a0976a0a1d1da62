//! The changes at the end of a session: its nodes are deleted, and their parents updated.
//!
//! They are those of a transaction that deletes the nodes, and so in the order of the paths. The lease lists its nodes
//! in another order: by parent, and then by name. A [`Walk`] merges these lists. It needs only those of the parents
//! whose paths are prefixes of its position. In this file the root has the empty path.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::Node;
use super::rows::{self, DATA_PREFIX, STAT_PREFIX};
use crate::store::cascade::{Cascade, Step};
use crate::store::row::{Attached, Version};
use crate::store::view::{Boxed, Layers, ReadError};
use crate::types::EventKind;

/// Fewer children of one parent are counted again whenever its new row is read.
const MANY_CHILDREN: i32 = 256;

/// The name of a step is the path of its node.
#[derive(Debug)]
pub(super) struct SessionEnd {
    lease: i64,
    zxid: i64,
    /// The parents that lose many children, with their number.
    large_parents: BTreeMap<Bytes, i32>,
}

impl SessionEnd {
    pub fn new(lease: i64, zxid: i64) -> SessionEnd {
        let large_parents = BTreeMap::new();
        SessionEnd {
            lease,
            zxid,
            large_parents,
        }
    }

    /// Takes the number of the session's nodes under a parent.
    pub fn counted(&mut self, parent: &[u8], children: i32) {
        if children >= MANY_CHILDREN {
            self.large_parents
                .insert(Bytes::copy_from_slice(parent), children);
        }
    }

    /// The paths of the session's nodes whose stat keys have this prefix, followed by at least `from`.
    fn paths<'a>(
        &self,
        before: Layers<'a>,
        prefix: &[u8],
        from: &[u8],
    ) -> Result<Boxed<'a, Bytes>, ReadError> {
        let start = Bound::Included((self.lease, [prefix, from].concat().into()));
        let end = rows::with_prefix(prefix).1.map(|end| (self.lease, end));
        let attached = before.range::<Attached>(&(start, end))?;
        Ok(Box::new(attached.filter_map(|row| {
            row.map(|row| rows::path_of(&row.key.1)).transpose()
        })))
    }

    /// The paths of the session's nodes under a parent, from the name `from` on.
    pub fn children<'a>(
        &self,
        before: Layers<'a>,
        parent: &[u8],
        from: &[u8],
    ) -> Result<Boxed<'a, Bytes>, ReadError> {
        self.paths(before, &rows::children_prefix(parent), from)
    }

    /// The first parent of the session's nodes whose path is at least `from`.
    pub fn first_parent(&self, before: Layers<'_>, from: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let child = self.paths(before, STAT_PREFIX, from)?.next().transpose()?;
        Ok(child.map(|path| path.slice(..memchr::memrchr(b'/', &path).unwrap_or(0))))
    }

    /// The one after this parent.
    pub fn next_parent(&self, before: Layers<'_>, parent: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.first_parent(before, &[parent, &[1]].concat())
    }
}

impl Cascade for SessionEnd {
    fn lease(&self) -> i64 {
        self.lease
    }

    fn attached_prefix(&self) -> &'static [u8] {
        STAT_PREFIX
    }

    fn created_prefix(&self) -> Option<&'static [u8]> {
        None
    }

    fn steps<'a>(&'a self, before: Layers<'a>, from: &[u8]) -> Result<Boxed<'a, Step>, ReadError> {
        let mut walk = Walk::begin(self, before, from)?;
        Ok(Box::new(std::iter::from_fn(move || walk.step().transpose())))
    }

    fn step_of(&self, before: Layers<'_>, key: &Bytes, lease: i64) -> Result<Option<Step>, ReadError> {
        if let Some(path) = key.strip_prefix(DATA_PREFIX) {
            let attached = before.get::<Attached>(&(self.lease, rows::stat_key(path)))?;
            return Ok(attached.map(|()| deletion(key.slice_ref(path))));
        }
        let Some(path) = rows::path_of(key).or_else(|| (key == STAT_PREFIX).then(Bytes::new)) else {
            return Ok(None);
        };
        if lease == self.lease {
            return Ok(Some(deletion(path)));
        }
        let child = self.children(before, &path, &[])?.next().transpose()?;
        Ok(child.map(|_| update(path)))
    }

    fn value(&self, before: Layers<'_>, key: &Bytes, old: Option<Version>) -> Result<Bytes, ReadError> {
        let mut node = old
            .filter(|old| old.lease != self.lease)
            .and_then(|old| Node::decode(old.value).ok())
            .ok_or_else(|| {
                before
                    .view
                    .inconsistent("the parent of a ZooKeeper node is missing or invalid")
            })?;
        let path = rows::path_of(key).unwrap_or_default();
        node.pzxid = self.zxid;
        node.num_children -= match self.large_parents.get(&path) {
            Some(count) => *count,
            None => self
                .children(before, &path, &[])?
                .try_fold(0, |count, child| child.map(|_| count + 1))?,
        };
        Ok(node.encode())
    }
}

/// Visits a session's nodes and their parents in the order of their paths.
struct Walk<'a> {
    end: &'a SessionEnd,
    before: Layers<'a>,
    /// The next parent to visit.
    parent: Option<Bytes>,
    /// The next child of each earlier parent, with its remaining siblings.
    children: BTreeMap<Bytes, Boxed<'a, Bytes>>,
}

impl<'a> Walk<'a> {
    fn begin(end: &'a SessionEnd, before: Layers<'a>, from: &[u8]) -> Result<Walk<'a>, ReadError> {
        let mut walk = Walk {
            end,
            before,
            parent: end.first_parent(before, &[])?,
            children: BTreeMap::new(),
        };
        while let Some(parent) = walk.parent.take_if(|parent| parent[..] < *from) {
            match from.strip_prefix(&parent[..]) {
                Some([b'/', name @ ..]) => walk.queue(end.children(before, &parent, name)?)?,
                // For example, `/a/x` comes after `/a-b`.
                Some([..b'/', ..]) => walk.queue(end.children(before, &parent, &[])?)?,
                _ => {}
            }
            let common = parent.iter().zip(from).take_while(|(a, b)| a == b).count();
            walk.parent = end.first_parent(before, &from[..=common])?;
        }
        Ok(walk)
    }

    fn queue(&mut self, mut siblings: Boxed<'a, Bytes>) -> Result<(), ReadError> {
        if let Some(next) = siblings.next().transpose()? {
            self.children.insert(next, siblings);
        }
        Ok(())
    }

    fn step(&mut self) -> Result<Option<Step>, ReadError> {
        let child = self.children.keys().next();
        if let Some(name) = self
            .parent
            .take_if(|parent| child.is_none_or(|child| *parent < *child))
        {
            self.queue(self.end.children(self.before, &name, &[])?)?;
            self.parent = self.end.next_parent(self.before, &name)?;
            return Ok(Some(update(name)));
        }
        let Some((name, siblings)) = self.children.pop_first() else {
            return Ok(None);
        };
        self.queue(siblings)?;
        Ok(Some(deletion(name)))
    }
}

/// The step for a parent.
fn update(name: Bytes) -> Step {
    let writes = vec![(rows::stat_key(&name), EventKind::Put)];
    Step { name, writes }
}

/// The step for one of the session's nodes.
fn deletion(name: Bytes) -> Step {
    let keys = [rows::stat_key(&name), rows::data_key(&name)];
    let writes = keys.map(|key| (key, EventKind::Delete)).into();
    Step { name, writes }
}
