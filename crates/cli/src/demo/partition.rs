//! Network partitions between the demo's servers, without privileges. Every peer connection is dialled by one of
//! its ends, so it is enough that each server stops the traffic on the connections that it has dialled. The demo
//! tells a server which peer ports to block: at its start in [`VARIABLE`], and later in lines on its standard input.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};

use quorate::{Accepted, Connecting, Stream, Transport};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Set only for the demo's servers. Like a line of their input, it lists ports, separated by spaces.
pub const VARIABLE: &str = "QUORATE_DEMO_BLOCKED_PORTS";

/// The peer ports that a server cannot reach.
#[derive(Clone, Debug, Default)]
pub struct Partition(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    blocked: Vec<u16>,
    /// The tasks that wait on a blocked connection.
    waiting: Vec<Waker>,
}

impl Partition {
    /// `None` unless this process is a server of the demo.
    pub fn of_this_process() -> Option<Partition> {
        let partition = Partition::default();
        partition.block(&std::env::var(VARIABLE).ok()?);
        Some(partition)
    }

    /// Blocks exactly these ports.
    pub fn block(&self, ports: &str) {
        let mut state = self.state();
        state.blocked = ports
            .split_whitespace()
            .filter_map(|port| port.parse().ok())
            .collect();
        state.waiting.drain(..).for_each(Waker::wake);
    }

    /// A transport that obeys this partition.
    pub fn apply_to(&self, inner: Arc<dyn Transport>) -> Arc<dyn Transport> {
        let partition = self.clone();
        Arc::new(Partitioned { inner, partition })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn poll_open(&self, port: u16, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.state();
        if !state.blocked.contains(&port) {
            return Poll::Ready(());
        }
        if !state.waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
            state.waiting.push(cx.waker().clone());
        }
        Poll::Pending
    }
}

#[derive(Debug)]
struct Partitioned {
    inner: Arc<dyn Transport>,
    partition: Partition,
}

impl Transport for Partitioned {
    fn connect<'a>(&'a self, address: &'a str) -> Connecting<'a, Box<dyn Stream>> {
        Box::pin(async move {
            let Some(port) = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()) else {
                return self.inner.connect(address).await;
            };
            if self.partition.state().blocked.contains(&port) {
                // A refusal would mean that the process has ended, and cause an election at once.
                return Err(io::ErrorKind::NetworkUnreachable.into());
            }
            let (inner, partition) = (self.inner.connect(address).await?, self.partition.clone());
            Ok(Box::new(Blockable {
                inner,
                port,
                partition,
            }) as Box<dyn Stream>)
        })
    }

    fn accept(&self) -> Connecting<'_, Accepted> {
        self.inner.accept()
    }
}

/// A connection that falls silent in both directions while its port is blocked.
struct Blockable {
    inner: Box<dyn Stream>,
    port: u16,
    partition: Partition,
}

impl AsyncRead for Blockable {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.partition.poll_open(self.port, cx));
        Pin::new(&mut self.inner).poll_read(cx, into)
    }
}

impl AsyncWrite for Blockable {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.partition.poll_open(self.port, cx));
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
