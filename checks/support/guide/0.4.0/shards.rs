//! A sharded key-value store with one Raft group per shard, on three hosts in this process. It writes to every
//! shard, stops a host, writes again, moves a shard to a fourth host, restarts the stopped one, and checks every
//! value on every replica:
//! `cargo run --release -p quorate --example shards -- --groups 10000`

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::ops::Range;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorate::typed::{self, Machine, TypedState};
use quorate::{Builder, GroupId, Groups, Handle, LogId, Member, MemberChange, NodeId, Promote, Running};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;
type Host = Groups<Machine<Shard>>;

const USAGE: &str = "usage: shards [--groups N]    N is from 1 to 100000 (default: 100)";
const FOUNDERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// Requests in flight. The groups of a host share each sync of its log, so concurrency is what makes them fast.
const CONCURRENCY: usize = 1000;

#[derive(Default, Serialize, Deserialize)]
struct Shard(BTreeMap<u64, String>);

#[derive(Serialize, Deserialize)]
enum Command {
    Put { key: u64, value: String },
}

impl TypedState for Shard {
    type Command = Command;
    type Reply = ();

    fn apply(&mut self, _at: LogId, Command::Put { key, value }: Command) {
        self.0.insert(key, value);
    }
}

/// Routes each key to its shard. In a real service, each host would be a process that clients reach over a network.
#[derive(Clone)]
struct Store {
    shards: u64,
    hosts: BTreeMap<NodeId, Host>,
}

impl Store {
    fn shard_of(&self, key: u64) -> GroupId {
        // Group 0 is reserved.
        GroupId(key % self.shards + 1)
    }

    /// The replicas of a key's shard on the running hosts, with the preferred leader first.
    async fn replicas(&self, key: u64) -> Result<Vec<Handle<Machine<Shard>>>> {
        let shard = self.shard_of(key);
        let placement = self.hosts[&FOUNDERS[0]].hosts(shard).ok_or("no such shard")?;
        let mut replicas = Vec::new();
        for host in placement.iter().filter_map(|id| self.hosts.get(id)) {
            replicas.push(host.wait_for(shard).await?);
        }
        Ok(replicas)
    }

    async fn create(self, key: u64) -> Result {
        retry(|| self.hosts[&FOUNDERS[0]].create(self.shard_of(key), FOUNDERS)).await
    }

    /// Each key is written only once, so a retry is harmless. Otherwise this would need a session.
    async fn put(self, key: u64) -> Result {
        let (replicas, value) = (self.replicas(key).await?, || value_of(key));
        // Any replica accepts commands.
        retry(|| replicas[0].execute(Command::Put { key, value: value() })).await
    }

    /// Checks that each replica of a shard has exactly the keys of both rounds of writes.
    async fn check(self, first_key: u64) -> Result {
        let expected = BTreeMap::from([first_key, first_key + self.shards].map(|key| (key, value_of(key))));
        for replica in self.replicas(first_key).await? {
            let found = retry(|| replica.read(|shard| shard.0.clone())).await?;
            if found != expected {
                return Err(format!("host {} has {found:?}, not {expected:?}", replica.status().id).into());
            }
        }
        Ok(())
    }

    /// Runs an operation on each key, concurrently.
    async fn for_each<F>(&self, mut keys: Range<u64>, operation: fn(Store, u64) -> F) -> Result
    where
        F: Future<Output = Result> + Send + 'static,
    {
        let mut tasks = JoinSet::new();
        loop {
            for key in keys.by_ref().take(CONCURRENCY - tasks.len()) {
                tasks.spawn(operation(self.clone(), key));
            }
            match tasks.join_next().await {
                Some(result) => result??,
                None => return Ok(()),
            }
        }
    }

    async fn start(&mut self, builder: Builder, listener: &TcpListener) -> Result<Running> {
        let builder = builder.listener(listener.try_clone()?);
        let (host, running) = builder
            .start_groups(|_id, disk| typed::open::<Shard>(disk))
            .await?;
        self.hosts.insert(host.id(), host);
        Ok(running)
    }

    async fn stop(&mut self, id: NodeId, running: Running) -> Result {
        self.hosts.remove(&id).ok_or("no such host")?.shutdown().await;
        Ok(running.await?)
    }
}

fn value_of(key: u64) -> String {
    format!("value {key}")
}

/// Repeats an idempotent request, which can fail during a change of leader or on an overloaded machine.
async fn retry<T, E, F>(request: impl Fn() -> F) -> Result<T>
where
    E: std::error::Error + Send + Sync + 'static,
    F: Future<Output = std::result::Result<T, E>>,
{
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        match request().await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(Duration::from_millis(100)).await,
            result => return Ok(result?),
        }
    }
}

