//! The command line of every sub-command but `serve`, whose flags are etcd's (see [`crate::flags`]). This
//! file lists the commands; the modules have their options by topic. [`parse`] reads a command line.

pub mod cluster;
pub mod completion;
pub mod connection;
pub mod help;
pub mod keys;
pub mod leases;
pub mod local;
pub mod mirror;
pub mod parse;
pub mod repeated;
pub mod rewrite;
mod suggest;
pub mod users;
pub mod values;

use clap::{Parser, Subcommand};

use crate::admin;
pub use cluster::{
    AddArgs, AlarmCommand, CheckCommand, DowngradeCommand, EndpointCommand, MemberArgs, MemberCommand,
    ReplaceArgs, UpdateArgs,
};
pub use connection::{
    ClientArgs, Form, FormArgs, LoginArgs, Output, Secret, ServerArgs, TlsArgs, WriteOut, duration,
};
pub use keys::{DelArgs, GetArgs, KeyArgs, PutArgs, WatchArgs};
pub use leases::LeaseCommand;
pub use local::{CertCommand, CertHolders, DebugCommand, DemoArgs, RecoverArgs, cluster_id};
pub use suggest::explain_number;

const EXAMPLES: &str = "\
Examples:
  quorate demo                         Run a local three-node cluster
  quorate serve                        Run a single node on 127.0.0.1:2379
  quorate put greeting hello           Write a key
  quorate get --prefix '' -o json      Read all keys
  quorate endpoint health --cluster    Check every member

Run 'quorate <COMMAND> --help' for a command's options and examples. Commands that also exist in etcdctl \
have the same names and flags, and -w selects etcdctl's output formats.

Exit codes:
  0  Success
  1  The request was rejected, or the command failed
  2  Invalid usage
  3  No endpoint was reachable, or the request timed out
     (a write may have been applied)
  4  get: the key does not exist
  5  serve: do not restart this member; it was removed from the cluster,
     or its data directory does not match what its peers have recorded";

/// A Raft-based key-value store that implements the etcd v3 API.
#[derive(Debug, Parser)]
#[command(name = "quorate", version, after_help = EXAMPLES, disable_help_subcommand = true)]
pub struct Cli {
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// The sub-commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a server
    #[command(disable_help_flag = true)]
    Serve {
        /// Server flags, as for etcd
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        flags: Vec<String>,
    },
    /// Run a local cluster and show its status live
    Demo(DemoArgs),
    /// Write a key
    #[command(after_help = "\
Examples:
  quorate put greeting hello
  quorate put config < config.json")]
    Put(PutArgs),
    /// Read a key or a range of keys
    #[command(after_help = "\
Examples:
  quorate get greeting
  quorate get --prefix /jobs/ --limit 10
  quorate get a z --keys-only")]
    Get(GetArgs),
    /// Delete a key or a range of keys
    #[command(after_help = "\
Examples:
  quorate del greeting
  quorate del --prefix /jobs/ --dry-run
  quorate del --prefix /jobs/")]
    Del(DelArgs),
    /// Watch a key or a range of keys for changes
    #[command(after_help = "\
Examples:
  quorate watch greeting
  quorate watch --prefix /jobs/ --rev 1 -o json
  quorate watch --prefix /config/ -- systemctl reload app

The watch runs until it is interrupted. COMMAND runs once per event, sequentially, with \
ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and ETCD_WATCH_VALUE set. The last three are \
quoted, as in etcdctl.")]
    Watch(WatchArgs),
    /// Run a transaction read from standard input
    #[command(after_help = "\
Example:
  quorate txn <<'END'
  mod(\"greeting\") > \"0\"

  put greeting again
  get greeting

  put greeting \"hello there\"
  END

The input has three sections, each ended by an empty line: the conditions, the requests to run if all \
conditions are true, and the requests to run otherwise. A condition compares a key's value, version, \
create (revision), mod (revision) or lease using =, !=, < or >. A request is a put, get or del command \
with its usual options.")]
    Txn(keys::TxnArgs),
    /// Discard the history before a revision
    #[command(
        visible_alias = "compact",
        after_help = "\
Example:
  quorate compaction 123456

Reads and watches at earlier revisions fail afterwards."
    )]
    Compaction(keys::CompactionArgs),
    /// Manage leases
    Lease {
        /// What to do with leases.
        #[command(subcommand)]
        command: LeaseCommand,
    },
    /// Acquire a distributed lock
    #[command(after_help = "\
Examples:
  quorate lock backup                 Hold the lock until interrupted
  quorate lock backup ./backup.sh     Hold the lock while the script runs

Without COMMAND, the lock's key is printed once it is acquired. COMMAND runs with ETCD_LOCK_KEY and \
ETCD_LOCK_REV set, and its exit code is passed on. It receives SIGTERM if the lock is lost.")]
    Lock(leases::LockArgs),
    /// Campaign in a leader election, or observe one
    #[command(after_help = "\
