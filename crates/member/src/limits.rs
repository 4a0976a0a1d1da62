//! The sizes of a member's buffers and steps, and the ranges from which tests [choose](Shrink) smaller ones.

use quorate_base::Shrink;
use quorate_kv::Options;
use quorate_kv::watch::HubOptions;

const KIB: u32 = 1 << 10;

/// Sizes that do not depend on the memory limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// A larger result of a quick read is streamed instead. Usually only the store limits it.
    pub quick_bytes: usize,
    /// The size of a download's chunks of encoded bytes.
    pub chunk_bytes: usize,
    /// Memory for keys that every download has.
    pub min_batch: usize,
    /// Larger batches are read with fewer page accesses, so a download uses up to this much idle memory for one.
    pub max_batch: usize,
    /// A download gives its thread to others after this many bytes.
    pub step_bytes: usize,
    /// Responses that wait in the queue of one watch stream.
    pub watch_queue: usize,
    /// That queue takes no more responses once their events have this many bytes.
    pub watch_queue_bytes: usize,
    /// With this many unsent answers to creations and cancellations, a stream's next request waits.
    pub watch_answers: usize,
}

impl Limits {
    pub fn new(shrink: Shrink) -> Limits {
        Limits {
            quick_bytes: shrink.limit("read.quick", usize::MAX, 4 * KIB..=256 * KIB),
            chunk_bytes: shrink.limit("download.chunk", 128 << 10, 2 * KIB..=32 * KIB),
            min_batch: shrink.limit("download.min_batch", 1 << 20, 8 * KIB..=64 * KIB),
            max_batch: shrink.limit("download.max_batch", 64 << 20, KIB..=256 * KIB),
            step_bytes: shrink.limit("download.step", 8 << 20, 4 * KIB..=128 * KIB),
            watch_queue: shrink.limit("watch.queue", 16, 1..=16),
            watch_queue_bytes: shrink.limit("watch.queue_bytes", 512 << 10, KIB..=64 * KIB),
            watch_answers: shrink.limit("watch.answers", 16_384, 256..=1024),
        }
    }
}

pub(crate) fn store_options(shrink: Shrink, usual: Options) -> Options {
    Options {
        flush_bytes: shrink.limit("store.flush", usual.flush_bytes, 4 * KIB..=128 * KIB),
        log_bytes: shrink.limit("store.log", usual.log_bytes, 16 * KIB..=1024 * KIB),
        backlog_bytes: shrink.limit("store.backlog", usual.backlog_bytes, 256 * KIB..=1024 * KIB),
        cache_bytes: shrink.limit("store.cache", usual.cache_bytes, 32 * KIB..=1024 * KIB),
        recent_bytes: shrink.limit("store.recent", usual.recent_bytes, 2 * KIB..=128 * KIB),
        recent_share: shrink.limit("store.recent_share", usual.recent_share, 1..=16),
        recent_from: shrink.limit("store.recent_from", usual.recent_from, 8..=8192),
        compact_chunk: shrink.limit("store.compact_chunk", usual.compact_chunk, 4..=256),
        event_bytes: shrink.limit("store.events", usual.event_bytes, 4 * KIB..=512 * KIB),
        slack_bytes: shrink.limit("store.slack", usual.slack_bytes, 256 * KIB..=8192 * KIB),
    }
}

pub(crate) fn hub_options(shrink: Shrink, usual: HubOptions) -> HubOptions {
    HubOptions {
        queue_bytes: shrink.limit("hub.queue", usual.queue_bytes, KIB..=128 * KIB),
        stream_bytes: shrink.limit("hub.stream", usual.stream_bytes, 4 * KIB..=256 * KIB),
        fragment_bytes: shrink.limit("hub.fragment", usual.fragment_bytes, KIB..=64 * KIB),
        history_bytes: shrink.limit("hub.history", usual.history_bytes, 2 * KIB..=128 * KIB),
    }
}
