//! The command line of every sub-command but `serve`, whose flags are etcd's (see [`crate::flags`]). This
//! file lists the commands; the modules have their options by topic. [`parse`] reads a command line.

pub mod cluster;
pub mod completion;
pub mod connection;
pub mod keys;
pub mod leases;
pub mod local;
pub mod mirror;
pub mod parse;
pub mod rewrite;
mod suggest;
pub mod users;

use clap::{Parser, Subcommand};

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
  quorate demo                            a three-node cluster to play with
  quorate serve                           a single node on 127.0.0.1:2379
  quorate put greeting hello              write
  quorate get --prefix '' -o json         read everything
  quorate watch --prefix /jobs/           follow changes
  quorate status --endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379
  quorate endpoint health --cluster       does every member serve?
  quorate member replace n2 --name n4 --peer-urls http://10.0.0.4:2380
  quorate user add alice                  asks for a password
  quorate bench put --total 100000        how fast the cluster is

The commands of etcdctl are here under their names and with their flags. With -w \
(simple, table, json, fields, protobuf) it prints what etcdctl prints.

Exit codes:
  0  done
  1  refused or failed: the server said no, or could not start or go on
  2  wrong usage
  3  no endpoint could be reached, or no answer came in time
     (a write may have happened)
  4  get: no such key
  5  serve: this member must not run again: it was removed from the cluster,
     or its data is not what the others know of it";

/// A replicated key-value store on Raft that speaks the etcd v3 API.
#[derive(Debug, Parser)]
#[command(name = "quorate", version, after_help = EXAMPLES, disable_help_subcommand = true)]
// Of a repeated option the last one counts, as in etcdctl. Options that take several values collect them.
#[command(args_override_self = true)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// The sub-commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start a server; takes etcd's flags (quorate serve --help)
    #[command(disable_help_flag = true)]
    Serve {
        /// etcd's flags, read by [`crate::flags`].
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        flags: Vec<String>,
    },
    /// Start a cluster of real server processes on this machine and show what it does
    Demo(DemoArgs),
    /// Write a key
    #[command(after_help = "Examples:\n  quorate put greeting hello\n  quorate put config < config.json")]
    Put(PutArgs),
    /// Read a key or a range of keys
    #[command(
        after_help = "Examples:\n  quorate get greeting\n  quorate get --prefix /jobs/ --limit 10\n  quorate get a z --keys-only"
    )]
    Get(GetArgs),
    /// Delete a key or a range of keys
    #[command(after_help = "Examples:\n  quorate del greeting\n  quorate del --prefix /jobs/")]
    Del(DelArgs),
    /// Follow the changes of a key or a range of keys, until Ctrl-C
    #[command(after_help = "\
Examples:
  quorate watch greeting
  quorate watch --prefix /jobs/ --rev 1 -o json
  quorate watch --prefix /config/ -- systemctl reload app

A command is run once for each change, one after the other, and finds the change in ETCD_WATCH_REVISION, \
ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and ETCD_WATCH_VALUE, in quotes as etcdctl writes them.")]
    Watch(WatchArgs),
    /// Do several requests at once, if conditions hold, and others if not; read from standard input
    #[command(after_help = "\
Example:
  quorate txn <<'END'
  mod(\"greeting\") > \"0\"

  put greeting again
  get greeting

  put greeting \"hello there\"
  END

First the conditions, then the requests if all hold, then those if one does not, with an empty line after \
each part. A condition compares value, version, create, mod (revisions) or lease by =, !=, < or >. The \
requests are put, get and del, with the flags of these commands.")]
    Txn(keys::TxnArgs),
    /// Forget the history before a revision: reads and watches of it fail from then on
    #[command(
        visible_alias = "compact",
        after_help = "Example:\n  quorate compaction 123456"
    )]
    Compaction(keys::CompactionArgs),
    /// Grant, renew and end leases, with which keys go by themselves
    Lease {
        /// What to do with leases.
        #[command(subcommand)]
        command: LeaseCommand,
    },
    /// Hold a lock until Ctrl-C, or while a command runs
    #[command(after_help = "\
Examples:
  quorate lock backup                 prints its key when the lock is held
  quorate lock backup ./backup.sh     the lock is free when the script ends

