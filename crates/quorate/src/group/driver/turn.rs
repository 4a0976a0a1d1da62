//! One turn of the driver: its phases, and the reasons for their order.

use std::sync::atomic::Ordering;

use quorate_base::StateMachine;
use quorate_node::event::{Effects, Event, Failure, Nanos};

use super::observer::{self, Trigger};
use super::pace::Lag;
use super::replies::Readers;
use super::stop::{self, Removal, Stop};
use super::{Context, Driver, attachment, inputs, install, members, repair, status};
use crate::error::{Fatal, ReadError, Reason};
use crate::group::inbox::{Batch, ReadFn};
use crate::membership::Membership;

/// The most rounds of effects in one turn. A peer that refuses everything at once must not keep the driver
/// from the others.
const MAX_ROUNDS: usize = 64;

impl<S: StateMachine> Driver<S> {
    /// Returns the time of the turn.
    pub(super) fn turn(&mut self) -> Result<Nanos, Fatal> {
        // Inputs precede timers. Otherwise a follower would campaign while a heartbeat waits in its queue, and
        // a proposal would time out while its result waits in the inbox.
        let (now, local_reads) = self.take_inputs()?;
        run_timers(&mut self.cx, now);
        // The node collects its effects until they are taken. So everything that steps it comes first, and shares
        // one write to the log.
        self.start_work(now, local_reads)?;
        self.carry_out_effects(now)?;
        self.stop_or_restore(now);
        // The phases above may all change the status, so it is published only now, and the results with it.
        publish(&mut self.cx, now);
        hand_off(&mut self.cx, now);
        Ok(now)
    }

    /// Steps the node through everything that has arrived. Returns the time of the turn, and the reads that do not
    /// need the node.
    fn take_inputs(&mut self) -> Result<(Nanos, Vec<ReadFn<S>>), Fatal> {
        let cx = &mut self.cx;
        // Frames are stepped with their own times, so they precede the reading of the clock for the rest of the turn.
        inputs::take_waiting_frames(cx);
        let Batch { requests, done, now } = cx.shared.inbox.take(|| cx.now());
        attachment::observe_host(cx, now);
        for done in done {
            self.take_done(now, done)?;
        }
        // A completed slice shows whether the state is saved, and whether the state machine is out of memory. The
        // node must know the latter before it gets new proposals.
        self.install.release(&mut self.cx, now);
        status::observe_overflow(&mut self.cx, now);
        Ok((now, self.take_requests(now, requests)))
    }

    /// Starts what the inputs have asked for.
    fn start_work(&mut self, now: Nanos, local_reads: Vec<ReadFn<S>>) -> Result<(), Fatal> {
        let cx = &mut self.cx;
        cx.machine.read(local_reads, now.saturating_add(cx.timeout));
        attachment::yield_leadership(cx, now);
        // A repair needs an idle state machine. A busy one is idle only between the end of one slice, which is an
        // input, and the start of the next at the end of the turn.
        self.repair.begin(cx, now, &mut self.state_check.hashes)?;
        self.repair.comparisons.begin(&mut cx.node, now);
        Ok(())
    }

    /// Carries out everything that the node asks for.
    fn carry_out_effects(&mut self, now: Nanos) -> Result<(), Fatal> {
        self.carry_out_rounds(now)?;
        let cx = &mut self.cx;
        // An update of the history adds to the repair operations.
        cx.node.update_history(now);
        self.repair.carry_out(cx)?;
        self.witness.carry_out(cx);
        attachment::send_held(cx, now);
        // This comes last: a hosted group may fall asleep, unless one of the steps above has asked for another turn.
        attachment::end_turn(cx, now);
        Ok(())
    }

