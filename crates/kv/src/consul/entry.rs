//! [`Entry`]: a key with its metadata, and its row.
//!
//! A row is the plain value, so that etcd's clients, the history and the console show it. Flags and lock state, if
//! there are any, precede it as one line of text.

use bytes::Bytes;

use super::SessionId;
use crate::store::row::Version;

const HEADER: &str = "#consul ";

/// The memory that an entry takes besides its key and value. It also covers the entry's JSON.
const OVERHEAD: usize = 160;

/// A key of Consul's store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The key, without the reserved prefix.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// A number that clients store with the value.
    pub flags: u64,
    /// How often the key was locked since its last plain write.
    pub lock_index: u64,
    /// The holder of the lock.
    pub session: Option<SessionId>,
    /// The revision that created the key.
    pub create_index: i64,
    /// The revision that last changed it.
    pub modify_index: i64,
}

impl Entry {
    /// The approximate memory that it takes.
    pub fn memory(&self) -> usize {
        OVERHEAD + self.key.len() + self.value.len()
    }

    pub(super) fn has_same_contents(&self, other: &Entry) -> bool {
        (self.flags, self.lock_index, self.session) == (other.flags, other.lock_index, other.session)
            && self.value == other.value
    }

    pub(crate) fn lease(&self) -> i64 {
        self.session.map_or(0, SessionId::lease)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let is_plain = (self.flags, self.lock_index, self.session) == (0, 0, None);
        if is_plain && !self.value.starts_with(HEADER.as_bytes()) {
            return self.value.clone();
        }
        let holder = self.session.map_or("-".to_owned(), |id| id.to_string());
        let header = format!("{HEADER}{} {} {holder}\n", self.flags, self.lock_index);
        [header.as_bytes(), &self.value].concat().into()
    }

    pub(crate) fn decode(key: Bytes, row: Version) -> Option<Entry> {
        let mut entry = Entry {
            key,
            value: row.value,
            create_index: row.create,
            modify_index: row.modified,
            ..Entry::default()
        };
        if entry.value.starts_with(HEADER.as_bytes()) {
            let end = entry.value.iter().position(|byte| *byte == b'\n')?;
            let header = entry.value.split_to(end + 1);
            let mut fields = str::from_utf8(&header[HEADER.len()..end]).ok()?.splitn(3, ' ');
            entry.flags = fields.next()?.parse().ok()?;
            entry.lock_index = fields.next()?.parse().ok()?;
            entry.session = match fields.next()? {
                "-" => None,
                id => Some(SessionId::parse(id.as_bytes())?),
            };
        }
        Some(entry)
    }
}
