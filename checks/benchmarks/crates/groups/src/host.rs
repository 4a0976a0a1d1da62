//! One Quorate host. `checks/benchmarks/dragonboat` is the same program for dragonboat. A host answers its start
//! with its process id, then reads commands from standard input until it ends. Each answer is a line of `ok`
//! and numbers; an error ends the process.
//!
//! | command | effect | answer |
//! | --- | --- | --- |
//! | `create` | creates the groups and waits for the local replicas | |
//! | `touch SHARE SHARES` | writes to every `SHARES`th group, all at once, until each has accepted a write | |
//! | `leaders` | | the number of groups that the host leads |
//! | `applied` | reads every group linearizably | the number of applied commands |
//! | `load CLIENTS` | starts the clients | |
//! | `measure` | ends the warm-up | |
//! | `finish` | stops the clients | writes in all, measured writes, failures, sampled latencies in µs |
//! | `elected` (Quorate) | waits until the hosts have a leader | |
//! | `asleep` (Quorate) | | the number of sleeping replicas |
//! | `balance` (dragonboat) | transfers leaderships to spread them evenly | |

use std::io;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use quorate::{Builder, Checkpointed, Executor, GroupError, GroupId, Groups, Handle, LogId, NodeId, State};
use rustix::process::{Signal, set_parent_process_death_signal};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing_subscriber::filter::LevelFilter;

use crate::load::Load;
use crate::options::HostOptions;

pub const COMMAND: Bytes = Bytes::from_static(b"0123456789abcdef");
const CLUSTER: u64 = 1;
/// Calls of `Groups::create` that one host has outstanding.
const CREATORS: usize = 256;
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

pub type Group = Handle<Checkpointed<Counter>>;

/// Counts its commands.
#[derive(Default)]
pub struct Counter(u64);

impl State for Counter {
    type Output = u64;

    fn apply(&mut self, _at: LogId, _command: &Bytes) -> u64 {
        self.0 += 1;
        self.0
    }

    fn save(&self) -> Vec<u8> {
        self.0.to_le_bytes().to_vec()
    }

    fn load(&mut self, saved: &[u8]) -> io::Result<()> {
        self.0 = u64::from_le_bytes(saved.try_into().map_err(io::Error::other)?);
        Ok(())
    }
}

pub fn run(options: HostOptions) -> Result<()> {
    // The end of the input is not enough: a host may be stopped, or busy with a command.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let log = tracing_subscriber::fmt().with_ansi(false).with_writer(io::stderr);
    log.with_max_level(LevelFilter::WARN).init();

    let (executor, own);
    let runtime = if options.tokio {
        own = tokio::runtime::Runtime::new()?;
        own.handle()
    } else {
        executor = Executor::start()?;
        executor.runtime()
    };
    // This thread only waits: all work is spawned on the runtime.
    let mut host = runtime.block_on(runtime.spawn(Host::start(options)))??;
    println!("ok {}", std::process::id());
    for line in io::stdin().lines() {
        let line = line?;
        let answer;
        (answer, host) = runtime
            .block_on(runtime.spawn(async move { (host.execute(&line).await.context(line), host) }))?;
        let numbers: Vec<String> = answer?.iter().map(u64::to_string).collect();
        println!("ok {}", numbers.join(" "));
    }
    // Without a shutdown, which would add its checkpoints to a profile.
    std::process::exit(0)
}

struct Host {
    options: HostOptions,
    groups: Groups<Checkpointed<Counter>>,
    load: Option<Load>,
}

impl Host {
    async fn start(options: HostOptions) -> Result<Host> {
        let mut builder = Builder::new(NodeId(options.id), CLUSTER, &options.dir);
        for (id, address) in (1..).zip(&options.peers) {
            builder = builder.member(NodeId(id), address.to_string());
            if id == options.id {
                builder = builder.listen(*address);
            }
        }
        let (groups, running) = builder
            .start_groups(|_, disk| Checkpointed::open(disk, Counter::default()))
            .await?;
        tokio::spawn(async move {
            let outcome = running.await;
            eprintln!("the host has ended: {outcome:?}");
            std::process::exit(1);
        });
        Ok(Host {
            options,
            groups,
            load: None,
        })
    }

