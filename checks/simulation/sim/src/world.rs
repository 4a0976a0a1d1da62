//! The simulated world: virtual time, the queue of future events, and what each event does. One thread takes
//! the events in the order of their times, and at one time in the order of their numbers. Nothing reads a
//! real clock.
//!
//! One step of a node is in [`turn`](crate::turn), faults are in [`nemesis`](crate::nemesis), requests in
//! [`clients`](crate::clients), and the end of a run in [`finish`](crate::finish).

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::{Index, NodeId};
use quorate_node::event::{Event, Token};
use quorate_node::handshake::Gathering;
use quorate_node::message::PeerMessage;
use quorate_raft::{Membership, RoleKind, WriteId};

use crate::backups::BackupSetup;
use crate::checker::Checker;
use crate::clients::Client;
use crate::coverage::{Coverage, Kind};
use crate::failure::Failure;
use crate::healed_core::{Excuse, FOREVER};
use crate::history::{Call, Outcome};
use crate::host::Host;
use crate::impostors::ImpostorPlan;
use crate::leases::Origin;
use crate::machines::new_host;
use crate::nemesis::{Flapping, Restore};
use crate::net::{Network, Pair};
use crate::operator::{Operator, about};
use crate::params::{MS, Params, SEC};
use crate::rng::Rng;
use crate::trace::{Nanos, Number, Trace, View};
use crate::triggers::WaitingFault;
use crate::watches::WatchClient;
use crate::{consul, zookeeper};

/// A future event. An event with a `run` is void once that process has ended.
pub(crate) enum Happening {
    /// A message arrives.
    Arrival {
        pair: Pair,
        run: u64,
        connection: u64,
        message: (Number, PeerMessage),
    },
    /// A node learns that a link is up or down.
    LinkNews { pair: Pair, run: u64, up: bool },
    /// A node tries to connect.
    Dial { pair: Pair },
    /// A node's deadline.
    Wake { id: NodeId, run: u64 },
    /// The node's effects are taken after several steps.
    Drain { id: NodeId, run: u64 },
    /// The disk thread does its work.
    DiskTurn { id: NodeId, run: u64 },
    /// The disk thread is free again.
    DiskFree { id: NodeId, run: u64 },
    /// The driver looks after the log.
    LogUpkeep { id: NodeId, run: u64 },
    /// The state machine does its work.
    MachineTurn { id: NodeId, run: u64 },
    /// The flusher does its job.
    JobTurn { id: NodeId, run: u64 },
    /// An event reaches the node, mostly a completion of one of its threads.
    Completion { id: NodeId, run: u64, event: Event },
    /// A serializable read reaches the node.
    LocalRead { id: NodeId, run: u64, token: Token },
    /// The watch hub receives events and history.
    HubTurn { id: NodeId, run: u64 },
    /// The store reads history for the watch hub.
    HistoryTurn { id: NodeId, run: u64 },
    /// The lease leader checks leadership and expired leases. A later turn makes this one void.
    LeaseTurn { id: NodeId, run: u64, turn: u64 },
    /// A client's renewal of a lease arrives.
    Renewal {
        id: NodeId,
        run: u64,
        origin: Origin,
        lease: i64,
    },
    /// The answer to a renewal arrives, or its client gives up.
    Renewed { origin: Origin, outcome: Outcome },
    /// A client sends a request.
    Client(usize),
    /// A watch client takes responses from its stream.
    Watch(usize),
    /// A stalled disk has not returned a write for long. A leader must have noticed that.
    StallCheck { id: NodeId, run: u64, write: WriteId },
    /// The known peers are written to disk.
    SavePeers { id: NodeId, run: u64 },
    /// The operator changes the membership.
    Operator,
    /// A machine is created for a new member.
    AddMachine(NodeId),
    /// An impostor starts if every peer would refuse it.
    TryImpostor,
    /// The impostor is removed.
    RemoveImpostor,
    /// A machine is destroyed.
    Destroy(NodeId),
    /// A process starts.
    Start(NodeId),
    /// A founder stops waiting for the other founders.
    Gathered { id: NodeId, run: u64 },
    /// A planned fault is due.
    Fault(usize),
    /// A machine whose disk may be damaged is examined.
    Suspect(NodeId),
    /// A member with a damaged disk is replaced.
    Replace(NodeId),
    /// Waiting faults are checked, since one may have waited long enough.
    CheckWaiting,
    /// Links that flap change their state.
    Flap(Flapping),
    /// A fault ends.
    Restore(Restore),
    /// An event of the ZooKeeper workload.
    ZooKeeper(zookeeper::Event),
    /// An event of the Consul workload.
    Consul(consul::Event),
}

