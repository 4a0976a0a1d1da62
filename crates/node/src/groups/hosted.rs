//! The companion of a [`Node`] that is one of many on its host. It routes the node's messages by replica ID,
//! and turns the host's [`View`] into the node's link events. `sleep` stops the timers of an idle group,
//! `steering` makes the group follow its placement, `health` watches the state machines, and `flow` limits the log.
//!
//! In each turn the driver calls [`observe`](Hosted::observe) first, then [`receive`](Hosted::receive) for each
//! envelope. It sends the node's messages through [`address`](Hosted::address). When the node has no effects
//! left, it calls [`end_turn`](Hosted::end_turn), and sends [`take_notices`](Hosted::take_notices).

mod flow;
mod health;
mod patience;
mod sleep;
mod steering;

use std::sync::Arc;

use quorate_base::{GroupId, Index, NodeId};

use super::catalog::Command;
use super::envelope::{Content, Envelope};
use super::placement::{Placement, Replica};
use super::presence::{HostState, Reach, View};
use super::recovery::Recovery;
use crate::config::NodeConfig;
use crate::event::{Event, Nanos, Token};
use crate::message::PeerMessage;
use crate::node::Node;
use flow::Flow;
use health::Health;
use patience::Patience;
pub use sleep::Activity;
use sleep::Sleep;
use steering::Steering;

/// Another replica of the group, present or former.
#[derive(Debug)]
struct Peer {
    replica: Replica,
    /// It has said that it has stopped, and nothing since.
    has_stopped: bool,
    /// It has asked this leader for a read index, and has not been answered.
    awaits_read: bool,
    /// What it has last said about its state machine.
    is_healthy: bool,
    applied: Index,
}

/// See the module.
#[derive(Debug)]
pub struct Hosted {
    group: GroupId,
    me: Replica,
    heartbeat: Nanos,
    election: Nanos,
    peers: Vec<Peer>,
    /// The log's epoch and the configuration's index when `peers` was last extended.
    routes_as_of: Option<(u64, Index)>,
    view: Arc<View>,
    sleep: Sleep,
    patience: Patience,
    health: Health,
    flow: Flow,
    /// Replicas with lower IDs belong to a history that a [`Recovery`] has abandoned.
    fence: NodeId,
    steering: Steering,
    notices: Vec<(NodeId, Envelope)>,
}

impl Hosted {
    /// The token of the membership changes that this companion requests. The driver passes their results to
    /// [`change_ended`](Hosted::change_ended), and must not use the token itself.
    pub const TOKEN: Token = Token::MAX;

    /// The settings of a replica that shares its host with thousands: it keeps little for slow followers.
    pub fn node_config(id: NodeId, nonce: u64, seed: u64) -> NodeConfig {
        NodeConfig {
            keep_entries: 1_000,
            keep_bytes: 256 << 10,
            lag_bytes: 16 << 20,
            hold_bytes: 16 << 20,
            chunk_window: 4,
            ..NodeConfig::new(id, nonce, seed)
        }
    }

    /// The companion of a node that has not been stepped yet.
    pub fn new(group: GroupId, host: NodeId, node: &mut Node, view: Arc<View>) -> Hosted {
        node.share_host();
        let config = node.config();
        let mut hosted = Hosted {
            group,
            me: Replica { id: config.id, host },
            heartbeat: config.heartbeat,
            election: config.election,
            peers: Vec::new(),
            routes_as_of: None,
            view,
            sleep: Sleep::default(),
            patience: Patience::default(),
            health: Health::default(),
            flow: Flow::new(config),
            fence: NodeId::ZERO,
            steering: Steering::default(),
            notices: Vec::new(),
        };
        hosted.learn_routes(node);
        hosted
    }

    /// The host of a replica, if it is known.
    pub fn host_of(&self, id: NodeId) -> Option<NodeId> {
        let all = self.peers.iter().map(|peer| peer.replica).chain([self.me]);
        all.into_iter()
            .find(|replica| replica.id == id)
            .map(|replica| replica.host)
    }

    /// Whether a replica is this one, or is running on a host that is up.
    pub fn is_present(&self, id: NodeId) -> bool {
        let is_running = |peer: &Peer| !peer.has_stopped && self.view.is_up(peer.replica.host);
        id == self.me.id || self.peer(id).is_some_and(is_running)
    }

