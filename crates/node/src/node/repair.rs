//! Connects [repairs](crate::repair) to the rest of a node: it stops and resumes the state machine, and routes
//! the messages and events.

use quorate_base::{Damage, DamageKind, Index, LogId, NodeId};
use quorate_marks::reached;
use quorate_raft::{Input, Priority, RoleKind};

use super::Node;
use crate::displaced::{Displaced, Disposal, may_delete};
use crate::event::{Failure, MachineOp, Nanos, Reason, SnapshotOp, StageOp, StreamId};
use crate::repair::audit::{self, Round};
use crate::repair::detector::Finding;
use crate::repair::source::Offers;
use crate::repair::target::{Target, announce};
use crate::repair::{
    Context, RepairEvent, RepairMessage, RepairOp, RepairProgress, RepairSetup, Report, Sources, other_voters,
};
use crate::snapshot::incoming::Identity;

/// The answer to requests while the state machine is under repair.
pub(super) const UNDER_REPAIR: Failure = Failure::NotDone(Reason::Busy);

/// A node's part in repairs.
#[derive(Debug, Default)]
pub(super) struct Repairs {
    /// `None` if the driver does not repair its state machine. It may still be a source for others.
    target: Option<Box<Target>>,
    pub offers: Offers,
    /// The comparison that this member has begun, and the number of all so far.
    audit: Option<Round>,
    audits: u64,
    pub sources: Sources,
    /// An independent copy took part in confirming the last state that this member has copied. A later comparison cannot
    /// make up for that: once all voters have agreed, their copies of one state count as independent.
    pub has_second_opinion: bool,
    /// The sources as announced since that copy began, ignoring confirmations: another copy of the same state may announce
    /// its confirmation before this member gets its own. `None` after a restart, which may have hidden that.
    pub lineage: Option<Sources>,
    /// The last entry after which an audit has disputed this member's state. Earlier samples cannot confirm it.
    pub disputed_at: Index,
    pub ops: Vec<RepairOp>,
    /// The node is one of many groups on its host.
    pub is_hosted: bool,
    /// The log is being compacted although the state machine is stopped.
    pub is_trimming: bool,
    // The rest follows from the fields above. It is cached, since every step asks for it.
    pub is_repairing: bool,
    /// The node is under repair or suspended.
    pub refuses_requests: bool,
    pub is_active: bool,
    pub deadline: Option<Nanos>,
}

impl Node {
    /// Called before the first step.
    pub(crate) fn enable_repair(&mut self, setup: RepairSetup) {
        let was_repaired = setup.ledger.has_history();
        let target = Target::new(setup, self.config.nonce);
        if target.progress().is_some() {
            self.applier.stop();
        } else if was_repaired {
            // A crash may have prevented this, and the old copy would take the place of the next one.
            self.repairs.ops.push(RepairOp::DeleteCopy);
        }
        self.repairs.target = Some(Box::new(target));
        self.note_repairs();
    }

    /// Whether repair is enabled, and there is another voter.
    pub fn can_repair(&self) -> bool {
        self.repairs.target.is_some() && other_voters(self.raft.config(), self.raft.id()).next().is_some()
    }

    /// The repair of this node's state machine, if there is one. Meanwhile the node refuses proposals and
    /// linearizable reads, and the driver must refuse all other reads.
    pub fn repair(&self) -> Option<&RepairProgress> {
        self.repairs.target.as_ref()?.progress()
    }

    /// Whether the state machine waits to be rebuilt. It gets no entries, and jobs only to save an outvoted state.
    pub fn is_machine_stopped(&self) -> bool {
        self.applier.is_stopped()
    }

    /// Whether the damaged state must be [kept](quorate_base::StateMachine::keep_damaged) once it is replaced.
    pub fn keeps_damaged_state(&self) -> bool {
        self.repair().is_some() && self.disposal() == Disposal::Keep
    }

    /// What becomes of a state that is replaced now, or was replaced earlier. A confirmation or a dispute changes this,
    /// and is followed by [`RepairOp::SaveHistory`].
    pub fn disposal(&self) -> Disposal {
        // A disputed state may be the only right one, even if it has become corrupt since.
        let is_disputed = self.history.as_ref().is_some_and(|it| it.has_disputed_state());
        let is_outvoted = self
            .repair()
            .is_some_and(|repair| !may_delete(Displaced::State(repair.damage.kind())));
        Disposal::of(is_disputed || is_outvoted, self.repairs.has_second_opinion)
    }

