//! The bytes of a [`Command`] in the log: a version byte, a tag byte, then the fields in order. Numbers are
//! LEB128 varints, and signed ones are encoded as their two's complement. Byte strings are a length and the
//! bytes. Booleans are bits of one flags byte. Decoding never panics, takes keys and values as slices of the
//! input, and accepts no byte beyond the command.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use quorate_base::{Index, Term};
use quorate_proto::quoratepb::AuthCommand;
use thiserror::Error;

use crate::auth::Requester;
use crate::command::{AuthChange, Command, Expiry};
use crate::error::Error;
use crate::types::{
    AlarmAction, AlarmKind, Compare, CompareOp, CompareTarget, DeleteRangeRequest, PutRequest, RangeRequest,
    RequestOp, SortOrder, SortTarget, TxnRequest,
};
use crate::{consul, zookeeper};

/// The version that this code writes. It reads no other.
pub(crate) const VERSION: u8 = 1;
/// Grants and revocations have two forms each. With `NAMED_GRANT` the lease remembers the index of its entry,
/// and `NAMED_EXPIRY` names that index. `REVOKE` is for revocations by clients, and for expiries that members
/// of the first release propose.
const GRANT: u8 = 5;
const REVOKE: u8 = 6;
const NAMED_GRANT: u8 = 8;
const NAMED_EXPIRY: u8 = 9;
/// A change of users and roles, as protobuf.
const AUTH: u8 = 10;
/// Before the tag of any command: the user who sent it. Only while authentication is on.
const REQUESTER: u8 = 11;
/// A [`zookeeper::Command`], which has its own encoding.
pub(crate) const ZOOKEEPER: u8 = 12;
/// A [`consul::Proposal`], which has its own encoding.
pub(crate) const CONSUL: u8 = 13;
/// A [`CheckpointCommand`](crate::lease::CheckpointCommand), which has its own encoding.
pub(crate) const LEASE_CHECKPOINT: u8 = 14;
/// A [`keyspace::Command`](crate::keyspace::Command), which has its own encoding.
pub(crate) const KEYSPACE: u8 = 15;
/// A [`consul::catalog::Proposal`], which has its own encoding.
pub(crate) const CATALOG: u8 = 16;
/// The maximum depth of nested transactions. [`check`](crate::check) allows one level for each operation of
/// its default budget of 128, and an empty leaf.
const MAX_DEPTH: u32 = 130;

/// The decoder, and the rules, that a log entry belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A [`Command`]. Its decoder also reports what is wrong with an entry of no known kind.
    Etcd,
    ZooKeeper,
    Consul,
    Checkpoint,
    Keyspace,
    Catalog,
}

impl Kind {
    #[inline]
    pub(crate) fn of(entry: &[u8]) -> Kind {
        match split_tag(entry) {
            Some((CONSUL, _)) => Kind::Consul,
            Some((KEYSPACE, _)) => Kind::Keyspace,
            Some((CATALOG, _)) => Kind::Catalog,
            // These two never name a user. An entry that does is malformed, and must stay so on every version.
            Some((tag @ ZOOKEEPER, _)) if entry.starts_with(&[VERSION, tag]) => Kind::ZooKeeper,
            Some((tag @ LEASE_CHECKPOINT, _)) if entry.starts_with(&[VERSION, tag]) => Kind::Checkpoint,
            _ => Kind::Etcd,
        }
    }
}

