//! When a leader takes the [checkpoint](super::checkpoint) of a lease, and which renewals must reset one.
//!
//! etcd takes a checkpoint five minutes after an election, so a term that is shorter counts for nothing. Here the
//! first one follows after a second, and the pauses grow with the term. So a term loses at most a second or a fifth
//! of its length. A lease that is renewed in time gets no further checkpoint, and costs no writes.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::Index;

use super::checkpoint::Checkpoint;
use super::lessor::{Lessor, SECOND};
use crate::reserved;
use crate::store::row::LeaseRow;

/// The longest pause between two checkpoints of a lease, which is etcd's interval.
const MAX_PAUSE: u64 = 300 * SECOND;

/// The checkpoints of a leader's leases.
#[derive(Clone, Debug, Default)]
pub(super) struct Schedule {
    /// Whether this leader takes checkpoints. If not, it still resets those of earlier leaders.
    is_enabled: bool,
    leases: BTreeMap<i64, Tracked>,
    /// The time of each lease's next checkpoint.
    due: BTreeSet<(u64, i64)>,
}

#[derive(Clone, Copy, Debug)]
struct Tracked {
    ttl: i64,
    grant: Index,
    resets: u64,
    stored: Stored,
    /// When this leader began to count: at the grant, the last renewal or its election.
    since: u64,
    next: u64,
}

/// The checkpoint that the store has, or may get from a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stored {
    None,
    Valid,
    /// It is older than a renewal.
    Outdated,
}

impl Schedule {
    pub(super) fn new(is_enabled: bool) -> Schedule {
        Schedule {
            is_enabled,
            ..Schedule::default()
        }
    }

    /// A new leader has found this lease in the store.
    pub(super) fn inherited(&mut self, id: i64, row: LeaseRow, now: u64) {
        self.track(id, row, now, SECOND);
    }

    pub(super) fn granted(&mut self, id: i64, row: LeaseRow, now: u64) {
        self.track(id, row, now, first_pause(row.ttl));
    }

    fn track(&mut self, id: i64, row: LeaseRow, now: u64, pause: u64) {
        // ZooKeeper and Consul promise a session its whole timeout after a leader change.
        if row.remaining == 0 && (!self.is_enabled || reserved::is_lease(id)) {
            return;
        }
        let tracked = Tracked {
            ttl: row.ttl,
            grant: row.grant,
            resets: row.resets,
            stored: if row.remaining > 0 {
                Stored::Valid
            } else {
                Stored::None
            },
            since: now,
            next: now.saturating_add(pause),
        };
        self.insert(id, tracked);
    }

    fn insert(&mut self, id: i64, tracked: Tracked) {
        if let Some(before) = self.leases.insert(id, tracked) {
            self.due.remove(&(before.next, id));
        }
        if self.is_enabled {
            self.due.insert((tracked.next, id));
        }
    }

    pub(super) fn revoked(&mut self, id: i64) {
        if let Some(tracked) = self.leases.remove(&id) {
            self.due.remove(&(tracked.next, id));
        }
    }

    pub(super) fn renewed(&mut self, id: i64, now: u64) {
        if let Some(mut tracked) = self.leases.get(&id).copied() {
            if tracked.stored == Stored::Valid {
                tracked.stored = Stored::Outdated;
            }
            (tracked.since, tracked.next) = (now, now.saturating_add(first_pause(tracked.ttl)));
            self.insert(id, tracked);
        }
    }

    /// A reset was applied, whoever proposed it. Every checkpoint taken until now is removed or invalid.
    pub(super) fn was_reset(&mut self, id: i64) {
        if let Some(tracked) = self.leases.get_mut(&id) {
            (tracked.stored, tracked.resets) = (Stored::None, tracked.resets.wrapping_add(1));
        }
    }

    /// Whether the next leader might continue from a checkpoint that is older than the last renewal.
    pub(super) fn is_outdated(&self, id: i64) -> bool {
        let tracked = self.leases.get(&id);
        tracked.is_some_and(|tracked| tracked.stored == Stored::Outdated)
    }

    /// Takes up to `limit` checkpoints that are due. One that gets lost is replaced by the next.
    pub(super) fn take_due(&mut self, lessor: &Lessor, now: u64, limit: usize) -> Vec<Checkpoint> {
        let due = self.due.iter().take(limit).take_while(|(at, _)| *at <= now);
        let due: Vec<i64> = due.map(|(_, id)| *id).collect();
        let mut taken = Vec::with_capacity(due.len());
        for id in due {
            let mut tracked = self.leases[&id];
            let remaining = lessor.left(id, now).unwrap_or(0);
            if (1..tracked.ttl).contains(&remaining) {
                if tracked.stored == Stored::None {
                    tracked.stored = Stored::Valid;
                }
                taken.push(Checkpoint {
                    id,
                    grant: tracked.grant,
                    resets: tracked.resets,
                    remaining,
                });
            }
            let pause = (now.saturating_sub(tracked.since) / 4).clamp(SECOND, MAX_PAUSE);
            tracked.next = now.saturating_add(pause);
            self.insert(id, tracked);
        }
        taken
    }
}

/// The time from a grant or a renewal to the first checkpoint. Clients renew after a third of the TTL.
fn first_pause(ttl: i64) -> u64 {
    (ttl.unsigned_abs().saturating_mul(SECOND) / 2).min(MAX_PAUSE)
}
