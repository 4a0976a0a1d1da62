//! The bytes of a [`Command`] in the log. They follow the conventions of [`crate::codec`], and begin with its
//! version byte, a tag of their own, and a byte for the kind of command.

use bytes::{Buf, BufMut, Bytes};

use super::{AclEntry, Attach, Batch, Command, ErrorCode, Id, Mode, Op, Writer, lease_id};
use crate::codec::{DecodeError, Reader, VERSION, ZOOKEEPER, put_bytes, put_int, put_varint, undefined};

const ATTACH: u8 = 1;
const FENCE: u8 = 2;
const WRITE: u8 = 3;
const CLOSE: u8 = 4;
const SWEEP: u8 = 5;
const ANONYMOUS_WRITE: u8 = 6;

impl Command {
    /// Whether a log entry holds such a command, and not one of etcd's.
    #[inline]
    pub fn is_encoded_in(entry: &[u8]) -> bool {
        matches!(entry, [VERSION, ZOOKEEPER, ..])
    }

    /// The lease that an encoded command grants or revokes. Other commands are not decoded.
    pub(crate) fn lease_of(entry: &Bytes) -> Option<i64> {
        let [VERSION, ZOOKEEPER, ATTACH | CLOSE, rest @ ..] = &entry[..] else {
            return None;
        };
        Reader(rest).int("session ID").ok().map(lease_id)
    }

    /// Encodes the command for the log.
    pub fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(256);
        let out = &mut bytes;
        out.put_slice(&[VERSION, ZOOKEEPER]);
        match self {
            Command::Attach(attach) => {
                out.put_u8(ATTACH);
                put_int(out, attach.session);
                out.put_u8(attach.is_new.into());
                put_varint(out, attach.connection);
                put_varint(out, attach.timeout_ms.into());
                put_int(out, attach.last_zxid);
                out.put_slice(&attach.password_hash);
            }
            Command::Fence(writer) => put_writer(out, FENCE, writer),
            Command::Write(batch) => put_batch(out, WRITE, batch),
            Command::AnonymousWrite(batch) => put_batch(out, ANONYMOUS_WRITE, batch),
            Command::Close(writer) => put_writer(out, CLOSE, writer),
            Command::Sweep { time, paths } => {
                out.put_u8(SWEEP);
                put_int(out, *time);
                put_list(out, paths, |path, out| put_bytes(out, path));
            }
        }
        bytes.into()
    }

    /// Decodes a log entry. Paths and data are slices of it. Garbage is an error and never a panic.
    pub fn decode(entry: &Bytes) -> Result<Command, DecodeError> {
        let input = &mut Reader(entry.clone());
        match (input.byte("version")?, input.byte("tag")?) {
            (VERSION, ZOOKEEPER) => {}
            (VERSION, other) => return undefined("command tag", other),
            (other, _) => return undefined("command version", other),
        }
        let command = match input.byte("kind")? {
            ATTACH => Command::Attach(attach(input)?),
            FENCE => Command::Fence(writer(input)?),
            WRITE => Command::Write(batch(input)?),
            ANONYMOUS_WRITE => Command::AnonymousWrite(batch(input)?),
            CLOSE => Command::Close(writer(input)?),
            SWEEP => Command::Sweep {
                time: input.int("time")?,
                paths: input.list(|input| input.bytes("path"))?,
            },
            other => return undefined("ZooKeeper command", other),
        };
        input.end()?;
        Ok(command)
    }
}

fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&T, &mut Vec<u8>)) {
    put_varint(out, items.len() as u64);
    items.iter().for_each(|item| put(item, out));
}

fn attach(input: &mut Reader) -> Result<Attach, DecodeError> {
    let mut attach = Attach {
        session: input.int("session ID")?,
        is_new: input.flags("flags", 1)? != 0,
        connection: input.varint("connection")?,
        timeout_ms: input.varint("timeout")? as u32,
        last_zxid: input.int("zxid")?,
        password_hash: [0; 32],
    };
    let copied = input.0.try_copy_to_slice(&mut attach.password_hash);
    copied.map_err(|_| DecodeError::Short("password hash"))?;
    Ok(attach)
}

