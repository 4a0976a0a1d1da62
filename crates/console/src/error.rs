//! Why a call failed.

use quorate_admin::wire::Failure;
use quorate_member::{Code, Unanswered};

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Replica(#[from] quorate_member::Error),
    #[error("there is no admin call named {0:?}")]
    UnknownCall(String),
    #[error("invalid request: {0}")]
    Malformed(#[from] serde_json::Error),
    /// The request is invalid in any state.
    #[error("{0}")]
    Invalid(String),
    /// Something other than this member's store failed, such as another member or the backup location.
    #[error("{0}")]
    Failed(String),
    /// Another member did not answer a question.
    #[error(transparent)]
    Unanswered(Unanswered),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let code = match &error {
            Error::Replica(error) => error.code(),
            Error::UnknownCall(_) => Code::Unimplemented,
            Error::Malformed(_) | Error::Invalid(_) => Code::InvalidArgument,
            Error::Failed(_) | Error::Unanswered(_) => Code::FailedPrecondition,
        };
        Failure {
            code: code as u8,
            message: error.to_string(),
        }
    }
}
