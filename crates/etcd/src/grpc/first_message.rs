//! Discards a second message in a call that takes one, as earlier releases did. tonic would refuse the call.
//! The calls in [`unary`](super::unary) do not use this, since they have always refused it.

use bytes::Bytes;
use http_body_util::BodyExt;
use tonic::body::Body;

use crate::calls::Messages;

/// A request body without the data after its first message. It still ends only when the client ends it.
pub(super) fn first_message(body: Body) -> Body {
    let (mut messages, mut has_ended) = (Messages::default(), false);
    Body::new(body.map_frame(move |frame| {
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
