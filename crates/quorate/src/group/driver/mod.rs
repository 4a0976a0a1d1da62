//! The driver: one task that orders all events for the node and carries out the node's effects. It decides
//! nothing about Raft.
//!
//! A turn takes all inputs: first the peers' frames, then the threads' completions, then requests. It steps
//! the node through them and carries out the effects: messages go to the peers' queues, writes to the disk
//! thread, answers to the callers. So one write and one sync serve all inputs of a turn, and messages leave
//! while the disk works. Commands and reads go to the state machine, which works on them between turns or on
//! another thread. A turn never waits for it.

mod attachment;
mod batching;
mod commits;
mod envelopes;
mod history;
mod hosted;
mod install;
mod machine;
mod members;
mod observer;
mod outgoing;
mod pace;
mod read_queue;
mod repair;
mod replies;
mod requests;
mod root;
mod slice;
mod state_check;
mod status;
mod stop;
mod timer;
mod watchdog;
mod witness;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_base::{NodeId, StateMachine};
use quorate_node::Node;
use quorate_node::divergence::StateHashes;
use quorate_node::event::{Effects, Event, MachineOp, Nanos};
use quorate_node::groups::{HOST, Hosted};
use quorate_node::repair::RepairEvent;
use quorate_raft::RoleKind;
use tokio::time::Instant;

use crate::config::Config;
use crate::error::{Fatal, ReadError, Reason};
use crate::group::events::EventKind;
use crate::group::handle::Shared;
use crate::group::inbox::{Batch, Done};
use crate::group::membership::Membership;
use crate::host::disk_thread::DiskThread;
use crate::host::flusher::Flushed;
use crate::host::work::{Report, catch_task_panic};
pub(crate) use attachment::Attachment;
pub(crate) use envelopes::ENVELOPE_LEVEL;
pub(crate) use hosted::HostedReplica as Seat;
use hosted::HostedReplica;
use install::PendingInstall;
use machine::MachineHost;
pub(crate) use machine::{DirectoryGuard, Machine, Sharing};
use members::Members;
use observer::{Observer, Trigger};
use pace::Lag;
use repair::Repairing;
use replies::{Readers, Replies};
use requests::HeldRequests;
pub(crate) use root::Root;
pub(crate) use slice::Slice;
use status::LocalState;
use stop::Stop;
use watchdog::Watchdog;
use witness::Witnessing;

/// The most rounds of effects in one turn. A peer that refuses everything at once must not keep the driver
/// from the others.
const MAX_ROUNDS: usize = 64;

/// The parts of a driver.
pub(crate) struct Parts<'a, S: StateMachine> {
    pub config: &'a Config,
    pub node: Node,
    pub machine: Machine<S>,
    pub attachment: Attachment,
    /// The members' addresses from other sources than the log.
    pub known_addresses: BTreeMap<NodeId, Vec<String>>,
    pub shared: Arc<Shared<S>>,
    pub began: Instant,
}

/// See the module.
pub(crate) struct Driver<S: StateMachine> {
    shared: Arc<Shared<S>>,
    node: Node,
    machine: MachineHost<S>,
    replies: Replies<S>,
    held: HeldRequests<S>,
    attachment: Attachment,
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
    hashes: StateHashes,
    repairing: Repairing,
    install: Option<PendingInstall>,
    witnessing: Witnessing,
    /// The last turn left effects for the next one.
    again: bool,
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
    pub(crate) fn new(parts: Parts<'_, S>) -> Box<Driver<S>> {
        let Parts {
            config,
            mut node,
            machine,
            attachment,
            known_addresses,
            shared,
            began,
        } = parts;
        shared.log.source.get_or_init(|| attachment.log_source());
        node.set_conflict_key(S::conflict_key);
        let raft = node.raft();
        let members = Members::new(
            known_addresses,
            config.members.clone(),
            attachment.membership(raft.config()),
        );
        let committed = attachment.membership(raft.log().config_at(raft.commit()));
        let mut driver = Box::new(Driver {
            machine: MachineHost::new(machine, config, shared.clone()),
            replies: Replies::new(shared.metrics.clone()),
            held: HeldRequests(Vec::new()),
            local: LocalState::new(config),
            members,
            observer: Observer::new(config, committed),
            _closing: Closing(shared.clone()),
            shared,
            node,
            attachment,
            began,
            heartbeat: nanos(config.heartbeat),
            election: nanos(config.election),
            timeout: nanos(config.timeout),
            flush_timeout: nanos(config.shutdown_timeout()),
            stop: Stop::No,
            watchdog: Watchdog::new(nanos(config.election) / 2),
            hashes: StateHashes::default(),
            repairing: Repairing::default(),
            install: None,
            witnessing: Witnessing::default(),
            again: false,
        });
        driver.publish_level();
        driver.prepare_repair();
        driver.shared.status.send_replace(driver.status());
        driver
    }

