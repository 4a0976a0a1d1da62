//! [`Cascade`]: the changes that the end of a session makes, as a function of the state before it.
//!
//! Besides deleting the keys of its lease, a session's end rewrites some keys and creates others. A
//! [bulk delete](super::bulk_delete) can stand for these too, since a cascade can resume at any of its steps.

use std::fmt::Debug;

use bytes::Bytes;

use crate::store::row::{Keys, Latest, Version};
use crate::store::view::{Boxed, Layers, ReadError};
use crate::types::EventKind;

/// The changes for one node or key of a protocol.
pub(crate) struct Step {
    pub name: Bytes,
    pub writes: Vec<(Bytes, EventKind)>,
}

/// A change of a key, with the key's row before it. `put` is `None` for a deletion.
pub(crate) struct Write {
    pub key: Bytes,
    pub put: Option<Version>,
    pub latest: Option<Latest>,
}

/// See the module. It changes each key at most once. `before` always shows the same keys and values.
pub(crate) trait Cascade: Debug + Send + Sync {
    /// The session's lease.
    fn lease(&self) -> i64;

    /// All keys of the lease that have this prefix are deleted or detached. Other keys keep their leases.
    fn attached_prefix(&self) -> &'static [u8];

    /// If there is one, each step puts the key that consists of this prefix and its name. Only those keys can be new.
    fn created_prefix(&self) -> Option<&'static [u8]>;

    /// Whether all steps make the same kinds of changes, so that a sample gives their approximate size.
    fn has_similar_steps(&self) -> bool {
        false
    }

    /// The steps whose names are at least `from`, in the order of their names.
    fn steps<'a>(&'a self, before: Layers<'a>, from: &[u8]) -> Result<Boxed<'a, Step>, ReadError>;

    /// The step that changes an existing key with this lease, unless the key has the created prefix.
    fn step_of(&self, before: Layers<'_>, key: &Bytes, lease: i64) -> Result<Option<Step>, ReadError>;

    /// The value that is put to a key, whose value so far is `old`.
    fn value(&self, before: Layers<'_>, key: &Bytes, old: Option<Version>) -> Result<Bytes, ReadError>;
}

impl dyn Cascade {
    /// What a put at `revision` writes to a key with this row, except for the value.
    pub(crate) fn version(&self, latest: Option<&Latest>, revision: i64) -> Version {
        let existing = latest.filter(|latest| !latest.is_tombstone());
        self.next_version(existing.map(|row| (row.create, row.version, row.lease)), revision)
    }

    /// The same for the create revision, version and lease of an existing key.
    pub(crate) fn next_version(&self, existing: Option<(i64, i64, i64)>, revision: i64) -> Version {
        let (create, version, lease) = existing.unwrap_or((revision, 0, 0));
        Version {
            create,
            modified: revision,
            version: version + 1,
            lease: if lease == self.lease() { 0 } else { lease },
            value: Bytes::new(),
        }
    }

    /// Reads what one write of a step needs.
    pub(crate) fn resolve(
        &self,
        before: Layers<'_>,
        (key, kind): (Bytes, EventKind),
        revision: i64,
    ) -> Result<Write, ReadError> {
        let latest = before.get::<Keys>(&key)?;
        let existing = latest.as_ref().filter(|latest| !latest.is_tombstone());
        let put = if kind == EventKind::Put {
            let old = match existing {
                // A read by place would resolve this key's change in each earlier cascade.
                Some(_) if before.after_bulk_delete().is_some() => before.current(&key)?,
                Some(row) => Some(before.version(row.at)?),
                None => None,
            };
            Some(Version {
                value: self.value(before, &key, old)?,
                ..self.version(existing, revision)
            })
        } else if existing.is_none() {
            return Err(before.view.inconsistent("a key of a session is missing"));
        } else {
            None
        };
        Ok(Write { key, put, latest })
    }
}

impl Write {
    pub(crate) fn value_bytes(&self) -> usize {
        self.put.as_ref().map_or(0, |put| put.value.len())
    }
}
