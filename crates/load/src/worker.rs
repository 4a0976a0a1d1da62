//! The threads that generate the load, and the one that leads them through connecting, warming up and
//! measuring. Each thread has its own connections and clients. Threads share only counters.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_client::Cluster;
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, LocalSet};

use crate::Error;
use crate::access::Access;
use crate::client::{Client, Limit, Run};
use crate::job::{Call, Connect, Job, Lease, LeaseHeads, List};
use crate::kubernetes::{self, Kubernetes};
use crate::link::Link;
use crate::pace::Pace;
use crate::tally::Tally;
use crate::timer::Timer;
use crate::watch::{Received, Watcher};
use crate::wire::Endpoint;
use crate::work::{KeySpace, Kind, Random, Requests, Values};

/// The parts of a load.
#[derive(Clone, Debug)]
pub struct Load {
    /// The kind of the operations.
    pub kind: Kind,
    /// The keys that they use.
    pub keys: KeySpace,
    /// Bytes of a value.
    pub value_size: usize,
    /// The servers, and how to reach them.
    pub cluster: Cluster,
    /// Number of concurrent operations.
    pub clients: usize,
    /// Number of watches on the written keys.
    pub watchers: usize,
    /// Number of connections that clients and watchers share.
    pub connections: usize,
    /// Number of threads.
    pub threads: usize,
    /// The time limit for an answer.
    pub timeout: Duration,
    /// The time limit for a connection.
    pub dial_timeout: Duration,
    /// The seed of the random numbers.
    pub seed: u64,
}

/// An order to the threads.
#[derive(Clone, Debug)]
pub enum Order {
    /// Connect, and report.
    Dial,
    /// Do the operations, and report.
    Run(Arc<Run>),
    /// Wait until each watcher has received this many events or no more arrive, and report them.
    Drain(u64),
    /// Stop the operations, and report what was done so far. A thread without operations ends.
    Stop,
}

/// A thread's result for its last order.
type Report = Result<Tally, String>;

/// All threads of a load.
pub struct Workers {
    orders: watch::Sender<Order>,
    reports: mpsc::UnboundedReceiver<Report>,
    threads: Vec<JoinHandle<()>>,
}

/// The result of a run.
pub struct Outcome {
    /// The counts of all threads.
    pub tally: Tally,
    /// Processor time of this program, user and system.
    pub cpu: Duration,
    /// Whether it was interrupted.
    pub interrupted: bool,
    /// When it began.
    pub start: Instant,
}

impl Workers {
    /// Starts the threads and waits until every connection is up. A connection goes to another endpoint if
    /// its own does not answer.
    pub async fn start(load: &Load) -> Result<Workers, Error> {
        let (orders, ordered) = watch::channel(Order::Dial);
        let (report, reports) = mpsc::unbounded_channel();
        let mut workers = Workers {
            orders,
            reports,
            threads: Vec::new(),
        };
        for thread in 0..load.threads {
            let (load, ordered, report) = (load.clone(), ordered.clone(), report.clone());
            let handle = std::thread::Builder::new()
                .name(format!("bench-{thread}"))
                .spawn(move || work(&load, thread, ordered, &report))
                .map_err(Error::Spawn)?;
            workers.threads.push(handle);
        }
        drop(report);
        for _ in 0..load.threads {
            workers.next_report().await.map_err(Error::Connect)?;
        }
        Ok(workers)
    }

    async fn next_report(&mut self) -> Report {
        self.reports.recv().await.unwrap_or_else(ended)
    }

    /// Lets all clients work until the run is over or `interrupt` completes.
    pub async fn run(
        &mut self,
        pace: Pace,
        run_id: u64,
        mut show: impl FnMut(&Run),
        interrupt: impl Future<Output = ()>,
    ) -> Result<Outcome, Error> {
        let cpu = cpu_time();
        let run = Arc::new(Run::new(pace, run_id));
        self.orders.send_replace(Order::Run(run.clone()));
        let mut tally = Tally::new();
        let mut missing = self.threads.len();
        let mut interrupt = std::pin::pin!(interrupt);
        let mut interrupted = false;
        let mut tick = tokio::time::interval(Duration::from_millis(200));
        while missing > 0 {
            tokio::select! {
                report = self.reports.recv() => {
                    let report = report.unwrap_or_else(ended);
                    tally.add(report.map_err(Error::Worker)?);
                    missing -= 1;
                }
                () = &mut interrupt, if !interrupted => {
                    interrupted = true;
                    self.orders.send_replace(Order::Stop);
                }
                _ = tick.tick() => show(&run),
            }
        }
        Ok(Outcome {
            tally,
            cpu: cpu_time().saturating_sub(cpu),
            interrupted,
            start: run.start,
        })
    }

