//! The requests of simulated clients: how they are drawn, and their bytes. All clients use the same few paths, so
//! that they trigger each other's watches.

use bytes::{BufMut, Bytes};
use quorate_kv::zookeeper::{AclEntry, Id, Mode, Op, permission};
use quorate_zookeeper_proto::jute::{put_acl, put_buffer, put_string, put_strings};
use quorate_zookeeper_proto::opcode;

use super::watches::Watch;
use crate::rng::Rng;

const DIRECTORIES: [&str; 3] = ["/", "/a", "/b"];
const NODES: [&str; 8] = ["/a", "/b", "/c", "/a/x", "/a/y", "/b/x", "/b/y", "/a/x/z"];

#[derive(Clone, Debug)]
pub(super) enum Request {
    /// See [`is_multi`].
    Write(Vec<Op>),
    Read(Read),
    MultiRead(Vec<Read>),
    /// `floor` is the highest zxid that any member had applied when the request was sent.
    Sync {
        floor: i64,
    },
    AddWatch(Watch, Bytes),
    SetWatches {
        zxid: i64,
        watches: Vec<(Watch, Bytes)>,
    },
    Ping,
    Close,
}

/// exists, getData or getChildren2.
#[derive(Clone, Debug)]
pub(super) struct Read {
    pub opcode: i32,
    pub path: Bytes,
    pub watch: bool,
}

impl Read {
    fn draw(rng: &mut Rng, opcodes: &[i32]) -> Read {
        let opcode = rng.pick(opcodes);
        let is_listing = matches!(opcode, opcode::GET_CHILDREN | opcode::GET_CHILDREN2);
        let paths: &[&'static str] = if is_listing { &DIRECTORIES } else { &NODES };
        Read {
            opcode,
            path: rng.pick(paths).into(),
            watch: rng.coin(),
        }
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_string(out, &self.path);
        out.put_u8(self.watch.into());
    }
}

impl Request {
    /// A random request. `data` is unique, so that a repeated write differs from the next one.
    pub fn draw(rng: &mut Rng, data: &Bytes, floor: i64) -> Request {
        use opcode::{EXISTS, GET_CHILDREN, GET_CHILDREN2, GET_DATA};
        match rng.below(100) {
            0..38 => Request::Write(vec![draw_op(rng, data)]),
            38..46 => Request::Write((0..rng.within(2..4)).map(|_| draw_op(rng, data)).collect()),
            46..88 => Request::Read(Read::draw(rng, &[EXISTS, GET_DATA, GET_CHILDREN2])),
            88..92 => Request::MultiRead(
                (0..2)
                    .map(|_| Read::draw(rng, &[GET_DATA, GET_CHILDREN]))
                    .collect(),
            ),
            92 => Request::AddWatch(
                rng.pick(&[Watch::Persistent, Watch::Recursive]),
                rng.pick(&NODES).into(),
            ),
            _ => Request::Sync { floor },
        }
    }

    /// The frame, without its length.
    pub fn encode(&self, xid: i32) -> Bytes {
        let mut body = Vec::new();
        let opcode = self.put_body(&mut body);
        [&xid.to_be_bytes(), &opcode.to_be_bytes(), &body[..]]
            .concat()
            .into()
    }

