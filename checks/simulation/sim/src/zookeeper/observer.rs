//! Checks what a client receives against the model: the order of replies, their zxids and their bytes (S21), and
//! the notifications between them (S22).

use std::collections::VecDeque;

use bytes::{BufMut, Bytes};
use quorate_kv::zookeeper::{ErrorCode, OpResult};
use quorate_zookeeper_proto::jute::{Malformed, Reader, put_stat, put_string, put_strings};
use quorate_zookeeper_proto::opcode;

use super::model::{Execution, Model};
use super::requests::{Read, Request, is_multi, opcode_of, put_multi_end, put_multi_header};
use super::tree::Tree;
use super::watches::{Watch, Watches};
use super::wire::Wire;
use crate::checker::Violation;
use crate::world::World;

const NOTIFICATION_XID: i32 = -1;

/// A reply's error code and body.
type Reply = (i32, Vec<u8>);

/// What one client has seen.
#[derive(Debug, Default)]
pub(super) struct Observer {
    /// The highest zxid of a reply. It outlives connections and sessions.
    pub zxid: i64,
    /// The highest zxid of a notification.
    notified: i64,
    pub watches: Watches,
    connection: u64,
    /// The requests on this connection that have no reply, with their xids.
    pub pending: VecDeque<(i32, Request)>,
    /// The writes on this connection that have one.
    answered_writes: usize,
}

/// What a frame was.
pub(super) enum Seen {
    Notification,
    Reply(Request),
    /// The reply to setWatches, after this many notifications.
    Restored(usize),
}

fn order(what: String) -> Violation {
    Violation::new("S21", what)
}

fn watching(what: String) -> Violation {
    Violation::new("S22", what)
}

impl From<Malformed> for Violation {
    fn from(_: Malformed) -> Violation {
        order("gets a malformed frame".into())
    }
}

/// The writes of a connection are executed in the order in which they were sent, each once, and without a gap.
pub(super) fn check_execution(
    model: &Model,
    wire: &Wire,
    connection: u64,
    number: usize,
) -> Result<(), Violation> {
    let (executed, sent) = (&model.executions(connection)[number].ops, wire.writes.get(number));
    if sent != Some(executed) {
        return Err(order(format!(
            "connection {connection} executes {executed:?} as write {number}, and sent {sent:?}"
        )));
    }
    let session = model.attachments[&connection].session;
    let mut later = model.attachments.range(connection + 1..);
    match later
        .find(|(later, attachment)| attachment.session == session && !model.executions(**later).is_empty())
    {
        Some((later, _)) => Err(order(format!(
            "connection {connection} writes after its successor {later}"
        ))),
        None => Ok(()),
    }
}

impl Observer {
    /// The handshake of a connection has succeeded.
    pub fn connected(&mut self, model: &Model, connection: u64, session: i64) -> Result<(), Violation> {
        (self.connection, self.answered_writes) = (connection, 0);
        self.pending.clear();
        match model.attachments.get(&connection) {
            Some(attachment) if attachment.session == session => Ok(()),
            _ => Err(order(format!(
                "gets session {session:x}, which is not attached to its connection"
            ))),
        }
    }

    /// Checks a frame that follows the handshake.
    pub fn receive(&mut self, world: &World, frame: Bytes) -> Result<Seen, Violation> {
        let model = &world.checker.machines.zookeeper;
        let mut input = Reader(frame);
        let (xid, zxid, code) = (input.int()?, input.long()?, input.int()?);
        if zxid > world.checker.machines.model().revision() {
            return Err(order(format!("is shown zxid {zxid}, which nobody has applied")));
        }
        if xid == NOTIFICATION_XID {
            let (kind, _state, path) = (input.int()?, input.int()?, input.string()?);
            self.watches.notified(model, zxid, kind, path).map_err(watching)?;
            self.notified = self.notified.max(zxid);
            return Ok(Seen::Notification);
        }
        let request = match self.pending.pop_front() {
            Some((first, request)) if first == xid => request,
            first => {
                return Err(order(format!(
                    "gets a reply to xid {xid} while it waits for {first:?}"
                )));
            }
        };
        self.check_zxid(model, &request, zxid)?;
        self.zxid = zxid;
        let restored = match request {
            Request::SetWatches { .. } => Some(self.watches.restored(model, zxid).map_err(watching)?),
            _ => None,
        };
        self.watches.advance(model, zxid).map_err(watching)?;
        let expected = self.expected_reply(model, &request, zxid)?;
        if (code, &input.0[..]) != (expected.0, &expected.1[..]) {
            let (found, expected) = ((code, input.0), (expected.0, Bytes::from(expected.1)));
            return Err(order(format!(
                "gets {found:?} for {request:?} at zxid {zxid} instead of {expected:?}"
            )));
        }
        Ok(restored.map_or(Seen::Reply(request), Seen::Restored))
    }

