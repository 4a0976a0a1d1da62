//! What clients notice when there are many others: the latency of small puts and the members' memory with
//! many watchers, with many leases that end at once, with many idle connections, and while many come back.

use std::ops::Range;
use std::sync::mpsc;
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseLeasesRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio_stream::StreamExt;
use tonic::transport::{Channel, Endpoint};

use crate::cluster::{Cluster, Kind, System};
use crate::load::{Amount, Load, Operation, Running};
use crate::options::Bench;
use crate::probe::{Ask, runtime};
use crate::results::{Results, Sample};
use crate::rounds::NODES;
use crate::table::{Table, number};

/// Requests that prepare a crowd and are under way at a time.
const AT_ONCE: usize = 200;
/// Streams of watches. Each has as many watchers as the others.
const STREAMS: usize = 100;
/// Leases are granted so that all end after this time.
const LEASES_LIVE: Duration = Duration::from_secs(60);
/// The measured puts begin this long before that.
const BEFORE_THE_END: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_secs(300);

/// Who is there besides those that put.
#[derive(Clone, Copy, Debug)]
enum Crowd {
    /// A tenth of them see one put a second, the others none.
    Watchers,
    /// Each has a key.
    Leases,
    /// Each was used once.
    Connections,
    /// Every second all connect, read, and go.
    Returning,
}

/// The crowds: name in the results, title, how many.
const CROWDS: [(Crowd, &str, &str, usize); 4] = [
    (Crowd::Watchers, "many-watchers", "watchers", 100_000),
    (Crowd::Leases, "many-leases", "leases expiring together", 100_000),
    (Crowd::Connections, "many-connections", "idle connections", 10_000),
    (
        Crowd::Returning,
        "many-returning",
        "clients reconnecting at once",
        1_000,
    ),
];

/// Measures all systems with each crowd in turn, or with those that are named. Each latency is measured for
/// `seconds`.
pub fn run(bench: &mut Bench, only: &[String], seconds: f64) -> Result<()> {
    if let Some(unknown) = only
        .iter()
        .find(|name| !CROWDS.iter().any(|crowd| crowd.1 == *name))
    {
        bail!("there is no background load {unknown}");
    }
    let limit = getrlimit(Resource::Nofile);
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: limit.maximum,
            ..limit
        },
    )?;
    for (crowd, name, title, count) in CROWDS {
        if !only.is_empty() && !only.iter().any(|wanted| wanted == name) {
            continue;
        }
        for system in bench.systems.clone() {
            // The leases live too briefly for etcd to grant all of them before the measurement.
            if matches!(crowd, Crowd::Leases) && system.kind == Kind::Etcd {
                continue;
            }
            eprintln!("{count} {title}: {}", system.name);
            let outcome = one(bench, &system, crowd, count, seconds);
            if let Some(figures) = bench.note(&format!("{}, {name}", system.name), outcome) {
                let mut sample = Sample::new(&system.name, name, 1);
                for (figure, value) in figures {
                    eprintln!("  {figure}: {}", number(value));
                    sample = sample.with(figure, value);
                }
                bench.add(sample);
            }
            bench.save()?;
        }
    }
    Ok(())
}