    async fn execute(&mut self, line: &str) -> Result<Vec<u64>> {
        let mut words = line.split_whitespace();
        let name = words.next().unwrap_or_default();
        let arguments: Vec<usize> = words.map(str::parse).collect::<Result<_, _>>()?;
        let stats = self.groups.stats();
        ensure!(stats.failed == 0, "{} groups have failed", stats.failed);
        match (name, arguments.as_slice()) {
            ("elected", []) => {
                while self.groups.host_status().leader.is_none() {
                    sleep(RETRY_INTERVAL).await;
                }
            }
            ("create", []) => self.create().await?,
            ("touch", &[share, shares]) => self.touch(share, shares).await?,
            ("leaders", []) => return Ok(vec![stats.leaders as u64]),
            ("asleep", []) => return Ok(vec![stats.asleep as u64]),
            ("applied", []) => return Ok(vec![self.applied().await?]),
            ("load", &[clients]) => {
                let local = self.ids().filter_map(|id| self.groups.get(id));
                let led = local.filter(|group| group.status().is_leader()).collect();
                self.load = Some(Load::start(led, clients)?);
            }
            ("measure", []) => self.load.as_ref().context("no load")?.measure(),
            ("finish", []) => return Ok(self.load.take().context("no load")?.finish().await),
            _ => bail!("unknown command"),
        }
        Ok(Vec::new())
    }

    fn ids(&self) -> impl Iterator<Item = GroupId> + use<> {
        (1..=self.options.groups).map(GroupId)
    }

    /// Each host creates its share of the groups.
    async fn create(&self) -> Result<()> {
        let count = self.options.peers.len();
        let mut creators = JoinSet::new();
        for id in self.ids().skip(self.options.id as usize - 1).step_by(count) {
            if creators.len() == CREATORS {
                creators.join_next().await.expect("the set is full")??;
            }
            creators.spawn(create_one(self.groups.clone(), id, count as u64));
        }
        while let Some(created) = creators.join_next().await {
            created??;
        }
        for id in self.ids() {
            self.groups.wait_for(id).await?;
        }
        Ok(())
    }

    async fn touch(&self, share: usize, shares: usize) -> Result<()> {
        let mut writers = JoinSet::new();
        for id in self.ids().skip(share).step_by(shares) {
            let groups = self.groups.clone();
            writers.spawn(async move {
                write_once(&groups.wait_for(id).await?).await;
                anyhow::Ok(())
            });
        }
        while let Some(written) = writers.join_next().await {
            written??;
        }
        Ok(())
    }

    async fn applied(&self) -> Result<u64> {
        let mut sum = 0;
        for id in self.ids() {
            let group = self.groups.wait_for(id).await?;
            sum += group.read(|counter| counter.0).await?;
        }
        Ok(sum)
    }
}

/// Creation is idempotent, so it is repeated after a timeout or a change of the catalog's leader.
async fn create_one(groups: Groups<Checkpointed<Counter>>, id: GroupId, hosts: u64) -> Result<()> {
    loop {
        match groups.create(id, (1..=hosts).map(NodeId)).await {
            Err(error @ GroupError::Unavailable(_)) => eprintln!("creating group {id} again: {error}"),
            result => return Ok(result?),
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Writes until a write succeeds. The harness limits the time.
async fn write_once(group: &Group) {
    loop {
        // A write that was forwarded to a silent leader can wait for the request timeout. It is repeated as soon
        // as there is another leader, so that the result is the time until the group is writable.
        let leader = group.status().leader;
        let replaced = group.wait_for(|now| leader.is_some() && now.leader.is_some() && now.leader != leader);
        tokio::select! {
            biased;
            result = group.propose(COMMAND) => match result {
                Ok(_) => return,
                Err(_) => sleep(RETRY_INTERVAL).await,
            },
            _ = replaced => tokio::task::yield_now().await,
        }
    }
}
