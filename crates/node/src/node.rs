//! The step function: events in, effects out. It connects the parts of a node, each of which has its own
//! file.

mod findings;
mod history;
mod levels;
mod log_repair;
mod repair;
mod sharing;
mod witness;

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_base::{Index, LogId, LogRetention, NodeId, Term};
use quorate_marks::reached;
use quorate_raft::{
    self as raft, Body, Input, Message, Note, Outgoing, Placed, Priority, Raft, RoleKind, SnapMeta,
};
use quorate_wal::Record;

use crate::apply::Applier;
use crate::changes::Changes;
use crate::config::NodeConfig;
use crate::conflicts::{ConflictKey, Conflicts};
use crate::entry;
use crate::event::{Effects, Event, Failure, Nanos, Reason, StageOp, Token};
use crate::fill::Appends;
use crate::full_disk::FullDisk;
use crate::hanging::{Hanging, held_by_others};
use crate::history_tracker::Tracker;
use crate::lease::Lease;
use crate::message::PeerMessage;
use crate::outbox::Outbox;
use crate::proposals::Proposals;
use crate::reads::Reads;
use crate::retention;
use crate::rollback::{Rollback, Rollbacks};
use crate::snapshot::{REPAIR_TERM, incoming, outgoing};
use crate::stalled_machine::StalledMachine;
use crate::status::Status;
use crate::tail::Tail;
use crate::timers::Timers;
use crate::unstable_leaders::UnstableLeaders;
use crate::witness::client::Client;
use crate::writes::Writes;
use repair::{Repairs, UNDER_REPAIR};

/// One member of one Raft group. It is deterministic: the same events at the same times give the same
/// effects.
///
/// The driver steps any number of events, takes the effects once, carries them out, and reports completions
/// as events. The first event must be [`Event::Wake`], which starts the clock.
#[derive(Debug)]
pub struct Node {
    config: NodeConfig,
    now: Nanos,
    started: bool,
    raft: Raft,
    timers: Timers,
    tail: Tail,
    writes: Writes,
    hanging: Hanging,
    full_disk: FullDisk,
    stalled_machine: StalledMachine,
    unstable_leaders: UnstableLeaders,
    appends: Appends,
    applier: Applier,
    proposals: Proposals,
    reads: Reads,
    conflicts: Conflicts,
    lease: Lease,
    changes: Changes,
    incoming: incoming::Incoming,
    outgoing: outgoing::Outgoing,
    repairs: Repairs,
    rollbacks: Rollbacks,
    /// `None` unless the driver has [enabled](Node::enable_history) it.
    history: Option<Box<Tracker>>,
    /// `None` unless the configuration has a witness.
    witness: Option<Box<Client>>,
    initial_witness: Option<String>,
    /// See [`Node::set_registered`].
    is_registered: bool,
    /// See [`Event::AvoidLeading`].
    avoids_leading: bool,
    /// The state machine keeps everything up to here in a crash.
    machine_durable: Index,
    retention: Option<LogRetention>,
    /// Until the log begins after this entry, it keeps nothing for followers that are away.
    compact_through: Index,
    /// The log keeps the entries after this one for followers that catch up.
    held_after: Option<Index>,
    /// The peers whose links have gone down and not come up again.
    disconnected: BTreeSet<NodeId>,
    out: Outbox,
    /// Empty between calls. It is kept so that its lists keep their memory.
    core_effects: raft::Effects,
}

/// What [`Boot`](crate::Boot) found besides the core's state.
pub(crate) struct Start {
    pub(crate) first_mark: Option<Record>,
    pub(crate) restore: Option<SnapMeta>,
    pub(crate) applied: Index,
    pub(crate) durable: Index,
}

