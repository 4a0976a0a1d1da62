//! Errors as gRPC statuses, with etcd's codes and texts.

use quorate_member::Error;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// The status for an error of the replica or the store.
pub(crate) fn status(error: impl Into<Error>) -> Status {
    let error = error.into();
    let mut status = Status::new(Code::from_i32(error.code() as i32), error.to_string());
    if matches!(error, Error::DiskFull | Error::Joining)
        && let Ok(reason) = MetadataValue::try_from(status.message())
    {
        status.metadata_mut().insert(REFUSAL, reason);
    }
    status
}

/// The metadata with the reason why this member has not executed a request that another member can serve.
const REFUSAL: &str = "quorate-refusal";

/// The status of a write over gRPC. etcd's Go client balances writes over all endpoints, and sends one to the next
/// endpoint only after this exact text. With any other, a share of all writes would fail for as long as this member
/// refuses them.
#[cold]
pub(crate) fn for_write(status: Status) -> Status {
    if !status.metadata().contains_key(REFUSAL) {
        return status;
    }
    let metadata = status.metadata().clone();
    Status::with_metadata(Code::Unavailable, "there is no connection available", metadata)
}

/// The member is shutting down.
pub(crate) fn stopped() -> Status {
    status(Error::Stopped)
}

/// The message is longer than any request may be. The words are those of etcd's gRPC library.
pub(crate) fn message_too_long(limit: usize) -> Status {
    Status::resource_exhausted(format!("grpc: received message larger than max ({limit})"))
}

#[cfg(test)]
mod tests {
    use quorate::{ProposeError, Reason};

    const REASONS: [Reason; 8] = [
        Reason::NoLeader,
        Reason::LeaderChanged,
        Reason::LinkDown,
        Reason::Timeout,
        Reason::TooLarge,
        Reason::Stopped,
        Reason::Busy,
        Reason::NoSpace,
    ];

    #[test]
    fn clients_get_a_timeout_if_the_fate_of_a_request_is_unknown() {
        for reason in REASONS {
            let status = super::status(ProposeError::Unknown(reason));
            assert_eq!(status.code(), tonic::Code::Unavailable, "{reason:?}");
            assert!(
                status.message().starts_with("etcdserver: request timed out"),
                "{reason:?}: {status}"
            );
        }
    }

    #[test]
    fn a_request_that_was_not_done_gets_etcds_error() {
        let said = |reason| {
            let status = super::status(ProposeError::NotDone(reason));
            (status.code(), status.message().to_owned())
        };
        for (reason, code, text) in [
            (
                Reason::NoLeader,
                tonic::Code::Unavailable,
                "etcdserver: no leader",
            ),
            (
                Reason::LeaderChanged,
                tonic::Code::Unavailable,
                "etcdserver: leader changed",
            ),
            (
                Reason::TooLarge,
                tonic::Code::InvalidArgument,
                "etcdserver: request is too large",
            ),
            (
                Reason::Stopped,
                tonic::Code::Unavailable,
                "etcdserver: server stopped",
            ),
            (
                Reason::Busy,
                tonic::Code::Unknown,
                "etcdserver: too many requests",
            ),
            (
                Reason::NoSpace,
                tonic::Code::ResourceExhausted,
                "etcdserver: mvcc: database space exceeded",
            ),
        ] {
            assert_eq!(said(reason), (code, text.to_owned()));
        }
    }
}
