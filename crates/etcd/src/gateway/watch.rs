//! The body of a watch as lines of JSON. Watchers share their events, but each has its own JSON. So a response is
//! encoded in small pieces, only as fast as the transport writes them. The pieces of a line are one HTTP chunk.

use std::fmt::{self, Write};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use quorate_kv::watch::{Format, Slice, WatchResponse};
use quorate_kv::{Event, EventKind, KeyValue};
use quorate_member::budget::Reservation;
use quorate_proto::json;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

use super::chunks::Chunking;
use super::encoder::append_base64;
use super::lines::only_error;
use crate::grpc::{Api, FramedResponse};
use crate::transfer::holding;

/// A longer line is sent in pieces of about this size.
const PIECE: usize = 16 << 10;
/// Where pieces cannot be joined, a line of up to this size is built as a whole.
const MAX_WHOLE: usize = 256 << 10;
/// The most bytes that the transport may hold, unless they are one line.
const WINDOW: usize = 3 * PIECE;
/// Other tasks get a turn whenever this many events have been measured.
const MEASURED_AT_ONCE: usize = 1024;
/// What follows the events of a line.
const END: &[u8] = b"]}}\n";

pub(super) static FORMAT: Format = Format(|event, range, out| encode(event, true, range, out));

/// A frame, with the length of its line if it is the first of several, or with the memory of a whole line.
type Piece = io::Result<(Bytes, Option<usize>, Option<Reservation>)>;

