//! Browsing and editing keys for the admin API. Reads work without a leader and show only what the caller may read.
//! Writes are ordinary transactions.

mod edit;
pub(crate) mod levels;
mod list;
#[cfg(test)]
mod tests;
mod wait;

use quorate_admin::Id;
use quorate_admin::keys::{GetRequest, Got, KeyValue};
use quorate_kv::{Access, AuthError, RangeRequest, reserved};

use super::scan::{Length, Span};
use crate::diagnostics::Diagnostics;
use crate::{Caller, Code, Error};

/// The budget of one step of a scan, in rows.
pub(crate) const STEP_ROWS: usize = 20_000;

pub(crate) fn invalid(message: impl Into<String>) -> Error {
    Error::Refused {
        code: Code::InvalidArgument,
        message: message.into(),
    }
}

/// The value of an optional field that must be from 1 to `max`.
pub(crate) fn bounded(field: &str, given: Option<u32>, default: u32, max: u32) -> Result<usize, Error> {
    match given.unwrap_or(default) {
        value if (1..=max).contains(&value) => Ok(value as usize),
        _ => Err(invalid(format!("{field} must be between 1 and {max}"))),
    }
}

fn key_value(kv: quorate_kv::KeyValue) -> KeyValue {
    KeyValue {
        key: kv.key.into(),
        value: kv.value.into(),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: Id::of_lease(kv.lease),
    }
}

impl Diagnostics {
    /// Reads one key, and whether the caller may write it.
    ///
    /// # Errors
    /// If the caller may not read the key, or the revision is compacted or in the future.
    pub async fn get_key(&self, caller: &Caller, request: GetRequest) -> Result<Got, Error> {
        let range = RangeRequest {
            key: request.key.0.clone(),
            revision: request.revision.unwrap_or(0),
            ..RangeRequest::default()
        };
        range.check()?;
        if range.revision < 0 {
            return Err(invalid("revision must not be negative"));
        }
        let scan = self.scan(caller, &Span::key(&range.key), Length::Short).await?;
        if scan.readable.is_empty() {
            return Err(AuthError::PermissionDenied.into());
        }
        let permit = self.gate.admit_local(caller).await?;
        let (who, auth) = (permit.requester().await?, self.gate.auth.state());
        let write = auth.check_keys(who.as_ref(), Access::Write, &range.key, &range.range_end);
        let is_reserved = auth.has_reserved_keys() && reserved::is_key(&range.key);
        let mut found = scan.step(move |view| view.range(&range)).await?;
        Ok(Got {
            revision: scan.revision,
            stale: scan.stale,
            found: found.kvs.pop().map(key_value),
            writable: write.is_ok() && !is_reserved,
        })
    }
}
