//! The hash of the whole state covers each current version twice: in the order of revisions, and in that of keys. A CRC
//! is linear, so the first pass can remember a checksum with which the second does not have to read the version again.

use crate::store::chain::Place;

/// These take 16 MiB. Further versions are read twice.
const MAX_SUMS: usize = 1 << 20;
/// Shorter versions share a page with many others, so they are not worth the memory.
const MIN_BYTES: usize = 64;

/// CRC32C's polynomial, with the lowest power in the highest bit.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// The checksums of versions, in the order of their places.
#[derive(Default)]
pub(super) struct Sums(Vec<Sum>);

struct Sum {
    place: u64,
    crc: u32,
    len: u32,
}

impl Sums {
    /// Records that the `len` bytes of a version have changed a hash from `before` to `after`. Places must ascend.
    pub(super) fn insert(&mut self, place: Place, len: usize, before: u32, after: u32) {
        if len >= MIN_BYTES
            && self.0.len() < MAX_SUMS
            && let (Some(place), Ok(len)) = (pack(place), u32::try_from(len))
        {
            if self.0.len() == MAX_SUMS / 16 {
                // Further doubling would leave as much memory behind in copies.
                self.0.reserve_exact(MAX_SUMS - self.0.len());
            }
            let crc = after ^ shift(before, len);
            self.0.push(Sum { place, crc, len });
        }
    }

    /// The hash after the bytes of a version, and their number, if they are known.
    pub(super) fn append(&self, hash: u32, place: Place) -> Option<(u32, usize)> {
        let sum = &self.0[self.0.binary_search_by_key(&pack(place)?, |sum| sum.place).ok()?];
        Some((shift(hash, sum.len) ^ sum.crc, sum.len as usize))
    }
}

/// Preserves the order. `None` for the rare place that does not fit.
fn pack((main, sub): Place) -> Option<u64> {
    Some(u64::try_from(main).ok()?.checked_mul(1 << 16)? | u64::from(u16::try_from(sub).ok()?))
}

/// What a CRC contributes to that of `len` more bytes. `crc32c_combine` would take longer than reading them.
fn shift(crc: u32, len: u32) -> u32 {
    let digits = POWERS
        .iter()
        .zip(len.to_le_bytes())
        .filter(|(_, digit)| *digit != 0);
    digits.fold(crc, |crc, (powers, digit)| {
        product(crc, powers[usize::from(digit)])
    })
}

/// `POWERS[i][n]` is x to the number of bits in n × 256^i bytes.
static POWERS: [[u32; 256]; 4] = {
    const ONE: u32 = 1 << 31;
    let (mut powers, mut factor, mut i) = ([[ONE; 256]; 4], ONE >> 8, 0);
    while i < 4 {
        let mut n = 1;
        while n < 256 {
            powers[i][n] = product(powers[i][n - 1], factor);
            n += 1;
        }
        factor = product(powers[i][255], factor);
        i += 1;
    }
    powers
};

/// The product of two polynomials, modulo CRC32C's.
const fn product(mut a: u32, mut b: u32) -> u32 {
    let mut sum = 0;
    while a != 0 {
        sum ^= b & (a >> 31).wrapping_neg();
        b = b >> 1 ^ POLYNOMIAL & (b & 1).wrapping_neg();
        a <<= 1;
    }
    sum
}

#[cfg(test)]
mod tests {
    use crc32c::crc32c_append;

    use super::*;

    #[test]
    fn a_sum_stands_for_its_bytes() {
        for len in [MIN_BYTES, 255, 256, 4099, 0x1_0000, 0x101_0203] {
            let (mut sums, bytes) = (Sums::default(), vec![7; len]);
            sums.insert((5, 1), len, 123, crc32c_append(123, &bytes));
            assert_eq!(sums.append(456, (5, 1)), Some((crc32c_append(456, &bytes), len)));
            for other in [(5, 0), (4, 0x1_0001), (5 + (1 << 48), 1)] {
                assert_eq!(sums.append(456, other), None);
            }
        }
    }

    #[test]
    fn memory_is_bounded() {
        let mut sums = Sums::default();
        (0..=MAX_SUMS as i64).for_each(|revision| sums.insert((revision, 0), MIN_BYTES, 0, 0));
        assert_eq!(sums.0.capacity() * size_of::<Sum>(), 16 << 20);
    }
}