impl Node {
    pub(crate) fn new(config: NodeConfig, raft: Raft, start: Start) -> Node {
        let mut applier = Applier::new(start.applied, config.apply_bytes);
        let mut out = Outbox::default();
        match &start.restore {
            Some(meta) => applier.restore(meta),
            // The staging file may hold a part of a transfer, which can continue.
            None => out.effects.stage.push(StageOp::Check),
        }
        Node {
            now: 0,
            started: false,
            timers: Timers::new(&config),
            tail: Tail::new(config.cache_bytes),
            writes: Writes::new(raft.log(), start.first_mark),
            hanging: Hanging::new(config.election),
            full_disk: FullDisk::new(config.election),
            stalled_machine: StalledMachine::new(config.election),
            unstable_leaders: UnstableLeaders::new(config.election),
            appends: Appends::new(config.frame_bytes),
            applier,
            proposals: Proposals::new(&config),
            reads: Reads::default(),
            conflicts: Conflicts::default(),
            lease: Lease::new(&config),
            changes: Changes::new(&config),
            incoming: incoming::Incoming::new(start.restore.is_some()),
            outgoing: outgoing::Outgoing::new(&config),
            repairs: Repairs::default(),
            rollbacks: Rollbacks::default(),
            history: None,
            witness: None,
            initial_witness: None,
            is_registered: true,
            avoids_leading: false,
            machine_durable: start.durable,
            retention: None,
            compact_through: Index::ZERO,
            held_after: None,
            disconnected: BTreeSet::new(),
            raft,
            config,
            out,
            core_effects: raft::Effects::default(),
        }
    }

    /// Takes one event. `now` never decreases.
    pub fn step(&mut self, now: Nanos, event: Event) {
        self.now = self.now.max(now);
        if !self.started {
            self.started = true;
            self.drain_core();
        }
        match event {
            Event::Wake => self.on_wake(),
            Event::Peer { from, .. } if !self.is_registered && self.would_complete_half(from) => {}
            Event::Peer { from, message } => {
                if !self
                    .rollbacks
                    .admit(&mut self.raft, from, &message, &mut self.out)
                {
                    return;
                }
                self.changes.levels.heard_from(from);
                self.note_reach(from, &message);
                if self.full_disk.has_room() {
                    self.on_peer(from, message);
                    self.compare_disks();
                } else if let Some(message) = self.full_disk.receive(
                    from,
                    message,
                    self.full_disk.refuses_commands(&self.raft),
                    &mut self.out,
                ) {
                    self.on_peer(from, message);
                    self.compare_disks();
                }
            }
            Event::LinkUp(peer) => {
                self.note_connection(&event);
                self.note_gone(peer, false);
                self.disconnected.remove(&peer);
                self.changes.levels.set_connected(peer, true);
                self.full_disk.link_up(peer);
                self.outgoing.link_up(self.now, peer, &mut self.out);
                self.incoming.link_up(peer, &mut self.out);
                if self.rollbacks.of(&self.raft, peer).is_none() {
                    self.raft.step(Input::Reachable(peer));
                }
            }
            Event::LinkDown(peer) => {
                self.note_connection(&event);
                self.disconnected.insert(peer);
                self.changes.levels.set_connected(peer, false);
                self.full_disk.link_down(peer);
                self.on_link_down(peer);
            }
            Event::Gone(peer) => self.on_gone(peer),
            Event::Met { peer, features } => {
                self.note_connection(&event);
                self.changes
                    .levels
                    .met(self.now, self.raft.config(), peer, features);
            }
            Event::Dropped { to, message } => self.on_dropped(to, message),
            Event::Propose { token, .. } if self.repairs.refuses_requests => {
                self.out.answer(token, UNDER_REPAIR)
            }
            Event::Read { token, .. } if self.repairs.refuses_requests => {
                reached!("node.repair.refuses_read");
                self.out.effects.reads.push((token, Err(UNDER_REPAIR)));
            }
            Event::Propose { token, .. } if self.full_disk.refuses_commands(&self.raft) => {
                self.out.answer(token, Failure::NotDone(Reason::NoSpace));
            }
            Event::Propose {
                token,
                command,
                deadline,
            } => {
                self.proposals
                    .propose(&self.raft, (token, command, deadline), &mut self.out);
            }
            Event::Read {
                token,
                forward,
                deadline,
            } => {
                let leased = self.lease.read_index(self.now, &self.raft);
                let applied = self.applier.applied();
                self.reads
                    .read((token, forward, deadline), leased, applied, &mut self.out);
            }
            Event::Reconfigure {
                token,
                changes,
                force,
                deadline,
            } => {
                self.changes
                    .reconfigure(&self.raft, (token, changes, force, deadline), &mut self.out);
            }
            Event::Transfer(to) => self.raft.step(Input::Transfer(to)),
            Event::AvoidLeading(avoid) => {
                self.avoids_leading = avoid;
                self.update_priority();
                if avoid && self.raft.role() == RoleKind::Leader {
                    self.raft.step(Input::Transfer(None));
                }
            }
            Event::Written(id) => {
                let id = self.writes.written(self.now, id);
                self.raft.step(Input::Persisted(id));
            }
            Event::Space(space) => {
                self.full_disk.set(space);
                self.full_disk.ask_for_snapshot(&self.raft, &mut self.out);
                if self.full_disk.is_out() {
                    self.proposals.disk_is_full(&mut self.out);
                }
                self.compact();
            }
            Event::LogRead { id, bodies } => self.on_log_read(id, &bodies),
            Event::Applied(index) => self.on_applied(index),
            Event::MachineDurable(index) => {
                self.machine_durable = self.machine_durable.max(index);
                self.compact();
            }
            Event::Restored(at) => self.on_restored(at),
            Event::SnapshotOpened { stream, at } => self.on_snapshot_opened(stream, at),
            Event::SnapshotChunk { stream, chunk } => {
                self.outgoing.chunk(self.now, stream, chunk, &mut self.out);
            }
            Event::StageChecked { about, len, crc, end } => {
                self.incoming
                    .checked(&self.raft, (about, len, crc, end), &mut self.out);
            }
            Event::Staged {
                stream,
                len,
                finished,
            } => self.on_staged(stream, len, finished),
            Event::StageFailed { stream } => {
                self.full_disk.snapshot_failed(&self.raft);
                self.incoming.stage_failed(stream, &mut self.out);
            }
        }
        if !self.full_disk.has_room()
            && let Some(successor) = self.full_disk.transfer_target(self.now, &self.raft)
        {
            self.raft.step(Input::Transfer(successor));
        }
        self.step_inputs();
    }

