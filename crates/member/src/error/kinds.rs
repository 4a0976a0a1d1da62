//! The errors of particular kinds of requests.

use super::Code;
use crate::MemoryLimit;

/// Why the memory limit does not allow a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemoryError {
    /// The request can never be decoded. It was not executed.
    #[error("etcdserver: the request needs more memory than --memory-limit={0} allows")]
    Request(MemoryLimit),
    /// Too many requests already wait for memory. This one was not executed.
    #[error("etcdserver: too many requests are waiting for memory under --memory-limit={0}")]
    Overloaded(MemoryLimit),
    /// The response can never be built.
    #[error("etcdserver: the response needs more memory than --memory-limit={0} allows; request fewer keys")]
    Response(MemoryLimit),
    /// The write took effect, but its response cannot be built.
    #[error(
        "etcdserver: the write was applied, but its response needs more memory than --memory-limit={0} allows"
    )]
    Applied(MemoryLimit),
}

/// Why a password or token could not be processed. A wrong password is `quorate_kv::AuthError::Failed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// The password is longer than bcrypt allows.
    #[error("bcrypt: password length exceeds 72 bytes")]
    PasswordTooLong,
    /// A hash from the client is not base64. The text is etcd's, although it does not name the cause.
    #[error("auth: authentication failed, password was given for no password user")]
    InvalidHash,
    /// Too many logins from the caller's address are waiting.
    #[error("etcdserver: too many logins from your address wait")]
    TooManyAttempts,
    /// This member has only the public key for signed tokens.
    #[error("auth: token signing attempted with verify-only key")]
    VerifyOnlyKey,
}

/// Why a membership change was refused. The texts are etcd's where it has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// There are no peer URLs, or one is malformed.
    #[error("etcdserver: given member URLs are invalid")]
    InvalidUrls,
    /// Another member has one of the peer URLs.
    #[error("etcdserver: Peer URLs already exists")]
    UrlTaken,
    /// A current or removed member has the ID.
    #[error("etcdserver: member ID already exist")]
    IdTaken,
    /// No member has the ID.
    #[error("etcdserver: member not found")]
    NotFound,
    /// The maximum number of learners is reached.
    #[error("etcdserver: too many learner members in cluster")]
    TooManyLearners,
    /// The member to promote is not a learner.
    #[error("etcdserver: can only promote a learner member")]
    NotLearner,
    /// The learner to promote lacks entries.
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    NotCaughtUp,
    /// Too few of the resulting voters would have been started.
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// The reachable members would no longer be a majority.
    #[error("etcdserver: unhealthy cluster")]
    WouldLoseQuorum,
    /// Some member's version does not support the change.
    #[error("etcdserver: not capable")]
    Unsupported,
    /// Another change is in progress. etcd would wait until the request times out.
    #[error("etcdserver: another membership change is under way")]
    InProgress,
    /// The change would have no effect.
    #[error("etcdserver: the change changes nothing")]
    NoChange,
}

impl MembershipError {
    pub(crate) fn code(self) -> Code {
        use MembershipError::*;
        match self {
            InvalidUrls => Code::InvalidArgument,
            NotFound => Code::NotFound,
            UrlTaken | IdTaken | TooManyLearners | NotLearner | NotCaughtUp | Unsupported => {
                Code::FailedPrecondition
            }
            WouldLoseQuorum | InProgress => Code::Unavailable,
            // etcd assigns no code to this error.
            NotEnoughStarted => Code::Unknown,
            NoChange => Code::Internal,
        }
    }
}

/// Why a range cannot be read page by page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnpageableRange {
    /// It is not in ascending key order.
    #[error("RangeStream does not support custom sort orders")]
    Sorted,
    /// It filters by revision.
    #[error("RangeStream does not support revision filters")]
    Filtered,
}