    /// Runs the node until it stops or fails. `first` is carried out before everything else.
    pub(crate) async fn run(mut self: Box<Self>, first: Vec<MachineOp>) -> Result<(), Fatal> {
        let access = self.shared.log.clone();
        let result = catch_task_panic(self.run_turns(first)).await;
        self.record_last_damage(result.is_err());
        result?;
        if let Some(_log) = self.into_log() {
            access.linger().await;
        }
        Ok(())
    }

    /// Closes everything but the log of group 0. Unboxed, the driver would enlarge the task of every replica.
    fn into_log(self: Box<Self>) -> Option<DiskThread> {
        match self.attachment {
            Attachment::Root(root) => Some(root.log),
            Attachment::Hosted(_) => None,
        }
    }

    async fn run_turns(&mut self, first: Vec<MachineOp>) -> Result<(), Fatal> {
        self.node.set_log_retention(self.machine.retention());
        for op in first {
            self.machine.carry_out(op, &mut self.replies);
        }
        // The first event starts the node's clock.
        self.node.step(self.now(), Event::Wake);
        loop {
            let now = self.turn()?;
            if let Err(fatal) = self.check_agreement(now).and_then(|()| self.check_history()) {
                // The others must still get this member's hash or history.
                self.close_connections().await;
                return Err(fatal);
            }
            if self.has_left(now) {
                self.close_connections().await;
                return Err(Fatal::Removed);
            }
            if matches!(self.stop, Stop::Done) {
                return Ok(());
            }
            self.wait(now).await;
        }
    }

    fn now(&self) -> Nanos {
        nanos(self.began.elapsed())
    }

    /// Waits until there is something to do. The last turn began at `turned_at`.
    async fn wait(&mut self, turned_at: Nanos) {
        if let Attachment::Root(root) = &mut self.attachment {
            root.send_commits(self.machine.applies_inline()).await;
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
            self.install.as_ref().map(|pending| pending.deadline),
            self.watchdog.deadline(),
            self.members.removal_deadline,
            self.machine.next_deadline(),
            self.replies.next_deadline(),
            self.attachment.next_deadline(),
        ];
        let Some(deadline) = deadlines.into_iter().flatten().min() else {
            return self.shared.inbox.ready().await;
        };

        let inbound = match &mut self.attachment {
            Attachment::Root(root) => tokio::select! {
                biased;
                inbound = root.frames.recv() => inbound,
                () = self.shared.inbox.ready() => None,
                // The held commit index and the answers of finished reads must not wait for a long command.
                () = self.machine.taken_over(), if self.machine.applies_inline() => None,
                () = root.timer.until(self.began, turned_at, deadline) => None,
            },
            Attachment::Hosted(_) => {
                let until = self.began + Duration::from_nanos(deadline);
                let _ = tokio::time::timeout_at(until, self.shared.inbox.ready()).await;
                None
            }
        };
        let now = self.now();
        if let Some(inbound) = inbound {
            self.take_frames(inbound);
        }
        if now > deadline + self.heartbeat {
            self.drain_network().await;
        }
    }

    /// Returns the time of the turn.
    fn turn(&mut self) -> Result<Nanos, Fatal> {
        self.take_waiting_frames();
        let Batch { requests, done, now } = self.shared.inbox.take(|| self.now());
        self.observe_host(now);
        for done in done {
            self.take_done(now, done)?;
        }
        self.continue_install(now);
        self.observe_overflow(now);
        let local = self.take_requests(now, requests);
        if let Some(deadline) = self.node.next_deadline().filter(|deadline| *deadline <= now) {
            let raft = self.node.raft();
            let sends_heartbeats = raft.role() == RoleKind::Leader && raft.peers().next().is_some();
            if sends_heartbeats && now > deadline + self.heartbeat {
                self.shared.metrics.late_heartbeats.add(1);
            }
            self.node.step(now, Event::Wake);
        }
        self.refuse_rollbacks();
        self.maintain(now);
        self.machine.expire(now);
        self.replies.expire(now);
        self.machine.read(local, now.saturating_add(self.timeout));
        self.yield_leadership(now);
        self.begin_repair(now)?;
        self.begin_comparison(now);
        self.carry_out_all(now)?;
        self.node.update_history(now);
        self.continue_repair()?;
        self.continue_witness();
        self.send_held(now);
        self.end_hosted_turn(now);
        self.continue_stopping(now);
        self.begin_restore();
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
        if self.attachment.seat().is_some() {
            self.shared.inbox.defer(self.deferrable());
        }
        Ok(now)
    }

