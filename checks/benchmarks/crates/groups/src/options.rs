//! The command line.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum, value_parser};

/// Many Raft groups on three host processes, with fsync, a heartbeat of 100 ms and an election timeout of 1 s.
#[derive(Debug, Parser)]
#[command(name = "checks/benchmarks/groups")]
pub struct Options {
    /// What to measure
    #[arg(long, value_delimiter = ',', default_value = "scale,writes")]
    pub parts: Vec<Part>,
    /// The systems to measure; `writes` compares the first with each of the others
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "quorate,dragonboat,dragonboat-tuned"
    )]
    pub systems: Vec<System>,
    /// Numbers of groups [default: 100,1000,10000 for `scale`; 48,1000 for `writes`]
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u64).range(3..))]
    groups: Vec<u64>,
    /// `scale`: seconds without writes before the idle measurement and each fault [default: 5; 25 for
    /// dragonboat, whose groups become quiescent after 20]
    #[arg(long, value_parser = seconds)]
    settle: Option<Duration>,
    /// `scale`: seconds over which idle CPU is measured
    #[arg(long, value_parser = seconds, default_value = "10")]
    pub idle: Duration,
    /// `writes`: numbers of outstanding writes per host
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u64).range(1..), default_value = "16,1024")]
    pub clients: Vec<u64>,
    /// `writes`: seconds of load before each measurement
    #[arg(long, value_parser = seconds, default_value = "2")]
    pub warm_up: Duration,
    /// `writes`: seconds of each measurement
    #[arg(long, value_parser = seconds, default_value = "5")]
    pub seconds: Duration,
    /// `writes`: how often each system is measured, on a new cluster each time
    #[arg(long, value_parser = value_parser!(u32).range(1..), default_value = "3")]
    pub rounds: u32,
    /// `writes`: a profiler that runs host 1, split at spaces, such as "perf record -g -o perf.data --"
    #[arg(long)]
    pub wrap: Option<String>,
    /// Seconds after which a step, and with it the case, fails
    #[arg(long, value_parser = seconds, default_value = "60")]
    pub timeout: Duration,
    /// MiB of resident memory of one host above which the case fails
    #[arg(long, default_value = "3072")]
    pub max_memory: u32,
    /// Where the hosts keep their data; not a tmpfs, where fsync is free [default: in cargo's target directory]
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Keep the data and the logs of the hosts
    #[arg(long)]
    pub keep: bool,
    #[command(subcommand)]
    pub role: Option<Role>,
}

impl Options {
    pub fn groups(&self, part: Part) -> &[u64] {
        match part {
            _ if !self.groups.is_empty() => &self.groups,
            Part::Scale => &[100, 1000, 10_000],
            Part::Writes => &[48, 1000],
        }
    }

    pub fn settle(&self, system: System) -> Duration {
        let default = if system.is_quorate() { 5 } else { 25 };
        self.settle.unwrap_or(Duration::from_secs(default))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Part {
    /// Creation, idle resources and, for Quorate, failover and restart
    Scale,
    /// CPU time, throughput and latency of 16-byte writes
    Writes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum System {
    /// Quorate with its clients on the node's `Executor`
    Quorate,
    /// Quorate with its clients on a multi-threaded tokio runtime
    QuorateTokio,
    /// dragonboat with its default log and workers
    Dragonboat,
    /// dragonboat with one log shard and one worker of each kind, which suits few cores
    DragonboatTuned,
}

impl System {
    pub fn is_quorate(self) -> bool {
        matches!(self, System::Quorate | System::QuorateTokio)
    }
}

impl fmt::Display for System {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            self.to_possible_value()
                .expect("no variant is skipped")
                .get_name(),
        )
    }
}

#[derive(Debug, Subcommand)]
pub enum Role {
    /// One Quorate host, started by the harness
    #[command(hide = true)]
    Host(HostOptions),
}

#[derive(Debug, Args)]
pub struct HostOptions {
    /// This host's position in `--peers`, from 1
    #[arg(long)]
    pub id: u64,
    #[arg(long)]
    pub dir: PathBuf,
    #[arg(long, value_delimiter = ',')]
    pub peers: Vec<SocketAddr>,
    #[arg(long)]
    pub groups: u64,
    /// Run the clients on a runtime of their own
    #[arg(long)]
    pub tokio: bool,
}

fn seconds(text: &str) -> anyhow::Result<Duration> {
    Ok(Duration::try_from_secs_f64(text.parse()?)?)
}
