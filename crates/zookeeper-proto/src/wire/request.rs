//! Decodes the handshake and requests. As in ZooKeeper, bytes after a record are ignored.

use std::sync::Arc;

use bytes::Bytes;
use quorate_kv::zookeeper::{AclEntry, ErrorCode, MAX_TTL_MS, Mode, Op};

use super::opcode::*;
use crate::jute::{Malformed, Reader};
use crate::watches::Kinds;

/// The first frame of a connection.
#[derive(Debug)]
pub(crate) struct Handshake {
    pub last_zxid: i64,
    pub timeout_ms: i32,
    /// 0 for a new session.
    pub session: i64,
    pub password: Bytes,
    /// Some clients omit the last field, and expect a response without it.
    pub has_read_only_flag: bool,
}

#[derive(Debug)]
pub(crate) struct Request {
    pub xid: i32,
    pub body: Body,
}

/// A request, by what it takes to answer it.
#[derive(Debug)]
pub(crate) enum Body {
    Write(Vec<Op>, Shape),
    Read(Read),
    Local(Local),
    Sync(Bytes),
    Close,
}

/// The opcodes that decide the form of a write's response.
#[derive(Debug)]
pub(crate) enum Shape {
    Single(i32),
    Multi(Vec<i32>),
}

/// A request that reads the tree.
#[derive(Clone, Debug)]
pub(crate) enum Read {
    Exists {
        path: Bytes,
        watch: bool,
    },
    Data {
        path: Bytes,
        watch: bool,
    },
    Children {
        path: Bytes,
        watch: bool,
        with_stat: bool,
    },
    Acl(Bytes),
    Descendants(Bytes),
    Ephemerals(Bytes),
    /// Only `Data` and `Children`.
    Multi(Vec<Read>),
    SetWatches(Arc<SetWatches>),
}

/// The watches that a client had before it reconnected.
#[derive(Clone, Debug)]
pub(crate) struct SetWatches {
    /// The last zxid that it saw.
    pub zxid: i64,
    pub data: Vec<Bytes>,
    pub exists: Vec<Bytes>,
    pub children: Vec<Bytes>,
    pub persistent: Vec<Bytes>,
    pub recursive: Vec<Bytes>,
}

/// A request that concerns only the connection.
#[derive(Debug)]
pub(crate) enum Local {
    Ping,
    Auth { scheme: Bytes, secret: Bytes },
    Sasl(Bytes),
    WhoAmI,
    AddWatch(Bytes, Kinds),
    CheckWatches(Bytes, Kinds),
    RemoveWatches(Bytes, Kinds),
    Refused(ErrorCode),
    Unknown(i32),
}

impl Handshake {
    pub fn decode(frame: Bytes) -> Result<Handshake, Malformed> {
        let mut input = Reader(frame);
        let _protocol_version = input.int()?;
        Ok(Handshake {
            last_zxid: input.long()?,
            timeout_ms: input.int()?,
            session: input.long()?,
            password: input.string()?,
            has_read_only_flag: input.boolean().is_ok(),
        })
    }
}

impl Request {
    /// A malformed body gets an error reply. Only a malformed header or authentication request ends the connection.
    pub fn decode(frame: Bytes) -> Result<Request, Malformed> {
        let input = &mut Reader(frame);
        let (xid, opcode) = (input.int()?, input.int()?);
        let body = match body(opcode, input) {
            Err(Malformed) if !matches!(opcode, AUTH | SASL) => {
                Body::Local(Local::Refused(ErrorCode::MarshallingError))
            }
            other => other?,
        };
        Ok(Request { xid, body })
    }
}

fn body(opcode: i32, input: &mut Reader) -> Result<Body, Malformed> {
    Ok(match opcode {
        CREATE | CREATE2 | CREATE_CONTAINER | CREATE_TTL => Body::Write(
            vec![Create::decode(opcode, input)?.into_op()],
            Shape::Single(opcode),
        ),
        DELETE | SET_DATA | SET_ACL => Body::Write(vec![write(opcode, input)?], Shape::Single(opcode)),
        MULTI => {
            let (ops, opcodes) = multi(input, write_in_multi)?.into_iter().unzip();
            Body::Write(ops, Shape::Multi(opcodes))
        }
        EXISTS | GET_DATA | GET_CHILDREN | GET_CHILDREN2 => {
            Body::Read(watchable(opcode, input.string()?, input.boolean()?))
        }
        GET_ACL => Body::Read(Read::Acl(input.string()?)),
        GET_ALL_CHILDREN_NUMBER => Body::Read(Read::Descendants(input.string()?)),
        GET_EPHEMERALS => Body::Read(Read::Ephemerals(input.string()?)),
        MULTI_READ => Body::Read(Read::Multi(multi(input, read_in_multi)?)),
        SET_WATCHES | SET_WATCHES2 => Body::Read(Read::SetWatches(Arc::new(set_watches(opcode, input)?))),
        SYNC => Body::Sync(input.string()?),
        CLOSE => Body::Close,
        _ => Body::Local(local(opcode, input)?),
    })
}

fn multi<T>(
    input: &mut Reader,
    op: impl Fn(i32, &mut Reader) -> Result<T, Malformed>,
) -> Result<Vec<T>, Malformed> {
    let mut ops = Vec::new();
    loop {
        let (opcode, is_end, _error) = (input.int()?, input.boolean()?, input.int()?);
        if is_end {
            return Ok(ops);
        }
        ops.push(op(opcode, input)?);
    }
}

