//! ZooKeeper sessions in the simulated `World`. Each member runs the production
//! [`Sessions`](quorate_zookeeper_proto::Sessions) on its node, store and leases, so every fault of the world
//! applies. Clients speak the wire format. Only the runs of [`draw`] have this workload.
//!
//! | Module | Job |
//! | --- | --- |
//! | `member`, `jobs`, `renewals` | The stand-in for the server's connection tasks and renewal task |
//! | `client`, `requests`, `wire` | Clients, what they send, and their connections |
//! | `model`, `tree` | Sessions and nodes according to the committed log |
//! | `observer`, `watches` | The order and contents of replies and notifications (S21, S22) |
//! | `expiry` | When a session may expire (S23) |
//! | `finish` | What must hold after healing |

mod client;
mod expiry;
mod finish;
mod jobs;
mod member;
mod model;
mod observer;
mod renewals;
mod requests;
mod tree;
mod watches;
mod wire;

use std::collections::BTreeMap;

use quorate_base::NodeId;
use quorate_kv::zookeeper::{FEATURE_LEVEL, Limit};
use quorate_node::event::Token;

use crate::failure::Failure;
use crate::history::Outcome;
use crate::params::{MS, Params, SEC};
use crate::rng::Rng;
use crate::trace::Nanos;
use crate::world::{Happening, World};

use client::Client;
use expiry::Promises;
pub(crate) use member::Member;
use model::News;
pub(crate) use model::{Model, use_revision};
use wire::Wire;

/// The tokens of this workload begin here, above all others except Consul's.
pub(crate) const FIRST_TOKEN: Token = 1 << 42;

/// How often each path was taken.
pub type Counts = BTreeMap<&'static str, u64>;

/// What a seed decides about this workload.
#[derive(Clone, Debug)]
pub struct Settings {
    clients: u64,
    /// The chance per million that a client sends requests in one of its turns.
    activity: u32,
    /// The chance per million that a client's connection fails in one of its turns.
    connection_faults: u32,
    max_batch_bytes: usize,
    /// The work of reads between two entries.
    read_limit: Limit,
    /// The shortest timeout of a proposal. A short one makes the outcome unknown while the entry is on its way.
    min_timeout: Nanos,
}

/// The parameters of a seed with this workload. The cluster and its faults are those of [`Params::draw`].
pub fn draw(seed: u64) -> Params {
    let mut rng = Rng::new(seed ^ 0x7a6f_6f6b_6565_7065);
    let mut params = Params::draw(seed);
    params.features = params.features.max(FEATURE_LEVEL);
    // Both protocols share the reserved keys and leases, and either may be the first to use them.
    if !seed.is_multiple_of(2) {
        params.consul = true;
        params.features = params.features.max(quorate_kv::consul::FEATURE_LEVEL);
    }
    // etcd's model does not have the tree's rows, which a watcher of all keys would get. A few etcd clients
    // remain, to compact the store and to leave gaps between the zxids.
    (params.watch_clients, params.clients, params.operations) = (0, 2, 100);
    // Only with good clocks is S23 checked without an allowance.
    if rng.below(4) > 0 {
        params.clock_error = expiry::GOOD_CLOCK_ERROR;
        params.drift = (0..params.nodes).map(|_| params.draw_drift(&mut rng)).collect();
    }
    // A member must fall behind the leader's log before it drops its clients for lack of renewals.
    if rng.coin() {
        (params.keep_entries, params.keep_bytes, params.flush_bytes) = (0, 128, 4 << 10);
    }
    params.zookeeper = Some(Settings {
        clients: rng.within(3..7),
        activity: rng.pick(&[50_000, 150_000, 300_000]),
        connection_faults: rng.pick(&[2_000, 10_000, 30_000]),
        max_batch_bytes: rng.pick(&[1, 300, 1 << 10, 256 << 10]),
        read_limit: Limit {
            rows: rng.pick(&[5, 12, 10_000]),
            bytes: rng.pick(&[100, 300, 1 << 20]),
        },
        min_timeout: rng.pick(&[MS, 20 * MS, SEC]),
    });
    params
}

/// The clients, their connections, and what they were promised.
pub(crate) struct Workload {
    settings: Settings,
    rng: Rng,
    /// A slot is `None` during the turn of its client.
    clients: Vec<Option<Client>>,
    /// All connections that ever existed. The index is the connection's ID.
    wires: Vec<Wire>,
    promises: Promises,
    stage: Stage,
    pub counts: Counts,
}

/// What the clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// They send random requests, and only pings once the world is healing.
    Random,
    /// Each completes a write and a read.
    Proving,
    /// They send nothing, and leave their connections open.
    Silent,
}

