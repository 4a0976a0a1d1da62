//! Finds the handler of a request.

use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use quorate_kv::consul::catalog::Id;
use quorate_kv::consul::catalog::Status::{self, Critical, Passing, Warning};

use crate::catalog::reads::{self, View};
use crate::catalog::{agent, external};
use crate::error::Error;
use crate::request::Request;
use crate::{cluster, kv, response, session, txn};

#[derive(Clone, Copy)]
enum Route {
    Kv,
    Txn,
    Create,
    Destroy,
    Renew,
    Info,
    NodeSessions,
    List,
    Leader,
    Peers,
    Agent,
    Datacenters,
    Nodes,
    Catalog(View),
    Register,
    Deregister,
    AddService,
    AddCheck,
    Remove(fn(String) -> Id),
    Heartbeat(Option<Status>),
    Maintain,
    MaintainNode,
    AgentService,
    AgentServices,
    AgentChecks,
}

const GET: &str = "OPTIONS,GET";
const PUT: &str = "OPTIONS,PUT";

/// Each path with its methods. One that ends with a slash is followed by an argument.
#[rustfmt::skip]
const ROUTES: [(&str, &str, Route); 36] = [
    ("/v1/kv/", "OPTIONS,GET,PUT,DELETE", Route::Kv),
    ("/v1/txn", PUT, Route::Txn),
    ("/v1/session/create", PUT, Route::Create),
    ("/v1/session/destroy/", PUT, Route::Destroy),
    ("/v1/session/renew/", PUT, Route::Renew),
    ("/v1/session/info/", GET, Route::Info),
    ("/v1/session/node/", GET, Route::NodeSessions),
    ("/v1/session/list", GET, Route::List),
    ("/v1/status/leader", GET, Route::Leader),
    ("/v1/status/peers", GET, Route::Peers),
    ("/v1/agent/self", GET, Route::Agent),
    ("/v1/catalog/datacenters", GET, Route::Datacenters),
    ("/v1/catalog/nodes", GET, Route::Nodes),
    ("/v1/catalog/services", GET, Route::Catalog(View::Services)),
    ("/v1/catalog/service/", GET, Route::Catalog(View::Service)),
    ("/v1/catalog/node/", GET, Route::Catalog(View::Node)),
    ("/v1/catalog/node-services/", GET, Route::Catalog(View::NodeServices)),
    ("/v1/health/service/", GET, Route::Catalog(View::ServiceHealth)),
    ("/v1/health/checks/", GET, Route::Catalog(View::ServiceChecks)),
    ("/v1/health/node/", GET, Route::Catalog(View::NodeChecks)),
    ("/v1/health/state/", GET, Route::Catalog(View::State)),
    ("/v1/catalog/register", PUT, Route::Register),
    ("/v1/catalog/deregister", PUT, Route::Deregister),
    ("/v1/agent/service/register", PUT, Route::AddService),
    ("/v1/agent/service/deregister/", PUT, Route::Remove(Id::Service)),
    ("/v1/agent/service/maintenance/", PUT, Route::Maintain),
    ("/v1/agent/service/", GET, Route::AgentService),
    ("/v1/agent/services", GET, Route::AgentServices),
    ("/v1/agent/maintenance", PUT, Route::MaintainNode),
    ("/v1/agent/check/register", PUT, Route::AddCheck),
    ("/v1/agent/check/deregister/", PUT, Route::Remove(Id::Check)),
    ("/v1/agent/check/pass/", PUT, Route::Heartbeat(Some(Passing))),
    ("/v1/agent/check/warn/", PUT, Route::Heartbeat(Some(Warning))),
    ("/v1/agent/check/fail/", PUT, Route::Heartbeat(Some(Critical))),
    ("/v1/agent/check/update/", PUT, Route::Heartbeat(None)),
    ("/v1/agent/checks", GET, Route::AgentChecks),
];

/// The parts of Consul's API that are served completely. In them, an unknown path is a mistake of the client.
const COMPLETE: [&str; 4] = ["/v1/kv", "/v1/txn", "/v1/session", "/v1/status"];