    /// Begins to compare the states of all members. [`RepairOp::Audited`] has the result.
    ///
    /// # Panics
    /// If the previous comparison has not ended.
    pub fn compare_states(&mut self, now: Nanos) {
        assert!(self.repairs.audit.is_none(), "one comparison runs at a time");
        self.now = self.now.max(now);
        // The rounds of repairs count up from the nonce.
        self.repairs.audits += 1;
        let number = self.config.nonce.wrapping_sub(self.repairs.audits);
        if !self.repairs.is_repairing {
            self.repairs.audit = self.with_repairs(|_, _, cx| Round::begin(cx, number));
        }
        if self.repairs.audit.is_none() {
            self.repairs.ops.push(RepairOp::Audited(None));
        }
        self.update_repairs();
    }

    /// The number of repairs within the limit's period, including those of earlier runs.
    pub fn recent_repairs(&self) -> u32 {
        self.repairs
            .target
            .as_ref()
            .map_or(0, |target| target.recent(self.now))
    }

    /// Stops the state machine and begins its repair. The driver must have reported what the machine has done.
    /// It drops the operations that it has queued for the machine, and fails their requests.
    ///
    /// # Panics
    /// If repair is not enabled.
    pub fn machine_damaged(&mut self, now: Nanos, damage: Damage) {
        if self.applier.is_stopped() {
            return;
        }
        self.now = self.now.max(now);
        self.drain_core();
        if damage.kind() == DamageKind::Diverged {
            self.dispute_state();
        }
        // An earlier confirmation says nothing about the state that will replace this one.
        self.repairs.has_second_opinion = false;
        self.repairs
            .target
            .as_mut()
            .expect("repair is enabled")
            .begin(damage);
        self.stop_machine();
        self.proposals.expire(&self.raft, Nanos::MAX, &mut self.out);
        self.reads.expire(Nanos::MAX, &mut self.out);
        for (_, result) in &mut self.out.effects.reads {
            *result = Err(UNDER_REPAIR);
        }
        if let Some(audit) = self.repairs.audit.take() {
            self.with_repairs(|_, _, cx| audit.abandon(cx));
        }
        self.with_repairs(|_, offers, cx| offers.withdraw_all(cx));
        self.update_repairs();
        if self.raft.role() == RoleKind::Leader {
            reached!("node.repair.leader_is_damaged");
            self.raft.step(Input::Transfer(None));
        }
    }

    /// Takes one event of a repair. Take the effects and then the [operations](Node::take_repair_ops) afterwards.
    pub fn step_repair(&mut self, now: Nanos, event: RepairEvent) {
        self.now = self.now.max(now);
        match event {
            RepairEvent::Message(from, message) => self.on_repair_message(from, message),
            RepairEvent::Saved(is_saved) => self.with_target(|target, cx| target.saved(cx, is_saved)),
            RepairEvent::Digest(stream, digest) => {
                self.with_repairs(|_, offers, cx| offers.digested(cx, stream, digest));
            }
            RepairEvent::Announced(from, provenance) => self.on_announcement(from, provenance),
            RepairEvent::Conflict(peer, relation) => self.on_conflict(peer, relation),
            RepairEvent::ForkedCaller(peer) => self.history.iter_mut().for_each(|it| it.called(peer)),
            RepairEvent::HistoryNotSaved => self.history.iter_mut().for_each(|it| it.save_failed()),
            RepairEvent::Claimed(by) => {
                if let Some(tracker) = &mut self.history {
                    tracker.claimed(self.now, &self.raft, by);
                }
            }
            RepairEvent::NoSpace => self.with_target(|target, cx| target.rebuild_failed(cx)),
            RepairEvent::Rebuilt(digest) => {
                if let Some(at) = self.with_target(|target, cx| target.rebuilt(cx, digest)) {
                    self.full_disk.snapshot_fitted();
                    self.resume_machine(at);
                    if self.with_target(|target, _| target.is_independent()) {
                        self.record_finding(Finding::Confirmed, at.index);
                    }
                }
            }
        }
        self.update_repairs();
    }

    /// Asks again for a snapshot that has found the disk full. Nothing else shows whether it fits by now.
    pub fn recheck_space(&mut self, now: Nanos) {
        self.now = self.now.max(now);
        self.full_disk.ask_for_snapshot(&self.raft, &mut self.out);
        if let Some(target) = &mut self.repairs.target {
            target.retry_for_space(self.now);
            self.note_repairs();
        }
    }