    /// Logs and counts that requests wait for the state machine.
    fn watch_applying(&mut self, now: Nanos) {
        if let Some(Lag { lasts, applied }) = self.machine.end_turn(now) {
            self.shared.metrics.apply_stalls.add(1);
            // On an overloaded host, every group's machine seems slow.
            if !self.attachment.may_warn() {
                return;
            }
            let waiting = self.unapplied();
            tracing::warn!(
                took = ?lasts,
                applied,
                waiting,
                "the state machine is slow to apply commands: requests are delayed"
            );
        }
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
                self.resend_state_hash(&reported);
                self.watchdog.answered(now, &reported);
                events = reported;
                self.delay_install(now, &mut events);
            }
            Done::Report(Report::Written(id)) => self.node.step(now, Event::Written(id)),
            Done::Report(Report::Envelope(host, envelope)) => self.take_envelope(now, host, envelope),
            Done::Report(Report::Envelopes(host, envelopes)) => {
                // Only a node without a router gets these.
                for envelope in envelopes {
                    if envelope.group == HOST {
                        self.take_envelope(now, host, envelope);
                    } else {
                        self.shared.metrics.frames_skipped.add(1);
                    }
                }
            }
            Done::Report(Report::History(event)) => self.node.step_repair(now, event),
            Done::Report(Report::Batch(_)) => unreachable!("the router takes the reports for other groups"),
            Done::Report(Report::Compact(_)) => {
                self.machine.checkpoint(None);
                self.node.compact_applied();
            }
            Done::Report(Report::Placement(placement)) => {
                if let Some(seat) = self.attachment.seat_mut() {
                    seat.hosted.set_placement(placement);
                }
            }
            Done::Report(Report::RecheckSpace) => self.node.recheck_space(now),
            Done::Report(Report::Admitted) => {
                if let Some(seat) = self.attachment.seat_mut() {
                    seat.is_admitted = true;
                }
            }
            Done::Permit(stream, permit) => self.machine.permitted(stream, permit),
            Done::Report(Report::Space(space)) => {
                self.local.set_space(space);
                events.push(Event::Space(self.local.usable_space()));
                self.machine.set_log_space(space);
            }
            Done::Slice(mut slice) => {
                if let Some(failure) = slice.output.failure.take() {
                    self.machine_failed(&failure.error, failure.text)?;
                }
                let samples = self
                    .machine
                    .slice_done(now, slice, &mut self.replies, &mut events);
                self.take_samples(samples);
                // This comes before the events, which may let the node compact its log.
                self.node.set_log_retention(self.machine.retention());
            }
            Done::Flushed(Flushed::Job { result, took }) => {
                self.shared.metrics.flush_duration.observe(took);
                result.or_else(|error| self.machine_failed(&error, error.to_string()))?;
                self.machine.job_done();
            }
            Done::Witness(number, reply) => self.node.step_witness(now, number, *reply),
            Done::AddressChecked(is_there) => self.address_checked(is_there),
            Done::OriginalFound => self.original_found(),
            Done::Audited(id, flaw) => self.audited(id, flaw),
            Done::Damage(damage) => self.take_damage(damage)?,
            Done::Digest(stream, digest) => {
                let digest = self.machine.snapshots.digested(stream, digest);
                self.node.step_repair(now, RepairEvent::Digest(stream, digest));
            }
            Done::Flushed(Flushed::History(result)) => self.history_saved(now, result),
            Done::Flushed(Flushed::Dispute(result)) => {
                result.unwrap_or_else(|error| tracing::warn!(%error, "cannot record a dispute of the state"));
            }
            Done::Flushed(Flushed::Retired(result)) => self.copy_retired(result),
            Done::Flushed(Flushed::Ledger(result, outvoted)) => {
                if let Some(machine) = outvoted {
                    self.machine.outvoted_saved(machine, result.is_ok());
                }
                self.ledger_saved(now, result)?;
            }
            Done::Flushed(Flushed::Rebuilt { machine, at, outcome }) => {
                self.rebuilt(now, machine, at, outcome)
            }
            Done::Flushed(Flushed::NotRestored { machine, damage }) => {
                self.take_damage(damage)?;
                self.machine.rebuilt(machine, None);
            }
            Done::Flushed(Flushed::Restored { machine, at }) => {
                let applied = machine.applied();
                if applied != at {
                    return Err(Fatal::Machine(format!(
                        "restored a snapshot at {at}, but reports {applied} as applied"
                    )));
                }
                self.machine.restored(machine, at, &mut events);
                self.set_disputed(false);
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
            self.members.replace(self.attachment.membership(&config));
            self.publish_repairability();
            self.update_links();
        }
        self.send(now, send, &mut events);
        self.prepare_install(&stage);
        self.attachment.submit(now, log, stage, &mut self.watchdog);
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
            if let Some(seat) = self.attachment.seat_mut().filter(|_| token == Hosted::TOKEN) {
                seat.hosted.change_ended(now, end.is_ok());
                continue;
            }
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
