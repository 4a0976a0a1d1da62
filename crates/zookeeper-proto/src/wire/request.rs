//! Decodes the handshake and requests. As in ZooKeeper, bytes after a record are ignored.

use bytes::Bytes;
use quorate_kv::zookeeper::{ErrorCode, MAX_TTL_MS, Mode, Op};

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
    SetWatches(Box<SetWatches>),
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
    pub fn decode(frame: Bytes) -> Result<Request, Malformed> {
        let input = &mut Reader(frame);
        let (xid, opcode) = (input.int()?, input.int()?);
        let body = match opcode {
            CREATE | CREATE2 | CREATE_CONTAINER | CREATE_TTL | DELETE | SET_DATA | SET_ACL | CHECK => {
                Body::Write(vec![write(opcode, input)?], Shape::Single(opcode))
            }
            MULTI => {
                let ops = multi(input, |opcode, input| match opcode {
                    SET_ACL => Err(Malformed),
                    _ => Ok((write(opcode, input)?, opcode)),
                })?;
                let (ops, opcodes) = ops.into_iter().unzip();
                Body::Write(ops, Shape::Multi(opcodes))
            }
            EXISTS | GET_DATA | GET_CHILDREN | GET_CHILDREN2 => Body::Read(watchable(opcode, input)?),
            GET_ACL => Body::Read(Read::Acl(input.string()?)),
            GET_ALL_CHILDREN_NUMBER => Body::Read(Read::Descendants(input.string()?)),
            GET_EPHEMERALS => Body::Read(Read::Ephemerals(input.string()?)),
            MULTI_READ => Body::Read(Read::Multi(multi(input, |opcode, input| match opcode {
                GET_DATA | GET_CHILDREN => watchable(opcode, input),
                _ => Err(Malformed),
            })?)),
            SET_WATCHES | SET_WATCHES2 => Body::Read(Read::SetWatches(Box::new(set_watches(opcode, input)?))),
            SYNC => Body::Sync(input.string()?),
            CLOSE => Body::Close,
            _ => Body::Local(local(opcode, input)?),
        };
        Ok(Request { xid, body })
    }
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

fn write(opcode: i32, input: &mut Reader) -> Result<Op, Malformed> {
    let path = input.string()?;
    Ok(match opcode {
        CREATE | CREATE2 | CREATE_CONTAINER | CREATE_TTL => {
            let (data, acl, flags) = (input.buffer()?, input.acl()?, input.int()?);
            let ttl = if opcode == CREATE_TTL { input.long()? } else { -1 };
            match create_mode(opcode, flags, ttl) {
                Some((mode, sequential)) => Op::Create {
                    path,
                    data,
                    acl,
                    mode,
                    sequential,
                },
                None => Op::Invalid(ErrorCode::BadArguments),
            }
        }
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

/// The mode of a new node, and whether it is sequential. The opcode makes a container or a TTL node; the flags
/// only have to agree about the TTL.
fn create_mode(opcode: i32, flags: i32, ttl: i64) -> Option<(Mode, bool)> {
    let is_valid = match flags {
        0..=4 => ttl < 0,
        5 | 6 => (1..=MAX_TTL_MS).contains(&ttl),
        _ => false,
    };
    let mode = match (opcode, flags) {
        (CREATE_CONTAINER, _) => Mode::Container,
        (CREATE_TTL, 5 | 6) => Mode::Ttl(ttl),
        (CREATE_TTL, _) => return None,
        // The owner is set when the command is applied.
        (_, 1 | 3) => Mode::Ephemeral(0),
        _ => Mode::Persistent,
    };
    is_valid.then_some((mode, matches!(flags, 2 | 3 | 6)))
}

fn watchable(opcode: i32, input: &mut Reader) -> Result<Read, Malformed> {
    let (path, watch) = (input.string()?, input.boolean()?);
    Ok(match opcode {
        EXISTS => Read::Exists { path, watch },
        GET_DATA => Read::Data { path, watch },
        _ => Read::Children {
            path,
            watch,
            with_stat: opcode == GET_CHILDREN2,
        },
    })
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