    /// Sets the function that finds the conflict keys of commands, for [`confirm`](Node::confirm). Call this
    /// before the first step.
    pub fn set_conflict_key(&mut self, key_of: ConflictKey) {
        self.conflicts.classify_with(key_of);
    }

    /// Like an [`Event::Read`] that is not forwarded, except that the answer waits only until the commands with
    /// one of these conflict keys, and those of earlier terms, are applied.
    pub fn confirm(&mut self, now: Nanos, token: Token, keys: Vec<u64>, deadline: Nanos) {
        if !self.repairs.refuses_requests {
            self.reads.restrict_next(keys);
        }
        let forward = false;
        self.step(
            now,
            Event::Read {
                token,
                forward,
                deadline,
            },
        );
    }

    /// Returns everything to do since the last call. There is nothing before the first step.
    pub fn take_effects(&mut self) -> Effects {
        if !self.started {
            return Effects::default();
        }
        self.drain_core();
        if self.witness.is_some() || self.initial_witness.is_some() || self.out.effects.membership.is_some() {
            self.update_witness();
        }
        let peers = self.raft.peers().map(|(_, peer)| peer.matched);
        self.tail
            .evict_behind(self.raft.durable(), peers.chain([self.applier.handed()]));
        std::mem::take(&mut self.out.effects)
    }

    /// Returns what the program's log should say about this node since the last call.
    pub fn take_notes(&mut self) -> Vec<Note> {
        self.raft.take_notes()
    }

    /// Returns a member that the driver must disconnect and [refuse](crate::known_peers::KnownPeers::revoke). It is
    /// returned again if another of its messages arrives.
    pub fn take_rollback(&mut self) -> Option<Rollback> {
        self.rollbacks.take()
    }

