//! [`LenientTrailers`] serves an HTTP/1.1 request whose trailer has a bare line feed, as earlier releases did.
//!
//! hyper refuses such a request, because a proxy may disagree about where it ends, which permits request smuggling.
//! Here the line feed gets its carriage return, and the input ends with that trailer. So no later byte is ever
//! parsed as a request.

mod framing;
#[cfg(test)]
mod tests;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use framing::Framing;

/// An HTTP/1 socket whose reader gets no bare line feed in a trailer.
#[derive(Debug)]
pub struct LenientTrailers<T> {
    socket: T,
    framing: Framing,
    /// Input that was read and not passed on. It is unchanged until the reader has asked for the bare line feed.
    held: Vec<u8>,
    /// Whether only the end of the input is left.
    has_ended: bool,
}

impl<T> LenientTrailers<T> {
    /// The socket's next byte must begin a request.
    pub fn new(socket: T) -> LenientTrailers<T> {
        LenientTrailers {
            socket,
            framing: Framing::default(),
            held: Vec::new(),
            has_ended: false,
        }
    }

    /// The input that was read from the socket and not passed on.
    pub(super) fn into_unread(self) -> Vec<u8> {
        self.held
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for LenientTrailers<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (this, before) = (self.get_mut(), into.filled().len());
        while into.filled().len() == before && into.remaining() > 0 {
            if this.has_ended {
                // Closing with unread input would reset the connection, and the client might lose the response.
                let _ = Pin::new(&mut this.socket).poll_read(cx, into);
                into.set_filled(before);
                break;
            }
            if this.framing.has_ended() {
                // hyper aborts a request if the input ends before the response, but does not look while it has
                // unparsed input. An empty line between requests means nothing.
                into.put_slice(b"\n");
                this.has_ended = true;
            } else if this.held.is_empty() {
                ready!(Pin::new(&mut this.socket).poll_read(cx, into))?;
                let read = &into.filled()[before..];
                if read.is_empty() {
                    break;
                }
                let passed = this.framing.advance(read);
                this.held.extend_from_slice(&read[passed..]);
                into.set_filled(before + passed);
            } else {
                let offered = &this.held[..this.held.len().min(into.remaining())];
                match this.framing.advance(offered) {
                    0 => {
                        this.framing.insert_carriage_return();
                        into.put_slice(b"\r");
                    }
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