    /// Returns what repairs have asked for since the last call.
    pub fn take_repair_ops(&mut self) -> Vec<RepairOp> {
        std::mem::take(&mut self.repairs.ops)
    }

    /// Whether there are any.
    pub fn has_repair_ops(&self) -> bool {
        !self.repairs.ops.is_empty()
    }

    fn with_repairs<T>(
        &mut self,
        run: impl FnOnce(Option<&mut Target>, &mut Offers, &mut Context) -> T,
    ) -> T {
        let mut cx = Context {
            now: self.now,
            config: &self.config,
            raft: &self.raft,
            levels: &self.changes.levels,
            sources: &self.repairs.sources,
            is_log_full: self.full_disk.is_out(),
            applier: &mut self.applier,
            incoming: &mut self.incoming,
            outgoing: &mut self.outgoing,
            out: &mut self.out,
            ops: &mut self.repairs.ops,
        };
        run(
            self.repairs.target.as_deref_mut(),
            &mut self.repairs.offers,
            &mut cx,
        )
    }

    fn with_target<T>(&mut self, run: impl FnOnce(&mut Target, &mut Context) -> T) -> T {
        self.with_repairs(|target, _, cx| run(target.expect("it has asked for this"), cx))
    }

    fn on_repair_message(&mut self, from: NodeId, message: RepairMessage) {
        match message {
            RepairMessage::Report(round, report) => {
                if let Some(audit) = &mut self.repairs.audit {
                    audit.report(self.now, from, round, report);
                }
            }
            RepairMessage::Confirmed(round) => self.on_audited(from, round, Finding::Confirmed),
            RepairMessage::Disputed(round) => self.on_audited(from, round, Finding::Disputed),
            RepairMessage::Outvoted(round) => self.on_audited(from, round, Finding::Outvoted),
            _ => {}
        }
        let (is_healthy, me) = (!self.repairs.is_repairing, self.raft.id());
        let is_unreadable = self
            .repair()
            .is_some_and(|it| it.damage.kind() != DamageKind::Diverged);
        self.with_repairs(|own, offers, cx| match message {
            RepairMessage::Report(round, report) => {
                if let Some(own) = own.filter(|_| from != me) {
                    own.report(cx.now, from, round, report);
                }
            }
            RepairMessage::Compare(round) if cx.raft.role() == RoleKind::Leader => {
                announce(cx, from, round);
                if is_healthy {
                    offers.inspect(cx, from, round, cx.raft.last().index);
                }
            }
            RepairMessage::Audit(round) if cx.raft.role() == RoleKind::Leader => {
                audit::announce(cx, from, round)
            }
            RepairMessage::Compare(_)
            | RepairMessage::Audit(_)
            | RepairMessage::Confirmed(_)
            | RepairMessage::Outvoted(_)
            | RepairMessage::Disputed(_) => {}
            RepairMessage::Poll(round) if is_healthy => offers.poll(cx, from, round),
            RepairMessage::Inspect { round, target, index } if is_healthy => {
                offers.inspect(cx, target, round, index);
            }
            RepairMessage::Poll(round) | RepairMessage::Inspect { round, .. } => {
                let to = match message {
                    RepairMessage::Inspect { target, .. } => target,
                    _ => from,
                };
                let report = if is_unreadable {
                    Report::Unreadable
                } else {
                    Report::Damaged
                };
                cx.ops
                    .push(RepairOp::Send(to, RepairMessage::Report(round, report)));
            }
            RepairMessage::Fetch(round) => offers.fetch(cx, from, round),
            RepairMessage::Release(round) => offers.release(cx, from, round),
        });
    }

    /// A peer begins or continues the transfer of a snapshot for a repair.
    pub(super) fn on_pull_begin(&mut self, transfer: Identity) {
        let target = self.repairs.target.as_ref();
        let is_expected = target.is_some_and(|target| target.expects(transfer.from, transfer.meta.last));
        if is_expected {
            self.note_copy(transfer.from, transfer.meta.last);
        }
        self.incoming
            .begin_pull(&self.raft, transfer, is_expected, &mut self.out);
    }

    pub(super) fn on_snapshot_opened(&mut self, stream: StreamId, at: Option<LogId>) {
        if !self.with_repairs(|_, offers, cx| offers.opened(cx, stream, at)) {
            self.outgoing
                .opened(self.now, self.raft.log(), stream, at, &mut self.out);
        }
    }