    /// When the next [`Event::Wake`] is due.
    pub fn next_deadline(&self) -> Option<Nanos> {
        // This runs in every turn of the driver. The minimum of an array of options takes several times the instructions.
        let mut next = self.timers.next();
        let mut include = |deadline: Option<Nanos>| {
            if let Some(deadline) = deadline {
                next = Some(next.map_or(deadline, |next| next.min(deadline)));
            }
        };
        include(self.proposals.next_deadline().map(|at| at.max(self.now)));
        include(self.reads.next_deadline());
        include(self.changes.next_deadline());
        include(self.hanging.due(&self.writes, &self.raft));
        include(self.outgoing.next_deadline());
        include(self.repairs.deadline);
        include(self.witness.as_ref().and_then(|client| client.deadline));
        next
    }

    /// Whether this node cannot catch up because its disk has no room for the leader's snapshot.
    pub fn lacks_room_for_snapshot(&self) -> bool {
        self.full_disk.blocks_snapshot(&self.raft)
    }

    /// The core, read-only.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// The last index that the state machine has applied.
    pub fn applied(&self) -> Index {
        self.applier.applied()
    }

    /// Sets the entries that the log keeps for the state machine's readers.
    pub fn set_log_retention(&mut self, retention: Option<LogRetention>) {
        if std::mem::replace(&mut self.retention, retention) != retention && self.started {
            self.compact();
        }
    }

    /// The size of the applied entries that the log keeps for its retention.
    pub fn retained_bytes(&self) -> u64 {
        let (log, applied) = (self.raft.log(), self.applier.applied());
        let bytes = |retention: LogRetention| log.bytes_between(retention.after.min(applied), applied);
        self.retention.map_or(0, bytes)
    }

    /// The state of this node.
    pub fn status(&self) -> Status {
        Status {
            id: self.raft.id(),
            term: self.raft.term(),
            leader: self.raft.leader(),
            role: self.raft.role(),
            commit: self.raft.commit(),
            applied: self.applier.applied(),
            durable: self.raft.durable(),
            first: self.raft.log().first(),
            last: self.raft.last(),
            config: self.raft.config().clone(),
            peers: self.raft.peers().collect(),
            restoring: self.applier.is_restoring(),
        }
    }

    /// Gives the core the inputs that the parts have for it.
    fn step_inputs(&mut self) {
        for input in self.out.inputs.drain(..) {
            self.raft.step(input);
        }
        self.tail.sync(self.raft.log());
    }

    /// Passes the core's effects to the parts and their inputs to the core, until neither has any.
    fn drain_core(&mut self) {
        self.step_inputs();
        while self.raft.has_effects() {
            let mut effects = std::mem::take(&mut self.core_effects);
            self.raft.take_effects_into(&mut effects);
            self.note_leader();
            self.take_core_effects(&mut effects);
            self.core_effects = effects;
            self.hanging.update(self.now, &self.raft);
            self.proposals.update(&self.raft, &mut self.out);
            self.reads.update(&self.raft, &mut self.out);
            self.changes.update(self.now, &self.raft, &mut self.out);
            self.outgoing.update(&self.raft, &mut self.out);
            self.incoming.update(&self.raft, &mut self.out);
            self.step_inputs();
        }
        if self.repairs.is_active {
            self.update_repairs();
        }
        self.applier
            .pump(self.raft.log(), &self.tail, &mut self.proposals, &mut self.out);
        self.stalled_machine.update(
            self.now,
            self.applier.is_applying() || self.applier.is_restoring(),
        );
    }

