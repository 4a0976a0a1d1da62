//! The gRPC services. [`Api`] implements them all, and the JSON gateway calls the same methods. Each service
//! of the API has its own file; the Lock and Election services share one.

mod auth;
mod cluster;
mod concurrency;
mod downgrade;
mod encoder;
pub(crate) mod failures;
mod health;
mod kv;
mod lease;
mod maintenance;
mod repeatable;
pub(crate) mod slow;
mod snapshot;
pub(crate) mod unary;
mod watch;

use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::body::Body as AxumBody;
use futures_util::future::{Either, FutureExt};
use quorate_member::Caller;
use quorate_member::budget::{Budget, Holds, Link};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::health::health_server::HealthServer;
use quorate_proto::v3electionpb::election_server::ElectionServer;
use quorate_proto::v3lockpb::lock_server::LockServer;
use tokio_stream::Stream;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::codegen::http::{HeaderValue, Request, Response, header};
use tonic::codegen::{BoxFuture, Service};
use tonic::service::Routes;
use tonic_reflection::server::Builder as Reflection;

use crate::caller::{self, Peer};
use crate::calls::Calls;
use crate::errors::status;
use crate::handles::Handles;
use crate::time_limit::{self, Timers};
use crate::transfer::{Admitted, Outgoing};
pub(crate) use encoder::header_of;
pub(crate) use kv::Reply;
pub(crate) use lease::time_to_live;
pub use repeatable::Repeatable;
use watch::FrameCache;
pub(crate) use watch::FramedResponse;

/// What a gRPC message may have beyond the longest request: its framing and headers.
const MESSAGE_OVERHEAD: usize = 512 << 10;

/// The approximate memory of a call that waits, such as a watch or a campaign.
const CALL_BYTES: usize = 12 << 10;

pub(crate) type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The pending response to a gRPC call.
pub type GrpcResponse = BoxFuture<Response<AxumBody>, std::convert::Infallible>;

/// What the calls on one thread share.
#[derive(Clone)]
pub(crate) struct Shared {
    pub handles: Arc<Handles>,
    pub calls: Arc<Calls>,
    /// Only the task that delivers watch events takes this lock.
    pub frames: Arc<Mutex<FrameCache>>,
    pub timers: Arc<Timers>,
    pub slow_request: Duration,
}

impl Shared {
    /// How long a message of a client may be.
    pub fn message_limit(&self) -> usize {
        self.handles.max_request_bytes() + MESSAGE_OVERHEAD
    }
}

/// Every service of the API.
#[derive(Clone)]
pub(crate) struct Api {
    pub shared: Arc<Shared>,
    /// The client's address, for the log.
    pub remote: Option<SocketAddr>,
    pub link: Arc<Link>,
}

impl Api {
    pub fn new(shared: Arc<Shared>, peer: &Peer) -> Api {
        Api {
            shared,
            remote: peer.address,
            link: peer.link.clone(),
        }
    }

    pub fn budget(&self) -> &Budget {
        self.shared.handles.budget()
    }

    /// The header for an encoder, which adds the revision.
    pub fn partial_header(&self) -> pb::ResponseHeader {
        header_at(self.handles(), 0)
    }

    fn handles(&self) -> &Arc<Handles> {
        &self.shared.handles
    }

    /// A header with the store's current revision.
    fn header(&self) -> Option<pb::ResponseHeader> {
        self.header_at(self.handles().revision())
    }

    fn header_at(&self, revision: i64) -> Option<pb::ResponseHeader> {
        Some(header_at(self.handles(), revision))
    }

    /// Admits a call that is composed of several requests to the replica.
    async fn admit<T>(&self, request: tonic::Request<T>) -> Result<(T, Caller), Status> {
        let (message, caller) = caller::split(request);
        self.handles().admit(&caller).await.map_err(status)?;
        Ok((message, caller))
    }

    /// The services as routes. Unknown calls get `Unimplemented`.
    pub fn routes(&self) -> Routes {
        let limit = self.shared.message_limit();
        macro_rules! service {
            ($server:ty) => {
                <$server>::new(self.clone())
                    .max_decoding_message_size(limit)
                    .accept_compressed(CompressionEncoding::Gzip)
                    .max_encoding_message_size(usize::MAX)
            };
        }
        Routes::new(service!(pb::kv_server::KvServer<Api>))
            .add_service(watch::WatchService::new(self.clone(), limit))
            .add_service(service!(pb::lease_server::LeaseServer<Api>))
            .add_service(service!(pb::cluster_server::ClusterServer<Api>))
            .add_service(service!(pb::maintenance_server::MaintenanceServer<Api>))
            .add_service(service!(pb::auth_server::AuthServer<Api>))
            .add_service(service!(LockServer<Api>))
            .add_service(service!(ElectionServer<Api>))
            .add_service(service!(HealthServer<Api>))
            .add_service(reflection().build_v1().expect(VALID))
            .add_service(reflection().build_v1alpha().expect(VALID))
            .prepare()
    }
}

fn header_at(handles: &Handles, revision: i64) -> pb::ResponseHeader {
    pb::ResponseHeader {
        cluster_id: handles.cluster_id(),
        member_id: handles.id().0,
        revision,
        raft_term: handles.term().0,
    }
}