    /// Whether this replica has received the group's state. Until then it must get no requests.
    pub fn has_joined(&self, node: &Node) -> bool {
        let (log, applied) = (node.raft().log(), node.applied());
        log.config().is_voter(self.me.id)
            || (applied >= log.base().last.index && log.config_at(applied).is_member(self.me.id))
    }

    /// The recovery that has abandoned this replica's configuration, if any. The replica then ignores its peers. If it
    /// is the source, the driver must stop it, [continue its log](Recovery::continue_log) and start it again.
    pub fn superseded_by(&self, node: &Node) -> Option<Recovery> {
        let recovery = self.steering.placement()?.recovery?;
        (self.me.id < recovery.fence && !recovery.precedes(node.raft().config())).then_some(recovery)
    }

    /// Follows the host's view of the others.
    pub fn observe(&mut self, now: Nanos, node: &mut Node, view: &Arc<View>) {
        if Arc::ptr_eq(&self.view, view) {
            return;
        }
        let before = std::mem::replace(&mut self.view, view.clone());
        for position in 0..self.peers.len() {
            let Replica { id, host } = self.peers[position].replica;
            let (was, is) = (before.state(host), view.state(host));
            if was != is || before.is_drained(host) != view.is_drained(host) {
                self.steering.rebalance();
            }
            if (was.reach, was.outages, was.epoch) != (is.reach, is.outages, is.epoch) {
                self.peers[position].has_stopped = false;
                self.peer_changed(now, node, id, is.reach == Reach::Up);
                link_events(id, was, is).for_each(|event| node.step(now, event));
            }
        }
    }

    /// Takes an envelope from `host`. Returns the sender and the content if that is for the driver: a message
    /// to step the node with, or something that this module does not handle.
    pub fn receive(
        &mut self,
        now: Nanos,
        node: &mut Node,
        host: NodeId,
        envelope: Envelope,
    ) -> Option<(NodeId, Content)> {
        let Envelope {
            from, to, content, ..
        } = envelope;
        // The addressee may be an earlier replica on this host.
        if to != self.me.id || from == self.me.id {
            return None;
        }
        if from < self.fence || self.superseded_by(node).is_some() {
            return None;
        }
        let peer = self.add_route(Replica { id: from, host });
        if peer.replica.host != host {
            return None;
        }
        let had_stopped = std::mem::replace(&mut peer.has_stopped, content == Content::Stopped);
        match content {
            Content::Stopped if had_stopped => {}
            Content::Stopped => {
                self.steering.rebalance();
                self.peer_changed(now, node, from, false);
                node.step(now, Event::LinkDown(from));
                node.step(now, Event::Gone(from));
            }
            content => {
                if had_stopped {
                    self.peer_changed(now, node, from, true);
                    node.step(now, Event::LinkUp(from));
                }
                return Some((from, self.receive_content(now, node, from, content)?));
            }
        }
        None
    }

    /// Puts a message of the node into an envelope, and returns that with the receiver's host. Gives the message
    /// back if that host is unknown.
    #[expect(clippy::result_large_err, reason = "both results hold the message")]
    pub fn address(
        &mut self,
        node: &Node,
        to: NodeId,
        message: PeerMessage,
    ) -> Result<(NodeId, Envelope), PeerMessage> {
        self.learn_routes(node);
        self.note_sent(to, &message);
        match self.host_of(to) {
            Some(host) => Ok((host, self.envelope(to, Content::Message(message)))),
            None => Err(message),
        }
    }

    /// An envelope from this replica.
    pub fn envelope(&self, to: NodeId, content: Content) -> Envelope {
        Envelope::new(self.group, self.me.id, to, content)
    }

    /// Sets the catalog's entry for this group. It may be out of date.
    pub fn set_placement(&mut self, placement: Placement) {
        self.steering.set_placement(placement);
    }

    /// A membership change with [`TOKEN`](Hosted::TOKEN) has ended, with any result.
    pub fn change_ended(&mut self, now: Nanos, is_done: bool) {
        let pause = if is_done { 0 } else { self.heartbeat };
        self.steering.change_ended(now + pause);
    }