    fn take_core_effects(&mut self, effects: &mut raft::Effects) {
        for placed in effects.placed.drain(..) {
            self.take_placed(placed);
        }
        for (token, end) in effects.changed.drain(..) {
            self.changes
                .ended(self.now, &self.raft, token, end, &mut self.out);
        }
        let term = self.raft.term();
        self.lease
            .update(self.now, term, effects.round_begun, effects.round_confirmed);
        for (token, why) in effects.refused.drain(..) {
            self.proposals.refused(self.now, token, why, &mut self.out);
        }
        if let Some(write) = effects.write.take() {
            if let Some(meta) = &write.installed {
                self.incoming.installing(meta);
            }
            let op = self.writes.of_core(self.now, write, &self.tail);
            self.out.effects.log.push(op);
        }
        for outgoing in effects.send.drain(..) {
            self.take_outgoing(outgoing);
        }
        if let Some(meta) = effects.restore.take() {
            self.applier.restore(&meta);
            self.proposals.installed(meta.last, &mut self.out);
            self.incoming.restore(&meta, &mut self.out);
        }
        if let Some(range) = effects.apply {
            self.applier.allow(range.prev.index, range.last.index);
        }
        for (id, result) in effects.reads.drain(..) {
            let result = match self.reads.keys(id) {
                Some(keys) => result.map(|index| self.conflicts.needed(keys, index)),
                None => result,
            };
            self.reads
                .answered(id, result, self.applier.applied(), &mut self.out);
        }
        for (timer, arm) in effects.timers.drain(..) {
            self.timers.arm(self.now, timer, arm);
        }
    }

    /// Encodes the body of an entry that this leader appended to its log.
    fn take_placed(&mut self, placed: Placed) {
        let (at, body) = match placed {
            Placed::Noop { at } => {
                self.conflicts.begin_term(at.index);
                let held = self.raft.log().contains(at);
                (at, held.then(|| entry::encode_noop(at)))
            }
            Placed::Config { at, config } => {
                let held = self.raft.log().contains(at);
                let content = entry::Content::Config(*config);
                (at, held.then(|| entry::Entry { at, content }.encode()))
            }
            Placed::Proposal { token, at } => {
                self.conflicts.appended(at.index, self.proposals.command(token));
                (at, self.proposals.placed(&self.raft, token, at, &mut self.out))
            }
        };
        if let Some(body) = body {
            self.tail.put(at, body);
        }
    }

    fn take_outgoing(&mut self, outgoing: Outgoing) {
        match outgoing {
            Outgoing::Message { to, message } => {
                let mut message = message;
                self.full_disk.set_priority(&mut message);
                self.stalled_machine.set_priority(self.now, &mut message);
                self.out.send(to, PeerMessage::Raft(message));
            }
            Outgoing::Append {
                to,
                term,
                range,
                commit,
            } => {
                self.appends
                    .send(&self.raft, &self.tail, to, (term, range, commit), &mut self.out);
            }
            Outgoing::Snapshot { to, term } => self.outgoing.start(self.now, to, term, &mut self.out),
        }
    }

    /// Handles the deadlines that have passed. The effects of each timer come before the next timer, since
    /// they may stop it.
    fn on_wake(&mut self) {
        self.drain_core();
        while let Some(timer) = self.timers.pop_due(self.now) {
            if self.witness_postpones(timer) {
                self.timers.arm(self.now, timer, raft::Arm::Set);
                continue;
            }
            self.raft.step(Input::Fired(timer));
            self.drain_core();
        }
        self.report_hung_disk();
        self.changes.expire(self.now, &self.raft, &mut self.out);
        self.proposals.expire(&self.raft, self.now, &mut self.out);
        self.reads.expire(self.now, &mut self.out);
        self.outgoing.expire(self.now, &mut self.out);
    }

    fn report_hung_disk(&mut self) {
        if self.hanging.must_report(self.now, &self.writes, &self.raft) {
            reached!("node.disk.hangs");
            self.raft.step(Input::DiskStalled);
            self.drain_core();
        }
    }

    /// A member of high priority that cannot keep leadership lets the others campaign first.
    fn note_leader(&mut self) {
        self.unstable_leaders.update(self.now, &self.raft);
        let is_paused = self.config.priority == Priority::High
            && self.unstable_leaders.is_paused(self.now, self.raft.id());
        self.timers.campaign_last(is_paused);
    }

    /// A leader notes which entries others have made durable before its own disk.
    fn compare_disks(&mut self) {
        if self.writes.are_in_flight()
            && let Some(held) = held_by_others(&self.raft)
        {
            self.writes.held_by_others(self.now, held);
        }
    }

