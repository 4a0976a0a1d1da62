//! Members that come back with older data: with an empty disk under an old id, with an older copy of a disk,
//! as a second process on a copy, or from another cluster.
//!
//! An impostor is a separate machine that claims to be a member. It starts only when every other machine has
//! durably recorded a later state of that member. Then every peer must refuse it, so the run's checks need no
//! exception. Before that, no protocol can tell the impostor from the member; the scenario tests show what
//! happens then.

use quorate_base::NodeId;
use quorate_node::handshake::Refusal;
use quorate_raft::{Change, Membership};

use crate::checker::log::ExpectedLog;
use crate::checker::quorum::is_quorum;
use crate::coverage::Kind;
use crate::disk::SimDisk;
use crate::failure::Failure;
use crate::fault_matrix::State;
use crate::host::{CLUSTER, Host};
use crate::identity::Identity;
use crate::params::{MS, SEC};
use crate::picture::Topic;
use crate::plan::{ImpostorKind, When};
use crate::rare_states::draw_cause;
use crate::rng::Rng;
use crate::trace::Nanos;
use crate::triggers::Striker;
use crate::world::{Happening, World};

/// The machines of impostors have numbers from here on.
const FIRST: u64 = 1_000;

/// How long an impostor waits until all peers have recorded the later state.
const PATIENCE: Nanos = 20 * SEC;

/// An impostor that runs, or will run.
pub(crate) struct ImpostorPlan {
    /// The number of the planned fault.
    number: usize,
    impostor_kind: ImpostorKind,
    victim: NodeId,
    /// Its disk, the log on that disk, and the member's count of starts at the time of the copy.
    disk: SimDisk,
    log: ExpectedLog,
    boot: u64,
    since: Nanos,
    /// The member was restarted once more.
    again: bool,
    /// A peer in this state is to refuse it.
    when: Option<State>,
    /// It runs, and connects to nobody until a peer is in that state.
    waits: bool,
    /// Its machine, once it runs.
    machine: Option<NodeId>,
}

impl World {
    /// Prepares an empty disk or a copy of a member's disk. The member goes on from there.
    pub(crate) fn prepare_impostor(&mut self, number: usize, impostor_kind: ImpostorKind) {
        let config = self.checker.commits().config();
        let voters: Vec<NodeId> = config.voters.iter().copied().collect();
        let victim = self.rng.pick(&voters);
        let running = self.hosts.get(&victim).filter(|host| host.process.is_some());
        let doubted = self.hosts.values().any(|host| host.rotted_by.is_some());
        let busy = doubted || self.impostor_plan.is_some() || !self.operator.is_idle() || config.is_joint();
        let Some(host) = running.filter(|_| !busy && voters.len() > 1) else {
            self.after(200 * MS, Happening::Fault(number));
            return;
        };
        let boot = host.process.as_ref().expect("it runs").identity.boot;
        let (disk, log) = match impostor_kind {
            ImpostorKind::Wiped => (SimDisk::new(self.rng.fork()), ExpectedLog::default()),
            _ => (host.disk.durable_copy(), self.checker.durable_log(victim).clone()),
        };
        self.impostor_plan = Some(ImpostorPlan {
            number,
            impostor_kind,
            victim,
            disk,
            log,
            boot,
            since: self.now,
            again: false,
            when: match self.params.plan[number].when {
                When::Now => None,
                When::Soon(state) | When::Only(state) => Some(state),
            },
            waits: false,
            machine: None,
        });
        if impostor_kind != ImpostorKind::Wiped {
            self.end(victim, true, 50 * MS);
        }
        self.after(200 * MS, Happening::TryImpostor);
    }

    /// The kind of the impostor on this machine; `None` if it is no impostor.
    pub(crate) fn impostor_kind_of(&self, machine: NodeId) -> Option<ImpostorKind> {
        let plan = self.impostor_plan.as_ref()?;
        (plan.machine == Some(machine)).then_some(plan.impostor_kind)
    }