    /// Ends a turn. Returns whether it has stepped the node, which then has new effects.
    pub fn end_turn(&mut self, now: Nanos, node: &mut Node) -> bool {
        self.learn_routes(node);
        self.update_health(now, node);
        let stepped = self.limit_writes(now, node) || self.steer(now, node);
        self.update_patience(now, node);
        self.update_sleep(now, node);
        let raft = node.raft();
        let present = raft.peers().filter(|(id, _)| self.is_present(*id));
        let replicated = present.map(|(_, peer)| peer.matched).min();
        node.release_entries(replicated.unwrap_or(raft.last().index));
        stepped
    }

    /// The envelopes that this companion sends itself, each with the receiver's host. They follow the node's
    /// messages of the turn, and may be lost.
    pub fn take_notices(&mut self) -> Vec<(NodeId, Envelope)> {
        std::mem::take(&mut self.notices)
    }

    /// A command that the driver should propose to the catalog. It is repeated until it has had its effect.
    pub fn take_command(&mut self) -> Option<Command> {
        self.steering.take_command()
    }

    /// The envelopes to send when this replica stops and its host continues. For each that cannot be queued,
    /// the host must call [`Presence::notice_lost`](super::Presence::notice_lost).
    pub fn farewells(&self) -> Vec<(NodeId, Envelope)> {
        let farewell = |peer: &Peer| {
            (
                peer.replica.host,
                self.envelope(peer.replica.id, Content::Stopped),
            )
        };
        self.peers.iter().map(farewell).collect()
    }

    /// When the next turn is due, apart from the node's own deadline.
    pub fn next_deadline(&self) -> Option<Nanos> {
        let deadlines = [
            self.sleep.next_deadline(),
            self.steering.next_deadline(),
            self.health.next_deadline(),
            self.patience.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn peer(&self, id: NodeId) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.replica.id == id)
    }

    fn notify(&mut self, to: NodeId, content: Content) {
        if let Some(host) = self.host_of(to) {
            self.notices.push((host, self.envelope(to, content)));
        }
    }

    fn add_route(&mut self, replica: Replica) -> &mut Peer {
        let known = self.peers.iter().position(|peer| peer.replica.id == replica.id);
        let position = known.unwrap_or_else(|| {
            self.peers.reserve_exact(1);
            self.peers.push(Peer {
                replica,
                has_stopped: false,
                awaits_read: false,
                is_healthy: true,
                applied: Index::ZERO,
            });
            self.peers.len() - 1
        });
        &mut self.peers[position]
    }

    /// Learns the hosts of new members from the configuration. Removed members stay until the next change, since
    /// they may have to learn of their removal, or may still lead.
    fn learn_routes(&mut self, node: &Node) {
        let (raft, log) = (node.raft(), node.raft().log());
        let as_of = Some((log.epoch(), log.config_index()));
        if std::mem::replace(&mut self.routes_as_of, as_of) == as_of {
            return;
        }
        let committed = log.config_at(raft.commit());
        let is_needed = |id| raft.leader() == Some(id) || raft.peers().any(|(peer, _)| peer == id);
        self.peers
            .retain(|peer| !committed.removed.contains(&peer.replica.id) || is_needed(peer.replica.id));
        for (id, about) in raft.config().about.iter().chain(&committed.about) {
            if *id == self.me.id {
                self.fence = self.fence.max(Replica::fence_in(about).unwrap_or(NodeId::ZERO));
            } else if self.host_of(*id).is_none()
                && let Some(replica) = Replica::described(*id, about)
            {
                self.add_route(replica);
            }
        }
    }
}

/// What the node is told when the host of its peer changes from one state to another.
fn link_events(peer: NodeId, was: HostState, is: HostState) -> impl Iterator<Item = Event> {
    let was_interrupted = was.outages != is.outages;
    let events = [
        was_interrupted.then_some(Event::LinkDown(peer)),
        (is.reach == Reach::Lost).then_some(Event::Gone(peer)),
        (is.reach == Reach::Up && (was_interrupted || was.reach != Reach::Up)).then_some(Event::LinkUp(peer)),
    ];
    events.into_iter().flatten()
}
