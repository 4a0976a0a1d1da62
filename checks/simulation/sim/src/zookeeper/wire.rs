//! A TCP connection between a client and a member. Each direction delivers frames in order, after a delay. It
//! can break, which loses a suffix of what is in flight, and it can silently stop delivering.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_base::NodeId;
use quorate_kv::zookeeper::Op;

use super::{Event, Work};
use crate::params::{MS, SEC, US};
use crate::rng::Rng;
use crate::trace::Nanos;
use crate::world::{Happening, World};

/// One direction. `None` in place of a frame is the end of the stream.
#[derive(Default)]
pub(super) struct Pipe {
    in_flight: VecDeque<(Nanos, Option<Bytes>)>,
    /// Nothing that is sent from now on arrives.
    pub is_black_hole: bool,
}

pub(super) struct Wire {
    id: u64,
    client: usize,
    pub node: NodeId,
    pub run: u64,
    pub to_member: Pipe,
    pub to_client: Pipe,
    /// The member's socket is full until then.
    pub full_until: Nanos,
    /// The write requests that the client has sent.
    pub writes: Vec<Vec<Op>>,
    /// How many of them are executed once the last proposed batch is.
    pub proposed_writes: Option<usize>,
}

impl Pipe {
    /// Returns the times at which frames arrive.
    fn send(&mut self, world: &World, rng: &mut Rng, frames: Vec<Option<Bytes>>) -> Vec<Nanos> {
        let mut arrivals = Vec::new();
        if self.is_black_hole {
            return arrivals;
        }
        let mut at = self.in_flight.back().map_or(0, |last| last.0);
        for frame in frames {
            // Frames that are written together mostly arrive together.
            if arrivals.is_empty() || rng.below(6) == 0 {
                let delay = match rng.below(100) {
                    0 if !world.healing => rng.log_within(10 * MS..2 * SEC),
                    _ => rng.log_within(50 * US..10 * MS),
                };
                at = at.max(world.now + delay);
                arrivals.push(at);
            }
            self.in_flight.push_back((at, frame));
        }
        arrivals
    }

    /// The next item, if it has arrived.
    pub fn receive(&mut self, now: Nanos) -> Option<Option<Bytes>> {
        self.in_flight.front().filter(|first| first.0 <= now)?;
        self.in_flight.pop_front().map(|first| first.1)
    }

    fn lose_suffix(&mut self, rng: &mut Rng) {
        self.in_flight.truncate(rng.below(self.in_flight.len() + 1));
    }
}

impl Wire {
    pub fn new(id: u64, client: usize, node: NodeId, run: u64) -> Wire {
        Wire {
            id,
            client,
            node,
            run,
            to_member: Pipe::default(),
            to_client: Pipe::default(),
            full_until: 0,
            writes: Vec::new(),
            proposed_writes: None,
        }
    }

    /// An event for the process at the member's end.
    pub fn event(&self, work: Work) -> Happening {
        Happening::ZooKeeper(Event::Member {
            id: self.node,
            run: self.run,
            work,
        })
    }

    pub fn send_to_member(&mut self, world: &mut World, rng: &mut Rng, frames: Vec<Option<Bytes>>) {
        for at in self.to_member.send(world, rng, frames) {
            world.at(at, self.event(Work::Poll(self.id)));
        }
    }

    pub fn send_to_client(&mut self, world: &mut World, rng: &mut Rng, frames: Vec<Option<Bytes>>) {
        for at in self.to_client.send(world, rng, frames) {
            world.at(at, Happening::ZooKeeper(Event::Receive(self.client)));
        }
    }

    /// Strikes with a random fault.
    pub fn fail(&mut self, world: &mut World, rng: &mut Rng) {
        match rng.below(8) {
            0 => self.to_member.is_black_hole = true,
            1 => self.to_client.is_black_hole = true,
            2 => self.full_until = world.now + rng.log_within(10 * MS..3 * SEC),
            kind => {
                self.to_member.lose_suffix(rng);
                self.to_client.lose_suffix(rng);
                // The member does not always learn of a reset.
                if kind > 4 {
                    self.send_to_member(world, rng, vec![None]);
                }
                self.send_to_client(world, rng, vec![None]);
                (self.to_member.is_black_hole, self.to_client.is_black_hole) = (true, true);
            }
        }
    }

    /// Whether it delivers in both directions.
    pub fn is_intact(&self) -> bool {
        !self.to_member.is_black_hole && !self.to_client.is_black_hole
    }
}
