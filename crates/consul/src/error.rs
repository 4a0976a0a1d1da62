//! Why a request failed, and the status and text that Consul's clients expect for that.

use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quorate::Reason;
use quorate_kv::AuthError;
use quorate_kv::consul::catalog::Rejection;
use quorate_member::budget::MemoryError;
use quorate_member::{Code, Error as ReplicaError, LoginError};

use crate::response;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0}")]
    BadRequest(String),
    /// Consul reports many invalid requests with status 500.
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    Conflict(String),
    /// OpenTofu splits a state only if the text contains `too large`.
    #[error("{0}")]
    TooLarge(String),
    #[error("method {method} not allowed")]
    Method { method: Method, allowed: &'static str },
    #[error("Quorate serves Consul's KV, locks and service discovery, but not this part of its API.")]
    OutOfScope,
    #[error(transparent)]
    Replica(#[from] ReplicaError),
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Error {
        let text = rejection.to_string();
        match rejection {
            Rejection::InvalidName(_) => Error::BadRequest(text),
            Rejection::TooLarge(..) => Error::TooLarge(text),
            _ => Error::Invalid(text),
        }
    }
}

pub(crate) fn bad_request(text: impl Into<String>) -> Error {
    Error::BadRequest(text.into())
}

pub(crate) fn invalid(text: impl Into<String>) -> Error {
    Error::Invalid(text.into())
}

/// The Go client's lock monitor retries after status 500, but not after 503.
fn of_replica(error: &ReplicaError) -> (StatusCode, String) {
    let text = error.to_string().replacen("etcdserver: ", "", 1);
    match error {
        ReplicaError::Store(quorate_kv::Error::Auth(AuthError::Failed)) => (
            StatusCode::FORBIDDEN,
            "ACL not found: the token must be USER:PASSWORD of a Quorate user".to_owned(),
        ),
        ReplicaError::Store(quorate_kv::Error::Auth(_)) => {
            (StatusCode::FORBIDDEN, "Permission denied".to_owned())
        }
        ReplicaError::NotExecuted(Reason::NoLeader) => {
            (StatusCode::INTERNAL_SERVER_ERROR, "No cluster leader".to_owned())
        }
        ReplicaError::OutcomeUnknown(_) => (
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("{text}; the write may or may not have taken effect"),
        ),
        ReplicaError::NotExecuted(Reason::TooLarge)
        | ReplicaError::Memory(MemoryError::Request(_))
        | ReplicaError::Refused {
            code: Code::InvalidArgument,
            ..
        } => (StatusCode::PAYLOAD_TOO_LARGE, text),
        ReplicaError::NotExecuted(Reason::Busy)
        | ReplicaError::Memory(MemoryError::Overloaded(_))
        | ReplicaError::Login(LoginError::TooManyAttempts) => (StatusCode::TOO_MANY_REQUESTS, text),
        _ => (StatusCode::INTERNAL_SERVER_ERROR, text),
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let status = match &self {
            Error::BadRequest(_) => StatusCode::BAD_REQUEST,
            Error::Invalid(_) => StatusCode::INTERNAL_SERVER_ERROR,
            Error::NotFound(_) => StatusCode::NOT_FOUND,
            Error::Conflict(_) => StatusCode::CONFLICT,
            Error::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            Error::Method { .. } => StatusCode::METHOD_NOT_ALLOWED,
            Error::OutOfScope => StatusCode::NOT_IMPLEMENTED,
            Error::Replica(error) => {
                let (status, text) = of_replica(error);
                return response::text(status, text);
            }
        };
        let mut response = response::text(status, self.to_string());
        if let Error::Method { allowed, .. } = self {
            response
                .headers_mut()
                .insert(header::ALLOW, HeaderValue::from_static(allowed));
        }
        response
    }
}
