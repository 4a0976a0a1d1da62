//! The audit log: one line for each request, with its user, its keys and its result.
//!
//! A request opens a `Record` before it is admitted, and ends it with its result. The gate identifies the user,
//! decides whether the request is logged, and adds the line to the [`AuditLog`]'s queue. A record that is dropped
//! reports an unknown outcome, so a client cannot hide a request by hanging up.
//!
//! | Module | Job |
//! | --- | --- |
//! | `details` | What a line says about a request, and its JSON |
//! | `queue` | The bounded queue between requests and the thread that writes the lines |

mod details;
mod queue;

use std::borrow::Cow;
use std::sync::Arc;

use futures_util::FutureExt;
use quorate::TransferError;
use quorate_kv::AuthError;

use super::Gate;
use super::auth::Authentication;
use crate::error::MemoryError;
use crate::{Caller, Code, Error, LoginError};

pub use details::Details;
pub use queue::{AuditLog, AuditStatus};

/// How a request has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// gRPC or the JSON gateway.
    Etcd,
    /// ZooKeeper's client protocol.
    ZooKeeper,
    /// Consul's HTTP API.
    Consul,
    /// The admin API.
    Admin,
    /// A command on the member's own host.
    Local,
}

/// A kind of request.
#[derive(Clone, Copy, Debug)]
pub struct Operation {
    protocol: Protocol,
    name: &'static str,
    is_read: bool,
}

impl Protocol {
    /// An operation that is always logged: a write, a login or administration.
    pub fn logged(self, name: &'static str) -> Operation {
        self.operation(name, false)
    }

    /// An operation that is logged if it is denied, or if the log includes reads.
    pub fn read(self, name: &'static str) -> Operation {
        self.operation(name, true)
    }

    /// [`read`](Protocol::read) or [`logged`](Protocol::logged).
    pub fn operation(self, name: &'static str, is_read: bool) -> Operation {
        Operation {
            protocol: self,
            name,
            is_read,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Protocol::Etcd => "etcd",
            Protocol::ZooKeeper => "zookeeper",
            Protocol::Consul => "consul",
            Protocol::Admin => "admin",
            Protocol::Local => "local",
        }
    }
}

/// How a request has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It was executed.
    Ok,
    /// The client lacks valid credentials or a permission.
    Denied,
    /// It ended with another error.
    Failed,
    /// It may or may not have taken effect.
    Unknown,
}

impl Outcome {
    fn of(error: &Error) -> Outcome {
        match error {
            Error::Store(quorate_kv::Error::Auth(
                AuthError::Failed | AuthError::UserEmpty | AuthError::OldRevision,
            ))
            | Error::Login(LoginError::TooManyAttempts) => Outcome::Denied,
            Error::Memory(MemoryError::Applied(_)) => Outcome::Ok,
            Error::OutcomeUnknown(_)
            | Error::Stopped
            | Error::Transfer(TransferError::Timeout | TransferError::Stopped)
            | Error::Forwarded {
                code: Code::Unavailable,
                ..
            } => Outcome::Unknown,
            _ if matches!(error.code(), Code::PermissionDenied | Code::Unauthenticated) => Outcome::Denied,
            _ if error.code() == Code::Internal => Outcome::Unknown,
            _ => Outcome::Failed,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Outcome::Ok => "ok",
            Outcome::Denied => "denied",
            Outcome::Failed => "failed",
            Outcome::Unknown => "unknown",
        }
    }
}

/// What the log may say about an error. Texts that are not fixed could quote the request.
fn error_text(error: &Error) -> String {
    match error {
        Error::Refused { .. } | Error::Forwarded { .. } | Error::Internal(_) => format!("{:?}", error.code()),
        _ => error.to_string(),
    }
}

/// A member's connection to the audit log.
pub(crate) struct Auditor {
    pub log: Arc<AuditLog>,
    pub auth: Arc<Authentication>,
    pub member: String,
}

/// The line of a request in progress. It is empty if there is no audit log.
#[derive(Default)]
#[must_use = "a dropped record reports an unknown outcome"]
pub struct Record(Option<Box<Pending>>);

struct Pending {
    auditor: Arc<Auditor>,
    operation: Operation,
    caller: Caller,
    details: Details,
}

impl Gate {
    /// Opens the record of a request. `describe` runs only if there is an audit log.
    #[inline]
    pub fn audit(
        &self,
        operation: Operation,
        caller: &Caller,
        describe: impl FnOnce(&mut Details),
    ) -> Record {
        let Some(auditor) = &self.auditor else {
            return Record(None);
        };
        let mut pending = Pending::new(auditor, operation, caller);
        describe(&mut pending.details);
        Record(Some(pending))
    }
}

impl Pending {
    fn new(auditor: &Arc<Auditor>, operation: Operation, caller: &Caller) -> Box<Pending> {
        let mut pending = Box::new(Pending {
            auditor: auditor.clone(),
            operation,
            caller: caller.clone(),
            details: Details::default(),
        });
        // The request itself may end the token, for example by changing the password. But a member that is still
        // starting does not know whether the token or the certificate will count.
        if pending.is_always_logged() && auditor.auth.is_enabled() {
            pending.identify();
        }
        pending
    }