    /// Adds the events that the watchers receive: one for each watched write and watcher, or fewer if no more
    /// arrive.
    pub async fn drain(&mut self, outcome: &mut Outcome) -> Result<(), Error> {
        let cpu = cpu_time();
        self.orders.send_replace(Order::Drain(outcome.tally.watched));
        for _ in 0..self.threads.len() {
            let report = self.next_report().await;
            outcome.tally.add(report.map_err(Error::Worker)?);
        }
        outcome.cpu += cpu_time().saturating_sub(cpu);
        Ok(())
    }

    /// Ends the threads.
    pub fn stop(self) {
        self.orders.send_replace(Order::Stop);
        for thread in self.threads {
            // Its panic message has been printed already.
            let _ = thread.join();
        }
    }
}

/// The report for a thread that ended without one.
fn ended() -> Report {
    Err("a worker thread exited unexpectedly".to_owned())
}

/// Processor time of this program so far.
fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(
        u64::try_from(time.tv_sec).unwrap_or_default(),
        u32::try_from(time.tv_nsec).unwrap_or_default(),
    )
}

/// The main function of a thread.
fn work(
    load: &Load,
    thread: usize,
    ordered: watch::Receiver<Order>,
    reports: &mpsc::UnboundedSender<Report>,
) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime {
        Ok(runtime) => LocalSet::new().block_on(&runtime, follow(load, thread, ordered, reports)),
        Err(error) => {
            // Nobody receives this if the whole program is ending.
            let _ = reports.send(Err(error.to_string()));
        }
    }
}

/// Carries out orders until [`Order::Stop`].
async fn follow(
    load: &Load,
    thread: usize,
    mut ordered: watch::Receiver<Order>,
    reports: &mpsc::UnboundedSender<Report>,
) {
    let mut thread_load = match ThreadLoad::connect(load, thread, &ordered).await {
        Ok(thread_load) => thread_load,
        Err(why) => {
            let _ = reports.send(Err(why));
            return;
        }
    };
    let _ = reports.send(Ok(Tally::new()));
    while ordered.changed().await.is_ok() {
        let order = ordered.borrow_and_update().clone();
        let mut tally = Tally::new();
        match order {
            Order::Dial => continue,
            Order::Stop => return,
            Order::Drain(events) => {
                let events = events * thread_load.watchers as u64;
                thread_load.received.wait_for_events(events, load.timeout).await;
                tally.events = thread_load.received.take();
            }
            Order::Run(run) => {
                tally = thread_load.run(run, &mut ordered).await;
                if matches!(*ordered.borrow(), Order::Stop) {
                    tally.events = thread_load.received.take();
                }
            }
        }
        let _ = reports.send(Ok(tally));
    }
}

/// The clients and watchers of a thread.
struct ThreadLoad {
    links: Vec<Rc<Link>>,
    clients: Vec<Client>,
    watchers: usize,
    received: Rc<Received>,
}

impl ThreadLoad {
    /// Connects, and opens the watches.
    async fn connect(
        load: &Load,
        thread: usize,
        ordered: &watch::Receiver<Order>,
    ) -> Result<ThreadLoad, String> {
        let access = Access::new(&load.cluster)
            .await
            .map_err(|error| error.to_string())?;
        let links = links(load, thread, &access);
        for link in &links {
            link.wait().await.map_err(|fault| fault.to_string())?;
        }
        let timer = Timer::new().map_err(|error| error.to_string())?;
        let received = Received::new(ordered.clone());
        let watchers = watchers(load, thread, &links, &received);
        let thread_load = ThreadLoad {
            clients: clients(load, thread, &links, &timer),
            watchers: watchers.len(),
            received: received.clone(),
            links,
        };
        for watcher in watchers {
            tokio::task::spawn_local(watcher.watch());
        }
        received.wait_for_open(thread_load.watchers, load.timeout).await?;
        Ok(thread_load)
    }

