//! The client's side of a session. It numbers its commands and repeats each one until it knows the outcome.
//! The replicated session table recognises a repeated number.

use std::fmt;
use std::hash::BuildHasher;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::{Backoff, StateMachine};
use quorate_env::RandomState;
use quorate_node::groups::RESHAPE_LEVEL;
use quorate_node::session::{Answer, SessionCommand, SessionId};
use thiserror::Error;

use crate::error::{ProposeError, Reason};
use crate::group::handle::Handle;

/// The default limit of sessions in one state.
const LIMIT: u32 = 10_000;

/// The pauses before a command is proposed again.
const BACKOFF: Backoff<Duration> = Backoff::new(Duration::from_millis(10), Duration::from_millis(640));

/// Why a session has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum SessionError {
    /// The session was closed, or was evicted because there were too many and all others were used more
    /// recently. Or a restore or recovery has lost it, or it belongs to another of [many groups](crate::Groups).
    #[error("the session has expired{}", if *.maybe_done { "; whether the command was executed is unknown" } else { "" })]
    Expired {
        /// An earlier attempt at this command may have been executed. If false, it was not executed and never
        /// will be.
        maybe_done: bool,
    },
    /// The command was not executed, and will not be unless it is proposed again.
    #[error("not executed: {0}")]
    NotDone(Reason),
    /// The command may have been executed, or may still be. [`Session::retry`] finds out.
    #[error("outcome unknown: {0}")]
    Unknown(Reason),
    /// Another client uses the same session, and has used the same or a higher number before.
    #[error("another client is using this session")]
    NotAlone,
    /// The state machine does not support sessions.
    #[error("the state machine does not support sessions")]
    NotUnderstood,
}

/// A command without a known outcome.
#[derive(Clone, Debug)]
struct Attempt {
    sequence: u64,
    command: Bytes,
    /// It may have been executed.
    maybe_done: bool,
}

/// A client's session. It executes each command exactly once, or at most once if the caller gives up.
///
/// [`propose`](Session::propose) repeats the command, with pauses, until the outcome is known: across changes
/// of leader, broken connections and full queues. It has no time limit. Set one with `tokio::time::timeout`.
/// After a timeout, [`retry`](Session::retry) finds out the outcome.
///
/// **`propose` is always a new command**, so a loop around it executes the command several times. It also
/// supersedes the command before: if that was not executed by then, it never will be.
///
/// If the member that it uses stops, [`go_on_at`](Session::go_on_at) switches to another one.
pub struct Session<S: StateMachine> {
    handle: Handle<S>,
    id: SessionId,
    /// The last number given to a command.
    sequence: u64,
    attempt: Option<Attempt>,
}

impl<S: StateMachine> fmt::Debug for Session<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("id", &self.id)
            .field("sequence", &self.sequence)
            .field("attempt", &self.attempt)
            .finish_non_exhaustive()
    }
}

impl<S: StateMachine<Output = Answer>> Session<S> {
    /// Opens a session, in a state that holds at most 10,000.
    ///
    /// # Errors
    /// Only if the node stops or has no disk space, or if the state machine does not support sessions.
    pub async fn open(handle: Handle<S>) -> Result<Session<S>, SessionError> {
        Session::open_within(handle, LIMIT).await
    }

    /// Opens a session, in a state that holds at most `limit`. If there are as many already, the least
    /// recently used ones are evicted.
    ///
    /// # Errors
    /// As [`open`](Session::open).
    pub async fn open_within(handle: Handle<S>, limit: u32) -> Result<Session<S>, SessionError> {
        let level = match &handle.shared().hosting {
            Some(hosting) => hosting.level.load(Ordering::Acquire),
            None => handle.feature_level(),
        };
        // An index does not identify a session: other groups have the same ones, and a restore or recovery reuses them.
        let open = if level >= RESHAPE_LEVEL {
            SessionCommand::salted_open(limit, RandomState::default().hash_one(()))
        } else {
            SessionCommand::Open { limit }.encode()
        };
        // A repeated attempt may open a second session. The first one then stays unused until it is evicted.
        let mut maybe_done = false;
        match propose_until_answered(&handle, open, &mut maybe_done).await? {
            Answer::Opened(id) => Ok(Session::resume(handle, id, 0)),
            _ => Err(SessionError::NotUnderstood),
        }
    }

