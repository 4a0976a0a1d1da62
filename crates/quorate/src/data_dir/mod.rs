//! The files of a data directory besides the log and the store: its owner, its starts, its lock, and refusals
//! by peers.

pub(crate) mod boots;
mod checksum;
pub(crate) mod foreign;
pub(crate) mod history;
pub(crate) mod identity;
pub(crate) mod kind;
pub(crate) mod lock;
pub(crate) mod refused;
pub(crate) mod repairs;
pub(crate) mod replace;
pub(crate) mod watch;

/// Whether this is the name of a segment of the log, and not an operator's file with a similar name.
pub(crate) fn is_segment(name: &str) -> bool {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    name.strip_prefix("wal-")
        .is_some_and(|number| number.len() == 16 && number.bytes().all(is_digit))
}
