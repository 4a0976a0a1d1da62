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
pub(crate) enum Unreadable {
    #[error("{0}")]
    Failed(Box<str>),
    /// Some of the code that commands use also reads views, which can outlive their store.
    #[error("the database has been closed")]
    Closed,
}

impl Unreadable {
    /// A row is missing, although other rows say that it exists.
    #[cold]
    pub(crate) fn missing(what: &str) -> Unreadable {
        Unreadable::Failed(format!("the file `{FILE}` is corrupt: {what} is missing").into())
    }
}

impl From<ReadError> for Unreadable {
    #[cold]
    fn from(error: ReadError) -> Unreadable {
        if error.is_closed() {
            Unreadable::Closed
        } else {
            Unreadable::Failed(error.to_string().into())
        }
    }
}

impl From<Unreadable> for Error {
    #[cold]
    fn from(error: Unreadable) -> Error {
        match error {
            Unreadable::Failed(why) => Error::Storage(why.into()),
            Unreadable::Closed => Error::Closed,
        }
    }
}

/// For a read that returns [`Error`] because clients use it too, at a point where nothing can refuse it any more.
/// This is not a `From`, since `?` would then turn any refusal into a failure of the store.
pub(crate) fn must_read<T>(result: Result<T, Error>) -> Result<T, Unreadable> {
    result.map_err(|error| match error {
        Error::Storage(why) => Unreadable::Failed(why.into()),
        Error::Closed => Unreadable::Closed,
        other => Unreadable::Failed(other.to_string().into()),
    })
}
