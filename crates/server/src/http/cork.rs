//! [`Cork`] gathers what a connection writes in one turn, so that it leaves in one system call. The HTTP/2
//! layer writes every frame of more than a few hundred bytes at once. Ten responses or ten watchers' events
//! on a connection would cost ten calls. [`drive`] polls the connection and writes the buffer out after each
//! poll.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// At most this many bytes gather. Beyond that, writes go out at once, and the writer waits for the peer.
const LIMIT: usize = 64 << 10;

/// The HTTP/1 layer doubles its buffer whenever a read fills it, up to 400 KiB that no budget counts.
const MAX_READ: usize = (32 << 10) - 1;

/// A connection keeps an empty buffer of up to this size.
const KEPT_BUFFER: usize = 16 << 10;

/// A socket whose writes gather until [`drive`] writes them out. Clones share it.
#[derive(Debug)]
pub(crate) struct Cork<T>(Arc<Mutex<Inner<T>>>);

#[derive(Debug)]
struct Inner<T> {
    socket: T,
    gathered: BytesMut,
    /// Whether the socket must still be flushed: a TLS socket may hold bytes back.
    unflushed: bool,
    /// The most bytes gathered since the buffer was last empty.
    peak: usize,
    /// [`drive`] has ended, so nothing may gather any more. A WebSocket may have taken the socket over.
    released: bool,
    /// Why writing out failed. The connection gets the error when it next reads, writes or flushes.
    failed: Option<io::Error>,
}

impl<T> Clone for Cork<T> {
    fn clone(&self) -> Cork<T> {
        Cork(self.0.clone())
    }
}

impl<T> Cork<T> {
    pub fn new(socket: T) -> Cork<T> {
        Cork(Arc::new(Mutex::new(Inner {
            socket,
            gathered: BytesMut::new(),
            unflushed: false,
            peak: 0,
            released: false,
            failed: None,
        })))
    }

    /// Nobody ever waits here, since only one task uses a connection.
    fn lock(&self) -> MutexGuard<'_, Inner<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Polls a connection over `cork` to its end. Writes out what has gathered after each poll.
pub(crate) async fn drive<T, C>(mut connection: Pin<&mut C>, cork: &Cork<T>) -> C::Output
where
    T: AsyncWrite + Unpin,
    C: Future,
{
    std::future::poll_fn(|cx| {
        let ended = connection.as_mut().poll(cx);
        let mut inner = cork.lock();
        if let Poll::Ready(Err(error)) = inner.poll_drain(cx) {
            // Another write would fail, too, so the rest is dropped.
            inner.gathered = BytesMut::new();
            inner.failed = Some(error);
            cx.waker().wake_by_ref();
        }
        inner.released = ended.is_ready();
        // At the end, a peer that does not read loses the rest. A connection that ended in order was shut
        // down and has no rest.
        ended
    })
    .await
}

impl<T> Inner<T> {
    fn check(&mut self) -> io::Result<()> {
        self.failed.take().map_or(Ok(()), Err)
    }
}

impl<T: AsyncWrite + Unpin> Inner<T> {
    /// Writes out what has gathered.
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.gathered.is_empty() {
            let written = ready!(Pin::new(&mut self.socket).poll_write(cx, &self.gathered))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.gathered.advance(written);
            self.unflushed = true;
        }
        if self.unflushed {
            ready!(Pin::new(&mut self.socket).poll_flush(cx))?;
            self.unflushed = false;
        }
        // The buffer's capacity does not tell, since it shrinks with what is written out.
        if std::mem::take(&mut self.peak) > KEPT_BUFFER {
            self.gathered = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Cork<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.lock();
        inner.check()?;
        let socket = Pin::new(&mut inner.socket);
        if into.remaining() <= MAX_READ {
            return socket.poll_read(cx, into);
        }
        let mut part = ReadBuf::new(into.initialize_unfilled_to(MAX_READ));
        ready!(socket.poll_read(cx, &mut part))?;
        let length = part.filled().len();
        into.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Cork<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(from)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut inner = self.lock();
        inner.check()?;
        let length = from.iter().map(|slice| slice.len()).sum();
        let released = inner.released;
        if released || inner.gathered.len() + length > LIMIT {
            ready!(inner.poll_drain(cx))?;
        }
        if released || length > LIMIT {
            inner.unflushed = true;
            return Pin::new(&mut inner.socket).poll_write_vectored(cx, from);
        }
        from.iter()
            .for_each(|slice| inner.gathered.extend_from_slice(slice));
        inner.peak = inner.peak.max(inner.gathered.len());
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Writes nothing: [`drive`] does that, and the connection may have more to write in this turn. But a
    /// connection that neither reads nor writes gets an error here.
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.lock();
        inner.check()?;
        match inner.released {
            true => inner.poll_drain(cx),
            false => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.lock();
        ready!(inner.poll_drain(cx))?;
        Pin::new(&mut inner.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    /// A socket that counts what is written to it.
    struct Counting {
        socket: DuplexStream,
        writes: usize,
        fails: bool,
    }

    impl AsyncRead for Counting {
        fn poll_read(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            into: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            Pin::new(&mut self.socket).poll_read(cx, into)
        }
    }

    impl AsyncWrite for Counting {
        fn poll_write(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            from: &[u8],
        ) -> Poll<io::Result<usize>> {
            if self.fails {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
            self.writes += 1;
            Pin::new(&mut self.socket).poll_write(cx, from)
        }

        fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.socket).poll_flush(cx)
        }

        fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.socket).poll_shutdown(cx)
        }
    }

