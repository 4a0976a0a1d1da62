//! The inputs of a turn, except for [requests](super::requests): the peers' messages, and the completions of other
//! tasks and threads.

use quorate_base::{NodeId, StateMachine};
use quorate_node::PeerMessage;
use quorate_node::event::{Event, Nanos};
use quorate_node::groups::{Content, Envelope, HOST};
use quorate_node::repair::RepairEvent;

use super::observer::{self, Trigger};
use super::{Context, Driver, repair, transfer};
use crate::error::Fatal;
use crate::group::events::{EventKind, TransferReason};
use crate::group::inbox::Done;
use crate::host::flusher::Flushed;
use crate::host::peer::Inbound;
use crate::host::work::Report;

/// Returns whether there were any.
pub(super) fn take_waiting_frames<S: StateMachine>(cx: &mut Context<S>) -> bool {
    let mut found = false;
    while let Some(inbound) = cx.attachment.next_frames() {
        take_frames(cx, inbound);
        found = true;
    }
    found
}

/// Steps a peer's messages, at the time when they leave the queue. An earlier time would be wrong. The
/// thread may have been delayed since, and a voter promises the leader to grant no other vote for a while
/// (§6.4.1). Counted from before the leader's heartbeat, that promise would end before the leader's
/// lease.
pub(super) fn take_frames<S: StateMachine>(cx: &mut Context<S>, inbound: Inbound) {
    let now = cx.now();
    let Inbound { from, messages } = inbound;
    for message in messages {
        cx.attachment.observe_message(from, &message);
        step_message(cx, now, from, message);
    }
    observer::take_notes(cx, now, Trigger::Messages);
}

#[inline]
fn step_message<S: StateMachine>(cx: &mut Context<S>, now: Nanos, from: NodeId, message: PeerMessage) {
    if let Some(kind) = cx.observer.observe_message(now, cx.node.raft(), from, &message) {
        cx.publish(kind);
    }
    cx.node.step(now, Event::Peer { from, message });
}

impl<S: StateMachine> Driver<S> {
    pub(super) fn take_done(&mut self, now: Nanos, done: Done<S>) -> Result<(), Fatal> {
        let (cx, mut events) = (&mut self.cx, Vec::new());
        match done {
            Done::Report(report) => return self.take_report(now, report),
            Done::Flushed(flushed) => return self.take_flushed(now, flushed),
            Done::Slice(mut slice) => {
                if let Some(failure) = slice.output.failure.take() {
                    self.repair.machine_failed(cx, &failure.error, failure.text)?;
                }
                let samples = cx.machine.slice_done(now, slice, &mut cx.replies, &mut events);
                self.state_check.take_samples(cx, samples);
                // This comes before the events, which may let the node compact its log.
                cx.update_retention();
            }
            Done::Permit(stream, permit) => cx.machine.permitted(stream, permit),
            Done::Chunk {
                stream,
                reader,
                chunk,
            } => cx
                .machine
                .snapshots
                .chunk_read(stream, reader, chunk, &mut events),
            Done::Damage(damage) => self.repair.take_damage(cx, damage)?,
            Done::Digest(stream, digest) => {
                let digest = cx.machine.snapshots.digested(stream, digest);
                cx.node.step_repair(now, RepairEvent::Digest(stream, digest));
            }
            Done::Witness(number, reply) => cx.node.step_witness(now, number, *reply),
            Done::AddressChecked(is_there) => self.witness.address_checked(cx, is_there),
            Done::OriginalFound => self.witness.original_found(cx),
            Done::Audited(id, flaw) => self.witness.audited(cx, id, flaw),
        }
        cx.step_all(now, events);
        Ok(())
    }

