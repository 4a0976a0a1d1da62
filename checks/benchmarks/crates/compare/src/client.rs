//! Load from an ordinary client, the `etcd-client` crate, on a fixed schedule or in a closed loop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use etcd_client::{Client, KvClient};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::dataset::Dataset;
use crate::probe;

/// A request that takes longer has failed.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A request for one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// A put.
    Put,
    /// A linearizable read, which must find its key.
    Get,
}

/// When requests start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// Open loop: this many per second. Latency counts from the scheduled time.
    Rate(u32),
    /// Closed loop: this many clients, each waiting for its response.
    Clients(u32),
}

/// When a load ends.
#[derive(Clone, Debug)]
pub enum Until {
    /// At this time.
    Time(Instant),
    /// When the flag is set.
    Flag(Arc<AtomicBool>),
}

impl Until {
    /// After this many seconds from now.
    pub fn seconds(seconds: f64) -> Result<Until> {
        Ok(Until::Time(
            Instant::now() + Duration::try_from_secs_f64(seconds)?,
        ))
    }

    fn is_reached(&self, now: Instant) -> bool {
        match self {
            Until::Time(end) => now >= *end,
            Until::Flag(flag) => flag.load(Ordering::Relaxed),
        }
    }
}

/// The latencies of a load in which every request succeeded.
#[derive(Debug)]
pub struct Latencies {
    /// Ascending and not empty.
    sorted: Vec<Duration>,
    elapsed: Duration,
}

impl Latencies {
    fn new(outcomes: Vec<Result<Duration>>, elapsed: Duration) -> Result<Latencies> {
        let total = outcomes.len();
        let failed = outcomes.iter().filter(|outcome| outcome.is_err()).count();
        let sorted: Result<Vec<Duration>> = outcomes.into_iter().collect();
        let mut sorted = sorted.with_context(|| format!("{failed} of {total} requests failed"))?;
        ensure!(total > 0, "no request was sent");
        sorted.sort_unstable();
        Ok(Latencies { sorted, elapsed })
    }

    /// The number of requests.
    pub fn count(&self) -> f64 {
        self.sorted.len() as f64
    }

    /// Requests per second.
    pub fn throughput(&self) -> f64 {
        self.count() / self.elapsed.as_secs_f64()
    }

    /// A percentile by nearest rank, in milliseconds.
    pub fn percentile_ms(&self, percent: usize) -> f64 {
        let rank = (self.sorted.len() * percent).div_ceil(100).max(1);
        self.sorted[rank - 1].as_secs_f64() * 1000.0
    }
}

/// Open connections, which requests use in turn.
pub struct Connections {
    clients: Vec<KvClient>,
    runtime: Runtime,
    dataset: Dataset,
    keys: u64,
}

impl Connections {
    /// Opens one connection per endpoint, for requests to the first `keys` keys of the data set.
    pub fn open(endpoints: &[String], dataset: Dataset, keys: u64) -> Result<Connections> {
        let runtime = probe::runtime()?;
        let clients = runtime.block_on(async {
            let mut clients = Vec::new();
            for endpoint in endpoints {
                let mut client = Client::connect([endpoint], None).await?.kv_client();
                // The client connects with its first request.
                client.get(dataset.key(0), None).await?;
                clients.push(client);
            }
            anyhow::Ok(clients)
        })?;
        Ok(Connections {
            clients,
            runtime,
            dataset,
            keys,
        })
    }

    /// Runs a load. Fails if any request does.
    pub fn run(&self, request: Request, pace: Pace, until: &Until) -> Result<Latencies> {
        let begun = Instant::now();
        let outcomes = self.runtime.block_on(async {
            match pace {
                Pace::Rate(rate) => self.open_loop(request, rate, until.clone()).await,
                Pace::Clients(clients) => self.closed_loop(request, clients, until).await,
            }
        });
        Latencies::new(outcomes, begun.elapsed())
    }

    async fn open_loop(&self, request: Request, rate: u32, until: Until) -> Vec<Result<Duration>> {
        // The runtime's timers have a resolution of 1 ms and would send the requests in bursts.
        let (sender, mut schedule) = mpsc::unbounded_channel();
        std::thread::spawn(move || {
            let begun = Instant::now();
            for number in 0_u64.. {
                let due = begun + Duration::from_secs(number) / rate;
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                if until.is_reached(due) || sender.send((number, due)).is_err() {
                    break;
                }
            }
        });
        let (mut requests, mut outcomes) = (JoinSet::new(), Vec::new());
        while let Some((number, due)) = schedule.recv().await {
            let mut caller = self.caller(request, number);
            requests.spawn(async move { caller.call(number, due).await });
            while let Some(outcome) = requests.try_join_next() {
                outcomes.push(outcome.unwrap_or_else(|error| Err(error.into())));
            }
        }
        outcomes.extend(requests.join_all().await);
        outcomes
    }

    async fn closed_loop(&self, request: Request, clients: u32, until: &Until) -> Vec<Result<Duration>> {
        let mut tasks = JoinSet::new();
        for first in 0..u64::from(clients) {
            let (mut caller, until) = (self.caller(request, first), until.clone());
            tasks.spawn(async move {
                let (mut number, mut outcomes) = (first, Vec::new());
                while !until.is_reached(Instant::now()) {
                    outcomes.push(caller.call(number, Instant::now()).await);
                    number += u64::from(clients);
                }
                outcomes
            });
        }
        tasks.join_all().await.into_iter().flatten().collect()
    }

    fn caller(&self, request: Request, turn: u64) -> Caller {
        Caller {
            client: self.clients[turn as usize % self.clients.len()].clone(),
            request,
            dataset: self.dataset,
            keys: self.keys,
        }
    }
}

struct Caller {
    client: KvClient,
    request: Request,
    dataset: Dataset,
    keys: u64,
}

impl Caller {
    /// Sends the request with this number and returns the time from `since` to its response.
    async fn call(&mut self, number: u64, since: Instant) -> Result<Duration> {
        // Fibonacci hashing scatters consecutive numbers over the keys.
        let key = self
            .dataset
            .key((number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % self.keys);
        let response = async {
            match self.request {
                Request::Put => drop(self.client.put(key, self.dataset.value(), None).await?),
                Request::Get => {
                    if self.client.get(key, None).await?.kvs().is_empty() {
                        bail!("a read found no key");
                    }
                }
            }
            Ok(since.elapsed())
        };
        tokio::time::timeout(TIMEOUT, response).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcomes() -> Vec<Result<Duration>> {
        (1..=200).rev().map(|ms| Ok(Duration::from_millis(ms))).collect()
    }

    #[test]
    fn percentiles_use_the_nearest_rank() {
        let latencies = Latencies::new(outcomes(), Duration::from_secs(2)).expect("no failures");
        assert_eq!(
            [50, 99, 100].map(|p| latencies.percentile_ms(p)),
            [100.0, 198.0, 200.0]
        );
        assert_eq!(latencies.throughput(), 100.0);
    }

    #[test]
    fn one_failed_request_fails_the_load() {
        let mut outcomes = outcomes();
        outcomes.push(Err(anyhow::anyhow!("no leader")));
        let error = Latencies::new(outcomes, Duration::from_secs(2)).expect_err("one failed");
        assert_eq!(format!("{error:#}"), "1 of 201 requests failed: no leader");
        assert!(Latencies::new(Vec::new(), Duration::from_secs(2)).is_err());
    }
}
