//! The command line of `quorate snapshot …`. Names and flags are etcdctl's and etcdutl's.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate_server::backup::Bump;

use crate::args::{ClientArgs, FormArgs};
use crate::program_name::runs_as_etcd_tool;

/// `quorate snapshot …`
#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save the state of a running member
    #[command(after_help = "\
Example:
  quorate snapshot save backup.db

The member serves meanwhile. The file gets its name when it is whole. etcd's tools read it, too.")]
    Save(SaveArgs),
    /// Check a file and show what is in it
    #[command(after_help = "Example:\n  quorate snapshot status backup.db -o json")]
    Status(StatusArgs),
    /// Restore into a directory that is removed again, to see that it works
    #[command(after_help = "Example:\n  quorate snapshot verify backup.db")]
    Verify(VerifyArgs),
    /// Make the data directory of a new cluster's member
    #[command(after_help = "\
Examples:
  quorate snapshot restore backup.db --data-dir quorate.data
  quorate snapshot restore backup.db --name n1 --data-dir n1.data \\
    --initial-cluster n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380

Run it for every member, with the same file and the same --initial-cluster. Takes snapshots of etcd 3.4 to 3.7, too. \
Where clients watch keys or remember revisions, as Kubernetes does, give --bump-revision and --mark-compacted: \
then they notice that the state is an earlier one.")]
    Restore(RestoreArgs),
}

/// `quorate snapshot save`
#[derive(Debug, Args)]
pub struct SaveArgs {
    /// Where the snapshot goes
    pub file: PathBuf,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub client: ClientArgs,
}

/// `quorate snapshot status`
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// The snapshot
    pub file: PathBuf,
    #[command(flatten)]
    pub form: FormArgs,
}

/// `quorate snapshot verify`
#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// The snapshot
    pub file: PathBuf,
    /// Take a file without a checksum, or with a wrong one
    #[arg(long)]
    pub skip_hash_check: bool,
}

/// `quorate snapshot restore`
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The snapshot, or the database in a data directory of etcd
    pub file: PathBuf,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub member: FounderArgs,
    /// Take a file without a checksum, or with a wrong one
    #[arg(long)]
    pub skip_hash_check: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub bump: BumpArgs,
    /// Where etcd's log would go. Here it is in the data directory.
    #[arg(long, hide = true)]
    pub wal_dir: Option<PathBuf>,
}

/// How the new cluster shows its clients that the state is an earlier one.
#[derive(Clone, Copy, Debug, Args)]
pub struct BumpArgs {
    /// Raise the latest revision by so much
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(i64).range(0..1 << 62), requires = "mark_compacted")]
    pub bump_revision: i64,
    /// Count all earlier revisions as compacted, so that watchers notice the restore
    #[arg(long, requires = "bump_revision")]
    pub mark_compacted: bool,
}

impl From<BumpArgs> for Bump {
    fn from(args: BumpArgs) -> Bump {
        Bump {
            revisions: args.bump_revision,
            mark_compacted: args.mark_compacted,
        }
    }
}

/// A member of a new cluster.
#[derive(Debug, Args)]
pub struct FounderArgs {
    /// The data directory to make [default: NAME.data]
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    /// The member's name, as in --initial-cluster
    #[arg(long, default_value = "default")]
    pub name: String,
    /// All members of the new cluster
    #[arg(long, default_value = "default=http://localhost:2380")]
    pub initial_cluster: String,
    /// Tells clusters with the same members apart
    #[arg(long, default_value = "etcd-cluster")]
    pub initial_cluster_token: String,
    /// The member's peer URLs [default: those in --initial-cluster]
    #[arg(long)]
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
  quorate import --from-etcd /var/lib/etcd --name n1 --data-dir /var/lib/quorate \
    --initial-cluster n1=http://10.0.0.1:2380
  quorate import --from-etcd copies/n1 --from-etcd copies/n2 --from-etcd copies/n3

Takes everything: keys with their revisions, leases, users and roles. etcd must have stopped, and its directory stays \
as it is. Give the directories of all members: the one with the most recent log is used. With one directory, take that \
of the member whose RAFT APPLIED INDEX is highest in 'etcdctl endpoint status'. The others join with empty directories.")]
pub struct ImportArgs {
    /// The data directory of a member of etcd 3.4 to 3.7; again for further members
    #[arg(long, value_name = "DIR", required = true)]
    pub from_etcd: Vec<PathBuf>,
    /// Where that member had its log [default: in its data directory]
    #[arg(long, value_name = "DIR")]
    pub wal_dir: Option<PathBuf>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub member: FounderArgs,
}
