//! The proposer's side of typed commands. It checks that a command can be decoded before the command enters the
//! log, where it would otherwise stop every member.

use std::fmt;

use bytes::Bytes;

use super::codec::{self, CodecError};
use super::state::{Machine, TypedState};
use crate::error::ProposeError;
use crate::group::handle::Handle;
use crate::group::session::{Answer, Session, SessionCommand, SessionError, SessionId};

/// Why a typed command has no reply. `E` is [`ProposeError`] or [`SessionError`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error<E> {
    /// The command was not proposed, because it does not survive encoding and decoding.
    #[error("not executed: invalid command: {0}")]
    Command(CodecError),
    /// The proposal failed. The value says whether the command may have been executed.
    #[error(transparent)]
    Propose(E),
    /// The command **was executed**, but its reply does not survive encoding and decoding.
    #[error("the command was executed, but its reply is invalid: {0}")]
    Reply(CodecError),
}

/// The bytes that [`Handle::execute`] proposes, for test harnesses and other code that takes raw commands.
///
/// # Errors
/// If the command does not survive encoding and decoding.
pub fn encode_command<T: TypedState>(command: &T::Command) -> Result<Bytes, CodecError> {
    let command = codec::encode_for_log(command)?.into();
    Ok(SessionCommand::Plain { command }.encode())
}

/// The reply in the output of a [`Machine`].
///
/// # Errors
/// If the output does not contain a reply of this type.
pub fn decode_reply<T: TypedState>(output: &Answer) -> Result<T::Reply, CodecError> {
    match output {
        Answer::Done(reply) if reply.is_empty() => Err(CodecError::Serialize(
            "the reply's `Serialize` returned an error, or it would decode to a different value".into(),
        )),
        Answer::Done(reply) => codec::decode(reply),
        other => Err(CodecError::Deserialize(format!("{other:?} is not a reply"))),
    }
}

impl<T: TypedState> Handle<Machine<T>> {
    /// Executes a command at most once and returns its reply. This is the typed form of
    /// [`propose`](Handle::propose). For exactly-once execution, use a [`session`](Handle::session).
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn execute(&self, command: T::Command) -> Result<T::Reply, Error<ProposeError>> {
        let command = encode_command::<T>(&command).map_err(Error::Command)?;
        let output = self.propose(command).await.map_err(Error::Propose)?;
        decode_reply::<T>(&output).map_err(Error::Reply)
    }

    /// Opens a session, which executes commands exactly once. This waits until the cluster has a leader.
    ///
    /// # Errors
    /// As [`Session::open`].
    pub async fn session(&self) -> Result<TypedSession<T>, SessionError> {
        Session::open(self.clone()).await.map(TypedSession)
    }
}

/// A [`Session`] with typed commands and replies. [`Handle::session`] opens one. To resume a session or to set
/// the session limit, convert the result of [`Session::resume`] or [`Session::open_within`] with `From`.
pub struct TypedSession<T: TypedState>(Session<Machine<T>>);

impl<T: TypedState> fmt::Debug for TypedSession<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<T: TypedState> From<Session<Machine<T>>> for TypedSession<T> {
    fn from(session: Session<Machine<T>>) -> TypedSession<T> {
        TypedSession(session)
    }
}

impl<T: TypedState> TypedSession<T> {
    /// Executes a new command exactly once, retrying until the outcome is known. See [`Session::propose`].
    ///
    /// # Errors
    /// See [`Error`]. After [`Error::Command`] the session is unchanged.
    pub async fn execute(&mut self, command: T::Command) -> Result<T::Reply, Error<SessionError>> {
        let command = codec::encode_for_log(&command).map_err(Error::Command)?;
        Self::reply(self.0.propose(command).await)
    }

    /// Completes the command whose future was dropped or whose outcome was unknown. `None` if there is no such
    /// command. See [`Session::retry`].
    ///
    /// # Errors
    /// As [`execute`](TypedSession::execute).
    pub async fn retry(&mut self) -> Option<Result<T::Reply, Error<SessionError>>> {
        self.0.retry().await.map(Self::reply)
    }

    /// The session's ID.
    pub fn id(&self) -> SessionId {
        self.0.id()
    }

    /// The sequence number of the last command, 0 before the first.
    pub fn sequence(&self) -> u64 {
        self.0.sequence()
    }

    /// Sends further commands and retries through another member.
    pub fn switch_to(&mut self, handle: Handle<Machine<T>>) {
        self.0.go_on_at(handle);
    }

    /// Closes the session. See [`Session::close`].
    ///
    /// # Errors
    /// If the node stops or has no disk space.
    pub async fn close(self) -> Result<(), SessionError> {
        self.0.close().await
    }

    fn reply(result: Result<Bytes, SessionError>) -> Result<T::Reply, Error<SessionError>> {
        decode_reply::<T>(&Answer::Done(result.map_err(Error::Propose)?)).map_err(Error::Reply)
    }
}
