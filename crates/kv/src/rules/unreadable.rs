//! [`Unreadable`]: a read that failed while a command was applied.
//!
//! A command ends early for one of two reasons. A *refusal* follows from the replicated state, so it is the command's
//! result on every member. A failed read happens on one member only, while the others apply the command. So it must
//! never become a result, or pass for a missing row. It ends in `Kv::fail`, which gives up this member's state.
//!
//! The types keep the two apart. Code that writes returns only `Unreadable`, so it cannot refuse a command that it has
//! applied in part. The refusals that ZooKeeper's and Consul's commands record have no conversion from it.

use crate::error::Error;
use crate::store::file::FILE;
use crate::store::view::ReadError;

/// Why this member cannot finish a command. The store may hold a part of the command's writes.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Unreadable(Box<str>);

impl Unreadable {
    /// A row is missing, although other rows say that it exists.
    #[cold]
    pub(crate) fn missing(what: &str) -> Unreadable {
        Unreadable(format!("the file `{FILE}` is corrupt: {what} is missing").into())
    }
}

impl From<ReadError> for Unreadable {
    #[cold]
    fn from(error: ReadError) -> Unreadable {
        Unreadable(error.to_string().into())
    }
}

impl From<Unreadable> for Error {
    #[cold]
    fn from(Unreadable(why): Unreadable) -> Error {
        Error::Storage(why.into())
    }
}

/// For a read that returns [`Error`] because clients use it too, at a point where nothing can refuse it any more.
/// This is not a `From`, since `?` would then turn any refusal into a failure of the store.
pub(crate) fn must_read<T>(result: Result<T, Error>) -> Result<T, Unreadable> {
    result.map_err(|error| match error {
        Error::Storage(why) => Unreadable(why.into()),
        other => Unreadable(other.to_string().into()),
    })
}
