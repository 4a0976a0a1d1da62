//! The JSON gateway, with one POST path for each method of the API. It calls the services directly, without a
//! gRPC connection.

mod body;
mod chunks;
mod encoder;
mod lines;
mod watch;
mod websocket;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::routing::any;
use bytes::Bytes;
use http_body::Body as _;
use http_body_util::BodyExt;
use prost::{Message, Name};
use quorate_member::budget::Holds;
use quorate_member::budget::Reservation;
use quorate_member::{Caller, Chunks};
use quorate_proto::etcdserverpb::auth_server::Auth;
use quorate_proto::etcdserverpb::cluster_server::Cluster;
use quorate_proto::etcdserverpb::kv_server::Kv;
use quorate_proto::etcdserverpb::lease_server::Lease;
use quorate_proto::etcdserverpb::maintenance_server::Maintenance;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, SnapshotRequest, TxnRequest,
};
use quorate_proto::json;
use quorate_proto::v3electionpb::LeaderRequest;
use quorate_proto::v3electionpb::election_server::Election;
use quorate_proto::v3lockpb::lock_server::Lock;
use tokio::time::{Instant, timeout_at};
use tokio_stream::{Stream, StreamExt};
use tonic::codegen::http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE};
use tonic::codegen::http::request::Parts;
use tonic::codegen::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use tonic::{Code, Status};

use crate::caller::{self, Peer, request_from};
use crate::errors;
use crate::grpc::failures::{Attempt, FindKey, HasKey};
use crate::grpc::time_to_live::{JsonKeys, TimeToLive};
use crate::grpc::unary::nested_too_deep;
use crate::grpc::{Api, Reply, Shared, slow};
use crate::time_limit::{self, UntilDeadline};
use crate::transfer::{self, Admitted, Outgoing, SharedUpload};
pub use chunks::ChunkJoiner;
use chunks::Chunking;
use encoder::JsonEncoder;
use lines::{Lines, MAX_INLINE};

const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";

/// The memory of a decoded JSON object, and of any other element of an object or a list.
const OBJECT_BYTES: usize = 1024;
const ELEMENT_BYTES: usize = 64;

/// Marks a response whose frames may be pieces of a JSON value. A value ends with its line, or with the body.
#[derive(Clone, Copy)]
struct Fragmented;

/// The routes for everything below `/v3/` and `/v3beta/`. Unknown calls get a JSON error.
pub(crate) fn routes(shared: Arc<Shared>) -> Router {
    let paths = ["/v3/", "/v3/{*call}", "/v3beta/", "/v3beta/{*call}"];
    let add = |router: Router<_>, path| router.route(path, any(route));
    paths.into_iter().fold(Router::new(), add).with_state(shared)
}

async fn route(State(shared): State<Arc<Shared>>, request: Request<Body>) -> Response<Body> {
    let api = match request.extensions().get::<Peer>() {
        Some(peer) => Api::new(shared, peer),
        None => Api::new(shared, &Peer::default()),
    };
    // The part after the version.
    let call = request
        .uri()
        .path()
        .splitn(3, '/')
        .nth(2)
        .unwrap_or_default()
        .to_owned();
    if websocket::is_asked_for(request.headers()) {
        websocket::serve(api, call, request)
    } else {
        let response = serve(api.clone(), &call, request).await;
        response.map(|body| Body::new(Outgoing::new(body, &api).holding(holds_of(&call))))
    }
}

/// The memory that the response to this call holds while its client does not read.
fn holds_of(call: &str) -> Holds {
    match call {
        "watch" | "election/observe" => Holds::ConvertedEvents,
        "lease/keepalive" => Holds::Nothing,
        "maintenance/snapshot" => Holds::Snapshot,
        _ => Holds::Response,
    }
}

/// Reads the body of a request that needs none.
pub(crate) async fn discard(body: Body, shared: &Shared) {
    body::discard(body, limit(shared)).await;
}

/// How long a request's text may be.
fn limit(shared: &Shared) -> usize {
    // Base64 turns three bytes into four.
    shared.message_limit() / 3 * 4
}

