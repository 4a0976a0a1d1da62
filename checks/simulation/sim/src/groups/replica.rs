//! One turn of a replica: it observes the host's view, takes its inputs, and has its effects carried out. Group 0
//! takes the same turns without a companion.

use quorate_base::{GroupId, NodeId};
use quorate_node::groups::{Activity, Content, Envelope, Hosted, Placement};
use quorate_node::{Event, Node, PeerMessage};

use super::lifecycle::Stage;
use super::machine::{Machine, State};
use super::storage::Work;
use super::world::{Local, World};
use crate::effects::{Action, MachineWork, interpret};
use crate::failure::Failure;
use crate::params::{MS, US};
use crate::trace::Nanos;

pub(super) enum Input {
    Event(Event),
    /// An envelope and the host that sent it.
    Envelope(NodeId, Envelope),
    Placement(Placement),
    /// A client asks for a transfer of leadership.
    Transfer(Option<NodeId>),
    /// The log asks for a checkpoint and a compaction.
    Compact,
    Restored(State),
}

pub(super) struct Replica {
    pub group: GroupId,
    pub id: NodeId,
    pub node: Node,
    /// `None` in group 0.
    pub hosted: Option<Hosted>,
    pub machine: Machine,
    pub inbox: Vec<Input>,
    /// When its next turn is scheduled.
    pub turn_at: Option<Nanos>,
    /// The host must follow the catalog after this turn.
    pub has_changed_catalog: bool,
}

impl Replica {
    pub fn activity(&self) -> Activity {
        self.hosted.as_ref().map_or(Activity::Awake, Hosted::activity)
    }

    /// When it needs its next turn, on its host's clock.
    pub fn next_deadline(&self) -> Option<Nanos> {
        let own = self.hosted.as_ref().and_then(Hosted::next_deadline);
        own.into_iter().chain(self.node.next_deadline()).min()
    }
}

impl World {
    /// Queues an input for a replica. It is lost if the host does not run one.
    pub fn post(&mut self, host: NodeId, group: GroupId, input: Input) {
        if let Some(replica) = self.process(host).replicas.get_mut(&group) {
            replica.inbox.push(input);
            let delay = self.turn_delay();
            self.schedule_turn(host, group, delay);
        }
    }

    fn turn_delay(&mut self) -> Nanos {
        let longest = if self.rng.below(50) == 0 {
            10 * MS
        } else {
            200 * US
        };
        self.rng.within(1..longest)
    }

    /// Makes sure that a replica has a turn within `delay`.
    pub fn schedule_turn(&mut self, host: NodeId, group: GroupId, delay: Nanos) {
        let at = self.now + delay;
        if let Some(replica) = self.process(host).replicas.get_mut(&group)
            && replica.turn_at.is_none_or(|scheduled| at < scheduled)
        {
            replica.turn_at = Some(at);
            self.locally(delay, host, Local::Turn(group));
        }
    }

    /// A scheduled turn. An earlier one may have replaced it.
    pub fn turn(&mut self, host: NodeId, group: GroupId) -> Result<(), Failure> {
        let now = self.now;
        let replica = self.process(host).replicas.get(&group);
        if replica
            .and_then(|replica| replica.turn_at)
            .is_some_and(|at| at <= now)
        {
            self.take_turn(host, group)?;
        }
        Ok(())
    }

    pub fn take_turn(&mut self, host: NodeId, group: GroupId) -> Result<(), Failure> {
        let Some(mut replica) = self.process(host).replicas.remove(&group) else {
            return Ok(());
        };
        let (clock, before) = (self.hosts[&host].clock, replica.activity());
        let now = clock.local(self.now);
        if let Some(hosted) = &mut replica.hosted {
            hosted.observe(now, &mut replica.node, self.process(host).presence.view());
        }
        for input in std::mem::take(&mut replica.inbox) {
            self.take_input(now, &mut replica, input)?;
        }
        let is_blocked = group != GroupId::ZERO && self.now < self.hosts[&host].blocked_until;
        // Sometimes the state machine lags by a turn.
        if self.rng.below(8) != 0 && !is_blocked {
            self.run_machine(host, &mut replica)?;
        }
        if replica
            .node
            .next_deadline()
            .is_some_and(|deadline| deadline <= now)
        {
            replica.node.step(now, Event::Wake);
        }
        let is_removed = self.finish_turn(now, host, &mut replica)?;
        self.note_activity(host, &replica, before);
        let deadline = replica.next_deadline();
        if replica
            .hosted
            .as_ref()
            .and_then(Hosted::next_deadline)
            .is_some_and(|due| due <= now)
        {
            return Err(Failure::Liveness(format!("group {group} spins on host {host}")));
        }
        let has_work = !replica.inbox.is_empty() || (replica.machine.has_work() && !is_blocked);
        let deadline = deadline
            .into_iter()
            .chain(is_blocked.then_some(now + 100 * MS))
            .min();
        let recovery = replica
            .hosted
            .as_ref()
            .and_then(|hosted| hosted.superseded_by(&replica.node));
        let recovery = recovery.filter(|recovery| recovery.source.id == replica.id);
        let has_changed_catalog = std::mem::take(&mut replica.has_changed_catalog);
        replica.turn_at = None;
        self.process(host).replicas.insert(group, replica);
        if let Some(recovery) = recovery {
            self.begin_recovery(group, recovery);
        } else if is_removed {
            self.stop_replica(host, group, Stage::Removed);
        } else if has_work {
            let delay = self.turn_delay();
            self.schedule_turn(host, group, delay);
        } else if let Some(deadline) = deadline {
            self.schedule_turn(
                host,
                group,
                clock.global(deadline).saturating_sub(self.now).max(1),
            );
        }
        if has_changed_catalog {
            self.follow_catalog(host)?;
        }
        Ok(())
    }