/// Runs the whole scenario in an empty directory.
pub async fn run(dir: &Path, shards: u64) -> Result {
    let began = Instant::now();
    let report = |step: &str| println!("{:6.1} s  {step}", began.elapsed().as_secs_f64());
    let [one, _, three, four] = [1, 2, 3, 4].map(NodeId);
    let dir_of = |id: NodeId| dir.join(format!("host-{id}"));
    let (mut listeners, mut addresses) = (BTreeMap::new(), BTreeMap::new());
    // The listeners outlive the hosts, so that a restarted host gets its port back.
    for id in (1..=4).map(NodeId) {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        addresses.insert(id, listener.local_addr()?.to_string());
        listeners.insert(id, listener);
    }
    let founder = |id| {
        let add = |builder: Builder, peer: &NodeId| builder.member(*peer, addresses[peer].clone());
        FOUNDERS.iter().fold(Builder::new(id, 0x5a4d, dir_of(id)), add)
    };

    let (hosts, mut running) = (BTreeMap::new(), BTreeMap::new());
    let mut store = Store { shards, hosts };
    for id in FOUNDERS {
        running.insert(id, store.start(founder(id), &listeners[&id]).await?);
    }
    store.for_each(0..shards, Store::create).await?;
    report(&format!("created {shards} shards on hosts 1, 2 and 3"));
    store.for_each(0..shards, Store::put).await?;
    report("wrote to every shard");

    store
        .stop(three, running.remove(&three).ok_or("no such host")?)
        .await?;
    report("stopped host 3");
    store.for_each(shards..2 * shards, Store::put).await?;
    report("wrote to every shard without host 3");

    // Every shard is on all three hosts, so a move needs a fourth. It need not vote on the catalog of groups.
    let add = MemberChange::AddLearner {
        id: four,
        promote: Promote::Never,
        member: Member::new("n4", &addresses[&four]),
    };
    store.hosts[&one].change_hosts(vec![add], false).await?;
    let joined = quorate::join(&[addresses[&one].clone()], &[addresses[&four].clone()]).await?;
    let builder = Builder::joining(joined, dir_of(four));
    running.insert(four, store.start(builder, &listeners[&four]).await?);
    let moved = GroupId(1);
    retry(|| store.hosts[&one].relocate(moved, three, four)).await?;
    report("added host 4 and moved shard 1 there from host 3");

    running.insert(three, store.start(founder(three), &listeners[&three]).await?);
    report("restarted host 3");
    store.for_each(0..shards, Store::check).await?;
    report(&format!(
        "checked {} values on each of their 3 replicas",
        2 * shards
    ));

    for (id, host) in &store.hosts {
        let stats = host.stats();
        println!(
            "host {id}: replicas {}, leaders {}",
            stats.replicas, stats.leaders
        );
    }
    for (id, running) in running {
        store.stop(id, running).await?;
    }
    Ok(())
}

/// The number of shards that the arguments ask for.
pub fn parse(arguments: &[&str]) -> Result<u64> {
    match arguments {
        [] => Ok(100),
        ["--groups", number] => match number.parse() {
            Ok(shards @ 1..=100_000) => Ok(shards),
            _ => Err(format!("invalid number of groups: {number:?}").into()),
        },
        ["--groups"] => Err("--groups needs a number".into()),
        ["--groups", _, other, ..] | [other, ..] => Err(format!("unexpected argument: {other:?}").into()),
    }
}

async fn run_in_temporary_directory(shards: u64) -> Result {
    let dir = std::env::temp_dir().join(format!("quorate-shards-{}", std::process::id()));
    std::fs::create_dir(&dir).map_err(|error| format!("cannot create {}: {error}", dir.display()))?;
    let result = tokio::select! {
        result = run(&dir, shards) => result,
        _ = tokio::signal::ctrl_c() => Err("interrupted".into()),
    };
    let removed = std::fs::remove_dir_all(&dir);
    result.and(removed.map_err(|error| format!("cannot remove {}: {error}", dir.display()).into()))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let arguments: Vec<_> = arguments
        .iter()
        .map(|text| text.to_str().unwrap_or("?"))
        .collect();
    if let ["--help" | "-h"] = arguments[..] {
        println!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    let result = match parse(&arguments) {
        Ok(shards) => run_in_temporary_directory(shards).await,
        Err(error) => Err(format!("{error}\n{USAGE}").into()),
    };
    if let Err(error) = result {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
