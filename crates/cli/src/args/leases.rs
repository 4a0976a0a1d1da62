//! The command lines of `lease`, `lock` and `elect`. Names and flags are etcdctl's.

use std::ffi::OsString;

use clap::{Args, Subcommand};

use super::ClientArgs;

/// `quorate lease …`
#[derive(Debug, Subcommand)]
pub enum LeaseCommand {
    /// Create a lease
    #[command(after_help = "\
Example:
  quorate lease grant 60
  quorate put /up/n1 yes --lease 2f1c

The first command prints the lease ID, here 2f1c. Keys attached to a lease are deleted when it expires or \
is revoked.")]
    Grant(GrantArgs),
    /// Revoke a lease and delete its keys
    #[command(after_help = "Example:\n  quorate lease revoke 2f1c")]
    Revoke(LeaseArgs),
    /// Show a lease's remaining time to live
    #[command(after_help = "Example:\n  quorate lease timetolive 2f1c --keys")]
    Timetolive(TimeToLiveArgs),
    /// List the leases
    #[command(after_help = "Examples:\n  quorate lease list\n  quorate lease list --verbose")]
    List(ListArgs),
    /// Keep renewing a lease until interrupted
    #[command(after_help = "\
Examples:
  quorate lease keep-alive 2f1c
  quorate lease keep-alive 2f1c --once

The exit code is 1 if the lease has expired or was revoked.")]
    KeepAlive(KeepAliveArgs),
}

/// `quorate lease grant`
#[derive(Debug, Args)]
pub struct GrantArgs {
    /// Time to live in seconds; the server may raise it to its minimum
    #[arg(allow_negative_numbers = true)]
    pub ttl: i64,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `quorate lease revoke`
#[derive(Debug, Args)]
pub struct LeaseArgs {
    /// Lease ID: hexadecimal, or decimal if it has more than 16 digits
    #[arg(value_name = "ID", value_parser = lease_id)]
    pub lease: i64,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `quorate lease timetolive`
#[derive(Debug, Args)]
pub struct TimeToLiveArgs {
    /// Also list the attached keys
    #[arg(long)]
    pub keys: bool,
    #[command(flatten)]
    pub of: LeaseArgs,
}

/// `quorate lease list`
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Also show each lease's remaining time, client and keys (needs root)
    #[arg(long)]
    pub verbose: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `quorate lease keep-alive`
#[derive(Debug, Args)]
pub struct KeepAliveArgs {
    /// Renew the lease once and exit
    #[arg(long)]
    pub once: bool,
    #[command(flatten)]
    pub of: LeaseArgs,
}

/// `quorate lock`
#[derive(Debug, Args)]
pub struct LockArgs {
    /// Lock name
    pub name: OsString,
    /// Command to run while holding the lock, with its arguments
    #[arg(trailing_var_arg = true)]
    pub command: Vec<OsString>,
    /// Seconds until the lock is released if this process dies
    #[arg(long, default_value_t = 10, allow_negative_numbers = true)]
    pub ttl: i64,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `quorate elect`
#[derive(Debug, Args)]
pub struct ElectArgs {
    /// Election name
    pub name: OsString,
    /// Value to publish if this candidate is elected
    #[arg(required_unless_present = "listen", conflicts_with = "listen")]
    pub proposal: Option<OsString>,
    /// Observe the election instead of campaigning
    #[arg(short, long)]
    pub listen: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// A lease ID. etcdctl prints a negative one with a sign, and this program in two's complement.
pub fn lease_id(text: &str) -> Result<i64, String> {
    i64::from_str_radix(text, 16)
        .ok()
        .or_else(|| super::values::id(text).map(u64::cast_signed))
        .or_else(|| text.parse().ok())
        .ok_or_else(|| {
            "expected a hexadecimal lease ID such as 2f1c, or a decimal one from JSON output".to_owned()
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_printed_lease_id_is_accepted() {
        for id in [1, i64::MAX, -1, i64::MIN, 0xe0 << 56] {
            assert_eq!(lease_id(&format!("{id:016x}")), Ok(id));
        }
        assert_eq!(lease_id("-1f"), Ok(-31));
        for id in [i64::MAX, i64::MIN] {
            assert_eq!(lease_id(&id.to_string()), Ok(id));
        }
        assert!(lease_id("f0000000000000000").is_err());
    }
}
