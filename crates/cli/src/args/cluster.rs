//! The command lines of `member`, `endpoint`, `alarm`, `downgrade` and `check`. Names and flags are
//! etcdctl's, but a member may also be given by its name.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use super::keys::ConsistencyArgs;
use super::{ClientArgs, ServerArgs, TlsArgs};
use crate::urls::Url;

/// `quorate member …`
#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// List the members
    List(MemberListArgs),
    /// Add a member and print the settings to start it with
    #[command(after_help = "\
Examples:
  quorate member add n4 --peer-urls http://10.0.0.4:2380
  quorate member add n4 --peer-urls http://10.0.0.4:2380 --learner

Without --learner, the member is listed as a voter immediately and starts voting once it has caught up. A \
learner does not vote until you run 'quorate member promote'.")]
    Add(AddArgs),
    /// Remove a member permanently
    #[command(after_help = "\
Example:
  quorate member remove n2

The removed member shuts down, and its ID is never reused.")]
    Remove(MemberArgs),
    /// Promote a learner that has caught up to a voter
    #[command(after_help = "Example:\n  quorate member promote n4")]
    Promote(MemberArgs),
    /// Change a member's peer URLs
    #[command(after_help = "Example:\n  quorate member update n2 --peer-urls http://10.0.0.22:2380")]
    Update(UpdateArgs),
    /// Replace a member without downtime
    #[command(after_help = "\
Examples:
  quorate member replace n2 --name n4 --peer-urls http://10.0.0.4:2380 --dry-run
  quorate member replace n2 --name n4 --peer-urls http://10.0.0.4:2380

Adds the new member as a learner, prints the command to start it, waits until it has caught up, promotes \
it and removes the old member. The cluster keeps its quorum at every step. It is safe to interrupt the \
command; run it again to resume.")]
    Replace(ReplaceArgs),
    /// Add and remove members until the cluster matches a list
    #[command(after_help = "\
Example:
  quorate member sync n1=http://n1:2380,n2=http://n2:2380,n3=http://n3:2380

A member matches an entry if it has its name or peer URL. Missing members are added first; start them \
meanwhile. The other members are removed once all listed members have started and a majority of them votes. \
The command waits for a quorum, and is safe to interrupt and to repeat. Do not run it with two different lists at once.")]
    Sync(SyncArgs),
}

