//! The journal's records, and their compact encoding in memory and on disk.
//!
//! A block is a sequence of records, each of which describes the revisions after the previous one. A record
//! usually takes three bytes. All numbers are varints:
//!
//! | Field | Content |
//! | --- | --- |
//! | count | The number of revisions |
//! | time | Milliseconds since the previous record, or since 1970 in the first; zigzag-encoded |
//! | flags | Bit 0: late. Bit 1: a new user follows. Otherwise the higher bits number a user, from 1; 0 is none |
//! | user | With bit 1: the length and the bytes of the name, which gets the next number |
//! | not before | With bit 0: see [`Stamp::late`] |

use std::ops::Range;

use prost::encoding::{decode_varint, encode_varint};
use quorate_admin::Millis;

/// A block is full at this size.
pub(super) const BLOCK_BYTES: usize = 4096;
/// Longer user names are not recorded.
const MAX_USER_BYTES: usize = 255;
/// No record is longer.
pub(super) const MAX_RECORD_BYTES: usize = MAX_USER_BYTES + 5 * 10;
/// A user is looked up among this many of the block's latest users, and otherwise written again.
const RECENT_USERS: usize = 16;

const LATE: u64 = 1;
const NEW_USER: u64 = 2;

/// When a member applied a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    /// The revision was committed at or before this time.
    pub time: Millis,
    /// Present if it may have been committed much earlier, with the earliest possible time.
    pub late: Option<Millis>,
}

/// Consecutive revisions with the same time and user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record<'a> {
    /// The last of the revisions.
    pub last: i64,
    pub stamp: Stamp,
    /// Empty if there is none.
    pub user: &'a [u8],
}

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct Block {
    /// The revision before the first record.
    pub after: i64,
    /// The last revision of the last record.
    pub last: i64,
    /// The earliest time. It need not be the first, because a clock can be set back.
    pub min_time: Millis,
    pub bytes: Vec<u8>,
    last_time: Millis,
    /// Where in `bytes` the names of the users are.
    users: Vec<Range<usize>>,
}

impl Block {
    pub fn new(after: i64) -> Block {
        Block {
            after,
            last: after,
            min_time: Millis::MAX,
            bytes: Vec::with_capacity(BLOCK_BYTES + MAX_RECORD_BYTES),
            last_time: 0,
            users: Vec::new(),
        }
    }

    pub fn is_full(&self) -> bool {
        self.bytes.len() >= BLOCK_BYTES
    }

    /// Frees what only [`push`](Block::push) needs.
    pub fn seal(&mut self) {
        self.users = Vec::new();
    }

    /// Appends a record that ends after the block's last revision.
    pub fn push(&mut self, Record { last, stamp, user }: Record<'_>) {
        let step = stamp.time.wrapping_sub(self.last_time).cast_signed();
        encode_varint(last.abs_diff(self.last), &mut self.bytes);
        encode_varint(((step << 1) ^ (step >> 63)).cast_unsigned(), &mut self.bytes);
        let late = if stamp.late.is_some() { LATE } else { 0 };
        let mut recent = self.users.iter().enumerate().rev().take(RECENT_USERS);
        if user.is_empty() || user.len() > MAX_USER_BYTES {
            encode_varint(late, &mut self.bytes);
        } else if let Some((index, _)) = recent.find(|(_, name)| self.bytes[(*name).clone()] == *user) {
            encode_varint((index as u64 + 1) << 2 | late, &mut self.bytes);
        } else {
            encode_varint(NEW_USER | late, &mut self.bytes);
            encode_varint(user.len() as u64, &mut self.bytes);
            self.users.push(self.bytes.len()..self.bytes.len() + user.len());
            self.bytes.extend_from_slice(user);
        }
        if let Some(not_before) = stamp.late {
            encode_varint(not_before, &mut self.bytes);
        }
        (self.last, self.last_time) = (last, stamp.time);
        self.min_time = self.min_time.min(stamp.time);
    }

    pub fn records(&self) -> impl Iterator<Item = Record<'_>> {
        decode(self.after, &self.bytes)
    }
}

/// The records in the bytes of a block, up to the first invalid one.
pub(super) fn decode(after: i64, mut input: &[u8]) -> impl Iterator<Item = Record<'_>> {
    let (mut last, mut time, mut users) = (after, 0 as Millis, vec![&[][..]]);
    std::iter::from_fn(move || {
        last = last.checked_add_unsigned(decode_varint(&mut input).ok()?)?;
        let step = decode_varint(&mut input).ok()?;
        time = time.wrapping_add((step >> 1) ^ (step & 1).wrapping_neg());
        let flags = decode_varint(&mut input).ok()?;
        let user = if flags & NEW_USER == 0 {
            *users.get(usize::try_from(flags >> 2).ok()?)?
        } else {
            let length = usize::try_from(decode_varint(&mut input).ok()?).ok()?;
            let (name, rest) = input.split_at_checked(length)?;
            input = rest;
            users.push(name);
            name
        };
        let late = if flags & LATE == 0 {
            None
        } else {
            Some(decode_varint(&mut input).ok()?)
        };
        let stamp = Stamp { time, late };
        Some(Record { last, stamp, user })
    })
}

#[cfg(test)]
mod tests {
    use quorate_testkit::Random;

    use super::*;

    #[test]
    fn records_come_back_from_their_bytes() {
        let mut random = Random(1);
        let names: Vec<String> = (0..40).map(|n| "u".repeat(n)).collect();
        let (mut block, mut written) = (Block::new(7), Vec::new());
        while !block.is_full() {
            let record = Record {
                last: block.last + 1 + random.below(300) as i64,
                stamp: Stamp {
                    time: 1_800_000_000_000 + random.below(5000),
                    late: random.one_in(4).then(|| random.below(1 << 41)),
                },
                user: names[random.below(40) as usize].as_bytes(),
            };
            block.push(record);
            written.push(record);
        }
        assert_eq!(block.records().collect::<Vec<_>>(), written);
    }

    #[test]
    fn garbage_does_not_panic() {
        let mut random = Random(2);
        for _ in 0..2000 {
            let bytes = random.bytes(40);
            assert!(decode(i64::MAX - 1000, &bytes).count() <= bytes.len() / 3);
        }
    }
}
