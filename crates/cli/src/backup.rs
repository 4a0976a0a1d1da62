//! `quorate backup` shows what an archive of `serve --backup-to` holds, and `quorate restore` makes a new
//! cluster with the state of any moment in it.

mod bump;
mod keys;
mod members;
mod opened;
mod status;

use chrono::SecondsFormat;
use clap::{Args, Subcommand};
use quorate_backup::Bump;
use quorate_backup::archive::{Archive, Moment, MomentError, Proof, Recovery};

use crate::args::{Output, values};
use crate::client::Failure;
use crate::scratch::Scratch;
use crate::snapshot::args::{BumpArgs, FounderArgs};
use crate::snapshot::condition::Condition;
use crate::snapshot::{config_of, print_restored, report_bump, show_progress};
use crate::{block_on, output};
use keys::KeyArgs;
pub use keys::TrustArgs;
pub use opened::Opened;

/// `quorate backup …`
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// List the timelines and their restorable times and revisions
    #[command(after_help = "\
Example:
  quorate backup status --from s3://bucket/quorate

With --endpoints or its variable, it also names the members whose key is not that of the latest timeline. \
Otherwise it contacts no member.

The exit code is 1 if there is no backup, or if it has gaps, corrupt objects or a timeline that needs another key. \
The members do not affect it.")]
    Status(StatusArgs),
    /// Test a restore in a temporary directory and verify the recorded hashes
    #[command(after_help = "\
Example:
  quorate backup verify --from /backups --at 2026-12-24T18:00:00Z

TMPDIR needs free space for about twice the size of the store.")]
    Verify(MomentArgs),
    /// Delete a timeline that is no longer needed
    #[command(
        after_help = "Example:\n  quorate backup prune --from /backups --backup 19645c079e331021 --yes"
    )]
    Prune(PruneArgs),
}

/// `quorate backup prune`
#[derive(Debug, Args)]
pub struct PruneArgs {
    /// Backup location, as in 'serve --backup-to': a directory or s3://BUCKET/PATH
    #[arg(long, value_name = "URL")]
    pub from: String,
    /// Timeline to delete
    #[arg(long, value_name = "ID", value_parser = timeline)]
    pub backup: u64,
    /// Confirm the deletion; otherwise the timeline is only shown
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    keys: KeyArgs,
}

/// `quorate backup status`
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Backup location, as in 'serve --backup-to': a directory or s3://BUCKET/PATH
    #[arg(long, value_name = "URL")]
    pub from: String,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    pub output: Output,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    members: members::MembersArgs,
}

/// A state in an archive.
#[derive(Debug, Args)]
pub struct MomentArgs {
    /// Backup location, as in 'serve --backup-to': a directory or s3://BUCKET/PATH
    #[arg(long, value_name = "URL")]
    pub from: String,
    /// Recovery target: a revision, or a time such as 2026-12-24T18:00:00Z. Required to restore a
    /// cluster of several members [default: latest]
    #[arg(long, value_name = "TIME|REVISION", value_parser = moment)]
    pub at: Option<Moment>,
    /// Timeline to restore from [default: the only one that contains --at]
    #[arg(long, value_name = "ID", value_parser = timeline)]
    pub backup: Option<u64>,
    #[command(flatten)]
    trust: TrustArgs,
}

/// `quorate restore`
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate restore --from /backups --at 2026-12-24T18:00:00Z --data-dir n1.data
  quorate restore --from s3://bucket/quorate --at 120934 \\
    --name n1 --data-dir n1.data \\
    --initial-cluster n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380

Point-in-time recovery creates a new cluster. Run the command for every member with the same --at and the \
same --initial-cluster.

The revision is raised above all in the backup and the history is compacted, so that clients notice the restore. \
'quorate history --from URL --backup ID' still reads that history from the earlier timeline.

S3 access is configured with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT and \
AWS_CA_BUNDLE.")]
pub struct RestoreArgs {
    #[command(flatten)]
    #[allow(missing_docs)]
    pub moment: MomentArgs,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub member: FounderArgs,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub bump: BumpArgs,
    /// Restore even if the state differs from the recorded hashes
    #[arg(long)]
    pub skip_hash_check: bool,
    #[command(flatten)]
    condition: Condition,
}

/// Parses the ID of a timeline.
pub fn timeline(text: &str) -> Result<u64, &'static str> {
    crate::args::cluster_id(text).map_err(|_| "expected a timeline ID as shown by `quorate backup status`")
}

fn refused(error: impl std::error::Error) -> Failure {
    Failure::refused(error.to_string())
}

/// `flag` is the command's option for the target.
fn not_fetched(error: MomentError, flag: &str) -> Failure {
    let MomentError::AfterEnd {
        wanted,
        until,
        revision,
    } = error
    else {
        return refused(error);
    };
    let (wanted, until) = (shown_exactly(wanted), shown_exactly(until));
    Failure::refused(format!(
        "the backup does not reach {wanted}\n\
         Its latest restorable time is {until}.\n\
         For its last state, use {flag} {revision}. If the backup is still running, try\n\
         again in 15 seconds."
    ))
}