impl Happening {
    /// The node and the run of the process that must still be running.
    fn process(&self) -> Option<(NodeId, u64)> {
        match self {
            Happening::Arrival { pair, run, .. } => Some((pair.1, *run)),
            Happening::LinkNews { pair, run, .. } => Some((pair.0, *run)),
            Happening::Wake { id, run }
            | Happening::Drain { id, run }
            | Happening::DiskTurn { id, run }
            | Happening::DiskFree { id, run }
            | Happening::LogUpkeep { id, run }
            | Happening::MachineTurn { id, run }
            | Happening::JobTurn { id, run }
            | Happening::LocalRead { id, run, .. }
            | Happening::StallCheck { id, run, .. }
            | Happening::SavePeers { id, run }
            | Happening::HubTurn { id, run }
            | Happening::HistoryTurn { id, run }
            | Happening::LeaseTurn { id, run, .. }
            | Happening::Renewal { id, run, .. }
            | Happening::Gathered { id, run }
            | Happening::ZooKeeper(zookeeper::Event::Member { id, run, .. })
            | Happening::Completion { id, run, .. } => Some((*id, *run)),
            _ => None,
        }
    }

    /// Whether the event comes last after a pause. Messages wait in sockets and queues meanwhile, and timers
    /// come after them.
    pub(crate) fn is_late(&self) -> bool {
        matches!(self, Happening::Wake { .. } | Happening::Drain { .. })
    }
}

/// A request that waits for its answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pending {
    pub client: usize,
    pub asked: Nanos,
    pub call: usize,
    /// The length of C at the time of the request.
    pub floor: Index,
}

/// The whole simulated cluster, with its clients, faults and checks.
pub struct World {
    pub(crate) params: Params,
    /// The configuration that the cluster was founded with.
    pub(crate) founding: Membership,
    /// Founders that got another founding configuration, see [`founding`](crate::founding).
    pub(crate) wrong_founding: BTreeMap<NodeId, Membership>,
    /// Founders that wait for the others, and the events that their nodes have not seen yet.
    pub(crate) gatherings: BTreeMap<NodeId, (Gathering, Vec<Event>)>,
    pub(crate) rng: Rng,
    pub(crate) now: Nanos,
    next: u64,
    /// Boxed, since a tree moves its elements.
    queue: BTreeMap<(Nanos, u64), Box<Happening>>,
    pub(crate) trace: Trace,
    pub(crate) coverage: Coverage,
    pub(crate) checker: Checker,
    pub(crate) net: Network,
    pub(crate) hosts: BTreeMap<NodeId, Host>,
    pub(crate) clients: Vec<Client>,
    /// A slot is `None` during the turn of its client.
    pub(crate) watch_clients: Vec<Option<WatchClient>>,
    /// The number of watchers created, and of responses to them.
    pub(crate) watch_requests: u64,
    pub(crate) watch_responses: u64,
    pub(crate) calls: Vec<Call>,
    pub(crate) pending: BTreeMap<(NodeId, u64, Token), Pending>,
    pub(crate) last_leader: Option<NodeId>,
    pub(crate) operator: Operator,
    /// The last committed configuration that was checked.
    pub(crate) config_seen: (Index, Membership),
    /// The machine of the impostor that is reached in place of a member.
    pub(crate) impersonated_by: BTreeMap<NodeId, NodeId>,
    /// Listeners accept every peer, whatever they know of it. Tests use this to show what the check prevents.
    pub(crate) skips_identity_checks: bool,
    /// Leaders renew leases without a confirmation round. Tests use this to show what the round prevents.
    pub(crate) skips_lease_confirmation: bool,
    /// The kinds of fault that must strike before the run ends.
    pub(crate) wanted: Vec<Kind>,
    /// Planned faults that wait for a state.
    pub(crate) waiting_faults: Vec<WaitingFault>,
    /// The current impostor, and the number of impostors so far.
    pub(crate) impostor_plan: Option<ImpostorPlan>,
    pub(crate) impostors: u64,
    /// The incarnation and start of a peer that a machine has recorded durably: by (machine, peer).
    pub(crate) recorded: BTreeMap<(NodeId, NodeId), (u64, u64)>,
    /// The clients send no requests of their own.
    pub(crate) silent: bool,
    /// The run is ending: no more faults and requests.
    pub(crate) healing: bool,
    /// The nodes that must work alone while everything else stays broken.
    pub(crate) healed_core: Option<BTreeSet<NodeId>>,
    /// Events that wait until paused machines go on, or until the core is no longer alone.
    pub(crate) parked: Vec<Happening>,
    /// The number of events so far.
    pub(crate) steps: u64,
    /// The proof that nothing could be demanded of the healed core.
    pub(crate) excused: Option<Excuse>,
    /// Set if the cluster keeps a backup.
    pub(crate) backup: Option<BackupSetup>,
    /// Set if the cluster has ZooKeeper clients.
    pub(crate) zookeeper: Option<Box<zookeeper::Workload>>,
    pub(crate) consul: consul::Workload,
}