Examples:
  quorate elect scheduler n1          Campaign, then lead until interrupted
  quorate elect scheduler --listen    Print each new leader")]
    Elect(leases::ElectArgs),
    /// Show who holds each lock and who waits for it
    Locks(admin::locks::Args),
    /// List Consul services, their instances and checks
    Services(admin::services::Args),
    /// Register the services in a Consul agent's files
    Register(crate::register::Args),
    /// Show the role, term, lag and size of members
    #[command(after_help = crate::client::endpoints::STATUS_HELP)]
    Status(cluster::EndpointArgs),
    /// Check the cluster for problems and suggest fixes
    Doctor(admin::doctor::Args),
    /// Show the busiest prefixes and clients, and lagging watchers
    Top(admin::top::Args),
    /// Show elections, membership changes and other events
    Events(admin::events::Args),
    /// Verify the data of all members, and repair damage
    Scrub(admin::scrub::Args),
    /// Show what fills the store, by prefix
    Du(admin::du::Args),
    /// Show the changes of a key or prefix
    History(admin::history::Args),
    /// Restore a prefix to an earlier state in the live cluster
    Revert(admin::revert::Args),
    /// Serve the web console locally with your credentials
    Ui(crate::ui::Args),
    /// Check the health, status or data hash of endpoints
    Endpoint {
        /// What to show.
        #[command(subcommand)]
        command: EndpointCommand,
    },
    /// List, add, remove and replace members
    Member {
        /// What to do with members.
        #[command(subcommand)]
        command: MemberCommand,
    },
    /// Transfer leadership to another member
    #[command(after_help = "Example:\n  quorate move-leader n2")]
    MoveLeader(MemberArgs),
    /// Release the disk space of deleted and compacted keys
    #[command(after_help = "\
Example:
  quorate defrag --cluster

Endpoints are defragmented one at a time. A Quorate server keeps serving, and also releases space \
automatically. An etcd server blocks requests while it is defragmented.")]
    Defrag(cluster::EndpointArgs),
    /// Continuously replicate keys to another cluster
    #[command(after_help = "\
Examples:
  quorate make-mirror 10.1.0.1:2379
  quorate make-mirror 10.1.0.1:2379 --prefix /app/ --dest-prefix /copy/app/

Runs until it is interrupted. Destination keys with the same names are overwritten; other keys are left \
unchanged. Leases are not copied.")]
    MakeMirror(mirror::MirrorArgs),
    /// List and clear alarms
    Alarm {
        /// What to do with alarms.
        #[command(subcommand)]
        command: AlarmCommand,
    },
    /// Manage the witness of two or four members
    Witness {
        /// What to do.
        #[command(subcommand)]
        command: admin::witness::Command,
    },
    /// Show or finalize a rolling upgrade
    Upgrade {
        /// What to do.
        #[command(subcommand)]
        command: admin::upgrade::Command,
    },
    /// Prepare an etcd cluster for a downgrade
    Downgrade {
        /// What to do.
        #[command(subcommand)]
        command: DowngradeCommand,
    },
    /// Run etcdctl's performance and memory checks
    Check {
        /// What to check.
        #[command(subcommand)]
        command: CheckCommand,
    },
    /// Manage users
    User {
        /// What to do with users.
        #[command(subcommand)]
        command: users::UserCommand,
    },
    /// Manage roles and their permissions
    Role {
        /// What to do with roles.
        #[command(subcommand)]
        command: users::RoleCommand,
    },
    /// Enable or disable authentication
    #[command(after_help = users::FIRST_STEPS)]
    Auth {
        /// What to do.
        #[command(subcommand)]
        command: users::AuthCommand,
    },
    /// Create and renew TLS certificates
    Cert {
        /// What to do with certificates.
        #[command(subcommand)]
        command: CertCommand,
    },
    /// Save, inspect and restore snapshots
    Snapshot {
        /// What to do with snapshots.
        #[command(subcommand)]
        command: crate::snapshot::args::SnapshotCommand,
    },
    /// Inspect, verify and prune continuous backups
    Backup {
        /// What to do with backups.
        #[command(subcommand)]
        command: crate::backup::BackupCommand,
    },
    /// Restore a continuous backup to a point in time
    Restore(crate::backup::RestoreArgs),
    /// Import the data directory of a stopped etcd or ZooKeeper
    Import(crate::snapshot::args::ImportArgs),
    /// Write a snapshot's ZooKeeper tree in ZooKeeper's format
    Export(crate::snapshot::export::Args),
    /// Migrate from a running etcd cluster
    Migrate(crate::migrate::args::MigrateArgs),
    /// Rebuild a cluster after permanent loss of quorum
    Recover(RecoverArgs),
    /// Save what is intact in a single member's damaged data
    Salvage(crate::salvage::SalvageArgs),
    /// Show what kept data has that the cluster lacks
    Diff(crate::diff::Args),
    /// Benchmark a cluster that serves the etcd v3 API
    #[command(after_help = crate::bench::args::EXAMPLES)]
    Bench {
        /// What to measure.
        #[command(subcommand)]
        command: crate::bench::args::BenchCommand,
    },
    /// Inspect a data directory, or run a step of the Helm chart
    Debug {
        /// What to look at.
        #[command(subcommand)]
        command: DebugCommand,
    },
    /// List the global options of the client commands
    Options,
    /// Print the version
    Version,
    /// Generate a shell completion script
    #[command(
        alias = "completion",
        after_help = "Example:\n  quorate completions bash > /etc/bash_completion.d/quorate"
    )]
    Completions {
        /// Shell to generate the script for
        shell: clap_complete::Shell,
    },
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_commands_are_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn serve_takes_any_flag_untouched() {
        let cli = Cli::parse_from(["quorate", "serve", "-name=n1", "--help", "-x", "--", "y"]);
        let Command::Serve { flags } = cli.command else {
            panic!("serve")
        };
        assert_eq!(flags, ["-name=n1", "--help", "-x", "--", "y"]);
    }
}
