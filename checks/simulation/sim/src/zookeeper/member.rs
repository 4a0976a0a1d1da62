//! A member's production [`Sessions`], driven as `quorate-zookeeper` drives them. This file has the connection
//! task, which moves frames and starts jobs, and the calls from the state machine.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_base::NodeId;
use quorate_kv::zookeeper::FEATURE_LEVEL;
use quorate_node::event::Token;
use quorate_zookeeper_proto::jute::Reader;
use quorate_zookeeper_proto::{CloseReason, Config, ConnectionId, Entropy, Sessions};

use super::expiry::Promise;
use super::jobs::Running;
use super::renewals::Round;
use super::{Event, FIRST_TOKEN, Work, Workload};
use crate::clock::Clock;
use crate::failure::{Failure, catch};
use crate::params::MS;
use crate::picture::Topic;
use crate::trace::Nanos;
use crate::world::{Happening, World};

/// The ZooKeeper front end of a process. It is created with the first connection.
pub(crate) struct Member {
    pub(super) sessions: Sessions,
    pub(super) tasks: BTreeMap<u64, Task>,
    pub(super) rounds: Vec<Round>,
    pub(super) is_ticking: bool,
    last_token: Token,
    /// The machine's clock as last seen, and when it was last seen to have stopped or leapt.
    clock: Clock,
    clock_fault: Option<Nanos>,
}

/// The task of a connection.
#[derive(Default)]
pub(super) struct Task {
    pub job: Option<Running>,
    /// It is woken and has not run yet.
    pub is_due: bool,
    /// The response to the handshake has been sent.
    pub is_established: bool,
    /// When the last frame was read.
    pub heard: Nanos,
}

/// Everything that an event of a member needs.
pub(super) struct Driver<'a> {
    pub world: &'a mut World,
    pub load: &'a mut Workload,
    pub member: &'a mut Member,
    pub id: NodeId,
    pub run: u64,
    /// The member's clock in milliseconds.
    pub now: u64,
}

