//! The local HTTP server behind `quorate ui` and the demo's console. It serves the console's files, and passes
//! admin calls on to a member over gRPC. Paths below `/local/v1/` are its own.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{HeaderMap, Method, Request, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quorate_admin::Call as _;
use quorate_admin::session::{LoginRequest, SessionRequest};
use quorate_admin::wire::{Failure, Frame, HTTP_PREFIX};
use quorate_client::{Cluster, Error, Login};
use quorate_console::http::{self, Frames};
use quorate_console::pages;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::Code;

use super::access::{Access, is_own_origin};
use super::members::Members;
use crate::demo::Controls;

const LOCAL_PREFIX: &str = "/local/v1/";
/// The largest request that is passed on. The member applies its own, lower limit.
const MAX_REQUEST_BYTES: usize = 64 << 20;

/// Which command runs the gateway.
pub enum Mode {
    /// `quorate ui`: every call needs the session.
    Ui(Access),
    /// `quorate demo`: the page can control the members' processes.
    Demo(Controls),
}

/// See the module.
pub struct Gateway {
    members: Members,
    mode: Mode,
}

impl Gateway {
    /// A gateway to this cluster.
    pub fn new(cluster: &crate::client::Cluster, mode: Mode) -> Arc<Gateway> {
        let members = Members::new(cluster.client().clone());
        Arc::new(Gateway { members, mode })
    }

    /// Serves until the future is dropped.
    pub async fn serve(self: Arc<Self>, listener: TcpListener) {
        let (mut tasks, gateway) = (JoinSet::new(), self.clone());
        tasks.spawn(async move { gateway.members.probe().await });
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                // The process is out of descriptors, until a connection ends.
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            while tasks.try_join_next().is_some() {}
            let gateway = self.clone();
            let service = service_fn(move |request: Request<_>| {
                let gateway = gateway.clone();
                async move { Ok::<_, Infallible>(gateway.route(request.map(Body::new)).await) }
            });
            tasks.spawn(async move {
                // A browser closes connections whenever it likes, so errors are ignored.
                let _ = http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service)
                    .await;
            });
        }
    }

    async fn route(&self, request: Request<Body>) -> Response {
        let (parts, body) = request.into_parts();
        let (path, headers) = (parts.uri.path(), &parts.headers);
        if !is_own_origin(headers) {
            let why = "requests from other origins or for other hosts are rejected";
            return http::failed(&failure(Code::PermissionDenied, why));
        }
        if ["/", "/ui"].contains(&path) {
            return Redirect::temporary("/ui/").into_response();
        }
        let (call, local) = (path.strip_prefix(HTTP_PREFIX), path.strip_prefix(LOCAL_PREFIX));
        if call.or(local).is_none() {
            let file = path.strip_prefix("/ui/").and_then(pages::file);
            return file.unwrap_or_else(|| StatusCode::NOT_FOUND.into_response());
        }
        if parts.method != Method::POST {
            return http::post_required();
        }
        let is_admitted = match &self.mode {
            Mode::Ui(access) => access.admits(headers),
            Mode::Demo(_) => true,
        };
        let limit = if is_admitted { MAX_REQUEST_BYTES } else { 1 << 10 };
        let result = match (to_bytes(body, limit).await, call, local, &self.mode) {
            (Ok(json), _, Some("session"), Mode::Ui(access)) => return redeem(access, &json),
            _ if !is_admitted => return no_session(),
            (Err(error), ..) => Err(failure(
                Code::InvalidArgument,
                format!("cannot read the request: {error}"),
            )),
            (Ok(json), Some(name), ..) => {
                return http::respond(name, self.forward(name, headers, json)).await;
            }
            (Ok(json), _, Some(name), Mode::Demo(controls)) => {
                controls.call(name, &json, &self.cluster_for(headers)).await
            }
            _ => Err(failure(Code::Unimplemented, "there is no such call")),
        };
        result.map_or_else(|failure| http::failed(&failure), |result| succeeded(&result))
    }

    /// The cluster with the page's token, if it has logged in, and otherwise with the command's credentials.
    fn cluster_for(&self, headers: &HeaderMap) -> Cluster {
        let cluster = self.members.cluster();
        let token = headers
            .get(header::AUTHORIZATION)
            .and_then(|token| token.to_str().ok());
        match token.and_then(|token| token.parse().ok()) {
            Some(token) => cluster.with_login(Some(Arc::new(Login::with_token(token)))),
            None => cluster,
        }
    }

    /// Makes a call at a member. Dropping the frames cancels it.
    fn forward(&self, name: &str, headers: &HeaderMap, json: Bytes) -> Frames {
        let Some(kind) = http::kind(name) else {
            let unknown = failure(Code::Unimplemented, "there is no such admin call");
            return stream::iter([Frame::Error(unknown)]).boxed();
        };
        let cluster = match name {
            LoginRequest::NAME => self.members.cluster().with_login(None),
            _ => self.cluster_for(headers),
        };
        let mode = match self.mode {
            Mode::Ui(_) => "ui",
            Mode::Demo(_) => "demo",
        };
        let (name, (sender, receiver)) = (name.to_owned(), mpsc::channel(4));
        let mut task = JoinSet::new();
        task.spawn(async move {
            // A report that finds the queue full is superseded by the next one.
            let on_progress = |progress| drop(sender.try_send(Frame::Progress(progress)));
            let frame = match cluster.admin_json(&name, kind, json, &on_progress).await {
                Ok(json) if name == SessionRequest::NAME => Frame::Result(with_gateway(json, mode).into()),
                Ok(json) => Frame::Result(json.into()),
                Err(Error::Rejected(status)) if status.code() == Code::Unimplemented => {
                    Frame::Error(failure(status.code(), crate::admin::unsupported(&cluster).await))
                }
                Err(Error::Rejected(status)) => Frame::Error(failure(status.code(), status.message())),
                Err(error) => Frame::Error(failure(Code::Unavailable, error.to_string())),
            };
            let _ = sender.send(frame).await;
        });
        let frames = stream::unfold((receiver, task), |(mut receiver, task)| async move {
            Some((receiver.recv().await?, (receiver, task)))
        });
        frames.boxed()
    }
}

/// Tells the page which gateway serves it.
fn with_gateway(session: Bytes, mode: &str) -> Bytes {
    match serde_json::from_slice(&session) {
        Ok(Value::Object(mut fields)) => {
            fields.insert("gateway".to_owned(), mode.into());
            Value::Object(fields).to_string().into()
        }
        _ => session,
    }
}

fn redeem(access: &Access, json: &[u8]) -> Response {
    let request: Value = serde_json::from_slice(json).unwrap_or_default();
    match request["token"].as_str().and_then(|token| access.redeem(token)) {
        Some(session) => succeeded(&json!({ "session": session })),
        None => no_session(),
    }
}

fn succeeded(result: &Value) -> Response {
    http::succeeded(Bytes::from(result.to_string()).into())
}

fn no_session() -> Response {
    let why = "This link is invalid or was already used. Restart 'quorate ui' to get a new one.";
    (StatusCode::FORBIDDEN, http::failed(&failure(Code::Aborted, why))).into_response()
}

/// The error of a call.
pub fn failure(code: Code, message: impl Into<String>) -> Failure {
    Failure {
        code: code as u8,
        message: message.into(),
    }
}