    fn on_peer(&mut self, from: NodeId, message: PeerMessage) {
        match message {
            PeerMessage::Raft(mut message) => {
                if self
                    .stalled_machine
                    .yields_to(self.now, &self.raft, from, &message)
                {
                    self.out.inputs.push(Input::Transfer(Some(from)));
                }
                if let Body::HeartbeatResponse { priority, .. } = &mut message.body
                    && *priority > self.config.priority
                    && !self.must_not_lead()
                    && self.unstable_leaders.is_paused(self.now, from)
                {
                    reached!("node.unstable_leader.is_not_preferred");
                    *priority = self.config.priority;
                }
                // The entries would have no bodies. No correct peer sends that.
                reached!(
                    "node.message.append_without_bodies",
                    matches!(message.body, Body::Append { .. })
                );
                if !matches!(message.body, Body::Append { .. }) {
                    self.raft.step(Input::Message { from, message });
                }
            }
            PeerMessage::Append {
                term,
                prev,
                entries,
                commit,
            } => {
                let header = (prev, commit);
                self.on_append(from, term, header, entries);
            }
            PeerMessage::Forward {
                term,
                request,
                command,
            } => {
                self.proposals
                    .forwarded(&self.raft, from, (term, request, command), &mut self.out);
            }
            PeerMessage::Refuse { request, why } => {
                self.proposals
                    .refused_by(self.now, from, request, why, &mut self.out);
            }
            PeerMessage::Accept { request, at } => {
                let handed = self.applier.handed();
                self.proposals
                    .accepted(&self.raft, from, request, at, handed, &mut self.out);
            }
            PeerMessage::Reconfigure {
                term,
                request,
                changes,
                force,
            } => {
                self.changes
                    .forwarded(&self.raft, from, (term, request, changes, force), &mut self.out);
            }
            PeerMessage::Reconfigured { request, end } => {
                self.changes
                    .answered(self.now, &self.raft, (from, request, end), &mut self.out);
            }
            PeerMessage::SnapshotBegin { stream, term, meta } if term == REPAIR_TERM => {
                self.on_pull_begin(incoming::Identity {
                    from,
                    stream,
                    term,
                    meta,
                });
            }
            PeerMessage::SnapshotBegin { stream, term, meta } => {
                if !self.may_follow((from, term), [meta.last]) {
                    return;
                }
                if term >= self.raft.term() && meta.last.index > self.raft.commit() {
                    self.note_copy(from, meta.last);
                }
                // The core checks first whether the sender leads, as with every message of a leader.
                let body = Body::InstallSnapshot { last: meta.last };
                self.raft.step(Input::Message {
                    from,
                    message: Message { term, body },
                });
                let transfer = incoming::Identity {
                    from,
                    stream,
                    term,
                    meta,
                };
                self.incoming.begin(&self.raft, transfer, &mut self.out);
            }
            PeerMessage::SnapshotChunk {
                stream,
                term,
                offset,
                bytes,
                crc,
                done,
            } => {
                let piece = incoming::Piece {
                    stream,
                    term,
                    offset,
                    bytes,
                    crc,
                    done,
                };
                self.incoming.chunk(&self.raft, from, piece, &mut self.out);
            }
            PeerMessage::SnapshotAck { stream, len, outcome } => {
                self.outgoing
                    .acked(self.now, from, stream, len, outcome, &mut self.out);
            }
        }
    }

