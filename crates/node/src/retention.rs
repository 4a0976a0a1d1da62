//! Converts a limit in bytes into the index up to which the log may be compacted.

use quorate_base::Index;
use quorate_raft::Log;

/// The lowest index from `lowest` to `last` after which the entries up to `last` have at most `max_bytes`.
pub(crate) fn base_within(log: &Log, lowest: Index, last: Index, max_bytes: u64) -> Index {
    let (mut low, mut high) = (lowest.0, last.0);
    while low < high {
        let middle = low + (high - low) / 2;
        if log.bytes_between(Index(middle), last) > max_bytes {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    Index(low)
}
