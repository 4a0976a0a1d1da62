//! A network in memory on which a host can fall silent, as if its cable were pulled: nothing passes in either
//! direction, and no connection is closed or refused.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use quorate::{Accepted, Connecting, NodeId, Stream, Transport};
use quorate_conformance::transport::{MemNetwork, MemTransport};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::address;

#[derive(Default)]
pub struct Network {
    memory: MemNetwork,
    cables: BTreeMap<NodeId, Arc<Cable>>,
}

#[derive(Default)]
struct Cable {
    is_pulled: AtomicBool,
    /// The connections that the silent host has closed. Its peers must not notice.
    abandoned: Mutex<Vec<Box<dyn Stream>>>,
}

struct Plugged(MemTransport, Arc<Cable>);

struct Wire(Option<Box<dyn Stream>>, Arc<Cable>);

impl Network {
    pub fn transport(&mut self, host: NodeId) -> Arc<dyn Transport> {
        let cable = self.cables.entry(host).or_default().clone();
        Arc::new(Plugged(self.memory.at(address(host)), cable))
    }

    pub fn silence(&self, host: NodeId) {
        self.cables[&host].is_pulled.store(true, SeqCst);
    }

    /// Ends the silence. The old connections have lost bytes, so they break.
    pub fn reconnect(&self, host: NodeId) {
        let others: Vec<String> = self.cables.keys().copied().map(address).collect();
        let own = address(host);
        others.iter().for_each(|other| self.memory.cut(&own, other));
        self.cables[&host].is_pulled.store(false, SeqCst);
        others.iter().for_each(|other| self.memory.mend(&own, other));
    }
}

impl std::fmt::Debug for Plugged {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl Plugged {
    fn wire(&self, stream: Box<dyn Stream>) -> Box<dyn Stream> {
        Box::new(Wire(Some(stream), self.1.clone()))
    }
}

impl Transport for Plugged {
    fn connect<'a>(&'a self, address: &'a str) -> Connecting<'a, Box<dyn Stream>> {
        Box::pin(async { Ok(self.wire(self.0.connect(address).await?)) })
    }

    fn accept(&self) -> Connecting<'_, Accepted> {
        Box::pin(async {
            let Accepted { stream, from } = self.0.accept().await?;
            let stream = self.wire(stream);
            Ok(Accepted { stream, from })
        })
    }
}

impl Wire {
    /// While the cable is pulled, writes vanish and reads only return errors.
    fn stream(&mut self) -> Option<Pin<&mut Box<dyn Stream>>> {
        let is_pulled = self.1.is_pulled.load(SeqCst);
        self.0.as_mut().filter(|_| !is_pulled).map(Pin::new)
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        if self.stream().is_none() {
            self.1.abandoned.lock().unwrap().extend(self.0.take());
        }
    }
}

impl AsyncRead for Wire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.stream().is_none() {
            let mut bytes = [0; 1024];
            let mut lost = ReadBuf::new(&mut bytes);
            std::task::ready!(Pin::new(self.0.as_mut().unwrap()).poll_read(context, &mut lost))?;
            if lost.filled().is_empty() {
                return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
            }
        }
        Pin::new(self.0.as_mut().unwrap()).poll_read(context, buffer)
    }
}

impl AsyncWrite for Wire {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let lost = Poll::Ready(Ok(bytes.len()));
        self.stream()
            .map_or(lost, |stream| stream.poll_write(context, bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream()
            .map_or(Poll::Ready(Ok(())), |stream| stream.poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream()
            .map_or(Poll::Ready(Ok(())), |stream| stream.poll_shutdown(context))
    }
}
