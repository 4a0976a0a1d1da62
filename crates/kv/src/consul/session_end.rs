//! The changes at the end of a session: each of its keys is released or deleted, and gets a lock-delay.

use std::ops::Bound;

use bytes::Bytes;

use super::{Behavior, DELAY_PREFIX, Entry, KEY_PREFIX, Session, row_key};
use crate::ranges::interval::prefix_end;
use crate::store::cascade::{Cascade, Step};
use crate::store::row::{Attached, Version};
use crate::store::view::{Boxed, Layers, ReadError};
use crate::types::EventKind;

/// The name of a step is its key.
#[derive(Debug)]
pub(super) struct SessionEnd(pub Session);

impl SessionEnd {
    fn step(&self, row: Bytes) -> Step {
        let kind = match self.0.behavior {
            Behavior::Delete => EventKind::Delete,
            Behavior::Release => EventKind::Put,
        };
        let name = row.slice(KEY_PREFIX.len()..);
        let delay = self
            .created_prefix()
            .map(|prefix| (row_key(prefix, &name), EventKind::Put));
        let writes = [(row, kind)].into_iter().chain(delay).collect();
        Step { name, writes }
    }
}

impl Cascade for SessionEnd {
    fn lease(&self) -> i64 {
        self.0.id.lease()
    }

    fn attached_prefix(&self) -> &'static [u8] {
        KEY_PREFIX
    }

    fn created_prefix(&self) -> Option<&'static [u8]> {
        (self.0.lock_delay_ms() > 0).then_some(DELAY_PREFIX)
    }

    fn has_similar_steps(&self) -> bool {
        true
    }

    fn steps<'a>(&'a self, before: Layers<'a>, from: &[u8]) -> Result<Boxed<'a, Step>, ReadError> {
        let bounds = (
            Bound::Included((self.lease(), row_key(KEY_PREFIX, from))),
            Bound::Excluded((self.lease(), prefix_end(KEY_PREFIX))),
        );
        let rows = before.range::<Attached>(&bounds)?;
        Ok(Box::new(rows.map(|row| Ok(self.step(row?.key.1)))))
    }

    fn step_of(&self, _: Layers<'_>, key: &Bytes, lease: i64) -> Result<Option<Step>, ReadError> {
        Ok((lease == self.lease() && key.starts_with(KEY_PREFIX)).then(|| self.step(key.clone())))
    }

    fn value(&self, before: Layers<'_>, key: &Bytes, old: Option<Version>) -> Result<Bytes, ReadError> {
        if key.starts_with(DELAY_PREFIX) {
            return Ok(self.0.lock_delay_ms().to_string().into());
        }
        let mut entry = old
            .and_then(|old| Entry::decode(Bytes::new(), old))
            .ok_or_else(|| {
                before
                    .view
                    .inconsistent("a key of a Consul session is missing or invalid")
            })?;
        entry.session = None;
        Ok(entry.encode())
    }
}
