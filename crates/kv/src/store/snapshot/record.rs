//! The records of a snapshot by pages. `docs/internals/store-copy.md` describes the stream.

use std::ops::Range;

use bytes::{Buf, BufMut};

/// The first bytes of the stream.
pub(super) const MAGIC: &[u8] = b"QKVS\x02";

/// redb's header and a [checksum](header_checksum). The record's block is the length of the file.
pub(super) const HEADER: u8 = 1;
/// One of redb's own pages.
pub(super) const SYSTEM: u8 = 2;
/// A page of a table.
pub(super) const DATA: u8 = 3;
/// The sender is still listing the pages. This shows the node that the transfer is alive.
pub(super) const WAIT: u8 = 4;
/// The [tail](super::tail) follows.
pub(super) const END: u8 = 5;

/// What precedes the bytes of a record.
pub(super) struct Head {
    pub tag: u8,
    pub block: u64,
    /// The logarithm of the page's number of blocks.
    pub order: u8,
    pub len: usize,
}

impl Head {
    pub(super) const BYTES: usize = 14;

    /// `None` if there are too few bytes.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Head> {
        (bytes.len() >= Head::BYTES).then(|| Head {
            tag: bytes.get_u8(),
            block: bytes.get_u64_le(),
            order: bytes.get_u8(),
            len: bytes.get_u32_le() as usize,
        })
    }
}

pub(super) fn put(out: &mut Vec<u8>, tag: u8, blocks: Range<u64>, bytes: &[u8]) {
    out.put_u8(tag);
    out.put_u64_le(blocks.start);
    out.put_u8((blocks.end - blocks.start).checked_ilog2().unwrap_or(0) as u8);
    out.put_u32_le(u32::try_from(bytes.len()).expect("the offsets in a page have 32 bits"));
    out.put_slice(bytes);
}

/// The header has the checksums of the roots, so this covers all pages.
pub(super) fn header_checksum(blocks: u64, header: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(&blocks.to_le_bytes()), header).to_le_bytes()
}
