//! Turns errors into messages and exit codes: [`Fault`] for one endpoint, and [`Failure`] for a whole command.

use quorate_client::{Error, MetricError, ServerError};
use quorate_kv::reserved;
use tonic::Code;

use super::Call;
use super::advice::with_advice;

/// Why a command failed, with its exit code.
#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    /// See `quorate --help`.
    pub code: u8,
    /// For standard error.
    pub message: String,
    /// The exit code under etcdctl's name, where it does not follow from the other one.
    pub etcdctls_code: Option<u8>,
    /// The error with which a server rejected the request, if it is a known one.
    pub cause: Option<ServerError>,
}

impl Failure {
    fn new(code: u8, message: impl Into<String>) -> Failure {
        Failure {
            code,
            message: message.into(),
            etcdctls_code: None,
            cause: None,
        }
    }

    /// Adds etcdctl's exit code for the same failure.
    pub fn or_in_etcdctl(self, code: u8) -> Failure {
        Failure {
            etcdctls_code: Some(code),
            ..self
        }
    }

    /// Exit code 1: the server, or this program, refuses.
    pub fn refused(message: impl Into<String>) -> Failure {
        Failure::new(1, message)
    }

    /// The failure of a write to this key. No permission makes a reserved key writable.
    pub fn of_write(key: &[u8], error: Error) -> Failure {
        match error {
            Error::Rejected(status) if status.code() == Code::PermissionDenied && reserved::is_key(key) => {
                Failure::refused(format!(
                    "{}: the prefix __quorate/ is read-only once ZooKeeper or Consul clients have used the cluster",
                    status.message()
                ))
            }
            other => other.into(),
        }
    }

    /// Exit code 2.
    pub fn usage(message: impl Into<String>) -> Failure {
        Failure::new(2, message)
    }

    /// Exit code 3: no server answered.
    pub fn unreachable(message: impl Into<String>) -> Failure {
        Failure::new(3, message)
    }

    /// Whether no server answered, so that another attempt may help.
    pub fn is_unreachable(&self) -> bool {
        self.code == 3
    }

    /// Exit code 5: this member must not be started again.
    pub fn must_not_restart(message: impl Into<String>) -> Failure {
        Failure::new(5, message)
    }

    /// Exit code 1, where the output has said why.
    pub fn silent() -> Failure {
        Failure::new(1, "")
    }

    /// Exit code 4. Nothing is printed.
    pub fn no_such_key() -> Failure {
        Failure::new(4, "")
    }

    /// The exit code of a command that this program has run.
    pub fn of_command(code: u8) -> Failure {
        Failure::new(code, "").or_in_etcdctl(code)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let Error::Rejected(status) = error else {
            return Failure::unreachable(error.to_string());
        };
        let cause = ServerError::of(&status);
        Failure {
            cause,
            etcdctls_code: (cause == Some(ServerError::AuthFailed)).then_some(2),
            ..Failure::refused(with_advice(status.message()))
        }
    }
}

impl From<MetricError> for Failure {
    fn from(error: MetricError) -> Failure {
        match error {
            MetricError::Unreachable { .. } => Failure::unreachable(error.to_string()),
            MetricError::Missing { .. } => Failure::refused(error.to_string()),
        }
    }
}

/// Why a call at one endpoint failed, as commands report it.
#[derive(Debug)]
pub struct Fault(pub quorate_client::Fault);

impl Fault {
    /// The error, with advice if there is any.
    pub fn text(&self) -> String {
        with_advice(&self.0.to_string())
    }

    /// See [`quorate_client::Fault::is_answer`].
    pub fn is_answer(&self) -> bool {
        self.0.is_answer()
    }

    /// The command's failure, if nothing else is tried.
    pub fn failure(&self, kind: Call, endpoint: &str) -> Failure {
        self.0.clone().into_error(kind, endpoint).into()
    }
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::*;

    #[test]
    fn a_denied_write_to_a_reserved_key_is_not_blamed_on_permissions() {
        let denied = |key: &[u8]| {
            let status = Status::permission_denied("etcdserver: permission denied");
            Failure::of_write(key, Error::Rejected(Box::new(status))).message
        };
        let (reserved, other) = (denied(b"__quorate/x"), denied(b"x"));
        assert!(
            reserved.contains("read-only") && !reserved.contains("user get"),
            "{reserved}"
        );
        assert!(
            other.contains("user get") && !other.contains("read-only"),
            "{other}"
        );
    }

    #[test]
    fn rejections_and_unreachable_servers_have_different_exit_codes() {
        let codes = |status| {
            let fault = Fault(quorate_client::Fault::Status(Box::new(status)));
            let failure = fault.failure(Call::Write, "http://a:1");
            (failure.code, failure.etcdctls_code)
        };
        assert_eq!(
            codes(Status::unavailable("etcdserver: request timed out")),
            (3, None)
        );
        assert_eq!(
            codes(Status::unavailable("etcdserver: unhealthy cluster")),
            (1, None)
        );
        let wrong_password = quorate_kv::AuthError::Failed.to_string();
        assert_eq!(codes(Status::invalid_argument(wrong_password)), (1, Some(2)));
    }
}
