//! The stream of an election's leaders and their values.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::v3electionpb::LeaderResponse;
use quorate_proto::v3electionpb::election_server::Election;
use quorate_replica::Caller;
use tokio::sync::mpsc;
use tonic::body::Body;
use tonic::codegen::http::{self, HeaderValue, header};
use tonic::{Status, Streaming};
use tonic_prost::ProstDecoder;

use super::queue::{self, event_header};
use crate::grpc::{Api, ResponseStream, unary, watch};
use crate::transfer::{Held, reserve_message, trailers, within_budget};

pub(crate) const OBSERVE: &str = "/v3electionpb.Election/Observe";

type Sender = mpsc::Sender<Result<(LeaderResponse, Option<Held>), Status>>;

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
        let api = self.clone();
        tokio::spawn(async move {
            tokio::select! {
                Err(status) = api.send_leaders(&name, &caller, &out) => drop(out.send(Err(status)).await),
                () = out.closed() => {}
            }
        });
        Box::pin(stream::unfold(
            (responses, None),
            |(mut responses, held)| async move {
                // The previous response has been encoded.
                drop(held);
                Some(match responses.recv().await? {
                    Ok((leader, held)) => (Ok(leader), (responses, held)),
                    Err(status) => (Err(status), (responses, None)),
                })
            },
        ))
    }

    async fn send_leaders(&self, name: &[u8], caller: &Caller, out: &Sender) -> Result<(), Status> {
        loop {
            let (_, found, mut extensions) = within_budget(self, || self.first_in_queue(caller, name))
                .await?
                .into_parts();
            let mut from = found.header.map_or(0, |header| header.revision);
            let (header, kv) = match found.kvs.into_iter().next() {
                Some(kv) => (found.header, kv),
                None => self.next_in_queue(caller, name, from).await?,
            };
            // The key may share its allocation with the value.
            let key = Bytes::copy_from_slice(&kv.key);
            from = from.max(kv.mod_revision);
            self.send_leader(out, LeaderResponse { header, kv: Some(kv) }, extensions.remove())
                .await?;
            let mut events = self.watch_keys(caller, key, Bytes::new(), from + 1).await?;
            while let Some((header, event)) = events.next().await?
                && event.r#type == EventType::Put as i32
            {
                self.send_leader(
                    out,
                    LeaderResponse {
                        header: Some(header),
                        kv: event.kv,
                    },
                    None,
                )
                .await?;
            }
        }
    }

    async fn send_leader(
        &self,
        out: &Sender,
        leader: LeaderResponse,
        mut held: Option<Held>,
    ) -> Result<(), Status> {
        let room = out
            .reserve()
            .await
            .map_err(|_| Status::cancelled("the client is gone"))?;
        if held.is_none() {
            held = reserve_message(self, leader.encoded_len()).await?;
        }
        room.send(Ok((leader, held)));
        Ok(())
    }

    /// Waits for the first key that is put into an empty queue.
    async fn next_in_queue(
        &self,
        caller: &Caller,
        name: &[u8],
        from: i64,
    ) -> Result<(Option<pb::ResponseHeader>, quorate_proto::mvccpb::KeyValue), Status> {
        let (key, range_end) = queue::range(name);
        let mut events = self.watch_keys(caller, key, range_end, from).await?;
        while let Some((header, event)) = events.next().await? {
            if let Some(kv) = event.kv.filter(|_| event.r#type == EventType::Put as i32) {
                return Ok((Some(event_header(header, &kv)), kv));
            }
        }
        Err(crate::errors::stopped())
    }
}
