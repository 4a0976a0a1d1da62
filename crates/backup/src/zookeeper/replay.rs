//! Applies transactions to the nodes of a fuzzy snapshot, by the rules of ZooKeeper 3.9.
//!
//! ZooKeeper keeps applying transactions while it writes a snapshot, so each node in it may already reflect any
//! number of the transactions after the snapshot's zxid. Replay is therefore idempotent: a missing or existing
//! node is no error, and a parent's counters never decrease. The tree is consistent again once replay has passed
//! the end of the snapshot.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::error::SourceError;
use super::node::{self, Node};
use super::snapshot::Sessions;
use super::txn::{Change, Txn};

/// The part of the tree that replay can change: the nodes that the logs name, all ephemeral nodes, and the
/// ancestors of both.
#[derive(Default)]
pub struct Overlay {
    pub nodes: BTreeMap<String, Node>,
    pub sessions: Sessions,
    /// The paths of ephemeral nodes, by session.
    ephemerals: HashMap<i64, BTreeSet<String>>,
}

impl Overlay {
    /// Adds a node without changing its parent.
    pub fn insert(&mut self, path: String, node: Node) {
        if let Some(session) = node.session() {
            self.ephemerals.entry(session).or_default().insert(path.clone());
        }
        self.nodes.insert(path, node);
    }

    /// Adds a node that ZooKeeper creates at startup, unless it exists.
    pub fn ensure_built_in(&mut self, path: &str, node: Node) {
        if !self.nodes.contains_key(path) {
            if let Some(parent) = self.parent_mut(path) {
                parent.children = parent.children.saturating_add(1);
            }
            self.insert(path.to_owned(), node);
        }
    }

    pub fn apply(&mut self, txn: Txn) -> Result<(), SourceError> {
        let zxid = txn.zxid;
        for change in txn.changes {
            match change {
                Change::CreateSession { id, timeout } => {
                    self.sessions.insert(id, timeout);
                }
                Change::CloseSession { id } => {
                    self.sessions.remove(&id);
                    for path in self.ephemerals.remove(&id).unwrap_or_default() {
                        self.delete(&path, zxid)?;
                    }
                }
                Change::Create { path, node, created } => self.create(path, node, created),
                Change::Delete { path } => self.delete(&path, zxid)?,
                Change::SetData {
                    path,
                    data,
                    version,
                    time,
                } => {
                    if let Some(node) = self.nodes.get_mut(&path) {
                        (node.data, node.version, node.mzxid, node.mtime) = (data, version, zxid, time);
                    }
                }
                Change::SetAcl { path, acl, version } => {
                    if let Some(node) = self.nodes.get_mut(&path) {
                        (node.acl, node.aversion) = (Some(acl), version);
                    }
                }
            }
        }
        Ok(())
    }

    /// Deletes the ephemeral nodes whose sessions do not exist, as ZooKeeper does at startup. Returns their paths.
    pub fn delete_orphans(&mut self, zxid: i64) -> Result<BTreeSet<String>, SourceError> {
        let orphaned = self
            .ephemerals
            .extract_if(|session, _| !self.sessions.contains_key(session));
        let paths: BTreeSet<String> = orphaned.flat_map(|(_, paths)| paths).collect();
        for path in &paths {
            self.delete(path, zxid)?;
        }
        Ok(paths)
    }

    fn parent_mut(&mut self, path: &str) -> Option<&mut Node> {
        self.nodes.get_mut(node::parent(path)?)
    }

    fn create(&mut self, path: String, node: Node, created: i32) {
        let exists = self.nodes.contains_key(&path);
        // A later transaction deletes a parent that the snapshot lacks.
        let Some(parent) = self.parent_mut(&path) else {
            return;
        };
        // The parent may have been written before a child that the snapshot has. ZooKeeper corrects this for only
        // one of its four create transactions; omitting the others could repeat a sequence number.
        if created > parent.created {
            (parent.created, parent.pzxid) = (created, node.czxid);
        }
        if !exists {
            parent.children = parent.children.saturating_add(1);
            self.insert(path, node);
        } else if let Some(existing) = self.nodes.get_mut(&path) {
            // The snapshot's table of ACLs is older than its nodes.
            existing.acl = node.acl;
        }
    }

    fn delete(&mut self, path: &str, zxid: i64) -> Result<(), SourceError> {
        let exists = self.nodes.contains_key(path);
        let Some(parent) = self.parent_mut(path) else {
            return Ok(());
        };
        parent.pzxid = parent.pzxid.max(zxid);
        if !exists {
            return Ok(());
        }
        parent.children = parent.children.saturating_sub(1);
        // The snapshot may have a later node of this path, with descendants. The log creates all of them again,
        // so they are all in the overlay. ('0' is the character after '/'.)
        let descendants = self.nodes.range(format!("{path}/")..format!("{path}0"));
        let descendants: Vec<String> = descendants.map(|(path, _)| path.clone()).collect();
        let mut children = self.remove(path);
        for descendant in &descendants {
            children += self.remove(descendant);
        }
        if children != descendants.len() as u64 {
            let node = path.to_owned();
            return Err(SourceError::DeletedWithChildren { node, zxid });
        }
        Ok(())
    }

    /// Returns the node's number of children.
    fn remove(&mut self, path: &str) -> u64 {
        let Some(node) = self.nodes.remove(path) else {
            return 0;
        };
        if let Some(paths) = node.session().and_then(|id| self.ephemerals.get_mut(&id)) {
            paths.remove(path);
        }
        node.children.into()
    }
}
