//! [`Session`]: the owner of locks. It is a lease, and a row that is attached to the lease.

use std::fmt;
use std::time::Duration;

use bytes::{BufMut, Bytes};

use super::{SESSION_PREFIX, row_key};
use crate::codec::{DecodeError, Reader, put_bytes, put_int, put_varint, undefined};
use crate::reserved::LEASES;
use crate::rules::check::MAX_TTL;

/// The version of a session's encoding.
const FORMAT: u8 = 1;

/// A longer lock-delay is reported as it was given, but lasts only this long.
const MAX_LOCK_DELAY: Duration = Duration::from_secs(60);

/// The ID of a session: a random number, written as a UUID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionId(pub u128);

impl SessionId {
    /// Parses the 36 characters of a UUID.
    pub fn parse(text: &[u8]) -> Option<SessionId> {
        let text: &[u8; 36] = text.try_into().ok()?;
        let mut id = 0;
        for (at, byte) in text.iter().enumerate() {
            match at {
                8 | 13 | 18 | 23 if *byte == b'-' => {}
                8 | 13 | 18 | 23 => return None,
                _ => id = id << 4 | u128::from(char::from(*byte).to_digit(16)?),
            }
        }
        Some(SessionId(id))
    }

    /// The lease that keeps the session alive: a reserved ID that ends with the first seven bytes of this one.
    pub fn lease(self) -> i64 {
        LEASES.start() | (self.0 >> 72) as i64
    }

    pub(super) fn row_key(self) -> Bytes {
        row_key(SESSION_PREFIX, self.to_string().as_bytes())
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let x = format!("{:032x}", self.0);
        write!(
            f,
            "{}-{}-{}-{}-{}",
            &x[..8],
            &x[8..12],
            &x[12..16],
            &x[16..20],
            &x[20..]
        )
    }
}

/// What the end of a session does to the keys that it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behavior {
    /// They are unlocked.
    Release,
    /// They are deleted.
    Delete,
}

/// A session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// Its ID.
    pub id: SessionId,
    /// The name that its client gave it.
    pub name: String,
    /// The node that its client named.
    pub node: String,
    /// Whether it names the node check `serfHealth`, which ends it with its node if it has no TTL.
    pub has_node_check: bool,
    /// What its end does.
    pub behavior: Behavior,
    /// Its TTL, or zero if it has none.
    pub ttl: Duration,
    /// Its TTL as the client wrote it.
    pub ttl_text: String,
    /// How long its keys cannot be locked after its end, in nanoseconds, as the client gave it.
    pub lock_delay: i64,
    /// The revision that created it. It is ignored in a command.
    pub index: i64,
}

impl Session {
    /// The TTL of its lease. As in Consul, a session lasts twice its TTL: Patroni halves its own to compensate, so
    /// an earlier end could promote a second primary.
    pub fn lease_seconds(&self) -> i64 {
        if self.ttl.is_zero() {
            return MAX_TTL;
        }
        let seconds = (2 * self.ttl.as_nanos()).div_ceil(1_000_000_000);
        i64::try_from(seconds).map_or(MAX_TTL, |seconds| seconds.min(MAX_TTL))
    }

    pub(super) fn lock_delay_ms(&self) -> u64 {
        let delay = Duration::from_nanos(self.lock_delay.try_into().unwrap_or(0));
        delay.min(MAX_LOCK_DELAY).as_nanos().div_ceil(1_000_000) as u64
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(FORMAT);
        out.put_u8(u8::from(self.behavior == Behavior::Delete) | u8::from(self.has_node_check) << 1);
        put_varint(out, self.ttl.as_nanos().try_into().unwrap_or(u64::MAX));
        put_int(out, self.lock_delay);
        for text in [&self.ttl_text, &self.node, &self.name] {
            put_bytes(out, text.as_bytes());
        }
    }

    pub(super) fn decode(id: SessionId, index: i64, input: &mut Reader) -> Result<Session, DecodeError> {
        match input.byte("session format")? {
            FORMAT => {}
            other => return undefined("session format", other),
        }
        let flags = input.flags("session flags", 2)?;
        let (ttl, lock_delay) = (input.varint("TTL")?, input.int("lock delay")?);
        let mut text = |what| Ok::<_, DecodeError>(String::from_utf8_lossy(&input.bytes(what)?).into_owned());
        Ok(Session {
            id,
            ttl_text: text("TTL")?,
            node: text("node")?,
            name: text("name")?,
            has_node_check: flags & 2 != 0,
            behavior: if flags & 1 != 0 {
                Behavior::Delete
            } else {
                Behavior::Release
            },
            ttl: Duration::from_nanos(ttl),
            lock_delay,
            index,
        })
    }
}