    /// Called after the core's effects were taken, and before entries are handed out.
    pub(super) fn update_repairs(&mut self) {
        if self.applier.is_stopped() {
            self.stop_machine();
        }
        loop {
            let mut audit = self.repairs.audit.take();
            self.with_repairs(|target, offers, cx| {
                offers.update(cx);
                target.into_iter().for_each(|target| target.update(cx));
                audit.take_if(|audit| audit.update(cx));
            });
            self.repairs.audit = audit;
            if !self.deliver_own_messages() {
                break;
            }
        }
        self.trim_log();
        self.note_repairs();
        self.step_inputs();
    }

    /// A member takes part in its own comparisons like any other. Returns whether there were any messages.
    fn deliver_own_messages(&mut self) -> bool {
        let (me, mut own) = (self.raft.id(), Vec::new());
        self.repairs.ops.retain(|op| match op {
            RepairOp::Send(to, message) if *to == me => {
                own.push(*message);
                false
            }
            _ => true,
        });
        own.iter()
            .for_each(|message| self.on_repair_message(me, *message));
        !own.is_empty()
    }

    fn note_repairs(&mut self) {
        let is_repairing = self.repair().is_some();
        let Repairs {
            target,
            offers,
            audit,
            ..
        } = &self.repairs;
        let own = target.as_ref().and_then(|target| target.next_deadline());
        let deadlines = [
            own,
            offers.next_deadline(),
            audit.as_ref().map(Round::next_deadline),
        ];
        self.repairs.is_active = is_repairing || !offers.is_empty() || audit.is_some();
        self.repairs.deadline = deadlines.into_iter().flatten().min();
        self.repairs.refuses_requests = is_repairing || self.is_suspended();
        if std::mem::replace(&mut self.repairs.is_repairing, is_repairing) != is_repairing {
            self.update_priority();
        }
    }

    /// Whether any other voter is a better leader.
    pub(super) fn must_not_lead(&self) -> bool {
        self.avoids_leading || self.repairs.is_repairing
    }

    pub(super) fn update_priority(&mut self) {
        let priority = if self.must_not_lead() {
            Priority::Low
        } else {
            self.config.priority
        };
        self.raft.set_priority(priority);
        self.timers.set_priority(priority);
    }

    /// Keeps all work from a damaged state machine. A snapshot from the leader is not verified, so it only moves
    /// the log.
    fn stop_machine(&mut self) {
        if self.applier.is_restoring() {
            reached!("node.repair.discards_snapshot_of_leader");
            self.incoming.restored();
            self.out.effects.stage.push(StageOp::Discard);
        }
        self.applier.stop();
        for op in std::mem::take(&mut self.out.effects.machine) {
            let MachineOp::Apply(entries) = op else { continue };
            for token in entries.into_iter().filter_map(|entry| entry.token) {
                self.out.answer(token, Failure::Unknown(Reason::Busy));
            }
        }
        let base = self.raft.log().base().last;
        self.outgoing.abort_all(self.now, base, &mut self.out);
        let opens = |op: &SnapshotOp| matches!(op, SnapshotOp::Open { .. });
        self.out.effects.snapshots.retain(|op| !opens(op));
        let needs_machine = |op: &RepairOp| matches!(op, RepairOp::Inspect(_) | RepairOp::DeleteCopy);
        self.repairs.ops.retain(|op| !needs_machine(op));
    }

    /// While the state machine is stopped, the log has this member's only copy of new entries, and is not compacted.
    /// But it may take the space that the snapshot needs, and a healthy majority must not need an operator.
    fn trim_log(&mut self) {
        let Some(target) = &mut self.repairs.target else {
            return;
        };
        let Some(last) = target.take_expendable() else {
            return;
        };
        // Copies of one state suffice, as for a spare, unless this member's data is disputed (repair rule 13).
        let is_confirmed = target.is_independent();
        if last <= self.raft.log().base().last.index || (!is_confirmed && self.keeps_damaged_state()) {
            return;
        }
        reached!("node.repair.trims_log");
        self.applier.skip_to(last);
        self.raft.step(Input::Applied(last));
        self.machine_durable = last;
        self.repairs.is_trimming = true;
        self.compact();
        self.repairs.is_trimming = false;
    }

    fn resume_machine(&mut self, at: LogId) {
        self.applier.resume(at.index);
        self.machine_durable = at.index;
        self.on_applied(at.index);
        let level = self.raft.log().config_at(at.index).level;
        self.out.effects.machine.push(MachineOp::Level(level));
        self.outgoing.end_pauses(self.now);
    }
}
