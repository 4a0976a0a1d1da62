//! The commands of sessions as they are in the log, and their answers. Nothing is executed here.
//!
//! ```text
//! byte 0   format (high half, 1) and kind (low half)
//! then     open:  limit, 4 bytes
//!          run:   session, 8 bytes; sequence number, 8 bytes; the command
//!          close: session, 8 bytes
//!          plain: the command
//!          salted open: limit, 4 bytes; salt, 8 bytes
//! ```
//!
//! Numbers are little-endian.

use std::fmt;

use bytes::{Bytes, BytesMut};
use quorate_base::Index;
use thiserror::Error;

const FORMAT: u8 = 1;
const OPEN: u8 = 1;
const RUN: u8 = 2;
const CLOSE: u8 = 3;
const PLAIN: u8 = 4;
const SALTED_OPEN: u8 = 5;

/// The ID of a session: the index of the entry that opened it, or a [salted](SessionCommand::salted_open) number below 2⁵³.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub Index);

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "session {}", self.0)
    }
}

/// A command for a machine with sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionCommand {
    /// Open a session.
    Open {
        /// If there are this many sessions or more, the least recently used ones are evicted first. At least
        /// one session always fits.
        limit: u32,
    },
    /// Execute a command, unless this session already has.
    Run {
        /// The session.
        session: SessionId,
        /// The command's number. It starts at 1 and grows with every command.
        sequence: u64,
        /// The command.
        command: Bytes,
    },
    /// Close the session.
    Close {
        /// The session.
        session: SessionId,
    },
    /// Execute a command each time it is in the log, for commands that do no harm twice.
    Plain {
        /// The command.
        command: Bytes,
    },
}

/// Bytes that are no [`SessionCommand`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("not a session command")]
pub struct NotACommand;

impl SessionCommand {
    /// The bytes to propose.
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(32);
        let mut put = |kind: u8, parts: &[&[u8]]| {
            bytes.extend_from_slice(&[FORMAT << 4 | kind]);
            parts.iter().for_each(|part| bytes.extend_from_slice(part));
        };
        match self {
            SessionCommand::Open { limit } => put(OPEN, &[&limit.to_le_bytes()]),
            SessionCommand::Run {
                session,
                sequence,
                command,
            } => put(
                RUN,
                &[&session.0.0.to_le_bytes(), &sequence.to_le_bytes(), command],
            ),
            SessionCommand::Close { session } => put(CLOSE, &[&session.0.0.to_le_bytes()]),
            SessionCommand::Plain { command } => put(PLAIN, &[command]),
        }
        bytes.freeze()
    }

    /// Like the bytes of [`SessionCommand::Open`], but the session's ID depends on a random `salt`, so that no other
    /// group has a session with that ID. All members must support feature level 5.
    pub fn salted_open(limit: u32, salt: u64) -> Bytes {
        [
            &[FORMAT << 4 | SALTED_OPEN][..],
            &limit.to_le_bytes(),
            &salt.to_le_bytes(),
        ]
        .concat()
        .into()
    }

    /// The salt in the bytes of a command that opens a session.
    pub(super) fn salt(open: &[u8]) -> Option<u64> {
        Some(u64::from_le_bytes(open.get(5..)?.try_into().ok()?))
    }

    /// Decodes what [`encode`](SessionCommand::encode) wrote. The command inside shares its memory.
    ///
    /// # Errors
    /// If it is anything else.
    pub fn decode(bytes: &Bytes) -> Result<SessionCommand, NotACommand> {
        let mut rest = bytes.clone();
        let kind = *rest.first().ok_or(NotACommand)?;
        let _ = rest.split_to(1);
        let mut number = || {
            if rest.len() < 8 {
                return Err(NotACommand);
            }
            let bytes = rest.split_to(8);
            Ok(u64::from_le_bytes(bytes[..].try_into().expect("8 bytes")))
        };
        let decoded = match (kind >> 4, kind & 15) {
            (FORMAT, OPEN) => {
                let limit = rest[..].try_into().map_err(|_| NotACommand)?;
                return Ok(SessionCommand::Open {
                    limit: u32::from_le_bytes(limit),
                });
            }
            (FORMAT, SALTED_OPEN) if bytes.len() == 13 => SessionCommand::Open {
                limit: u32::from_le_bytes(bytes[1..5].try_into().expect("4 bytes")),
            },
            (FORMAT, RUN) => SessionCommand::Run {
                session: SessionId(Index(number()?)),
                sequence: number()?,
                command: rest,
            },
            (FORMAT, CLOSE) => {
                let session = SessionId(Index(number()?));
                if !rest.is_empty() {
                    return Err(NotACommand);
                }
                SessionCommand::Close { session }
            }
            (FORMAT, PLAIN) => SessionCommand::Plain { command: rest },
            _ => return Err(NotACommand),
        };
        Ok(decoded)
    }
}

/// What a [`SessionCommand`] answers.
#[must_use = "the command may not have been executed"]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The session is open.
    Opened(SessionId),
    /// The command was executed, now or when it was in the log for the first time, and gave this.
    Done(Bytes),
    /// The session is not open, or no longer. Nothing was executed.
    Expired,
    /// The session has executed a command with a higher number. This one was not executed now; whether it
    /// ever was is not known any more.
    Superseded,
    /// The session is closed, if there was one.
    Closed,
    /// These bytes are no [`SessionCommand`]. Nothing was executed.
    NotUnderstood,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_survive_encoding_and_other_bytes_are_refused() {
        let session = SessionId(Index(7));
        let command = Bytes::from_static(b"add 1");
        let all = [
            SessionCommand::Open { limit: 9 },
            SessionCommand::Run {
                session,
                sequence: 3,
                command: command.clone(),
            },
            SessionCommand::Close { session },
            SessionCommand::Plain { command },
        ];
        for one in &all {
            assert_eq!(SessionCommand::decode(&one.encode()).as_ref(), Ok(one));
        }
        for bytes in [
            &[][..],
            &[0x11],
            &[0x11; 6],
            &[0x12; 16],
            &[0x13; 8],
            &[0x13; 10],
            &[0x21; 5],
            &[0x15],
        ] {
            assert_eq!(
                SessionCommand::decode(&Bytes::copy_from_slice(bytes)),
                Err(NotACommand),
                "{bytes:x?}"
            );
        }
    }

    #[test]
    fn the_format_never_changes() {
        let run = SessionCommand::Run {
            session: SessionId(Index(258)),
            sequence: 1,
            command: Bytes::from_static(b"x"),
        };
        let bytes = [0x12, 2, 1, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, b'x'];
        assert_eq!(&run.encode()[..], bytes);
        assert_eq!(
            &SessionCommand::Open { limit: 5 }.encode()[..],
            [0x11, 5, 0, 0, 0]
        );
    }
}
