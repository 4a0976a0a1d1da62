//! The layout of the store's file: the head, then groups of redb's blocks, each after the block of their
//! checksums. `docs/internals/store.md` has a picture. `checked` reads and writes the bytes.

use std::ops::Range;

/// Each checksum covers this many bytes.
pub(crate) const BLOCK: u64 = 4096;
/// The head takes this many blocks.
pub(crate) const HEAD: u64 = 1;
/// The number of blocks in a group. They share the block of checksums before them.
pub(crate) const GROUP: u64 = BLOCK / 4 - 1;

/// The bytes of redb's header. It contains its checksum, and redb writes nothing else in place.
pub fn header() -> Range<u64> {
    place(0)..place(0) + 512
}

/// The bytes of the checksum that covers this byte of the file. `None` if the byte is not in a block with a
/// separate checksum.
pub fn checksum_of(byte: u64) -> Option<Range<u64>> {
    let block = (byte / BLOCK).checked_sub(HEAD)?;
    let (group, slot) = (block / (GROUP + 1), (block % (GROUP + 1)).checked_sub(1)?);
    let at = sums_at(group) + slot * 4;
    (place(group * GROUP + slot) != header().start).then_some(at..at + 4)
}

/// The offset of a group's checksums.
pub(crate) fn sums_at(group: u64) -> u64 {
    (HEAD + group * (GROUP + 1)) * BLOCK
}

/// The offset of one of redb's blocks. The first begins with redb's header.
pub(crate) fn place(block: u64) -> u64 {
    sums_at(block / GROUP) + (1 + block % GROUP) * BLOCK
}

/// The number of redb's blocks in a file of `total` blocks.
pub(crate) fn blocks_in(total: u64) -> u64 {
    let (groups, rest) = (
        total.saturating_sub(HEAD) / (GROUP + 1),
        total.saturating_sub(HEAD) % (GROUP + 1),
    );
    groups * GROUP + rest.saturating_sub(1)
}

/// The group of `blocks`, and the positions of their checksums in it.
pub(crate) fn slots(blocks: &Range<u64>) -> (u64, Range<usize>) {
    let first = (blocks.start % GROUP) as usize;
    let count = (blocks.end - blocks.start) as usize;
    (blocks.start / GROUP, first..first + count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_block_has_its_checksum_before_it() {
        assert_eq!(checksum_of(0), None, "the head");
        assert_eq!(checksum_of(sums_at(0)), None, "checksums");
        assert_eq!(checksum_of(header().start), None, "the header");
        assert_eq!(checksum_of(sums_at(1) + 7), None, "more checksums");
        for block in [1, 2, GROUP - 1, GROUP, GROUP + 1, 5 * GROUP] {
            let (group, slots) = slots(&(block..block + 1));
            let at = sums_at(group) + slots.start as u64 * 4;
            assert_eq!(checksum_of(place(block)), Some(at..at + 4));
            assert_eq!(checksum_of(place(block) + BLOCK - 1), Some(at..at + 4));
        }
    }
}
