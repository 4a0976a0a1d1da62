//! Why a request failed. Front ends match on the variants. As in `quorate_kv::Error`, the text and the
//! [`Code`] are etcd's: members send both to each other, and pass them on to their clients.
//!
//! A write whose outcome is unknown must never get an error that means "not executed".

mod kinds;

use quorate::{ProposeError, ReadError, Reason, TransferError};
use quorate_kv::{AuthError, NoRoom};

pub use kinds::{LoginError, MembershipError, MemoryError, UnpageableRange};

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The store refused the request: it is invalid, not permitted, or an alarm is active.
    #[error(transparent)]
    Store(quorate_kv::Error),
    /// The request did not change the store, so it is safe to retry. A failed lease renewal may still have
    /// postponed the lease's expiry.
    #[error("{}", not_executed(*.0))]
    NotExecuted(Reason),
    /// The request may or may not have taken effect.
    #[error("{}", outcome_unknown(*.0))]
    OutcomeUnknown(Reason),
    /// This member is shutting down, and has ended a stream or a wait. This says nothing about the outcome.
    #[error("etcdserver: server stopped")]
    Stopped,
    /// This member has not caught up with the cluster, since its start or a repair. The request was not executed.
    #[error("etcdserver: member has not caught up with the cluster yet")]
    Joining,
    /// This member's disk is full, and another member can probably serve the request. It was not executed.
    #[error("etcdserver: member's disk is full")]
    DiskFull,
    /// Learners serve only serializable reads and requests about themselves.
    #[error("etcdserver: rpc not supported for learner")]
    Learner,
    /// The request needs a feature that some member's version lacks.
    #[error("etcdserver: not capable: upgrade every member before you add users or roles")]
    UpgradeRequired,
    /// A password or token could not be processed.
    #[error(transparent)]
    Login(#[from] LoginError),
    /// A membership change was refused.
    #[error(transparent)]
    Membership(#[from] MembershipError),
    /// A leadership transfer failed.
    #[error("{}", transfer(.0))]
    Transfer(#[from] TransferError),
    /// The range cannot be read page by page.
    #[error(transparent)]
    Unpageable(#[from] UnpageableRange),
    /// The memory limit does not allow the request or its response.
    #[error(transparent)]
    Memory(#[from] MemoryError),
    /// The disk has no space for a defragmented copy of the store.
    #[error(transparent)]
    Defragment(NoRoom),
    /// The error of another member, to which the request was forwarded.
    #[error("{message}")]
    Forwarded {
        /// Its category.
        code: Code,
        /// Its text.
        message: String,
    },
    /// A request of the admin API is invalid, or cannot be served in the current state.
    #[error("{message}")]
    Refused {
        /// Its category.
        code: Code,
        /// The reason, and the remedy if there is one.
        message: String,
    },
    /// A bug, or a failure of the operating system.
    #[error("{0}")]
    Internal(String),
}

/// The category of an [`Error`]. The numbers are the canonical status codes that gRPC uses too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// No other category applies.
    Unknown = 2,
    /// The request is invalid in any state.
    InvalidArgument = 3,
    /// A lease or member does not exist.
    NotFound = 5,
    /// The user may not do this.
    PermissionDenied = 7,
    /// A quota or limit is reached.
    ResourceExhausted = 8,
    /// The request is invalid in the current state.
    FailedPrecondition = 9,
    /// A revision or TTL is out of range.
    OutOfRange = 11,
    /// The request is not supported.
    Unimplemented = 12,
    /// The server has failed.
    Internal = 13,
    /// A later attempt may succeed.
    Unavailable = 14,
    /// Stored data is corrupt.
    DataLoss = 15,
    /// The credentials are invalid.
    Unauthenticated = 16,
}

impl Code {
    /// The code with this number. Those of later versions count as [`Code::Unknown`].
    pub(crate) fn from_number(number: u8) -> Code {
        use Code::*;
        let known = [
            InvalidArgument,
            NotFound,
            PermissionDenied,
            ResourceExhausted,
            FailedPrecondition,
            OutOfRange,
            Unimplemented,
            Internal,
            Unavailable,
            DataLoss,
            Unauthenticated,
        ];
        known
            .into_iter()
            .find(|code| *code as u8 == number)
            .unwrap_or(Unknown)
    }

    fn of_store(code: quorate_kv::Code) -> Code {
        use quorate_kv::Code as Store;
        match code {
            Store::InvalidArgument => Code::InvalidArgument,
            Store::NotFound => Code::NotFound,
            Store::ResourceExhausted => Code::ResourceExhausted,
            Store::FailedPrecondition => Code::FailedPrecondition,
            Store::OutOfRange => Code::OutOfRange,
            Store::Internal => Code::Internal,
            Store::DataLoss => Code::DataLoss,
            Store::PermissionDenied => Code::PermissionDenied,
            Store::Unauthenticated => Code::Unauthenticated,
        }
    }
}

impl Error {
    /// The request was not executed, because this member knows no leader.
    pub const NO_LEADER: Error = Error::NotExecuted(Reason::NoLeader);

    /// The category of this error.
    pub fn code(&self) -> Code {
        match self {
            // Another member can serve the request, and so can this one after its repair.
            Error::Store(quorate_kv::Error::Storage(_)) => Code::Unavailable,
            Error::Store(error) => Code::of_store(error.code()),
            Error::NotExecuted(Reason::TooLarge) => Code::InvalidArgument,
            Error::NotExecuted(Reason::NoSpace) | Error::Memory(_) => Code::ResourceExhausted,
            // etcd assigns no code to these.
            Error::NotExecuted(Reason::Busy) | Error::Defragment(_) => Code::Unknown,
            Error::NotExecuted(_)
            | Error::OutcomeUnknown(_)
            | Error::Stopped
            | Error::Joining
            | Error::DiskFull
            | Error::Login(LoginError::TooManyAttempts)
            | Error::Transfer(TransferError::Timeout | TransferError::Stopped) => Code::Unavailable,
            Error::Learner | Error::UpgradeRequired | Error::Transfer(_) => Code::FailedPrecondition,
            Error::Login(_) => Code::Unknown,
            Error::Membership(error) => error.code(),
            Error::Unpageable(_) => Code::Unimplemented,
            Error::Forwarded { code, .. } | Error::Refused { code, .. } => *code,
            Error::Internal(_) => Code::Internal,
        }
    }

    /// The store answered a command with the response of another kind of command, which would be a bug.
    pub(crate) fn mismatched_response() -> Error {
        Error::Internal("etcdserver: the state machine answered another kind of request".into())
    }
}

impl From<quorate_kv::Error> for Error {
    fn from(error: quorate_kv::Error) -> Error {
        match error {
            quorate_kv::Error::Closed => Error::Stopped,
            error => Error::Store(error),
        }
    }
}

impl From<AuthError> for Error {
    fn from(error: AuthError) -> Error {
        Error::Store(error.into())
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Error {
        Error::NotExecuted(error.0)
    }
}

impl From<ProposeError> for Error {
    fn from(error: ProposeError) -> Error {
        match error {
            ProposeError::NotDone(reason) => Error::NotExecuted(reason),
            ProposeError::Unknown(reason) => Error::OutcomeUnknown(reason),
        }
    }
}

const TIMED_OUT: &str = "etcdserver: request timed out";
const CONNECTION_LOST: &str = "etcdserver: request timed out, possibly due to connection lost";

fn not_executed(reason: Reason) -> &'static str {
    match reason {
        Reason::NoLeader => "etcdserver: no leader",
        Reason::LeaderChanged => "etcdserver: leader changed",
        Reason::LinkDown => CONNECTION_LOST,
        Reason::Timeout => TIMED_OUT,
        Reason::TooLarge => "etcdserver: request is too large",
        Reason::Stopped => "etcdserver: server stopped",
        Reason::Busy => "etcdserver: too many requests",
        Reason::NoSpace => "etcdserver: mvcc: database space exceeded",
    }
}

fn outcome_unknown(reason: Reason) -> &'static str {
    match reason {
        Reason::NoLeader | Reason::LeaderChanged => {
            "etcdserver: request timed out, possibly due to previous leader failure"
        }
        Reason::LinkDown => CONNECTION_LOST,
        // The other reasons say why the wait ended, which tells nothing about the outcome.
        _ => TIMED_OUT,
    }
}

fn transfer(error: &TransferError) -> &'static str {
    match error {
        TransferError::NotLeader(_) => "etcdserver: not leader",
        TransferError::NotMember => "etcdserver: bad leader transferee",
        TransferError::Timeout => "etcdserver: request timed out, leader transfer took too long",
        TransferError::Stopped => not_executed(Reason::Stopped),
    }
}
