//! Sends several frames of an HTTP/1.1 response as one chunk. Clients such as etcd3gw parse each chunk of a stream as
//! one response, which may be too large for memory. The HTTP layer makes a chunk of each frame, so the connection
//! beneath it replaces their sizes with the size of the whole.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::http::Version;
use axum::http::request::Parts;
use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use tokio_stream::StreamExt;

/// Connects the responses of one connection with its socket. The gateway expects it in a request's extensions.
#[derive(Clone, Debug, Default)]
pub struct ChunkJoiner(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// The length of the chunk that a body waits to begin, or 0.
    requested: AtomicUsize,
    begun: Notify,
}

impl ChunkJoiner {
    /// The socket for the HTTP layer.
    pub fn wrap<T>(&self, io: T) -> Joining<T> {
        Joining {
            io,
            joiner: self.clone(),
            header: Bytes::new(),
            left: 0,
            frame_left: 0,
            frame_size: 0,
        }
    }
}

/// How the frames of a response become chunks.
#[derive(Clone)]
pub(super) enum Chunking {
    Joined(ChunkJoiner),
    /// Another program's HTTP server makes a chunk of each frame.
    PerFrame,
    /// The protocol has no chunks.
    None,
}

impl Chunking {
    pub fn of(request: &Parts) -> Chunking {
        match request.extensions.get::<ChunkJoiner>() {
            _ if super::websocket::is_asked_for(&request.headers) => Chunking::None,
            Some(joiner) if request.version == Version::HTTP_11 => Chunking::Joined(joiner.clone()),
            Some(_) => Chunking::None,
            None => Chunking::PerFrame,
        }
    }

    /// Makes one chunk of the next frames, which must have exactly `length` bytes. The body itself must await this, so that
    /// the HTTP layer has all earlier frames. That flushes them, and its next byte then begins a chunk.
    pub async fn join(&self, length: usize) {
        if let Chunking::Joined(ChunkJoiner(shared)) = self {
            shared.requested.store(length, SeqCst);
            shared.begun.notified().await;
        }
    }
}

/// Keeps each frame of a body in one chunk, although a large frame is sent in several transfers.
pub(super) fn whole_frames(body: Body, chunking: Chunking) -> Body {
    Body::from_stream(body.into_data_stream().then(move |frame| {
        let chunking = chunking.clone();
        async move {
            if let Ok(length @ 1..) = frame.as_ref().map(Bytes::len) {
                chunking.join(length).await;
            }
            frame
        }
    }))
}

pub struct Joining<T> {
    io: T,
    joiner: ChunkJoiner,
    /// The unwritten part of the line with the size of the whole.
    header: Bytes,
    /// The unwritten data of the whole, and of the current frame.
    left: usize,
    frame_left: usize,
    /// The digits so far of the next frame's size.
    frame_size: usize,
}

impl<T> Joining<T> {
    /// Drops the bytes before the next frame's data, and returns their number.
    fn skip_framing(&mut self, bytes: &[u8]) -> usize {
        for (at, byte) in bytes.iter().enumerate() {
            if let Some(digit) = char::from(*byte).to_digit(16) {
                self.frame_size = self.frame_size * 16 + digit as usize;
            } else if *byte == b'\n' && self.frame_size > 0 {
                self.frame_left = std::mem::take(&mut self.frame_size);
                assert!(self.frame_left <= self.left, "a chunk ends with a frame");
                return at + 1;
            }
        }
        bytes.len()
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Joining<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.left == 0 {
            return Pin::new(&mut this.io).poll_write(cx, from);
        }
        while !this.header.is_empty() {
            match ready!(Pin::new(&mut this.io).poll_write(cx, &this.header))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => this.header.advance(written),
            }
        }
        if this.frame_left == 0 {
            return Poll::Ready(Ok(this.skip_framing(from)));
        }
        let data = &from[..from.len().min(this.frame_left)];
        let written = ready!(Pin::new(&mut this.io).poll_write(cx, data))?;
        // The line break after the last frame ends the whole.
        this.left -= written;
        this.frame_left -= written;
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.left > 0
            && let Some(first) = from.iter().find(|slice| !slice.is_empty())
        {
            return self.poll_write(cx, first);
        }
        Pin::new(&mut self.io).poll_write_vectored(cx, from)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.joiner.0.requested.load(SeqCst) > 0 {
            assert_eq!(self.left, 0, "the previous chunk has been written");
            self.left = self.joiner.0.requested.swap(0, SeqCst);
            self.header = format!("{:X}\r\n", self.left).into();
            self.joiner.0.begun.notify_one();
        }
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Joining<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, into)
    }
}
