//! Who or what deleted keys, by revision. Every member notes the causes other than a plain request, and the member
//! that served a request notes its client.
//!
//! On disk, notes take the place of the records of a [frame](super::file). They begin with [`MARKER`], which is no
//! valid varint: version 0.1.2 finds no record in such a frame, and keeps it. Each note then has these fields:
//!
//! | Field | Content |
//! | --- | --- |
//! | revision | A varint: the difference to the previous note's revision, or to 0 in the first |
//! | cause | One byte: the position in [`CAUSES`] |
//! | lease | A varint; 0 for none |
//! | client | One byte with the length of the address, which is 0, 4 or 16, and its bytes |

use std::collections::VecDeque;
use std::net::IpAddr;

use bytes::Buf;
use prost::encoding::{decode_varint, encode_varint};
use quorate_admin::Id;
use quorate_admin::history::{Cause, Deletion};

/// At most 5 MiB.
const MAX_NOTES: usize = 1 << 17;
/// Its last byte is the version of the notes' format.
const MARKER: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";
const CAUSES: [Cause; 7] = [
    Cause::Request,
    Cause::Revert,
    Cause::LeaseRevoked,
    Cause::LeaseExpired,
    Cause::SessionClosed,
    Cause::SessionExpired,
    Cause::Cleanup,
];

/// What is known about the deletes of one revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Note {
    pub revision: i64,
    pub cause: Cause,
    /// The lease that has ended; 0 for none.
    pub lease: i64,
    pub client: Option<IpAddr>,
}

impl Note {
    pub fn is_revocation_of(self, lease: i64) -> bool {
        (self.cause, self.lease) == (Cause::LeaseRevoked, lease)
    }

    /// The part that any reader of the keys may see, which excludes the client.
    pub fn describe(self) -> Deletion {
        Deletion {
            revision: self.revision,
            cause: self.cause,
            lease: Id::of_lease(self.lease),
            ..Deletion::default()
        }
    }
}

/// The latest notes.
#[derive(Debug, Default)]
pub(super) struct Deletions {
    /// By revision.
    notes: VecDeque<Note>,
    /// Those that are not on disk yet, in the order of their arrival.
    unsaved: Vec<Note>,
}

impl Deletions {
    pub fn get(&self, revision: i64) -> Option<Note> {
        Some(self.notes[self.position(revision).ok()?])
    }

    fn position(&self, revision: i64) -> Result<usize, usize> {
        self.notes.binary_search_by_key(&revision, |note| note.revision)
    }

    /// Adds a note that has yet to be saved.
    pub fn add(&mut self, note: Note) {
        self.merge(note);
        if self.unsaved.len() < MAX_NOTES {
            self.unsaved.push(note);
        }
    }

    /// Adds a note to what is known about its revision.
    pub fn merge(&mut self, note: Note) {
        match self.position(note.revision) {
            Ok(at) => {
                let known = &mut self.notes[at];
                known.client = known.client.or(note.client);
                if known.cause == Cause::Request {
                    (known.cause, known.lease) = (note.cause, note.lease);
                }
            }
            Err(at) if self.notes.len() < MAX_NOTES => self.notes.insert(at, note),
            Err(0) => {}
            Err(at) => {
                self.notes.pop_front();
                self.notes.insert(at - 1, note);
            }
        }
    }

    /// Puts the saved notes before those in memory.
    pub fn restore(&mut self, mut saved: Deletions) {
        self.notes.iter().for_each(|note| saved.merge(*note));
        self.notes = saved.notes;
    }

    /// Takes the unsaved notes up to a revision, in order.
    pub fn take_unsaved(&mut self, through: i64) -> Vec<Note> {
        let (mut due, later): (Vec<_>, _) = self.unsaved.iter().partition(|note| note.revision <= through);
        self.unsaved = later;
        due.sort_by_key(|note| note.revision);
        due
    }
}

/// Encodes notes that are in the order of their revisions.
pub(super) fn encode(notes: &[Note]) -> Vec<u8> {
    let (mut out, mut previous) = (MARKER.to_vec(), 0);
    for note in notes {
        encode_varint(note.revision.abs_diff(previous), &mut out);
        previous = note.revision;
        let cause = CAUSES.iter().position(|cause| *cause == note.cause);
        out.push(cause.unwrap_or(CAUSES.len()) as u8);
        encode_varint(note.lease.cast_unsigned(), &mut out);
        match note.client {
            None => out.push(0),
            Some(IpAddr::V4(address)) => out.extend([4].into_iter().chain(address.octets())),
            Some(IpAddr::V6(address)) => out.extend([16].into_iter().chain(address.octets())),
        }
    }
    out
}

/// The notes in the records of a frame, up to the first invalid one. A frame of other records has none.
pub(super) fn decode(records: &[u8]) -> impl Iterator<Item = Note> {
    let (mut input, mut revision) = (records.strip_prefix(MARKER).unwrap_or_default(), 0_i64);
    std::iter::from_fn(move || {
        revision = revision.checked_add_unsigned(decode_varint(&mut input).ok()?)?;
        let cause = CAUSES.get(usize::from(input.try_get_u8().ok()?));
        let lease = decode_varint(&mut input).ok()?.cast_signed();
        let client = match input.try_get_u8().ok()? {
            0 => None,
            4 => Some(IpAddr::from(input.try_get_u32().ok()?.to_be_bytes())),
            16 => Some(IpAddr::from(input.try_get_u128().ok()?.to_be_bytes())),
            _ => return None,
        };
        Some(Note {
            revision,
            cause: cause.copied().unwrap_or(Cause::Unknown),
            lease,
            client,
        })
    })
}

#[cfg(test)]
mod tests {
    use quorate_testkit::Random;

    use super::*;

    #[test]
    fn notes_come_back_from_their_bytes_and_are_no_records() {
        let clients = [None, "10.0.0.1".parse().ok(), "fd00::1".parse().ok()];
        let note = |n: usize| Note {
            revision: 1000 * n as i64,
            cause: CAUSES[n % 7],
            lease: [0, -1][n % 2],
            client: clients[n % 3],
        };
        let notes = Vec::from_iter((1..50).map(note));
        let bytes = encode(&notes);
        assert_eq!(Vec::from_iter(decode(&bytes)), notes);
        assert_eq!(
            super::super::block::decode(0, &bytes).count(),
            0,
            "version 0.1.2 reads it this way"
        );
        let mut random = Random(3);
        for _ in 0..2000 {
            assert!(decode(&[MARKER, &random.bytes(40)].concat()).count() <= 10);
        }
    }

    #[test]
    fn the_newest_notes_are_kept_and_merged() {
        let (mut deletions, client) = (Deletions::default(), "10.0.0.1".parse().ok());
        let of_client = |revision| Note {
            revision,
            client,
            ..Note::default()
        };
        let last = MAX_NOTES as i64 + 2;
        (1..=last)
            .chain([1])
            .for_each(|revision| deletions.add(of_client(revision)));
        assert_eq!((deletions.get(1), deletions.get(2)), (None, None));
        assert_eq!(
            (deletions.notes.len(), deletions.unsaved.len()),
            (MAX_NOTES, MAX_NOTES)
        );
        let revoked = Note {
            revision: 3,
            cause: Cause::LeaseRevoked,
            lease: 7,
            client: None,
        };
        deletions.merge(revoked);
        deletions.merge(of_client(3));
        assert_eq!(deletions.get(3), Some(Note { client, ..revoked }));
    }
}
