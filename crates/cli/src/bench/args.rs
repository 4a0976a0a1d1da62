//! The command line of `quorate bench`, and the errors of options that do not fit together.

use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use quorate_load::{KeySpace, Pace, kubernetes};

use crate::args::{Output, ServerArgs, TlsArgs, duration};
use crate::client::Failure;

/// Printed after [`BenchCommand`]'s list of commands.
pub const EXAMPLES: &str = "\
Examples:
  quorate bench put --total 100000               Measure write throughput
  quorate bench put --rate 2000 --duration 30s   Measure latency at a fixed rate
  quorate bench range --total 200000 --clients 1 --connections 1
  quorate bench range --serializable --duration 10s -o json
  quorate bench watch --watchers 1000 --rate 100 --duration 10s
  quorate bench kubernetes --nodes 1000
  quorate bench put --endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379

Benchmarks write only keys under /bench/, and leave them there. Remove them with \
'quorate del --prefix /bench/'.

Without --rate, the load is closed-loop: each client waits for a response before it sends the next \
request. With --rate, it is open-loop: requests follow a fixed schedule, and latency is measured from the \
scheduled time. If a server fails, its connections move to the next endpoint, and errors are counted by \
message.

The exit code is 1 if no operation succeeded, and 3 if no endpoint was reachable.";

/// `quorate bench …`
#[derive(Clone, Debug, Subcommand)]
pub enum BenchCommand {
    /// Benchmark single-key writes
    #[command(after_help = "\
Examples:
  quorate bench put --total 100000
  quorate bench put --rate 2000 --duration 30s -o json")]
    Put(LoadArgs),
    /// Benchmark single-key reads or paginated lists
    #[command(after_help = "\
Examples:
  quorate bench put --sequential --total 100000    Create the keys first
  quorate bench range --total 200000
  quorate bench range --serializable --duration 10s
  quorate bench range --limit 500 --clients 1")]
    Range(RangeArgs),
    /// Benchmark transactions
    #[command(after_help = "\
Example:
  quorate bench txn --total 100000

Each transaction compares a key's version and then writes the key. The comparison always succeeds.")]
    Txn(LoadArgs),
    /// Benchmark the delivery of watch events
    #[command(after_help = "\
Example:
  quorate bench watch --watchers 1000 --writers 10 --rate 100 --duration 10s

Every watcher receives every write. Latency is measured from sending a put to receiving its event. The run \
ends when all events have arrived.")]
    Watch(WatchArgs),
    /// Benchmark connection setup
    #[command(after_help = "\
Example:
  quorate bench connect --clients 1000 --total 1000

Each operation opens a connection, performs one small read and closes it.")]
    Connect(LoadArgs),
    /// Benchmark lease grants, renewals and revocations
    #[command(after_help = "Example:\n  quorate bench lease --renewals 20 --total 100000")]
    Lease(LeaseArgs),
    /// Simulate the load of Kubernetes API servers
    #[command(after_help = "\
Example:
  quorate bench kubernetes --nodes 5000 --duration 5m

First writes a lease, a node object and pods for each node (about 130 KiB per node). Each node then renews \
its lease every 10 s and reports its status every 5 minutes. Pods are created, updated and deleted along \
with their events, and objects are read individually and in pages. Each API server watches all changes. \
The request rate depends on --nodes, and latency is measured from each request's scheduled time.")]
    Kubernetes(KubernetesArgs),
}

/// `quorate bench kubernetes`
#[derive(Clone, Debug, Args)]
pub struct KubernetesArgs {
    /// Number of Kubernetes nodes
    #[arg(long, value_name = "N", default_value_t = 5000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub nodes: u32,
    /// Initial number of pods per node
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = clap::value_parser!(u32).range(0..=500))]
    pub pods_per_node: u32,
    /// Number of API servers, each with one watch stream
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(0..=1000))]
    pub api_servers: u32,
    /// Reuse the objects of an earlier run with the same --nodes
    #[arg(long)]
    pub filled: bool,
    /// Duration of the run
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = duration)]
    pub duration: Duration,
    #[command(flatten)]
    pub generator: GeneratorArgs,
}

/// `quorate bench watch`
#[derive(Clone, Debug, Args)]
pub struct WatchArgs {
    /// Number of streams that watch all written keys; they share the writers' connections
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub watchers: u32,
    #[command(flatten)]
    pub load: LoadArgs,
}