    /// Continues a session that this or another process has opened. Its last command had the number
    /// `sequence`.
    ///
    /// A client that must survive its own restart stores three things before it proposes: the session's id,
    /// its [`sequence`](Session::sequence) and the command. Afterwards it proposes the same command. It gets
    /// the answer, and the command is executed once.
    ///
    /// ```no_run
    /// # use quorate::{Checkpointed, Handle, Session, SessionError, Sessions, State};
    /// # async fn repeat<S: State<Output = bytes::Bytes>>(
    /// #     node: Handle<Checkpointed<Sessions<S>>>,
    /// # ) -> Result<(), SessionError> {
    /// # let mut session = Session::open(node.clone()).await?;
    /// let (id, stored, command) = (session.id(), session.sequence(), "xx");
    /// session.propose(command).await?;
    ///
    /// // After the restart:
    /// let mut session = Session::resume(node, id, stored);
    /// session.propose(command).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn resume(handle: Handle<S>, id: SessionId, sequence: u64) -> Session<S> {
        Session {
            handle,
            id,
            sequence,
            attempt: None,
        }
    }

    /// The session's id.
    pub fn id(&self) -> SessionId {
        self.id
    }

    /// The number of the last command, 0 before the first.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Uses another member from now on.
    pub fn go_on_at(&mut self, handle: Handle<S>) {
        self.handle = handle;
    }

    /// Executes a new command exactly once, and returns the state machine's answer. To repeat a command, call
    /// [`retry`](Session::retry).
    ///
    /// This supersedes an earlier command that the caller gave up: it was executed before this one, or never
    /// will be.
    ///
    /// # Errors
    /// See [`SessionError`]. After [`SessionError::Unknown`] the command is kept for
    /// [`retry`](Session::retry).
    pub async fn propose(&mut self, command: impl Into<Bytes>) -> Result<Bytes, SessionError> {
        self.sequence += 1;
        self.attempt = Some(Attempt {
            sequence: self.sequence,
            command: command.into(),
            maybe_done: false,
        });
        self.settle().await
    }

    /// Finds out the outcome of a command whose future was dropped or whose outcome was unknown. If it was
    /// not executed before, it is executed now. `None` if there is no such command.
    ///
    /// # Errors
    /// As [`propose`](Session::propose).
    pub async fn retry(&mut self) -> Option<Result<Bytes, SessionError>> {
        self.attempt.as_ref()?;
        Some(self.settle().await)
    }

    /// Closes the session and frees its room in the state. A session that is only dropped stays there until
    /// it is evicted.
    ///
    /// # Errors
    /// If the node stops or has no disk space.
    pub async fn close(self) -> Result<(), SessionError> {
        let close = SessionCommand::Close { session: self.id };
        propose_until_answered(&self.handle, close.encode(), &mut false)
            .await
            .map(drop)
    }

    async fn settle(&mut self) -> Result<Bytes, SessionError> {
        let attempt = self.attempt.as_mut().expect("there is a command under way");
        let run = SessionCommand::Run {
            session: self.id,
            sequence: attempt.sequence,
            command: attempt.command.clone(),
        };
        let answer = propose_until_answered(&self.handle, run.encode(), &mut attempt.maybe_done).await;
        let maybe_done = attempt.maybe_done;
        if !matches!(answer, Err(SessionError::Unknown(_))) {
            self.attempt = None;
        }
        match answer? {
            Answer::Done(answer) => Ok(answer),
            Answer::Expired => Err(SessionError::Expired { maybe_done }),
            Answer::Superseded => Err(SessionError::NotAlone),
            Answer::Opened(_) | Answer::Closed | Answer::NotUnderstood => Err(SessionError::NotUnderstood),
        }
    }
}

/// Proposes the same command until there is an answer. `maybe_done` is true after an attempt that may have
/// been executed without an answer, even if this future is dropped.
async fn propose_until_answered<S: StateMachine<Output = Answer>>(
    handle: &Handle<S>,
    command: Bytes,
    maybe_done: &mut bool,
) -> Result<Answer, SessionError> {
    let mut backoff = BACKOFF;
    loop {
        let before = std::mem::replace(maybe_done, true);
        let why = match handle.propose(command.clone()).await {
            Ok(answer) => {
                *maybe_done = before;
                return Ok(answer);
            }
            Err(ProposeError::NotDone(why)) => {
                *maybe_done = before;
                why
            }
            Err(ProposeError::Unknown(why)) => why,
        };
        // Waiting does not help against these, or not soon.
        match why {
            Reason::TooLarge | Reason::Stopped | Reason::NoSpace if *maybe_done => {
                return Err(SessionError::Unknown(why));
            }
            Reason::TooLarge | Reason::Stopped | Reason::NoSpace => return Err(SessionError::NotDone(why)),
            Reason::NoLeader | Reason::LeaderChanged | Reason::LinkDown | Reason::Timeout | Reason::Busy => {}
        }
        tokio::time::sleep(backoff.advance()).await;
    }
}