    /// Takes a report of the disk thread, a connection or the host.
    fn take_report(&mut self, now: Nanos, report: Report) -> Result<(), Fatal> {
        let cx = &mut self.cx;
        match report {
            Report::Failed(fatal) => return Err(fatal),
            Report::Events(mut events) => {
                cx.attachment.observe_events(now, &events);
                cx.observer.observe_events(&events);
                self.state_check.resend_hash(cx, &events);
                self.install.hold(cx, now, &mut events);
                cx.step_all(now, events);
            }
            Report::Written(id) => cx.node.step(now, Event::Written(id)),
            Report::Envelope(host, envelope) => self.take_envelope(now, host, envelope),
            Report::Envelopes(host, envelopes) => {
                // Only a node without a router gets these.
                for envelope in envelopes {
                    if envelope.group == HOST {
                        self.take_envelope(now, host, envelope);
                    } else {
                        self.cx.shared.metrics.frames_skipped.add(1);
                    }
                }
            }
            Report::History(event) => cx.node.step_repair(now, event),
            Report::Batch(_) => unreachable!("the router takes the reports for other groups"),
            Report::Compact(_) => {
                cx.machine.checkpoint(None);
                cx.node.compact_applied();
            }
            Report::Placement(placement) => cx.attachment.set_placement(placement),
            Report::Admitted => cx.attachment.admit(),
            Report::RecheckSpace => cx.node.recheck_space(now),
            Report::Space(space) => {
                cx.local.set_space(space);
                cx.machine.set_log_space(space);
                cx.node.step(now, Event::Space(cx.local.usable_space()));
            }
        }
        Ok(())
    }

    /// Takes a result of the flusher.
    fn take_flushed(&mut self, now: Nanos, flushed: Flushed<S>) -> Result<(), Fatal> {
        let cx = &mut self.cx;
        match flushed {
            Flushed::Failed(fatal) => return Err(fatal),
            Flushed::Job { result, took } => {
                cx.shared.metrics.flush_duration.observe(took);
                result.or_else(|error| self.repair.machine_failed(cx, &error, error.to_string()))?;
                cx.machine.job_done();
            }
            Flushed::History(result) => self.repair.history.saved(&mut cx.node, now, result),
            Flushed::Dispute(result) => {
                result.unwrap_or_else(|error| tracing::warn!(%error, "cannot record a dispute of the state"));
            }
            Flushed::Retired(result) => repair::copy_retired(cx, result),
            Flushed::Ledger(result, outvoted) => {
                if let Some(machine) = outvoted {
                    cx.machine.outvoted_saved(machine, result.is_ok());
                }
                self.repair.ledger_saved(&mut cx.node, now, result)?;
            }
            Flushed::Rebuilt { machine, at, outcome } => repair::rebuilt(cx, now, machine, at, outcome),
            Flushed::NotRestored { machine, damage } => {
                self.repair.take_damage(cx, damage)?;
                cx.machine.rebuilt(machine, None);
            }
            Flushed::Restored { machine, at } => {
                let applied = machine.applied();
                if applied != at {
                    return Err(Fatal::machine(format!(
                        "restored a snapshot at {at}, but reports {applied} as applied"
                    )));
                }
                cx.machine.restored(machine, at);
                repair::set_disputed(cx, false);
                cx.publish(EventKind::SnapshotInstalled(at));
                cx.update_retention();
                cx.node.step(now, Event::Restored(at));
            }
        }
        Ok(())
    }

    /// A hosted group gets all its messages in envelopes. Group 0 uses them for everything but Raft's own messages.
    fn take_envelope(&mut self, now: Nanos, host: NodeId, envelope: Envelope) {
        let cx = &mut self.cx;
        let Some((from, content)) = cx.attachment.receive(now, &mut cx.node, host, envelope) else {
            return;
        };
        match content {
            Content::Message(message) => {
                step_message(cx, now, from, message);
                observer::take_notes(cx, now, Trigger::Messages);
            }
            Content::Transfer { term, to } if cx.leading_term() == Some(term) => {
                transfer::start(cx, now, to, TransferReason::Requested);
            }
            Content::Repair(message) => cx.node.step_repair(now, RepairEvent::Message(from, message)),
            Content::Provenance(provenance) => {
                cx.node.step_repair(now, RepairEvent::Announced(from, provenance));
            }
            Content::StateHash { index, hash, asks } => {
                self.state_check.take_hash(cx, from, index, hash, asks);
            }
            _ => {}
        }
    }
}
