//! A simulated client. Like ZooKeeper's own, it pipelines requests, pings after a third of its timeout, gives up a
//! connection after two thirds of it without a frame, and restores its session and watches on another member.
//! Unanswered requests are lost with their connection.

use bytes::Bytes;
use quorate_zookeeper_proto::jute::Reader;
use quorate_zookeeper_proto::opcode;

use super::observer::{Observer, Seen};
use super::requests::{self, Request};
use super::watches::Watches;
use super::wire::Wire;
use super::{Event, Stage, Work, Workload};
use crate::checker::Violation;
use crate::failure::Failure;
use crate::params::{MS, SEC};
use crate::picture::Topic;
use crate::rng::Rng;
use crate::trace::Nanos;
use crate::world::{Happening, World};

/// The longest pause between two turns.
const MAX_PAUSE: Nanos = 250 * MS;

/// The session timeouts that clients ask for. Lease TTLs are whole seconds, so not all of these are.
pub(super) const TIMEOUTS_MS: [u32; 4] = [4_000, 4_500, 6_000, 15_000];

const MAX_PENDING: usize = 24;
const PING_XID: i32 = -2;
const SET_WATCHES_XID: i32 = -8;

pub(super) struct Client {
    number: usize,
    rng: Rng,
    timeout_ms: u32,
    /// The ID and the password.
    pub session: Option<(i64, Bytes)>,
    pub link: Option<Link>,
    observer: Observer,
    last_xid: i32,
    /// It does nothing until then, as in a long pause of its process.
    silent_until: Nanos,
}

/// The client's end of a connection.
pub(super) struct Link {
    pub connection: u64,
    is_established: bool,
    is_closing: bool,
    heard: Nanos,
    sent: Nanos,
    /// The xid of the last request of [`Stage::Proving`].
    proof: Option<i32>,
}

impl Client {
    pub fn new(number: usize, mut rng: Rng) -> Client {
        Client {
            number,
            timeout_ms: rng.pick(&TIMEOUTS_MS),
            rng,
            session: None,
            link: None,
            observer: Observer::default(),
            last_xid: 0,
            silent_until: 0,
        }
    }

    /// Whether its current connection has answered the requests of [`Stage::Proving`].
    pub fn has_proof(&self) -> bool {
        let proof = self.link.as_ref().and_then(|link| link.proof);
        proof.is_some_and(|proof| self.observer.pending.iter().all(|(xid, _)| *xid != proof))
    }

    fn is_silent(&self, world: &World, load: &Workload) -> bool {
        load.stage == Stage::Silent || self.silent_until > world.now
    }

    pub fn turn(&mut self, world: &mut World, load: &mut Workload) -> Result<(), Failure> {
        let pause = self.rng.within(MS..MAX_PAUSE);
        world.after(pause, Happening::ZooKeeper(Event::Turn(self.number)));
        if self.is_silent(world, load) {
            return Ok(());
        }
        self.receive(world, load)?;
        let Some(link) = &self.link else {
            self.connect(world, load);
            return Ok(());
        };
        let (wire, timeout) = (load.wire(link.connection), u64::from(self.timeout_ms) * MS);
        // A machine with power resets the connections of a process that has ended.
        let host = world.hosts.get(&wire.node).filter(|host| !host.unpowered);
        let is_reset = host.is_some_and(|host| host.run != wire.run || host.process.is_none());
        if is_reset || world.now >= link.heard + timeout * 2 / 3 {
            self.disconnect(world, load);
            return Ok(());
        }
        let needs_ping = world.now + MAX_PAUSE >= link.sent + timeout / 3;
        if link.is_established && !link.is_closing {
            let mut requests = self.next_requests(world, load);
            if requests.is_empty() && needs_ping {
                requests.push(Request::Ping);
            }
            self.send(world, load, requests);
        }
        if !world.healing {
            self.strike(world, load);
        }
        Ok(())
    }

    fn next_requests(&mut self, world: &World, load: &Workload) -> Vec<Request> {
        let floor = world.checker.machines.model().revision();
        let link = self.link.as_mut().expect("it is connected");
        let mut requests = Vec::new();
        if load.stage == Stage::Proving && link.proof.is_none() {
            let create = requests::create("/lock-".into(), &Bytes::new(), true, true);
            let read = requests::Read {
                opcode: opcode::GET_CHILDREN2,
                path: "/".into(),
                watch: true,
            };
            requests = vec![
                Request::Write(vec![create]),
                Request::Sync { floor },
                Request::Read(read),
            ];
            link.proof = Some(self.last_xid + requests.len() as i32);
        } else if !world.healing
            && self.observer.pending.len() < MAX_PENDING
            && self.rng.chance(load.settings.activity)
        {
            for at in 0..self.rng.log_within(1..12) {
                let data = Bytes::from(format!("{}:{}:{at}", self.number, self.last_xid));
                requests.push(Request::draw(&mut self.rng, &data, floor));
            }
            link.is_closing = self.rng.below(60) == 0;
            requests.extend(link.is_closing.then_some(Request::Close));
        }
        requests
    }

    /// Faults of the client and its connection. They prefer moments at which requests are in flight.
    fn strike(&mut self, world: &mut World, load: &mut Workload) {
        let weight = if self.observer.pending.is_empty() { 1 } else { 3 };
        if !self.rng.chance(load.settings.connection_faults * weight) {
            return;
        }
        match self.rng.below(8) {
            0 => self.silent_until = world.now + self.rng.within(SEC..10 * SEC),
            1 | 2 => {
                self.disconnect(world, load);
                self.connect(world, load);
            }
            _ => {
                let connection = self.link.as_ref().expect("it is connected").connection;
                load.wire(connection).fail(world, &mut self.rng);
            }
        }
    }

