//! The JSON of keys and entries. It is written from the entries themselves, without copies.

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use quorate_kv::consul::Entry;
use serde::ser::{Serialize, SerializeStruct, Serializer};

/// A key. As in Go, each byte that is not UTF-8 becomes a replacement character.
pub(crate) struct Key<'a>(pub &'a [u8]);

impl std::fmt::Display for Key<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.utf8_chunks().try_for_each(|chunk| {
            f.write_str(chunk.valid())?;
            chunk.invalid().iter().try_for_each(|_| f.write_str("\u{fffd}"))
        })
    }
}

impl Serialize for Key<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(self)
    }
}

struct Value<'a>(&'a [u8]);

impl Serialize for Value<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        if self.0.is_empty() {
            return out.serialize_none();
        }
        out.collect_str(&Base64Display::new(self.0, &STANDARD))
    }
}

pub(crate) struct EntryJson<'a>(pub &'a Entry);

impl Serialize for EntryJson<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let (entry, mut object) = (self.0, out.serialize_struct("Entry", 7)?);
        object.serialize_field("LockIndex", &entry.lock_index)?;
        object.serialize_field("Key", &Key(&entry.key))?;
        object.serialize_field("Flags", &entry.flags)?;
        object.serialize_field("Value", &Value(&entry.value))?;
        if let Some(session) = entry.session {
            object.serialize_field("Session", &session.to_string())?;
        }
        object.serialize_field("CreateIndex", &entry.create_index)?;
        object.serialize_field("ModifyIndex", &entry.modify_index)?;
        object.end()
    }
}

/// An array of what an iterator yields.
pub(crate) struct Array<I>(pub I);

impl<I: Iterator<Item: Serialize> + Clone> Serialize for Array<I> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_seq(self.0.clone())
    }
}
