//! [`Cork`] gathers what a connection writes in one turn, so that it leaves in one system call. The HTTP/2
//! layer writes every frame of more than a few hundred bytes at once. Ten responses or ten watchers' events
//! on a connection would cost ten calls. [`drive`] polls the connection and writes the buffer out after each
//! poll. Large reads and writes [take turns](super::socket_turns).

mod lookahead;

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::socket_turns::{Direction, SocketTurns};

/// At most this many bytes gather. Beyond that, writes go out at once, and the writer waits for the peer.
const LIMIT: usize = 64 << 10;

/// The HTTP/1 layer doubles its buffer whenever a read fills it, up to 400 KiB that no budget counts.
const MAX_READ: usize = (32 << 10) - 1;

/// A read of this length probably belongs to a large request. Both HTTP layers begin with buffers of this size.
const LONG_READ: usize = 8 << 10;

/// A socket whose writes gather until [`drive`] writes them out. Clones share it.
pub(crate) struct Cork<T>(Arc<Mutex<Inner<T>>>);

struct Inner<T> {
    socket: T,
    /// Input that precedes the socket's.
    unread: Vec<u8>,
    reader: Direction,
    /// Whether the last read was so long that the next needs a turn.
    is_uploading: bool,
    writer: Direction,
    /// Whether the connection has tried to write since it last flushed.
    is_writing: bool,
    gathered: BytesMut,
    /// Whether the socket must still be flushed: a TLS socket may hold bytes back.
    unflushed: bool,
    /// The last length of the buffer. An empty buffer is freed, and the next one begins with this capacity.
    last_length: usize,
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
    pub fn new(socket: T, turns: SocketTurns) -> Cork<T> {
        let [reader, writer] = Direction::both(turns);
        Cork(Arc::new(Mutex::new(Inner {
            socket,
            unread: Vec::new(),
            reader,
            is_uploading: false,
            writer,
            is_writing: false,
            gathered: BytesMut::new(),
            unflushed: false,
            last_length: 0,
            released: false,
            failed: None,
        })))
    }