    fn connect(&mut self, world: &mut World, load: &mut Workload) {
        let running = world.running();
        if running.is_empty() {
            return;
        }
        let (node, connection) = (self.rng.pick(&running), load.wires.len() as u64);
        self.note(world, format_args!("opens connection {connection} to n{node}"));
        let mut wire = Wire::new(connection, self.number, node, world.hosts[&node].run);
        world.after(0, wire.event(Work::Accept(connection)));
        let handshake = requests::handshake(self.observer.zxid, self.timeout_ms, self.session.as_ref());
        wire.send_to_member(world, &mut self.rng, vec![Some(handshake)]);
        load.wires.push(wire);
        self.link = Some(Link {
            connection,
            is_established: false,
            is_closing: false,
            heard: world.now,
            sent: world.now,
            proof: None,
        });
    }

    /// What the client has sent may still arrive.
    fn disconnect(&mut self, world: &mut World, load: &mut Workload) {
        let link = self.link.take().expect("it is connected");
        self.note(world, format_args!("leaves connection {}", link.connection));
        load.wire(link.connection)
            .send_to_member(world, &mut self.rng, vec![None]);
        if link.is_closing {
            self.forget_session();
        }
    }

    fn forget_session(&mut self) {
        (self.session, self.observer.watches) = (None, Watches::default());
    }

    fn send(&mut self, world: &mut World, load: &mut Workload, requests: Vec<Request>) {
        let link = self.link.as_mut().expect("it is connected");
        let (wire, mut frames) = (load.wire(link.connection), Vec::new());
        for request in requests {
            link.sent = world.now;
            let xid = match request {
                Request::Ping => PING_XID,
                Request::SetWatches { .. } => SET_WATCHES_XID,
                _ => {
                    self.last_xid += 1;
                    self.last_xid
                }
            };
            if let Request::Write(ops) = &request {
                wire.writes.push(ops.clone());
            }
            frames.push(Some(request.encode(xid)));
            self.observer.pending.push_back((xid, request));
        }
        wire.send_to_member(world, &mut self.rng, frames);
    }

    /// Takes the frames that have arrived.
    pub fn receive(&mut self, world: &mut World, load: &mut Workload) -> Result<(), Failure> {
        while !self.is_silent(world, load)
            && let Some(link) = &mut self.link
            && let Some(item) = load.wire(link.connection).to_client.receive(world.now)
        {
            link.heard = world.now;
            let (connection, node) = (link.connection, load.wire(link.connection).node);
            let result = match item {
                None => {
                    self.disconnect(world, load);
                    Ok(())
                }
                Some(frame) if link.is_established => self.take_frame(world, load, frame),
                Some(frame) => self.take_handshake(world, load, frame),
            };
            result.map_err(|Violation { rule, what }| {
                Violation::new(
                    rule,
                    format!(
                        "client {} on connection {connection} to n{node} {what}",
                        self.number
                    ),
                )
            })?;
        }
        Ok(())
    }

    fn take_handshake(
        &mut self,
        world: &mut World,
        load: &mut Workload,
        frame: Bytes,
    ) -> Result<(), Violation> {
        let mut input = Reader(frame);
        let (_version, timeout, session, password) =
            (input.int()?, input.int()?, input.long()?, input.string()?);
        let (model, known) = (
            &world.checker.machines.zookeeper,
            self.session.as_ref().map(|session| session.0),
        );
        if timeout == 0 && known.is_some_and(|known| model.ended.contains_key(&known)) {
            load.count("clients told of their expiry");
            self.forget_session();
            self.disconnect(world, load);
            return Ok(());
        }
        if timeout != self.timeout_ms as i32 || known.is_some_and(|known| known != session) {
            return Violation::because(
                "S21",
                format!("asks for session {known:x?}, and gets {session:x} for {timeout} ms"),
            );
        }
        let link = self.link.as_mut().expect("it is connected");
        link.is_established = true;
        self.observer.connected(model, link.connection, session)?;
        self.session = Some((session, password));
        self.note(world, format_args!("has session {session:x}"));
        let (zxid, watches) = (self.observer.zxid, self.observer.watches.suspend());
        if !watches.is_empty() {
            self.send(world, load, vec![Request::SetWatches { zxid, watches }]);
        }
        Ok(())
    }

    fn take_frame(&mut self, world: &mut World, load: &mut Workload, frame: Bytes) -> Result<(), Violation> {
        let what = match self.observer.receive(world, frame)? {
            Seen::Notification => "notifications",
            Seen::Restored(0) => "watches restored unchanged",
            Seen::Restored(_) => "watches restored with missed changes",
            Seen::Reply(Request::Write(_)) => "writes acknowledged",
            Seen::Reply(Request::Read(_) | Request::MultiRead(_)) => "reads",
            Seen::Reply(Request::Sync { .. }) => "syncs",
            Seen::Reply(_) => "other replies",
        };
        load.count(what);
        self.note(world, format_args!("{what}: zxid {}", self.observer.zxid));
        Ok(())
    }

    fn note(&self, world: &mut World, what: std::fmt::Arguments<'_>) {
        let words = format_args!("ZooKeeper client {} {what}", self.number);
        world.trace.mark(Topic::Client, world.now, None, words);
    }
}
