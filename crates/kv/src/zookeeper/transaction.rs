//! The rules of nodes. A [`Transaction`] executes operations on an overlay, so that each sees the earlier ones
//! and a failure leaves nothing behind. A commit then writes each changed row once. The checks of an operation
//! come in ZooKeeper's order, which decides the error when several apply.

mod restore;

use std::collections::{BTreeMap, btree_map};

use bytes::Bytes;
use quorate_base::parts;

use super::permission::{ADMIN, CREATE, DELETE, READ, WRITE};
use super::rows::{self, lease_id};
use super::tree::StatRow;
use super::{
    Acl, AclEntry, Batch, Change, ChangeKind, Effect, ErrorCode, Failure, Mode, Node, Op, OpResult, path,
};
use crate::rules::apply::Writes;
use crate::rules::kv::Kv;
use crate::rules::unreadable::{Unreadable, must_read};
use crate::store::row::Latest;

/// A small operation can make apply check, copy and store a large ACL. So a request fails once its operations have
/// handled more bytes of ACLs than this, plus [`ACL_BYTES_PER_OP`] for each. The first operation always runs.
const ACL_BYTES: usize = 32 << 10;
const ACL_BYTES_PER_OP: usize = 1 << 10;

/// The changes of one revision.
pub(crate) struct Transaction<'a> {
    kv: &'a mut Kv,
    zxid: i64,
    /// Most transactions have one or two entries, and a map allocates room for eleven.
    overlay: BTreeMap<Bytes, Box<Entry>>,
    changes: Vec<Change>,
    /// The bytes of ACLs that the operations have handled.
    acl_bytes: usize,
}

/// A node that the transaction has read.
struct Entry {
    /// The key of its stat row, and that key's latest change.
    key: Bytes,
    latest: Option<Latest>,
    /// Its mode in the store; `None` if it is not there.
    stored: Option<Mode>,
    node: Option<Node>,
    is_changed: bool,
    /// Its new data, if that has changed. Null data is stored as empty.
    data: Option<Bytes>,
}

/// Why an operation ends early.
enum Stop {
    Refused(ErrorCode),
    Unreadable(Unreadable),
}

impl From<ErrorCode> for Stop {
    fn from(code: ErrorCode) -> Stop {
        Stop::Refused(code)
    }
}

impl From<Unreadable> for Stop {
    fn from(error: Unreadable) -> Stop {
        Stop::Unreadable(error)
    }
}