/// `quorate bench lease`
#[derive(Clone, Debug, Args)]
pub struct LeaseArgs {
    /// Number of renewals per lease before it is revoked
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub renewals: u32,
    #[command(flatten)]
    pub load: LoadArgs,
}

/// `quorate bench range`
#[derive(Clone, Debug, Args)]
pub struct RangeArgs {
    /// Use serializable reads, which may be stale, instead of linearizable reads
    #[arg(long)]
    pub serializable: bool,
    /// List all keys in pages of this size (0: no paging) instead of reading single keys
    #[arg(long, value_name = "KEYS")]
    pub limit: Option<u32>,
    #[command(flatten)]
    pub load: LoadArgs,
}

/// Options of the program that makes a load, whatever that is.
#[derive(Clone, Debug, Args)]
pub struct GeneratorArgs {
    #[command(flatten)]
    pub servers: ServerArgs,
    /// Number of concurrent operations (for watch: writers)
    #[arg(long, value_name = "N", visible_alias = "writers", default_value_t = 100)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    #[arg(help_heading = "Load generator options")]
    pub clients: u32,
    /// Number of connections, shared by the clients and spread across the endpoints
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    #[arg(help_heading = "Load generator options")]
    pub connections: u32,
    /// Number of load generator threads
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    #[arg(help_heading = "Load generator options")]
    pub threads: u32,
    /// Request timeout
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration)]
    #[arg(help_heading = "Load generator options")]
    pub timeout: Duration,
    /// Random seed; the same seed selects the same keys
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(help_heading = "Load generator options")]
    pub seed: u64,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    pub output: Output,
    #[command(flatten)]
    pub tls: TlsArgs,
}

/// Options of a load of one kind of operation.
#[derive(Clone, Debug, Args)]
pub struct LoadArgs {
    /// Prefix of the keys; numbered keys under it are overwritten
    #[arg(long, default_value = PREFIX)]
    pub prefix: String,
    /// Key size in bytes, without the prefix
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub key_size: u32,
    /// Value size in bytes
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = clap::value_parser!(u32).range(0..=64 << 20))]
    pub value_size: u32,
    /// Number of distinct keys
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub key_space: u64,
    /// Use keys in sequential instead of random order
    #[arg(long)]
    pub sequential: bool,
    /// Stop after this many operations [default: 10000 unless --duration is set]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub total: Option<u64>,
    /// Stop after this duration
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub duration: Option<Duration>,
    /// Operations per second, sent on a fixed schedule
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub rate: Option<u64>,
    /// Number of warm-up operations to exclude from the results
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub warm_up: u64,
    #[command(flatten)]
    pub generator: GeneratorArgs,
}

/// The number of operations without `--total` and `--duration`.
const TOTAL: u64 = 10_000;

/// Keeps the keys of a benchmark apart from those of users.
const PREFIX: &str = "/bench/";

impl LoadArgs {
    /// The keys.
    pub fn keys(&self) -> Result<KeySpace, Failure> {
        let digits = self.key_size as usize;
        let fits = 10_u64
            .checked_pow(self.key_size)
            .is_none_or(|numbers| self.key_space <= numbers);
        if !fits {
            return Err(Failure::usage(format!(
                "--key-space: {} keys do not fit in {digits} digits (--key-size)",
                self.key_space
            )));
        }
        Ok(KeySpace {
            prefix: Bytes::from(self.prefix.clone()),
            digits,
            keys: self.key_space,
            sequential: self.sequential,
        })
    }

    /// When operations are due and when they end.
    pub fn pace(&self) -> Pace {
        let total = match (self.total, self.duration) {
            (None, None) => Some(TOTAL),
            (total, _) => total,
        };
        Pace {
            rate: self.rate,
            total,
            duration: self.duration,
        }
    }
}

impl KubernetesArgs {
    /// These options in the form that the other loads have.
    pub fn load(&self) -> LoadArgs {
        LoadArgs {
            prefix: PREFIX.to_owned(),
            key_size: kubernetes::DIGITS as u32,
            value_size: kubernetes::POD_SIZE as u32,
            key_space: u64::from(self.nodes),
            sequential: false,
            total: None,
            duration: Some(self.duration),
            rate: Some(kubernetes::rate(self.nodes)),
            warm_up: 0,
            generator: self.generator.clone(),
        }
    }
}