/// Also returns the opcode that decides the form of the result.
fn write_in_multi(opcode: i32, input: &mut Reader) -> Result<(Op, i32), Malformed> {
    match opcode {
        CREATE | CREATE2 | CREATE_CONTAINER | CREATE_TTL => {
            let mut create = Create::decode(opcode, input)?;
            // Within a multi, ZooKeeper lets the flags override the opcode.
            (create.opcode, create.ttl) = match (opcode, create.flags) {
                (CREATE_TTL, 5 | 6) => (CREATE_TTL, create.ttl),
                (_, 4) => (CREATE_CONTAINER, -1),
                (CREATE_TTL, _) => (CREATE, -1),
                (_, 0..=3) => (opcode, -1),
                _ => return Err(Malformed),
            };
            let opcode = create.opcode;
            Ok((create.into_op(), opcode))
        }
        SET_ACL => Err(Malformed),
        _ => Ok((write(opcode, input)?, opcode)),
    }
}

fn read_in_multi(opcode: i32, input: &mut Reader) -> Result<Read, Malformed> {
    // ZooKeeper sets no watches here.
    let (path, _watch) = (input.string()?, input.boolean()?);
    match opcode {
        GET_DATA | GET_CHILDREN => Ok(watchable(opcode, path, false)),
        _ => Err(Malformed),
    }
}

fn write(opcode: i32, input: &mut Reader) -> Result<Op, Malformed> {
    let path = input.string()?;
    Ok(match opcode {
        DELETE => Op::Delete {
            path,
            version: input.int()?,
        },
        SET_DATA => Op::SetData {
            path,
            data: input.buffer()?,
            version: input.int()?,
        },
        SET_ACL => Op::SetAcl {
            path,
            acl: input.acl()?,
            version: input.int()?,
        },
        CHECK => Op::Check {
            path,
            version: input.int()?,
        },
        _ => return Err(Malformed),
    })
}

/// The fields of the four requests that create a node.
struct Create {
    opcode: i32,
    path: Bytes,
    data: Option<Bytes>,
    acl: Vec<AclEntry>,
    flags: i32,
    ttl: i64,
}

impl Create {
    fn decode(opcode: i32, input: &mut Reader) -> Result<Create, Malformed> {
        Ok(Create {
            opcode,
            path: input.string()?,
            data: input.buffer()?,
            acl: input.acl()?,
            flags: input.int()?,
            ttl: if opcode == CREATE_TTL { input.long()? } else { -1 },
        })
    }

    /// The opcode makes a container or a TTL node; the flags only have to agree about the TTL.
    fn into_op(self) -> Op {
        let mode = match (self.opcode, self.flags) {
            (CREATE_TTL, 5 | 6) if (1..=MAX_TTL_MS).contains(&self.ttl) => Mode::Ttl(self.ttl),
            (CREATE_CONTAINER, 0..=4) => Mode::Container,
            // The owner is set when the command is applied.
            (CREATE | CREATE2, 1 | 3) => Mode::Ephemeral(0),
            (CREATE | CREATE2, 0 | 2 | 4) => Mode::Persistent,
            _ => return Op::Invalid(ErrorCode::BadArguments),
        };
        Op::Create {
            path: self.path,
            data: self.data,
            acl: self.acl,
            mode,
            sequential: matches!(self.flags, 2 | 3 | 6),
        }
    }
}

fn watchable(opcode: i32, path: Bytes, watch: bool) -> Read {
    match opcode {
        EXISTS => Read::Exists { path, watch },
        GET_DATA => Read::Data { path, watch },
        _ => Read::Children {
            path,
            watch,
            with_stat: opcode == GET_CHILDREN2,
        },
    }
}

fn set_watches(opcode: i32, input: &mut Reader) -> Result<SetWatches, Malformed> {
    let zxid = input.long()?;
    let mut paths = |is_present| {
        if is_present {
            input.vector(Reader::string)
        } else {
            Ok(Vec::new())
        }
    };
    Ok(SetWatches {
        zxid,
        data: paths(true)?,
        exists: paths(true)?,
        children: paths(true)?,
        persistent: paths(opcode == SET_WATCHES2)?,
        recursive: paths(opcode == SET_WATCHES2)?,
    })
}

fn local(opcode: i32, input: &mut Reader) -> Result<Local, Malformed> {
    Ok(match opcode {
        PING => Local::Ping,
        AUTH => {
            let (_type, scheme, secret) = (input.int()?, input.string()?, input.string()?);
            Local::Auth { scheme, secret }
        }
        SASL => Local::Sasl(input.string()?),
        WHO_AM_I => Local::WhoAmI,
        ADD_WATCH => match (input.string()?, input.int()?) {
            (path, 0) => Local::AddWatch(path, Kinds::PERSISTENT),
            (path, 1) => Local::AddWatch(path, Kinds::RECURSIVE),
            _ => Local::Refused(ErrorCode::MarshallingError),
        },
        CHECK_WATCHES | REMOVE_WATCHES => match (input.string()?, Kinds::of_watcher_type(input.int()?)) {
            (path, Some(kinds)) if opcode == CHECK_WATCHES => Local::CheckWatches(path, kinds),
            (path, Some(kinds)) => Local::RemoveWatches(path, kinds),
            (_, None) => Local::Refused(ErrorCode::MarshallingError),
        },
        RECONFIG => Local::Refused(ErrorCode::ReconfigDisabled),
        _ => Local::Unknown(opcode),
    })
}
