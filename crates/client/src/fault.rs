//! Errors of requests: [`Fault`] for one attempt at one endpoint, and [`Error`] for the request as a whole. A
//! write that may have been executed is never retried.

use std::fmt;

use tonic::{Code, Status};

use crate::Call;
use crate::ServerError::{self, ChangeInProgress, LeaderChanged, Learner, NoLeader, NotCaughtUp, Unhealthy};

/// Why a member has not executed a request that another member can serve, if that is the case. The message of
/// such a status may be one that is meant for etcd's own client.
fn refusal(status: &Status) -> Option<&str> {
    status.metadata().get("quorate-refusal")?.to_str().ok()
}

/// Why a call at one endpoint failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Fault {
    /// There was no connection.
    #[error("cannot connect: {0}")]
    NotSent(String),
    /// The server did not answer when asked for a token.
    #[error("cannot authenticate: {0}")]
    NotSignedIn(String),
    /// No answer in time.
    #[error("request timed out")]
    NoAnswer,
    /// The answer was an error, or the connection ended.
    #[error("{}", refusal(.0).unwrap_or(.0.message()))]
    Status(Box<Status>),
}

impl Fault {
    /// Whether the server answered with an error, rather than not at all. Unavailable counts as no answer.
    pub fn is_answer(&self) -> bool {
        matches!(self, Fault::Status(status) if status.code() != Code::Unavailable)
    }

    /// Whether the call may go to another endpoint.
    fn may_try_elsewhere(&self, kind: Call) -> bool {
        match (self, kind) {
            (Fault::NotSent(_) | Fault::NotSignedIn(_), _) | (Fault::NoAnswer, Call::Read) => true,
            (Fault::NoAnswer, Call::Write) => false,
            // A learner refuses nearly all calls, and has not executed this one.
            (Fault::Status(status), _)
                if ServerError::of(status) == Some(Learner) || refusal(status).is_some() =>
            {
                true
            }
            (Fault::Status(status), Call::Read) => status.code() == Code::Unavailable,
            // After these errors nothing was done, and another member, or this one a moment later, may do the write.
            (Fault::Status(status), Call::Write) => {
                status.code() == Code::Unavailable
                    && matches!(
                        ServerError::of(status),
                        Some(NoLeader | LeaderChanged | NotCaughtUp)
                    )
            }
        }
    }

    /// The error of the request, if no other endpoint is tried.
    pub fn into_error(self, kind: Call, endpoint: &str) -> Error {
        let endpoint = endpoint.to_owned();
        match self {
            // These two have the code Unavailable, but the server has not done the write and never will.
            Fault::Status(status)
                if status.code() != Code::Unavailable
                    || matches!(ServerError::of(&status), Some(Unhealthy | ChangeInProgress)) =>
            {
                Error::Rejected(status)
            }
            Fault::Status(status) if refusal(&status).is_some() => Error::Unavailable {
                endpoint,
                fault: Fault::Status(status),
            },
            fault @ (Fault::NoAnswer | Fault::Status(_)) if kind == Call::Write => {
                Error::OutcomeUnknown { endpoint, fault }
            }
            fault => Error::Unavailable { endpoint, fault },
        }
    }
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A server rejected the request.
    #[error("{}", .0.message())]
    Rejected(Box<Status>),
    /// The endpoint could not serve the request. Nothing was written.
    #[error("{endpoint}: {fault}")]
    Unavailable {
        /// The endpoint's URL.
        endpoint: String,
        /// What happened there.
        fault: Fault,
    },
    /// A write was sent, and may or may not have been executed.
    #[error("{endpoint}: {fault} (the write may have happened)")]
    OutcomeUnknown {
        /// The endpoint's URL.
        endpoint: String,
        /// What happened there.
        fault: Fault,
    },
    /// Every endpoint failed. Nothing was written.
    #[error("no endpoint could serve this request:{0}")]
    NoEndpoint(Attempts),
    /// No endpoint issued a token.
    #[error("cannot authenticate:{0}")]
    NoToken(Attempts),
}

impl Error {
    /// Whether no server gave a definite response, so that a later attempt may succeed.
    pub fn is_unreachable(&self) -> bool {
        !matches!(self, Error::Rejected(_))
    }
}

/// The endpoints that have failed, and why. Each is displayed on a new, indented line.
#[derive(Debug, Default)]
pub struct Attempts(Vec<(String, String)>);

impl Attempts {
    pub(crate) fn push(&mut self, endpoint: &str, reason: String) {
        self.0.push((endpoint.to_owned(), reason));
    }

    /// Records a fault, or fails if the call must not go to another endpoint.
    pub(crate) fn record(&mut self, endpoint: &str, fault: Fault, kind: Call) -> Result<(), Error> {
        if !fault.may_try_elsewhere(kind) {
            return Err(fault.into_error(kind, endpoint));
        }
        self.push(endpoint, fault.to_string());
        Ok(())
    }
}

impl fmt::Display for Attempts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut attempts = self.0.iter();
        attempts.try_for_each(|(endpoint, reason)| write!(f, "\n  {endpoint}: {reason}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_repeated_only_when_it_was_certainly_not_done() {
        let status = |message: &str| Fault::Status(Box::new(Status::unavailable(message)));
        assert!(Fault::NotSent("refused".into()).may_try_elsewhere(Call::Write));
        assert!(status("etcdserver: no leader").may_try_elsewhere(Call::Write));
        for fault in [
            Fault::NoAnswer,
            status("etcdserver: request timed out"),
            status("connection reset"),
        ] {
            assert!(!fault.may_try_elsewhere(Call::Write), "{fault:?}");
            assert!(fault.may_try_elsewhere(Call::Read), "{fault:?}");
            let error = fault.into_error(Call::Write, "http://a:1");
            assert!(error.is_unreachable() && error.to_string().ends_with("(the write may have happened)"));
        }
        for fault in [
            Fault::NotSent("refused".into()),
            Fault::NotSignedIn("timed out".into()),
        ] {
            let error = fault.into_error(Call::Write, "http://a:1");
            assert!(matches!(error, Error::Unavailable { .. }), "{error:?}");
        }
        for refusal in [
            "etcdserver: leader changed",
            "etcdserver: member has not caught up with the cluster yet",
        ]
        .map(status)
        {
            assert!(refusal.may_try_elsewhere(Call::Write), "{refusal:?}");
        }
        for refusal in [
            "etcdserver: unhealthy cluster",
            "etcdserver: another membership change is under way",
        ]
        .map(status)
        {
            assert!(!refusal.may_try_elsewhere(Call::Write), "{refusal:?}");
            let error = refusal.into_error(Call::Write, "http://a:1");
            assert!(matches!(error, Error::Rejected(_)), "{error:?}");
        }
        let invalid = Fault::Status(Box::new(Status::invalid_argument(
            "etcdserver: key is not provided",
        )));
        assert!(!invalid.may_try_elsewhere(Call::Read));
        assert!(!invalid.into_error(Call::Read, "x").is_unreachable());
    }
}