/// Parses a revision or a time. A relative time is not accepted, since it could restore another state on each member.
fn moment(text: &str) -> Result<Moment, &'static str> {
    if let Ok(revision) = values::revision(text) {
        return Ok(Moment::Revision(revision));
    }
    values::absolute_time(text)
        .map(Moment::Time)
        .ok_or("expected a revision, or a time with a time zone such as 2026-12-24T18:00:00Z")
}

fn shown(millis: u64) -> String {
    shown_as(millis, SecondsFormat::Secs)
}

/// A time that means the same state when it is given to `--at`.
pub fn shown_exactly(millis: u64) -> String {
    shown_as(millis, SecondsFormat::Millis)
}

fn shown_as(millis: u64, format: SecondsFormat) -> String {
    let time = i64::try_from(millis)
        .ok()
        .and_then(chrono::DateTime::from_timestamp_millis);
    time.map_or_else(String::new, |time| time.to_rfc3339_opts(format, true))
}

/// `quorate backup`
pub fn run(command: BackupCommand) -> Result<(), Failure> {
    match command {
        BackupCommand::Status(args) => block_on(status::show(args)),
        BackupCommand::Verify(args) => block_on(verify(args)),
        BackupCommand::Prune(args) => block_on(status::prune(args)),
    }
}

async fn verify(args: MomentArgs) -> Result<(), Failure> {
    let scratch = Scratch::temporary()?;
    let config = config_of(&FounderArgs::scratch(scratch.0.join("data")))?;
    let recovery = fetch(&args, &args.trust.open(&args.from)?, &scratch, true).await?;
    let (made, proof) = recovery.restore(&config, Bump::default()).map_err(refused)?;
    let (revision, proof) = (made.revision, describe_proof(&proof));
    output::print(format!("The backup can be restored: it gives revision {revision}.\n{proof}").as_bytes());
    Ok(())
}

/// What the checks have shown, and what they could not.
fn describe_proof(proof: &Proof) -> String {
    let mut text = match proof.state_hash_at {
        Some(revision) => {
            format!("The state at revision {revision} matches the hash that the cluster recorded.\n")
        }
        None => "Not proven: the state was not compared with a hash from the cluster.\n".to_owned(),
    };
    if !proof.is_chained {
        text += "An earlier release wrote these changes without a hash chain. Their checksums and\n\
                 revisions are consistent, but they may mix two histories if the cluster was\n\
                 recovered or rolled back.\n";
    } else if proof.later_commands > 0 {
        let count = proof.later_commands;
        text += &format!("Later commands verified by the hash chain: {count}.\n");
    }
    if proof.may_lack_users {
        text += "The backup has damage or a gap right after this revision. Changes of users and\n\
                 roles, or an `auth enable`, may be missing: check them before clients connect.\n";
    }
    text
}

/// `quorate restore`
pub async fn restore(args: RestoreArgs) -> Result<(), Failure> {
    if !args.condition.holds(&args.member.data_dir())? {
        return Ok(());
    }
    quorate_dir::operation::reservation::mark(&args.member.data_dir())?;
    if args.moment.at.is_none() && config_of(&args.member)?.node.members.len() > 1 {
        return Err(Failure::usage(
            "--at is required for a multi-member cluster, so that all members restore the same state \
             ('quorate backup status' shows the latest revision)",
        ));
    }
    let scratch = Scratch::in_data_dir(&args.member.data_dir())?;
    let config = config_of(&args.member)?;
    let archive = args.moment.trust.open(&args.moment.from)?;
    let recovery = fetch(&args.moment, &archive, &scratch, !args.skip_hash_check).await?;
    let bump = match args.bump.bump_revision {
        Some(_) => args.bump.into(),
        None => bump::above_archive(&archive, recovery.first_revision, config.node.members.len()).await?,
    };
    let (made, proof) = recovery.restore(&config, bump).map_err(refused)?;
    eprint!("{}", describe_proof(&proof));
    report_bump(bump);
    print_restored(&args.member, made)
}

/// Downloads the state.
async fn fetch(
    args: &MomentArgs,
    archive: &Archive,
    scratch: &Scratch,
    compares_hashes: bool,
) -> Result<Recovery, Failure> {
    let (moment, copy) = (args.at.unwrap_or(Moment::Latest), scratch.0.join("snapshot.db"));
    let recovery = Recovery::fetch(archive, args.backup, moment, compares_hashes, &copy).await;
    let mut recovery = recovery.map_err(|error| not_fetched(error, "--at"))?;
    report_choice(&mut recovery);
    Ok(recovery)
}

/// Says what is about to be restored if that is not obvious, and turns on the display of progress.
fn report_choice(recovery: &mut Recovery) {
    if recovery.was_chosen {
        eprintln!("Using timeline {:016x}.", recovery.timeline);
    }
    if let Some(timeline) = recovery.left_out {
        eprintln!(
            "Timeline {timeline:016x} is not encrypted, so it is left out. --allow-unencrypted includes it."
        );
    }
    show_progress(&mut recovery.fetched.snapshot);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_a_revision_or_a_time() {
        assert_eq!(moment("17"), Ok(Moment::Revision(17)));
        assert_eq!(moment("1970-01-01T01:00:02+01:00"), Ok(Moment::Time(2000)));
        assert!(moment("yesterday").is_err());
        assert_eq!(shown(2000), "1970-01-01T00:00:02Z");
    }
}
