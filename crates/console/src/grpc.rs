//! The admin API as one gRPC method, for the command line.

use std::task::{Context, Poll};

use axum::body::Body;
use axum::http::Request;
use axum::response::Response;
use futures_util::future::{Ready, ready};
use futures_util::stream::{BoxStream, StreamExt};
use quorate_admin::wire::{Failure, Frame, GrpcFrame, GrpcRequest};
use quorate_replica::Caller;
use quorate_replica::budget::Reservation;
use tonic::codegen::Service;
use tonic::server::Grpc;
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

use crate::Console;
use crate::http::{Client, watched};

impl Console {
    /// Serves a request for [`GRPC_METHOD`](quorate_admin::wire::GRPC_METHOD).
    pub async fn serve_grpc(&self, client: &Client, request: Request<Body>) -> Response {
        let (parts, body) = request.into_parts();
        let (message, memory) = match self.receive(client, body).await {
            Ok(received) => received,
            Err(error) => return status(error.into()).into_http(),
        };
        let method = Method {
            console: self,
            client,
            call: Some((client.caller(&parts.headers), memory)),
        };
        let request = Request::from_parts(parts, Body::from(message));
        let mut grpc = Grpc::new(ProstCodec::default()).max_decoding_message_size(usize::MAX);
        grpc.server_streaming(method, request).await.map(Body::new)
    }
}

struct Method<'a> {
    console: &'a Console,
    client: &'a Client,
    call: Option<(Caller, Reservation)>,
}

impl Service<tonic::Request<GrpcRequest>> for Method<'_> {
    type Response = tonic::Response<BoxStream<'static, Result<GrpcFrame, Status>>>;
    type Error = Status;
    type Future = Ready<Result<Self::Response, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: tonic::Request<GrpcRequest>) -> Self::Future {
        let GrpcRequest { name, json } = request.into_inner();
        let (caller, memory) = self.call.take().expect("a request has one call");
        let frames = watched(self.console.call(caller, name, json, memory), self.client);
        ready(Ok(tonic::Response::new(frames.map(encode).boxed())))
    }
}

fn encode(frame: Frame<bytes::Bytes>) -> Result<GrpcFrame, Status> {
    let (is_result, json) = match frame {
        Frame::Progress(progress) => {
            let json = serde_json::to_vec(&progress).expect("progress is valid JSON");
            (false, json.into())
        }
        Frame::Result(json) => (true, json),
        Frame::Error(failure) => return Err(status(failure)),
    };
    Ok(GrpcFrame { is_result, json })
}

fn status(failure: Failure) -> Status {
    Status::new(Code::from_i32(failure.code.into()), failure.message)
}
