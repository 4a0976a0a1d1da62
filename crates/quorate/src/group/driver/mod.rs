//! The driver: one task that orders all events for the node and carries out the node's effects. It decides
//! nothing about Raft.
//!
//! A turn takes all inputs: first the peers' frames, then the threads' completions, then requests. It steps
//! the node through them and carries out the effects: messages go to the peers' queues, writes to the disk
//! thread, answers to the callers. So one write and one sync serve all inputs of a turn, and messages leave
//! while the disk works. Commands and reads go to the state machine, which works on them between turns or on
//! another thread. A turn never waits for it.

mod batching;
mod machine;
mod members;
mod observer;
mod outgoing;
mod pace;
mod read_queue;
mod replies;
mod requests;
mod slice;
mod status;
mod stop;
mod watchdog;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorate_base::{NodeId, StateMachine};
use quorate_node::event::{Effects, Event, MachineOp, Nanos};
use quorate_node::{Node, PeerMessage};
use quorate_raft::RoleKind;
use tokio::sync::mpsc;

use crate::config::Config;
use crate::error::{Fatal, ReadError, Reason};
use crate::group::events::EventKind;
use crate::group::handle::Shared;
use crate::group::inbox::{Batch, Done};
use crate::group::membership::Membership;
use crate::host::disk_thread::{DiskOp, DiskThread};
use crate::host::flusher::Flushed;
use crate::host::peer::{Inbound, Links, Network, is_commit};
use crate::host::work::Report;
use batching::{Batching, Leading};
use machine::MachineHost;
pub(crate) use machine::{DirectoryGuard, Machine};
use members::Members;
use observer::{Observer, Trigger};
use pace::Lag;
use replies::{Readers, Replies};
pub(crate) use slice::Slice;
use status::LocalState;
use stop::Stop;
use watchdog::Watchdog;

/// The most rounds of effects in one turn. A peer that refuses everything at once must not keep the driver
/// from the others.
const MAX_ROUNDS: usize = 64;
/// After a pause of the process, the driver polls the network at most the first number of times. It stops
/// when the second number of polls in a row find nothing.
const DRAIN_POLLS: (usize, usize) = (64, 3);

/// How often the leader records what its followers have.
const MAINTENANCE_INTERVAL: Nanos = 1_000_000_000;

/// The parts of a driver.
pub(crate) struct Parts<S: StateMachine> {
    pub config: Config,
    pub node: Node,
    pub machine: Machine<S>,
    pub log: DiskThread,
    pub links: Links,
    /// The members' addresses from other sources than the log.
    pub known_addresses: BTreeMap<NodeId, Vec<String>>,
    pub network: Network,
    pub frames: mpsc::Receiver<Inbound>,
    pub shared: Arc<Shared<S>>,
    pub began: Instant,
}

/// See the module.
pub(crate) struct Driver<S: StateMachine> {
    shared: Arc<Shared<S>>,
    node: Node,
    machine: MachineHost<S>,
    replies: Replies<S>,
    log: DiskThread,
    links: Links,
    batching: Batching,
    frames: mpsc::Receiver<Inbound>,
    /// Dropping it ends all connections.
    network: Network,
    began: Instant,
    heartbeat: Nanos,
    election: Nanos,
    timeout: Nanos,
    /// The longest wait for the state machine's flush when the node stops.
    flush_timeout: Nanos,
    local: LocalState,
    members: Members,
    observer: Observer,
    stop: Stop,
    watchdog: Watchdog,
    /// The log leaves the free disk space to the state machine.
    log_leaves_room: bool,
    next_maintenance: Nanos,
    /// The last turn left effects for the next one.
    again: bool,
    /// The last turn told a peer the commit index.
    told_commit: bool,
    /// That message waits for the next turn.
    commit_deferred: bool,
    _closing: Closing<S>,
}

/// Answers all waiting callers when the driver ends, also by a panic.
struct Closing<S: StateMachine>(Arc<Shared<S>>);

impl<S: StateMachine> Drop for Closing<S> {
    fn drop(&mut self) {
        self.0.close();
    }
}

pub(crate) fn nanos(duration: Duration) -> Nanos {
    Nanos::try_from(duration.as_nanos()).unwrap_or(Nanos::MAX)
}

