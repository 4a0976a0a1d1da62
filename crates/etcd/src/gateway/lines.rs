//! Turns a stream of responses into the JSON gateway's lines.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::Frame;
use prost::{Message, Name};
use quorate_proto::json;
use tokio::task::JoinSet;
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

use crate::grpc::Api;
use crate::transfer::off_thread;

/// A longer message is not converted from or to JSON on an async thread.
pub(super) const MAX_INLINE: usize = 128 << 10;

/// Responses as lines of JSON. Each is `{"result":…}`, and an error at the end is `{"error":…}`.
pub(super) struct Lines<S> {
    responses: S,
    api: Api,
    /// Encodes a large response. It is a task, so that a client that does not read holds no turn of the workers.
    encoding: JoinSet<Result<Bytes, Status>>,
    ended: bool,
}

impl<S> Lines<S> {
    pub fn new(api: &Api, responses: S) -> Lines<S> {
        Lines {
            responses,
            api: api.clone(),
            encoding: JoinSet::new(),
            ended: false,
        }
    }
}

impl<S, M> http_body::Body for Lines<S>
where
    S: Stream<Item = Result<M, Status>> + Unpin,
    M: Message + Name + 'static,
{
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        let result = |message: M| wrapped(r#"{"result":"#, &json::encode(&message));
        let line = loop {
            if let Some(line) = std::task::ready!(self.encoding.poll_join_next(cx)) {
                break line.unwrap_or_else(|error| Err(Status::internal(error.to_string())));
            }
            match std::task::ready!(Pin::new(&mut self.responses).poll_next(cx)) {
                None => return Poll::Ready(None),
                Some(Ok(message)) if message.encoded_len() > MAX_INLINE => {
                    let api = self.api.clone();
                    self.encoding
                        .spawn(async move { off_thread(&api, move || result(message)).await });
                }
                Some(response) => break response.map(result),
            }
        };
        self.ended = line.is_err();
        let line = line.unwrap_or_else(|status| only_error(&status));
        Poll::Ready(Some(Ok(Frame::data(line))))
    }
}

/// The line of a stream that fails before its first response.
pub(super) fn only_error(status: &Status) -> Bytes {
    wrapped(r#"{"error":"#, &error(status))
}

fn wrapped(open: &str, inner: &[u8]) -> Bytes {
    Bytes::from([open.as_bytes(), inner, b"}\n"].concat())
}

pub(super) fn error(status: &Status) -> Vec<u8> {
    let message = serde_json::Value::from(status.message());
    format!(r#"{{"code":{},"message":{message}}}"#, status.code() as i32).into_bytes()
}

/// Waits for the first response, so that an error before it can still set the HTTP status. Returns the stream
/// with that response.
pub(super) async fn first<S, M>(
    mut responses: S,
) -> Result<impl Stream<Item = Result<M, Status>> + Unpin, Status>
where
    S: Stream<Item = Result<M, Status>> + Unpin,
    M: Unpin,
{
    match responses.next().await {
        Some(Err(status)) => Err(status),
        first => Ok(tokio_stream::iter(first).chain(responses)),
    }
}
