//! Values that can be found in the bytes of a disk. Each write has its own, so the checkers can tell which disks have
//! it without any of the product's code.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_test_cluster::parts::disk::Contents;
use quorate_test_cluster::parts::rng::mix;

const PREFIX: &str = "~write ";
/// The digits of a number and of its checksum.
const DIGITS: usize = 12;

/// The numbers of some writes.
pub type Markers = BTreeSet<u32>;

fn text(number: u32) -> String {
    format!("{PREFIX}{number:06}{:06x}", mix(number.into()) >> 40)
}

/// The value of a write. It has the marker twice, since a sector's footer may split one.
pub fn value(number: u32) -> Bytes {
    text(number).repeat(2).into()
}

/// The write whose marker `bytes` begin with. A flipped bit does not turn one into another.
pub fn parse(bytes: &[u8]) -> Option<u32> {
    let digits = bytes.strip_prefix(PREFIX.as_bytes())?.get(..DIGITS / 2)?;
    let number = std::str::from_utf8(digits).ok()?.parse().ok()?;
    bytes.starts_with(text(number).as_bytes()).then_some(number)
}

/// The writes in a file.
pub fn find(file: &Contents) -> Markers {
    let mut bytes = [0; PREFIX.len() + DIGITS];
    let found = file.find(PREFIX.as_bytes()).into_iter();
    found
        .filter_map(|at| file.read(at, &mut bytes).then(|| parse(&bytes))?)
        .collect()
}