impl<S: StateMachine> Driver<S> {
    pub(crate) fn new(parts: Parts<S>) -> Driver<S> {
        let Parts {
            config,
            mut node,
            machine,
            log,
            links,
            known_addresses,
            network,
            frames,
            shared,
            began,
        } = parts;
        shared.log.source.get_or_init(|| log.source());
        node.set_conflict_key(S::conflict_key);
        let members = Members::new(known_addresses, config.members.clone(), node.raft().config());
        Driver {
            machine: MachineHost::new(machine, &config, shared.clone()),
            replies: Replies::new(shared.metrics.clone()),
            batching: Batching::new(nanos(config.heartbeat)),
            local: LocalState::new(&config),
            members,
            observer: Observer::new(&config, node.raft()),
            _closing: Closing(shared.clone()),
            shared,
            node,
            log,
            links,
            frames,
            network,
            began,
            heartbeat: nanos(config.heartbeat),
            election: nanos(config.election),
            timeout: nanos(config.timeout),
            flush_timeout: nanos(config.shutdown_timeout()),
            stop: Stop::No,
            watchdog: Watchdog::new(nanos(config.election) / 2),
            log_leaves_room: false,
            next_maintenance: MAINTENANCE_INTERVAL,
            again: false,
            told_commit: false,
            commit_deferred: false,
        }
    }

    /// Runs the node until it stops or fails. `first` is carried out before everything else.
    pub(crate) async fn run(self, first: Vec<MachineOp>) -> Result<(), Fatal> {
        let access = self.shared.log.clone();
        let _log = self.run_turns(first).await?;
        access.linger().await;
        Ok(())
    }

    /// After a clean shutdown, returns the log. Everything else is closed by then.
    async fn run_turns(mut self, first: Vec<MachineOp>) -> Result<DiskThread, Fatal> {
        self.node.set_log_retention(self.machine.retention());
        for op in first {
            self.machine.carry_out(op, &mut self.replies);
        }
        // The first event starts the node's clock.
        self.node.step(self.now(), Event::Wake);
        loop {
            self.turn()?;
            if self.has_left(self.now()) {
                self.close_connections().await;
                return Err(Fatal::Removed);
            }
            if matches!(self.stop, Stop::Done) {
                return Ok(self.log);
            }
            self.wait().await;
        }
    }

    fn now(&self) -> Nanos {
        nanos(self.began.elapsed())
    }

    /// Waits until there is something to do.
    async fn wait(&mut self) {
        // The answers to this member's clients need one more turn if their commands are about to be applied.
        self.commit_deferred = self.told_commit && !self.commit_deferred && self.machine.applies_inline();
        if !self.commit_deferred && std::mem::take(&mut self.told_commit) {
            // The answers to this member's clients go first. Clients of the followers wait for the commit
            // index, so it follows at once.
            tokio::task::yield_now().await;
            self.links.send_commits();
        }
        if std::mem::take(&mut self.again) {
            tokio::task::yield_now().await;
            let late = |deadline| self.now() > deadline + self.heartbeat;
            if self.node.next_deadline().is_some_and(late) {
                self.drain_network().await;
            }
            return;
        }
        let deadlines = [
            self.node.next_deadline(),
            self.stop.deadline(),
            self.watchdog.deadline(),
            self.members.removal_deadline,
            self.machine.next_deadline(),
            self.replies.next_deadline(),
            self.batching.next_deadline(),
        ];
        let deadline = deadlines
            .into_iter()
            .flatten()
            .fold(self.next_maintenance, Nanos::min);
        let until = self.began + Duration::from_nanos(deadline);
        let inbound = tokio::select! {
            biased;
            inbound = self.frames.recv() => inbound,
            () = self.shared.inbox.ready() => None,
            // The held commit index and the answers of finished reads must not wait for a long command.
            () = self.machine.taken_over(), if self.machine.applies_inline() => None,
            () = tokio::time::sleep_until(until.into()) => None,
        };
        let now = self.now();
        if let Some(inbound) = inbound {
            self.take_frames(inbound);
        }
        if now > deadline + self.heartbeat {
            self.drain_network().await;
        }
    }

    /// Takes the peers' messages after a pause of the whole process, before any timer fires. Otherwise a
    /// follower would campaign against a leader that never stopped sending.
    async fn drain_network(&mut self) {
        let (polls, quiet_enough) = DRAIN_POLLS;
        let mut quiet = 0;
        for _ in 0..polls {
            // This lets the tasks run that read the sockets.
            self.network.runtimes.poll_sockets().await;
            quiet += 1;
            while let Ok(inbound) = self.frames.try_recv() {
                self.take_frames(inbound);
                quiet = 0;
            }
            if quiet == quiet_enough {
                return;
            }
        }
    }