impl World {
    /// The world of these parameters before its first event.
    pub fn new(params: Params, view: View) -> World {
        let mut rng = Rng::new(params.seed ^ 0x0077_6f72_6c64);
        let ids: Vec<NodeId> = (1..=params.nodes).map(NodeId).collect();
        let founding = found(&ids, params.features);
        let hosts = ids
            .iter()
            .map(|id| (*id, new_host(&params, *id, &mut rng)))
            .collect();
        let net = Network::new(&ids, params.net.clone(), rng.fork());
        let operator = Operator::new(rng.fork(), params.nodes);
        let clients = (0..params.clients)
            .map(|number| Client::new(number, rng.fork()))
            .collect();
        let watch_clients = (0..params.watch_clients)
            .map(|_| Some(WatchClient::new(rng.fork())))
            .collect();
        let mut world = World {
            checker: Checker::new(founding.clone()),
            trace: Trace::new(view),
            coverage: Coverage::default(),
            now: 0,
            next: 0,
            queue: BTreeMap::new(),
            calls: Vec::new(),
            pending: BTreeMap::new(),
            last_leader: None,
            silent: false,
            healing: false,
            healed_core: None,
            parked: Vec::new(),
            excused: None,
            backup: None,
            zookeeper: None,
            consul: consul::Workload::default(),
            steps: 0,
            config_seen: (Index::ZERO, founding.clone()),
            founding,
            wrong_founding: BTreeMap::new(),
            gatherings: BTreeMap::new(),
            operator,
            impersonated_by: BTreeMap::new(),
            recorded: BTreeMap::new(),
            skips_identity_checks: false,
            skips_lease_confirmation: false,
            wanted: params.planned(),
            waiting_faults: Vec::new(),
            impostor_plan: None,
            impostors: 0,
            rng,
            net,
            hosts,
            clients,
            watch_clients,
            watch_requests: 0,
            watch_responses: 0,
            params,
        };
        world.trace.event(0, None, format_args!("{:?}", world.params));
        for id in ids {
            let at = world.rng.within(0..50 * MS);
            world.at(at, Happening::Start(id));
        }
        for client in 0..world.clients.len() {
            let at = world.rng.within(0..SEC);
            world.at(at, Happening::Client(client));
        }
        for client in 0..world.watch_clients.len() {
            let at = world.rng.within(0..SEC);
            world.at(at, Happening::Watch(client));
        }
        for number in 0..world.params.plan.len() {
            world.at(world.params.plan[number].at, Happening::Fault(number));
        }
        if let Some(at) = world.first_turn() {
            world.at(at, Happening::Operator);
        }
        for pair in world.net.pairs() {
            let at = world.rng.within(0..100 * MS);
            world.at(at, Happening::Dial { pair });
        }
        world.start_zookeeper();
        world.start_consul();
        world
    }

    /// Schedules an event at a time.
    pub(crate) fn at(&mut self, time: Nanos, happening: Happening) {
        self.next += 1;
        self.queue
            .insert((time.max(self.now), self.next), Box::new(happening));
    }

    /// Schedules an event after a delay.
    pub(crate) fn after(&mut self, delay: Nanos, happening: Happening) {
        self.at(self.now + delay, happening);
    }

    /// A new number in the total order of all events.
    pub(crate) fn moment(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    pub(crate) fn host(&mut self, id: NodeId) -> &mut Host {
        self.hosts.get_mut(&id).expect("a member has a machine")
    }

    /// The nodes whose processes run.
    pub(crate) fn running(&self) -> Vec<NodeId> {
        self.hosts
            .values()
            .filter(|host| host.process.is_some() && !host.impostor)
            .map(|host| host.id)
            .collect()
    }

    /// The running leader of the highest term.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let rafts = self
            .hosts
            .values()
            .filter(|host| !host.impostor)
            .filter_map(|host| Some(host.process.as_ref()?.node.raft()));
        let leaders = rafts.filter(|raft| raft.role() == RoleKind::Leader);
        leaders.max_by_key(|raft| raft.term()).map(|raft| raft.id())
    }

