//! Checks TCP, sockets in the file system, and the network in memory. Transports with one flaw each show that
//! every check can fail.

use std::future::poll_fn;
use std::io;
use std::net::TcpListener;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quorate::{Accepted, Connecting, Stream, TcpTransport, Transport, UnixSocket};
use quorate_conformance::transport::{Ends, MemNetwork, contract};
use quorate_testkit::TempDir;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const PATIENCE: Duration = Duration::from_secs(60);

async fn tcp() -> io::Result<Ends> {
    let bind = || TcpListener::bind("127.0.0.1:0");
    let listener = bind()?;
    // The listener is closed at once, so this port is free and nobody listens there.
    let nowhere = bind()?.local_addr()?.to_string();
    let address = listener.local_addr()?.to_string();
    Ok(Ends {
        dials: Arc::new(TcpTransport::new(Vec::new(), PATIENCE)?),
        listens: Arc::new(TcpTransport::new(vec![listener], PATIENCE)?),
        address,
        nowhere,
    })
}

async fn in_the_file_system(dir: &TempDir) -> io::Result<Ends> {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let path = dir.0.join(NEXT.fetch_add(1, Ordering::Relaxed).to_string());
    let address = format!("unix://{}", path.display());
    let listens = TcpTransport::new(Vec::new(), PATIENCE)?.with_sockets(vec![UnixSocket::bind(path)?])?;
    Ok(Ends {
        dials: Arc::new(TcpTransport::new(Vec::new(), PATIENCE)?),
        listens: Arc::new(listens),
        nowhere: format!("{address}-not"),
        address,
    })
}

async fn in_memory() -> io::Result<Ends> {
    let network = MemNetwork::new();
    Ok(Ends {
        dials: Arc::new(network.at("a")),
        listens: Arc::new(network.at("b")),
        address: "b".to_owned(),
        nowhere: "c".to_owned(),
    })
}

#[tokio::test]
async fn tcp_sockets_and_the_network_in_memory_pass() {
    let report = contract(tcp, PATIENCE).await.unwrap();
    assert_eq!(report.checks, 11);
    let dir = TempDir::new();
    contract(|| in_the_file_system(&dir), PATIENCE).await.unwrap();
    contract(in_memory, PATIENCE).await.unwrap();
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    /// Changes one byte in a million.
    CorruptsAByte,
    /// Sends only full packets.
    SendsFullPacketsOnly,
    /// Does not report that the other end was dropped.
    HidesTheEnd,
    /// Loses the last packet before the end.
    LosesTheLastPacket,
    /// Connects to any address.
    ConnectsAnywhere,
    /// Buffers without limit.
    BuffersWithoutLimit,
    /// Stops listening after a connection that ended early.
    StopsListening,
    /// Reads nothing while a write waits.
    BlocksReadsWhileWriting,
    /// Accepts writes to a connection that has ended.
    WritesAfterTheEnd,
    /// Never gives up connecting to an address.
    ConnectsForever,
    /// Blocks writes to all connections while one waits.
    BlocksOtherConnections,
    /// Loses the accepted connection if the accept is dropped.
    LosesDroppedAccepts,
    /// Blocks all later connects if one is dropped.
    LocksAfterDroppedConnect,
    /// Limits the number of connections.
    LimitsConnections,
    /// Still listens after it was dropped.
    ListensAfterDrop,
}

use Flaw::*;

#[derive(Debug)]
struct Broken {
    inner: Arc<dyn Transport>,
    flaw: Flaw,
    known: String,
    dead: AtomicBool,
    /// Shared by all streams. True while one of them waits, or while somebody connects.
    shared: Arc<AtomicBool>,
}

impl Transport for Broken {
    fn connect<'a>(&'a self, address: &'a str) -> Connecting<'a, Box<dyn Stream>> {
        Box::pin(async move {
            let address = if self.flaw == ConnectsAnywhere {
                &self.known
            } else {
                address
            };
            if self.flaw == LocksAfterDroppedConnect {
                if self.shared.swap(true, Ordering::Relaxed) {
                    return std::future::pending().await;
                }
                tokio::task::yield_now().await;
                self.shared.store(false, Ordering::Relaxed);
            }
            if self.flaw == LimitsConnections && Arc::strong_count(&self.shared) > 50 {
                return Err(io::ErrorKind::QuotaExceeded.into());
            }
            let inner = match self.inner.connect(address).await {
                Err(_) if self.flaw == ConnectsForever => std::future::pending().await,
                connected => connected?,
            };
            Ok(self.stream(inner))
        })
    }

    fn accept(&self) -> Connecting<'_, Accepted> {
        Box::pin(async move {
            if self.flaw == StopsListening {
                if self.dead.load(Ordering::Relaxed) {
                    return std::future::pending().await;
                }
                // A connection that has already ended stops this listener.
                let mut accepted = self.inner.accept().await?;
                let mut first = [0; 1];
                let mut first = ReadBuf::new(&mut first);
                let looked = poll_fn(|context| {
                    Poll::Ready(Pin::new(&mut accepted.stream).poll_read(context, &mut first))
                });
                let ended = matches!(looked.await, Poll::Ready(_));
                self.dead.store(ended, Ordering::Relaxed);
                return Ok(accepted);
            }
            let Accepted { stream, from } = self.inner.accept().await?;
            if self.flaw == LosesDroppedAccepts {
                tokio::task::yield_now().await;
            }
            let stream = self.stream(stream);
            Ok(Accepted { stream, from })
        })
    }
}

