//! The bytes of a [`Proposal`] in the log. They follow the conventions of [`crate::codec`]: its version byte and
//! user, a tag of their own, the proposal's ID, and a byte for the kind of command.

use bytes::{Buf, BufMut, Bytes};

use super::{Command, Op, Proposal, Session, SessionId, Verb};
use crate::codec::{
    CONSUL, DecodeError, Reader, put_bytes, put_header, put_int, put_varint, split_tag, undefined,
};

const TXN: u8 = 1;
const CREATE_SESSION: u8 = 2;
const DESTROY_SESSION: u8 = 3;
const END_DELAYS: u8 = 4;

impl Proposal {
    /// Whether a log entry holds such a proposal.
    #[inline]
    pub fn is_encoded_in(entry: &[u8]) -> bool {
        matches!(split_tag(entry), Some((CONSUL, _)))
    }

    /// The lease that a proposal grants or revokes, from the bytes after its tag. Others are not decoded.
    pub(crate) fn lease_of(body: &[u8]) -> Option<i64> {
        let [CREATE_SESSION | DESTROY_SESSION, rest @ ..] = body.get(8..)? else {
            return None;
        };
        Some(SessionId(u128::from_be_bytes(*rest.first_chunk()?)).lease())
    }

    /// Encodes it for the log.
    pub fn encode(&self) -> Bytes {
        let payload: usize = match &self.command {
            Command::Txn { ops, .. } => ops
                .iter()
                .map(|op| op.key.len() + op.value.len() + op.session.len() + 12)
                .sum(),
            _ => 64,
        };
        let mut bytes = Vec::with_capacity(48 + payload);
        let out = &mut bytes;
        put_header(out, self.who.as_ref());
        out.put_u8(CONSUL);
        out.put_u64(self.id);
        match &self.command {
            Command::Txn { ops, elapsed_delay } => {
                out.put_u8(TXN);
                put_int(out, *elapsed_delay);
                put_varint(out, ops.len() as u64);
                for op in ops {
                    out.put_u8(op.verb as u8);
                    put_bytes(out, &op.key);
                    put_bytes(out, &op.value);
                    put_varint(out, op.flags);
                    put_varint(out, op.index);
                    put_bytes(out, &op.session);
                }
            }
            Command::CreateSession(session) => {
                out.put_u8(CREATE_SESSION);
                out.put_u128(session.id.0);
                session.encode(out);
            }
            Command::DestroySession(id) => {
                out.put_u8(DESTROY_SESSION);
                out.put_u128(id.0);
            }
            Command::EndDelays(delays) => {
                out.put_u8(END_DELAYS);
                put_varint(out, delays.len() as u64);
                for (key, revision) in delays {
                    put_bytes(out, key);
                    put_int(out, *revision);
                }
            }
        }
        bytes.into()
    }

    /// Decodes a log entry. Keys and values are slices of it. Garbage is an error and never a panic.
    pub fn decode(entry: &Bytes) -> Result<Proposal, DecodeError> {
        let input = &mut Reader(entry.clone());
        let (who, tag) = input.header()?;
        if tag != CONSUL {
            return undefined("command tag", tag);
        }
        let id = input
            .0
            .try_get_u64()
            .map_err(|_| DecodeError::Short("proposal ID"))?;
        let command = match input.byte("kind")? {
            TXN => Command::Txn {
                elapsed_delay: input.int("revision")?,
                ops: input.list(op)?,
            },
            CREATE_SESSION => Command::CreateSession(Session::decode(session_id(input)?, 0, input)?),
            DESTROY_SESSION => Command::DestroySession(session_id(input)?),
            END_DELAYS => {
                Command::EndDelays(input.list(|input| Ok((input.bytes("key")?, input.int("revision")?)))?)
            }
            other => return undefined("Consul command", other),
        };
        input.end()?;
        Ok(Proposal { who, id, command })
    }
}

fn session_id(input: &mut Reader) -> Result<SessionId, DecodeError> {
    let id = input.0.try_get_u128();
    id.map(SessionId).map_err(|_| DecodeError::Short("session ID"))
}

fn op(input: &mut Reader) -> Result<Op, DecodeError> {
    let number = input.byte("verb")?;
    let Some((verb, _)) = Verb::ALL.get(usize::from(number)) else {
        return undefined("verb", number);
    };
    Ok(Op {
        verb: *verb,
        key: input.bytes("key")?,
        value: input.bytes("value")?,
        flags: input.varint("flags")?,
        index: input.varint("index")?,
        session: input.bytes("session")?,
    })
}
