//! Tells when a node no longer uses its transport. The tasks that listen and dial may run on another thread, which
//! drops them some time after the driver has ended. Until then the peer addresses are still in use.

use std::sync::Arc;

use quorate_net::{Accepted, Connecting, Stream, Transport};
use tokio::sync::oneshot;

#[derive(Debug)]
struct WatchedTransport {
    transport: Arc<dyn Transport>,
    /// Declared last, so that it is dropped after the transport.
    _released: oneshot::Sender<()>,
}

/// Wraps a transport. The receiver resolves when the last reference to the wrapper has been dropped.
pub(crate) fn watch(transport: Arc<dyn Transport>) -> (Arc<dyn Transport>, oneshot::Receiver<()>) {
    let (_released, released) = oneshot::channel();
    (Arc::new(WatchedTransport { transport, _released }), released)
}

impl Transport for WatchedTransport {
    fn connect<'a>(&'a self, address: &'a str) -> Connecting<'a, Box<dyn Stream>> {
        self.transport.connect(address)
    }

    fn accept(&self) -> Connecting<'_, Accepted> {
        self.transport.accept()
    }
}
