//! Why a request was refused. The `Display` of [`enum@Error`] is etcd's text, prefix included, since clients
//! compare strings. Each error has etcd's status code. [`Damage`] is separate: it is a fault of one member.

use std::fmt;
use std::ops::Range;

use thiserror::Error;

use crate::auth::AuthError;

/// A part of the store's file that does not contain what was last written there. It is the inner error of an
/// [`std::io::Error`] of kind [`InvalidData`](std::io::ErrorKind::InvalidData).
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub struct Damage {
    /// The file's name.
    pub file: String,
    /// The damaged bytes. Empty if the damage shows only as a contradiction, such as a missing row.
    pub bytes: Range<u64>,
    /// What is wrong.
    pub why: String,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the file `{}` is corrupt", self.file)?;
        if !self.bytes.is_empty() {
            write!(f, " at bytes {} to {}", self.bytes.start, self.bytes.end - 1)?;
        }
        write!(f, ": {}", self.why)
    }
}

/// The gRPC status code of an [`enum@Error`], with the number of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// 3
    InvalidArgument,
    /// 5
    NotFound,
    /// 7
    PermissionDenied,
    /// 8
    ResourceExhausted,
    /// 9
    FailedPrecondition,
    /// 11
    OutOfRange,
    /// 13
    Internal,
    /// 15
    DataLoss,
    /// 16
    Unauthenticated,
}

/// Why a request was refused. The error of a command is part of the replicated answer, and equal on every
/// node.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Error {
    /// The key is empty.
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    /// `ignore_value` or `ignore_lease` on a missing key, or an empty operation in a transaction.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// `ignore_value` together with a value.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// `ignore_lease` together with a lease.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    /// More operations than a transaction may have. The default limit is 128.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOps,
    /// A key put twice, or put and deleted, in one branch.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    /// A sort order or target that does not exist.
    #[error("etcdserver: invalid sort option")]
    InvalidSortOption,
    /// The revision asked for is compacted.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    /// The revision asked for does not exist yet.
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    /// A time to live above 9,000,000,000 seconds.
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    /// The lease does not exist.
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    /// A lease of this id exists.
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// The NOSPACE alarm is on.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    /// The CORRUPT alarm is on.
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
    /// The request is about users and roles, or the user may not make it.
    #[error(transparent)]
    Auth(#[from] AuthError),
    /// This version does not understand the command in the log. That means a bug or a mixed-version cluster.
    #[error("etcdserver: malformed command: {0}")]
    Malformed(String),
    /// This node could not read its store. From a command, this is no answer: the node's state has failed.
    #[error("etcdserver: store: {0}")]
    Storage(String),
    /// A view was read after a shutdown or a repair had closed its store. A command never ends with this.
    #[error("etcdserver: store: the database has been closed")]
    Closed,
}

impl Error {
    /// The status code of the error.
    pub fn code(&self) -> Code {
        match self {
            Error::EmptyKey
            | Error::KeyNotFound
            | Error::ValueProvided
            | Error::LeaseProvided
            | Error::TooManyOps
            | Error::DuplicateKey
            | Error::InvalidSortOption => Code::InvalidArgument,
            Error::Compacted | Error::FutureRevision | Error::LeaseTtlTooLarge => Code::OutOfRange,
            Error::LeaseNotFound => Code::NotFound,
            Error::LeaseExists => Code::FailedPrecondition,
            Error::NoSpace => Code::ResourceExhausted,
            Error::Corrupt => Code::DataLoss,
            Error::Auth(error) => error.code(),
            Error::Malformed(_) | Error::Storage(_) | Error::Closed => Code::Internal,
        }
    }
}
