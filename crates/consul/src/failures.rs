//! Reports failed requests to the replica, which shows them in the admin API's `top`. A missing key and a failed
//! condition are results, not failures.

use std::net::SocketAddr;

use axum::response::{IntoResponse, Response};
use quorate_member::{Caller, Consul};

use crate::error::Error;
use crate::request::Request;

/// A request in progress. If it is dropped before its [`end`](Attempt::end), its client has given up.
pub(crate) struct Attempt<'a>(Option<&'a Request>);

impl<'a> Attempt<'a> {
    pub fn begin(request: &'a Request) -> Attempt<'a> {
        Attempt(Some(request))
    }

    pub fn end(mut self, result: Result<Response, Error>) -> Response {
        let request = self.0.take().expect("it ends once");
        result.unwrap_or_else(|error| {
            let (text, response) = describe(error);
            record(request, &text);
            response
        })
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        // Clients routinely abandon their blocking queries.
        if let Some(request) = self.0.filter(|request| !request.has("index")) {
            record(request, "Consul: canceled by the client");
        }
    }
}

/// Reports a request that could not be received, and returns its response.
pub(crate) fn unreadable(handle: &Consul, address: Option<SocketAddr>, error: Error) -> Response {
    let caller = Caller {
        address: address.map(|address| address.ip()),
        ..Caller::default()
    };
    let (text, response) = describe(error);
    handle.record_consul_failure(&caller, &text, None);
    response
}

fn record(request: &Request, error: &str) {
    let key = request.path.strip_prefix(b"/v1/kv/");
    request
        .handle()
        .record_consul_failure(&request.caller, &error, key);
}

/// What may be shown of an error, and its response. The front end's own texts may quote a value or a session ID.
fn describe(error: Error) -> (String, Response) {
    let text = matches!(error, Error::Replica(_)).then(|| error.to_string().replacen("etcdserver: ", "", 1));
    let response = error.into_response();
    let text = text.unwrap_or_else(|| response.status().to_string());
    (format!("Consul: {text}"), response)
}
