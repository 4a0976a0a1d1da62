//! The driver's side of being group 0, which owns the host's log and connections.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_base::{Index, NodeId, StateMachine, Term};
use quorate_node::event::{Event, LogOp, Nanos, StageOp};
use quorate_node::groups::{Content, Envelope, HOST};
use quorate_node::history::{HistoryFile, Provenance};
use quorate_node::{Node, PeerMessage};
use quorate_raft::RoleKind;
use tokio::sync::mpsc;

use super::Attachment;
use super::batching::{Batching, Leading};
use super::timer::Timer;
use super::watchdog::Watchdog;
use crate::config::{Config, nanos};
use crate::group::driver::{Context, members};
use crate::host::disk_thread::{DiskOp, DiskThread};
use crate::host::peer::{Inbound, Links, Network, is_commit};
use crate::metrics::Metrics;

/// How often the leader records what its followers have, and every member looks after its log.
const MAINTENANCE_INTERVAL: Nanos = 1_000_000_000;

/// The parts that only group 0 has.
pub(crate) struct Root {
    pub(super) log: DiskThread,
    pub(super) links: Links,
    batching: Batching,
    pub(super) timer: Timer,
    pub(super) frames: mpsc::Receiver<Inbound>,
    /// Dropping it ends all connections.
    pub(super) network: Network,
    pub(super) connected: BTreeSet<NodeId>,
    watchdog: Watchdog,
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
            connected: BTreeSet::new(),
            watchdog: Watchdog::new(nanos(config.election) / 2),
            log_leaves_room: false,
            next_maintenance: MAINTENANCE_INTERVAL,
            told_commit: false,
            commit_deferred: false,
        })
    }

    /// Closes the connections.
    pub(crate) fn into_log(self) -> DiskThread {
        self.log
    }

    pub(super) fn next_deadline(&self) -> Nanos {
        let deadlines = [self.batching.next_deadline(), self.watchdog.deadline()];
        deadlines
            .into_iter()
            .flatten()
            .fold(self.next_maintenance, Nanos::min)
    }

    pub(super) fn submit(&mut self, now: Nanos, log: Vec<LogOp>, stage: Vec<StageOp>) {
        self.watchdog.submitted(now, &log);
        if stage.is_empty() {
            self.log.write(log);
        } else {
            let log = log.into_iter().map(DiskOp::Log);
            self.log.put(log.chain(stage.into_iter().map(DiskOp::Stage)));
        }
    }

    /// As the leader, records which committed entries each follower has, and tells the followers which ones each voter
    /// has. A member that comes back with less is rejected.
    fn note_peers(&self, node: &Node) {
        let (raft, links) = (node.raft(), &self.links);
        links.check_answers(raft.peers().map(|(id, _)| id));
        // Zero means that the peer has not answered in this term.
        let followers = || {
            let all = raft.peers().map(|(id, peer)| (id, peer.matched));
            all.filter(|(_, matched)| *matched > Index::ZERO)
        };
        let members = followers().chain([(raft.id(), raft.durable())]);
        let voters: Vec<_> = members.filter(|(id, _)| raft.config().is_voter(*id)).collect();
        for (id, matched) in followers() {
            links.note(id, raft.term(), matched.min(raft.commit()));
            for &(member, durable) in voters.iter().filter(|(member, _)| *member != id) {
                let (nonce, index) = (links.nonce_of(member).unwrap_or(0), durable.min(raft.commit()));
                self.send_content(node, id, Content::Durable { member, nonce, index });
            }
        }
    }

    /// Returns the content of an envelope from `from`, if the driver has to handle it.
    pub(super) fn receive(&self, from: NodeId, content: Content) -> Option<Content> {
        match content {
            // The Raft messages of group 0 arrive in frames of their own.
            Content::Message(_) => None,
            Content::Durable { member, nonce, index } => {
                // A handshake shows the log as of its start. A late one would seem to lack what was acknowledged since.
                if member == from || self.links.nonce_of(member) == Some(nonce) {
                    self.links.note(member, Term::ZERO, index);
                }
                None
            }
            content => Some(content),
        }
    }

    /// Takes the messages that may wait out of `messages`, and adds the held ones that are due.
    pub(super) fn batch(
        &mut self,
        now: Nanos,
        node: &Node,
        is_stopping: bool,
        messages: &mut Vec<(NodeId, PeerMessage)>,
    ) {
        let raft = node.raft();
        let is_steady = raft.config_is_settled() && !raft.is_handing_over() && !is_stopping;
        let leading = (raft.role() == RoleKind::Leader && is_steady).then(|| Leading {
            id: raft.id(),
            config: raft.config(),
            commit: raft.commit(),
        });
        self.batching.filter(now, leading, messages);
    }

    pub(super) fn send(
        &mut self,
        messages: Vec<(NodeId, PeerMessage)>,
        metrics: &Metrics,
        events: &mut Vec<Event>,
    ) {
        for (to, message) in messages {
            self.told_commit |= is_commit(&message);
            if let Err(message) = self.links.send(to, message) {
                metrics.peer(to).dropped.add(1);
                events.push(Event::Dropped { to, message });
            }
        }
    }

    pub(super) fn send_content(&self, node: &Node, to: NodeId, content: Content) {
        let _ = self
            .links
            .send_envelope(to, Envelope::new(HOST, node.raft().id(), to, content));
    }
}