    fn pair(capacity: usize) -> (Cork<Counting>, DuplexStream) {
        let (socket, peer) = duplex(capacity);
        let counting = Counting {
            socket,
            writes: 0,
            fails: false,
        };
        (Cork::new(counting), peer)
    }

    #[tokio::test]
    async fn the_writes_of_a_turn_leave_together_at_its_end() {
        let (cork, mut peer) = pair(1 << 20);
        let mut io = cork.clone();
        let turns = async {
            for n in 0..3u8 {
                for _ in 0..10 {
                    io.write_all(&[n; 500]).await.expect("room");
                    io.flush().await.expect("nothing to do yet");
                }
                assert_eq!(
                    io.lock().socket.writes,
                    usize::from(n),
                    "nothing leaves within a turn"
                );
                tokio::task::yield_now().await;
            }
        };
        drive(std::pin::pin!(turns), &cork).await;
        let mut got = vec![0; 15_000];
        peer.read_exact(&mut got).await.expect("all of it");
        let expected: Vec<u8> = (0..3).flat_map(|n| [n; 5_000]).collect();
        assert_eq!(got, expected);
        assert_eq!(
            cork.lock().socket.writes,
            3,
            "one write a turn, the last one at the end"
        );
    }

    #[tokio::test]
    async fn what_is_written_after_the_connection_has_ended_leaves_at_once() {
        let (cork, mut peer) = pair(1 << 20);
        let mut io = cork.clone();
        let connection = async { io.write_all(b"ab").await.expect("room") };
        drive(std::pin::pin!(connection), &cork).await;
        io.write_all(b"cd").await.expect("room");
        let mut got = [0; 4];
        peer.read_exact(&mut got).await.expect("all of it");
        assert_eq!(&got, b"abcd");
    }

    #[tokio::test]
    async fn a_bounded_buffer_makes_the_writer_wait_for_the_peer() {
        let (cork, mut peer) = pair(1000);
        let mut io = cork.clone();
        let sent: Vec<u8> = (0..1_000_000u32).map(|n| n.to_le_bytes()[0]).collect();
        let writing = async {
            for chunk in sent.chunks(7_000) {
                io.write_all(chunk).await.expect("room in the end");
                assert!(io.lock().gathered.len() <= LIMIT);
            }
            io.write_all(&sent).await.expect("more than may gather");
            io.shutdown().await.expect("everything is out by then");
        };
        let reading = async {
            let mut got = Vec::new();
            peer.read_to_end(&mut got).await.expect("an end");
            got
        };
        let writing = std::pin::pin!(writing);
        let (_, got) = tokio::join!(drive(writing, &cork), reading);
        assert_eq!(got.len(), 2 * sent.len());
        assert!(got == [&sent[..], &sent[..]].concat(), "in order");
        assert_eq!(cork.lock().gathered.capacity(), 0, "an idle connection is small");
    }

    #[tokio::test]
    async fn a_failed_write_reaches_a_connection_that_only_flushes() {
        let (cork, _peer) = pair(1000);
        let mut io = cork.clone();
        let connection = async {
            io.write_all(b"lost").await.expect("it gathers");
            io.lock().socket.fails = true;
            let mut polls = 0;
            let ended = poll_fn(|cx| {
                polls += 1;
                match Pin::new(&mut io).poll_flush(cx) {
                    Poll::Ready(Ok(())) => Poll::Pending,
                    ended => ended,
                }
            });
            (ended.await, polls)
        };
        let (ended, polls) = drive(std::pin::pin!(connection), &cork).await;
        assert_eq!(ended.expect_err("told").kind(), io::ErrorKind::BrokenPipe);
        assert_eq!(polls, 2, "woken once, to be told");
    }

    #[tokio::test]
    async fn a_failed_write_reaches_the_connection() {
        let (cork, _peer) = pair(1000);
        let mut io = cork.clone();
        let connection = async {
            io.write_all(b"lost").await.expect("it gathers");
            io.lock().socket.fails = true;
            io.read_u8().await
        };
        let ended = drive(std::pin::pin!(connection), &cork).await;
        assert_eq!(ended.expect_err("told").kind(), io::ErrorKind::BrokenPipe);
        assert!(cork.lock().gathered.is_empty(), "nobody tries that again");
    }
}
