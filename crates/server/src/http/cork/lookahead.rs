//! Reads ahead of the HTTP layer, and puts bytes back for it.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

use super::{Cork, Inner};

impl<T: AsyncRead + Unpin> Inner<T> {
    /// Returns false at the end of the input.
    fn poll_read_ahead(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        // Most requests fit. hyper doubles its buffer if a head takes two reads.
        let mut bytes = [std::mem::MaybeUninit::uninit(); 2048];
        let mut bytes = ReadBuf::uninit(&mut bytes);
        ready!(Pin::new(&mut self.socket).poll_read(cx, &mut bytes))?;
        self.unread.extend_from_slice(bytes.filled());
        Poll::Ready(Ok(!bytes.filled().is_empty()))
    }
}

impl<T: AsyncRead + Unpin> Cork<T> {
    /// Whether the input begins with `prefix`.
    pub fn poll_starts_with(&self, cx: &mut Context<'_>, prefix: &[u8]) -> Poll<io::Result<bool>> {
        let mut inner = self.lock();
        while inner.unread.len() < prefix.len()
            && prefix.starts_with(&inner.unread)
            && ready!(inner.poll_read_ahead(cx))?
        {}
        Poll::Ready(Ok(inner.unread.starts_with(prefix)))
    }

    /// Completes when the client has ended its input, or the connection has failed.
    ///
    /// An HTTP/1 client that shuts down its sending side after the request, as `nc` does, looks like one that has gone.
    /// hyper can either abort its request or never notice, which would keep abandoned blocking queries for minutes. So
    /// hyper ignores the end of the input, and the request watches for it.
    pub fn poll_end(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.lock();
        // A parked query has no HTTP layer that would notice. The error stays, to end the connection too.
        if let Some(error) = &inner.failed {
            return Poll::Ready(Err(error.kind().into()));
        }
        if inner.unread.is_empty() {
            if !ready!(inner.poll_read_ahead(cx))? {
                return Poll::Ready(Ok(()));
            }
            // The connection may be waiting for these bytes.
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Makes these bytes the next to be read.
    pub fn put_back(&self, bytes: &[u8]) {
        self.lock().unread.splice(..0, bytes.iter().copied());
    }
}