The command finds the lock in ETCD_LOCK_KEY and ETCD_LOCK_REV, and its exit code is this one's. If the lock \
is lost while it runs, it gets SIGTERM.")]
    Lock(leases::LockArgs),
    /// Take part in an election, and lead until Ctrl-C
    #[command(after_help = "\
Examples:
  quorate elect scheduler n1          prints key and proposal when elected
  quorate elect scheduler --listen    shows each one who is elected")]
    Elect(leases::ElectArgs),
    /// Show each endpoint's member, role, term and indexes, and who is behind
    Status(ClientArgs),
    /// Show health, status and hash of each endpoint
    Endpoint {
        /// What to show.
        #[command(subcommand)]
        command: EndpointCommand,
    },
    /// Show and change the cluster's members
    Member {
        /// What to do with members.
        #[command(subcommand)]
        command: MemberCommand,
    },
    /// Let another member lead
    #[command(after_help = "Example:\n  quorate move-leader n2")]
    MoveLeader(MemberArgs),
    /// Give back the space that deleted and compacted keys took
    #[command(after_help = "\
Example:
  quorate defrag --cluster

A server of Quorate gives space back by itself. One of etcd does not, and answers nobody meanwhile.")]
    Defrag(cluster::EndpointArgs),
    /// Copy keys to another cluster, and every change as it comes, until Ctrl-C
    #[command(after_help = "\
Examples:
  quorate make-mirror 10.1.0.1:2379
  quorate make-mirror 10.1.0.1:2379 --prefix /app/ --dest-prefix /copy/app/

What the other cluster has under these names is overwritten, and nothing else there is deleted. Leases are \
not copied.")]
    MakeMirror(mirror::MirrorArgs),
    /// Show and end the cluster's alarms
    Alarm {
        /// What to do with alarms.
        #[command(subcommand)]
        command: AlarmCommand,
    },
    /// Prepare a cluster of etcd for an older version
    Downgrade {
        /// What to do.
        #[command(subcommand)]
        command: DowngradeCommand,
    },
    /// Check whether a cluster keeps up with a given load
    Check {
        /// What to check.
        #[command(subcommand)]
        command: CheckCommand,
    },
    /// Show and change who may use the cluster
    User {
        /// What to do with users.
        #[command(subcommand)]
        command: users::UserCommand,
    },
    /// Show and change what users may do
    Role {
        /// What to do with roles.
        #[command(subcommand)]
        command: users::RoleCommand,
    },
    /// Switch users and roles on and off
    #[command(after_help = users::FIRST_STEPS)]
    Auth {
        /// What to do.
        #[command(subcommand)]
        command: users::AuthCommand,
    },
    /// Make and renew the certificates of a cluster
    Cert {
        /// What to do with certificates.
        #[command(subcommand)]
        command: CertCommand,
    },
    /// Save the state of a cluster, and begin a new cluster with it
    Snapshot {
        /// What to do with snapshots.
        #[command(subcommand)]
        command: crate::snapshot::args::SnapshotCommand,
    },
    /// Look into the backups of `serve --backup-to`
    Backup {
        /// What to do with backups.
        #[command(subcommand)]
        command: crate::backup::BackupCommand,
    },
    /// Begin a new cluster with the state of any moment in a backup
    Restore(crate::backup::RestoreArgs),
    /// Take over the data of etcd
    Import(crate::snapshot::args::ImportArgs),
    /// Move from a cluster of etcd that goes on meanwhile
    Migrate(crate::migrate::args::MigrateArgs),
    /// Make a new cluster out of one member's data, when a majority is lost for good
    Recover(RecoverArgs),
    /// Measure how fast a cluster of the etcd v3 API answers
    #[command(after_help = crate::bench::args::EXAMPLES)]
    Bench {
        /// What to measure.
        #[command(subcommand)]
        command: crate::bench::args::BenchCommand,
    },
    /// Look into a data directory
    Debug {
        /// What to look at.
        #[command(subcommand)]
        command: DebugCommand,
    },
    /// Show the options that go with every command that asks a cluster
    Options,
    /// Print the version
    Version,
    /// Print a completion script for a shell
    #[command(
        alias = "completion",
        after_help = "Example:\n  quorate completions bash > /etc/bash_completion.d/quorate"
    )]
    Completions {
        /// The shell.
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
