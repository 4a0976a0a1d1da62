//! The routes of the admin API and the web console.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{any, get};
use quorate_admin::wire::HTTP_PREFIX;
use quorate_console::http::Client;
use quorate_console::{Console, pages};
use quorate_etcd::{GrpcResponse, Peer};
use quorate_member::Caller;

use super::{Context, Ctx, not_found, page};

impl Context {
    /// The admin API on this thread.
    pub fn console(self: &Arc<Self>) -> Console {
        Console::new(self.replica.clone(), self.clone())
    }
}

pub(super) fn routes(ctx: &Arc<Context>) -> Router {
    let mut router = Router::new().route(&format!("{HTTP_PREFIX}{{*call}}"), any(call));
    if ctx.config.console {
        router = router
            .route("/", any(home))
            .route("/ui", get(async || Redirect::temporary("ui/")))
            .route("/ui/", page(file))
            .route("/ui/{*file}", page(file));
    }
    router.with_state(ctx.clone())
}

/// Leads a browser to the console. Other clients get etcd's response.
async fn home(request: Request) -> Response {
    let accepted = request
        .headers()
        .get("accept")
        .and_then(|types| types.to_str().ok());
    if accepted.is_some_and(|types| types.contains("text/html")) {
        Redirect::temporary("ui/").into_response()
    } else {
        not_found()
    }
}

async fn file(request: Request) -> Response {
    let name = request.uri().path().strip_prefix("/ui/").unwrap_or_default();
    pages::file(name).unwrap_or_else(not_found)
}

async fn call(State(ctx): Ctx, request: Request) -> Response {
    let peer = request.extensions().get::<Peer>().cloned().unwrap_or_default();
    // As in the JSON gateway, a certificate names no user here: a browser presents it for any page, and a proxy
    // presents its own for all its clients.
    let peer = Peer {
        certificate_name: None,
        ..peer
    };
    ctx.console().serve_http(&client(&peer), request).await
}

pub(super) fn serve_grpc(ctx: &Arc<Context>, peer: &Peer, request: Request<Body>) -> GrpcResponse {
    let (console, client) = (ctx.console(), client(peer));
    Box::pin(async move { Ok(console.serve_grpc(&client, request).await) })
}

fn client(peer: &Peer) -> Client {
    let mut caller = Caller {
        address: peer.address.map(|address| address.ip()),
        ..Caller::default()
    };
    caller.credentials.certificate_name = peer.certificate_name.clone();
    let link = peer.link.clone();
    Client { caller, link }
}