    /// A reply lies after all that the client has seen, and before the connection's next write. Replies to its
    /// earlier writes came first, so a read sees those.
    fn check_zxid(&mut self, model: &Model, request: &Request, zxid: i64) -> Result<(), Violation> {
        let attached = model.attachments[&self.connection].zxid;
        let (floor, reason) = match request {
            _ if zxid < self.zxid => (self.zxid, "an earlier reply had"),
            Request::Ping | Request::AddWatch(..) => return Ok(()),
            Request::Sync { floor } => (*floor, "some member had applied"),
            _ if zxid < self.notified => (self.notified, "an earlier notification had"),
            _ => (attached, "the connection was attached at"),
        };
        if zxid < floor {
            return Err(order(format!(
                "gets zxid {zxid} for {request:?}, and {reason} {floor}"
            )));
        }
        let next = model.executions(self.connection).get(self.answered_writes);
        if let Some(next) = next.filter(|_| !matches!(request, Request::Write(_)))
            && zxid > next.zxid - i64::from(next.is_change)
        {
            return Err(order(format!(
                "gets zxid {zxid} for {request:?}, and a later write has {}",
                next.zxid
            )));
        }
        Ok(())
    }

    /// Also notes the watches that the request has set.
    fn expected_reply(&mut self, model: &Model, request: &Request, zxid: i64) -> Result<Reply, Violation> {
        let mut body = Vec::new();
        if matches!(
            request,
            Request::Write(_) | Request::Read(_) | Request::MultiRead(_)
        ) {
            self.watches.confirm_recent();
        }
        match request {
            Request::Write(_) => {
                let execution = model.executions(self.connection).get(self.answered_writes);
                self.answered_writes += 1;
                return match execution {
                    Some(execution) if execution.zxid == zxid => Ok(write_reply(execution)),
                    _ => Err(order(format!(
                        "gets zxid {zxid} for {request:?}, and the log has {execution:?}"
                    ))),
                };
            }
            Request::Read(read) => return Ok(self.read(model.tree(zxid), read)),
            Request::MultiRead(reads) => {
                for read in reads {
                    // As in ZooKeeper, a multiRead sets no watches.
                    let read = Read {
                        watch: false,
                        ..read.clone()
                    };
                    match self.read(model.tree(zxid), &read) {
                        (0, result) => {
                            put_multi_header(&mut body, read.opcode, 0);
                            body.extend(result);
                        }
                        (code, _) => put_multi_error(&mut body, code),
                    }
                }
                put_multi_end(&mut body);
            }
            Request::Sync { .. } => put_string(&mut body, b"/"),
            Request::AddWatch(watch, path) => {
                self.watches.add(*watch, path.clone());
                body.put_i32(0);
            }
            Request::Close => {
                let ended = model.ended.get(&model.attachments[&self.connection].session);
                if ended != Some(&zxid) {
                    return Err(order(format!(
                        "closes its session at zxid {zxid}, and the log has {ended:?}"
                    )));
                }
            }
            Request::SetWatches { .. } | Request::Ping => {}
        }
        Ok((0, body))
    }

    fn read(&mut self, tree: &Tree, read: &Read) -> Reply {
        let mut body = Vec::new();
        let Some(node) = tree.0.get(&read.path) else {
            if read.watch && read.opcode == opcode::EXISTS {
                self.watches.add(Watch::Exists, read.path.clone());
            }
            return (ErrorCode::NoNode as i32, body);
        };
        let watch = match read.opcode {
            opcode::EXISTS => Watch::Data,
            opcode::GET_DATA => {
                put_string(&mut body, &node.data);
                Watch::Data
            }
            _ => {
                put_strings(&mut body, &tree.children(&read.path));
                Watch::Children
            }
        };
        if read.opcode != opcode::GET_CHILDREN {
            put_stat(&mut body, &node.stat);
        }
        if read.watch {
            self.watches.add(watch, read.path.clone());
        }
        (0, body)
    }
}

fn write_reply(execution: &Execution) -> Reply {
    let (mut body, is_multi) = (Vec::new(), is_multi(&execution.ops));
    for (at, op) in execution.ops.iter().enumerate() {
        match &execution.result {
            Err(failure) if !is_multi => return (failure.code as i32, body),
            Err(failure) if at < failure.at => put_multi_error(&mut body, 0),
            Err(failure) if at == failure.at => put_multi_error(&mut body, failure.code as i32),
            Err(_) => put_multi_error(&mut body, ErrorCode::RuntimeInconsistency as i32),
            Ok(results) => {
                if is_multi {
                    put_multi_header(&mut body, opcode_of(op), 0);
                }
                if let OpResult::Created(path, _) = &results[at] {
                    put_string(&mut body, path);
                }
                if let OpResult::Created(_, stat) | OpResult::Updated(stat) = &results[at] {
                    put_stat(&mut body, stat);
                }
            }
        }
    }
    if is_multi {
        put_multi_end(&mut body);
    }
    (0, body)
}

fn put_multi_error(out: &mut Vec<u8>, code: i32) {
    put_multi_header(out, -1, code);
    out.put_i32(code);
}
