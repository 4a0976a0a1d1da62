//! The stream of an election's leaders and their values.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryFutureExt, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use quorate_member::Caller;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{Event, KeyValue};
use quorate_proto::v3electionpb::LeaderResponse;
use quorate_proto::v3electionpb::election_server::Election;
use tokio::sync::mpsc;
use tonic::body::Body;
use tonic::codegen::http::{self, HeaderValue, header};
use tonic::{Status, Streaming};
use tonic_prost::ProstDecoder;

use super::key_events::KeyEvents;
use super::queue::{self, event_header};
use crate::grpc::{Api, ResponseStream, unary, watch};
use crate::transfer::{Held, reserve_message, trailers, within_budget};

pub(crate) const OBSERVE: &str = "/v3electionpb.Election/Observe";

/// A channel allocates space for 32 items, whatever its capacity, so they are boxed.
type Sender = mpsc::Sender<Box<Result<(LeaderResponse, Option<Held>), Status>>>;

/// Serves the gRPC call. The generated service would keep a buffer for the largest value as long as the stream lasts.
pub(crate) async fn observe(api: Api, request: http::Request<Body>) -> http::Response<Body> {
    let opened = async {
        let (parts, body) = request.into_parts();
        let (encoding, limit) = (watch::encoding(&parts.headers)?, api.shared.message_limit());
        let mut requests = Streaming::new_request(ProstDecoder::default(), body, encoding, Some(limit));
        let message = requests
            .message()
            .await?
            .ok_or_else(|| Status::internal("Missing request message."))?;
        api.observe(tonic::Request::from_http(http::Request::from_parts(
            parts, message,
        )))
        .await
    };
    let leaders = match opened.await {
        Ok(leaders) => leaders.into_inner(),
        Err(status) => return status.into_http(),
    };
    // The stream ends only with an error.
    let frames = leaders.map(|leader| {
        Ok::<_, Status>(match leader.and_then(|leader| unary::framed(&leader)) {
            Ok(bytes) => Frame::data(bytes),
            Err(status) => trailers(&status),
        })
    });
    let mut response = http::Response::new(Body::new(StreamBody::new(frames)));
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

impl Api {
    /// Responds with every leader and value from now on. The stream ends with an error if the keys cannot be
    /// read any more.
    pub fn observe_leader(&self, name: Bytes, caller: Caller) -> ResponseStream<LeaderResponse> {
        let (out, responses) = mpsc::channel(1);
        // The name would keep the decoder's buffer alive.
        let (api, name) = (self.clone(), Box::<[u8]>::from(&name[..]));
        tokio::spawn(async move {
            tokio::select! {
                Err(status) = api.send_leaders(&name, &caller, &out) => drop(out.send(Box::new(Err(status))).await),
                () = out.closed() => {}
            }
        });
        Box::pin(stream::unfold(
            (responses, None),
            |(mut responses, held)| async move {
                // The previous response has been encoded.
                drop(held);
                Some(match *responses.recv().await? {
                    Ok((leader, held)) => (Ok(leader), (responses, held)),
                    Err(status) => (Err(status), (responses, None)),
                })
            },
        ))
    }

    /// The steps between the waits are boxed, to keep a waiting observer small.
    async fn send_leaders(&self, name: &[u8], caller: &Caller, out: &Sender) -> Result<(), Status> {
        loop {
            let (mut events, mut is_vacant) = Box::pin(self.send_first(name, caller, out)).await?;
            loop {
                // An event may take memory, which must not wait for the client.
                drop(Box::pin(out.reserve()).await);
                let step: BoxFuture<'_, _> = match events.next().await? {
                    Some((
                        Event {
                            r#type, kv: Some(kv), ..
                        },
                        held,
                    )) if r#type == EventType::Put as i32 => {
                        if std::mem::take(&mut is_vacant) {
                            let header = event_header(events.header, &kv);
                            Box::pin(self.follow(caller, out, header, kv, held).map_ok(Some))
                        } else {
                            Box::pin(self.send_leader(out, events.header, kv, held).map_ok(|()| None))
                        }
                    }
                    _ => break,
                };
                if let Some(of_leader) = step.await? {
                    events = of_leader;
                }
            }
        }
    }

    /// Follows the present leader. If there is none, it watches the whole queue instead, and returns true.
    async fn send_first(
        &self,
        name: &[u8],
        caller: &Caller,
        out: &Sender,
    ) -> Result<(KeyEvents<'_>, bool), Status> {
        let (_, mut found, mut extensions) = within_budget(self, || self.first_in_queue(caller, name))
            .await?
            .into_parts();
        let header = found.header.unwrap_or_default();
        if let Some(kv) = found.kvs.pop() {
            return Ok((
                self.follow(caller, out, header, kv, extensions.remove()).await?,
                false,
            ));
        }
        let (key, range_end) = queue::range(name);
        let queue = pb::WatchCreateRequest {
            range_end,
            ..after(header, key)
        };
        Ok((self.watch_keys(caller, queue).await?, true))
    }

    /// Sends a new leader, and watches its key after the header's revision.
    async fn follow(
        &self,
        caller: &Caller,
        out: &Sender,
        header: pb::ResponseHeader,
        kv: KeyValue,
        held: Option<Held>,
    ) -> Result<KeyEvents<'_>, Status> {
        // The key may share its allocation with the value.
        let key = Bytes::copy_from_slice(&kv.key);
        self.send_leader(out, header, kv, held).await?;
        self.watch_keys(caller, after(header, key)).await
    }

    async fn send_leader(
        &self,
        out: &Sender,
        header: pb::ResponseHeader,
        kv: KeyValue,
        mut held: Option<Held>,
    ) -> Result<(), Status> {
        let leader = LeaderResponse {
            header: Some(header),
            kv: Some(kv),
        };
        let room = out
            .reserve()
            .await
            .map_err(|_| Status::cancelled("the client is gone"))?;
        if held.is_none() {
            held = reserve_message(self, leader.encoded_len()).await?;
        }
        room.send(Box::new(Ok((leader, held))));
        Ok(())
    }
}

/// A watcher of a key that begins after the header's revision.
fn after(header: pb::ResponseHeader, key: Bytes) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key,
        start_revision: header.revision + 1,
        ..Default::default()
    }
}