    /// Handles AppendEntries. The core gets the shapes of the entries and decides which ones to append. The
    /// bodies of these go into the tail cache.
    fn on_append(&mut self, from: NodeId, term: Term, (prev, commit): (LogId, Index), bodies: Vec<Bytes>) {
        let mut shapes = Vec::with_capacity(bodies.len());
        let mut ids = Vec::with_capacity(bodies.len());
        let mut expected = prev.index.0;
        for body in &bodies {
            expected = expected.wrapping_add(1);
            match entry::shape(body) {
                Ok((index, shape)) if index.0 == expected && expected != 0 => {
                    let term = shape.term;
                    ids.push(LogId { term, index });
                    shapes.push(shape);
                }
                // No correct peer sends this, so the whole message is ignored.
                _ => {
                    reached!("node.message.unreadable_entry");
                    return;
                }
            }
        }
        if !self.may_follow((from, term), [prev].into_iter().chain(ids.iter().copied())) {
            return;
        }
        if self.raft.role() == RoleKind::Leader {
            reached!("node.message.append_to_leader");
            // This leader may have appended entries whose bodies are not in the cache yet. They must enter it
            // before the bodies of the entries that may replace them.
            self.drain_core();
        }
        // Entries that are in the log already were in the cache before. They must not enter it again out of
        // order.
        let log = self.raft.log();
        let known = |at: &&LogId| at.index < log.first() || log.contains(**at);
        let known = ids.iter().take_while(known).count();
        reached!("node.append.some_known", known > 0);
        let body = Body::Append {
            prev,
            entries: shapes,
            commit,
        };
        let message = Message { term, body };
        self.raft.step(Input::Message { from, message });
        self.tail.sync(self.raft.log());
        for (at, body) in ids.into_iter().zip(bodies).skip(known) {
            if self.raft.log().contains(at) {
                self.tail.put(at, body);
            }
        }
    }

    fn on_link_down(&mut self, peer: NodeId) {
        self.proposals.link_down(peer, &mut self.out);
        self.outgoing.link_down(peer);
        self.changes.link_down(peer, &mut self.out);
        if let Some((_, progress)) = self.raft.peers().find(|(id, _)| *id == peer) {
            reached!("node.link.down_to_follower");
            // Before the first acknowledgement, only a probe is lost. Going back to the first entry would take a snapshot.
            let first = if progress.matched == Index::ZERO {
                progress.next
            } else {
                progress.matched.next()
            };
            self.appends.lost(peer, first, &mut self.out);
        }
    }

    /// The process of `peer` has probably ended. This matters if `peer` is the leader, or there is a witness.
    fn on_gone(&mut self, peer: NodeId) {
        self.note_gone(peer, true);
        let (leader, term) = (peer, self.raft.term());
        reached!("node.gone.no_leader_of_ours", self.raft.leader() != Some(peer));
        if self.raft.leader() == Some(peer) {
            self.raft.step(Input::LeaderDead { leader, term });
        }
    }

    /// Handles a message that the driver did not send. Makes sure that it is repeated later, if nothing else
    /// would repeat it.
    fn on_dropped(&mut self, to: NodeId, message: PeerMessage) {
        match message {
            PeerMessage::Append { term, prev, .. }
                if self.raft.role() == RoleKind::Leader && self.raft.term() == term =>
            {
                reached!("node.dropped.append");
                self.appends.lost(to, prev.index.next(), &mut self.out);
            }
            PeerMessage::Forward { request, command, .. } => {
                reached!("node.dropped.forward");
                self.proposals.not_sent(self.now, request, command, &mut self.out);
            }
            PeerMessage::Reconfigure { request, .. } => {
                reached!("node.dropped.change");
                self.changes.not_sent(self.now, request);
            }
            // The core and the snapshot transfers have timers that repeat their messages. An answer to a
            // proposal needs no repetition, since the proposal has a deadline.
            _ => reached!("node.dropped.other"),
        }
    }

    fn on_log_read(&mut self, id: u64, bodies: &Result<Vec<Bytes>, String>) {
        // If neither wants the bodies, the request for them is outdated.
        let _ = self
            .applier
            .on_read(self.raft.log(), id, bodies, &mut self.proposals, &mut self.out)
            || self
                .appends
                .on_read(&self.raft, &self.tail, id, bodies, &mut self.out);
    }

    fn on_applied(&mut self, index: Index) {
        self.applier.on_applied(index);
        self.stalled_machine.progressed();
        self.conflicts.applied(index);
        self.raft.step(Input::Applied(index));
        self.reads.applied(self.applier.applied(), &mut self.out);
    }

