//! Faults that wait for a state. Such a fault waits until a machine or the cluster is in that state, and
//! strikes right after the event that led there. Faults for common states strike anyway after some time.
//! Faults for rare states strike in their state or not at all. They first check that everything they need is
//! there. If such a fault is armed in a disk and the state ends before the next operation, the disk is
//! disarmed again. [`plan`](crate::plan) and [`rare_states`](crate::rare_states) decide which fault waits for
//! which state.

use quorate_base::NodeId;
use quorate_raft::{Priority, RoleKind};

use crate::coverage::Kind;
use crate::failure::Failure;
use crate::fault_matrix::{State, States};
use crate::host::Host;
use crate::params::{MS, SEC};
use crate::plan::{Fault, When};
use crate::trace::Nanos;
use crate::world::{Happening, World};

/// What waits for a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Striker {
    /// The planned fault of this number. It may strike any machine.
    Fault(usize),
    /// The impostor on this machine. It waits for a peer in that state, which must refuse it.
    Impostor(NodeId),
}

/// A fault that waits for a state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitingFault {
    striker: Striker,
    state: State,
    /// It strikes at this time, whatever the state is then. `None` for a fault that strikes only in its
    /// state.
    until: Option<Nanos>,
    /// The fault is armed in the disk of this machine, which is in that state. It strikes the next operation.
    armed: Option<NodeId>,
}

/// What a waiting fault does now.
enum Decision {
    /// It strikes this machine, or any machine for `None`.
    Strikes(WaitingFault, Option<NodeId>),
    /// It waits on.
    Waits,
}

impl World {
    /// A planned fault is due. It strikes now, or begins to wait for its state.
    pub(crate) fn begin_fault(&mut self, number: usize) -> Result<(), Failure> {
        let strike = &mut self.params.plan[number];
        // An impostor must be prepared before it can wait for a state.
        if matches!(strike.fault, Fault::Impostor(_)) || self.healing {
            return self.strike(number, None);
        }
        match strike.when {
            When::Now => return self.strike(number, None),
            When::Soon(state) => {
                strike.when = When::Now;
                let until = self.now + self.rng.within(500 * MS..6 * SEC);
                self.wait_for_state(Striker::Fault(number), state, Some(until));
            }
            When::Only(state) => self.wait_for_state(Striker::Fault(number), state, None),
        }
        Ok(())
    }

    /// Lets a fault wait for `state`.
    pub(crate) fn wait_for_state(&mut self, striker: Striker, state: State, until: Option<Nanos>) {
        self.waiting_faults.retain(|waiting| waiting.striker != striker);
        self.waiting_faults.push(WaitingFault {
            striker,
            state,
            until,
            armed: None,
        });
        if let Some(until) = until {
            self.at(until, Happening::CheckWaiting);
        }
    }

    /// Lets waiting faults strike, if the last event led to their states. `id` is the machine of that event.
    pub(crate) fn strike_waiting(&mut self, id: Option<NodeId>) -> Result<(), Failure> {
        if self.healing {
            self.waiting_faults.clear();
        }
        if self.waiting_faults.is_empty() {
            return Ok(());
        }
        let cluster = self.states_of_cluster();
        let here = id.map(|id| self.states_of(id)).unwrap_or_default();
        if let Some(id) = id {
            self.disarm_stale(id, here.with(cluster));
        }
        let mut due = Vec::new();
        let mut rare_struck = false;
        for waiting in std::mem::take(&mut self.waiting_faults) {
            match self.decide(waiting, id, (here, cluster), rare_struck) {
                Decision::Waits => self.waiting_faults.push(waiting),
                Decision::Strikes(waiting, victim) => {
                    rare_struck |= waiting.until.is_none();
                    due.push((waiting, victim));
                }
            }
        }
        for (waiting, victim) in due {
            self.strike_due(waiting, victim)?;
        }
        Ok(())
    }

    /// Whether a waiting fault strikes now. Only one fault for a rare state strikes at a time, since the
    /// state may be over after it.
    fn decide(
        &self,
        waiting: WaitingFault,
        id: Option<NodeId>,
        (here, cluster): (States, States),
        rare_struck: bool,
    ) -> Decision {
        let (state, of_cluster) = (waiting.state, cluster.has(waiting.state));
        let late = waiting.until.is_some_and(|until| until <= self.now);
        match waiting.striker {
            Striker::Fault(_) if waiting.until.is_some() => match (here.has(state), of_cluster || late) {
                (true, _) => Decision::Strikes(waiting, id),
                (false, true) => Decision::Strikes(waiting, None),
                (false, false) => Decision::Waits,
            },
            Striker::Fault(number) => {
                let victim = match state {
                    // No event happens on a paused machine, so any paused machine will do.
                    State::Paused => self.paused_machine(),
                    _ => id.filter(|_| here.has(state) || of_cluster),
                };
                let fault = &self.params.plan[number].fault;
                let victim = victim.filter(|id| !rare_struck && self.can_strike(fault, state, *id));
                match victim.filter(|_| waiting.armed.is_none()) {
                    Some(victim) => Decision::Strikes(waiting, Some(victim)),
                    None => Decision::Waits,
                }
            }
            Striker::Impostor(machine) => {
                let met = id.filter(|_| here.has(state) || of_cluster);
                match met.filter(|id| self.may_refuse(machine, *id)) {
                    Some(id) => Decision::Strikes(waiting, Some(id)),
                    None if late => Decision::Strikes(waiting, None),
                    None => Decision::Waits,
                }
            }
        }
    }

