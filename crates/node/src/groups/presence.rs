//! Which other hosts are reachable. Hosts exchange one [`Beat`] per heartbeat interval, in place of the
//! heartbeats of all their sleeping groups. The result is a [`View`] that the replicas share.
//!
//! A wrong view costs time, never safety: it only starts and stops Raft's timers and gives it hints.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_base::NodeId;

use crate::event::Nanos;

/// A host gets leaderships back after it has been reachable for this many election timeouts.
const STABLE_AFTER: u64 = 2;

/// A host's sign of life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Beat {
    /// Changes whenever an envelope for the receiver may have been lost. The receiver then asks again whether
    /// the sender's leaders still sleep.
    pub(super) epoch: u64,
    /// The number of groups that the sender leads.
    pub(super) leaders: u64,
    /// False while its disk is stalled.
    pub(super) is_healthy: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Reach {
    /// Connected in both directions.
    Up,
    /// Not connected, but it may be running.
    #[default]
    Down,
    /// Its process is gone, it has been silent for an election timeout, or its disk is stalled.
    Lost,
}

/// Another host, as the replicas see it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct HostState {
    pub reach: Reach,
    /// How often it has ceased to be up. A sleeping replica may skip views.
    pub outages: u64,
    pub epoch: u64,
    pub is_stable: bool,
}

/// The hosts at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    hosts: BTreeMap<NodeId, HostState>,
    drained: BTreeSet<NodeId>,
}

impl View {
    /// Whether another host is connected and working.
    pub fn is_up(&self, host: NodeId) -> bool {
        self.state(host).reach == Reach::Up
    }

    /// Whether a host is drained.
    pub fn is_drained(&self, host: NodeId) -> bool {
        self.drained.contains(&host)
    }

    pub(super) fn state(&self, host: NodeId) -> HostState {
        self.hosts.get(&host).copied().unwrap_or_default()
    }
}

#[derive(Debug, Default)]
struct Peer {
    is_linked: bool,
    is_gone: bool,
    /// Its last beat since the link to it went down.
    beat: Option<Beat>,
    /// Time counts in ticks, so that a pause of this process does not look like the peer's silence.
    silent_ticks: u64,
    up_ticks: u64,
    /// The last tick at which it was up.
    last_up: u64,
    /// Added to the nonce for the epoch of the beats to it.
    losses: u64,
}

/// See the module.
#[derive(Debug)]
pub struct Presence {
    nonce: u64,
    ticks_per_election: u64,
    ticks: u64,
    is_healthy: bool,
    leaders: u64,
    peers: BTreeMap<NodeId, Peer>,
    view: Arc<View>,
}

impl Presence {
    /// Knows no other host yet. `nonce` must differ between runs.
    pub fn new(nonce: u64, heartbeat: Nanos, election: Nanos) -> Presence {
        Presence {
            nonce,
            ticks_per_election: election.div_ceil(heartbeat),
            ticks: 0,
            is_healthy: true,
            leaders: 0,
            peers: BTreeMap::new(),
            view: Arc::default(),
        }
    }

    /// The current view. It is another allocation after each change, and every replica must then
    /// [observe](super::Hosted::observe) it before long.
    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    /// The number of groups that a host leads according to its last beat, if it is up.
    pub fn leaders_on(&self, host: NodeId) -> Option<u64> {
        let beat = self.peers.get(&host)?.beat.filter(|_| self.view.is_up(host));
        beat.map(|beat| beat.leaders)
    }

    /// For how many heartbeat intervals of this process another host has not been up.
    pub fn ticks_down(&self, host: NodeId) -> u64 {
        self.ticks - self.peers.get(&host).map_or(0, |peer| peer.last_up)
    }

    /// The connection to `host` is up. Returns the beat to send first.
    pub fn link_up(&mut self, host: NodeId) -> Beat {
        self.change(host, |peer| {
            (peer.is_linked, peer.is_gone) = (true, false);
            peer.losses += 1;
        });
        self.beat_for(&self.peers[&host])
    }

    /// The connection to `host` is down.
    pub fn link_down(&mut self, host: NodeId) {
        self.change(host, |peer| (peer.is_linked, peer.beat) = (false, None));
    }

    /// See [`Event::Gone`](crate::Event::Gone).
    pub fn gone(&mut self, host: NodeId) {
        self.change(host, |peer| peer.is_gone = true);
    }

    /// Envelopes of `host` have arrived, with this beat among them.
    pub fn heard(&mut self, host: NodeId, beat: Option<Beat>) {
        self.change(host, |peer| {
            peer.silent_ticks = 0;
            peer.beat = beat.or(peer.beat);
        });
    }

    /// A [`Content::Stopped`](super::Content::Stopped) for `host` could not be queued.
    pub fn notice_lost(&mut self, host: NodeId) {
        self.change(host, |peer| peer.losses += 1);
    }

    /// Sets the hosts that the catalog lists as drained.
    pub fn set_drained(&mut self, drained: &BTreeSet<NodeId>) {
        if self.view.drained != *drained {
            self.publish(|view| view.drained.clone_from(drained));
        }
    }

    /// A heartbeat interval has passed. Returns the beats to send. `is_healthy` must be false while the log's
    /// disk is stalled.
    pub fn tick(&mut self, is_healthy: bool, leaders: u64) -> Vec<(NodeId, Beat)> {
        (self.is_healthy, self.leaders) = (is_healthy, leaders);
        self.ticks += 1;
        for host in self.peers.keys().copied().collect::<Vec<_>>() {
            self.change(host, |peer| {
                peer.silent_ticks += 1;
                peer.up_ticks += 1;
            });
        }
        let linked = self.peers.iter().filter(|(_, peer)| peer.is_linked);
        linked.map(|(host, peer)| (*host, self.beat_for(peer))).collect()
    }

    fn beat_for(&self, peer: &Peer) -> Beat {
        Beat {
            epoch: self.nonce.wrapping_add(peer.losses),
            leaders: self.leaders,
            is_healthy: self.is_healthy,
        }
    }

    fn change(&mut self, host: NodeId, change: impl FnOnce(&mut Peer)) {
        let peer = self.peers.entry(host).or_default();
        change(peer);
        let reach = match peer.beat {
            _ if peer.is_gone || peer.silent_ticks > self.ticks_per_election => Reach::Lost,
            Some(beat) if !beat.is_healthy => Reach::Lost,
            Some(_) if peer.is_linked => Reach::Up,
            _ => Reach::Down,
        };
        if reach == Reach::Up {
            peer.last_up = self.ticks;
        } else {
            peer.up_ticks = 0;
        }
        let before = self.view.state(host);
        let after = HostState {
            reach,
            outages: before.outages + u64::from(before.reach == Reach::Up && reach != Reach::Up),
            epoch: peer.beat.map_or(before.epoch, |beat| beat.epoch),
            is_stable: peer.up_ticks >= STABLE_AFTER * self.ticks_per_election,
        };
        if after != before {
            self.publish(|view| {
                view.hosts.insert(host, after);
            });
        }
    }

    fn publish(&mut self, change: impl FnOnce(&mut View)) {
        let mut view = View::clone(&self.view);
        change(&mut view);
        self.view = Arc::new(view);
    }
}
