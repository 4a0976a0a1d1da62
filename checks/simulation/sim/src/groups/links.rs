//! The connections between hosts. Each direction is a stream of frames that all groups share.

use bytes::Bytes;
use quorate_base::{GroupId, NodeId};
use quorate_node::groups::{Beat, Content, Envelope, HOST};
use quorate_node::{Event, PeerMessage, wire};

use super::lifecycle::Stage;
use super::replica::Input;
use super::world::{Happening, Local, World};
use crate::failure::Failure;
use crate::net::Pair;
use crate::params::{MS, US};
use crate::rng::hash;

/// The chance per million that one check notices a connection whose other end is silent.
const TIMES_OUT: u32 = 40_000;

/// Every frame begins with its group's ID. This is that of group 0.
const ROOT: [u8; 8] = [0; 8];

impl World {
    /// Notices broken connections, and opens the missing ones.
    pub fn dial(&mut self, id: NodeId, repeats: bool) {
        for to in self.host_ids().into_iter().filter(|to| *to != id) {
            let pair = (id, to);
            let is_cut = |pair| self.net.link(pair).is_some_and(|link| link.cut);
            let peer = &self.hosts[&to];
            let (is_silent, run) = (is_cut(pair) || !peer.has_power, peer.run);
            let accepts = peer
                .process
                .as_ref()
                .is_some_and(|process| process.paused.is_none());
            let refuses = peer.process.is_none() && !is_silent && !is_cut((to, id));
            if let Some(connected_to) = self.process(id).links.get(&to).copied() {
                let is_reset = self.net.is_broken(pair) || !self.net.is_up(pair) || connected_to != run;
                let is_noticed = if is_silent {
                    self.rng.chance(TIMES_OUT)
                } else {
                    is_reset
                };
                if !is_noticed {
                    continue;
                }
                self.trace(id, format_args!("link to h{to} down"));
                self.net.reset(pair);
                let process = self.process(id);
                process.links.remove(&to);
                process.presence.link_down(to);
                self.post(id, GroupId::ZERO, Input::Event(Event::LinkDown(to)));
            }
            if refuses {
                self.process(id).presence.gone(to);
                self.post(id, GroupId::ZERO, Input::Event(Event::Gone(to)));
            } else if accepts && repeats && self.net.connect(self.now, pair) {
                self.trace(id, format_args!("link to h{to} up"));
                self.process(id).links.insert(to, run);
                let beat = self.process(id).presence.link_up(to);
                self.send_beat(id, to, beat);
                self.post(id, GroupId::ZERO, Input::Event(Event::LinkUp(to)));
            }
        }
        if repeats {
            let pause = self.rng.within(30 * MS..200 * MS);
            self.locally(pause, id, Local::Dial { repeats });
        }
    }

    /// Closes the connections of a process that has ended.
    pub fn hang_up(&mut self, id: NodeId) {
        for peer in self.host_ids().into_iter().filter(|peer| *peer != id) {
            self.net.close((id, peer));
            let delay = self.rng.within(100 * US..10 * MS);
            self.locally(delay, peer, Local::Dial { repeats: false });
        }
    }

    pub fn send_beat(&mut self, id: NodeId, to: NodeId, beat: Beat) {
        let envelope = Envelope::new(HOST, id, to, Content::Beat(beat));
        self.send_frame((id, to), envelope.encode().to_vec());
    }

    /// Sends a message of group 0. Returns whether it was queued.
    pub fn send_message(&mut self, pair: Pair, message: &PeerMessage) -> bool {
        self.send_frame(pair, [&ROOT[..], &wire::encode(message).to_vec()].concat())
    }

    /// Returns whether the envelope was queued.
    pub fn send_envelope(&mut self, pair: Pair, envelope: &Envelope) -> bool {
        self.last_envelope = (self.now, envelope.group);
        let is_queued = self.send_frame(pair, envelope.encode().to_vec());
        let Envelope { group, from, to, .. } = envelope;
        let (host, verb) = (pair.1, if is_queued { "sends" } else { "drops" });
        let content = &envelope.content;
        self.trace(
            pair.0,
            format_args!("g{group} r{from} {verb} to r{to} on h{host}: {content:?}"),
        );
        is_queued
    }

    /// Sends [`Content::Stopped`], whose loss the peer must learn of.
    pub fn send_farewell(&mut self, pair: Pair, envelope: &Envelope) {
        if !self.send_envelope(pair, envelope) {
            self.count("farewells lost");
            self.process(pair.0).presence.notice_lost(pair.1);
        }
    }

    fn send_frame(&mut self, pair: Pair, bytes: Vec<u8>) -> bool {
        let (from, to) = pair;
        self.hash = hash(self.hash, &bytes);
        let Some(run) = self.process(from).links.get(&to).copied() else {
            return false;
        };
        let congestion = self.hosts[&from].congested.get(&to).copied();
        if congestion.is_some_and(|(until, share)| self.now < until && self.rng.chance(share)) {
            self.count("frames refused by a full queue");
            return false;
        }
        // The connection is broken, and the sender has not noticed that yet.
        let Some(connection) = self
            .net
            .link(pair)
            .filter(|link| link.up)
            .map(|link| link.connection)
        else {
            return true;
        };
        let bytes = Bytes::from(bytes);
        for at in self.net.send(self.now, pair, None).arrivals {
            let bytes = bytes.clone();
            let frame = Local::Frame {
                from,
                bytes,
                connection,
            };
            self.after(at - self.now, Happening::Local(to, run, frame));
        }
        true
    }

    pub fn receive(&mut self, pair: Pair, connection: u64, bytes: Bytes) -> Result<(), Failure> {
        let (from, id) = pair;
        if !self.net.delivers(pair, connection) {
            return Ok(());
        }
        let undecodable = |error| Failure::Correctness(format!("a frame of host {from}: {error}"));
        if bytes.starts_with(&ROOT) {
            let message = wire::decode(bytes.slice(ROOT.len()..)).map_err(undecodable)?;
            self.post(id, GroupId::ZERO, Input::Event(Event::Peer { from, message }));
            return Ok(());
        }
        let envelope = Envelope::decode(bytes).map_err(undecodable)?;
        let process = self.process(id);
        if let Content::Beat(beat) = envelope.content {
            process.presence.heard(from, Some(beat));
            return Ok(());
        }
        process.presence.heard(from, None);
        let slot = process.slots.get(&envelope.group);
        let has_failed = slot.is_some_and(|slot| slot.stage == Stage::Failed && slot.id == envelope.to);
        if !has_failed {
            self.post(id, envelope.group, Input::Envelope(from, envelope));
        } else if envelope.content != Content::Stopped {
            let answer = Envelope::new(envelope.group, envelope.to, envelope.from, Content::Stopped);
            self.send_farewell((id, from), &answer);
        }
        Ok(())
    }
}
