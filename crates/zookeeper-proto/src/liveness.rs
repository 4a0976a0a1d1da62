//! [`Liveness`]: when a member renews a session, and when it must stop serving it.
//!
//! A renewal that began at time *t* and was confirmed keeps the session until at least *t* plus its lease's TTL.
//! A client gives up a connection after two thirds of its timeout without a response, and until then believes
//! that it holds its locks. So a member sends only while the session is certain to last that much longer. If
//! renewals fail, it disconnects early enough for the client to reach another member.

use quorate_kv::zookeeper::lease_seconds;

/// The interval at which [`Sessions::tick`](crate::Sessions::tick) must be called, in milliseconds.
pub const TICK_MS: u64 = 250;

/// An active session is renewed at most this often.
const RENEW_EVERY_MS: u64 = 500;

/// All times are in milliseconds.
#[derive(Debug)]
pub(crate) struct Liveness {
    timeout: u64,
    ttl: u64,
    /// When the last confirmed renewal began.
    renewed_at: u64,
    /// When the first packet after that arrived.
    unrenewed_since: Option<u64>,
    renewal: Option<InFlight>,
}

#[derive(Debug)]
struct InFlight {
    began: u64,
    /// When the first packet after that arrived.
    heard_since: Option<u64>,
}

impl Liveness {
    /// For a session whose lease is granted at `now` or later.
    pub fn new(timeout_ms: u32, now: u64) -> Liveness {
        Liveness {
            timeout: timeout_ms.into(),
            ttl: lease_seconds(timeout_ms).unsigned_abs() * 1000,
            renewed_at: now,
            unrenewed_since: None,
            renewal: None,
        }
    }

    pub fn heard(&mut self, now: u64) {
        self.unrenewed_since.get_or_insert(now);
        if let Some(renewal) = &mut self.renewal {
            renewal.heard_since.get_or_insert(now);
        }
    }

    /// Returns whether a renewal is due. If so, it counts as begun.
    pub fn begin_renewal(&mut self, now: u64) -> bool {
        let is_due = self.renewal.is_none()
            && self.unrenewed_since.is_some()
            && now >= self.renewed_at + RENEW_EVERY_MS;
        if is_due {
            self.renewal = Some(InFlight {
                began: now,
                heard_since: None,
            });
        }
        is_due
    }

    pub fn end_renewal(&mut self, is_confirmed: bool) {
        if let Some(renewal) = self.renewal.take().filter(|_| is_confirmed) {
            (self.renewed_at, self.unrenewed_since) = (renewal.began, renewal.heard_since);
        }
    }

    /// A hundredth of the timeout allows for the leader's clock running faster.
    pub fn may_send(&self, now: u64) -> bool {
        now + self.timeout * 2 / 3 + self.timeout / 100 <= self.renewed_at + self.ttl
    }

    /// Whether the client is active and its session could not be renewed for too long.
    pub fn is_cut_off(&self, now: u64) -> bool {
        self.unrenewed_since
            .is_some_and(|since| now > since + self.timeout / 3)
    }

    /// Whether the session may expire soon. Without failed renewals, the client has been silent for its timeout.
    pub fn is_about_to_expire(&self, now: u64) -> bool {
        now + 3 * TICK_MS >= self.renewed_at + self.ttl
    }
}
