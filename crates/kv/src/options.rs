//! [`Options`] of a store.

/// Sizes that bound memory and disk space. The defaults suit a server.
#[derive(Clone, Debug)]
pub struct Options {
    /// The active table is frozen and flushed when it has this many bytes.
    pub flush_bytes: usize,
    /// The next flush is due after this many bytes of applied commands, even if they changed little. Until
    /// then the log keeps these commands, and a restart applies them again.
    pub log_bytes: usize,
    /// `StateMachine::backlog` asks to slow down when more bytes wait to be written. Bytes that a job is
    /// writing stay in memory too, so memory may hold twice as much.
    pub backlog_bytes: usize,
    /// The size of the store's page cache. A flush buffers up to an eighth as much in addition.
    pub cache_bytes: usize,
    /// With many keys, a flush keeps rows in memory and writes them to the table `keys` when many of them
    /// share a page there. These rows have at most this many bytes. A flush makes a new copy of them, and
    /// needs as much memory again meanwhile.
    pub recent_bytes: usize,
    /// There is also at most one of these rows for this many rows of the table `keys`, or twice
    /// `recent_from` if that is more.
    pub recent_share: usize,
    /// With fewer rows than this in the table `keys`, a flush writes all its rows at once.
    pub recent_from: usize,
    /// One background job physically compacts at most this many revisions.
    pub compact_chunk: i64,
    /// Bytes of events kept for [`Kv::take_events`](crate::Kv::take_events). When there are more, they are
    /// dropped, and the next batch has a gap.
    pub event_bytes: usize,
    /// The store's file is rewritten when it takes much more space than its content, and this many bytes more
    /// than after the last rewrite. The disk space reserved for flushes never exceeds this.
    pub slack_bytes: u64,
}

impl Options {
    /// The defaults, with a flush size that depends on the member. Members apply the same entries at the same
    /// time. If they also flushed at the same time, the logs of a majority would all share their disks with a
    /// flush.
    pub fn of_member(id: u64) -> Options {
        const STEPS: u64 = 64;
        let options = Options::default();
        let less = options.flush_bytes as u64 * 3 / 8 * (id % STEPS) / STEPS;
        Options {
            flush_bytes: options.flush_bytes - less as usize,
            ..options
        }
    }
}

impl Default for Options {
    fn default() -> Options {
        Options {
            flush_bytes: 8 << 20,
            log_bytes: 64 << 20,
            backlog_bytes: 32 << 20,
            cache_bytes: 24 << 20,
            recent_bytes: 24 << 20,
            recent_share: 16,
            recent_from: 25_000,
            compact_chunk: 20_000,
            event_bytes: 32 << 20,
            slack_bytes: 64 << 20,
        }
    }
}