/// A future event of this workload.
pub(crate) enum Event {
    /// A client checks its timers, and may send requests.
    Turn(usize),
    /// Frames reach a client.
    Receive(usize),
    /// Something happens in a member's process.
    Member { id: NodeId, run: u64, work: Work },
}

/// An event in a member's process.
pub(crate) enum Work {
    /// A connection arrives.
    Accept(u64),
    /// A connection's task runs.
    Poll(u64),
    /// A connection's job takes its next step.
    Job(u64),
    /// A proposal has ended.
    Proposed(Token, Outcome),
    /// A read index has ended, with the revision at that moment.
    Synced(Token, Option<i64>),
    /// The renewal task runs.
    Tick,
    /// The renewal of one lease has ended.
    Renewed(Token, Outcome),
}

impl Workload {
    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn wire(&mut self, connection: u64) -> &mut Wire {
        &mut self.wires[connection as usize]
    }

    /// Checks and counts what an entry did in the model.
    fn take_news(&mut self, world: &World, news: News) -> Result<(), Failure> {
        let model = &world.checker.machines.zookeeper;
        match news {
            News::Count(what) => self.count(what),
            News::Executed { connection, number } => {
                self.count("writes executed");
                observer::check_execution(model, self.wire(connection), connection, number)?;
            }
            News::Fenced { connection } => {
                self.count("fences");
                let executed = model.executions(connection).len();
                match self.wire(connection).proposed_writes.take() {
                    Some(proposed) if executed < proposed => self.count("fences that void a batch"),
                    Some(_) => self.count("batches applied before their fence"),
                    None => {}
                }
            }
            News::Expired { session, term } => {
                self.count("sessions expired");
                self.promises.expired(world, session, term)?;
            }
        }
        Ok(())
    }
}

impl World {
    /// Creates the workload, if the parameters have one.
    pub(crate) fn start_zookeeper(&mut self) {
        let Some(settings) = self.params.zookeeper.clone() else {
            return;
        };
        let mut rng = self.rng.fork();
        let clients: Vec<_> = (0..settings.clients as usize)
            .map(|number| Some(Client::new(number, rng.fork())))
            .collect();
        for number in 0..clients.len() {
            self.at(rng.within(0..SEC), Happening::ZooKeeper(Event::Turn(number)));
        }
        self.zookeeper = Some(Box::new(Workload {
            settings,
            rng,
            clients,
            wires: Vec::new(),
            promises: Promises::default(),
            stage: Stage::Random,
            counts: Counts::new(),
        }));
    }

    /// Lends out the workload, if there is one. `code` must not step a node, whose effects could lead back here.
    fn with_workload(
        &mut self,
        code: impl FnOnce(&mut World, &mut Workload) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let Some(mut workload) = self.zookeeper.take() else {
            return Ok(());
        };
        let result = code(self, &mut workload);
        self.zookeeper = Some(workload);
        result
    }

    pub(crate) fn zookeeper_event(&mut self, event: Event) -> Result<(), Failure> {
        self.with_workload(|world, load| match event {
            Event::Turn(number) | Event::Receive(number) => {
                let mut client = load.clients[number].take().expect("clients take turns");
                let result = match event {
                    Event::Turn(_) => client.turn(world, load),
                    _ => client.receive(world, load),
                };
                load.clients[number] = Some(client);
                result
            }
            Event::Member { id, work, .. } => member::drive(world, load, id, |driver| driver.work(work)),
        })
    }

    /// A node has applied a command, and the checker has seen it.
    pub(crate) fn zookeeper_applied(&mut self, id: NodeId) -> Result<(), Failure> {
        self.with_workload(|world, load| {
            for news in std::mem::take(&mut world.checker.machines.zookeeper.news) {
                load.take_news(world, news)?;
            }
            member::drive(world, load, id, |driver| {
                driver.applied();
                Ok(())
            })
        })
    }

    /// A snapshot has replaced a node's store.
    pub(crate) fn zookeeper_restored(&mut self, id: NodeId) -> Result<(), Failure> {
        self.with_workload(|world, load| {
            member::drive(world, load, id, |driver| {
                driver.store_replaced();
                Ok(())
            })
        })
    }

    /// Hands a result to the task that waits for it. Tasks run some time after they are woken.
    pub(crate) fn wake_zookeeper_task(&mut self, id: NodeId, run: u64, work: Work) {
        let delay = match self.rng.below(4) {
            0 => self.rng.within(0..5 * MS),
            _ => 0,
        };
        self.after(delay, Happening::ZooKeeper(Event::Member { id, run, work }));
    }
}