/// A complete response.
fn text(status: StatusCode, kind: &'static str, content: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::from(content.into()));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// Whether a call takes more than one request.
fn takes_many(call: &str) -> bool {
    matches!(call, "watch" | "lease/keepalive")
}

/// Serves a call. `call` is its path without the version.
async fn serve(api: Api, call: &str, request: Request<Body>) -> Response<Body> {
    let limit = limit(&api.shared);
    let (parts, body) = request.into_parts();
    let chunking = Chunking::of(&parts);
    let caller = identify(&parts);
    let mut attempt = Attempt::begin(&api.shared.handles, &caller);
    let deadline = match parts.method {
        Method::POST => time_limit::deadline(&parts.headers),
        _ if is_known(call) => Err(Status::unimplemented("Method Not Allowed")),
        _ => Err(Status::not_found("Not Found")),
    };
    let mut response = match deadline {
        Ok(deadline) => {
            let served = dispatch(api.clone(), call, &mut attempt, body, limit, deadline, chunking);
            match deadline {
                Some(at) => timeout_at(at, served)
                    .await
                    .unwrap_or_else(|_| failed(&time_limit::exceeded())),
                None => served.await,
            }
        }
        Err(status) => {
            body::discard(body, limit).await;
            failed(&status)
        }
    };
    attempt.end(response.extensions_mut().remove::<Status>().as_ref());
    response
}

/// How to find the key of a call that has one.
fn key_finder(call: &str) -> Option<FindKey> {
    fn find<M: Message + Name + Default + HasKey + 'static>(body: Bytes) -> Option<Bytes> {
        json::decode::<M>(&body).ok()?.first_key()
    }
    Some(match call {
        "kv/range" => find::<RangeRequest>,
        "kv/put" => find::<PutRequest>,
        "kv/deleterange" => find::<DeleteRangeRequest>,
        "kv/txn" => find::<TxnRequest>,
        _ => return None,
    })
}

macro_rules! calls {
    (keys: $($key_path:literal => $start:ident,)* others: $($($path:literal)|+ => $method:ident,)*) => {
        fn is_known(call: &str) -> bool {
            matches!(call, "watch" | "lease/keepalive" | "maintenance/snapshot" | "election/observe" $(| $key_path)* $($(| $path)+)*)
                || TIME_TO_LIVE.contains(&call)
        }

        async fn unary(api: &Api, call: &str, caller: &Caller, body: Bytes, deadline: Option<Instant>) -> Result<Response<Body>, Status> {
            match call {
                $($key_path => reply(api, api.$start(caller, read(api, body).await?).await?, deadline).await,)*
                $($($path)|+ => whole(api, api.$method(request_from(caller, read(api, body).await?)).await?).await,)*
                _ if TIME_TO_LIVE.contains(&call) => match api.time_to_live(caller, read(api, body).await?, JsonKeys::new).await? {
                    TimeToLive::Message(message) => whole(api, tonic::Response::new(message)).await,
                    TimeToLive::Streamed(chunks) => Ok(of_chunks(chunks, deadline)),
                },
                _ => Err(Status::not_found("Not Found")),
            }
        }
    };
}

const TIME_TO_LIVE: [&str; 2] = ["lease/timetolive", "kv/lease/timetolive"];

calls! {
    keys:
    "kv/range" => start_range,
    "kv/deleterange" => start_delete_range,
    "kv/txn" => start_txn,
    others:
    "kv/put" => put,
    "kv/compaction" => compact,
    "lease/grant" => lease_grant,
    "lease/revoke" | "kv/lease/revoke" => lease_revoke,
    "lease/leases" | "kv/lease/leases" => lease_leases,
    "cluster/member/add" => member_add,
    "cluster/member/remove" => member_remove,
    "cluster/member/update" => member_update,
    "cluster/member/list" => member_list,
    "cluster/member/promote" => member_promote,
    "maintenance/alarm" => alarm,
    "maintenance/status" => status,
    "maintenance/defragment" => defragment,
    "maintenance/hash" => hash,
    "maintenance/hashkv" => hash_kv,
    "maintenance/transfer-leadership" => move_leader,
    "maintenance/downgrade" => downgrade,
    "auth/enable" => auth_enable,
    "auth/disable" => auth_disable,
    "auth/status" => auth_status,
    "auth/authenticate" => authenticate,
    "auth/user/add" => user_add,
    "auth/user/get" => user_get,
    "auth/user/list" => user_list,
    "auth/user/delete" => user_delete,
    "auth/user/changepw" => user_change_password,
    "auth/user/grant" => user_grant_role,
    "auth/user/revoke" => user_revoke_role,
    "auth/role/add" => role_add,
    "auth/role/get" => role_get,
    "auth/role/list" => role_list,
    "auth/role/delete" => role_delete,
    "auth/role/grant" => role_grant_permission,
    "auth/role/revoke" => role_revoke_permission,
    "lock/lock" => lock,
    "lock/unlock" => unlock,
    "election/campaign" => campaign,
    "election/proclaim" => proclaim,
    "election/leader" => leader,
    "election/resign" => resign,
}

