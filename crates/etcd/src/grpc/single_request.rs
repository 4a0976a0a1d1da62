//! Serves two protocol violations in a call that takes one message, as earlier releases did. A second message is
//! discarded, and trailers count as metadata. tonic would refuse the first and ignore the second.
//! The calls in [`unary`](super::unary) have never done either, and `Observe` has never read trailers.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http_body_util::BodyExt;
use tonic::body::Body;
use tonic::codegen::http::{Extensions, HeaderMap, Request};

use crate::calls::Messages;

/// A request's trailers, once its body has ended.
#[derive(Clone, Default)]
struct Trailers(Arc<OnceLock<HeaderMap>>);

/// The request without the data after its first message. It still ends only when the client ends it.
pub(super) fn lenient(mut request: Request<Body>) -> Request<Body> {
    let (mut messages, mut has_ended, trailers) = (Messages::default(), false, Trailers::default());
    request.extensions_mut().insert(trailers.clone());
    request.map(|body| {
        Body::new(body.map_frame(move |frame| {
            if let Some(fields) = frame.trailers_ref() {
                trailers.0.get_or_init(|| fields.clone());
            }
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
    })
}

/// The trailers of a [`lenient`] request whose body has ended. Each replaces the headers of its name.
pub(crate) fn trailers(extensions: &Extensions) -> Option<&HeaderMap> {
    extensions.get::<Trailers>()?.0.get()
}