impl Attachment {
    /// The connections, if this driver owns them.
    #[inline]
    pub(crate) fn links(&self) -> Option<&Links> {
        match self {
            Attachment::Root(root) => Some(&root.links),
            Attachment::Hosted(_) => None,
        }
    }

    /// Takes the next frames of a peer, if any are waiting. A hosted group gets envelopes in its inbox instead.
    #[inline]
    pub(crate) fn next_frames(&mut self) -> Option<Inbound> {
        match self {
            Attachment::Root(root) => root.frames.try_recv().ok(),
            Attachment::Hosted(_) => None,
        }
    }

    /// Looks at a message before the node gets it.
    #[inline]
    pub(crate) fn observe_message(&mut self, from: NodeId, message: &PeerMessage) {
        if let Attachment::Root(root) = self {
            root.batching.received(from, message);
        }
    }

    /// Notes which connections went up or down, and which writes have completed.
    pub(crate) fn observe_events(&mut self, now: Nanos, events: &[Event]) {
        let Attachment::Root(root) = self else { return };
        for event in events {
            match event {
                Event::LinkUp(peer) => drop(root.connected.insert(*peer)),
                Event::LinkDown(peer) => drop(root.connected.remove(peer)),
                _ => {}
            }
        }
        root.watchdog.answered(now, events);
    }

    pub(crate) fn allow_lag(&mut self, now: Nanos, peer: NodeId, lasts: Nanos) {
        if let Attachment::Root(root) = self {
            root.batching.allow_lag(now, peer, now.saturating_add(lasts));
        }
    }

    /// Sends the commit index that the last turn has queued. `is_applying` says that this member's clients are
    /// about to be answered, which needs one more turn.
    pub(crate) async fn send_commits(&mut self, is_applying: bool) {
        let Attachment::Root(root) = self else { return };
        root.commit_deferred = root.told_commit && !root.commit_deferred && is_applying;
        if !root.commit_deferred && std::mem::take(&mut root.told_commit) {
            // The answers to this member's clients go first. Clients of the followers wait for the commit
            // index, so it follows at once.
            tokio::task::yield_now().await;
            root.links.send_commits();
        }
    }

    /// Sends what is queued, and then waits for at most `linger` until the others have disconnected. If a former leader
    /// disconnected first, members that wait for its answers would take them for lost.
    pub(crate) async fn close_connections(&self, linger: Option<Duration>) {
        let Attachment::Root(root) = self else { return };
        root.links.drain().await;
        if let Some(limit) = linger {
            let _ = tokio::time::timeout(limit, root.network.disconnected()).await;
        }
    }

    /// Whether the disk is stalled. Group 0 watches it for the whole host.
    pub(crate) fn has_overdue_write(&self, now: Nanos) -> bool {
        matches!(self, Attachment::Root(root) if root.watchdog.has_overdue_write(now))
    }

    /// Tells the log whether the state machine needs the free disk space.
    #[inline]
    pub(crate) fn leave_room(&mut self, leave: bool) {
        if let Attachment::Root(root) = self
            && std::mem::replace(&mut root.log_leaves_room, leave) != leave
        {
            root.log.put([DiskOp::LeaveRoom(leave)]);
        }
    }

    /// Queues the writes of a node that has stopped, and discards its other effects.
    pub(crate) fn submit_last_writes(&self, node: &mut Node) {
        if let Attachment::Root(root) = self {
            root.log.put(node.take_effects().log.into_iter().map(DiskOp::Log));
        }
    }

    pub(crate) fn history_file(&self, provenance: Provenance) -> HistoryFile {
        let Attachment::Root(root) = self else {
            unreachable!("only group 0 has a history");
        };
        let (cluster, incarnation) = root.network.directory();
        HistoryFile::new(cluster, incarnation, provenance)
    }
}

/// Does the periodic maintenance of the host's log and membership, and reports a stalled disk.
pub(crate) fn maintain<S: StateMachine>(cx: &mut Context<S>, now: Nanos) {
    let Attachment::Root(root) = &mut cx.attachment else {
        return;
    };
    if now >= root.next_maintenance {
        root.next_maintenance = now + MAINTENANCE_INTERVAL;
        let repair = root.log.repair();
        root.note_peers(&cx.node);
        if repair.is_some_and(|repair| cx.node.repair_log(now, &repair)) {
            cx.machine.checkpoint(None);
        }
        cx.node.record_checkpoint(now);
    }
    // The node notices a stalled disk by itself, too.
    if root.watchdog.reports_stall(now) {
        cx.shared.metrics.disk_stalls.add(1);
        tracing::warn!("the disk is stalled: no write has completed for half an election timeout");
    }
    members::record_descriptions(cx, now);
}

/// Sends the held messages that are due.
pub(crate) fn send_held<S: StateMachine>(cx: &mut Context<S>, now: Nanos) {
    if matches!(&cx.attachment, Attachment::Root(root) if root.batching.next_deadline().is_some()) {
        let mut dropped = Vec::new();
        super::send(cx, now, Vec::new(), &mut dropped);
        cx.again |= !dropped.is_empty();
        cx.step_all(now, dropped);
    }
}
