//! Frames on a connection between members: length, checksum, kind, group, content. `quorate_node::wire`
//! defines the content of messages. All numbers are little-endian.
//!
//! ```text
//! offset  bytes  field
//!      0      4  length of what follows the checksum
//!      4      4  CRC32C of what follows
//!      8      1  kind: 0 message, 1 request, 2 answer, 3 refused request, 4 envelope; 128 more if a
//!                group follows, as it always does for an envelope
//!             8  the Raft group to which the frame belongs; left out for group 0
//!             …  content; of requests and answers first the request's number (8)
//! ```
//!
//! **Groups.** All traffic of groups other than 0 is in envelopes (`quorate_node::groups`). Any other frame that
//! names such a group is counted and skipped unread.
//!
//! The checksum does not cover the length. So after a loss of bytes a connection can promise a frame that
//! takes in all later ones and never ends. Therefore a frame that has begun must make progress, and a
//! beginning that cannot be decoded ends the connection at once.

mod read;
#[cfg(test)]
mod tests;
mod write;

use std::io;

use bytes::{Buf, Bytes};
use quorate_base::GroupId;
use quorate_node::groups::Envelope;
use quorate_node::message::PeerMessage;
use quorate_node::{DecodeError, wire};
use thiserror::Error;

use super::requests::RequestFrame;
pub(crate) use read::{Pace, ReadBuffer};
pub(crate) use write::WriteBuffer;

/// Bytes before the kind.
const HEADER: usize = 8;

const MESSAGE: u8 = 0;
const REQUEST: u8 = 1;
const ANSWER: u8 = 2;
const REFUSED: u8 = 3;
const ENVELOPE: u8 = 4 | GROUP;
/// Added to the kind if the frame names its group.
const GROUP: u8 = 0x80;

/// What is wrong with a connection's bytes.
#[derive(Debug, Error)]
pub(crate) enum FrameError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("a frame of {0} bytes exceeds the limit of {1}")]
    TooLong(usize, usize),
    #[error("frame checksum mismatch")]
    Checksum,
    #[error("cannot decode a frame: {0}")]
    Content(String),
    #[error("timed out in the middle of a frame of {0} bytes")]
    Stalled(usize),
}

/// A frame that arrived.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Arrived {
    Message(PeerMessage),
    Request(RequestFrame),
    Envelope(Envelope),
    /// Another frame that names a group other than 0.
    OfGroup(GroupId),
}

/// The error in a frame that begins like this, if the beginning shows one.
fn wire_error(beginning: &[u8]) -> Option<String> {
    match beginning[0] {
        MESSAGE => match wire::decode(Bytes::copy_from_slice(&beginning[1..])) {
            Ok(_) | Err(DecodeError::Short) => None,
            Err(error) => Some(error.to_string()),
        },
        ENVELOPE => match Envelope::decode(Bytes::copy_from_slice(&beginning[1..])) {
            Ok(_) | Err(DecodeError::Short) => None,
            Err(error) => Some(error.to_string()),
        },
        REQUEST | ANSWER => None,
        // It will be skipped.
        kind if kind & GROUP > 0 => None,
        // A refused request has no content.
        kind => Some(format!("unexpected frame type {kind}")),
    }
}

fn decode(mut body: Bytes) -> Result<Arrived, FrameError> {
    let short = || FrameError::Content("the frame is too short".into());
    let mut kind = body.try_get_u8().map_err(|_| short())?;
    if kind == ENVELOPE {
        let envelope = Envelope::decode(body).map_err(|error| FrameError::Content(error.to_string()))?;
        return Ok(Arrived::Envelope(envelope));
    }
    if kind & GROUP > 0 {
        let group = GroupId(body.try_get_u64_le().map_err(|_| short())?);
        if group != GroupId::ZERO {
            return Ok(Arrived::OfGroup(group));
        }
        kind &= !GROUP;
    }
    if kind == MESSAGE {
        let message = wire::decode(body).map_err(|error| FrameError::Content(error.to_string()))?;
        return Ok(Arrived::Message(message));
    }
    let id = body.try_get_u64_le().map_err(|_| short())?;
    match kind {
        REQUEST => Ok(Arrived::Request(RequestFrame::Request { id, request: body })),
        ANSWER => Ok(Arrived::Request(RequestFrame::Answer {
            id,
            answer: Some(body),
        })),
        REFUSED if body.is_empty() => Ok(Arrived::Request(RequestFrame::Answer { id, answer: None })),
        REFUSED => Err(FrameError::Content("a refusal has content".into())),
        _ => Err(FrameError::Content(format!("unexpected frame type {kind}"))),
    }
}
