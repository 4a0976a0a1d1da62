//! Bounds one group's part of the shared log, and lets a new replica catch up with a busy group.
//!
//! A replica whose state machine is too far behind takes no further commands: a follower drops them, and a leader
//! holds them. While a follower catches up from a snapshot, its leader keeps more of the log. For the new voter of a
//! move, it also admits commands at only half of that replica's pace, so that the move ends.
//!
//! A replica under repair cannot compact its log, and may wait for a long time if its group has no healthy majority. If it
//! dropped commands, it would also miss the membership change behind them that replaces a lost voter. So the leader of
//! such a group holds commands instead.

use std::collections::BTreeMap;

use quorate_base::{Index, NodeId};
use quorate_marks::reached;
use quorate_raft::quorum::has_quorum;
use quorate_raft::{Log, RoleKind};

use super::Hosted;
use crate::config::NodeConfig;
use crate::event::Nanos;
use crate::full_disk::without_commands;
use crate::groups::envelope::Content;
use crate::node::Node;

/// The entries that may be applied while one job runs, as a multiple of the limit.
const JOB_FACTOR: u64 = 8;
/// The entries that the log keeps for a follower that catches up, likewise. The size of its snapshot is added.
/// This is also the limit of [`Flow::degraded_bytes`].
const RETENTION_FACTOR: u64 = 16;
/// A follower that makes no progress for this many election timeouts is no longer waited for.
const GIVE_UP: Nanos = 60;

#[derive(Debug)]
pub(super) struct Flow {
    /// The bytes of entries that may wait for the state machine: [`NodeConfig::lag_bytes`].
    limit: u64,
    /// The applied index when the running job began.
    job_began: Option<Index>,
    /// The state machine is too far behind.
    pub(super) is_full: bool,
    /// The time and the end of the log at the last turn.
    last_turn: (Nanos, Index),
    catching_up: BTreeMap<NodeId, CatchUp>,
    /// The bytes that this replica has appended as the leader since a majority of the voters was last healthy.
    degraded_bytes: u64,
}

#[derive(Debug)]
struct CatchUp {
    /// The bytes of the snapshot that it has acknowledged.
    staged: u64,
    /// It needs the entries after this one.
    position: Index,
    progressed: Nanos,
    /// The bytes of commands that its progress has paid for.
    credit: i64,
}

/// The bytes after `from` and up to `to`, as far as the log has them.
fn bytes(log: &Log, from: Index, to: Index) -> u64 {
    let (from, to) = (from.max(log.base().last.index), to.min(log.last_index()));
    if from < to { log.bytes_between(from, to) } else { 0 }
}

impl Flow {
    pub(super) fn new(config: &NodeConfig) -> Flow {
        Flow {
            limit: config.lag_bytes.clamp(1, u32::MAX.into()),
            job_began: None,
            is_full: false,
            last_turn: (0, Index::ZERO),
            catching_up: BTreeMap::new(),
            degraded_bytes: 0,
        }
    }

    /// Removes the commands that this replica must not take. The leader sends them again.
    pub(super) fn admit(&self, content: Content) -> Option<Content> {
        match content {
            Content::Message(message) if self.is_full => without_commands(message).map(Content::Message),
            content => Some(content),
        }
    }

    pub(super) fn waits_for_job(&self, node: &Node) -> bool {
        self.job_began
            .is_some_and(|began| bytes(node.raft().log(), began, node.applied()) >= JOB_FACTOR * self.limit)
    }
}

impl Hosted {
    /// Sets the applied index at which the state machine's running job began. The log cannot be compacted before that
    /// job ends.
    pub fn set_job(&mut self, began: Option<Index>) {
        self.flow.job_began = began;
    }

