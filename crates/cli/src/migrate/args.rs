//! The command line of `quorate migrate`.

use clap::Args;

use crate::args::TlsArgs;

/// `quorate migrate`
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  quorate migrate --from 10.0.0.1:2379,10.0.0.2:2379 -- \\
    --name n1 --data-dir /var/lib/quorate \\
    --initial-cluster n1=http://10.0.1.1:2380 \\
    --listen-peer-urls http://10.0.1.1:2380 \\
    --listen-client-urls http://10.0.1.1:2379 \\
    --advertise-client-urls http://10.0.1.1:2379

Copies the etcd cluster with its revisions and then replicates its changes. Clients can use the new \
address immediately; until the switchover, their connections are forwarded to etcd.

When the copy is ready, press Enter or send SIGUSR1 to switch over. etcd then rejects writes, and this \
process continues as 'quorate serve' with the flags after --, even if its terminal is closed.

For a multi-member cluster, run the command for each member with the same --initial-cluster, and trigger \
the switchover on one of them once all are ready. If the command exits before the switchover, run it \
again; no data is lost.")]
pub struct MigrateArgs {
    /// Client URLs of the source cluster (etcd 3.4 to 3.7)
    #[arg(long, value_name = "URL,...", value_delimiter = ',', required = true)]
    pub from: Vec<String>,
    /// Switch over as soon as the copy is complete
    #[arg(long)]
    pub switch: bool,
    /// Switch over once this file exists. With --initial-cluster-state=existing, only run the member
    #[arg(long, value_name = "FILE", conflicts_with = "switch")]
    pub switch_if: Option<std::path::PathBuf>,
    #[command(flatten)]
    pub tls: TlsArgs,
    /// Flags of the new member, as for 'quorate serve'
    #[arg(last = true, value_name = "FLAG")]
    pub serve: Vec<String>,
}
