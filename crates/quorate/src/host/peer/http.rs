//! Hands a `GET` request on the peer port to the application. etcd's clients expect a few pages there.

use std::sync::Arc;

use quorate_net::{Connecting, Stream};
use tokio::io::AsyncReadExt;

/// No greeting begins like `GET`.
pub(super) const FIRST_BYTE: u8 = b'G';

/// See [`Handle::serve_http_on_peer_port`](crate::Handle::serve_http_on_peer_port).
pub(crate) type PeerHttp =
    Arc<dyn Fn(Box<dyn Stream>, Option<String>) -> Connecting<'static, ()> + Send + Sync>;

/// Returns the stream as it was before its first byte was read.
pub(super) fn rewound(stream: Box<dyn Stream>) -> Box<dyn Stream> {
    let (reading, writing) = tokio::io::split(stream);
    Box::new(tokio::io::join((&[FIRST_BYTE][..]).chain(reading), writing))
}
