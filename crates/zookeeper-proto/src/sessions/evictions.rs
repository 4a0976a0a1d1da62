//! [`Evictions`]: the sessions that were disconnected for having too many watches.
//!
//! A client restores its watches when it reconnects, and each handshake renews its session. It could therefore keep its
//! locks forever without being served. After a second eviction, the member refuses the session, which then moves to a
//! member with more memory or expires. Ending it at once would free locks that the client may still rely on.

use std::collections::BTreeMap;

/// How long an eviction is remembered. The client may try all other members in between.
const MEMORY_MS: u64 = 600_000;

/// The time that a refused client gets to be evicted by the other members too.
const FAILOVER_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(super) struct Evictions(BTreeMap<i64, Eviction>);

#[derive(Debug)]
struct Eviction {
    until: u64,
    is_repeated: bool,
}

impl Evictions {
    pub fn record(&mut self, session: i64, timeout_ms: u32, now: u64) {
        self.0.retain(|_, eviction| now < eviction.until + MEMORY_MS);
        let eviction = Eviction {
            until: now + FAILOVER_MS + u64::from(timeout_ms),
            is_repeated: self.0.contains_key(&session),
        };
        self.0.insert(session, eviction);
    }

    pub fn refuses(&self, session: i64, now: u64) -> bool {
        let eviction = self.0.get(&session);
        eviction.is_some_and(|eviction| eviction.is_repeated && now < eviction.until)
    }
}
