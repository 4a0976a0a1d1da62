//! The driver's side of being group 0, which owns the host's log and connections.

use quorate_base::{NodeId, StateMachine};
use quorate_node::PeerMessage;
use quorate_node::event::{Event, LogOp, Nanos, StageOp};
use quorate_raft::RoleKind;
use tokio::sync::mpsc;

use super::batching::{Batching, Leading};
use super::observer::Trigger;
use super::timer::Timer;
use super::{Attachment, Driver, nanos};
use crate::config::Config;
use crate::host::disk_thread::{DiskOp, DiskThread};
use crate::host::peer::{Inbound, Links, Network, is_commit};

/// After a pause of the process, the driver polls the network at most the first number of times. It stops
/// when the second number of polls in a row find nothing.
const DRAIN_POLLS: (usize, usize) = (64, 3);

/// How often the leader records what its followers have, and every member looks after its log.
const MAINTENANCE_INTERVAL: Nanos = 1_000_000_000;

/// The parts that only group 0 has.
pub(crate) struct Root {
    pub(super) log: DiskThread,
    pub(super) links: Links,
    pub(super) batching: Batching,
    pub(super) timer: Timer,
    pub(super) frames: mpsc::Receiver<Inbound>,
    /// Dropping it ends all connections.
    pub(super) network: Network,
    /// The log leaves the free disk space to the state machine.
    log_leaves_room: bool,
    next_maintenance: Nanos,
    /// The last turn told a peer the commit index.
    told_commit: bool,
    /// That message waits for the next turn.
    commit_deferred: bool,
}

impl Root {
    pub(crate) fn new(
        config: &Config,
        log: DiskThread,
        links: Links,
        network: Network,
        frames: mpsc::Receiver<Inbound>,
    ) -> Box<Root> {
        Box::new(Root {
            log,
            links,
            batching: Batching::new(nanos(config.heartbeat)),
            timer: Timer::default(),
            frames,
            network,
            log_leaves_room: false,
            next_maintenance: MAINTENANCE_INTERVAL,
            told_commit: false,
            commit_deferred: false,
        })
    }

    pub(super) fn next_deadline(&self) -> Nanos {
        self.batching
            .next_deadline()
            .map_or(self.next_maintenance, |due| due.min(self.next_maintenance))
    }

    pub(super) fn submit(&self, log: Vec<LogOp>, stage: Vec<StageOp>) {
        if stage.is_empty() {
            self.log.write(log);
        } else {
            let log = log.into_iter().map(DiskOp::Log);
            self.log.put(log.chain(stage.into_iter().map(DiskOp::Stage)));
        }
    }

    /// Sends the commit index that the last turn has queued. `is_applying` says that this member's clients are
    /// about to be answered, which needs one more turn.
    pub(super) async fn send_commits(&mut self, is_applying: bool) {
        self.commit_deferred = self.told_commit && !self.commit_deferred && is_applying;
        if !self.commit_deferred && std::mem::take(&mut self.told_commit) {
            // The answers to this member's clients go first. Clients of the followers wait for the commit
            // index, so it follows at once.
            tokio::task::yield_now().await;
            self.links.send_commits();
        }
    }
}

impl<S: StateMachine> Driver<S> {
    /// Takes the peers' messages after a pause of the whole process, before any timer fires. Otherwise a
    /// follower would campaign against a leader that never stopped sending.
    pub(super) async fn drain_network(&mut self) {
        let (polls, quiet_enough) = DRAIN_POLLS;
        let mut quiet = 0;
        for _ in 0..polls {
            // This lets the tasks run that read the sockets. Those of other groups fill their inboxes.
            match &self.attachment {
                Attachment::Root(root) => root.network.runtimes.poll_sockets().await,
                Attachment::Hosted(_) => tokio::task::yield_now().await,
            }
            quiet = if self.take_waiting_frames() { 0 } else { quiet + 1 };
            if quiet == quiet_enough {
                return;
            }
        }
    }

    /// Returns whether there were any.
    pub(super) fn take_waiting_frames(&mut self) -> bool {
        let mut found = false;
        while let Attachment::Root(root) = &mut self.attachment
            && let Ok(inbound) = root.frames.try_recv()
        {
            self.take_frames(inbound);
            found = true;
        }
        found
    }

    /// Steps a peer's messages, at the time when they leave the queue. An earlier time would be wrong. The
    /// thread may have been delayed since, and a voter promises the leader to grant no other vote for a while
    /// (§6.4.1). Counted from before the leader's heartbeat, that promise would end before the leader's
    /// lease.
    pub(super) fn take_frames(&mut self, inbound: Inbound) {
        let now = self.now();
        let Inbound { from, messages } = inbound;
        for message in messages {
            if let Attachment::Root(root) = &mut self.attachment {
                root.batching.received(from, &message);
            }
            self.observe_message(now, from, &message);
            self.node.step(now, Event::Peer { from, message });
        }
        self.take_notes(now, Trigger::Messages);
    }

    /// Does the upkeep of the host's log and membership.
    pub(super) fn maintain(&mut self, now: Nanos) {
        let Attachment::Root(root) = &mut self.attachment else {
            return;
        };
        if now >= root.next_maintenance {
            root.next_maintenance = now + MAINTENANCE_INTERVAL;
            let links = root.links.clone();
            let repair = root.log.repair();
            self.note_peers(&links);
            if repair.is_some_and(|repair| self.node.repair_log(now, &repair)) {
                self.machine.checkpoint(None);
            }
            self.node.record_checkpoint(now);
        }
        // The node notices a stalled disk by itself, too.
        if self.watchdog.reports_stall(now) {
            self.shared.metrics.disk_stalls.add(1);
            tracing::warn!("the disk is stalled: no write has completed for half an election timeout");
        }
        self.describe_members(now);
    }

    /// Tells the log whether the state machine needs the free disk space.
    pub(super) fn leave_room(&mut self) {
        let leave = self.machine.waits_for_room();
        if let Attachment::Root(root) = &mut self.attachment
            && std::mem::replace(&mut root.log_leaves_room, leave) != leave
        {
            root.log.put([DiskOp::LeaveRoom(leave)]);
        }
    }

    /// Sends these messages, or holds them back for a while. Those that find no room go to `events`.
    pub(super) fn send(
        &mut self,
        now: Nanos,
        mut messages: Vec<(NodeId, PeerMessage)>,
        events: &mut Vec<Event>,
    ) {
        let root = match &mut self.attachment {
            Attachment::Root(root) => root,
            Attachment::Hosted(seat) => return seat.send(now, &self.node, messages, events),
        };
        let raft = self.node.raft();
        let is_steady = raft.config_is_settled() && !raft.is_handing_over() && !self.local.stopping;
        let leading = (raft.role() == RoleKind::Leader && is_steady).then(|| Leading {
            id: raft.id(),
            config: raft.config(),
            commit: raft.commit(),
        });
        root.batching.filter(now, leading, &mut messages);
        for (to, message) in messages {
            root.told_commit |= is_commit(&message);
            if let Err(message) = root.links.send(to, message) {
                self.shared.metrics.peer(to).dropped.add(1);
                events.push(Event::Dropped { to, message });
            }
        }
    }

    /// Sends the held messages that are due.
    pub(super) fn send_held(&mut self, now: Nanos) {
        if matches!(&self.attachment, Attachment::Root(root) if root.batching.next_deadline().is_some()) {
            let mut dropped = Vec::new();
            self.send(now, Vec::new(), &mut dropped);
            self.again |= !dropped.is_empty();
            self.step_all(now, dropped);
        }
    }
}