    /// Lets the clients work until the run is over or another order arrives.
    async fn run(&mut self, run: Arc<Run>, ordered: &mut watch::Receiver<Order>) -> Tally {
        self.received.count(run.run_id, run.start);
        let tally = Rc::new(RefCell::new(Tally::new()));
        let mut tasks = JoinSet::new();
        for mut client in std::mem::take(&mut self.clients) {
            let (run, tally) = (run.clone(), tally.clone());
            tasks.spawn_local(async move {
                client.work(&run, &tally).await;
                client
            });
        }
        tokio::select! {
            done = tasks.join_all() => self.clients = done,
            _ = ordered.changed() => {}
        }
        let mut tally = tally.replace(Tally::new());
        for link in &self.links {
            tally.refused(link.dial_errors());
        }
        tally
    }
}

/// The thread's share of the load's connections. They begin at the endpoints in turn.
fn links(load: &Load, thread: usize, access: &Rc<Access>) -> Vec<Rc<Link>> {
    let endpoints: Rc<[Endpoint]> = load.servers().collect();
    (thread..load.connections)
        .step_by(load.threads)
        .map(|connection| Link::open(endpoints.clone(), connection, load.dial_timeout, access.clone()))
        .collect()
}

/// The clients on the thread's connections. The load's clients are spread evenly over its connections.
fn clients(load: &Load, thread: usize, links: &[Rc<Link>], timer: &Rc<Timer>) -> Vec<Client> {
    let values = Rc::new(Values::new(load.value_size, load.seed));
    let heads: Rc<[_]> = load
        .servers()
        .map(|server| server.head(load.kind.path()))
        .collect();
    let endpoints: Rc<[_]> = load.servers().collect();
    let lease_heads: Rc<[_]> = load.servers().map(|server| LeaseHeads::at(&server)).collect();
    let kubernetes_heads: Rc<[_]> = load
        .servers()
        .map(|server| kubernetes::Heads::at(&server))
        .collect();
    load.own(load.clients, thread)
        .map(|(client, link)| {
            let random = Random::of(load.seed, client);
            let job = match load.kind {
                Kind::Lease { renewals } => Job::Lease(Lease::new(lease_heads.clone(), renewals)),
                Kind::Connect => Job::Connect(Connect {
                    endpoints: endpoints.clone(),
                    heads: heads.clone(),
                    dial_timeout: load.dial_timeout,
                }),
                Kind::Kubernetes { nodes } => Job::Kubernetes(Kubernetes::new(
                    kubernetes_heads.clone(),
                    nodes.into(),
                    values.clone(),
                    random,
                    client,
                )),
                Kind::Range {
                    serializable,
                    limit: Some(limit),
                } => Job::List(List::new(heads.clone(), limit, serializable)),
                kind => Job::Call(Call {
                    requests: Requests::new(kind, load.keys.clone(), values.clone(), random),
                    kind,
                    heads: heads.clone(),
                }),
            };
            Client {
                job,
                link: links[link].clone(),
                held: None,
                timer: timer.clone(),
                limit: Limit::new(load.timeout),
                random: Random::of(!load.seed, client),
            }
        })
        .collect()
}

/// The watchers on the thread's connections, spread in the same way.
fn watchers(load: &Load, thread: usize, links: &[Rc<Link>], received: &Rc<Received>) -> Vec<Watcher> {
    let heads: Rc<[_]> = load
        .servers()
        .map(|server| server.head("/etcdserverpb.Watch/Watch"))
        .collect();
    load.own(load.watchers, thread)
        .map(|(watcher, link)| {
            let random = Random::of(load.seed.rotate_left(32), watcher);
            let ranges = match load.kind {
                Kind::Kubernetes { .. } => kubernetes::watched(),
                _ => vec![load.keys.range()],
            };
            Watcher::new(
                heads.clone(),
                ranges,
                links[link].clone(),
                random,
                received.clone(),
            )
        })
        .collect()
}

impl Load {
    fn servers(&self) -> impl Iterator<Item = Endpoint> {
        let urls = self.cluster.endpoints().iter();
        urls.map(|url| Endpoint::new(url, self.cluster.dialer()))
    }

    /// The thread's share of `all` clients or watchers. Each comes with the position of its connection among
    /// the thread's.
    fn own(&self, all: usize, thread: usize) -> impl Iterator<Item = (u64, usize)> {
        (0..all).filter_map(move |who| {
            let connection = who % self.connections;
            (connection % self.threads == thread).then_some((who as u64, connection / self.threads))
        })
    }
}
