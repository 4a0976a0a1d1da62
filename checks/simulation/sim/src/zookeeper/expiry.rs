//! When a session may expire (S23), in true time. What a member does for a client is a [`Promise`] that the session
//! lasts for some time. A promise is checked when the expiry is first applied, or when it is made after that.
//!
//! Promises rely on clocks. They get an allowance for clocks that are worse than [`GOOD_CLOCK_ERROR`], and are void
//! if the member's clock has recently stopped or leapt, or the leader's has leapt.

use std::collections::BTreeMap;

use quorate_base::{NodeId, Term};
use quorate_zookeeper_proto::TICK_MS;

use crate::checker::Violation;
use crate::params::{MS, SEC};
use crate::trace::Nanos;
use crate::world::World;

/// The error of a clock's rate that the members must tolerate, in millionths. It is twice what NTP permits.
pub(super) const GOOD_CLOCK_ERROR: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Promise {
    /// The member sent a frame. The client trusts its session for two thirds of the timeout.
    Sent,
    /// The member read a frame, and a renewal that began later was confirmed. That is good for the whole timeout.
    Renewed,
    /// The member kept the connection open at a tick. It cannot disconnect before the next one.
    Connected,
}

#[derive(Default)]
pub(super) struct Promises {
    /// The latest of each kind by session: its time, the session's timeout, and the member.
    latest: BTreeMap<(i64, Promise), (Nanos, Nanos, NodeId)>,
    /// When each session expired, and by which leader.
    expired: BTreeMap<i64, (Nanos, NodeId)>,
}

/// A bound on the true time between a renewal and the expiry that it postpones.
fn horizon(world: &World, timeout: Nanos) -> Nanos {
    (timeout + 2 * SEC) * 1_000_000 / (1_000_000 - world.params.clock_error)
}

impl Promises {
    /// `clock_fault` is when the member's clock last stopped or leapt.
    pub fn add(
        &mut self,
        world: &World,
        connection: u64,
        (member, clock_fault): (NodeId, Option<Nanos>),
        promise: Promise,
        since: Nanos,
    ) -> Result<(), Violation> {
        let Some(attachment) = world.checker.machines.zookeeper.attachments.get(&connection) else {
            return Violation::because(
                "S21",
                format!("n{member} serves connection {connection} without a session"),
            );
        };
        let (session, timeout) = (attachment.session, u64::from(attachment.timeout_ms) * MS);
        if promise != Promise::Renewed && clock_fault.is_some_and(|at| since <= at + horizon(world, timeout))
        {
            return Ok(());
        }
        let latest = self
            .latest
            .entry((session, promise))
            .or_insert((since, timeout, member));
        *latest = (since, timeout, member).max(*latest);
        self.check(world, session)
    }

    pub fn expired(&mut self, world: &World, session: i64, term: Term) -> Result<(), Violation> {
        let leader = world
            .checker
            .leader_of(term)
            .expect("a committed entry had a leader");
        self.expired.insert(session, (world.now, leader));
        self.check(world, session)
    }

    fn check(&self, world: &World, session: i64) -> Result<(), Violation> {
        let Some(&(expired, leader)) = self.expired.get(&session) else {
            return Ok(());
        };
        let promises = self
            .latest
            .range((session, Promise::Sent)..=(session, Promise::Connected));
        for ((_, promise), &(since, timeout, member)) in promises {
            let lasts = match promise {
                Promise::Sent => timeout * 2 / 3,
                Promise::Renewed => timeout,
                Promise::Connected => TICK_MS * MS,
            };
            let horizon = horizon(world, timeout);
            let allowance = match world.params.clock_error {
                ..=GOOD_CLOCK_ERROR => 0,
                error => horizon * 2 * error / 1_000_000,
            };
            let leapt = world
                .checker
                .leases
                .leaps(leader, since.saturating_sub(horizon), expired);
            if expired + allowance < since + lasts && leapt == 0 {
                let (after, lasts) = ((expired as i64 - since as i64) / MS as i64, lasts / MS);
                let what = format!(
                    "session {session:x} expires {after} ms after n{member} promised {lasts} ms: {promise:?}"
                );
                return Violation::because("S23", what);
            }
        }
        Ok(())
    }
}
