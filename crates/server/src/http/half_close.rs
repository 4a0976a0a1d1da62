//! Serves HTTP/1 clients that shut down their sending side after the request, as `nc` does.
//!
//! Such a client looks like one that has gone. hyper can either abort its request or never notice, which would keep
//! abandoned blocking queries for minutes. So hyper ignores the end of the input, and the request watches for it.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::listener::ByteStream;

/// A stream whose clones can see its end. Only one task may use them.
#[derive(Clone)]
pub(super) struct Peekable(Arc<Mutex<Inner>>);

struct Inner {
    stream: Box<dyn ByteStream>,
    peeked: Option<u8>,
}

impl Peekable {
    pub fn new(stream: Box<dyn ByteStream>) -> Peekable {
        Peekable(Arc::new(Mutex::new(Inner { stream, peeked: None })))
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Completes when the client has ended its input, or the connection has failed.
    pub fn poll_end(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let (mut inner, mut byte) = (self.lock(), [0]);
        if inner.peeked.is_none() {
            let mut buffer = ReadBuf::new(&mut byte);
            ready!(Pin::new(&mut inner.stream).poll_read(cx, &mut buffer))?;
            let [byte] = buffer.filled() else {
                return Poll::Ready(Ok(()));
            };
            inner.peeked = Some(*byte);
            // The connection may be waiting for this byte.
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

impl AsyncRead for Peekable {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut inner = self.lock();
        let Some(byte) = inner.peeked.take_if(|_| buffer.remaining() > 0) else {
            return Pin::new(&mut inner.stream).poll_read(cx, buffer);
        };
        buffer.put_slice(&[byte]);
        // Otherwise a body would arrive one byte at a time. An error ends the next read too.
        let _ = Pin::new(&mut inner.stream).poll_read(cx, buffer);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Peekable {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.lock().stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.lock().stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.lock().stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.lock().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.lock().stream).poll_shutdown(cx)
    }
}