/// Runs `code` on the front end of a running process.
pub(super) fn drive(
    world: &mut World,
    load: &mut Workload,
    id: NodeId,
    code: impl FnOnce(&mut Driver<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let host = &world.hosts[&id];
    let (run, clock, now) = (host.run, host.clock, host.local(world.now) / MS);
    let process = world.process(id).expect("events of ended processes are void");
    let mut member = process.zookeeper.take().unwrap_or_else(|| {
        let mut config = Config::default();
        config.max_batch_bytes = load.settings.max_batch_bytes;
        Box::new(Member {
            sessions: Sessions::new(config),
            tasks: BTreeMap::new(),
            rounds: Vec::new(),
            is_ticking: false,
            last_token: FIRST_TOKEN,
            clock,
            clock_fault: None,
        })
    });
    if std::mem::replace(&mut member.clock, clock) != clock {
        member.clock_fault = Some(world.now);
    }
    let result = code(&mut Driver {
        world,
        load,
        member: &mut member,
        id,
        run,
        now,
    });
    match world.process(id) {
        Some(process) => process.zookeeper = Some(member),
        // A disk error has ended the process. Its views are dropped like the rest of it.
        None => drop(catch(|| drop(member))),
    }
    result
}

impl Driver<'_> {
    pub fn work(&mut self, work: Work) -> Result<(), Failure> {
        match work {
            Work::Accept(connection) => self.accept(connection),
            Work::Poll(connection) => self.poll(connection)?,
            Work::Job(connection) => self.continue_job(connection)?,
            Work::Proposed(token, outcome) => self.proposed(token, &outcome)?,
            Work::Synced(token, revision) => self.synced(token, revision)?,
            Work::Tick => self.tick()?,
            Work::Renewed(token, outcome) => self.renewed(token, &outcome)?,
        }
        self.wake();
        Ok(())
    }

    pub fn after(&mut self, delay: Nanos, work: Work) {
        let (id, run) = (self.id, self.run);
        self.world
            .after(delay, Happening::ZooKeeper(Event::Member { id, run, work }));
    }

    pub fn token(&mut self) -> Token {
        self.member.last_token += 1;
        self.member.last_token
    }

    pub fn note(&mut self, connection: u64, what: std::fmt::Arguments<'_>) {
        let words = format_args!("connection {connection} {what}");
        self.world
            .trace
            .mark(Topic::Client, self.world.now, Some(self.id), words);
    }

    /// Wakes the tasks that have something to do. Returns those that were idle.
    pub fn wake(&mut self) -> Vec<u64> {
        let mut woken = Vec::new();
        for ConnectionId(connection) in self.member.sessions.take_woken() {
            if let Some(task) = self.member.tasks.get_mut(&connection).filter(|task| !task.is_due) {
                task.is_due = true;
                self.world
                    .wake_zookeeper_task(self.id, self.run, Work::Poll(connection));
                woken.push(connection);
            }
        }
        woken
    }

    pub fn applied(&mut self) {
        let process = self.world.process(self.id).expect("its machine is at work");
        self.member
            .sessions
            .applied(process.kv.zookeeper_effects(), self.now);
        for connection in self.wake() {
            if let Some(Running::Long { is_overtaken, .. }) = &mut self.task(connection).job {
                *is_overtaken = true;
            }
        }
    }

    pub fn store_replaced(&mut self) {
        if self.member.tasks.values().any(|task| task.is_established) {
            self.load.count("snapshots on members with sessions");
        }
        self.member.sessions.store_replaced();
        self.wake();
    }

    pub fn task(&mut self, connection: u64) -> &mut Task {
        self.member
            .tasks
            .get_mut(&connection)
            .expect("the connection is open")
    }

    /// Like the server, a member refuses connections while it knows no leader.
    fn accept(&mut self, connection: u64) {
        let raft = self.world.process(self.id).expect("it is running").node.raft();
        if raft.leader().is_none() || raft.config().level < FEATURE_LEVEL {
            return self.close(connection);
        }
        let rng = &mut self.load.rng;
        let entropy = Entropy {
            connection,
            session: rng.word(),
            password: (u128::from(rng.word()) << 64 | u128::from(rng.word())).to_le_bytes(),
            nonce: [0; 16],
        };
        self.member.sessions.open(entropy, Vec::new(), self.now);
        self.member.tasks.insert(connection, Task::default());
        self.after(0, Work::Poll(connection));
        if !std::mem::replace(&mut self.member.is_ticking, true) {
            self.after(0, Work::Tick);
        }
    }

    /// Closes the socket, which also cancels the connection's job.
    pub fn close(&mut self, connection: u64) {
        self.member.tasks.remove(&connection);
        self.member.sessions.remove(ConnectionId(connection));
        let wire = &mut self.load.wires[connection as usize];
        wire.send_to_client(self.world, &mut self.load.rng, vec![None]);
    }

    pub fn poll(&mut self, connection: u64) -> Result<(), Failure> {
        let (id, sessions) = (ConnectionId(connection), &mut self.member.sessions);
        let Some(task) = self.member.tasks.get_mut(&connection) else {
            return Ok(());
        };
        task.is_due = false;
        let wire = self.load.wire(connection);
        while let Some(item) = wire.to_member.receive(self.world.now) {
            let Some(frame) = item else {
                self.close(connection);
                return Ok(());
            };
            task.heard = self.world.now;
            sessions.receive(id, frame, self.now);
        }
        let blocked_for = wire.full_until.saturating_sub(self.world.now);
        let (may_start, time) = (
            blocked_for == 0 && task.job.is_none(),
            (self.world.now / MS) as i64,
        );
        let job = may_start.then(|| sessions.next_job(id, self.now, time)).flatten();
        let closed = sessions.progress(id).expect("the connection is open").closed;
        if blocked_for == 0 || closed.is_some() {
            let output = sessions.take_output(id, self.now);
            self.send(connection, output, closed.is_none())?;
        } else {
            task.is_due = true;
            self.after(blocked_for, Work::Poll(connection));
        }
        if let Some(reason) = closed {
            self.note(connection, format_args!("is closed: {reason}"));
            self.load.count(count_of(reason)?);
            self.close(connection);
        } else if let Some(job) = job {
            self.start_job(connection, job);
        }
        Ok(())
    }

    fn send(&mut self, connection: u64, output: Vec<u8>, is_open: bool) -> Result<(), Failure> {
        if output.is_empty() {
            return Ok(());
        }
        let (mut input, mut frames) = (Reader(Bytes::from(output)), Vec::new());
        while !input.0.is_empty() {
            frames.push(Some(input.string().expect("the output consists of frames")));
        }
        let wire = &mut self.load.wires[connection as usize];
        wire.send_to_client(self.world, &mut self.load.rng, frames);
        self.task(connection).is_established = true;
        if is_open {
            self.promise(connection, Promise::Sent, self.world.now)?;
        }
        Ok(())
    }

    /// Records a promise about the session of a connection.
    pub fn promise(&mut self, connection: u64, promise: Promise, since: Nanos) -> Result<(), Failure> {
        let by = (self.id, self.member.clock_fault);
        Ok(self
            .load
            .promises
            .add(self.world, connection, by, promise, since)?)
    }
}

/// The other reasons need a faulty client or a lack of memory, which are not simulated.
fn count_of(reason: CloseReason) -> Result<&'static str, Failure> {
    Ok(match reason {
        CloseReason::SessionClosed => "disconnects after a close",
        CloseReason::SessionExpired => "disconnects after an expiry",
        CloseReason::SessionMoved => "disconnects after a move",
        CloseReason::Silent => "disconnects of silent clients",
        CloseReason::CutOff => "disconnects for lack of renewals",
        CloseReason::Unavailable => "disconnects after a failed handshake",
        CloseReason::Snapshot => "disconnects after a snapshot",
        _ => {
            return Err(Failure::Correctness(format!(
                "S21: a connection is closed because {reason}"
            )));
        }
    })
}
