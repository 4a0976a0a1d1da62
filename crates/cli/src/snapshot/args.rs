//! The command line of `quorate snapshot …`. Names and flags are etcdctl's and etcdutl's.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate_backup::Bump;

use super::condition::Condition;
use super::file::{KeyArg, KeyFile};
use crate::args::{ClientArgs, FormArgs};
use crate::program_name::runs_as_etcd_tool;

/// `quorate snapshot …`
#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save a snapshot of a running member
    #[command(after_help = "\
Example:
  quorate snapshot save backup.db

The member keeps serving requests. The file appears under its final name only when it is complete. etcd's \
tools can read it.")]
    Save(SaveArgs),
    /// Verify a snapshot's checksum and print a summary
    #[command(after_help = "Example:\n  quorate snapshot status backup.db -o json")]
    Status(StatusArgs),
    /// Test a snapshot by restoring it to a temporary directory
    #[command(after_help = "Example:\n  quorate snapshot verify backup.db")]
    Verify(VerifyArgs),
    /// Create a member's data directory from a snapshot
    #[command(after_help = "\
Examples:
  quorate snapshot restore backup.db --data-dir quorate.data
  quorate snapshot restore backup.db --name n1 --data-dir n1.data \\
    --initial-cluster n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380

A restore creates a new cluster. Run it for every member with the same file and the same \
--initial-cluster. Snapshots from etcd 3.4 to 3.7 are also accepted.

The revision is raised and the history is compacted, so that clients notice the restore. If clients have used an \
earlier restore of this data, give a larger --bump-revision than it had.")]
    Restore(RestoreArgs),
}

/// `quorate snapshot save`
#[derive(Debug, Args)]
pub struct SaveArgs {
    /// File to write the snapshot to
    pub file: PathBuf,
    #[command(flatten)]
    pub key: KeyFile,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub client: ClientArgs,
}

/// `quorate snapshot status`
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Snapshot file
    pub file: PathBuf,
    #[command(flatten)]
    pub key: KeyArg,
    #[command(flatten)]
    pub form: FormArgs,
}

/// `quorate snapshot verify`
#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// Snapshot file
    pub file: PathBuf,
    /// Accept a snapshot whose checksum is missing or wrong
    #[arg(long)]
    pub skip_hash_check: bool,
    #[command(flatten)]
    pub key: KeyArg,
}

/// `quorate snapshot restore`
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Snapshot file or s3://BUCKET/PATH, or the database file of an etcd data directory
    pub file: PathBuf,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub member: FounderArgs,
    /// Accept a snapshot whose checksum is missing or wrong
    #[arg(long)]
    pub skip_hash_check: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub bump: BumpArgs,
    #[command(flatten)]
    pub key: KeyArg,
    #[command(flatten)]
    pub condition: Condition,
    /// Where etcd's log would go. Here it is in the data directory.
    #[arg(long, hide = true)]
    pub wal_dir: Option<PathBuf>,
}

/// How the new cluster shows its clients that the state is an earlier one.
#[derive(Clone, Copy, Debug, Args)]
pub struct BumpArgs {
    /// Raise the revision by this amount, compact the history and end ZooKeeper and Consul sessions. 0 does none of
    /// that, so clients that keep running can miss changes [default: 1000000000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(0..1 << 62))]
    pub bump_revision: Option<i64>,
    /// Compact the history and end the sessions even with --bump-revision 0
    #[arg(long)]
    pub mark_compacted: bool,
}

impl From<BumpArgs> for Bump {
    fn from(args: BumpArgs) -> Bump {
        let mut bump = Bump::by(args.bump_revision.unwrap_or(Bump::AMOUNT));
        bump.mark_compacted |= args.mark_compacted;
        bump
    }
}

/// A member of a new cluster.
#[derive(Debug, Args)]
pub struct FounderArgs {
    /// Data directory to create [default: NAME.data]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Member name, as in --initial-cluster
    #[arg(long, default_value = "default")]
    pub name: String,
    /// Members of the new cluster, as comma-separated NAME=PEER_URL pairs
    #[arg(
        long,
        value_name = "NAME=URL,...",
        default_value = "default=http://localhost:2380"
    )]
    #[arg(help_heading = "Cluster options")]
    pub initial_cluster: String,
    /// Token that distinguishes clusters with the same members
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    #[arg(help_heading = "Cluster options")]
    pub initial_cluster_token: String,
    /// Peer URLs of this member [default: from --initial-cluster]
    #[arg(long, value_name = "URLS")]
    #[arg(help_heading = "Cluster options")]
    pub initial_advertise_peer_urls: Option<String>,
}

impl FounderArgs {
    /// The only member of a cluster that nobody will start.
    pub fn scratch(data_dir: PathBuf) -> FounderArgs {
        FounderArgs {
            data_dir: Some(data_dir),
            name: "default".to_owned(),
            initial_cluster: "default=http://localhost:2380".to_owned(),
            initial_cluster_token: String::new(),
            initial_advertise_peer_urls: None,
        }
    }

    /// The data directory to make.
    pub fn data_dir(&self) -> PathBuf {
        let given = self.data_dir.clone();
        // The server has the same default under etcd's name.
        let ending = if runs_as_etcd_tool() { "etcd" } else { "data" };
        given.unwrap_or_else(|| format!("{}.{ending}", self.name).into())
    }
}

/// `quorate import`
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate import --from-etcd default.etcd --data-dir quorate.data
  quorate import --from-etcd /var/lib/etcd --data-dir /var/lib/quorate \\
    --name n1 --initial-cluster n1=http://10.0.0.1:2380
  quorate import --from-etcd old/n1 --from-etcd old/n2 --from-etcd old/n3
  quorate import --from-zookeeper /var/lib/zookeeper --data-dir quorate.data

Stop etcd or ZooKeeper first; its directory is not modified.

From etcd, this imports keys with their revisions, leases, users and roles. From ZooKeeper, it imports nodes \
with their stats, ACLs and sequence counters, and open sessions; quotas are dropped.

If you pass the directories of all members, the one with the most recent log is used. If you pass only \
one, choose the member with the highest RAFT APPLIED INDEX in 'etcdctl endpoint status', or ZooKeeper's \
leader. Further members can then import the same directory, or join with empty data directories.")]
#[command(group(clap::ArgGroup::new("source").required(true).args(["from_etcd", "from_zookeeper"])))]
pub struct ImportArgs {
    /// Data directory of an etcd 3.4 to 3.7 member (repeatable)
    #[arg(long, value_name = "DIR")]
    pub from_etcd: Vec<PathBuf>,
    /// WAL directory of that member [default: inside its data directory]
    #[arg(long, value_name = "DIR", conflicts_with = "from_zookeeper")]
    pub wal_dir: Option<PathBuf>,
    /// dataDir of a ZooKeeper 3.4 to 3.9 server (repeatable)
    #[arg(long, value_name = "DIR")]
    pub from_zookeeper: Vec<PathBuf>,
    /// dataLogDir of that server [default: its dataDir]
    #[arg(long, value_name = "DIR", conflicts_with = "from_etcd")]
    pub data_log_dir: Option<PathBuf>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub member: FounderArgs,
}