    /// Starts the impostor if all peers have recorded a later state of the member.
    pub(crate) fn try_impostor(&mut self) {
        let Some(plan) = self.impostor_plan.as_ref().filter(|plan| plan.machine.is_none()) else {
            return;
        };
        if self.may_start_impostor(plan) {
            let (victim, early) = (
                plan.victim,
                plan.impostor_kind == ImpostorKind::Backup && !plan.again,
            );
            if !early {
                return self.start_impostor();
            }
            // Restarts the member once more. Then the copy is older than the member's last start but one, and
            // is not taken for a duplicate of the last.
            let plan = self.impostor_plan.as_mut().expect("just seen");
            (plan.again, plan.boot) = (true, plan.boot + 1);
            self.end(victim, true, 50 * MS);
            self.after(200 * MS, Happening::TryImpostor);
            return;
        }
        if self.now - plan.since < PATIENCE {
            self.after(200 * MS, Happening::TryImpostor);
        } else {
            let number = plan.number;
            self.impostor_plan = None;
            self.after(200 * MS, Happening::Fault(number));
        }
    }

    fn may_start_impostor(&self, plan: &ImpostorPlan) -> bool {
        self.operator.is_idle() && self.all_peers_would_refuse(plan)
    }

    fn all_peers_would_refuse(&self, plan: &ImpostorPlan) -> bool {
        let config = self.checker.commits().config();
        let alone = is_quorum(plan.log.config(), &[plan.victim].into());
        let member = config.voters.contains(&plan.victim) && config.voters.len() > 1;
        let knows = |host: &Host| {
            let seen = self.recorded.get(&(host.id, plan.victim));
            seen.is_some_and(|seen| plan.impostor_kind == ImpostorKind::Wiped || seen.1 > plan.boot)
        };
        // A configuration that is not committed yet may add a node that has recorded nothing, and the
        // impostor may reach it first.
        let mut others = self.checker.all_configs().flat_map(Membership::members);
        let never_fooled = |id: NodeId| match self.hosts.get(&id) {
            Some(host) => host.broken || knows(host),
            None => config.removed.contains(&id),
        };
        !alone && member && others.all(|id| id == plan.victim || never_fooled(id))
    }

    /// Replaces a member's disk by an empty one, whatever its peers have recorded.
    pub(crate) fn wipe(&mut self, victim: NodeId) {
        self.impostor_plan = Some(ImpostorPlan {
            number: usize::MAX,
            impostor_kind: ImpostorKind::Wiped,
            victim,
            disk: SimDisk::new(self.rng.fork()),
            log: ExpectedLog::default(),
            boot: 0,
            since: self.now,
            again: false,
            when: None,
            waits: false,
            machine: None,
        });
        self.start_impostor();
    }

    fn start_impostor(&mut self) {
        let machine = NodeId(self.impostors + FIRST);
        self.impostors += 1;
        let plan = self.impostor_plan.as_mut().expect("it was planned");
        let (victim, number) = (plan.victim, plan.number);
        plan.machine = Some(machine);
        let when = plan.when.take();
        plan.waits = when.is_some();
        let (impostor_kind, log) = (plan.impostor_kind, plan.log.clone());
        let real = &self.hosts[&victim];
        // The member may be suspended, but its impostor is not.
        let mut clock = real.clock;
        clock.go_on(self.now);
        let host = Host {
            member: victim,
            impostor: true,
            founder: real.founder,
            join_contacts: real.join_contacts.clone(),
            clock,
            ..Host::new(machine, plan.disk.clone())
        };
        let founding = if host.founder {
            self.founding.clone()
        } else {
            Membership::default()
        };
        self.trace.mark(
            Topic::Fault,
            self.now,
            Some(victim),
            format_args!("has an impostor: {impostor_kind:?}"),
        );
        self.add_host(host, founding);
        self.checker.alias(machine, victim);
        if impostor_kind != ImpostorKind::Wiped {
            self.checker.put_back(machine, log);
        }
        if impostor_kind != ImpostorKind::Duplicate {
            self.end(victim, true, 3600 * SEC);
            self.impersonated_by.insert(victim, machine);
        }
        self.after(0, Happening::Start(machine));
        if let Some(state) = when {
            let until = self.now + self.rng.within(4 * SEC..12 * SEC);
            self.wait_for_state(Striker::Impostor(machine), state, Some(until));
            let at = self.now + self.rng.within(200 * MS..SEC);
            let rare = self.params.plan[number].when == When::Only(state);
            let cause = rare.then(|| draw_cause(&mut self.rng, state, at));
            if let Some(cause) = cause.flatten() {
                self.at(at, Happening::Fault(self.params.plan.len()));
                self.params.plan.push(cause);
            }
        }
    }

