//! Executes the requests that read the tree. This needs no access to [`Sessions`](crate::Sessions), so that a
//! read that waits for the disk does not hold up other connections.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use bytes::{BufMut, Bytes};
use quorate_kv::zookeeper::permission::{ADMIN, READ};
use quorate_kv::zookeeper::{AclEntry, ChangeKind, ErrorCode, Id, Limit, Node, Tree, path};
use quorate_kv::{Error, ListError};

use crate::jute::{put_acl, put_buffer, put_stat, put_strings};
use crate::watches::Kinds;
use crate::wire::{Read, SetWatches, opcode, response};

/// The size of a reply without its data or names.
const REPLY_BYTES: usize = 96;

/// The work, in rows, after which a job stops restoring watches. The next job continues.
const RESTORE_ROWS: usize = 10_000;

/// The rows that a multiRead may visit. Each of its operations can scan the same deleted children again.
const MULTI_READ_ROWS: usize = 5_000_000;

/// Consecutive reads of one connection.
#[derive(Debug)]
pub struct Reads {
    pub(crate) client: Client,
    /// With their xids.
    pub(crate) requests: VecDeque<(i32, Read)>,
    /// The revision that was read.
    pub(crate) zxid: i64,
    /// The number of requests that `output` answers. The others wait for another job.
    pub(crate) answered: usize,
    /// The positions of those among them that an ACL has refused, at least in part.
    pub(crate) denied: Vec<usize>,
    /// How many paths of the first unanswered request are done, if that is a `setWatches`.
    pub(crate) restored: usize,
    pub(crate) output: Vec<u8>,
    pub(crate) watches: Vec<(Bytes, Kinds)>,
    /// The first request, if it exceeded the limit. Its watches are in `watches`.
    pub(crate) long: Option<Box<LongRead>>,
}

/// A read that takes too long or too much memory to be done between two entries.
#[derive(Debug)]
pub struct LongRead {
    client: Client,
    xid: i32,
    read: Read,
    zxid: i64,
    pub(crate) is_denied: Arc<AtomicBool>,
}

/// What monitoring learns about a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadSummary<'a> {
    /// Its first path.
    pub path: &'a [u8],
    /// The size of its reply; 0 if it continues as a [`LongRead`].
    pub reply_bytes: usize,
    /// The error in its reply.
    pub error: Option<ErrorCode>,
    /// The number of nodes that it has counted.
    pub counted: u32,
}