impl<'a> Transaction<'a> {
    pub fn begin(kv: &'a mut Kv) -> Transaction<'a> {
        Transaction {
            zxid: kv.revision() + 1,
            kv,
            overlay: BTreeMap::new(),
            changes: Vec::new(),
            acl_bytes: 0,
        }
    }

    fn entry(&mut self, path: &Bytes) -> Result<&mut Entry, Unreadable> {
        let unread = match self.overlay.entry(path.clone()) {
            btree_map::Entry::Occupied(read) => return Ok(read.into_mut()),
            btree_map::Entry::Vacant(unread) => unread,
        };
        let StatRow { key, latest, node } = must_read(self.kv.tree().stat_row(path))?.unwrap_or_default();
        Ok(unread.insert(Box::new(Entry {
            key,
            latest,
            stored: node.as_ref().map(|node| node.mode),
            node,
            is_changed: false,
            data: None,
        })))
    }

    pub fn node(&mut self, path: &Bytes) -> Result<Option<&Node>, Unreadable> {
        Ok(self.entry(path)?.node.as_ref())
    }

    fn existing(&mut self, path: &Bytes) -> Result<&Node, Stop> {
        self.acl_bytes += self.node(path)?.map_or(0, |node| node.acl.size());
        Ok(self.node(path)?.ok_or(ErrorCode::NoNode)?)
    }

    /// Changes a node that exists.
    fn update(&mut self, path: &Bytes, change: impl FnOnce(&mut Node)) -> Result<&Node, Unreadable> {
        let entry = self.entry(path)?;
        entry.is_changed = true;
        let node = entry
            .node
            .as_mut()
            .ok_or_else(|| Unreadable::missing("the parent of a ZooKeeper node"))?;
        change(node);
        Ok(node)
    }

    fn notify(&mut self, kind: ChangeKind, path: &Bytes, acl: Acl) {
        let (zxid, path) = (self.zxid, path.clone());
        self.changes.push(Change {
            zxid,
            kind,
            path,
            acl,
        });
    }

    /// Executes the operations of one request of a batch. The inner result is the client's.
    pub fn execute_all(
        &mut self,
        ops: &[Op],
        batch: &Batch,
        has_space: bool,
    ) -> Result<Result<Vec<OpResult>, Failure>, Unreadable> {
        let max_acl_bytes = ACL_BYTES + ops.len() * ACL_BYTES_PER_OP;
        let mut results = Vec::new();
        for (at, op) in ops.iter().enumerate() {
            let result = if self.acl_bytes > max_acl_bytes {
                Err(ErrorCode::BadArguments.into())
            } else {
                self.execute(op, batch, has_space)
            };
            match result {
                Ok(result) => results.push(result),
                Err(Stop::Refused(code)) => return Ok(Err(Failure { at, code })),
                Err(Stop::Unreadable(error)) => return Err(error),
            }
        }
        Ok(Ok(results))
    }

    fn execute(&mut self, op: &Op, batch: &Batch, has_space: bool) -> Result<OpResult, Stop> {
        let check_space = || has_space.then_some(()).ok_or(ErrorCode::QuotaExceeded);
        match op {
            Op::Create {
                path,
                data,
                acl,
                mode,
                sequential,
            } => {
                let (path, acl) = self.check_create(path, acl, *sequential, batch)?;
                check_space()?;
                // A client creates ephemeral nodes only for itself.
                let mode = match mode {
                    Mode::Ephemeral(_) => Mode::Ephemeral(batch.writer.session),
                    other => *other,
                };
                Ok(self.create(path, data.as_ref(), acl, mode, batch.time)?)
            }
            Op::Delete { path, version } => {
                let parent = parent_in_request(path).filter(|_| !path::is_built_in(path));
                let parent = self.existing(&parent.ok_or(ErrorCode::BadArguments)?)?;
                parent.acl.check(DELETE, &batch.identities)?;
                let node = self.existing(path)?;
                check_version(node.version, *version)?;
                if node.num_children > 0 {
                    return Err(ErrorCode::NotEmpty.into());
                }
                self.remove(path)?;
                Ok(OpResult::Done)
            }
            Op::SetData { path, data, version } => {
                check_path(path)?;
                let node = self.existing(path)?;
                node.acl.check(WRITE, &batch.identities)?;
                check_version(node.version, *version)?;
                check_space()?;
                Ok(self.set_data(path, data.as_ref(), batch.time)?)
            }
            Op::SetAcl { path, acl, version } => {
                check_path(path)?;
                let acl = Acl::resolve(acl, &batch.identities)?;
                let node = self.existing(path)?;
                node.acl.check(ADMIN, &batch.identities)?;
                check_version(node.aversion, *version)?;
                check_space()?;
                let node = self.update(path, |node| {
                    (node.acl, node.aversion) = (acl, next_version(node.aversion))
                })?;
                Ok(OpResult::Updated(node.stat()))
            }
            Op::Check { path, version } => {
                check_path(path)?;
                let node = self.existing(path)?;
                node.acl.check(READ, &batch.identities)?;
                check_version(node.version, *version)?;
                Ok(OpResult::Done)
            }
            Op::Invalid(code) => Err(Stop::Refused(*code)),
        }
    }

    /// Returns the path and the ACL of the new node.
    fn check_create(
        &mut self,
        path: &Bytes,
        acl: &[AclEntry],
        sequential: bool,
        batch: &Batch,
    ) -> Result<(Bytes, Acl), Stop> {
        let parent_path = parent_in_request(path).ok_or(ErrorCode::BadArguments)?;
        let acl = Acl::resolve(acl, &batch.identities)?;
        self.acl_bytes += acl.size();
        let parent = self.existing(&parent_path)?;
        parent.acl.check(CREATE, &batch.identities)?;
        let parent_is_ephemeral = parent.owner().is_some();
        let path = if sequential {
            [path, format!("{:010}", parent.sequence).as_bytes()]
                .concat()
                .into()
        } else {
            path.clone()
        };
        check_path(&path)?;
        if self.node(&path)?.is_some() {
            Err(ErrorCode::NodeExists.into())
        } else if parent_is_ephemeral {
            Err(ErrorCode::NoChildrenForEphemerals.into())
        } else if parent_path == path::QUOTA {
            Err(ErrorCode::Unimplemented.into())
        } else {
            Ok((path, acl))
        }
    }

    fn create(
        &mut self,
        path: Bytes,
        data: Option<&Bytes>,
        acl: Acl,
        mode: Mode,
        time: i64,
    ) -> Result<OpResult, Unreadable> {
        let node = Node {
            czxid: self.zxid,
            mzxid: self.zxid,
            pzxid: self.zxid,
            ctime: time,
            mtime: time,
            data_length: data.map(|data| data.len() as i32),
            mode,
            acl: acl.clone(),
            ..Node::default()
        };
        let stat = node.stat();
        let entry = self.entry(&path)?;
        (entry.node, entry.is_changed) = (Some(node), true);
        entry.data = Some(data.cloned().unwrap_or_default());
        self.notify(ChangeKind::Created, &path, acl);
        self.update_parent(&path, |parent| {
            parent.sequence = parent.sequence.wrapping_add(1);
            parent.num_children += 1;
        })?;
        Ok(OpResult::Created(path, stat))
    }

    fn set_data(&mut self, path: &Bytes, data: Option<&Bytes>, time: i64) -> Result<OpResult, Unreadable> {
        let zxid = self.zxid;
        let node = self.update(path, |node| {
            (node.mzxid, node.mtime, node.version) = (zxid, time, next_version(node.version));
            node.data_length = data.map(|data| data.len() as i32);
        })?;
        let (stat, acl) = (node.stat(), node.acl.clone());
        self.entry(path)?.data = Some(data.cloned().unwrap_or_default());
        self.notify(ChangeKind::Data, path, acl);
        Ok(OpResult::Updated(stat))
    }

    /// Deletes a node that exists and has no children.
    pub fn remove(&mut self, path: &Bytes) -> Result<(), Unreadable> {
        let entry = self.entry(path)?;
        let node = entry
            .node
            .take()
            .ok_or_else(|| Unreadable::missing("a ZooKeeper node"))?;
        entry.is_changed = true;
        self.notify(ChangeKind::Deleted, path, node.acl);
        self.update_parent(path, |parent| parent.num_children -= 1)
    }

    fn update_parent(&mut self, child: &Bytes, change: impl FnOnce(&mut Node)) -> Result<(), Unreadable> {
        let (path, zxid) = (parent_in_request(child).expect("the path is valid"), self.zxid);
        let parent = self.update(&path, |parent| {
            parent.pzxid = zxid;
            change(parent);
        })?;
        let acl = parent.acl.clone();
        self.notify(ChangeKind::Children, &path, acl);
        Ok(())
    }

    /// Writes the rows. New data is a slice of a buffer of `held` bytes. The caller ends the revision.
    pub fn commit(self, held: usize) -> Result<Writes<'a>, Unreadable> {
        self.kv.listings.apply(&self.changes);
        self.kv
            .effects
            .extend(self.changes.into_iter().map(Effect::Changed));
        let mut writes = Writes::begin(self.kv, 0);
        for (path, entry) in self.overlay.into_iter().filter(|(_, entry)| entry.is_changed) {
            let expires = entry.node.as_ref().is_some_and(|node| node.mode.expires());
            match (entry.stored.is_some_and(Mode::expires), expires) {
                (false, true) => writes.put_row(rows::expiring_key(&path), Bytes::new(), 0)?,
                (true, false) => writes.delete(rows::expiring_key(&path))?,
                _ => {}
            }
            match entry.node {
                Some(node) => {
                    writes.replace_row(
                        entry.key,
                        entry.latest,
                        node.encode(),
                        node.owner().map_or(0, lease_id),
                    )?;
                    if let Some(data) = entry.data {
                        writes.put_row(rows::data_key(&path), parts::detach(data, held), 0)?;
                    }
                }
                None if entry.stored.is_some() => {
                    writes.delete(entry.key)?;
                    writes.delete(rows::data_key(&path))?;
                }
                None => {}
            }
        }
        Ok(writes)
    }
}

/// The parent of a path that is not validated yet.
fn parent_in_request(path: &Bytes) -> Option<Bytes> {
    let (parent, _) = path::split(path).filter(|_| !path.contains(&0))?;
    Some(if parent == path::ROOT {
        Bytes::from_static(path::ROOT)
    } else {
        path.slice(..parent.len())
    })
}

fn check_path(path: &[u8]) -> Result<(), ErrorCode> {
    path::is_valid(path).then_some(()).ok_or(ErrorCode::BadArguments)
}

fn check_version(actual: i32, expected: i32) -> Result<(), ErrorCode> {
    (expected == -1 || expected == actual)
        .then_some(())
        .ok_or(ErrorCode::BadVersion)
}

/// Versions wrap around, and skip the wildcard.
fn next_version(version: i32) -> i32 {
    match version.wrapping_add(1) {
        -1 => 0,
        next => next,
    }
}
