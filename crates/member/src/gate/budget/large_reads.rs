//! The sizes of recent large results. Only a read tells the size of its result, so without this, each of many clients that
//! ask for one large value would copy it on the node's thread, just to find that there is no memory for it.

use std::collections::VecDeque;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use quorate_kv::RangeRequest;
use tokio::time::Instant;

const MIN_BYTES: usize = 64 << 10;
const MAX_ENTRIES: usize = 32;
/// The data may change, so a size is only a hint, and only for this long.
const LIFETIME: Duration = Duration::from_millis(100);

/// A request's hash, its result's size and the time of the read, newest first.
#[derive(Debug, Default)]
pub(crate) struct LargeReads(Mutex<VecDeque<(u64, usize, Instant)>>);

impl LargeReads {
    pub fn record(&self, range: &RangeRequest, bytes: usize) {
        if bytes >= MIN_BYTES {
            let mut recent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            recent.push_front((hash(range), bytes, Instant::now()));
            recent.truncate(MAX_ENTRIES);
        }
    }

    pub fn size_of(&self, range: &RangeRequest) -> Option<usize> {
        let wanted = hash(range);
        let recent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (_, bytes, read_at) = recent.iter().find(|(hash, ..)| *hash == wanted)?;
        (read_at.elapsed() < LIFETIME).then_some(*bytes)
    }
}

fn hash(range: &RangeRequest) -> u64 {
    let keys = (&range.key, &range.range_end, range.revision, range.limit);
    let order = (range.sort_order as u8, range.sort_target as u8);
    let filters = [
        range.min_mod_revision,
        range.max_mod_revision,
        range.min_create_revision,
        range.max_create_revision,
    ];
    BuildHasherDefault::<DefaultHasher>::new().hash_one((
        keys,
        order,
        filters,
        range.keys_only,
        range.count_only,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_size_applies_briefly_and_only_to_the_same_request() {
        let (reads, values) = (LargeReads::default(), RangeRequest::default());
        let keys = RangeRequest {
            keys_only: true,
            ..values.clone()
        };
        reads.record(&values, MIN_BYTES);
        reads.record(&keys, MIN_BYTES - 1);
        assert_eq!(
            (reads.size_of(&values), reads.size_of(&keys)),
            (Some(MIN_BYTES), None)
        );
        tokio::time::advance(LIFETIME).await;
        assert_eq!(reads.size_of(&values), None);
    }
}