impl<'a> ReadSummary<'a> {
    fn of(read: &'a Read, reply: &[u8]) -> Option<ReadSummary<'a>> {
        // The error follows the length, the xid and the zxid. The body follows the error.
        let int = |at: usize| Some(i32::from_be_bytes(*reply.get(at..)?.first_chunk()?));
        let counted = matches!(read, Read::Descendants(_)).then(|| int(20)).flatten();
        Some(ReadSummary {
            path: first_path(read)?,
            reply_bytes: reply.len(),
            error: int(16).filter(|code| *code != 0).and_then(ErrorCode::from_number),
            counted: counted.map_or(0, i32::unsigned_abs),
        })
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Client {
    pub session: i64,
    pub identities: Arc<[Id]>,
}

/// Why a read has no result.
enum Failed {
    /// The client gets this error.
    Refused(ErrorCode),
    Unfinished(ListError),
}

impl From<ErrorCode> for Failed {
    fn from(code: ErrorCode) -> Failed {
        Failed::Refused(code)
    }
}

impl From<ListError> for Failed {
    fn from(error: ListError) -> Failed {
        Failed::Unfinished(error)
    }
}

impl From<Error> for Failed {
    fn from(error: Error) -> Failed {
        Failed::Unfinished(ListError::Store(error))
    }
}

impl Reads {
    pub(crate) fn new(client: Client, requests: VecDeque<(i32, Read)>) -> Reads {
        Reads {
            client,
            requests,
            zxid: 0,
            answered: 0,
            denied: Vec::new(),
            restored: 0,
            output: Vec::new(),
            watches: Vec::new(),
            long: None,
        }
    }

    /// Whether the first read has exceeded the limit, so that it continues as a [`LongRead`].
    pub fn is_long(&self) -> bool {
        self.long.is_some()
    }

    /// The number of paths in requests whose work no limit bounds.
    pub fn unlimited_paths(&self) -> usize {
        let paths = self.requests.iter().map(|(_, read)| match read {
            Read::Multi(reads) => reads.len(),
            Read::SetWatches(set) => {
                let lists = [
                    &set.data,
                    &set.exists,
                    &set.children,
                    &set.persistent,
                    &set.recursive,
                ];
                lists.into_iter().map(Vec::len).sum()
            }
            _ => 0,
        });
        paths.sum()
    }

    /// Undoes an execution that [is long](Reads::is_long), so that it can be repeated later with a higher limit.
    pub fn rewind(&mut self) {
        let long = self.long.take().expect("the first read has exceeded the limit");
        assert!(self.output.is_empty(), "a long read is the first of its job");
        self.requests.push_front((long.xid, long.read));
        (self.watches, self.output) = Default::default();
    }

    /// The memory of the replies.
    pub fn output_bytes(&self) -> usize {
        self.output.capacity()
    }

    /// Executes as many reads as `limit` allows, on the latest state. No entry may be applied between this and
    /// [`Sessions::finish_reads`](crate::Sessions::finish_reads).
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn execute(&mut self, tree: Tree<'_>, limit: Limit) -> Result<(), Error> {
        self.execute_with(tree, limit, &mut |_, _| ())
    }

    /// Like [`execute`](Reads::execute), and shows `observe` the path of each read and the size of its reply. That
    /// size is 0 for a long read.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn execute_with(
        &mut self,
        tree: Tree<'_>,
        limit: Limit,
        observe: &mut dyn FnMut(&[u8], usize),
    ) -> Result<(), Error> {
        self.execute_observed(tree, limit, &mut |read| observe(read.path, read.reply_bytes))
    }

    /// Like [`execute`](Reads::execute), and shows `observe` a summary of each read.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn execute_observed(
        &mut self,
        tree: Tree<'_>,
        limit: Limit,
        observe: &mut dyn FnMut(ReadSummary<'_>),
    ) -> Result<(), Error> {
        self.zxid = tree.zxid();
        let mut reader = Reader::new(tree, &self.client, limit);
        let mut restore_rows = RESTORE_ROWS;
        while let Some((xid, read)) = self.requests.pop_front() {
            if let Read::SetWatches(set) = &read {
                // It cannot continue on a view, because its watches must be set on the latest state.
                let restored =
                    reader.restore_watches(set, self.restored, &mut restore_rows, &mut self.output)?;
                self.watches.append(&mut reader.watches);
                self.restored = restored.unwrap_or(0);
                if restored.is_some() {
                    break;
                }
            }
            let start = self.output.len();
            let answer = reader.answer(xid, &read, &mut self.output);
            if (answer.is_ok() || self.answered == 0)
                && let Some(summary) = ReadSummary::of(&read, &self.output[start..])
            {
                observe(summary);
            }
            match answer {
                Ok(()) => self.watches.append(&mut reader.watches),
                Err(ListError::Store(error)) => return Err(error),
                Err(_) if self.answered > 0 => break,
                Err(_) => {
                    reader.find_watches(&read, &mut self.watches)?;
                    let (client, zxid) = (self.client.clone(), self.zxid);
                    self.long = Some(Box::new(LongRead {
                        client,
                        xid,
                        read,
                        zxid,
                        is_denied: Arc::default(),
                    }));
                    break;
                }
            }
            if reader.is_denied {
                self.denied.push(self.answered);
            }
            self.answered += 1;
        }
        Ok(())
    }
}

impl LongRead {
    /// Returns the reply. `tree` must be the state on which [`Reads::execute`] ran.
    ///
    /// # Errors
    /// If the store cannot be read, or the limit is exceeded. The read may be repeated with a higher limit.
    pub fn execute(&self, tree: Tree<'_>, limit: Limit) -> Result<Vec<u8>, ListError> {
        assert_eq!(
            tree.zxid(),
            self.zxid,
            "a read sees the state at which it set its watches"
        );
        let is_capped = matches!(self.read, Read::Multi(_)) && limit.rows > MULTI_READ_ROWS;
        let rows = if is_capped { MULTI_READ_ROWS } else { limit.rows };
        let mut reply = Vec::new();
        let mut reader = Reader::new(tree, &self.client, Limit { rows, ..limit });
        let answered = reader.answer(self.xid, &self.read, &mut reply);
        self.is_denied.store(reader.is_denied, SeqCst);
        match answered {
            Err(ListError::Interrupted) if is_capped => Ok(self.refusal()),
            answered => answered.map(|()| reply),
        }
    }

    /// Summarizes the read, given its reply.
    pub fn summary(&self, reply: &[u8]) -> Option<ReadSummary<'_>> {
        ReadSummary::of(&self.read, reply)
    }

    /// The reply to use if the result does not fit in memory.
    pub fn refusal(&self) -> Vec<u8> {
        let mut reply = Vec::new();
        response::error(&mut reply, self.xid, self.zxid, ErrorCode::MarshallingError);
        reply
    }
}

struct Reader<'a> {
    tree: Tree<'a>,
    client: &'a Client,
    limit: Limit,
    /// Those of the current request.
    watches: Vec<(Bytes, Kinds)>,
    /// Whether an ACL has refused a part of it.
    is_denied: bool,
}

