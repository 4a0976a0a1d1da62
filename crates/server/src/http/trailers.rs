//! [`LenientTrailers`] serves an HTTP/1.1 request whose trailer has a bare line feed, as earlier releases did.
//!
//! hyper refuses such a request, because a proxy may disagree about where it ends, which permits request smuggling.
//! Here the line feed gets its carriage return, the connection closes after the response, and all input after
//! that trailer is discarded. So no later byte is ever parsed as a request.

mod framing;
#[cfg(test)]
mod tests;

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::{io, mem};

use futures_util::FutureExt;
use futures_util::future::Fuse;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

use framing::Framing;

/// An HTTP/1 socket whose reader gets no bare line feed in a trailer.
#[derive(Debug)]
pub struct LenientTrailers<T> {
    socket: T,
    framing: Framing,
    /// Input that was read and not passed on. It is unchanged until the reader has asked for the bare line feed.
    held: Vec<u8>,
    mode: Mode,
    /// Dangles once the [`LastRequest`] is dropped.
    serving: Weak<()>,
}

#[derive(Debug)]
enum Mode {
    /// No bare line feed has been reached. This reports the first one.
    Watching(oneshot::Sender<oneshot::Sender<()>>),
    /// Waits for the confirmation that the connection will close.
    Reported(oneshot::Receiver<()>),
    Correcting,
    /// The bytes are no longer HTTP: a WebSocket has taken the socket over.
    Transparent,
}

/// Belongs to the task that serves the HTTP connection. Dropping it turns corrections off.
#[derive(Debug)]
pub struct LastRequest {
    _serving: Arc<()>,
    reported: Fuse<oneshot::Receiver<oneshot::Sender<()>>>,
}

impl LastRequest {
    /// Ready at most once: the current request is the last, and the caller must shut the connection down gracefully.
    pub fn poll_begun(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Poll::Ready(Ok(confirm)) = self.reported.poll_unpin(cx) else {
            return Poll::Pending;
        };
        let _ = confirm.send(());
        Poll::Ready(())
    }
}

impl<T> LenientTrailers<T> {
    /// The socket's next byte must begin a request.
    pub fn new(socket: T) -> (LenientTrailers<T>, LastRequest) {
        let ((report, reported), serving) = (oneshot::channel(), Arc::new(()));
        let lenient = LenientTrailers {
            socket,
            framing: Framing::default(),
            held: Vec::new(),
            mode: Mode::Watching(report),
            serving: Arc::downgrade(&serving),
        };
        let last_request = LastRequest {
            _serving: serving,
            reported: reported.fuse(),
        };
        (lenient, last_request)
    }

    /// The input that was read from the socket and not passed on.
    pub(super) fn into_unread(self) -> Vec<u8> {
        self.held
    }

    /// Takes one step toward passing on the bare line feed that `held` begins with. The channels fail only after
    /// the [`LastRequest`] is dropped, which the caller checks before each step.
    fn poll_correct(&mut self, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<()> {
        match &mut self.mode {
            Mode::Watching(_) => {
                let (confirm, confirmed) = oneshot::channel();
                if let Mode::Watching(report) = mem::replace(&mut self.mode, Mode::Reported(confirmed)) {
                    let _ = report.send(confirm);
                }
            }
            Mode::Reported(confirmed) => {
                let _ = ready!(confirmed.poll_unpin(cx));
                self.mode = Mode::Correcting;
            }
            Mode::Correcting => {
                self.framing.insert_carriage_return();
                into.put_slice(b"\r");
            }
            Mode::Transparent => unreachable!("all input passes"),
        }
        Poll::Ready(())
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for LenientTrailers<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (this, before) = (self.get_mut(), into.filled().len());
        while into.filled().len() == before && into.remaining() > 0 {
            if this.serving.strong_count() == 0
                && let Mode::Reported(_) | Mode::Correcting = mem::replace(&mut this.mode, Mode::Transparent)
            {
                // The rest of the handshake's own trailer is no frame.
                (this.held, this.framing) = (Vec::new(), Framing::default());
            }
            let passable = |bytes: &[u8], framing: &mut Framing| match this.mode {
                Mode::Transparent => bytes.len(),
                _ => framing.advance(bytes),
            };
            if this.framing.has_ended() {
                // Later input is discarded. Reading it shows when the client has gone.
                this.held = Vec::new();
            }
            if this.held.is_empty() {
                ready!(Pin::new(&mut this.socket).poll_read(cx, into))?;
                let read = &into.filled()[before..];
                if read.is_empty() {
                    break;
                }
                let passed = passable(read, &mut this.framing);
                this.held.extend_from_slice(&read[passed..]);
                into.set_filled(before + passed);
            } else {
                let offered = &this.held[..this.held.len().min(into.remaining())];
                match passable(offered, &mut this.framing) {
                    0 => ready!(this.poll_correct(cx, into)),
                    passed => into.put_slice(this.held.drain(..passed).as_slice()),
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for LenientTrailers<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, from)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, from)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