/// Whether a request is a gRPC call. Only the content type tells: a web page cannot send this one to another origin
/// without the server's permission.
pub fn is_grpc<B>(request: &Request<B>) -> bool {
    let kind = request.headers().get(header::CONTENT_TYPE);
    let rest = kind.and_then(|kind| kind.as_bytes().strip_prefix(b"application/grpc"));
    matches!(rest, Some([] | [b'+' | b';', ..]))
}

/// Serves a gRPC call: the common ones on the fast path, the others through `routes`.
pub(crate) fn serve(api: Api, routes: &Routes, peer: &Peer, mut request: Request<AxumBody>) -> GrpcResponse {
    let call = unary::Call::of(&request);
    // The common calls have the address from `api`. They need only the name in the client's certificate, and most
    // clients have none.
    if call.is_none() || peer.certificate_name.is_some() {
        request.extensions_mut().insert(peer.clone());
    }
    if let Some(call) = call {
        return Box::pin(unary::serve(call, api, request).map(Ok));
    }
    let uri = request.uri().clone();
    let caller = caller::from_metadata(request.headers(), Some(peer.clone()));
    let calls = api.shared.calls.clone();
    let call = calls.begin(uri.path(), request.headers());
    let deadline = match time_limit::grpc_deadline(request.headers()) {
        Ok(deadline) => deadline,
        Err(status) => {
            call.end(status.code());
            failures::record(api.handles(), &caller, &status);
            return Box::pin(std::future::ready(Ok(status.into_http())));
        }
    };
    let request = request.map(|body| Body::new(Admitted::grpc(calls.request(&call, Body::new(body)), &api)));
    let answer = if uri.path() == concurrency::OBSERVE {
        Either::Left(Box::pin(concurrency::observe(api.clone(), request)).map(Ok))
    } else if uri.path() == time_to_live::PATH {
        let served = time_to_live::serve(api.clone(), caller.clone(), request);
        Either::Right(Either::Left(Box::pin(served).map(Ok)))
    } else {
        Either::Right(Either::Right(routes.clone().call(request)))
    };
    let begun = Instant::now();
    Box::pin(async move {
        let memory = api.link.overhead(CALL_BYTES);
        let mut attempt = failures::Attempt::begin(api.handles(), &caller);
        let answer = pin!(async { answer.await.map_err(|never| match never {}) });
        let answer = api.shared.timers.until(deadline, answer).await;
        let mut response = name_unknown(
            answer.map_or_else(Status::into_http, with_etcd_status),
            uri.path(),
        );
        let held = response.extensions_mut().remove();
        if repeatable::CALLS.contains(&uri.path()) {
            response.extensions_mut().insert(Repeatable::default());
        }
        let holds = match uri.path() {
            watch::WATCH => Holds::Events,
            concurrency::OBSERVE => Holds::ConvertedEvents,
            repeatable::KEEP_ALIVE => Holds::Nothing,
            repeatable::SNAPSHOT => Holds::Snapshot,
            _ => Holds::Response,
        };
        let response = response.map(|body| {
            Body::new(
                Outgoing::new(body, &api)
                    .of_call(memory)
                    .keeping(held)
                    .holding(holds)
                    .until(deadline),
            )
        });
        let error = Status::from_header_map(response.headers()).map(|sent| {
            // Only the original has the source that explains an unknown error.
            let original = response.extensions().get::<Status>();
            let unknown = original.filter(|status| status.code() == tonic::Code::Unknown);
            unknown.cloned().unwrap_or(sent)
        });
        attempt.end(error.as_ref().filter(|status| status.code() != tonic::Code::Ok));
        slow::check(&api, &caller, begun, uri.path(), error.as_ref());
        Ok(calls.response(call, response).map(AxumBody::new))
    })
}

/// Gives a message over the limit etcd's status, `ResourceExhausted`. The gRPC library here says
/// `OutOfRange`, which etcd's clients take for a compacted revision.
fn with_etcd_status(mut response: Response<Body>) -> Response<Body> {
    let headers = response.headers_mut();
    let is =
        |name: &str, test: fn(&[u8]) -> bool| headers.get(name).is_some_and(|value| test(value.as_bytes()));
    if is("grpc-status", |code| code == b"11")
        && is("grpc-message", |text| text.starts_with(b"Error,%20decoded"))
    {
        headers.insert("grpc-status", HeaderValue::from_static("8"));
        let said = HeaderValue::from_static("grpc:%20received%20message%20larger%20than%20max");
        headers.insert("grpc-message", said);
    }
    response
}

const VALID: &str = "the build makes valid descriptors";

/// Tells clients such as `grpcurl` which calls there are.
fn reflection() -> Reflection<'static> {
    Reflection::configure().register_encoded_file_descriptor_set(quorate_proto::DESCRIPTORS)
}

/// Says in the response what is unknown, the service or its method, in the words of etcd's gRPC library. The
/// gRPC library used here gives only the code.
fn name_unknown(response: Response<Body>, path: &str) -> Response<Body> {
    let headers = response.headers();
    let is_unknown = headers.get(Status::GRPC_STATUS).is_some_and(|code| code == "12")
        && !headers.contains_key(Status::GRPC_MESSAGE);
    let Some((service, method)) = path
        .trim_start_matches('/')
        .rsplit_once('/')
        .filter(|_| is_unknown)
    else {
        return response;
    };
    let text = match quorate_proto::methods().any(|known| known.service == service) {
        true => format!("unknown method {method} for service {service}"),
        false => format!("unknown service {service}"),
    };
    Status::unimplemented(text).into_http()
}
