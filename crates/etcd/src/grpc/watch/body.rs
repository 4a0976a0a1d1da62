//! The body of a Watch call: the hub's responses as gRPC frames, as many of them together as there are, and
//! the status as trailers at the end.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body, Frame};
use tokio_stream::Stream;
use tonic::Status;
use tonic::codegen::http::HeaderMap;

use super::framing::{FramedResponse, Output};

/// Once this many bytes are gathered, the body sends them before it takes more responses.
const BATCH_BYTES: usize = 32 << 10;

/// A stream of responses as an HTTP body.
#[derive(Debug)]
pub(super) struct WatchBody<S> {
    responses: S,
    /// The frame of the only response gathered so far. Other streams may share it.
    single: Bytes,
    /// Gathered responses that are not sent yet.
    ready: Output,
    end: End,
}

#[derive(Debug)]
enum End {
    Open,
    /// The trailers must still be sent.
    Status(Status),
    Sent,
}

impl<S> WatchBody<S> {
    pub fn new(responses: S) -> WatchBody<S> {
        WatchBody {
            responses,
            single: Bytes::new(),
            ready: Output::default(),
            end: End::Open,
        }
    }
}

impl<S: Stream<Item = Result<FramedResponse, Status>> + Unpin> WatchBody<S> {
    /// Takes the responses that are ready.
    fn gather(&mut self, cx: &mut Context<'_>) {
        while matches!(self.end, End::Open) && self.ready.len() < BATCH_BYTES {
            let response = match Pin::new(&mut self.responses).poll_next(cx) {
                Poll::Pending => return,
                Poll::Ready(None) => Err(Status::ok("")),
                Poll::Ready(Some(response)) => response,
            };
            if let Err(status) = response.and_then(|response| self.add(&response)) {
                self.end = End::Status(status);
            }
        }
    }

    fn add(&mut self, response: &FramedResponse) -> Result<(), Status> {
        if let Some(frame) = response.frame()
            && self.single.is_empty()
            && self.ready.len() == 0
        {
            self.single = frame.clone();
            return Ok(());
        }
        self.ready.put(std::mem::take(&mut self.single));
        response.write_frame(&mut self.ready)
    }
}

impl<S: Stream<Item = Result<FramedResponse, Status>> + Unpin> Body for WatchBody<S> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        self.gather(cx);
        if !self.single.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.single)))));
        }
        if let Some(data) = self.ready.take() {
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        match std::mem::replace(&mut self.end, End::Sent) {
            End::Open => {
                self.end = End::Open;
                Poll::Pending
            }
            End::Status(status) => {
                let mut trailers = HeaderMap::new();
                let written = status.add_header(&mut trailers);
                Poll::Ready(Some(written.map(|()| Frame::trailers(trailers))))
            }
            End::Sent => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.end, End::Sent)
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use prost::Message;
    use quorate_proto::etcdserverpb as pb;
    use tokio_stream::iter;

    use super::*;
    use crate::grpc::watch::framing::response_with_value;

    /// Returns the messages of a body, the number of HTTP frames and the status at the end.
    async fn read(responses: Vec<Result<FramedResponse, Status>>) -> (Vec<pb::WatchResponse>, usize, String) {
        let mut body = WatchBody::new(iter(responses));
        let (mut bytes, mut frames) = (Vec::new(), 0);
        let trailers = loop {
            let frame = body
                .frame()
                .await
                .expect("trailers come first")
                .expect("no error");
            match frame.into_data() {
                Ok(data) => {
                    bytes.extend_from_slice(&data);
                    frames += 1;
                }
                Err(frame) => break frame.into_trailers().expect("data or trailers"),
            }
        };
        assert!(body.is_end_stream() && body.frame().await.is_none());
        let mut messages = Vec::new();
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            assert_eq!(rest[0], 0, "not compressed");
            let length = u32::from_be_bytes(rest[1..5].try_into().expect("four bytes")) as usize;
            let message = pb::WatchResponse::decode(&rest[5..5 + length]);
            messages.push(message.expect("a message"));
            rest = &rest[5 + length..];
        }
        let status = trailers["grpc-status"].to_str().expect("a number").to_owned();
        (messages, frames, status)
    }

    #[tokio::test]
    async fn ready_responses_are_sent_in_one_frame() {
        let responses: Vec<FramedResponse> = (0..10).map(|n| response_with_value(n, 100)).collect();
        let sent: Vec<_> = responses
            .iter()
            .cloned()
            .map(FramedResponse::into_message)
            .collect();
        let (got, frames, status) = read(responses.into_iter().map(Ok).collect()).await;
        assert_eq!(got, sent);
        assert_eq!((frames, status.as_str()), (1, "0"));
    }

    #[tokio::test]
    async fn large_events_follow_their_head_in_the_right_order() {
        let sizes = [10, 100_000, 20, 30, 50_000, 200_000];
        let responses: Vec<FramedResponse> = sizes.iter().map(|size| response_with_value(1, *size)).collect();
        let sent: Vec<_> = responses
            .iter()
            .cloned()
            .map(FramedResponse::into_message)
            .collect();
        let (got, _, _) = read(responses.into_iter().map(Ok).collect()).await;
        assert_eq!(got, sent);
    }

    #[tokio::test]
    async fn an_error_comes_after_the_responses_before_it() {
        let responses = vec![Ok(response_with_value(1, 10)), Err(Status::unavailable("gone"))];
        let (got, frames, status) = read(responses).await;
        assert_eq!((got.len(), frames, status.as_str()), (1, 1, "14"));
    }
}
