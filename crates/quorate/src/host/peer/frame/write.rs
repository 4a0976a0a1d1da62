//! Frames on their way out.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_node::wire;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::{ANSWER, ENVELOPE, MESSAGE, REFUSED, REQUEST};
use crate::host::peer::outbox::Item;
use crate::host::peer::requests::RequestFrame;

/// Shorter payloads are copied together; longer ones go to the system one by one.
const COPY_BELOW: usize = 2048;
/// Slices in one vectored write.
const MAX_SLICES: usize = 256;
/// A connection that has taken nothing for this long is given up. TCP notices sooner, as a rule; other
/// transports may not.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Frames on their way out: encoded once, small pieces copied together, large ones shared.
pub(crate) struct WriteBuffer {
    pub(super) pieces: VecDeque<Bytes>,
    pub(super) tail: BytesMut,
    pub(super) timeout: Duration,
}

/// Limits the time of a write. Most complete at once, and need neither the clock nor a timer.
async fn within<T>(limit: Duration, write: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let mut write = pin!(write);
    match poll_fn(|context| Poll::Ready(write.as_mut().poll(context))).await {
        Poll::Ready(result) => result,
        Poll::Pending => timeout(limit, write).await?,
    }
}

impl Default for WriteBuffer {
    fn default() -> WriteBuffer {
        WriteBuffer {
            pieces: VecDeque::new(),
            tail: BytesMut::new(),
            timeout: WRITE_TIMEOUT,
        }
    }
}

impl WriteBuffer {
    /// Adds a frame.
    pub(crate) fn push(&mut self, item: &Item) {
        match item {
            Item::Message(message) => {
                let frame = wire::encode(message);
                self.push_parts(MESSAGE, &frame.head, &frame.parts);
            }
            Item::Envelope(envelope) => {
                let frame = envelope.encode();
                self.push_parts(ENVELOPE, &frame.head, &frame.parts);
            }
            Item::Request(RequestFrame::Request { id, request }) => {
                self.push_parts(REQUEST, &id.to_le_bytes(), std::slice::from_ref(request));
            }
            Item::Request(RequestFrame::Answer {
                id,
                answer: Some(answer),
            }) => {
                self.push_parts(ANSWER, &id.to_le_bytes(), std::slice::from_ref(answer));
            }
            Item::Request(RequestFrame::Answer { id, answer: None }) => {
                self.push_parts(REFUSED, &id.to_le_bytes(), &[]);
            }
        }
    }

    fn push_parts(&mut self, kind: u8, head: &[u8], parts: &[Bytes]) {
        let len = 1 + head.len() + parts.iter().map(Bytes::len).sum::<usize>();
        let len = u32::try_from(len).expect("frames are bounded far below 4 GiB");
        let mut crc = crc32c::crc32c_append(crc32c::crc32c(&[kind]), head);
        for part in parts {
            crc = crc32c::crc32c_append(crc, part);
        }
        self.tail.put_u32_le(len);
        self.tail.put_u32_le(crc);
        self.tail.put_u8(kind);
        self.tail.put_slice(head);
        for part in parts {
            if part.len() < COPY_BELOW {
                self.tail.put_slice(part);
            } else {
                self.pieces.push_back(self.tail.split().freeze());
                self.pieces.push_back(part.clone());
            }
        }
    }

    /// Writes everything. Returns the number of bytes.
    pub(crate) async fn write_to(&mut self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<u64> {
        self.pieces.push_back(self.tail.split().freeze());
        let mut total = 0;
        while !self.pieces.is_empty() {
            let slices: Vec<IoSlice<'_>> = self
                .pieces
                .iter()
                .take(MAX_SLICES)
                .map(|piece| IoSlice::new(piece))
                .collect();
            let written = within(self.timeout, stream.write_vectored(&slices)).await?;
            if written == 0 && slices.iter().any(|slice| !slice.is_empty()) {
                return Err(io::ErrorKind::WriteZero.into());
            }
            total += written as u64;
            self.advance(written);
        }
        within(self.timeout, stream.flush()).await?;
        Ok(total)
    }

    fn advance(&mut self, mut written: usize) {
        while let Some(front) = self.pieces.front_mut() {
            if written < front.len() {
                front.advance(written);
                return;
            }
            written -= front.len();
            self.pieces.pop_front();
        }
    }
}