    /// Handles the next event. Returns whether there was one before `end`.
    pub(crate) fn step(&mut self, end: Nanos) -> Result<bool, Failure> {
        match self.queue.first_key_value() {
            Some(((time, _), _)) if *time < end => {}
            _ => {
                self.now = end;
                return Ok(false);
            }
        }
        let ((time, _), happening) = self.queue.pop_first().expect("just seen");
        let happening = *happening;
        self.now = time;
        let process = happening.process();
        if let Some((id, run)) = process {
            let Some(host) = self.hosts.get(&id) else {
                return Ok(true);
            };
            if host.run != run || host.process.is_none() {
                return Ok(true);
            }
            if host.paused_until == FOREVER {
                self.parked.push(happening);
                return Ok(true);
            }
            if host.paused_until > self.now {
                self.at(host.paused_until + u64::from(happening.is_late()), happening);
                return Ok(true);
            }
        }
        if !self.is_suppressed(&happening) {
            self.happen(happening)?;
            self.observe();
            self.scan_sometimes()?;
        }
        self.strike_waiting(process.map(|(id, _)| id))?;
        Ok(true)
    }

    fn happen(&mut self, happening: Happening) -> Result<(), Failure> {
        match happening {
            Happening::Arrival {
                pair,
                connection,
                message,
                ..
            } => self.arrive(pair, connection, message),
            Happening::LinkNews { pair, up, .. } => self.link_news(pair, up),
            Happening::Dial { pair } => self.dial(pair),
            Happening::SavePeers { id, .. } => self.save_peers(id),
            Happening::Operator => {
                self.operate();
                Ok(())
            }
            Happening::Gathered { id, .. } => self.take_part(id),
            Happening::AddMachine(id) => {
                self.add_machine(id);
                Ok(())
            }
            Happening::TryImpostor => {
                self.try_impostor();
                Ok(())
            }
            Happening::RemoveImpostor => self.remove_impostor(),
            Happening::Destroy(id) => self.destroy(id),
            Happening::Wake { id, .. } => self.wake(id),
            Happening::Drain { id, .. } => self.drain(id),
            Happening::DiskTurn { id, .. } => self.disk_turn(id),
            Happening::LogUpkeep { id, .. } => self.log_upkeep(id),
            Happening::DiskFree { id, .. } => {
                self.hosts
                    .get_mut(&id)
                    .and_then(|host| host.process.as_mut())
                    .expect("running")
                    .disk_busy = false;
                self.disk_start(id);
                Ok(())
            }
            Happening::MachineTurn { id, .. } => self.machine_turn(id),
            Happening::JobTurn { id, .. } => self.job_turn(id),
            Happening::Completion { id, event, .. } => self.step_node(id, event),
            Happening::LocalRead { id, token, .. } => self.serve_read(id, token),
            Happening::HubTurn { id, .. } => self.hub_turn(id),
            Happening::HistoryTurn { id, .. } => self.read_history(id),
            Happening::LeaseTurn { id, turn, .. } => self.lease_turn(id, turn),
            Happening::Renewal {
                id, origin, lease, ..
            } => self.renewal(id, origin, lease),
            Happening::Renewed { origin, outcome } => self.renewed(origin, outcome),
            Happening::Client(number) => {
                self.client_turn(number);
                Ok(())
            }
            Happening::Watch(number) => self.watch_turn(number),
            Happening::StallCheck { id, write, .. } => self.check_stall(id, write),
            Happening::Start(id) => self.start(id),
            Happening::Fault(number) => self.begin_fault(number),
            Happening::Suspect(id) => self.suspect(id),
            Happening::Replace(id) => {
                self.see_replaced(id);
                Ok(())
            }
            Happening::CheckWaiting => Ok(()),
            Happening::ZooKeeper(event) => self.zookeeper_event(event),
            Happening::Consul(event) => self.consul_event(event),
            Happening::Flap(flapping) => {
                self.flap(flapping);
                Ok(())
            }
            Happening::Restore(what) => {
                self.restore(what);
                Ok(())
            }
        }
    }

    /// The number of requests so far.
    pub fn operations(&self) -> usize {
        self.calls.len()
    }
}

/// The configuration of a cluster of these founders, which support this feature level.
pub(crate) fn found(ids: &[NodeId], features: u32) -> Membership {
    let mut config = Membership::of(ids.iter().copied());
    if features > 1 {
        config.level = features;
        config.about = ids.iter().map(|id| (*id, about(*id))).collect();
    }
    config
}