pub(crate) async fn serve(request: &Request) -> Result<Response, Error> {
    let path = &request.path;
    if let Some(clean) = cleaned(path) {
        return Ok(redirect(request, &clean));
    }
    for &(pattern, allowed, route) in &ROUTES {
        match path.strip_prefix(pattern.as_bytes()) {
            Some(rest) if rest.is_empty() || pattern.ends_with('/') => {
                return call(request, route, allowed, path.slice_ref(rest)).await;
            }
            None if pattern.strip_suffix('/').is_some_and(|bare| path == bare) => {
                return Ok(redirect(request, pattern.as_bytes()));
            }
            _ => {}
        }
    }
    if path == "/" {
        Ok(response::text(StatusCode::OK, "Quorate: Consul's KV and locks"))
    } else if path.starts_with(b"/v1/") && !COMPLETE.iter().any(|part| path.starts_with(part.as_bytes())) {
        // Clients would take status 404 for an empty result.
        Err(Error::OutOfScope)
    } else {
        Ok(response::empty(StatusCode::NOT_FOUND))
    }
}

async fn call(
    request: &Request,
    route: Route,
    allowed: &'static str,
    argument: Bytes,
) -> Result<Response, Error> {
    if !allowed.split(',').any(|method| request.method == method) {
        let method = request.method.clone();
        return Err(Error::Method { method, allowed });
    }
    // A blocked query keeps this future for minutes, so it must not have the size of the largest handler.
    match route {
        _ if request.method == Method::OPTIONS => {
            let mut response = response::empty(StatusCode::OK);
            response
                .headers_mut()
                .insert(header::ALLOW, HeaderValue::from_static(allowed));
            Ok(response)
        }
        Route::Kv if request.method == Method::GET => kv::get(request, argument).await,
        Route::Kv if request.method == Method::PUT => Box::pin(kv::put(request, argument)).await,
        Route::Kv => Box::pin(kv::delete(request, argument)).await,
        Route::Txn => Box::pin(txn::run(request)).await,
        Route::Create => Box::pin(session::create(request)).await,
        Route::Destroy => Box::pin(session::destroy(request, &argument)).await,
        Route::Renew => Box::pin(session::renew(request, &argument)).await,
        Route::Info => Box::pin(session::info(request, &argument)).await,
        Route::NodeSessions => Box::pin(session::list(request, Some(argument))).await,
        Route::List => Box::pin(session::list(request, None)).await,
        Route::Leader => Box::pin(cluster::leader(request)).await,
        Route::Peers => Box::pin(cluster::peers(request)).await,
        Route::Agent => Box::pin(cluster::agent(request)).await,
        Route::Datacenters => Ok(request.json(&[&request.frontend.options.datacenter])),
        Route::Nodes => Box::pin(cluster::nodes(request)).await,
        Route::Catalog(view) => Box::pin(reads::get(request, view, &argument)).await,
        Route::Register => Box::pin(external::register(request)).await,
        Route::Deregister => Box::pin(external::deregister(request)).await,
        Route::AddService => Box::pin(agent::register_service(request)).await,
        Route::AddCheck => Box::pin(agent::register_check(request)).await,
        Route::Remove(kind) => Box::pin(agent::deregister(request, kind, &argument)).await,
        Route::Heartbeat(status) => Box::pin(agent::heartbeat(request, status, &argument)).await,
        Route::Maintain => Box::pin(agent::maintenance(request, Some(&argument))).await,
        Route::MaintainNode => Box::pin(agent::maintenance(request, None)).await,
        Route::AgentService => Box::pin(agent::service(request, &argument)).await,
        Route::AgentServices => Box::pin(agent::services(request)).await,
        Route::AgentChecks => Box::pin(agent::checks(request)).await,
    }
}

/// The path without empty segments, `.` and `..`, if it has any. A final slash stays.
fn cleaned(path: &[u8]) -> Option<Vec<u8>> {
    let inner = path.strip_prefix(b"/").filter(|inner| !inner.is_empty())?;
    let segments = || {
        inner
            .strip_suffix(b"/")
            .unwrap_or(inner)
            .split(|byte| *byte == b'/')
    };
    if !segments().any(|segment| matches!(segment, b"" | b"." | b"..")) {
        return None;
    }
    let mut clean = Vec::with_capacity(path.len());
    for segment in segments() {
        match segment {
            b"" | b"." => {}
            b".." => clean.truncate(clean.iter().rposition(|byte| *byte == b'/').unwrap_or(0)),
            name => clean.extend(b"/".iter().chain(name)),
        }
    }
    if clean.is_empty() || path.ends_with(b"/") {
        clean.push(b'/');
    }
    Some(clean)
}

fn redirect(request: &Request, path: &[u8]) -> Response {
    let mut response = response::empty(StatusCode::MOVED_PERMANENTLY);
    let location = HeaderValue::try_from(request.location(path)).expect("it is escaped");
    response.headers_mut().insert(header::LOCATION, location);
    response
}
