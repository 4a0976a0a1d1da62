//! [`LenientTrailers`] serves an HTTP/1.1 request whose trailer has a bare line feed, as earlier releases did.
//!
//! hyper refuses such a request, because a proxy may disagree about where it ends, which permits request smuggling.
//! Here the line feed gets its carriage return, the connection closes after the response, and all input after
//! that trailer is discarded. So no later byte is ever parsed as a request.

mod framing;
#[cfg(test)]
mod tests;

use std::future::pending;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::{io, mem};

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
}

#[derive(Debug)]
enum Mode {
    /// No bare line feed has been reached. This reports the first one.
    Watching(oneshot::Sender<oneshot::Sender<()>>),
    /// Waits for the confirmation that the connection will close.
    Reported(oneshot::Receiver<()>),
    Correcting,
    /// Nobody confirmed, so the bytes are not HTTP: a WebSocket has taken the socket over.
    Transparent,
}

impl<T> LenientTrailers<T> {
    /// The socket's next byte must begin a request. When the future completes, the current request is the last,
    /// and the caller must shut the connection down gracefully. Dropping the future turns corrections off.
    pub fn new(socket: T) -> (LenientTrailers<T>, impl Future<Output = ()> + use<T>) {
        let (report, reported) = oneshot::channel();
        let lenient = LenientTrailers {
            socket,
            framing: Framing::default(),
            held: Vec::new(),
            mode: Mode::Watching(report),
        };
        let last_request = async {
            match reported.await {
                Ok(confirm) => _ = confirm.send(()),
                Err(_) => pending().await,
            }
        };
        (lenient, last_request)
    }

    /// The input that was read from the socket and not passed on.
    pub(super) fn into_unread(self) -> Vec<u8> {
        self.held
    }

    /// Takes one step toward passing on the bare line feed that `held` begins with.
    fn poll_correct(&mut self, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<()> {
        match &mut self.mode {
            Mode::Watching(_) => {
                let (confirm, confirmed) = oneshot::channel();
                if let Mode::Watching(report) = mem::replace(&mut self.mode, Mode::Reported(confirmed)) {
                    // A failure drops `confirm`, which the next step notices.
                    let _ = report.send(confirm);
                }
            }
            Mode::Reported(confirmed) => {
                let confirmed = ready!(Pin::new(confirmed).poll(cx));
                self.mode = confirmed.map_or(Mode::Transparent, |()| Mode::Correcting);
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