/// A line for each response. No frame contains parts of two lines.
pub(super) fn lines<S>(api: Api, responses: S, chunking: Chunking) -> Body
where
    S: Stream<Item = Result<FramedResponse, Status>> + Send + Unpin + 'static,
{
    let (sender, pieces) = mpsc::channel(16);
    let writer = Writer {
        out: Vec::new(),
        length: None,
        api,
        max_whole: if matches!(chunking, Chunking::PerFrame) {
            MAX_WHOLE
        } else {
            PIECE
        },
        memory: None,
        is_inside_line: false,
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
    Body::from_stream(ReceiverStream::new(pieces).then(move |piece: Piece| {
        let chunking = chunking.clone();
        async move {
            let (bytes, length, _memory) = piece?;
            if let Some(length) = length {
                chunking.join(length).await;
            }
            io::Result::Ok(bytes)
        }
    }))
}

/// Writes the same bytes as [`json::encode`].
struct Writer {
    out: Vec<u8>,
    /// The length of the current line, until its first piece is sent.
    length: Option<usize>,
    api: Api,
    max_whole: usize,
    memory: Option<Reservation>,
    /// Whether a line is being sent in pieces.
    is_inside_line: bool,
    window: Arc<Semaphore>,
    sender: mpsc::Sender<Piece>,
}

impl Writer {
    async fn run(mut self, mut responses: impl Stream<Item = Result<FramedResponse, Status>> + Unpin) {
        let error = loop {
            match responses.next().await {
                Some(Ok(framed)) => match framed.response().events.slice() {
                    Some(slice) => self.slice(&framed, slice).await,
                    None => self.response(&framed).await,
                },
                end => break end.and_then(Result::err),
            }
        };
        if self.is_inside_line {
            // This aborts the response, so that it is not taken for complete.
            let _ = self.sender.send(Err(io::ErrorKind::UnexpectedEof.into())).await;
        } else if let Some(status) = error {
            self.out = only_error(&status).into();
            self.flush().await;
        }
    }

    async fn response(&mut self, framed: &FramedResponse) {
        let WatchResponse { events, prev_kv, .. } = framed.response();
        if events.is_empty() {
            self.head(framed);
            self.out.extend_from_slice(b"}\n");
            return self.flush().await;
        }
        let all = || -> Box<dyn Iterator<Item = &Arc<Event>> + Send> { Box::new(events.iter()) };
        // Few events are one piece, so they need not be measured.
        let mut length = None;
        if events.bytes() > PIECE {
            for (n, event) in (1..).zip(all()) {
                *length.get_or_insert(0) += encode(event, *prev_kv, 0..0, &mut self.out);
                if n % MEASURED_AT_ONCE == 0 {
                    tokio::task::yield_now().await;
                }
            }
        }
        self.begin(framed, length).await;
        let piece = if self.is_inside_line {
            PIECE
        } else {
            usize::MAX / 2
        };
        // The first event has no comma.
        let mut from = 1;
        for event in all() {
            loop {
                let end = from + piece.saturating_sub(self.out.len());
                if encode(event, *prev_kv, from..end, &mut self.out) <= end {
                    break;
                }
                self.flush().await;
                from = end;
            }
            from = 0;
        }
        self.end().await;
    }

    async fn slice(&mut self, framed: &FramedResponse, slice: &Slice) {
        let is_first = slice.offset == 0;
        if is_first {
            self.begin(framed, Some(slice.total)).await;
        }
        for piece in slice.bytes[usize::from(is_first)..].chunks(PIECE) {
            self.out.extend_from_slice(piece);
            if self.is_inside_line {
                self.flush().await;
            }
        }
        if slice.offset + slice.bytes.len() == slice.total {
            self.end().await;
        }
    }

    fn head(&mut self, framed: &FramedResponse) {
        self.out.extend_from_slice(br#"{"result":"#);
        self.out.extend(json::encode(&framed.head()));
    }

    /// Begins a line whose events have this length, with a comma before each.
    async fn begin(&mut self, framed: &FramedResponse, length: Option<usize>) {
        self.head(framed);
        // The events are the last field, so they go before the closing brace.
        self.out.pop();
        self.out.extend_from_slice(br#","events":["#);
        let Some(length) = length.map(|length| self.out.len() + length - 1 + END.len()) else {
            return;
        };
        if length > self.max_whole {
            (self.length, self.is_inside_line) = (Some(length), true);
        } else if length > PIECE {
            // A client gets more memory only when it has read the previous lines.
            drop(self.window.acquire_many(WINDOW as u32).await);
            self.memory = Some(self.api.budget().reserve_response(length).await);
            self.out.reserve(length);
        }
    }

    async fn end(&mut self) {
        self.out.extend_from_slice(END);
        self.is_inside_line = false;
        self.flush().await;
    }

    async fn flush(&mut self) {
        let piece = std::mem::take(&mut self.out);
        let permits = self
            .window
            .clone()
            .acquire_many_owned(piece.len().min(WINDOW) as u32);
        let permits = permits.await.expect("it is never closed");
        let piece = (
            holding(piece.into(), permits),
            self.length.take(),
            self.memory.take(),
        );
        // If the client is gone, this task is about to end.
        let _ = self.sender.send(Ok(piece)).await;
    }
}

/// Like a [`Format`], for a comma and the JSON of an event.
fn encode(event: &Event, prev_kv: bool, range: Range<usize>, out: &mut Vec<u8>) -> usize {
    let mut json = Excerpt {
        range,
        length: 0,
        out,
    };
    json.text(match event.kind {
        EventKind::Put => r#",{"kv":"#,
        EventKind::Delete => r#",{"type":"DELETE","kv":"#,
    });
    json.key_value(&event.kv);
    if let Some(previous) = event.prev_kv.as_ref().filter(|_| prev_kv) {
        json.text(r#","prev_kv":"#);
        json.key_value(previous);
    }
    json.text("}");
    json.length
}

/// Measures a text, and writes only a range of it.
struct Excerpt<'a> {
    range: Range<usize>,
    length: usize,
    out: &'a mut Vec<u8>,
}

impl Excerpt<'_> {
    /// Counts the next bytes, and returns which of them to write.
    fn advance(&mut self, length: usize) -> Range<usize> {
        let before = self.length;
        self.length += length;
        let within = |at: usize| at.saturating_sub(before).min(length);
        within(self.range.start)..within(self.range.end)
    }

    fn text(&mut self, text: &str) {
        let range = self.advance(text.len());
        self.out.extend_from_slice(&text.as_bytes()[range]);
    }

    fn key_value(&mut self, kv: &KeyValue) {
        self.base64(r#"{"key":""#, &kv.key);
        self.number("create_revision", kv.create_revision);
        self.number("mod_revision", kv.mod_revision);
        self.number("version", kv.version);
        if !kv.value.is_empty() {
            self.base64(r#","value":""#, &kv.value);
        }
        self.number("lease", kv.lease);
        self.text("}");
    }

    fn number(&mut self, name: &str, value: i64) {
        if value != 0 {
            write!(self, r#","{name}":"{value}""#).expect("an excerpt takes all text");
        }
    }

    fn base64(&mut self, before: &str, bytes: &[u8]) {
        self.text(before);
        let range = self.advance(bytes.len().div_ceil(3) * 4);
        if !range.is_empty() {
            // Three bytes become four characters, and the range may cut these groups.
            let start = self.out.len();
            append_base64(
                &bytes[range.start / 4 * 3..bytes.len().min(range.end.div_ceil(4) * 3)],
                self.out,
            );
            self.out.drain(start..start + range.start % 4);
            self.out.truncate(start + range.len());
        }
        self.text("\"");
    }
}

impl Write for Excerpt<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.text(text);
        Ok(())
    }
}
