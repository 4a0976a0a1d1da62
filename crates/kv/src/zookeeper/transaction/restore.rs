//! Gives a node its earlier content. Watchers see an ordinary creation, change or deletion, and every version rises.

use bytes::Bytes;

use super::{Transaction, next_version, parent_in_request};
use crate::keyspace::Object;
use crate::rules::unreadable::Unreadable;
use crate::zookeeper::{Mode, path};

impl Transaction<'_> {
    /// Returns false if the node's parent or children prevent it. The path is valid, and no counter of `object` is
    /// below the node's.
    pub fn restore(&mut self, path: &Bytes, object: Option<&Object>, time: i64) -> Result<bool, Unreadable> {
        let current = self.node(path)?.cloned();
        let Some(Object::Node(earlier, data)) = object else {
            let is_leaf = current.is_some_and(|node| node.num_children == 0) && !path::is_built_in(path);
            if is_leaf {
                self.remove(path)?;
            }
            return Ok(is_leaf);
        };
        if path == path::CONFIG || (path::is_built_in(path) && earlier.mode != Mode::Persistent) {
            return Ok(false);
        }
        let data = earlier.data_length.map(|_| data);
        if current.is_some() {
            self.set_data(path, data, time)?;
        } else {
            let parent = parent_in_request(path).expect("the path is valid");
            if parent == path::QUOTA || self.node(&parent)?.is_none_or(|parent| parent.owner().is_some()) {
                return Ok(false);
            }
            self.create(path.clone(), data, earlier.acl.clone(), earlier.mode, time)?;
        }
        let keeps_acl = current.is_some_and(|node| node.acl == earlier.acl);
        self.update(path, |node| {
            node.version = next_version(earlier.version);
            node.aversion = if keeps_acl {
                earlier.aversion
            } else {
                next_version(earlier.aversion)
            };
            (node.acl, node.mode) = (earlier.acl.clone(), earlier.mode);
        })?;
        self.raise_sequence(path, earlier.sequence)?;
        Ok(true)
    }

    /// Keeps a node from reusing the names of restored children, even if the node itself is left alone.
    pub fn raise_sequence(&mut self, path: &Bytes, least: i32) -> Result<(), Unreadable> {
        if self
            .node(path)?
            .is_some_and(|node| node.sequence.cast_unsigned() < least.cast_unsigned())
        {
            self.update(path, |node| node.sequence = least)?;
        }
        Ok(())
    }
}
