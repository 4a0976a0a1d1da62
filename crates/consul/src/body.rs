//! Reads the body of a request within the memory budget.

use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use bytes::Bytes;
use http_body_util::BodyExt;
use quorate_member::Consul;
use quorate_member::budget::{Holds, Link, Received, Upload};

use crate::error::{Error, bad_request};

/// The size of the largest value, and of the largest transaction.
pub(crate) fn max_bytes(handle: &Consul) -> usize {
    handle.raised_request_limit().unwrap_or(512 << 10)
}

/// This much of a body that is too large is read and discarded. If the connection were closed while its client still
/// writes, the client would not see the error.
const MAX_DISCARDED_BYTES: usize = 64 << 20;

/// The body of a request.
pub(crate) enum Content {
    Complete(Received),
    /// With its size, if that was declared.
    TooLarge(Option<u64>),
}

impl Content {
    pub fn empty() -> Content {
        let (bytes, memory) = (Bytes::new(), None);
        Content::Complete(Received { bytes, memory })
    }

    /// A client that `awaits_continue` has not sent its body yet.
    pub async fn receive(
        handle: &Consul,
        link: &Arc<Link>,
        mut body: Body,
        awaits_continue: bool,
    ) -> Result<Content, Error> {
        let (budget, max_bytes) = (handle.budget(), max_bytes(handle));
        let declared = body.size_hint().upper();
        if declared == Some(0) {
            return Ok(Content::empty());
        }
        let length = declared.map_or(max_bytes.min(budget.max_request() / 4), |length| {
            length.try_into().unwrap_or(usize::MAX)
        });
        if length <= max_bytes {
            let mut upload = Upload::begin(budget, link);
            loop {
                let Some(data) = next(&mut body).await? else {
                    return Ok(Content::Complete(upload.finish()));
                };
                if upload.push(&data).len() > length {
                    break;
                }
                if let Err(error) = Box::pin(upload.admit(length)).await {
                    drop(upload);
                    discard(link, body).await?;
                    return Err(Error::Replica(error.into()));
                }
            }
        } else if awaits_continue || length > MAX_DISCARDED_BYTES {
            return Ok(Content::TooLarge(declared));
        }
        discard(link, body).await?;
        Ok(Content::TooLarge(declared))
    }

    /// The bytes, if there are at most `max_bytes`.
    pub fn bytes(&self, max_bytes: usize) -> Result<&Bytes, Error> {
        let size = match self {
            Content::Complete(Received { bytes, .. }) if bytes.len() <= max_bytes => return Ok(bytes),
            Content::Complete(Received { bytes, .. }) => Some(bytes.len() as u64),
            Content::TooLarge(size) => *size,
        };
        let size = size.map_or_else(String::new, |size| format!("({size} bytes)"));
        Err(Error::TooLarge(format!(
            "Request body{size} too large, max size: {max_bytes} bytes."
        )))
    }
}

async fn next(body: &mut Body) -> Result<Option<Bytes>, Error> {
    let frame = body.frame().await.transpose();
    let frame = frame.map_err(|error| bad_request(format!("cannot read the request: {error}")))?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

async fn discard(link: &Arc<Link>, mut body: Body) -> Result<(), Error> {
    let mut discarded = 0;
    while discarded < MAX_DISCARDED_BYTES {
        let _transfer = link.begin(Holds::Request);
        let Some(data) = next(&mut body).await? else {
            break;
        };
        discarded += data.len();
    }
    Ok(())
}
