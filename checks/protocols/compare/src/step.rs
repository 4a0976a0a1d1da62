//! One step of a run: who asks, and for what. Steps are written to files and read back, so that a short list
//! of them can be replayed. Where a step needs what each server chose for itself, it has a name that begins
//! with `@`: `@self` is the member's own id, `@learner` the id of the learner added last.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::schema;

/// A request, and who sends it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Step {
    #[serde(default, skip_serializing_if = "Who::is_nobody")]
    pub who: Who,
    /// Whether a unary call goes through the JSON gateway.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub http: bool,
    #[serde(flatten)]
    pub call: Call,
}

/// The credentials of a request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Who {
    /// None.
    #[default]
    Nobody,
    /// The token that the answer to an earlier [`Call::Login`] has.
    Token(usize),
    /// The same, in the header `authorization`.
    Bearer(usize),
    /// A token that no server gave.
    Text(String),
}

impl Who {
    fn is_nobody(&self) -> bool {
        *self == Who::Nobody
    }
}

/// What is asked for.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Call {
    /// A gRPC method with one request and one answer.
    Unary { method: String, request: Value },
    /// `Auth/Authenticate`. Later steps use the token under this number.
    Login {
        token: usize,
        name: String,
        password: String,
    },
    /// Any text to a path of the JSON gateway.
    Post { path: String, body: String },
    /// A gRPC method with any bytes as its message, here in base64.
    Raw { method: String, message: String },
    /// A gRPC method with a stream of requests or answers, until the server ends it or has sent `enough`
    /// messages.
    Stream {
        method: String,
        requests: Vec<Value>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        enough: Option<usize>,
    },
    /// A unary call that writes a key and then waits for others, as locks do. The step ends with the write.
    Begin { method: String, request: Value },
    /// Waits for the answer to the oldest call that was begun.
    End,
    /// A request on a watch stream that stays open. The first one opens it.
    Watch { stream: usize, request: Value },
    /// Waits until a watch stream has delivered everything, compares, and closes it if `close` is set.
    Settle { stream: usize, close: bool },
}

impl Call {
    pub fn unary(method: &str, request: Value) -> Self {
        Call::Unary {
            method: method.to_owned(),
            request,
        }
    }

    /// The method's name, for the tables.
    pub fn name(&self) -> String {
        match self {
            Call::Unary { method, .. }
            | Call::Stream { method, .. }
            | Call::Raw { method, .. }
            | Call::Begin { method, .. } => method.clone(),
            Call::End => "(a call that waited)".to_owned(),
            Call::Login { .. } => "Auth/Authenticate".to_owned(),
            Call::Post { path, .. } => format!("POST {path}"),
            Call::Watch { .. } | Call::Settle { .. } => "Watch/Watch".to_owned(),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.call {
            Call::Unary { method, request } => {
                write!(f, "{method} {{{}}}", schema::readable(method, request))?
            }
            Call::Login {
                token,
                name,
                password,
            } => {
                write!(
                    f,
                    "Auth/Authenticate {{name: {name:?}, password: {password:?}}} for token {token}"
                )?;
            }
            Call::Post { path, body } => write!(f, "POST {path} {body}")?,
            Call::Raw { method, message } => write!(f, "{method} with the message {message}")?,
            Call::Begin { method, request } => {
                write!(f, "begin {method} {{{}}}", schema::readable(method, request))?;
            }
            Call::End => f.write_str("the oldest call that was begun ends")?,
            Call::Stream { method, requests, .. } => {
                write!(f, "{method}")?;
                for request in requests {
                    write!(f, " {{{}}}", schema::readable(method, request))?;
                }
            }
            Call::Watch { stream, request } => {
                let request = schema::readable("Watch/Watch", request);
                write!(f, "watch stream {stream}: {{{request}}}")?;
            }
            Call::Settle { stream, close: false } => {
                write!(f, "watch stream {stream}: everything delivered")?
            }
            Call::Settle { stream, close: true } => {
                write!(f, "watch stream {stream}: everything delivered, close")?
            }
        }
        if self.http {
            f.write_str("   by HTTP")?;
        }
        match &self.who {
            Who::Nobody => Ok(()),
            Who::Token(n) => write!(f, "   with token {n}"),
            Who::Bearer(n) => write!(f, "   with authorization: Bearer token {n}"),
            Who::Text(text) => write!(f, "   with the false token {text:?}"),
        }
    }
}
