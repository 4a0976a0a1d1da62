//! Request bodies that violate their protocol. Earlier releases served them, and the current HTTP and gRPC libraries
//! would refuse them.

use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;

use crate::calls::Messages;

/// A request body that ends normally if its HTTP/1.1 trailer has a bare line feed.
///
/// The trailer follows the last chunk, so the body is complete. hyper parses no further request on that connection,
/// so none can be smuggled past a proxy that takes the line feed for the end of the trailer.
#[derive(Debug)]
pub struct LenientBody(pub Incoming);

impl Body for LenientBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        match Pin::new(&mut self.0).poll_frame(cx) {
            Poll::Ready(Some(Err(error))) if is_bare_line_feed_in_trailer(&error) => Poll::Ready(None),
            polled => polled,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

/// Only its text distinguishes this error from those of an incomplete body.
#[cold]
fn is_bare_line_feed_in_trailer(error: &hyper::Error) -> bool {
    let cause = error
        .source()
        .and_then(|cause| cause.downcast_ref::<std::io::Error>());
    cause.is_some_and(|cause| cause.to_string() == "Invalid trailer line ending")
}

/// Discards all data after the first gRPC message. The body still ends only when the client ends it.
///
/// The calls in `grpc::unary` do not use this, since they have always refused a second message.
pub(crate) fn first_message(body: tonic::body::Body) -> tonic::body::Body {
    let (mut messages, mut has_ended) = (Messages::default(), false);
    tonic::body::Body::new(body.map_frame(move |frame| {
        frame.map_data(|mut data: Bytes| {
            if has_ended {
                return Bytes::new();
            }
            if let Some(end) = messages.next_end(&data) {
                has_ended = true;
                data.truncate(end);
            }
            data
        })
    }))
}