/// The caller of a request. `Authorization` has the token, and `Grpc-Metadata-` makes any header one of gRPC.
/// As in etcd, a certificate names no user here.
fn identify(parts: &Parts) -> Caller {
    let mut metadata = HeaderMap::new();
    for (name, value) in &parts.headers {
        let grpc = name.as_str().strip_prefix("grpc-metadata-");
        let name = grpc.or((name == AUTHORIZATION).then_some("authorization"));
        if let Some(Ok(name)) = name.map(HeaderName::try_from) {
            metadata.insert(name, value.clone());
        }
    }
    let peer = parts.extensions.get::<Peer>().map(|peer| Peer {
        certificate_name: None,
        ..peer.clone()
    });
    caller::from_metadata(&metadata, peer)
}

async fn dispatch(
    api: Api,
    call: &str,
    attempt: &mut Attempt<'_>,
    body: Body,
    limit: usize,
    deadline: Option<Instant>,
    chunking: Chunking,
) -> Response<Body> {
    let (caller, upload) = (attempt.caller, SharedUpload::new(&api));
    let length = body
        .size_hint()
        .exact()
        .and_then(|length| usize::try_from(length).ok());
    let body = body.map_err(|error| Status::cancelled(format!("cannot read the request: {error}")));
    let body = Body::new(Admitted::new(
        body,
        upload.clone(),
        length.unwrap_or(limit).min(limit),
    ));
    match call {
        "watch" => match api
            .open_watch(
                &watch::FORMAT,
                messages(body, limit, upload),
                caller::without_leader_check(caller),
            )
            .await
        {
            Ok(responses) => of_lines(watch::lines(
                api,
                UntilDeadline::new(responses, deadline),
                chunking,
            )),
            Err(status) => stream_failed(&status),
        },
        "lease/keepalive" => {
            match lines::first(api.keep_alive(
                messages(body, limit, upload),
                caller::without_leader_check(caller),
            ))
            .await
            {
                Ok(responses) => streamed(&api, responses, deadline),
                // The stream has reported its failure itself.
                Err(status) => text(http_status(status.code()), JSON, lines::only_error(&status)),
            }
        }
        "maintenance/snapshot" => match collected::<SnapshotRequest>(&api, body, upload).await {
            Ok(_) => match api.send_snapshot(caller).await {
                Ok(responses) => streamed(&api, responses, deadline),
                Err(status) => stream_failed(&status),
            },
            Err(status) => stream_failed(&status),
        },
        "election/observe" => match collected::<LeaderRequest>(&api, body, upload).await {
            Ok(request) => match lines::first(api.observe_leader(request.name, caller.clone())).await {
                Ok(responses) => {
                    streamed(&api, responses, deadline).map(|body| chunks::whole_frames(body, chunking))
                }
                Err(status) => stream_failed(&status),
            },
            Err(status) => stream_failed(&status),
        },
        _ => {
            let result = match receive(&api, body, upload).await {
                Ok((body, _memory)) => {
                    let begun = std::time::Instant::now();
                    attempt.request = key_finder(call).map(|find_key| (body.clone(), find_key));
                    let result = unary(&api, call, caller, body, deadline).await;
                    slow::check(&api, caller, begun, &format!("/v3/{call}"), result.as_ref().err());
                    result
                }
                Err(status) => Err(status),
            };
            match result {
                Ok(response) => with_grpc_header(response),
                Err(status) => failed(&status),
            }
        }
    }
}

/// The text of a single request, and the memory to decode it.
async fn receive(
    api: &Api,
    body: Body,
    upload: SharedUpload,
) -> Result<(Bytes, Option<Reservation>), Status> {
    let text = body::collect(body, limit(&api.shared)).await;
    let mut memory = upload.lock().finish();
    let text = text?;
    if memory.is_some() {
        let count = |wanted: u8| text.iter().filter(|byte| **byte == wanted).count();
        let decoded = OBJECT_BYTES * count(b'{') + ELEMENT_BYTES * count(b',');
        transfer::reserve_decoded(api, &mut memory, text.len(), decoded).await?;
    }
    Ok((text, memory))
}

/// The requests of a stream. The memory for each is released when it is decoded.
fn messages<M>(
    body: Body,
    limit: usize,
    upload: SharedUpload,
) -> impl Stream<Item = Result<M, Status>> + Unpin
where
    M: Message + Name + Default + 'static,
{
    body::messages(body, limit).map(move |message| {
        upload.lock().finish();
        message
    })
}