type Figures = Vec<(&'static str, f64)>;

fn one(bench: &mut Bench, system: &System, crowd: Crowd, count: usize, seconds: f64) -> Result<Figures> {
    let begun = Instant::now();
    let mut cluster = Cluster::start(system, NODES, &bench.dir)?;
    bench.probe.first_answer(&cluster.endpoints(), Ask::Put, begun)?;
    let mut figures = vec![("quiet_p99_ms", start_puts(bench, &cluster, seconds)?.p99()?)];
    if let Crowd::Returning = crowd {
        let mut puts = start_puts(bench, &cluster, seconds)?;
        while !puts.0.has_ended()? {
            let load = Load {
                clients: count as u64,
                ..Load::new(Operation::Connect, Amount::Total(count as u64))
            };
            let all = bench.generator.run(&load, &cluster.load_urls(0), &bench.dir)?;
            all.without_failures()?;
            sleep(Duration::from_secs(1));
        }
        figures.push(("p99_ms", puts.p99()?));
        cluster.stop()?;
        return Ok(figures);
    }
    let before = memory(&mut cluster)?;
    let begun = Instant::now();
    let held = Held::start(crowd, count, cluster.endpoints())?;
    figures.push(("bytes_each", (memory(&mut cluster)? - before) / count as f64));
    if let Crowd::Leases = crowd {
        let wait = LEASES_LIVE.saturating_sub(BEFORE_THE_END + begun.elapsed());
        if wait.is_zero() {
            bail!("the leases were granted too late to end together");
        }
        sleep(wait);
    }
    figures.push(("p99_ms", start_puts(bench, &cluster, seconds)?.p99()?));
    if let Crowd::Leases = crowd {
        ensure!(
            held.leases_left()? < count,
            "no lease expired during the measurement"
        );
    }
    held.finish()?;
    cluster.stop()?;
    Ok(figures)
}

/// Memory of all members that is their own.
fn memory(cluster: &mut Cluster) -> Result<f64> {
    (0..cluster.size())
        .map(|k| Ok(cluster.memory(k)?.anonymous))
        .sum()
}

/// Small puts at a steady rate, to keys that nobody watches.
struct Puts(Running);

fn start_puts(bench: &Bench, cluster: &Cluster, seconds: f64) -> Result<Puts> {
    let load = Load::steady_puts(seconds);
    let running = bench.generator.start(&load, &cluster.load_urls(0), &bench.dir)?;
    Ok(Puts(running))
}

impl Puts {
    fn p99(self) -> Result<f64> {
        self.0.finish()?.without_failures()?.p99_ms()
    }
}

/// A crowd on a thread of its own. It goes when this is dropped.
struct Held {
    endpoints: Vec<String>,
    stop: oneshot::Sender<()>,
    thread: JoinHandle<Result<()>>,
}

impl Held {
    /// Returns when all are there.
    fn start(crowd: Crowd, count: usize, endpoints: Vec<String>) -> Result<Held> {
        let (stop, stopped) = oneshot::channel::<()>();
        let (ready, is_ready) = mpsc::channel();
        let to = endpoints.clone();
        let thread = std::thread::spawn(move || {
            let runtime = runtime()?;
            runtime.block_on(async {
                // What it gives keeps the crowd alive.
                let all = match crowd {
                    Crowd::Watchers => watchers(count, &to).await,
                    Crowd::Leases => leases(count, &to).await,
                    Crowd::Connections => connections(count, &to).await,
                    Crowd::Returning => bail!("they are not held"),
                };
                let (all, told) = match all {
                    Ok(all) => (Some(all), Ok(())),
                    Err(error) => (None, Err(error)),
                };
                ready.send(told)?;
                let _ = stopped.await;
                if let Some(ended) = all.and_then(|mut all| all.try_join_next()) {
                    ended??;
                    bail!("a stream of the crowd ended early");
                }
                anyhow::Ok(())
            })
        });
        is_ready
            .recv_timeout(PATIENCE)
            .context("the crowd is not complete")??;
        Ok(Held {
            endpoints,
            stop,
            thread,
        })
    }

    /// The number of leases that have not expired.
    fn leases_left(&self) -> Result<usize> {
        runtime()?.block_on(async {
            let mut client =
                LeaseClient::new(channel(&self.endpoints[0]).await?).max_decoding_message_size(usize::MAX);
            Ok(client
                .lease_leases(LeaseLeasesRequest {})
                .await?
                .into_inner()
                .leases
                .len())
        })
    }

    /// Ends the crowd. Fails if one of its requests or streams has failed.
    fn finish(self) -> Result<()> {
        drop(self.stop);
        self.thread
            .join()
            .map_err(|_| anyhow!("the crowd's thread panicked"))?
    }
}

async fn channel(endpoint: &str) -> Result<Channel> {
    Ok(Endpoint::from_shared(endpoint.to_owned())?.connect().await?)
}

/// One for each stream, on all members.
async fn channels(endpoints: &[String]) -> Result<Vec<Channel>> {
    let mut all = Vec::new();
    for k in 0..STREAMS {
        all.push(channel(&endpoints[k % endpoints.len()]).await?);
    }
    Ok(all)
}

const POPULAR: &[u8] = b"popular/";

async fn watchers(count: usize, endpoints: &[String]) -> Result<JoinSet<Result<()>>> {
    let mut all = JoinSet::new();
    let each = count / STREAMS;
    let mut created = Vec::new();
    for (k, channel) in channels(endpoints).await?.into_iter().enumerate() {
        let (tell, told) = oneshot::channel();
        created.push(told);
        all.spawn(watch(channel, k * each..(k + 1) * each, tell));
    }
    for created in created {
        created.await.context("a stream of watches has ended")?;
    }
    let mut kv = KvClient::new(channel(&endpoints[0]).await?);
    all.spawn(async move {
        loop {
            let key = [POPULAR, b"key"].concat().into();
            kv.put(PutRequest {
                key,
                ..PutRequest::default()
            })
            .await?;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
    Ok(all)
}

/// One stream of watches. Tells when all are created, and goes on reading.
async fn watch(channel: Channel, watchers: Range<usize>, created: oneshot::Sender<()>) -> Result<()> {
    let count = watchers.len();
    let requests = watchers.map(|k| {
        let (key, range_end) = match k % 10 {
            0 => (POPULAR.to_vec(), b"popular0".to_vec()),
            _ => (format!("watched/{k}").into_bytes(), Vec::new()),
        };
        let create = WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            ..WatchCreateRequest::default()
        };
        WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        }
    });
    let requests: Vec<WatchRequest> = requests.collect();
    let requests = tokio_stream::iter(requests).chain(tokio_stream::pending());
    let mut answers = WatchClient::new(channel).watch(requests).await?.into_inner();
    let mut there = 0;
    while there < count {
        let answer = answers.message().await?.context("the stream has ended")?;
        there += usize::from(answer.created);
    }
    let _ = created.send(());
    while answers.message().await?.is_some() {}
    Ok(())
}

async fn leases(count: usize, endpoints: &[String]) -> Result<JoinSet<Result<()>>> {
    let end = Instant::now() + LEASES_LIVE;
    let channels = channels(endpoints).await?;
    let mut asking = JoinSet::new();
    for k in 0..count {
        let channel = channels[k % channels.len()].clone();
        if asking.len() >= AT_ONCE {
            asking.join_next().await.context("some are asked")???;
        }
        asking.spawn(async move {
            let ttl = end
                .saturating_duration_since(Instant::now())
                .as_secs_f64()
                .round() as i64;
            let grant = LeaseGrantRequest { ttl, id: 0 };
            let lease = LeaseClient::new(channel.clone())
                .lease_grant(grant)
                .await?
                .into_inner()
                .id;
            let key = format!("leased/{k}").into();
            let put = PutRequest {
                key,
                lease,
                ..PutRequest::default()
            };
            KvClient::new(channel).put(put).await?;
            anyhow::Ok(())
        });
    }
    while let Some(asked) = asking.join_next().await {
        asked??;
    }
    Ok(asking)
}

async fn connections(count: usize, endpoints: &[String]) -> Result<JoinSet<Result<()>>> {
    let mut all = JoinSet::new();
    let mut used = Vec::new();
    for k in 0..count {
        let (tell, told) = oneshot::channel();
        let endpoint = endpoints[k % endpoints.len()].clone();
        all.spawn(async move {
            let mut client = KvClient::new(channel(&endpoint).await?);
            client
                .range(RangeRequest {
                    key: "any".into(),
                    ..RangeRequest::default()
                })
                .await?;
            let _ = tell.send(());
            std::future::pending().await
        });
        used.push(told);
        if k % AT_ONCE == 0 {
            for used in used.drain(..) {
                used.await.context("a connection has failed")?;
            }
        }
    }
    for used in used {
        used.await.context("a connection has failed")?;
    }
    Ok(all)
}

/// A row for each crowd and system.
pub fn table(results: &Results) -> Table {
    let mut table = Table::new(&[
        "background load",
        "system",
        "put p99 without, ms",
        "put p99 with, ms",
        "KiB per item, all members",
    ]);
    for (_, name, title, count) in CROWDS {
        for system in results.systems.keys() {
            let figure = |figure: &str| results.spread(system, name, figure).map(|spread| spread.median);
            let Some(p99) = figure("p99_ms") else {
                continue;
            };
            table.row(vec![
                format!("{count} {title}"),
                system.clone(),
                figure("quiet_p99_ms").map_or("-".to_owned(), number),
                number(p99),
                figure("bytes_each").map_or("-".to_owned(), |bytes| number(bytes / 1024.0)),
            ]);
        }
    }
    table
}
