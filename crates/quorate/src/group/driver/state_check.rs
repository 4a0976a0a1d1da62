//! Decides when to hash the state, and exchanges the hashes with the other members.
//!
//! Members must hash after the same entries, without agreeing on them first. So each hashes at the multiples of a
//! power of two, which it adapts to its own pace: any two members then share the multiples of the larger power.
//! When no more entries come, all hash after the last one.

use std::time::Duration;

use quorate_base::{Damage, DamageKind, Index, NodeId, StateMachine};
use quorate_node::divergence::{Standing, StateHashes};
use quorate_node::event::{Event, Nanos};
use quorate_node::groups::Content;
use tokio::time::Instant;

use super::Context;
use super::repair::{self, RepairDriver};
use crate::error::Fatal;
use crate::group::events::EventKind;

/// The intended time between two hashes, unless hashing is slow.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);

/// Hashing takes at most about this fraction of the machine's time.
const TIME_FRACTION: u32 = 50;

/// A hash of the state after an entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    index: Index,
    hash: u64,
    /// No entries have followed, so a peer that has already sent its hash must send it again.
    is_final: bool,
}

/// When to hash. It lives with the machine.
#[derive(Debug)]
pub(crate) struct Sampler {
    /// The state is hashed after the entries whose index has none of these bits.
    mask: u64,
    interval: Duration,
    hashed_at: Option<Instant>,
    /// The applied index at the last check.
    checked: Option<Index>,
    /// The entry after which the state was last hashed as final.
    concluded: Option<Index>,
    /// The machine had no hash when it was last asked.
    is_unsupported: bool,
    pub samples: Vec<Sample>,
}

impl Sampler {
    pub(super) fn new() -> Sampler {
        Sampler {
            mask: 0,
            interval: INTERVAL,
            hashed_at: None,
            checked: None,
            concluded: None,
            is_unsupported: false,
            samples: Vec::new(),
        }
    }

    /// Called after each entry.
    pub(super) fn applied(&mut self, machine: &impl StateMachine, index: Index) {
        if index.0 & self.mask != 0 {
            return;
        }
        let since = self.hashed_at.map(|at| at.elapsed());
        if since.is_none_or(|since| since < self.interval) {
            self.mask = self.mask << 1 | 1;
        } else {
            self.mask >>= 1;
        }
        self.sample(machine, index, false);
    }

    /// Whether [`check`](Sampler::check) must be called, once per [`INTERVAL`].
    pub(super) fn needs_check(&self, applied: Index) -> bool {
        !self.is_unsupported && self.concluded != Some(applied)
    }

    pub(super) fn check(&mut self, machine: &impl StateMachine, applied: Index) {
        let is_idle = self.checked.replace(applied) == Some(applied);
        if self.hashed_at.is_some_and(|at| at.elapsed() < self.interval) {
            return;
        }
        self.mask >>= 1;
        if is_idle {
            self.concluded = Some(applied);
            self.sample(machine, applied, true);
        }
    }

    fn sample(&mut self, machine: &impl StateMachine, index: Index, is_final: bool) {
        let began = Instant::now();
        let hash = machine.state_hash();
        self.interval = INTERVAL.max(began.elapsed() * TIME_FRACTION);
        (self.hashed_at, self.is_unsupported) = (Some(began), hash.is_none());
        self.samples.extend(hash.map(|hash| Sample {
            index,
            hash,
            is_final,
        }));
    }
}

/// Compares this member's hashes with those of the others.
#[derive(Default)]
pub(super) struct StateCheck {
    /// Reset whenever the state is replaced.
    pub hashes: StateHashes,
}

impl StateCheck {
    /// Compares and sends this member's new hashes.
    pub(super) fn take_samples<S: StateMachine>(&mut self, cx: &mut Context<S>, samples: Vec<Sample>) {
        for sample in samples {
            let (index, hash, asks) = (sample.index, sample.hash, sample.is_final);
            let raft = cx.node.raft();
            for peer in raft.config().members().into_iter().filter(|id| *id != raft.id()) {
                cx.send_content(peer, Content::StateHash { index, hash, asks });
            }
            for peer in self.hashes.record(index, hash) {
                report_divergence(cx, peer, index);
            }
        }
    }

    /// Compares a peer's hash. If the peer `asks`, it gets this member's hash for the same entry.
    pub(super) fn take_hash<S: StateMachine>(
        &mut self,
        cx: &mut Context<S>,
        peer: NodeId,
        index: Index,
        hash: u64,
        asks: bool,
    ) {
        if let Some(hash) = self.hashes.own(index).filter(|_| asks) {
            let asks = false;
            cx.send_content(peer, Content::StateHash { index, hash, asks });
        }
        if cx.node.raft().config().is_member(peer) && self.hashes.compare(peer, index, hash) {
            report_divergence(cx, peer, index);
        }
    }

    /// Sends the hash of an idle state to the peers that have just been connected, since they may have missed it.
    pub(super) fn resend_hash<S: StateMachine>(&self, cx: &Context<S>, events: &[Event]) {
        let (index, asks) = (cx.machine.applied(), true);
        for event in events {
            if let Event::LinkUp(peer) = event
                && let Some(hash) = self.hashes.own(index)
            {
                cx.send_content(*peer, Content::StateHash { index, hash, asks });
            }
        }
    }

    /// If this member's state cannot be that of a majority, repairs it, or fails if there is no majority either.
    pub(super) fn judge<S: StateMachine>(
        &mut self,
        cx: &mut Context<S>,
        now: Nanos,
        repair: &mut RepairDriver,
    ) -> Result<(), Fatal> {
        // A dispute begins with a differing hash, and ends when a quorum confirms this member's.
        if let Some(is_disputed) = cx.attachment.is_disputed() {
            let config = cx.node.raft().config();
            if is_disputed || self.hashes.differing().keys().any(|id| config.is_member(*id)) {
                let is_confirmed = cx.node.is_confirmed_by(&self.hashes);
                repair::set_disputed(cx, !is_confirmed);
            }
        }
        let standing = cx.node.judge_samples(now, &mut self.hashes);
        if matches!(standing, Standing::Plausible | Standing::InDoubt) {
            repair.set_in_doubt(cx, standing == Standing::InDoubt);
            return Ok(());
        }
        let describe = |(id, index): (&NodeId, &Index)| {
            let id = cx.attachment.public_id(*id).0;
            format!("member {id:x} after entry {index}")
        };
        let others: Vec<String> = self.hashes.differing().iter().map(describe).collect();
        let why = format!(
            "the state of member {:x} has diverged: its hash differs from that of {}. Either `apply` is not \
             deterministic, or the members began with different states",
            cx.local.id.0,
            others.join(" and ")
        );
        let damage = Damage::new(DamageKind::Diverged, why);
        if standing == Standing::NoMajority {
            return repair.give_up(cx, damage, "");
        }
        cx.again = true;
        repair.take_damage(cx, damage)?;
        self.hashes = StateHashes::default();
        Ok(())
    }
}

fn report_divergence<S: StateMachine>(cx: &mut Context<S>, member: NodeId, index: Index) {
    // A snapshot replaces the log before the state is flushed. A crash between the two would lose the entries
    // that made the difference, so they are saved now.
    cx.machine.checkpoint(None);
    cx.again = true;
    cx.publish(EventKind::Diverged { member, index });
}
