//! The pages that etcd has on its peer port: `/members`, from which Patroni's SRV discovery learns the client URLs,
//! and `/version`. They need no login, because the node tells the same clients its membership if they ask as peers.

use std::convert::Infallible;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use axum::http::{HeaderValue, Request, StatusCode};
use axum::response::Response;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quorate::Stream;
use quorate_member::MemberInfo;
use serde_json::{Value, json};

use super::{Context, JSON, TEXT, origins, text, version};

/// This is hyper's minimum.
const MAX_REQUEST_BYTES: usize = 8 << 10;
const WRONG_PORT: &str = "this is the peer port: clients must use a port from --listen-client-urls";

/// Serves the pages for as long as `ctx` exists.
pub(crate) fn serve(ctx: &Arc<Context>) {
    let weak = Arc::downgrade(ctx);
    let serve =
        Arc::new(move |stream, refusal| Box::pin(serve_connection(weak.clone(), stream, refusal)) as _);
    ctx.replica.node().serve_http_on_peer_port(serve);
}

/// Answers one request. One that is refused or for another page is an error, which the node counts and logs.
async fn serve_connection(
    ctx: Weak<Context>,
    stream: Box<dyn Stream>,
    refusal: Option<String>,
) -> io::Result<()> {
    let is_misdirected = AtomicBool::new(false);
    let service = service_fn(|request| {
        let (ctx, refusal, is_misdirected) = (ctx.upgrade(), &refusal, &is_misdirected);
        async move {
            let response = match (ctx, refusal) {
                (_, Some(why)) => text(StatusCode::FORBIDDEN, TEXT, format!("{why}\n")),
                (Some(ctx), None) => respond(&ctx, &request).await,
                (None, None) => text(StatusCode::SERVICE_UNAVAILABLE, TEXT, "the member is stopping\n"),
            };
            is_misdirected.store(response.status() == StatusCode::NOT_FOUND, Relaxed);
            Ok::<_, Infallible>(response)
        }
    });
    let served = http1::Builder::new()
        .keep_alive(false)
        .half_close(true)
        .max_buf_size(MAX_REQUEST_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    let served = served.await.map_err(io::Error::other);
    let why = refusal.or_else(|| is_misdirected.into_inner().then(|| WRONG_PORT.to_owned()));
    why.map_or(served, |why| Err(io::Error::other(why)))
}

async fn respond<B>(ctx: &Context, request: &Request<B>) -> Response {
    let origin = match origins::check(&ctx.config, false, request) {
        Ok(origin) => origin,
        Err(refusal) => return refusal.into_response(),
    };
    let mut response = match request.uri().path() {
        "/members" => members(ctx),
        "/version" => version().await,
        _ => text(StatusCode::NOT_FOUND, TEXT, format!("{WRONG_PORT}\n")),
    };
    if let Some(origin) = origin {
        origins::allow(response.headers_mut(), origin);
    }
    response
}

fn members(ctx: &Context) -> Response {
    let members = ctx.replica.unchecked().members_unchecked();
    let members = Value::from_iter(members.into_iter().map(describe));
    let mut response = text(StatusCode::OK, JSON, format!("{members}\n"));
    let cluster = format!("{:x}", ctx.replica.common().cluster_id());
    let cluster = HeaderValue::try_from(cluster).expect("digits are valid in a header");
    response.headers_mut().insert("x-etcd-cluster-id", cluster);
    response
}

/// Like etcd, this omits the attributes of a member that has not started.
fn describe(member: MemberInfo) -> Value {
    let mut described = json!({"id": member.id.0, "peerURLs": member.peer_urls});
    if member.is_learner {
        described["isLearner"] = true.into();
    }
    if !member.name.is_empty() {
        described["name"] = member.name.into();
    }
    if !member.client_urls.is_empty() {
        described["clientURLs"] = member.client_urls.into();
    }
    described
}