    fn turn(&mut self) -> Result<(), Fatal> {
        while let Ok(inbound) = self.frames.try_recv() {
            self.take_frames(inbound);
        }
        let Batch { requests, done, now } = self.shared.inbox.take(|| self.now());
        for done in done {
            self.take_done(now, done)?;
        }
        let local = self.take_requests(now, requests);
        if let Some(deadline) = self.node.next_deadline().filter(|deadline| *deadline <= now) {
            let raft = self.node.raft();
            let sends_heartbeats = raft.role() == RoleKind::Leader && raft.peers().next().is_some();
            if sends_heartbeats && now > deadline + self.heartbeat {
                self.shared.metrics.late_heartbeats.add(1);
            }
            self.node.step(now, Event::Wake);
        }
        self.watch_disk(now);
        self.describe_members(now);
        self.maintain(now);
        self.machine.expire(now);
        self.replies.expire(now);
        self.machine.read(local, now.saturating_add(self.timeout));
        self.carry_out_all(now)?;
        self.send_held(now);
        self.continue_stopping(now);
        self.machine.begin_restore();
        self.leave_room();
        self.publish_retention();
        self.update_links();
        self.observe_membership();
        self.take_notes(now, Trigger::Other);
        self.publish_status();
        self.replies.send();
        if self.stop != Stop::Done {
            self.machine.begin_slice(now);
        }
        self.watch_applying(now);
        self.shared.wake_callers();
        Ok(())
    }

    /// Logs and counts that requests wait for the state machine.
    fn watch_applying(&mut self, now: Nanos) {
        if let Some(Lag { lasts, applied }) = self.machine.end_turn(now) {
            self.shared.metrics.apply_stalls.add(1);
            let waiting = self.unapplied();
            tracing::warn!(
                took = ?lasts,
                applied,
                waiting,
                "the state machine is slow to apply commands: requests are delayed"
            );
        }
    }

    /// Steps a peer's messages, at the time when they leave the queue. An earlier time would be wrong. The
    /// thread may have been delayed since, and a voter promises the leader to grant no other vote for a while
    /// (§6.4.1). Counted from before the leader's heartbeat, that promise would end before the leader's
    /// lease.
    fn take_frames(&mut self, inbound: Inbound) {
        let now = self.now();
        let Inbound { from, messages } = inbound;
        for message in messages {
            self.batching.received(from, &message);
            self.observe_message(now, from, &message);
            self.node.step(now, Event::Peer { from, message });
        }
        self.take_notes(now, Trigger::Messages);
    }

    fn step_all(&mut self, now: Nanos, events: Vec<Event>) {
        for event in events {
            self.node.step(now, event);
        }
    }

    fn take_done(&mut self, now: Nanos, done: Done<S>) -> Result<(), Fatal> {
        let mut events = Vec::new();
        match done {
            Done::Report(Report::Failed(fatal)) | Done::Flushed(Flushed::Failed(fatal)) => return Err(fatal),
            Done::Report(Report::Events(reported)) => {
                self.local.note_links(&reported);
                self.observe_links(&reported);
                self.watchdog.answered(now, &reported);
                events = reported;
            }
            Done::Report(Report::Space(space)) => {
                self.local.set_space(space);
                events.push(Event::Space(space));
                self.machine.set_log_space(space);
            }
            Done::Slice(slice) => {
                self.machine
                    .slice_done(now, slice, &mut self.replies, &mut events);
                // This comes before the events, which may let the node compact its log.
                self.node.set_log_retention(self.machine.retention());
            }
            Done::Flushed(Flushed::Job { result, took }) => {
                self.shared.metrics.flush_duration.observe(took);
                result?;
                self.machine.job_done();
            }
            Done::Flushed(Flushed::Restored { machine, at }) => {
                let applied = machine.applied();
                if applied != at {
                    return Err(Fatal::Machine(format!(
                        "restored a snapshot at {at}, but reports {applied} as applied"
                    )));
                }
                self.machine.restored(machine, at, &mut events);
                self.publish(self.node.raft().term(), EventKind::SnapshotInstalled(at));
                self.node.set_log_retention(self.machine.retention());
            }
            Done::Chunk {
                stream,
                reader,
                chunk,
            } => {
                self.machine
                    .snapshots
                    .chunk_read(stream, reader, chunk, &mut events);
            }
        }
        self.step_all(now, events);
        Ok(())
    }