fn put_writer(out: &mut Vec<u8>, kind: u8, writer: &Writer) {
    out.put_u8(kind);
    put_int(out, writer.session);
    put_varint(out, writer.connection);
    put_varint(out, writer.epoch);
}

fn writer(input: &mut Reader) -> Result<Writer, DecodeError> {
    Ok(Writer {
        session: input.int("session ID")?,
        connection: input.varint("connection")?,
        epoch: input.varint("epoch")?,
    })
}

fn put_batch(out: &mut Vec<u8>, kind: u8, batch: &Batch) {
    put_writer(out, kind, &batch.writer);
    put_int(out, batch.time);
    put_list(out, &batch.identities, Id::encode);
    put_list(out, &batch.requests, |ops, out| put_list(out, ops, put_op));
}

fn batch(input: &mut Reader) -> Result<Batch, DecodeError> {
    Ok(Batch {
        writer: writer(input)?,
        time: input.int("time")?,
        identities: input.list(Id::decode)?,
        requests: input.list(|input| input.list(op))?,
    })
}

fn put_data(out: &mut Vec<u8>, data: Option<&Bytes>) {
    out.put_u8(data.is_some().into());
    data.into_iter().for_each(|data| put_bytes(out, data));
}

fn data(input: &mut Reader) -> Result<Option<Bytes>, DecodeError> {
    (input.flags("data flags", 1)? != 0)
        .then(|| input.bytes("data"))
        .transpose()
}

fn put_op(op: &Op, out: &mut Vec<u8>) {
    // Versions are unsigned here, so that −1 takes five bytes and not ten.
    let mut put_target = |tag, path, version: &i32| {
        out.put_u8(tag);
        put_bytes(out, path);
        put_varint(out, version.cast_unsigned().into());
    };
    match op {
        Op::Create {
            path,
            data,
            acl,
            mode,
            sequential,
        } => {
            out.put_u8(1);
            put_bytes(out, path);
            put_data(out, data.as_ref());
            put_list(out, acl, AclEntry::encode);
            mode.encode(out);
            out.put_u8((*sequential).into());
        }
        Op::Delete { path, version } => put_target(2, path, version),
        Op::SetData { path, data, version } => {
            put_target(3, path, version);
            put_data(out, data.as_ref());
        }
        Op::SetAcl { path, acl, version } => {
            put_target(4, path, version);
            put_list(out, acl, AclEntry::encode);
        }
        Op::Check { path, version } => put_target(5, path, version),
        Op::Invalid(code) => {
            out.put_u8(6);
            put_int(out, *code as i64);
        }
    }
}

fn op(input: &mut Reader) -> Result<Op, DecodeError> {
    Ok(match input.byte("operation")? {
        1 => Op::Create {
            path: input.bytes("path")?,
            data: data(input)?,
            acl: input.list(AclEntry::decode)?,
            mode: Mode::decode(input)?,
            sequential: input.flags("create flags", 1)? != 0,
        },
        2 => Op::Delete {
            path: input.bytes("path")?,
            version: input.int("version")? as i32,
        },
        3 => Op::SetData {
            path: input.bytes("path")?,
            version: input.int("version")? as i32,
            data: data(input)?,
        },
        4 => Op::SetAcl {
            path: input.bytes("path")?,
            version: input.int("version")? as i32,
            acl: input.list(AclEntry::decode)?,
        },
        5 => Op::Check {
            path: input.bytes("path")?,
            version: input.int("version")? as i32,
        },
        6 => {
            let value = input.varint("error code")?;
            let what = "error code";
            Op::Invalid(ErrorCode::from_number(value as i32).ok_or(DecodeError::Undefined { what, value })?)
        }
        other => return undefined("operation", other),
    })
}
