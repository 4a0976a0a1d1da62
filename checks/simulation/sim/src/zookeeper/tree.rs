//! ZooKeeper's tree, written as simply as possible. It shares only types with the production tree. It has the
//! operations that the simulated clients use, and no ACLs.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_kv::zookeeper::{ChangeKind, ErrorCode, Mode, Op, OpResult, Stat};

#[derive(Clone, Debug, Default)]
pub(super) struct Node {
    pub data: Bytes,
    pub stat: Stat,
    /// The number of children ever created.
    created: u32,
}

/// An event that triggers watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub zxid: i64,
    pub kind: ChangeKind,
    pub path: Bytes,
}

/// The nodes by path.
#[derive(Clone, Debug)]
pub(super) struct Tree(pub BTreeMap<Bytes, Node>);

/// Changes a copy of the tree at one zxid.
pub(super) struct Transaction {
    pub tree: Tree,
    pub zxid: i64,
    pub changes: Vec<Change>,
}

/// A path's parent and its last component.
pub(super) fn split(path: &Bytes) -> (Bytes, Bytes) {
    let slash = path
        .iter()
        .rposition(|byte| *byte == b'/')
        .expect("a path is absolute");
    (path.slice(..slash.max(1)), path.slice(slash + 1..))
}

impl Default for Tree {
    fn default() -> Tree {
        let mut root = Node::default();
        (root.stat.cversion, root.stat.num_children) = (-1, 1);
        Tree([("/".into(), root), ("/zookeeper".into(), Node::default())].into())
    }
}

impl Tree {
    pub fn children(&self, path: &Bytes) -> Vec<Bytes> {
        let all = self.0.keys().filter(|child| child.len() > 1).map(split);
        all.filter(|(parent, _)| parent == path)
            .map(|(_, name)| name)
            .collect()
    }
}

impl Transaction {
    fn node(&mut self, path: &Bytes, version: i32) -> Result<&mut Node, ErrorCode> {
        let node = self.tree.0.get_mut(path).ok_or(ErrorCode::NoNode)?;
        if version != -1 && version != node.stat.version {
            return Err(ErrorCode::BadVersion);
        }
        Ok(node)
    }

    fn changed(&mut self, kind: ChangeKind, path: &Bytes) {
        let (zxid, path) = (self.zxid, path.clone());
        self.changes.push(Change { zxid, kind, path });
    }

    pub fn execute(&mut self, op: &Op, session: i64, time: i64) -> Result<OpResult, ErrorCode> {
        let zxid = self.zxid;
        match op {
            Op::Create {
                path,
                data,
                mode,
                sequential,
                ..
            } => {
                let parent = self.node(&split(path).0, -1)?.clone();
                let suffix = sequential
                    .then(|| format!("{:010}", parent.created))
                    .unwrap_or_default();
                let path = Bytes::from([path, suffix.as_bytes()].concat());
                if self.tree.0.contains_key(&path) {
                    return Err(ErrorCode::NodeExists);
                }
                if parent.stat.ephemeral_owner != 0 {
                    return Err(ErrorCode::NoChildrenForEphemerals);
                }
                let data = data.clone().unwrap_or_default();
                let stat = Stat {
                    czxid: zxid,
                    mzxid: zxid,
                    pzxid: zxid,
                    ctime: time,
                    mtime: time,
                    ephemeral_owner: if *mode == Mode::Persistent { 0 } else { session },
                    data_length: data.len() as i32,
                    ..Stat::default()
                };
                self.tree.0.insert(
                    path.clone(),
                    Node {
                        data,
                        stat,
                        created: 0,
                    },
                );
                self.changed(ChangeKind::Created, &path);
                self.change_parent(&path, 1).created += 1;
                Ok(OpResult::Created(path, stat))
            }
            Op::Delete { path, version } => {
                if self.node(path, *version)?.stat.num_children > 0 {
                    return Err(ErrorCode::NotEmpty);
                }
                self.delete(path);
                Ok(OpResult::Done)
            }
            Op::SetData { path, data, version } => {
                let node = self.node(path, *version)?;
                node.data = data.clone().unwrap_or_default();
                node.stat = Stat {
                    mzxid: zxid,
                    mtime: time,
                    version: node.stat.version + 1,
                    data_length: node.data.len() as i32,
                    ..node.stat
                };
                let stat = node.stat;
                self.changed(ChangeKind::Data, path);
                Ok(OpResult::Updated(stat))
            }
            Op::Check { path, version } => self.node(path, *version).map(|_| OpResult::Done),
            other => panic!("no simulated client sends {other:?}"),
        }
    }

    /// ZooKeeper does not define the order. This is the server's: by parent, then by name.
    pub fn delete_ephemerals(&mut self, session: i64) {
        let owned = self
            .tree
            .0
            .iter()
            .filter(|(_, node)| node.stat.ephemeral_owner == session);
        let mut paths: Vec<Bytes> = owned.map(|(path, _)| path.clone()).collect();
        paths.sort_by_key(split);
        paths.iter().for_each(|path| self.delete(path));
    }

    fn delete(&mut self, path: &Bytes) {
        self.tree.0.remove(path);
        self.changed(ChangeKind::Deleted, path);
        self.change_parent(path, -1);
    }

    fn change_parent(&mut self, child: &Bytes, children: i32) -> &mut Node {
        let path = split(child).0;
        self.changed(ChangeKind::Children, &path);
        let parent = self.tree.0.get_mut(&path).expect("a node has a parent");
        parent.stat.pzxid = self.zxid;
        parent.stat.cversion += 1;
        parent.stat.num_children += children;
        parent
    }
}