/// Why bytes are not a command.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum DecodeError {
    /// The bytes end before the command does.
    #[error("{0} is truncated")]
    Short(&'static str),
    /// A number, tag or version is not defined.
    #[error("unknown {what} {value}")]
    Undefined {
        /// The field.
        what: &'static str,
        /// Its value.
        value: u64,
    },
    /// Transactions are nested more than 130 levels deep.
    #[error("transactions are nested too deeply")]
    Deep,
    /// A part is not the expected protobuf message.
    #[error("{0}")]
    Protobuf(#[from] prost::DecodeError),
    /// Bytes follow the command.
    #[error("{0} unexpected trailing bytes")]
    Trailing(usize),
}

impl Command {
    /// Encodes the command for the log.
    pub fn encode(&self) -> Bytes {
        self.encode_from(None)
    }

    /// Encodes the command of a user for the log.
    pub fn encode_from(&self, who: Option<&Requester>) -> Bytes {
        let mut out = BytesMut::with_capacity(size_hint(self));
        put_header(&mut out, who);
        put_command(&mut out, self);
        out.freeze()
    }

    /// Decodes a log entry. Keys and values are slices of `bytes`. Garbage is an error and never a panic.
    pub fn decode(bytes: &Bytes) -> Result<Command, Error> {
        Ok(Command::decode_with_requester(bytes)?.1)
    }

    /// The [conflict key](quorate_base::StateMachine::conflict_key) of an encoded command: the ID of the lease
    /// that it grants or revokes. Other commands are not decoded.
    pub fn conflict_key(bytes: &Bytes) -> Option<u64> {
        match split_tag(bytes)? {
            (ZOOKEEPER, _) => return zookeeper::Command::lease_of(bytes).map(i64::cast_unsigned),
            (CONSUL, body) => return consul::Proposal::lease_of(body).map(i64::cast_unsigned),
            (GRANT | NAMED_GRANT | REVOKE | NAMED_EXPIRY, _) => {}
            _ => return None,
        }
        match decode(bytes).ok()?.1 {
            Command::LeaseGrant { id, .. } | Command::LeaseRevoke { id, .. } => Some(id.cast_unsigned()),
            _ => None,
        }
    }

    /// The name of the user who sent an encoded command; empty if it names none. The rest is not decoded.
    #[inline]
    pub fn user_of(bytes: &[u8]) -> &[u8] {
        match bytes {
            [VERSION, REQUESTER, rest @ ..] => Reader(rest).slice("user").unwrap_or_default(),
            _ => &[],
        }
    }

    /// Like [`decode`](Command::decode), with the user who sent the command.
    pub(crate) fn decode_with_requester(bytes: &Bytes) -> Result<(Option<Requester>, Command), Error> {
        decode(bytes).map_err(|e| Error::Malformed(e.to_string()))
    }
}

/// Appends what precedes the tag: the version, and the user if there is one.
pub(crate) fn put_header(out: &mut impl BufMut, who: Option<&Requester>) {
    out.put_u8(VERSION);
    if let Some(who) = who {
        out.put_u8(REQUESTER);
        put_bytes(out, who.user.as_bytes());
        put_varint(out, who.revision);
    }
}

/// The tag of an encoded command, and the bytes after it.
#[inline]
pub(crate) fn split_tag(entry: &[u8]) -> Option<(u8, &[u8])> {
    let mut input = Reader(entry.get(1..)?);
    if let [REQUESTER, rest @ ..] = input.0 {
        input.0 = rest;
        input.slice("user").ok()?;
        input.varint("auth revision").ok()?;
    }
    input.0.split_first().map(|(tag, body)| (*tag, body))
}

/// Appends a command without its version.
fn put_command(out: &mut BytesMut, command: &Command) {
    match command {
        Command::Put(put) => {
            out.put_u8(1);
            put_put(out, put);
        }
        Command::DeleteRange(delete) => {
            out.put_u8(2);
            put_delete(out, delete);
        }
        Command::Txn(txn) => {
            out.put_u8(3);
            put_txn(out, txn);
        }
        Command::Compact { revision, physical } => {
            out.put_u8(4);
            put_int(out, *revision);
            out.put_u8(u8::from(*physical));
        }
        Command::LeaseGrant { id, ttl, named } => {
            out.put_u8(if *named { NAMED_GRANT } else { GRANT });
            put_int(out, *id);
            put_int(out, *ttl);
        }
        Command::LeaseRevoke { id, expiry } => put_revoke(out, *id, *expiry),
        Command::Alarm { action, member, kind } => {
            out.put_u8(7);
            out.put_u8(*action as u8);
            put_varint(out, *member);
            out.put_u8(kind.map_or(0, |kind| kind as u8));
        }
        Command::Auth(AuthChange(change)) => {
            out.put_u8(AUTH);
            let change = Some(change.clone());
            out.put_slice(&AuthCommand { change }.encode_to_vec());
        }
    }
}

/// Decodes a command, and the user who sent it if the entry names one.
fn decode(bytes: &Bytes) -> Result<(Option<Requester>, Command), DecodeError> {
    let mut input = Reader(bytes.clone());
    let (who, tag) = input.header()?;
    let command = match tag {
        1 => Command::Put(input.put()?),
        2 => Command::DeleteRange(input.delete()?),
        3 => Command::Txn(input.txn(0)?),
        4 => Command::Compact {
            revision: input.int("revision")?,
            physical: input.flags("flags", 1)? & 1 != 0,
        },
        tag @ (GRANT | NAMED_GRANT) => Command::LeaseGrant {
            id: input.int("lease id")?,
            ttl: input.int("TTL")?,
            named: tag == NAMED_GRANT,
        },
        REVOKE => {
            let id = input.int("lease id")?;
            let some = input.flags("flags", 1)? & 1 != 0;
            let term = Term(input.varint("term")?);
            let expiry = Expiry { term, grant: None };
            Command::LeaseRevoke {
                id,
                expiry: some.then_some(expiry),
            }
        }
        NAMED_EXPIRY => Command::LeaseRevoke {
            id: input.int("lease id")?,
            expiry: Some(Expiry {
                term: Term(input.varint("term")?),
                grant: Some(Index(input.varint("grant")?)),
            }),
        },
        7 => Command::Alarm {
            action: match input.byte("alarm action")? {
                0 => AlarmAction::Get,
                1 => AlarmAction::Activate,
                2 => AlarmAction::Deactivate,
                other => return undefined("alarm action", other),
            },
            member: input.varint("member")?,
            kind: match input.byte("alarm kind")? {
                0 => None,
                1 => Some(AlarmKind::NoSpace),
                2 => Some(AlarmKind::Corrupt),
                other => return undefined("alarm kind", other),
            },
        },
        AUTH => match AuthCommand::decode(std::mem::take(&mut input.0))?.change {
            Some(change) => Command::Auth(AuthChange(change)),
            None => return undefined("auth change", 0),
        },
        other => return undefined("command tag", other),
    };
    match input.0.len() {
        0 => Ok((who, command)),
        more => Err(DecodeError::Trailing(more)),
    }
}

pub(crate) fn undefined<T>(what: &'static str, value: u8) -> Result<T, DecodeError> {
    Err(DecodeError::Undefined {
        what,
        value: u64::from(value),
    })
}

/// A capacity that lets common commands take one allocation.
fn size_hint(command: &Command) -> usize {
    match command {
        Command::Put(put) => put.key.len() + put.value.len() + 24,
        Command::Txn(_) => 512,
        _ => 64,
    }
}

/// Appends a varint.
pub(crate) fn put_varint(out: &mut impl BufMut, mut n: u64) {
    while n >= 0x80 {
        out.put_u8(n as u8 | 0x80);
        n >>= 7;
    }
    out.put_u8(n as u8);
}

/// Appends a signed number as the varint of its two's complement. That is long for negative numbers, which
/// are rare here.
pub(crate) fn put_int(out: &mut impl BufMut, n: i64) {
    put_varint(out, n as u64);
}

/// Appends a length and the bytes.
pub(crate) fn put_bytes(out: &mut impl BufMut, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.put_slice(bytes);
}

fn put_flags(out: &mut impl BufMut, flags: &[bool]) {
    assert!(flags.len() <= 8, "one byte of flags");
    out.put_u8(flags.iter().rev().fold(0, |acc, flag| acc << 1 | u8::from(*flag)));
}

fn put_revoke(out: &mut BytesMut, id: i64, expiry: Option<Expiry>) {
    if let Some(Expiry {
        term,
        grant: Some(grant),
    }) = expiry
    {
        out.put_u8(NAMED_EXPIRY);
        put_int(out, id);
        put_varint(out, term.get());
        put_varint(out, grant.get());
        return;
    }
    out.put_u8(REVOKE);
    put_int(out, id);
    out.put_u8(u8::from(expiry.is_some()));
    put_varint(out, expiry.map_or(0, |expiry| expiry.term.get()));
}

fn put_put(out: &mut BytesMut, put: &PutRequest) {
    put_flags(out, &[put.prev_kv, put.ignore_value, put.ignore_lease]);
    put_int(out, put.lease);
    put_bytes(out, &put.key);
    put_bytes(out, &put.value);
}

fn put_delete(out: &mut BytesMut, delete: &DeleteRangeRequest) {
    put_flags(out, &[delete.prev_kv]);
    put_bytes(out, &delete.key);
    put_bytes(out, &delete.range_end);
}

fn put_range(out: &mut BytesMut, range: &RangeRequest) {
    put_flags(out, &[range.keys_only, range.count_only]);
    out.put_u8(range.sort_order as u8);
    out.put_u8(range.sort_target as u8);
    put_bytes(out, &range.key);
    put_bytes(out, &range.range_end);
    put_int(out, range.limit);
    put_int(out, range.revision);
    put_int(out, range.min_mod_revision);
    put_int(out, range.max_mod_revision);
    put_int(out, range.min_create_revision);
    put_int(out, range.max_create_revision);
}

fn put_compare(out: &mut BytesMut, compare: &Compare) {
    out.put_u8(compare.op as u8);
    put_bytes(out, &compare.key);
    put_bytes(out, &compare.range_end);
    let (tag, operand) = match &compare.target {
        CompareTarget::Version(n) => (0, *n),
        CompareTarget::Create(n) => (1, *n),
        CompareTarget::Mod(n) => (2, *n),
        CompareTarget::Lease(n) => (4, *n),
        CompareTarget::Value(value) => {
            out.put_u8(3);
            put_bytes(out, value);
            return;
        }
    };
    out.put_u8(tag);
    put_int(out, operand);
}

fn put_txn(out: &mut BytesMut, txn: &TxnRequest) {
    put_varint(out, txn.compare.len() as u64);
    for compare in &txn.compare {
        put_compare(out, compare);
    }
    for branch in [&txn.success, &txn.failure] {
        put_varint(out, branch.len() as u64);
        for op in branch {
            match op {
                // No check allows this operation, so it never reaches the log.
                RequestOp::Refused(_) => out.put_u8(0),
                RequestOp::Range(range) => {
                    out.put_u8(1);
                    put_range(out, range);
                }
                RequestOp::Put(put) => {
                    out.put_u8(2);
                    put_put(out, put);
                }
                RequestOp::DeleteRange(delete) => {
                    out.put_u8(3);
                    put_delete(out, delete);
                }
                RequestOp::Txn(txn) => {
                    out.put_u8(4);
                    put_txn(out, txn);
                }
            }
        }
    }
}

/// Reads fields from the front of a byte string. The store's records use it too.
pub(crate) struct Reader<B = Bytes>(pub(crate) B);

impl<B: Buf> Reader<B> {
    /// Checks that nothing is left.
    pub(crate) fn end(&self) -> Result<(), DecodeError> {
        match self.0.remaining() {
            0 => Ok(()),
            more => Err(DecodeError::Trailing(more)),
        }
    }

    pub(crate) fn byte(&mut self, what: &'static str) -> Result<u8, DecodeError> {
        self.0.try_get_u8().map_err(|_| DecodeError::Short(what))
    }

    /// Reads a flags byte. Only its lowest `used` bits may be set.
    pub(crate) fn flags(&mut self, what: &'static str, used: u32) -> Result<u8, DecodeError> {
        let flags = self.byte(what)?;
        if u32::from(flags) >> used != 0 {
            return undefined(what, flags);
        }
        Ok(flags)
    }

    pub(crate) fn varint(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        let mut value = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.byte(what)?;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                return undefined(what, byte);
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(DecodeError::Undefined { what, value })
    }

    pub(crate) fn int(&mut self, what: &'static str) -> Result<i64, DecodeError> {
        Ok(self.varint(what)? as i64)
    }

    /// Reads a length, or a count of items. Each takes at least a byte, so one above the remaining bytes is
    /// garbage and must not allocate memory.
    pub(crate) fn count(&mut self, what: &'static str) -> Result<usize, DecodeError> {
        let count = self.varint(what)?;
        match usize::try_from(count) {
            Ok(count) if count <= self.0.remaining() => Ok(count),
            _ => Err(DecodeError::Short(what)),
        }
    }
}

impl<'a> Reader<&'a [u8]> {
    pub(crate) fn slice(&mut self, what: &'static str) -> Result<&'a [u8], DecodeError> {
        let len = self.count(what)?;
        let (slice, rest) = self.0.split_at(len);
        self.0 = rest;
        Ok(slice)
    }
}

impl Reader {
    /// Reads the version, the user if there is one, and the tag.
    #[inline]
    pub(crate) fn header(&mut self) -> Result<(Option<Requester>, u8), DecodeError> {
        match self.byte("version")? {
            VERSION => {}
            other => return undefined("command version", other),
        }
        let tag = self.byte("tag")?;
        if tag != REQUESTER {
            return Ok((None, tag));
        }
        let who = Requester {
            user: String::from_utf8_lossy(&self.bytes("user")?).into_owned(),
            revision: self.varint("auth revision")?,
        };
        Ok((Some(who), self.byte("tag")?))
    }

    /// Reads a count and that many items.
    pub(crate) fn list<T>(
        &mut self,
        item: impl Fn(&mut Reader) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let count = self.count("list")?;
        // Most lists have one item. Garbage must not allocate much.
        let mut items = Vec::with_capacity(count.min(16));
        for _ in 0..count {
            items.push(item(self)?);
        }
        Ok(items)
    }

    pub(crate) fn bytes(&mut self, what: &'static str) -> Result<Bytes, DecodeError> {
        let len = self.count(what)?;
        Ok(self.0.split_to(len))
    }

    fn put(&mut self) -> Result<PutRequest, DecodeError> {
        let flags = self.flags("put flags", 3)?;
        Ok(PutRequest {
            prev_kv: flags & 1 != 0,
            ignore_value: flags & 2 != 0,
            ignore_lease: flags & 4 != 0,
            lease: self.int("lease id")?,
            key: self.bytes("key")?,
            value: self.bytes("value")?,
        })
    }

    fn delete(&mut self) -> Result<DeleteRangeRequest, DecodeError> {
        let flags = self.flags("delete flags", 1)?;
        Ok(DeleteRangeRequest {
            prev_kv: flags & 1 != 0,
            key: self.bytes("key")?,
            range_end: self.bytes("range end")?,
        })
    }

    fn range(&mut self) -> Result<RangeRequest, DecodeError> {
        let flags = self.flags("range flags", 2)?;
        let (order, target) = (self.byte("sort order")?, self.byte("sort target")?);
        let Some(sort_order) = SortOrder::from_wire(i32::from(order)) else {
            return undefined("sort order", order);
        };
        let Some(sort_target) = SortTarget::from_wire(i32::from(target)) else {
            return undefined("sort target", target);
        };
        Ok(RangeRequest {
            keys_only: flags & 1 != 0,
            count_only: flags & 2 != 0,
            sort_order,
            sort_target,
            key: self.bytes("key")?,
            range_end: self.bytes("range end")?,
            limit: self.int("limit")?,
            revision: self.int("revision")?,
            min_mod_revision: self.int("revision")?,
            max_mod_revision: self.int("revision")?,
            min_create_revision: self.int("revision")?,
            max_create_revision: self.int("revision")?,
        })
    }

    fn compare(&mut self) -> Result<Compare, DecodeError> {
        let op = match self.byte("compare operator")? {
            0 => CompareOp::Equal,
            1 => CompareOp::Greater,
            2 => CompareOp::Less,
            3 => CompareOp::NotEqual,
            other => return undefined("compare operator", other),
        };
        Ok(Compare {
            op,
            key: self.bytes("key")?,
            range_end: self.bytes("range end")?,
            target: match self.byte("compare target")? {
                0 => CompareTarget::Version(self.int("version")?),
                1 => CompareTarget::Create(self.int("revision")?),
                2 => CompareTarget::Mod(self.int("revision")?),
                3 => CompareTarget::Value(self.bytes("value")?),
                4 => CompareTarget::Lease(self.int("lease id")?),
                other => return undefined("compare target", other),
            },
        })
    }

    fn txn(&mut self, depth: u32) -> Result<TxnRequest, DecodeError> {
        if depth > MAX_DEPTH {
            return Err(DecodeError::Deep);
        }
        let compares = self.count("compares")?;
        Ok(TxnRequest {
            compare: (0..compares).map(|_| self.compare()).collect::<Result<_, _>>()?,
            success: self.branch(depth)?,
            failure: self.branch(depth)?,
        })
    }

    fn branch(&mut self, depth: u32) -> Result<Vec<RequestOp>, DecodeError> {
        let count = self.count("operations")?;
        (0..count)
            .map(|_| {
                Ok(match self.byte("operation")? {
                    0 => RequestOp::Refused(Error::KeyNotFound),
                    1 => RequestOp::Range(self.range()?),
                    2 => RequestOp::Put(self.put()?),
                    3 => RequestOp::DeleteRange(self.delete()?),
                    4 => RequestOp::Txn(Box::new(self.txn(depth + 1)?)),
                    other => return undefined("operation", other),
                })
            })
            .collect()
    }
}