    /// Whether the connection may have output in a buffer of its own. It flushes only after it has passed all of that on.
    pub fn is_writing(&self) -> bool {
        self.lock().is_writing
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
    cork.lock().released = false;
    std::future::poll_fn(|cx| {
        let ended = connection.as_mut().poll(cx);
        let mut inner = cork.lock();
        if let Poll::Ready(Err(error)) = inner.poll_drain(cx) {
            // Another write would fail, too, so the rest is dropped.
            inner.gathered = BytesMut::new();
            inner.unflushed = false;
            inner.failed = Some(error);
            cx.waker().wake_by_ref();
        }
        inner.reader.end_poll(cx);
        inner.writer.end_poll(cx);
        if ended.is_ready() {
            inner.released = true;
            inner.reader.leave();
            inner.writer.leave();
        }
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
            if self.gathered.is_empty() {
                self.gathered = BytesMut::new();
            }
            self.unflushed = true;
        }
        if self.unflushed {
            ready!(Pin::new(&mut self.socket).poll_flush(cx))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Cork<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.lock();
        inner.check()?;
        if inner.unread.is_empty() {
            return inner.poll_read_socket(cx, into, MAX_READ);
        }
        let length = inner.unread.len().min(into.remaining());
        into.put_slice(&inner.unread[..length]);
        inner.unread = inner.unread[length..].to_vec();
        if into.remaining() > 0 && length < MAX_READ {
            // Otherwise a body would arrive in the small pieces that are read ahead. An error ends the next read too.
            let _ = inner.poll_read_socket(cx, into, MAX_READ - length);
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + Unpin> Inner<T> {
    fn poll_read_socket(
        &mut self,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
        max: usize,
    ) -> Poll<io::Result<()>> {
        if self.is_uploading && !self.released {
            ready!(self.reader.poll_allowance(cx, MAX_READ));
        }
        self.is_uploading = false;
        let (socket, before) = (Pin::new(&mut self.socket), into.filled().len());
        if into.remaining() <= max {
            ready!(socket.poll_read(cx, into))?;
        } else {
            let mut part = ReadBuf::new(into.initialize_unfilled_to(max));
            ready!(socket.poll_read(cx, &mut part))?;
            let length = part.filled().len();
            into.advance(length);
        }
        let length = into.filled().len() - before;
        self.reader.moved += length;
        self.is_uploading = length >= LONG_READ;
        Poll::Ready(Ok(()))
    }
}

fn first_bytes<'a>(slices: &'a [IoSlice<'_>], mut count: usize) -> Vec<IoSlice<'a>> {
    let cut = slices.iter().map(|slice| {
        let length = slice.len().min(count);
        count -= length;
        IoSlice::new(&slice[..length])
    });
    cut.collect()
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
        inner.is_writing = true;
        let released = inner.released;
        if released || inner.gathered.len() + length > LIMIT {
            ready!(inner.poll_drain(cx))?;
        }
        let allowed = ready!(inner.writer.poll_allowance(cx, length));
        if released || length > LIMIT {
            inner.unflushed = true;
            let result = Pin::new(&mut inner.socket).poll_write_vectored(cx, &first_bytes(from, allowed));
            if let Poll::Ready(Ok(written)) = result {
                inner.writer.moved += written;
            }
            if released {
                inner.writer.end_write();
            }
            return result;
        }
        // What gathers is not split, so it may exceed the turn a little.
        inner.writer.moved += length;
        if inner.gathered.is_empty() {
            inner.gathered = BytesMut::with_capacity(length.max(inner.last_length));
        }
        from.iter()
            .for_each(|slice| inner.gathered.extend_from_slice(slice));
        inner.last_length = inner.gathered.len();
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
        inner.is_writing = false;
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
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;
    use crate::http::socket_turns::ROUND;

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
        (Cork::new(counting, SocketTurns::default()), peer)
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

    #[tokio::test(start_paused = true)]
    async fn a_small_write_passes_large_ones_and_a_stalled_peer_holds_no_turn() {
        const SIZE: usize = 1 << 20;
        // HTTP/2 writes frames, and HTTP/1 whole bodies.
        for (piece, is_websocket) in [
            (1000, false),
            (16_393, false),
            (SIZE, false),
            (16_388, true),
            (SIZE, true),
        ] {
            let (turns, total) = (SocketTurns::default(), Arc::new(AtomicUsize::new(0)));
            let send = |mut left: usize, capacity| {
                let (socket, peer) = duplex(capacity);
                let (cork, total) = (Cork::new(socket, turns.clone()), total.clone());
                tokio::spawn(async move {
                    let (mut io, bytes, _peer) = (cork.clone(), vec![0; piece], peer);
                    let writing = async {
                        while left > 0 {
                            let written = io.write(&bytes[..piece.min(left)]).await.unwrap();
                            total.fetch_add(written, Relaxed);
                            left -= written;
                        }
                    };
                    if is_websocket {
                        drive(std::pin::pin!(async {}), &cork).await;
                        writing.await;
                    } else {
                        drive(std::pin::pin!(writing), &cork).await;
                    }
                    total.load(Relaxed)
                })
            };
            let _stalled = [1; 4].map(|capacity| send(SIZE, capacity));
            let large = [SIZE; 10].map(|capacity| send(SIZE, capacity));
            let ahead = send(100, SIZE).await.unwrap();
            assert!(ahead < 2 * ROUND, "{ahead} bytes in pieces of {piece}");
            for task in large {
                tokio::time::timeout(std::time::Duration::from_secs(1), task)
                    .await
                    .unwrap()
                    .unwrap();
            }
        }
    }

    #[tokio::test]
    async fn the_protocol_is_recognized_from_single_bytes_and_none_is_lost() {
        for (sent, expected) in [("PRI * more", true), ("PRI /", false), ("PR", false), ("", false)] {
            let (mut cork, mut peer) = pair(1);
            tokio::spawn(async move { peer.write_all(sent.as_bytes()).await });
            assert_eq!(
                poll_fn(|cx| cork.poll_starts_with(cx, b"PRI *")).await.unwrap(),
                expected
            );
            cork.put_back(b">");
            let mut read = String::new();
            cork.read_to_string(&mut read).await.unwrap();
            assert_eq!(read, format!(">{sent}"));
        }
    }

    #[tokio::test]
    async fn reading_ahead_does_not_shorten_the_next_read() {
        let (mut cork, mut peer) = pair(1 << 20);
        let sent: Vec<u8> = (0..251).cycle().take(2 * MAX_READ).collect();
        peer.write_all(&sent).await.unwrap();
        assert!(poll_fn(|cx| cork.poll_end(cx)).now_or_never().is_none());
        let mut got = vec![0; sent.len()];
        assert_eq!(cork.read(&mut got).await.unwrap(), MAX_READ);
        assert!(got.starts_with(&sent[..MAX_READ]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_write_ends_a_parked_query_that_has_input_after_it() {
        let (mut cork, _peer) = pair(1000);
        cork.write_all(b"lost").await.expect("it gathers");
        cork.put_back(b"GET");
        cork.lock().socket.fails = true;
        let query = std::pin::pin!(poll_fn(|cx| cork.poll_end(cx)));
        let ended = tokio::time::timeout(std::time::Duration::from_secs(1), drive(query, &cork)).await;
        assert_eq!(ended.unwrap().unwrap_err().kind(), io::ErrorKind::BrokenPipe);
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

    #[tokio::test]
    async fn a_small_read_passes_large_ones() {
        const SIZE: usize = 1 << 20;
        let (turns, total) = (SocketTurns::default(), Arc::new(AtomicUsize::new(0)));
        let mut readers = Vec::new();
        for size in [SIZE; 8].into_iter().chain([100]) {
            let (socket, mut peer) = duplex(size);
            peer.write_all(&vec![0; size]).await.unwrap();
            let (cork, total) = (Cork::new(socket, turns.clone()), total.clone());
            readers.push(async move {
                let (mut input, mut buffer) = (cork.clone(), vec![0; SIZE]);
                let reading = async {
                    while let length @ 1.. = input.read(&mut buffer).await.unwrap() {
                        total.fetch_add(length, Relaxed);
                    }
                };
                drive(std::pin::pin!(reading), &cork).await;
                total.load(Relaxed)
            });
        }
        let mut readers = Vec::from_iter(readers.into_iter().map(tokio::spawn));
        let before_small = readers.pop().unwrap().await.unwrap();
        assert!(before_small < SIZE, "{before_small}");
        for reader in readers {
            reader.await.unwrap();
        }
        assert_eq!(total.load(Relaxed), 8 * SIZE + 100);
    }
}
