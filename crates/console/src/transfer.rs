//! Reads the body of a call within the memory budget.

use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use http_body_util::BodyExt;
use quorate_member::budget::{Link, UNACCOUNTED_BYTES, Upload};
pub use quorate_member::budget::{Payload, Received};

use crate::{Console, Error};

impl Console {
    /// `announced` finds the length of a body that has no `Content-Length` in its first bytes.
    pub(crate) async fn receive(
        &self,
        link: &Arc<Link>,
        mut body: Body,
        announced: fn(&[u8]) -> Option<usize>,
    ) -> Result<Received, Error> {
        // Base64 turns three bytes into four.
        let limit = self.handles.max_request_bytes() / 3 * 4 + UNACCOUNTED_BYTES;
        let (budget, declared) = (self.handles.budget(), body.size_hint().upper());
        let mut upload = Upload::begin(budget, link);
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| Error::Invalid(format!("cannot read the request: {error}")))?;
            let received = upload.push(frame.data_ref().map_or(&[], |data| data));
            let length = declared.map(|length| length as usize).or(announced(received));
            let length = length.unwrap_or(limit.min(budget.max_request() / Upload::COPIES));
            if length > limit || received.len() > length {
                return Err(quorate_member::Error::NotExecuted(quorate::Reason::TooLarge).into());
            }
            upload.admit(length).await.map_err(quorate_member::Error::from)?;
        }
        Ok(upload.finish())
    }
}