    /// Carries out effects until there are none. An effect may cause further ones, as a message that is dropped does.
    fn carry_out_rounds(&mut self, now: Nanos) -> Result<(), Fatal> {
        for _ in 0..MAX_ROUNDS {
            let effects = self.cx.node.take_effects();
            if effects.is_empty() {
                return Ok(());
            }
            self.carry_out(now, effects)?;
        }
        self.cx.again = true;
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
        let (cx, mut events) = (&mut self.cx, Vec::new());
        // This comes first: the messages below may be the first ones to new members.
        if let Some(config) = membership {
            cx.members.replace(cx.attachment.membership(&config));
            repair::publish_repairability(cx);
            members::update_links(cx);
        }
        attachment::send(cx, now, send, &mut events);
        install::prepare(cx, &stage);
        cx.attachment.submit(now, log, stage);
        for op in machine {
            cx.machine.carry_out(op, &mut cx.replies);
        }
        for op in snapshots {
            cx.machine.snapshot(op, &mut events);
        }
        for (token, failure) in answers {
            cx.replies.failed(token, failure);
        }
        for (token, result) in reads {
            answer_readers(cx, token, result);
        }
        for (token, end) in changed {
            if cx.attachment.end_own_change(now, token, end.is_ok()) {
                continue;
            }
            let log = cx.node.raft().log();
            let made = end.map(|index| {
                if index < log.base().last.index {
                    // The entry was applied, made durable and compacted away in this turn.
                    Membership::of(log.config())
                } else {
                    Membership::of(log.config_at(index))
                }
            });
            cx.replies.answer_change(token, made);
        }
        if removed {
            self.removal = Some(Removal::begin(cx, now));
        }
        cx.step_all(now, events);
        Ok(())
    }

    /// Advances a shutdown, and begins a restore that the effects have queued.
    fn stop_or_restore(&mut self, now: Nanos) {
        let cx = &mut self.cx;
        // The last step of a shutdown discards the node's effects, so those of this turn must have been carried out.
        stop::advance(cx, now);
        repair::begin_restore(cx, &mut self.state_check.hashes);
        // A machine that is being restored no longer waits for disk space.
        cx.attachment.leave_room(cx.machine.waits_for_room());
    }
}

/// Fires the timers that are due, refuses members that have lost entries, and does the periodic maintenance.
fn run_timers<S: StateMachine>(cx: &mut Context<S>, now: Nanos) {
    if let Some(deadline) = cx.node.next_deadline().filter(|deadline| *deadline <= now) {
        let sends_heartbeats = cx.is_leader() && cx.node.raft().peers().next().is_some();
        if sends_heartbeats && now > deadline + cx.heartbeat {
            cx.shared.metrics.late_heartbeats.add(1);
        }
        cx.node.step(now, Event::Wake);
    }
    while let Some(rollback) = cx.node.take_rollback() {
        cx.attachment.refuse(rollback);
    }
    attachment::maintain(cx, now);
    cx.machine.expire(now);
    cx.replies.expire(now);
}

fn answer_readers<S: StateMachine>(cx: &mut Context<S>, token: u64, result: Result<(), Failure>) {
    match (result, cx.replies.take_readers(token)) {
        (Err(Failure::NotDone(why) | Failure::Unknown(why)), readers) => readers.fail(ReadError(why)),
        (Ok(()), Readers::Reads(reads, until)) => cx.machine.read(reads, until),
        (Ok(()), Readers::Confirmations(replies)) => {
            let answer = cx.leading_term().ok_or(ReadError(Reason::LeaderChanged));
            cx.replies.confirm(replies, answer);
        }
    }
}

/// Makes the results of the turn visible to other tasks and threads.
fn publish<S: StateMachine>(cx: &mut Context<S>, now: Nanos) {
    let bytes = cx.node.retained_bytes();
    cx.shared.log.retained_bytes.store(bytes, Ordering::Relaxed);
    members::update_links(cx);
    observer::observe_membership(cx);
    observer::take_notes(cx, now, Trigger::Other);
    // A caller on another thread must not find a status that is older than its answer.
    status::publish(cx);
    cx.replies.send();
}

/// Starts the work that continues after the turn.
fn hand_off<S: StateMachine>(cx: &mut Context<S>, now: Nanos) {
    // One slice takes all entries and reads of the turn.
    if cx.stop != Stop::Done {
        cx.machine.begin_slice(now);
    }
    // The machine counts as behind only during a slice, so this check follows the slice's start.
    if let Some(Lag { lasts, applied }) = cx.machine.end_turn(now) {
        cx.shared.metrics.apply_stalls.add(1);
        // On an overloaded host, every group's machine seems slow.
        if cx.attachment.may_warn() {
            tracing::warn!(
                took = ?lasts,
                applied,
                waiting = cx.unapplied(),
                "the state machine is slow to apply commands: requests are delayed"
            );
        }
    }
    // All answers are in the mailboxes by now, so each thread is woken once.
    cx.shared.wake_callers();
    attachment::defer_completions(cx);
}