    fn is_always_logged(&self) -> bool {
        !self.operation.is_read || self.auditor.log.includes_reads()
    }

    fn identify(&mut self) {
        if self.details.user.is_some() {
            return;
        }
        let (auth, credentials) = (&self.auditor.auth, &self.caller.credentials);
        self.details.user = match self.operation.protocol {
            Protocol::Etcd | Protocol::Admin => auth.known_user(credentials),
            Protocol::Consul => auth.verified_password_user(credentials).map(str::to_owned),
            Protocol::ZooKeeper | Protocol::Local => None,
        };
    }

    fn write(&mut self, outcome: Outcome, error: &dyn Fn() -> Option<Cow<'static, str>>) {
        let is_logged = outcome == Outcome::Denied || self.is_always_logged();
        let (protocol, is_auth_enabled) = (self.operation.protocol, self.auditor.auth.is_enabled());
        // Every request of Consul's with a token is also a login. A client that guesses passwords need not wait for
        // the denial, because the right one is accepted at once.
        let has_password =
            protocol == Protocol::Consul && is_auth_enabled && self.caller.credentials.token.is_some();
        if !(is_logged || has_password && outcome != Outcome::Ok) {
            return;
        }
        // The member may have learned the token, or verified the password, during the request.
        self.identify();
        let Auditor { log, auth, member } = &*self.auditor;
        let details = &mut self.details;
        if has_password && details.user.is_none() {
            let token = self.caller.credentials.token.as_deref();
            details.login = token.and_then(|token| Some(token.split_once(':')?.0.to_owned()));
        } else if !is_logged {
            return;
        }
        // People type their password in place of their name.
        if let Some(name) = details.login.take()
            && auth.state().users().contains_key(&name)
        {
            if outcome == Outcome::Ok && !has_password {
                details.user = Some(name);
            } else {
                details.text("claimed_user", &name);
            }
        }
        // Anybody can cancel a request before it is denied.
        let may_be_permitted = details.user.is_some() || !is_auth_enabled || protocol == Protocol::ZooKeeper;
        let is_change = !self.operation.is_read
            && (outcome == Outcome::Ok || outcome == Outcome::Unknown && may_be_permitted);
        let address = self.caller.address;
        let line = details.line(
            member,
            address,
            self.operation,
            outcome,
            error().as_deref(),
            is_change,
        );
        log.push(&line, (address, self.operation.name), is_change);
    }
}

impl Record {
    /// Adds what has become known during the request.
    #[inline]
    pub fn note(&mut self, describe: impl FnOnce(&mut Details)) {
        if let Some(pending) = &mut self.0 {
            describe(&mut pending.details);
        }
    }

    /// Ends the record with the result of its request.
    #[inline]
    pub fn end<T>(self, result: Result<T, Error>) -> Result<T, Error> {
        if self.0.is_some() {
            self.end_with_error(result.as_ref().err());
        }
        result
    }

    /// Ends the record with the error of its request, if there is one.
    pub fn end_with_error(mut self, error: Option<&Error>) {
        if let Some(mut pending) = self.0.take() {
            let outcome = error.map_or(Outcome::Ok, Outcome::of);
            pending.write(outcome, &|| error.map(|error| error_text(error).into()));
        }
    }

    /// Ends the record with a front end's own result. `error` must not quote the request.
    pub fn end_as(mut self, outcome: Outcome, error: Option<Cow<'static, str>>) {
        if let Some(mut pending) = self.0.take() {
            pending.write(outcome, &|| error.clone());
        }
    }

    /// Runs a request, and ends the record with its result.
    pub fn around<T>(
        self,
        request: impl Future<Output = Result<T, Error>>,
    ) -> impl Future<Output = Result<T, Error>> {
        self.around_with(request, |_, _| ())
    }

    /// Like [`around`](Record::around). `describe` adds details of a successful result.
    pub(crate) fn around_with<T>(
        mut self,
        request: impl Future<Output = Result<T, Error>>,
        describe: impl FnOnce(&mut Details, &T),
    ) -> impl Future<Output = Result<T, Error>> {
        // An `async fn` would hold the request's future twice.
        request.map(move |result| {
            if let Ok(value) = &result {
                self.note(|details| describe(details, value));
            }
            self.end(result)
        })
    }
}

impl Drop for Record {
    #[inline]
    fn drop(&mut self) {
        if let Some(mut pending) = self.0.take() {
            pending.write(Outcome::Unknown, &|| Some("canceled".into()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Code;

    #[test]
    fn an_error_that_may_quote_the_request_is_logged_only_by_its_code() {
        let (code, message) = (Code::InvalidArgument, || "the value is hunter2".to_owned());
        let errors = [
            Error::Refused {
                code,
                message: message(),
            },
            Error::Forwarded {
                code,
                message: message(),
            },
            Error::Internal(message()),
        ];
        assert_eq!(
            errors.each_ref().map(error_text),
            ["InvalidArgument", "InvalidArgument", "Internal"]
        );
    }
}
