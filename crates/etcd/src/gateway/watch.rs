//! The body of a watch as lines of JSON. Watchers share their events, but each has its own JSON. So a response is
//! encoded only as fast as the transport writes it: in small pieces, or as a whole once there is memory for that.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use quorate_proto::json;
use quorate_proto::mvccpb::{Event, KeyValue, event::EventType};
use quorate_replica::budget::Reservation;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

use super::body::only_error;
use super::encoder::{append_base64, number};
use crate::grpc::{Api, FramedResponse};
use crate::transfer::holding;

/// A shorter line is never split, because some clients parse each HTTP chunk as one response.
const MAX_WHOLE: usize = 256 << 10;
/// The least and the most JSON of a version, besides its key and value.
const MIN_OVERHEAD: usize = 32;
const MAX_OVERHEAD: usize = 192;
/// A longer line is sent in pieces of about this size.
const PIECE: usize = 16 << 10;
/// The most bytes that the transport may hold, unless they are one line.
const WINDOW: usize = 3 * PIECE;
/// Keys and values are encoded in steps of this size. It is a multiple of 3, so only the last step is padded.
const STEP: usize = 3 << 10;

/// A line for each response. No frame contains parts of two lines.
pub(super) fn lines<S>(api: Api, responses: S) -> Body
where
    S: Stream<Item = Result<FramedResponse, Status>> + Send + Unpin + 'static,
{
    let (sender, pieces) = mpsc::channel(16);
    let writer = Writer {
        api,
        out: Vec::new(),
        memory: None,
        is_split: false,
        window: Arc::new(Semaphore::new(WINDOW)),
        sender: sender.clone(),
    };
    tokio::spawn(async move {
        tokio::select! {
            () = writer.run(responses) => {}
            () = sender.closed() => {}
        }
    });
    // The reader of the body charges each frame to the budget.
    Body::from_stream(ReceiverStream::new(pieces).map(|(piece, _memory)| Ok::<_, Infallible>(piece)))
}

/// The memory for the events of a response in one line, or `None` if that would certainly exceed [`MAX_WHOLE`].
fn whole_size(response: &FramedResponse) -> Option<usize> {
    let (mut bytes, mut versions) = (0, 0);
    for kv in response
        .event_messages()
        .flat_map(|event| [event.kv, event.prev_kv])
        .flatten()
    {
        bytes += (kv.key.len() + kv.value.len()) / 3 * 4;
        versions += 1;
        if bytes + versions * MIN_OVERHEAD > MAX_WHOLE {
            return None;
        }
    }
    Some(bytes + versions * MAX_OVERHEAD)
}

/// Writes the same bytes as [`json::encode`].
struct Writer {
    api: Api,
    out: Vec<u8>,
    memory: Option<Reservation>,
    /// Whether the current line is sent in pieces.
    is_split: bool,
    window: Arc<Semaphore>,
    sender: mpsc::Sender<(Bytes, Option<Reservation>)>,
}

impl Writer {
    async fn run(mut self, mut responses: impl Stream<Item = Result<FramedResponse, Status>> + Unpin) {
        while let Some(response) = responses.next().await {
            match response {
                Ok(response) => self.response(&response).await,
                Err(status) => {
                    self.out = only_error(&status).into();
                    return self.flush().await;
                }
            }
        }
    }

    async fn response(&mut self, response: &FramedResponse) {
        let size = whole_size(response);
        self.is_split = size.is_none();
        if let Some(bytes) = size.filter(|bytes| *bytes > PIECE) {
            // A client gets more memory only when it has read the previous lines.
            drop(self.window.acquire_many(WINDOW as u32).await);
            self.memory = Some(self.api.budget().reserve_response(bytes).await);
        }
        self.text(r#"{"result":"#);
        self.out.extend(json::encode(&response.head()));
        self.out.reserve(size.unwrap_or(0) + MAX_OVERHEAD);
        // The events are the last field, so they go before the closing brace.
        self.out.pop();
        let mut has_events = false;
        for event in response.event_messages() {
            self.text(if has_events { "," } else { r#","events":["# });
            self.event(event).await;
            has_events = true;
        }
        self.text(if has_events { "]}}\n" } else { "}}\n" });
        self.flush().await;
    }

    async fn event(&mut self, event: Event) {
        self.text(match event.r#type() {
            EventType::Put => r#"{"kv":"#,
            EventType::Delete => r#"{"type":"DELETE","kv":"#,
        });
        self.key_value(event.kv.expect("an event has a key")).await;
        if let Some(previous) = event.prev_kv {
            self.text(r#","prev_kv":"#);
            self.key_value(previous).await;
        }
        self.text("}");
    }

    async fn key_value(&mut self, kv: KeyValue) {
        self.base64(r#"{"key":""#, &kv.key).await;
        number("create_revision", kv.create_revision, &mut self.out);
        number("mod_revision", kv.mod_revision, &mut self.out);
        number("version", kv.version, &mut self.out);
        if !kv.value.is_empty() {
            self.base64(r#","value":""#, &kv.value).await;
        }
        number("lease", kv.lease, &mut self.out);
        self.text("}");
    }

    async fn base64(&mut self, before: &str, bytes: &[u8]) {
        self.text(before);
        for step in bytes.chunks(STEP) {
            append_base64(step, &mut self.out);
            if self.is_split && self.out.len() >= PIECE {
                self.flush().await;
            }
        }
        self.text("\"");
    }

    fn text(&mut self, text: &str) {
        self.out.extend_from_slice(text.as_bytes());
    }

    async fn flush(&mut self) {
        let piece = std::mem::take(&mut self.out);
        let permits = self
            .window
            .clone()
            .acquire_many_owned(piece.len().min(WINDOW) as u32);
        let permits = permits.await.expect("it is never closed");
        // If the client is gone, this task is about to end.
        let _ = self
            .sender
            .send((holding(piece.into(), permits), self.memory.take()))
            .await;
    }
}