    fn on_restored(&mut self, at: LogId) {
        self.applier.restored(at);
        self.history.iter_mut().for_each(|it| it.restored(at.index));
        self.stalled_machine.progressed();
        self.machine_durable = self.machine_durable.max(at.index);
        self.incoming.restored();
        self.raft.step(Input::Applied(at.index));
        self.reads.applied(at.index, &mut self.out);
    }

    fn on_staged(&mut self, stage: u64, len: u64, finished: bool) {
        if self.repairs.is_hosted {
            self.full_disk.snapshot_staged(len, finished);
        }
        if let Some((from, term, meta)) = self.incoming.staged(stage, len, finished, &mut self.out) {
            let meta = Box::new(meta);
            self.raft.step(Input::SnapshotStaged { from, term, meta });
            self.drain_core();
            self.incoming.settle(&self.raft, &mut self.out);
        }
    }

    /// The match index of the slowest follower. The log keeps the entries after it, since a snapshot would
    /// take longer, and a follower that installs one cannot tell its clients what became of their commands.
    /// Followers that are unreachable, or more than `lag_bytes` behind, do not count. One that is probed does:
    /// when its entries must be read from the log, heartbeats overtake them and make them look lost.
    fn slow_follower(&self, covered: Index) -> Option<Index> {
        let log = self.raft.log();
        let is_reachable = |id| self.raft.hears_from(id) && !self.disconnected.contains(&id);
        self.raft
            .peers()
            .filter(|(id, peer)| peer.pace == "replicate" || (peer.pace == "probe" && is_reachable(*id)))
            .filter(|(_, peer)| peer.matched >= log.base().last.index)
            .map(|(_, peer)| peer.matched.min(covered))
            .filter(|matched| log.bytes_between(*matched, covered) <= self.config.lag_bytes)
            .min()
    }

    /// Drops the part of the log that the durable state machine covers. The log keeps recent entries for slow
    /// followers, its retention, and what running snapshot transfers will need next (S12).
    fn compact(&mut self) {
        let log = self.raft.log();
        let base = log.base().last.index;
        let covered = self.machine_durable.min(self.raft.applied());
        if covered <= base || (self.applier.is_stopped() && !self.repairs.is_trimming) {
            return;
        }
        // On a full disk the log needs the space more than slow followers need the entries.
        let has_room = self.full_disk.has_room() && !self.repairs.is_trimming;
        let (keep_entries, keep_bytes) = match has_room && base >= self.compact_through {
            true => (self.config.keep_entries, self.config.keep_bytes),
            false => (0, 0),
        };
        let by_count = covered.0.saturating_sub(keep_entries).max(base.0);
        let low = retention::base_within(log, Index(by_count), covered, keep_bytes).0;
        let follower = self
            .slow_follower(covered)
            .into_iter()
            .chain(self.held_after.filter(|held| *held >= base))
            .min()
            .filter(|_| has_room);
        let kept = follower.map_or(Index(low), |matched| matched.min(Index(low)));
        reached!("node.compact.held_by_follower", kept < Index(low));
        let retention = self.retention.filter(|_| has_room);
        let kept = retention.map_or(kept, |retention| {
            let after = retention.after.clamp(base, covered);
            kept.min(retention::base_within(log, after, covered, retention.max_bytes))
        });
        let to = self
            .outgoing
            .hold_log(self.now, log, covered, &mut self.out)
            .map_or(kept, |held| held.min(kept));
        reached!("node.compact.held_by_snapshot", to < kept);
        reached!("node.compact.keeps_by_bytes", low > by_count);
        let slack = to.0.saturating_sub(base.0);
        // A mark costs a write, so it must drop more than a few entries.
        if slack == 0 || (slack <= keep_entries / 8 && log.bytes_between(base, to) <= keep_bytes / 8) {
            reached!("node.compact.not_worth_it", slack > 0);
            return;
        }
        let last = log
            .id_at(to)
            .expect("what the state machine covers is in the log");
        let meta = SnapMeta {
            last,
            config: log.config_at(to).clone(),
        };
        let op = self.writes.of_compaction(self.now, meta);
        self.out.effects.log.push(op);
        self.raft.step(Input::Compacted(to));
    }
}
