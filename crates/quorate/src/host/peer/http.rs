//! Hands a `GET` request on the peer port to the application. etcd's clients expect a few pages there.

use std::sync::Arc;

use quorate_base::StateMachine;
use tokio::io::AsyncReadExt;

use crate::group::handle::Handle;
use crate::host::transport::{Connecting, Stream};

/// No greeting begins like `GET`.
pub(super) const FIRST_BYTE: u8 = b'G';

/// See [`Handle::serve_http_on_peer_port`].
pub(crate) type PeerHttp =
    Arc<dyn Fn(Box<dyn Stream>, Option<String>) -> Connecting<'static, ()> + Send + Sync>;

impl<S: StateMachine> Handle<S> {
    /// Calls `serve` with each connection to the peer port that begins with `GET`, and with the reason why an
    /// inquiry about the membership would be refused on it. Such a connection has the limits of a handshake. An error
    /// counts as a rejected connection. Only the first call has an effect.
    #[doc(hidden)]
    pub fn serve_http_on_peer_port(&self, serve: PeerHttp) {
        self.shared().peer_http.get_or_init(|| serve);
    }
}

/// Returns the stream as it was before its first byte was read.
pub(super) fn rewound(stream: Box<dyn Stream>) -> Box<dyn Stream> {
    let (reading, writing) = tokio::io::split(stream);
    Box::new(tokio::io::join((&[FIRST_BYTE][..]).chain(reading), writing))
}