    /// Returns the opcode.
    fn put_body(&self, out: &mut Vec<u8>) -> i32 {
        match self {
            Request::Write(ops) if !is_multi(ops) => {
                put_op(out, &ops[0]);
                opcode_of(&ops[0])
            }
            Request::Write(ops) => {
                for op in ops {
                    put_multi_header(out, opcode_of(op), 0);
                    put_op(out, op);
                }
                put_multi_end(out);
                opcode::MULTI
            }
            Request::Read(read) => {
                read.put(out);
                read.opcode
            }
            Request::MultiRead(reads) => {
                for read in reads {
                    put_multi_header(out, read.opcode, 0);
                    read.put(out);
                }
                put_multi_end(out);
                opcode::MULTI_READ
            }
            Request::Sync { .. } => {
                put_string(out, b"/");
                opcode::SYNC
            }
            Request::AddWatch(watch, path) => {
                put_string(out, path);
                out.put_i32((*watch == Watch::Recursive).into());
                opcode::ADD_WATCH
            }
            Request::SetWatches { zxid, watches } => {
                out.put_i64(*zxid);
                for kind in [
                    Watch::Data,
                    Watch::Exists,
                    Watch::Children,
                    Watch::Persistent,
                    Watch::Recursive,
                ] {
                    let of_kind = watches.iter().filter(|watch| watch.0 == kind);
                    put_strings(out, &of_kind.map(|watch| watch.1.clone()).collect::<Vec<_>>());
                }
                opcode::SET_WATCHES2
            }
            Request::Ping => opcode::PING,
            Request::Close => opcode::CLOSE,
        }
    }
}

/// The first frame of a connection. `session` has the ID and the password.
pub(super) fn handshake(zxid: i64, timeout_ms: u32, session: Option<&(i64, Bytes)>) -> Bytes {
    let mut out = Vec::new();
    out.put_i32(0);
    out.put_i64(zxid);
    out.put_u32(timeout_ms);
    out.put_i64(session.map_or(0, |session| session.0));
    put_string(&mut out, session.map_or(&[0; 16], |session| &session.1));
    out.put_u8(0);
    out.into()
}

pub(super) fn create(path: Bytes, data: &Bytes, is_ephemeral: bool, sequential: bool) -> Op {
    Op::Create {
        path,
        data: Some(data.clone()),
        acl: vec![AclEntry {
            permissions: permission::ALL,
            id: Id::anyone(),
        }],
        mode: if is_ephemeral {
            Mode::Ephemeral(0)
        } else {
            Mode::Persistent
        },
        sequential,
    }
}

fn draw_op(rng: &mut Rng, data: &Bytes) -> Op {
    let path = Bytes::from(rng.pick(&NODES));
    let version = rng.pick(&[-1, -1, -1, -1, 0, 1]);
    match rng.below(40) {
        0..12 => create(path, data, rng.below(4) == 0, false),
        12 => create(rng.pick(&["/a/lock-", "/lock-"]).into(), data, true, true),
        13..21 => Op::Delete { path, version },
        21..38 => Op::SetData {
            path,
            data: Some(data.clone()),
            version,
        },
        _ => Op::Check { path, version },
    }
}

/// A check exists only within a multi.
pub(super) fn is_multi(ops: &[Op]) -> bool {
    ops.len() > 1 || matches!(ops[0], Op::Check { .. })
}

pub(super) fn opcode_of(op: &Op) -> i32 {
    match op {
        Op::Create { .. } => opcode::CREATE2,
        Op::Delete { .. } => opcode::DELETE,
        Op::SetData { .. } => opcode::SET_DATA,
        _ => opcode::CHECK,
    }
}

fn put_op(out: &mut Vec<u8>, op: &Op) {
    match op {
        Op::Create {
            path,
            data,
            acl,
            mode,
            sequential,
        } => {
            put_string(out, path);
            put_buffer(out, data.as_deref());
            put_acl(out, acl);
            out.put_i32(i32::from(*mode != Mode::Persistent) + 2 * i32::from(*sequential));
        }
        Op::SetData { path, data, version } => {
            put_string(out, path);
            put_buffer(out, data.as_deref());
            out.put_i32(*version);
        }
        Op::Delete { path, version } | Op::Check { path, version } => {
            put_string(out, path);
            out.put_i32(*version);
        }
        other => unreachable!("{other:?} is never drawn"),
    }
}

pub(super) fn put_multi_header(out: &mut Vec<u8>, opcode: i32, error: i32) {
    out.put_i32(opcode);
    out.put_u8(0);
    out.put_i32(error);
}

pub(super) fn put_multi_end(out: &mut Vec<u8>) {
    out.put_i32(-1);
    out.put_u8(1);
    out.put_i32(-1);
}