async fn collected<M: Message + Name + Default + 'static>(
    api: &Api,
    body: Body,
    upload: SharedUpload,
) -> Result<M, Status> {
    let (text, _memory) = receive(api, body, upload).await?;
    read(api, text).await
}

async fn read<M: Message + Name + Default + 'static>(api: &Api, body: Bytes) -> Result<M, Status> {
    let decoded = if body.len() > MAX_INLINE {
        transfer::off_thread(api, move || json::decode(&body)).await?
    } else {
        json::decode(&body)
    };
    decoded.map_err(|error| {
        let text = error.to_string();
        nested_too_deep(&text).unwrap_or_else(|| Status::invalid_argument(text))
    })
}

/// The response with a message that is in memory.
async fn whole<M: Message + Name + 'static>(
    api: &Api,
    response: tonic::Response<M>,
) -> Result<Response<Body>, Status> {
    // The extensions may hold the message's memory.
    let (_, message, _extensions) = response.into_parts();
    let encoded = if message.encoded_len() > MAX_INLINE {
        transfer::off_thread(api, move || json::encode(&message)).await?
    } else {
        json::encode(&message)
    };
    Ok(text(StatusCode::OK, JSON, encoded))
}

/// The response to a request for keys. An error after its first bytes aborts it, so that it is not taken for complete.
async fn reply<M: Message + Name + 'static>(
    api: &Api,
    reply: Reply<M>,
    deadline: Option<Instant>,
) -> Result<Response<Body>, Status> {
    let download = match reply {
        Reply::Message(message) => {
            // The message may wait for a thread, and is then in memory beside its JSON.
            let length = Some(message.encoded_len()).filter(|length| *length > MAX_INLINE);
            let _memory = length.map(|length| api.budget().charge_response(3 * length));
            return whole(api, tonic::Response::new(message)).await;
        }
        Reply::Large(download) => download,
    };
    let chunks = download.encode(JsonEncoder::new(api.partial_header())).await;
    Ok(of_chunks(chunks.map_err(errors::status)?, deadline))
}

fn of_chunks(chunks: Chunks, deadline: Option<Instant>) -> Response<Body> {
    let mut response = text(StatusCode::OK, JSON, "");
    if let Some(length) = chunks.length() {
        response.headers_mut().insert(CONTENT_LENGTH, length.into());
    }
    let chunks = chunks.map(|chunk| chunk.map_err(errors::status));
    *response.body_mut() = Body::from_stream(UntilDeadline::new(chunks, deadline));
    response.extensions_mut().insert(Fragmented);
    response
}

/// A line for each response, up to the deadline.
fn streamed<S, M>(api: &Api, responses: S, deadline: Option<Instant>) -> Response<Body>
where
    S: Stream<Item = Result<M, Status>> + Send + Unpin + 'static,
    M: Message + Name + 'static,
{
    of_lines(Body::new(Lines::new(
        api,
        UntilDeadline::new(responses, deadline),
    )))
}

fn of_lines(body: Body) -> Response<Body> {
    let mut response = text(StatusCode::OK, JSON, "");
    *response.body_mut() = body;
    response.extensions_mut().insert(Fragmented);
    with_grpc_header(response)
}

/// Adds the header that etcd's gateway passes on from the gRPC response.
fn with_grpc_header(mut response: Response<Body>) -> Response<Body> {
    response.headers_mut().insert(
        "grpc-metadata-content-type",
        HeaderValue::from_static("application/grpc"),
    );
    response
}

fn failed(status: &Status) -> Response<Body> {
    failure(status, lines::error(status))
}

fn stream_failed(status: &Status) -> Response<Body> {
    failure(status, lines::only_error(status))
}

/// An error response. It carries its status, which [`serve`] reports.
fn failure(status: &Status, content: impl Into<Bytes>) -> Response<Body> {
    let mut response = text(http_status(status.code()), JSON, content);
    response.extensions_mut().insert(status.clone());
    response
}

/// The HTTP status of a gRPC code, as the gateway of etcd 3.6 maps it.
fn http_status(code: Code) -> StatusCode {
    let number = match code {
        Code::Ok => 200,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
        Code::Unauthenticated => 401,
        Code::PermissionDenied => 403,
        Code::NotFound => 404,
        Code::AlreadyExists | Code::Aborted => 409,
        Code::ResourceExhausted => 429,
        Code::Cancelled => 499,
        Code::Unknown | Code::Internal | Code::DataLoss => 500,
        Code::Unimplemented => 501,
        Code::Unavailable => 503,
        Code::DeadlineExceeded => 504,
    };
    StatusCode::from_u16(number).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}