impl Broken {
    fn stream(&self, inner: Box<dyn Stream>) -> Box<dyn Stream> {
        Box::new(BrokenStream {
            inner: Some(inner),
            flaw: self.flaw,
            written: 0,
            held: Vec::new(),
            waits: false,
            shared: self.shared.clone(),
        })
    }
}

impl Drop for Broken {
    fn drop(&mut self) {
        if self.flaw == ListensAfterDrop {
            std::mem::forget(self.inner.clone());
        }
    }
}

struct BrokenStream {
    inner: Option<Box<dyn Stream>>,
    flaw: Flaw,
    written: usize,
    held: Vec<u8>,
    /// Whether a write waits.
    waits: bool,
    shared: Arc<AtomicBool>,
}

impl BrokenStream {
    fn inner(&mut self) -> Pin<&mut Box<dyn Stream>> {
        Pin::new(self.inner.as_mut().expect("until it is dropped"))
    }

    /// Passes on the buffered bytes.
    fn poll_held(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.held.is_empty() {
            let held = std::mem::take(&mut self.held);
            let written = self.inner().poll_write(context, &held);
            self.held = held;
            let written = ready!(written)?;
            self.held.drain(..written);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for BrokenStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.flaw == BlocksReadsWhileWriting && self.waits {
            return Poll::Pending;
        }
        self.inner().poll_read(context, buffer)
    }
}

impl AsyncWrite for BrokenStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.flaw {
            CorruptsAByte if self.written < 1_000_000 && self.written + bytes.len() >= 1_000_000 => {
                let mut bytes = bytes.to_vec();
                bytes[0] ^= 1;
                let written = ready!(self.inner().poll_write(context, &bytes))?;
                self.written += written;
                Poll::Ready(Ok(written))
            }
            SendsFullPacketsOnly | LosesTheLastPacket => {
                // Passes on everything but the last write.
                ready!(self.poll_held(context))?;
                self.held = bytes.to_vec();
                Poll::Ready(Ok(bytes.len()))
            }
            BuffersWithoutLimit => {
                self.held.extend_from_slice(bytes);
                let _later = self.poll_held(context)?;
                Poll::Ready(Ok(bytes.len()))
            }
            BlocksOtherConnections if !self.waits && self.shared.load(Ordering::Relaxed) => Poll::Pending,
            _ => {
                let written = self.inner().poll_write(context, bytes);
                self.waits = written.is_pending();
                if self.flaw == BlocksOtherConnections {
                    self.shared.store(self.waits, Ordering::Relaxed);
                }
                let written = match ready!(written) {
                    Err(_) if self.flaw == WritesAfterTheEnd => bytes.len(),
                    written => written?,
                };
                self.written += written;
                Poll::Ready(Ok(written))
            }
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Large packets go, small ones wait for more data. Or only the last flush is forgotten.
        let goes = match self.flaw {
            SendsFullPacketsOnly => self.held.len() > 1,
            LosesTheLastPacket => self.held.len() != 10_000,
            _ => true,
        };
        if goes {
            ready!(self.poll_held(context))?;
        }
        self.inner().poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner().poll_shutdown(context)
    }
}

impl Drop for BrokenStream {
    fn drop(&mut self) {
        if self.flaw == HidesTheEnd {
            std::mem::forget(self.inner.take());
        }
    }
}

/// The check that finds this flaw.
async fn failing(flaw: Flaw) -> String {
    let fresh = || async move {
        let ends = in_memory().await?;
        let broken = |inner| {
            Arc::new(Broken {
                inner,
                flaw,
                known: ends.address.clone(),
                dead: false.into(),
                shared: Arc::default(),
            })
        };
        Ok(Ends {
            dials: broken(ends.dials.clone()),
            listens: broken(ends.listens.clone()),
            ..ends.clone()
        })
    };
    // The checks wait this long for what never comes. Everything else takes hardly any time.
    let failure = contract(fresh, Duration::from_secs(20)).await;
    failure.expect_err("a flaw").to_string()
}

#[test]
fn each_check_can_fail() {
    let flaws = [
        (CorruptsAByte, "bytes arrive as they were written"),
        (SendsFullPacketsOnly, "flushed data arrives"),
        (HidesTheEnd, "when one side drops the connection"),
        (LosesTheLastPacket, "when one side drops the connection"),
        (ConnectsAnywhere, "connecting to an address without a listener"),
        (BuffersWithoutLimit, "connections do not block each other"),
        (StopsListening, "connections that close immediately"),
        (BlocksReadsWhileWriting, "bytes arrive as they were written"),
        (
            WritesAfterTheEnd,
            "when one side drops the connection, the other side's writes",
        ),
        (ConnectsForever, "connecting to an address without a listener"),
        (BlocksOtherConnections, "connections do not block each other"),
        (LosesDroppedAccepts, "a cancelled accept"),
        (LocksAfterDroppedConnect, "a cancelled connect"),
        (LimitsConnections, "many connections"),
        (ListensAfterDrop, "a dropped transport"),
    ];
    // All run at once, since they mostly wait.
    std::thread::scope(|scope| {
        for (flaw, check) in flaws {
            scope.spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build()
                    .unwrap();
                let failure = runtime.block_on(failing(flaw));
                assert!(failure.starts_with(check), "{flaw:?}: {failure}");
            });
        }
    });
}