    /// Returns whether it has stepped the node.
    pub(super) fn limit_writes(&mut self, now: Nanos, node: &mut Node) -> bool {
        let (raft, limit) = (node.raft(), self.flow.limit);
        let leads = raft.role() == RoleKind::Leader;
        // A follower counts only committed entries, since it may need more entries before any can be committed.
        let end = if leads { raft.last().index } else { raft.commit() };
        let room = if node.is_machine_stopped() {
            limit
        } else if self.flow.waits_for_job(node) {
            0
        } else {
            limit.saturating_sub(bytes(raft.log(), node.applied(), end))
        };
        self.flow.is_full = room == 0;
        reached!("node.flow.full", room == 0);
        let before = std::mem::replace(&mut self.flow.last_turn, (now, raft.last().index));
        if leads {
            self.flow.degraded_bytes += bytes(raft.log(), before.1, end);
        }
        if self.flow.degraded_bytes > 0 && has_quorum(raft.config(), |id| self.is_healthy(id)) {
            self.flow.degraded_bytes = 0;
        }
        let room = room.min((RETENTION_FACTOR * limit).saturating_sub(self.flow.degraded_bytes));
        let is_steady =
            self.flow.catching_up.is_empty() && raft.config().learners.is_empty() && !node.sends_snapshots();
        let paced = if is_steady {
            u64::MAX
        } else {
            self.follow_catch_ups(now, before, node)
        };
        node.set_allowance(room.min(paced))
    }

    /// Sets the log's retention, and returns the bytes of commands that the new voters allow.
    fn follow_catch_ups(&mut self, now: Nanos, before: (Nanos, Index), node: &mut Node) -> u64 {
        let (raft, log, limit) = (node.raft(), node.raft().log(), self.flow.limit);
        let written = bytes(log, before.1, log.last_index());
        let mut known = std::mem::take(&mut self.flow.catching_up);
        let (mut allowance, mut held_after) = (u64::MAX, None);
        for (id, peer) in raft.peers() {
            let (snapshot, known) = (node.snapshot_progress(id), known.remove(&id));
            let position = match (snapshot, &known) {
                (Some((index, _)), _) => index,
                // After a snapshot, the match index rises only with the next entries.
                (None, Some(known)) if peer.next > known.position => known.position.max(peer.matched),
                (None, _) => peer.matched,
            };
            let lag = bytes(log, position, log.last_index());
            let joins = raft.config().learners.contains_key(&id)
                && self
                    .steering
                    .placement()
                    .is_some_and(|placement| placement.targets(id));
            let is_behind =
                snapshot.is_some() || (known.is_some() && (peer.matched < position || lag > limit / 2));
            if !(joins || is_behind) || position < log.base().last.index.max(Index(1)) || !self.is_healthy(id)
            {
                continue;
            }
            let mut state = known.unwrap_or(CatchUp {
                staged: 0,
                position,
                progressed: now,
                credit: limit.cast_signed(),
            });
            let staged = snapshot.map_or(state.staged, |(_, staged)| staged);
            let progress = staged.saturating_sub(state.staged) + bytes(log, state.position, position);
            if progress > 0 || lag == 0 {
                state.progressed = now;
            }
            // Saving and restoring a snapshot show no progress, and must not stop the writers. They slow down as the
            // retention runs out.
            let room = (RETENTION_FACTOR * limit).saturating_sub(lag + limit);
            let (idle, elapsed) = (now.saturating_sub(state.progressed), now.saturating_sub(before.0));
            let earned = if idle > self.heartbeat {
                (room / RETENTION_FACTOR).saturating_mul(elapsed) / self.election
            } else {
                progress
            };
            let credit = state
                .credit
                .saturating_add_unsigned(earned / 2)
                .saturating_sub_unsigned(written);
            state.credit = credit.clamp(-limit.cast_signed() / 4, limit.cast_signed());
            (state.staged, state.position) = (staged, position);
            if idle < GIVE_UP * self.election && lag <= RETENTION_FACTOR * limit + staged {
                held_after = Some(position.min(held_after.unwrap_or(position)));
                if joins {
                    let window = limit.div_ceil(4).saturating_sub(lag);
                    allowance = allowance.min(window.max(state.credit.try_into().unwrap_or(0)));
                }
            }
            self.flow.catching_up.insert(id, state);
        }
        node.hold_log(held_after, held_after.map_or(limit, |_| RETENTION_FACTOR * limit));
        allowance
    }
}