    fn publish_retention(&self) {
        let bytes = self.node.retained_bytes();
        self.shared.log.retained_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Tells the log whether the state machine needs the free disk space.
    fn leave_room(&mut self) {
        let leave = self.machine.waits_for_room();
        if std::mem::replace(&mut self.log_leaves_room, leave) != leave {
            self.log.put([DiskOp::LeaveRoom(leave)]);
        }
    }

    /// Logs and counts that the disk does not answer. The node notices that by itself, too.
    fn watch_disk(&mut self, now: Nanos) {
        if self.watchdog.reports_stall(now) {
            self.shared.metrics.disk_stalls.add(1);
            tracing::warn!("the disk is stalled: no write has completed for half an election timeout");
        }
    }

    fn maintain(&mut self, now: Nanos) {
        if now >= self.next_maintenance {
            self.next_maintenance = now + MAINTENANCE_INTERVAL;
            self.note_peers();
        }
    }

    /// Carries out effects until there are none.
    fn carry_out_all(&mut self, now: Nanos) -> Result<(), Fatal> {
        for _ in 0..MAX_ROUNDS {
            let effects = self.node.take_effects();
            if effects.is_empty() {
                return Ok(());
            }
            self.carry_out(now, effects)?;
        }
        self.again = true;
        Ok(())
    }

    fn carry_out(&mut self, now: Nanos, effects: Effects) -> Result<(), Fatal> {
        let Effects {
            log,
            stage,
            machine,
            snapshots,
            send,
            answers,
            reads,
            changed,
            membership,
            removed,
            fatal,
        } = effects;
        if let Some(why) = fatal {
            return Err(Fatal::Node(why));
        }
        let mut events = Vec::new();
        // This comes first: the messages below may be the first ones to new members.
        if let Some(config) = membership {
            self.members.replace(&config);
            self.update_links();
        }
        self.send(now, send, &mut events);
        self.watchdog.submitted(now, &log);
        if !stage.is_empty() {
            let log = log.into_iter().map(DiskOp::Log);
            self.log.put(log.chain(stage.into_iter().map(DiskOp::Stage)));
        } else if !log.is_empty() {
            self.log.write(log);
        }
        for op in machine {
            self.machine.carry_out(op, &mut self.replies);
        }
        for op in snapshots {
            self.machine.snapshot(op, &mut events);
        }
        for (token, failure) in answers {
            self.replies.failed(token, failure);
        }
        for (token, result) in reads {
            self.answer_readers(token, result);
        }
        for (token, end) in changed {
            let log = self.node.raft().log();
            let made = end.map(|index| match index < log.base().last.index {
                // The entry was applied, made durable and compacted away in this turn.
                true => Membership::of(log.config()),
                false => Membership::of(log.config_at(index)),
            });
            self.replies.answer_change(token, made);
        }
        if removed {
            self.removed(now);
        }
        self.step_all(now, events);
        Ok(())
    }

    /// Sends these messages, or holds them back for a while. Those that find no room go to `events`.
    fn send(&mut self, now: Nanos, mut messages: Vec<(NodeId, PeerMessage)>, events: &mut Vec<Event>) {
        let raft = self.node.raft();
        let is_steady = raft.config_is_settled() && !raft.is_handing_over() && !self.local.stopping;
        let leading = (raft.role() == RoleKind::Leader && is_steady).then(|| Leading {
            id: raft.id(),
            config: raft.config(),
            commit: raft.commit(),
        });
        self.batching.filter(now, leading, &mut messages);
        for (to, message) in messages {
            self.told_commit |= is_commit(&message);
            if let Err(message) = self.links.send(to, message) {
                self.shared.metrics.peer(to).dropped.add(1);
                events.push(Event::Dropped { to, message });
            }
        }
    }

    /// Sends the held messages that are due.
    fn send_held(&mut self, now: Nanos) {
        if self.batching.next_deadline().is_some() {
            let mut dropped = Vec::new();
            self.send(now, Vec::new(), &mut dropped);
            self.again |= !dropped.is_empty();
            self.step_all(now, dropped);
        }
    }

    fn answer_readers(&mut self, token: u64, result: Result<(), quorate_node::event::Failure>) {
        use quorate_node::event::Failure::{NotDone, Unknown};
        let readers = self.replies.take_readers(token);
        match (result, readers) {
            (Err(NotDone(why) | Unknown(why)), readers) => readers.fail(ReadError(why)),
            (Ok(()), Readers::Reads(reads, until)) => self.machine.read(reads, until),
            (Ok(()), Readers::Confirmations(replies)) => {
                let answer = self.leading_term().ok_or(ReadError(Reason::LeaderChanged));
                self.replies.confirm(replies, answer);
            }
        }
    }
}