impl<'a> Reader<'a> {
    fn new(tree: Tree<'a>, client: &'a Client, limit: Limit) -> Reader<'a> {
        let watches = Vec::new();
        Reader {
            tree,
            client,
            limit,
            watches,
            is_denied: false,
        }
    }

    /// Appends the reply, or nothing if it fails.
    fn answer(&mut self, xid: i32, read: &Read, out: &mut Vec<u8>) -> Result<(), ListError> {
        let (start, zxid) = (out.len(), self.tree.zxid());
        self.is_denied = false;
        let Err(failed) = response::reply(out, xid, zxid, |out| self.put_body(read, out)) else {
            return Ok(());
        };
        out.truncate(start);
        match failed {
            Failed::Refused(code) => {
                response::error(out, xid, zxid, code);
                Ok(())
            }
            Failed::Unfinished(error) => Err(error),
        }
    }

    fn put_body(&mut self, read: &Read, out: &mut Vec<u8>) -> Result<(), Failed> {
        if !matches!(read, Read::SetWatches(_)) {
            self.limit.spend(4, REPLY_BYTES)?;
        }
        match read {
            Read::Exists { path, .. } if path.contains(&0) => return Err(ErrorCode::BadArguments.into()),
            Read::Exists { path, watch } => {
                let node = self.readable(path, READ);
                if matches!(node, Ok(_) | Err(Failed::Refused(ErrorCode::NoNode))) {
                    self.watch(*watch, path, Kinds::DATA);
                }
                put_stat(out, &node?.stat());
            }
            Read::Data { path, watch } => {
                let node = self.readable(path, READ)?;
                self.limit.spend(0, node.data_length.unwrap_or(0) as usize)?;
                let data = self.tree.data(path, &node)?;
                out.reserve(data.as_ref().map_or(0, Bytes::len) + REPLY_BYTES);
                put_buffer(out, data.as_deref());
                put_stat(out, &node.stat());
                self.watch(*watch, path, Kinds::DATA);
            }
            Read::Children {
                path,
                watch,
                with_stat,
            } => {
                let node = self.readable(path, READ)?;
                put_strings(out, &self.tree.children(path, &node, &mut self.limit)?);
                if *with_stat {
                    put_stat(out, &node.stat());
                }
                self.watch(*watch, path, Kinds::CHILDREN);
            }
            Read::Acl(path) => {
                let node = self.readable(path, READ | ADMIN)?;
                let is_admin = node.acl.allows(ADMIN, &self.client.identities);
                let entries = node
                    .acl
                    .entries()
                    .map(|entry| if is_admin { entry } else { masked(entry) });
                let start = out.len();
                put_acl(out, &entries.collect::<Vec<_>>());
                self.limit.spend(0, out.len() - start)?;
                put_stat(out, &node.stat());
            }
            Read::Descendants(path) => {
                self.readable(path, READ)?;
                let count = self.tree.count_descendants(path, &mut self.limit)?;
                out.put_i32(i32::try_from(count).unwrap_or(i32::MAX));
            }
            Read::Ephemerals(prefix) => {
                let prefix = if matches!(prefix.trim_ascii(), b"" | b"/") {
                    path::ROOT
                } else {
                    prefix
                };
                put_strings(
                    out,
                    &self
                        .tree
                        .ephemerals(self.client.session, prefix, &mut self.limit)?,
                );
            }
            Read::Multi(reads) => self.put_multi(reads, out)?,
            Read::SetWatches(_) => {}
        }
        Ok(())
    }

    fn put_multi(&mut self, reads: &[Read], out: &mut Vec<u8>) -> Result<(), Failed> {
        for read in reads {
            let start = out.len();
            let is_data = matches!(read, Read::Data { .. });
            response::multi_header(
                out,
                if is_data {
                    opcode::GET_DATA
                } else {
                    opcode::GET_CHILDREN
                },
            );
            match self.put_body(read, out) {
                Err(Failed::Refused(code)) => {
                    out.truncate(start);
                    response::multi_error(out, code as i32);
                }
                other => other?,
            }
        }
        response::multi_end(out);
        Ok(())
    }

    fn readable(&mut self, path: &[u8], permissions: i32) -> Result<Node, Failed> {
        let node = self.tree.node(path)?.ok_or(ErrorCode::NoNode)?;
        self.limit.spend(acl_rows(&node), 0)?;
        let permitted = node.acl.check(permissions, &self.client.identities);
        self.is_denied |= permitted.is_err();
        permitted?;
        Ok(node)
    }

    fn watch(&mut self, is_wanted: bool, path: &Bytes, kinds: Kinds) {
        if is_wanted {
            self.watches.push((path.clone(), kinds));
        }
    }

    /// Finds the watches that a read sets, without executing it.
    fn find_watches(&self, read: &Read, watches: &mut Vec<(Bytes, Kinds)>) -> Result<(), Error> {
        let (path, kinds) = match read {
            Read::Exists { path, watch: true } | Read::Data { path, watch: true } => (path, Kinds::DATA),
            Read::Children {
                path, watch: true, ..
            } => (path, Kinds::CHILDREN),
            _ => return Ok(()),
        };
        let is_set = match self.tree.node(path)? {
            Some(node) => node.acl.allows(READ, &self.client.identities),
            None => matches!(read, Read::Exists { .. }) && !path.contains(&0),
        };
        watches.extend(is_set.then(|| (path.clone(), kinds)));
        Ok(())
    }

    /// Fires the one-shot watches whose nodes have changed since the client's zxid, and sets the others again. It
    /// skips the first `done` paths. If `rows` is used up before the end, it returns how many are done.
    fn restore_watches(
        &mut self,
        set: &SetWatches,
        done: usize,
        rows: &mut usize,
        out: &mut Vec<u8>,
    ) -> Result<Option<usize>, Error> {
        // What a watch has missed, given its node and the client's zxid.
        type Missed = fn(Option<&Node>, i64) -> Option<ChangeKind>;
        let data: Missed = |node, zxid| {
            node.map_or(Some(ChangeKind::Deleted), |node| {
                (node.mzxid > zxid).then_some(ChangeKind::Data)
            })
        };
        let exists: Missed = |node, _| node.map(|_| ChangeKind::Created);
        let children: Missed = |node, zxid| {
            node.map_or(Some(ChangeKind::Deleted), |node| {
                (node.pzxid > zxid).then_some(ChangeKind::Children)
            })
        };
        let lists = [
            (&set.data, Kinds::DATA, Some(data)),
            (&set.exists, Kinds::DATA, Some(exists)),
            (&set.children, Kinds::CHILDREN, Some(children)),
            (&set.persistent, Kinds::PERSISTENT, None),
            (&set.recursive, Kinds::RECURSIVE, None),
        ];
        let all = lists
            .into_iter()
            .flat_map(|(paths, kinds, missed)| paths.iter().map(move |path| (path, kinds, missed)));
        for (at, (path, kinds, missed)) in all.enumerate().skip(done) {
            if *rows == 0 {
                return Ok(Some(at));
            }
            let node = if missed.is_some() {
                self.tree.node(path)?
            } else {
                None
            };
            *rows = rows.saturating_sub(4 + node.as_ref().map_or(0, acl_rows));
            match missed.and_then(|missed| missed(node.as_ref(), set.zxid)) {
                // As with any notification, the watch is used up even if the client may not learn of the change.
                Some(_) if node.is_some_and(|node| !node.acl.allows(READ, &self.client.identities)) => {}
                // The zxid of the change is not known.
                Some(kind) => response::notification(out, -1, kind, path),
                None => self.watches.push((path.clone(), kinds)),
            }
        }
        Ok(None)
    }
}

/// The work of checking a node's ACL, in rows.
fn acl_rows(node: &Node) -> usize {
    node.acl.size() / 16
}

fn first_path(read: &Read) -> Option<&[u8]> {
    match read {
        Read::Exists { path, .. } | Read::Data { path, .. } | Read::Children { path, .. } => Some(path),
        Read::Acl(path) | Read::Descendants(path) | Read::Ephemerals(path) => Some(path),
        Read::Multi(reads) => first_path(reads.first()?),
        Read::SetWatches(_) => None,
    }
}

/// Hides a password's hash.
pub(crate) fn masked(mut entry: AclEntry) -> AclEntry {
    if entry.id.scheme == "digest" {
        let user = entry.id.id.split(|byte| *byte == b':').next().unwrap_or_default();
        entry.id.id = [user, b":x"].concat().into();
    }
    entry
}

#[cfg(test)]
mod tests;
