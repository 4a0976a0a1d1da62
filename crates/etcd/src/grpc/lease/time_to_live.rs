//! `LeaseTimeToLive`, over gRPC and JSON. A lease may have more keys than fit in memory, so they are streamed.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use prost::Message;
use prost::encoding::bytes;
use quorate_kv::{KeyValue, Operation, Part};
use quorate_member::{Caller, Chunks, Encoder, Error, Remaining};
use quorate_proto::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use quorate_proto::json;
use tonic::body::Body;
use tonic::codegen::http::{self, HeaderValue, header};
use tonic::{Status, Streaming};
use tonic_prost::ProstDecoder;

use crate::errors::status;
use crate::grpc::unary::{self, PREFIX, ResponseBody, Step};
use crate::grpc::{Api, watch};

pub(crate) const PATH: &str = "/etcdserverpb.Lease/LeaseTimeToLive";

/// The field `keys`, which is the last of the response.
const KEYS: u32 = 5;

pub(crate) enum TimeToLive {
    Message(LeaseTimeToLiveResponse),
    Streamed(Chunks),
}

/// Serves the gRPC call. The generated service would need the whole message.
pub(crate) async fn serve(api: Api, caller: Caller, request: http::Request<Body>) -> http::Response<Body> {
    let step = async {
        let (parts, body) = request.into_parts();
        let (encoding, limit) = (watch::encoding(&parts.headers)?, api.shared.message_limit());
        let mut requests = Streaming::new_request(ProstDecoder::default(), body, encoding, Some(limit));
        let request = requests
            .message()
            .await?
            .ok_or_else(|| Status::internal("Missing request message."))?;
        // A response before the end of the request would reset the stream.
        requests.trailers().await?;
        let encoder = |head: LeaseTimeToLiveResponse| GrpcKeys {
            length: head.encoded_len(),
            head,
        };
        match api.time_to_live(&caller, request, encoder).await? {
            TimeToLive::Message(message) => unary::framed(&message).map(Step::Message),
            TimeToLive::Streamed(chunks) => {
                let length = chunks.length().expect("the encoder measures");
                unary::prefix(length - PREFIX).map(|_| Step::Chunks(chunks))
            }
        }
    };
    step.await.map_or_else(Status::into_http, |step| {
        let mut response = http::Response::new(Body::new(ResponseBody(step)));
        let grpc = HeaderValue::from_static("application/grpc");
        response.headers_mut().insert(header::CONTENT_TYPE, grpc);
        response
    })
}

impl Api {
    /// `encoder` gets the response without its keys.
    pub(crate) async fn time_to_live<E: Encoder>(
        &self,
        caller: &Caller,
        LeaseTimeToLiveRequest { id, keys }: LeaseTimeToLiveRequest,
        encoder: impl FnOnce(LeaseTimeToLiveResponse) -> E,
    ) -> Result<TimeToLive, Status> {
        let found = self.handles().etcd.start_time_to_live(caller, id, keys).await;
        let (remaining, download) = found.map_err(status)?.unzip();
        let message = self.time_to_live_response(id, remaining);
        let Some(download) = download.flatten() else {
            return Ok(TimeToLive::Message(message));
        };
        match Box::pin(download.encode(encoder(message))).await {
            Err(Error::Store(quorate_kv::Error::LeaseNotFound)) => {
                Ok(TimeToLive::Message(self.time_to_live_response(id, None)))
            }
            chunks => chunks.map(TimeToLive::Streamed).map_err(status),
        }
    }

    fn time_to_live_response(&self, id: i64, remaining: Option<Remaining>) -> LeaseTimeToLiveResponse {
        let (ttl, granted_ttl, keys) =
            remaining.map_or((-1, 0, Vec::new()), |left| (left.ttl, left.granted, left.keys));
        LeaseTimeToLiveResponse {
            header: self.header(),
            id,
            ttl,
            granted_ttl,
            keys,
        }
    }
}

struct GrpcKeys {
    head: LeaseTimeToLiveResponse,
    length: usize,
}

impl Encoder for GrpcKeys {
    const MEASURES: bool = true;

    fn measure(&mut self, part: &Part) {
        if let Part::Keys(kvs) = part {
            self.length += kvs
                .iter()
                .map(|kv| bytes::encoded_len(KEYS, &kv.key))
                .sum::<usize>();
        }
    }

    fn length(&self) -> Option<usize> {
        Some(PREFIX + self.length)
    }

    fn begin(&mut self, _: Operation, _: i64, out: &mut Vec<u8>) {
        // The caller refuses a message whose length has no prefix.
        out.extend(unary::prefix(self.length).unwrap_or_default());
        out.extend(self.head.encode_to_vec());
    }

    fn key(&mut self, kv: KeyValue, out: &mut Vec<u8>) {
        bytes::encode(KEYS, &kv.key, out);
    }

    fn end(&mut self, _: bool, _: i64, _: &mut Vec<u8>) {}
}

pub(crate) struct JsonKeys {
    head: LeaseTimeToLiveResponse,
    has_keys: bool,
}

impl JsonKeys {
    pub fn new(head: LeaseTimeToLiveResponse) -> JsonKeys {
        let has_keys = false;
        JsonKeys { head, has_keys }
    }
}

impl Encoder for JsonKeys {
    const MEASURES: bool = false;

    fn measure(&mut self, _: &Part) {}

    fn length(&self) -> Option<usize> {
        None
    }

    fn begin(&mut self, _: Operation, _: i64, out: &mut Vec<u8>) {
        out.extend(json::encode(&self.head));
        assert_eq!(out.pop(), Some(b'}'), "a message is an object");
    }

    fn key(&mut self, kv: KeyValue, out: &mut Vec<u8>) {
        let has_keys = std::mem::replace(&mut self.has_keys, true);
        out.extend_from_slice(if has_keys { br#",""# } else { br#","keys":[""# });
        out.extend_from_slice(BASE64.encode(kv.key).as_bytes());
        out.push(b'"');
    }

    fn end(&mut self, _: bool, _: i64, out: &mut Vec<u8>) {
        out.extend_from_slice(if self.has_keys { b"]}" } else { b"}" });
    }
}