    fn take_input(&mut self, now: Nanos, replica: &mut Replica, input: Input) -> Result<(), Failure> {
        let (node, hosted) = (&mut replica.node, replica.hosted.as_mut());
        match input {
            Input::Event(event) => node.step(now, event),
            Input::Envelope(host, envelope) => {
                let (to, hosted) = (envelope.to, hosted.expect("group 0 gets no envelopes"));
                if to != replica.id {
                    self.count("envelopes for another replica of the host");
                }
                if let Some((from, Content::Message(message))) = hosted.receive(now, node, host, envelope) {
                    self.oracle.received(replica.group, replica.id, (from, to))?;
                    node.step(now, Event::Peer { from, message });
                }
            }
            Input::Placement(placement) => hosted.expect("group 0 has no placement").set_placement(placement),
            Input::Transfer(to) => hosted.expect("group 0 gets no transfers").transfer(now, node, to),
            Input::Compact => {
                replica.machine.is_urgent = true;
                node.compact_applied();
            }
            Input::Restored(state) => {
                self.count("snapshots restored");
                self.oracle.loaded(replica.group, replica.id, &state)?;
                node.step(now, Event::Restored(state.applied));
                replica.has_changed_catalog = replica.group == GroupId::ZERO;
                let machine = &mut replica.machine;
                (machine.checkpointed, machine.is_restoring) = (state.applied.index, false);
                machine.state = state;
            }
        }
        Ok(())
    }

    /// Carries out effects until there are none. Returns whether the replica was removed from its group.
    fn finish_turn(&mut self, now: Nanos, host: NodeId, replica: &mut Replica) -> Result<bool, Failure> {
        let mut is_removed = false;
        loop {
            let effects = replica.node.take_effects();
            self.oracle.stepped(replica.group, replica.node.raft())?;
            for note in replica.node.take_notes() {
                self.trace(host, format_args!("g{} r{} {note}", replica.group, replica.id));
            }
            let actions = interpret(effects).map_err(|why| {
                Failure::Crash(format!(
                    "replica {} of group {}: {why}",
                    replica.id, replica.group
                ))
            })?;
            if !actions.is_empty() {
                is_removed |= self.carry_out(now, host, replica, actions)?;
            } else if !replica
                .hosted
                .as_mut()
                .is_some_and(|hosted| hosted.end_turn(now, &mut replica.node))
            {
                break;
            }
        }
        if let Some(hosted) = &mut replica.hosted {
            for (to, envelope) in hosted.take_notices() {
                self.send_envelope((host, to), &envelope);
            }
            if let Some(command) = hosted.take_command() {
                self.propose_to_catalog(host, &command);
            }
        }
        Ok(is_removed)
    }

    /// Returns whether the replica was removed from its group.
    fn carry_out(
        &mut self,
        now: Nanos,
        host: NodeId,
        replica: &mut Replica,
        actions: Vec<Action>,
    ) -> Result<bool, Failure> {
        let (group, id, mut is_removed) = (replica.group, replica.id, false);
        for action in actions {
            match action {
                Action::Disk(work) => self.queue(host, group, id, Work::Node(work)),
                Action::Machine(MachineWork::Read(_, Err(_))) => {
                    if group == GroupId::ZERO {
                        replica.inbox.push(self.catch_up_read(host));
                    }
                }
                Action::Machine(work) => replica.machine.tasks.push_back(work),
                Action::Fail(token, failure) => self.write_failed(token, failure)?,
                Action::EndChange(token, result) => {
                    assert_eq!(token, Hosted::TOKEN, "only companions change memberships");
                    self.trace(host, format_args!("g{group} r{id} change ended: {result:?}"));
                    let hosted = replica.hosted.as_mut().expect("the hosts never change");
                    hosted.change_ended(now, result.is_ok());
                }
                Action::Send(to, message) => {
                    self.oracle.sent(group, id, to, &message)?;
                    if let Some(message) = self.send(host, replica, to, message) {
                        replica.inbox.push(Input::Event(Event::Dropped { to, message }));
                    }
                }
                // Connections belong to the host.
                Action::Connect(_) => {}
                Action::Leave => is_removed = true,
            }
        }
        Ok(is_removed)
    }

    /// Returns the message if it cannot be queued.
    fn send(
        &mut self,
        host: NodeId,
        replica: &mut Replica,
        to: NodeId,
        message: PeerMessage,
    ) -> Option<PeerMessage> {
        let Some(hosted) = &mut replica.hosted else {
            return (!self.send_message((host, to), &message)).then_some(message);
        };
        match hosted.address(&replica.node, to, message.clone()) {
            Ok((peer, envelope)) => (!self.send_envelope((host, peer), &envelope)).then_some(message),
            Err(message) => Some(message),
        }
    }

    fn note_activity(&mut self, host: NodeId, replica: &Replica, before: Activity) {
        let activity = replica.activity();
        if activity != before {
            self.trace(
                host,
                format_args!("g{} r{} is {activity:?}", replica.group, replica.id),
            );
            if activity == Activity::Asleep {
                self.count("replicas fallen asleep");
            }
        }
    }
}
