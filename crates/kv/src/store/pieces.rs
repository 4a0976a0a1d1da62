//! Long values in pieces, each of which fills a page. redb gives a row a page of 4, 8, 16 ... KiB for itself
//! if it is long, so a value of 64 KiB with its key would take, and write, 128 KiB. What is left after the
//! last piece stands in the row of `changes`.
//!
//! The key of a piece is that of its change, and its number from 0 on as four bytes, big-endian.

use crate::store::chain::Place;
use crate::store::row::{Changes, Definition, OnDisk, Row};

/// The table `pieces`.
pub(crate) enum Pieces {}

impl OnDisk for Pieces {
    const TABLE: Definition = Definition::new("pieces");
    const SLOT: usize = 5;
}

/// redb's smallest page.
const PAGE: usize = 4096;
/// What redb and the key take of a page with one piece: a header, two lengths, and the key.
const OVERHEAD: usize = 4 + 2 * 4 + 16;

/// Cuts a value. Returns its pieces, and the rest. One that is shorter than a page has no piece.
pub(crate) fn cut(value: &[u8]) -> (Vec<&[u8]>, &[u8]) {
    let (mut pieces, mut rest) = (Vec::new(), value);
    while rest.len() + OVERHEAD >= PAGE {
        let page = 1 << (rest.len() + OVERHEAD).ilog2();
        let (piece, after) = rest.split_at(page - OVERHEAD);
        pieces.push(piece);
        rest = after;
    }
    (pieces, rest)
}

/// The key of a piece.
pub(crate) fn put_key(of: &Place, number: u32, out: &mut Vec<u8>) {
    Changes::put_key(of, out);
    out.extend_from_slice(&number.to_be_bytes());
}

/// Whether a row has the shape of a piece.
pub(crate) fn is_row(key: &[u8], value: &[u8]) -> bool {
    let page = value.len() + OVERHEAD;
    key.len() == 16 && page >= PAGE && page.is_power_of_two()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_fill_pages_and_are_the_value() {
        for len in [
            0,
            100,
            PAGE - OVERHEAD - 1,
            PAGE - OVERHEAD,
            PAGE,
            10_000,
            64 << 10,
            (64 << 10) + 1,
            100_000,
            1 << 20,
            3 << 19,
        ] {
            let value: Vec<u8> = (0..len).map(|n| n as u8).collect();
            let (pieces, rest) = cut(&value);
            assert_eq!([pieces.concat().as_slice(), rest].concat(), value);
            assert!(
                pieces
                    .iter()
                    .all(|piece| (piece.len() + OVERHEAD).is_power_of_two())
            );
            assert!(rest.len() < PAGE);
            assert!(pieces.len() < 20, "{len}: {}", pieces.len());
        }
    }
}
