//! The command lines of `cert`, `recover`, `demo` and `debug`, which work on this machine alone.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::snapshot::args::BumpArgs;

/// `quorate cert …`
#[derive(Debug, Subcommand)]
pub enum CertCommand {
    /// Create a CA, and certificates for members and clients
    #[command(after_help = "\
Example:
  quorate cert create certs --member n1=10.0.0.1,n1.example --client backup")]
    Create {
        /// Directory to write the certificates and keys to
        dir: PathBuf,
        #[command(flatten)]
        holders: CertHolders,
        /// Validity period in days
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
        days: u32,
    },
    /// Issue certificates for additional members and clients
    #[command(after_help = "Example:\n  quorate cert add certs --member n4=10.0.0.4")]
    Add {
        /// Directory created by 'quorate cert create'
        dir: PathBuf,
        #[command(flatten)]
        holders: CertHolders,
        /// Validity period in days
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
        days: u32,
    },
    /// Reissue certificates with new keys
    #[command(after_help = "Examples:\n  quorate cert renew certs\n  quorate cert renew certs n2")]
    Renew {
        /// Directory created by 'quorate cert create'
        dir: PathBuf,
        /// Members or clients whose certificates to renew [default: all]
        names: Vec<String>,
        /// Validity period in days
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
        days: u32,
    },
}

/// Who gets a certificate.
#[derive(Debug, Args)]
pub struct CertHolders {
    /// Issue a member certificate for these IP addresses and host names (repeatable)
    #[arg(long, value_name = "NAME=HOST,...")]
    pub member: Vec<String>,
    /// Issue a client certificate with this common name (repeatable)
    #[arg(long, value_name = "NAME")]
    pub client: Vec<String>,
}

/// `quorate debug …`
#[derive(Debug, Subcommand)]
pub enum DebugCommand {
    /// Run a step of the Helm chart's Jobs
    Chart {
        /// The step.
        #[command(subcommand)]
        command: crate::chart::ChartCommand,
    },
    /// Print the write-ahead log without modifying it
    #[command(after_help = "Example:\n  quorate debug log quorate.data")]
    Log {
        /// Data directory of a server
        dir: PathBuf,
    },
}

/// `quorate recover`
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate recover --data-dir n1.data --dry-run
  quorate recover --data-dir n1.data --keep-members

Turns the data directory of a surviving member into a new single-member cluster. Stop the server first. \
The command shows what the directory contains and asks you to confirm with the cluster ID.

Writes that are missing from this member's log are lost permanently, even if they were acknowledged. Without \
--keep-members, the other members must be added again with empty data directories.

The revision is raised and the history is compacted, so that clients notice the loss. If you need that history \
and have no backup, copy the directory first.")]
pub struct RecoverArgs {
    /// Data directory of a surviving member
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Show what would be done without changing anything
    #[arg(long, conflicts_with = "confirm")]
    pub dry_run: bool,
    /// Skip the prompt by giving the current cluster ID, in hexadecimal
    #[arg(long, value_name = "CLUSTER_ID", value_parser = cluster_id)]
    pub confirm: Option<u64>,
    /// Keep places for the other members, so that they rejoin by themselves
    #[arg(long)]
    pub keep_members: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub bump: BumpArgs,
}

/// `quorate demo`
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  quorate demo
  quorate demo --nodes 5 --base-port 12379 --data-dir /tmp/five
  quorate demo --tls --data-dir /tmp/secure

Each node is a server process. Client ports start at --base-port and are 100 apart; a node's peer port is \
its client port plus 1. A node that is killed restarts automatically. Ctrl-C stops all nodes, and the next \
run reuses the data in --data-dir.

The demo prints the address of a web console, whose buttons kill, pause, isolate and restart nodes.")]
pub struct DemoArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 3, default_value_if("witness", "true", "2"), value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    /// Run two nodes, or an even --nodes, with a witness on --base-port + 4
    #[arg(long)]
    pub witness: bool,
    /// Directory for the nodes' data and logs
    #[arg(long, value_name = "DIR", default_value = "quorate-demo.data")]
    pub data_dir: PathBuf,
    /// Client port of the first node
    #[arg(long, value_name = "PORT", default_value_t = 2379, value_parser = clap::value_parser!(u16).range(1..=64_000))]
    pub base_port: u16,
    /// Seconds to wait before restarting a node that has exited
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    pub restart_after: u64,
    /// Port of the web console; 0 for any [default: --base-port + 2, if free]
    #[arg(long, value_name = "PORT")]
    pub console_port: Option<u16>,
    /// Generate certificates and use TLS for all connections
    #[arg(long)]
    pub tls: bool,
    /// Also serve ZooKeeper clients, on each node's client port + 3
    #[arg(long)]
    pub zookeeper: bool,
    /// Also serve Consul clients, on PORT and up [default: 8500]
    #[arg(long, value_name = "PORT", num_args = 0..=1, default_missing_value = "8500", value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub consul: Option<u16>,
}

impl DemoArgs {
    /// What the URLs begin with.
    pub fn scheme(&self) -> &'static str {
        if self.tls { "https" } else { "http" }
    }
}

/// Parses a cluster's id.
pub fn cluster_id(text: &str) -> Result<u64, String> {
    super::values::id(text)
        .ok_or_else(|| "expected a hexadecimal cluster ID such as 19645c079e331021".to_owned())
}
