//! The Watch service connects a client's stream with the replica, which decides what is delivered when. The
//! generated server would encode every event anew for every watcher, so the call is served by hand.

mod body;
mod framing;

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{self, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use quorate_kv::convert;
use quorate_kv::watch::Format;
use quorate_member::{Caller, WatchControl, WatchStream};
use quorate_proto::etcdserverpb as pb;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_stream::{Stream, StreamExt};
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::codegen::http::{self, HeaderMap, HeaderValue, header};
use tonic::codegen::{BoxFuture, Service};
use tonic::metadata::MetadataValue;
use tonic::server::NamedService;
use tonic::{Status, Streaming};
use tonic_prost::ProstDecoder;

use super::Api;
use crate::caller;
use crate::errors::status;
use body::WatchBody;
use framing::FrameSink;
pub(crate) use framing::{FORMAT, FrameCache, FramedResponse};

/// The service's only call.
pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// How long the response's headers wait for a first request.
const FIRST_REQUEST: Duration = Duration::from_millis(10);

/// The headers also wait for up to this many requests that have arrived with the first. No answer is read before the
/// headers, so this must be below the limit on a stream's unread answers.
const FIRST_REQUESTS: usize = 128;

/// The Watch service as gRPC.
#[derive(Clone)]
pub(super) struct WatchService {
    api: Api,
    /// The largest request.
    limit: usize,
}

impl WatchService {
    pub fn new(api: Api, limit: usize) -> WatchService {
        WatchService { api, limit }
    }

    async fn watch(self, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        if request.uri().path() != WATCH {
            return Err(Status::unimplemented(""));
        }
        let encoding = encoding(request.headers())?;
        let (mut parts, body) = request.into_parts();
        let caller = caller::from_metadata(&parts.headers, parts.extensions.remove());
        let requests = Streaming::new_request(ProstDecoder::default(), body, encoding, Some(self.limit));
        let responses = self.api.open_watch(&FORMAT, requests, caller).await?;
        let mut response = http::Response::new(Body::new(WatchBody::new(responses)));
        let kind = HeaderValue::from_static("application/grpc");
        response.headers_mut().insert(header::CONTENT_TYPE, kind);
        Ok(response)
    }
}

impl NamedService for WatchService {
    const NAME: &'static str = pb::watch_server::SERVICE_NAME;
}

impl Service<http::Request<Body>> for WatchService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _: &mut task::Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let watch = self.clone().watch(request);
        Box::pin(async move { Ok(watch.await.unwrap_or_else(Status::into_http)) })
    }
}

/// How the requests are compressed. Any other encoding is refused with the words of the other services.
pub(super) fn encoding(headers: &HeaderMap) -> Result<Option<CompressionEncoding>, Status> {
    let Some(encoding) = headers.get("grpc-encoding") else {
        return Ok(None);
    };
    match encoding.as_bytes() {
        b"identity" => Ok(None),
        b"gzip" => Ok(Some(CompressionEncoding::Gzip)),
        other => {
            let text = format!(
                "Content is compressed with `{}` which isn't supported",
                String::from_utf8_lossy(other)
            );
            let mut status = Status::unimplemented(text);
            let accepted = MetadataValue::from_static("gzip,identity");
            status.metadata_mut().insert("grpc-accept-encoding", accepted);
            Err(status)
        }
    }
}

impl Api {
    /// Opens a watch stream over any source of requests. The end of the requests does not end the stream,
    /// since a client without further requests may still listen. Dropping the receiver ends it.
    /// Large responses come in slices of `format`.
    pub async fn open_watch<R>(
        &self,
        format: &'static Format,
        mut requests: R,
        caller: Caller,
    ) -> Result<Responses, Status>
    where
        R: Stream<Item = Result<pb::WatchRequest, Status>> + Send + Unpin + 'static,
    {
        let sink = FrameSink(self.shared.clone(), format);
        let (control, stream) = self.handles().etcd.watch(caller, sink).await.map_err(status)?;
        let (failed, request_error) = oneshot::channel();
        let (begin, begun) = oneshot::channel::<()>();
        tokio::spawn(async move {
            tokio::select! {
                forwarded = forward(&mut requests, &control, begin) => if let Err(status) = forwarded {
                    // The request is malformed or the client is gone.
                    let _ = failed.send(status);
                    control.close().await;
                },
                () = control.dropped() => {}
            }
        });
        // etcd sends the headers with the first response, so some clients take them to mean that their watcher exists.
        let _ = begun.await;
        Ok(Responses {
            stream,
            request_error,
            encoding: None,
        })
    }
}

/// Drops `begin` when the first requests have been forwarded, or none has come in time.
async fn forward<R>(requests: R, control: &WatchControl, begin: oneshot::Sender<()>) -> Result<(), Status>
where
    R: Stream<Item = Result<pb::WatchRequest, Status>> + Unpin,
{
    let mut requests = requests.fuse();
    if let Ok(Some(first)) = tokio::time::timeout(FIRST_REQUEST, requests.next()).await {
        forward_one(first?, control).await;
        for _ in 0..FIRST_REQUESTS {
            let Some(Some(request)) = requests.next().now_or_never() else {
                break;
            };
            forward_one(request?, control).await;
        }
    }
    drop(begin);
    while let Some(request) = requests.next().await {
        forward_one(request?, control).await;
    }
    Ok(())
}

async fn forward_one(request: pb::WatchRequest, control: &WatchControl) {
    use pb::watch_request::RequestUnion;
    match request.request_union {
        Some(RequestUnion::CreateRequest(create)) => control.create(convert::watch(create)).await,
        Some(RequestUnion::CancelRequest(cancel)) => control.cancel(cancel.watch_id).await,
        Some(RequestUnion::ProgressRequest(_)) => control.request_progress().await,
        // etcd ignores a request that asks for nothing.
        None => {}
    }
}

/// The responses of one watch stream. The last item is always an error: only the client ends a watch without.
pub(crate) struct Responses {
    stream: WatchStream<FramedResponse>,
    /// Why [`forward`] closed the stream.
    request_error: oneshot::Receiver<Status>,
    /// The next response, if it is large.
    encoding: Option<JoinHandle<FramedResponse>>,
}

impl Stream for Responses {
    type Item = Result<FramedResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(encoding) = &mut self.encoding {
            let encoded = ready!(Pin::new(encoding).poll(cx));
            self.encoding = None;
            return Poll::Ready(Some(encoded.map_err(|error| Status::internal(error.to_string()))));
        }
        Poll::Ready(match ready!(Pin::new(&mut self.stream).poll_next(cx)) {
            Some(Ok(response)) if response.is_large() => {
                self.encoding = Some(tokio::task::spawn_blocking(|| response.encoded()));
                return self.poll_next(cx);
            }
            Some(response) => Some(response.map_err(status)),
            None => self.request_error.try_recv().ok().map(Err),
        })
    }
}