/// `quorate member add`
#[derive(Debug, Args)]
pub struct AddArgs {
    /// Name of the new member
    pub name: String,
    /// Comma-separated peer URLs of the new member
    #[arg(long, value_name = "URLS", required = true, value_delimiter = ',')]
    pub peer_urls: Vec<String>,
    /// Add the member as a non-voting learner
    #[arg(long)]
    pub learner: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `quorate member remove` and `promote`
#[derive(Debug, Args)]
pub struct MemberArgs {
    /// Member name or hexadecimal ID
    pub member: String,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `quorate member update`
#[derive(Debug, Args)]
pub struct UpdateArgs {
    /// Member name or hexadecimal ID
    pub member: String,
    /// Comma-separated new peer URLs
    #[arg(long, value_name = "URLS", required = true, value_delimiter = ',')]
    pub peer_urls: Vec<String>,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `quorate member replace`
#[derive(Debug, Args)]
pub struct ReplaceArgs {
    /// Name or hexadecimal ID of the member to replace
    pub old: String,
    /// Name of the new member
    #[arg(long)]
    pub name: String,
    /// Comma-separated peer URLs of the new member
    #[arg(long, value_name = "URLS", required = true, value_delimiter = ',')]
    pub peer_urls: Vec<String>,
    /// Show the steps without changing anything
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `quorate member sync`
#[derive(Debug, Args)]
pub struct SyncArgs {
    /// Desired members, as in --initial-cluster
    #[arg(value_name = "NAME=URL,...", required = true, value_delimiter = ',', value_parser = named_url)]
    pub members: Vec<(String, String)>,
    /// Previous list. Only remove the members that were dropped from it, and do not contact the cluster if
    /// there are none
    #[arg(long, value_name = "NAME=URL,...", value_delimiter = ',', value_parser = named_url)]
    pub shrink_from: Vec<(String, String)>,
    /// Give up after this time
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = super::duration)]
    pub timeout: Duration,
    #[command(flatten)]
    pub client: ClientArgs,
}

fn named_url(text: &str) -> Result<(String, String), String> {
    let entry = text.trim().split_once('=').filter(|(name, _)| !name.is_empty());
    let (name, url) = entry.ok_or("expected NAME=PEER_URL")?;
    let url = Url::parse_with_sockets(url).map_err(|error| error.to_string())?;
    Ok((name.to_owned(), url.to_string()))
}

/// `quorate member list`
#[derive(Debug, Args)]
pub struct MemberListArgs {
    #[command(flatten)]
    pub consistency: ConsistencyArgs,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `quorate endpoint …`
#[derive(Debug, Subcommand)]
pub enum EndpointCommand {
    /// Check the health of each endpoint
    #[command(after_help = "\
Examples:
  quorate endpoint health --cluster
  quorate endpoint health -o json

An endpoint is healthy if it serves a linearizable read and reports no alarm. The exit code is 1 if an \
endpoint is unhealthy, and 3 if one is unreachable.")]
    Health(EndpointArgs),
    /// Check that each endpoint is running, without logging in
    #[command(after_help = "\
Example:
  quorate endpoint live --endpoints 127.0.0.1:2379

Requests /livez, which needs neither a user nor a quorum. The container image uses this as its health check. \
The exit code is 1 if the check fails, and 3 if an endpoint is unreachable.")]
    Live(LiveArgs),
    /// Show the role, term and lag of each endpoint
    #[command(after_help = "Example:\n  quorate endpoint status --cluster -w table")]
    Status(EndpointArgs),
    /// Print a hash of each endpoint's key-value data
    #[command(after_help = "\
Example:
  quorate endpoint hashkv --cluster

Members with identical data have the same hash at the same revision.")]
    Hashkv(HashArgs),
}

/// `quorate endpoint health` and `status`, and `quorate defrag`
#[derive(Debug, Args)]
pub struct EndpointArgs {
    /// Use all members of the cluster instead of only --endpoints
    #[arg(long)]
    pub cluster: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `quorate endpoint live`
#[derive(Debug, Args)]
pub struct LiveArgs {
    #[command(flatten)]
    pub servers: ServerArgs,
    #[command(flatten)]
    pub tls: TlsArgs,
}

/// `quorate endpoint hashkv`
#[derive(Debug, Args)]
pub struct HashArgs {
    /// Revision to hash at (0: each endpoint's latest revision)
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    #[arg(value_parser = super::values::revision)]
    pub rev: i64,
    #[command(flatten)]
    pub of: EndpointArgs,
}

/// `quorate alarm …`
#[derive(Debug, Subcommand)]
pub enum AlarmCommand {
    /// List active alarms
    #[command(after_help = "\
While NOSPACE is active, puts and new leases are rejected. While CORRUPT is active, all changes to keys, lease \
grants and revocations, and compactions are rejected. Changes to users and roles still work, and so do reads \
unless the member's store is disputed.")]
    List(ClientArgs),
    /// Clear all alarms
    #[command(after_help = "\
Example:
  quorate del --prefix /old/
  quorate compaction 123456 --physical
  quorate defrag --cluster
  quorate alarm disarm

Remove the cause of an alarm before you clear it. The example recovers from NOSPACE. It compacts at the \
current revision, which 'quorate get x -o json' shows.")]
    Disarm(ClientArgs),
}

/// `quorate downgrade …`
#[derive(Debug, Subcommand)]
pub enum DowngradeCommand {
    /// Check whether the cluster can be downgraded to a version
    Validate(DowngradeArgs),
    /// Allow members that run the older version to join
    Enable(DowngradeArgs),
    /// Cancel a downgrade in progress
    Cancel(ClientArgs),
}

/// `quorate downgrade validate` and `enable`
#[derive(Debug, Args)]
pub struct DowngradeArgs {
    /// Target version, such as 3.5
    #[arg(value_name = "VERSION")]
    pub target: String,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// `quorate check …`
#[derive(Debug, Subcommand)]
pub enum CheckCommand {
    /// Check that the cluster sustains a fixed write rate
    #[command(after_help = "\
Examples:
  quorate check perf
  quorate check perf --load m --auto-compact

  load  writes/s  clients
  s          150       50
  m         1000      200
  l         8000      500
  xl       15000     1000

The check passes with at least 90% of the target rate, no write slower than 500 ms, a latency standard \
deviation of at most 100 ms, and no errors. The keys are deleted afterwards. For other workloads, use \
'quorate bench'.")]
    Perf(PerfArgs),
    /// Measure how much memory a server needs for a number of keys
    #[command(after_help = "\
Example:
  quorate check datascale --load s --endpoints 10.0.0.1:2379

  load     keys  clients
  s       10000       50
  m      100000      200
  l     1000000      500
  xl    3000000     1000

Each key-value pair is 1 KiB. Memory use is read from /metrics of the first endpoint. The keys are deleted \
afterwards.")]
    Datascale(CheckArgs),
}

/// `quorate check perf`
#[derive(Debug, Args)]
pub struct PerfArgs {
    /// Duration of the check
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = super::duration)]
    pub duration: Duration,
    #[command(flatten)]
    pub of: CheckArgs,
}

/// `quorate check perf` and `datascale`
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// Workload size
    #[arg(long, value_enum, default_value = "s", ignore_case = true)]
    pub load: Workload,
    /// Key prefix, which must be unused [default: /etcdctl-check-perf/ or /etcdctl-check-datascale/]
    #[arg(long)]
    pub prefix: Option<String>,
    /// Compact the history afterwards
    #[arg(long)]
    pub auto_compact: bool,
    /// Defragment the endpoints afterwards
    #[arg(long)]
    pub auto_defrag: bool,
    #[command(flatten)]
    pub client: ClientArgs,
}

/// etcdctl's workloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    #[value(name = "s", alias = "small")]
    Small,
    #[value(name = "m", alias = "medium")]
    Medium,
    #[value(name = "l", alias = "large")]
    Large,
    #[value(name = "xl", alias = "xlarge")]
    XLarge,
}