    fn strike_due(&mut self, waiting: WaitingFault, victim: Option<NodeId>) -> Result<(), Failure> {
        // Another fault may have struck at the same moment, and changed what was checked before.
        let number = match waiting.striker {
            Striker::Fault(number) => number,
            Striker::Impostor(machine) => {
                let victim = victim.filter(|id| self.may_refuse(machine, *id));
                return self.connect_impostor(machine, victim);
            }
        };
        let fault = &self.params.plan[number].fault;
        let open = victim.is_some_and(|id| self.can_strike(fault, waiting.state, id));
        if waiting.until.is_none() && !open {
            self.waiting_faults.push(waiting);
            return Ok(());
        }
        self.strike(number, victim)?;
        let in_disk = victim.filter(|id| self.hosts.get(id).is_some_and(|host| host.armed == Some(number)));
        if waiting.until.is_none() && in_disk.is_some() {
            let armed = in_disk;
            self.waiting_faults.push(WaitingFault { armed, ..waiting });
        }
        Ok(())
    }

    fn paused_machine(&self) -> Option<NodeId> {
        let still = |host: &&Host| host.paused_until > self.now && host.process.is_some();
        self.hosts.values().find(still).map(|host| host.id)
    }

    /// Whether this node asks for votes first when it hears that the leader is gone. The others wait for it.
    fn asks_first(&self, id: NodeId) -> bool {
        let leader = self.leader();
        let config = self.checker.commits().config();
        let mut next = config.voters.iter().filter(|voter| Some(**voter) != leader);
        leader.is_some() && next.next() == Some(&id) && self.hosts[&id].priority != Priority::Low
    }

    /// Whether a fault for a rare state can strike this machine now.
    fn can_strike(&self, fault: &Fault, state: State, id: NodeId) -> bool {
        let host = self.hosts.get(&id).filter(|host| !host.impostor);
        let Some((host, process)) = host.and_then(|host| Some((host, host.process.as_ref()?))) else {
            return false;
        };
        let leads = process.node.raft().role() == RoleKind::Leader;
        let unarmed = host.armed.is_none() && host.trap.is_none() && !host.disk.is_armed();
        let awake = host.paused_until <= self.now && host.stalled_until <= self.now;
        let at_work = !process.disk_queue.is_empty();
        match fault {
            Fault::Transfer => self.leader() == Some(id),
            Fault::FalseHint if state == State::Writing => self.asks_first(id),
            Fault::FalseHint | Fault::IsolateLeader(_) | Fault::CutFollower(_) | Fault::Stall(_) => {
                self.leader().is_some()
            }
            Fault::OtherCluster => awake,
            // The process ends before this fault strikes. If it leads, it is no rival any more.
            Fault::CrashInRecovery { .. } => unarmed && awake && !(state == State::Rivals && leads),
            _ if fault.wants_dispensable() => unarmed && self.is_dispensable(id),
            Fault::ReadError { .. } => unarmed,
            // Message faults strike in `take_message_fault`.
            Fault::Message(_) => false,
            _ if fault.blow().is_some() => unarmed && (at_work || process.job.is_some()),
            _ => true,
        }
    }

    /// Disarms the disk of `id` if the state is over that an armed fault was for.
    fn disarm_stale(&mut self, id: NodeId, states: States) {
        for mut waiting in std::mem::take(&mut self.waiting_faults) {
            let (Striker::Fault(number), true) = (waiting.striker, waiting.armed == Some(id)) else {
                self.waiting_faults.push(waiting);
                continue;
            };
            let host = self.host(id);
            if host.armed != Some(number) || !host.disk.is_armed() {
                // The fault has struck, or it is planned again since the process ended first.
                continue;
            }
            if !states.has(waiting.state) {
                host.disk.disarm();
                host.armed = None;
                if host.rotted_by == Some(number) {
                    (host.rotted_by, host.rotten) = (None, false);
                }
                waiting.armed = None;
            }
            self.waiting_faults.push(waiting);
        }
    }

    /// Takes the waiting message fault that strikes this message to `to`. There is one if `to` is in the
    /// right state.
    pub(crate) fn take_message_fault(&mut self, to: NodeId) -> Option<Kind> {
        let kind_of = |waiting: &WaitingFault| match waiting.striker {
            Striker::Fault(number) => match self.params.plan[number].fault {
                Fault::Message(kind) => Some(kind),
                _ => None,
            },
            Striker::Impostor(_) => None,
        };
        if self.healing
            || !self
                .waiting_faults
                .iter()
                .any(|waiting| kind_of(waiting).is_some())
        {
            return None;
        }
        let states = self.states_of(to).with(self.states_of_cluster());
        let met = |waiting: &WaitingFault| kind_of(waiting).is_some() && states.has(waiting.state);
        let place = self.waiting_faults.iter().position(met)?;
        let kind = kind_of(&self.waiting_faults[place]);
        self.waiting_faults.remove(place);
        kind
    }
}