    /// Whether this is an impostor that still waits. It has no connections until then.
    pub(crate) fn impostor_waits(&self, machine: NodeId) -> bool {
        let plan = self.impostor_plan.as_ref();
        plan.is_some_and(|plan| plan.machine == Some(machine) && plan.waits)
    }

    /// Whether these changes leave it certain that every peer refuses the impostor. They may not add nodes,
    /// which have recorded nothing, nor remove the member.
    pub(crate) fn may_change(&self, changes: &[Change]) -> bool {
        let Some(plan) = &self.impostor_plan else {
            return true;
        };
        plan.waits
            && changes.iter().all(|change| match change {
                Change::Promote(_) => true,
                Change::Remove(id) => *id != plan.victim,
                _ => false,
            })
    }

    /// Whether the impostor on `machine` can connect to this node now, and must be refused.
    pub(crate) fn may_refuse(&self, machine: NodeId, id: NodeId) -> bool {
        let plan = self.impostor_plan.as_ref();
        let Some(plan) = plan.filter(|plan| plan.machine == Some(machine) && plan.victim != id) else {
            return false;
        };
        let awake = |host: &Host| {
            host.process.is_some() && host.paused_until <= self.now && host.stalled_until <= self.now
        };
        let listens = |host: &Host| awake(host) && !host.impostor;
        let open = |pair| self.net.link(pair).is_some_and(|link| !link.cut);
        self.hosts.get(&machine).is_some_and(awake)
            && self.hosts.get(&id).is_some_and(listens)
            && self.checker.commits().config().is_member(id)
            && open((machine, id))
            && open((id, machine))
            && self.all_peers_would_refuse(plan)
    }

    /// The impostor connects to this node. With `None` it has waited long enough, and connects to any peer.
    pub(crate) fn connect_impostor(&mut self, machine: NodeId, to: Option<NodeId>) -> Result<(), Failure> {
        let plan = self.impostor_plan.take_if(|plan| plan.machine == Some(machine));
        let Some(mut plan) = plan else { return Ok(()) };
        plan.waits = !self.all_peers_would_refuse(&plan);
        let (waits, number) = (plan.waits, plan.number);
        self.impostor_plan = Some(plan);
        match to {
            // A new node has recorded nothing yet. The impostor is removed, and the fault comes again.
            None if waits => {
                self.after(0, Happening::RemoveImpostor);
                self.after(SEC, Happening::Fault(number));
            }
            None => {}
            Some(id) => self.greet((machine, id))?,
        }
        Ok(())
    }

    /// Removes the impostor with its disk. The member's own machine starts again.
    pub(crate) fn remove_impostor(&mut self) -> Result<(), Failure> {
        let Some(plan) = self.impostor_plan.take() else {
            return Ok(());
        };
        let Some(machine) = plan.machine else {
            return Ok(());
        };
        if self.hosts[&machine].process.is_some() {
            self.end(machine, false, 0);
        }
        self.hosts.remove(&machine);
        self.net.remove(machine);
        self.checker.destroyed(machine)?;
        self.impersonated_by.remove(&plan.victim);
        self.after(MS, Happening::Start(plan.victim));
        Ok(())
    }

    /// A node of another cluster connects to a node of this one.
    pub(crate) fn greet_from_other_cluster(&mut self, number: usize, to: NodeId) -> Result<(), Failure> {
        let running = self.running();
        let from = self.rng.pick(&running);
        let disk = SimDisk::new(Rng::new(1));
        let identity = Identity::begin(&*disk.mount(), CLUSTER + 1, self.rng.word());
        let identity = identity.map_err(|error| Failure::Crash(error.to_string()))?;
        let member = self.hosts[&to].member;
        let hello = identity.greeting(
            from,
            member,
            self.hosts[&to].features,
            self.params.lease_timeout(),
        );
        match self.judge_greeting(from, to, hello)? {
            Some(Err(Refusal::WrongCluster { .. })) => self.struck(Kind::OtherCluster, &[to]),
            None => self.after(100 * MS, Happening::Fault(number)),
            Some(other) => {
                let what = format!("identity: n{to} says {other:?} to a node of another cluster");
                return Err(Failure::Correctness(what));
            }
        }
        Ok(())
    }
}
