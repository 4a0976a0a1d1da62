//! `quorate revert`: previews, confirms and writes the revert of a prefix. A member does the work for the live
//! history; for a backup, this process runs the same engine.

mod ancestry;
mod backup;
mod report;

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use quorate_admin::Blob;
use quorate_admin::history::{KeysRequest, Preview, PreviewRequest, RevertRequest, Reverted};
use quorate_backup::archive::Moment;
use quorate_member::revert::{PREVIEW_COMPACTED, Refusal, TARGET_COMPACTED};

use super::history::Source;
use super::keyspace::Choice;
use crate::args::{ClientArgs, values};
use crate::client::{Cluster, Failure, signals};
use crate::output::{self, counted};
use crate::scratch::Scratch;
use backup::FromBackup;
pub use report::CommandLine;

/// How often a revert is attempted while no member responds or there is no leader.
const ATTEMPTS: usize = 10;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

const ALLOW_OTHER_CLUSTER: &str = "--allow-other-cluster";

/// `quorate revert`
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  quorate revert --prefix /app/ --to 1041 --dry-run
  quorate revert --prefix /app/ --to 10m
  quorate revert --prefix /app/ --to 2026-12-24T18:00:00Z --from /backups
  quorate revert --keyspace zookeeper --prefix /kafka --to 10m

The difference is written as new revisions, so watchers see it. A key that
changes after the preview is never overwritten; the exit code is then 1.
Keys that have or had a lease, such as locks, are listed and left alone.")]
pub struct Args {
    /// Prefix of the keys to revert ('' selects every key)
    #[arg(long, required_unless_present = "key")]
    prefix: Option<Option<OsString>>,
    /// The prefix if it does not follow the option, as in `get /app/ --prefix`.
    #[arg(hide = true)]
    key: Option<OsString>,
    /// Whose data to revert; for zookeeper, the prefix is a node with its descendants
    #[arg(long, value_enum, default_value = "etcd")]
    keyspace: Choice,
    /// State to restore: a revision, a time such as 2026-12-24T18:00:00Z, or a duration before now such as 10m
    #[arg(long, value_name = "REVISION|TIME", value_parser = target)]
    to: Moment,
    #[command(flatten)]
    source: Source,
    /// Accept a backup that is not from this cluster or its ancestors
    #[arg(long, requires = "from")]
    allow_other_cluster: bool,
    /// Show the difference and write nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Continue a revert that was previewed at this revision; keys changed since then are left alone
    #[arg(long, value_name = "REVISION", value_parser = values::revision_from(1))]
    resume: Option<i64>,
    #[command(flatten)]
    client: ClientArgs,
}

impl Args {
    /// The command that repeats a revert with these options, from `source`.
    fn command_line(&self, prefix: &[u8], to: i64, source: &Source) -> CommandLine {
        let command = CommandLine::new(prefix, to, source, &self.client);
        command.with(self.allow_other_cluster.then_some(ALLOW_OTHER_CLUSTER))
    }
}

fn target(text: &str) -> Result<Moment, &'static str> {
    let revision = values::revision(text).ok().map(Moment::Revision);
    match revision.or_else(|| {
        values::time_or_age(text)
            .filter(|millis| *millis > 0)
            .map(Moment::Time)
    }) {
        Some(Moment::Revision(..=0)) => Err("a revision is positive"),
        Some(moment) => Ok(moment),
        None => Err("expected a revision, a time such as 2026-12-24T18:00:00Z, or a duration such as 10m"),
    }
}

/// Runs the command.
pub async fn run(mut args: Args) -> Result<(), Failure> {
    let json = super::wants_json(&args.client)?;
    let cluster = Cluster::new(&args.client)?;
    if let (None, Some(key)) = (&args.prefix, &args.key) {
        let key = output::shell_word(key);
        let mut message =
            format!("revert works on a prefix: --prefix {key} selects that key and all that begin with it");
        if args.keyspace == Choice::Etcd {
            message += &format!(
                "\nTo restore only one key, read it with 'quorate get {key} --rev REVISION', and put it back."
            );
        }
        return Err(Failure::usage(message));
    }
    let Some(prefix) = args.prefix.take().flatten().xor(args.key.take()) else {
        return Err(Failure::usage(
            "revert needs exactly one prefix, as in --prefix /app/",
        ));
    };
    let prefix = args.keyspace.row(prefix.as_bytes())?;
    let scratch = args
        .source
        .from
        .as_ref()
        .map(|_| Scratch::temporary())
        .transpose()?;
    let backup = match args.source.from.as_deref().zip(scratch.as_ref()) {
        Some((location, scratch)) => {
            let archive = args.source.trust.open(location)?;
            Some(FromBackup::open(&cluster, &prefix, scratch, &archive, &args).await?)
        }
        None => None,
    };
    args.source.backup = backup.as_ref().map(FromBackup::timeline);
    let mut preview = match &backup {
        Some(backup) => backup.preview(&cluster, &prefix, args.resume).await?,
        None => preview_live(&cluster, &prefix, &args).await?,
    };
    let sampled = preview.sample.iter_mut().map(|difference| &mut difference.key);
    let listed = preview
        .attributes
        .iter_mut()
        .flat_map(|it| &mut it.listed)
        .map(|attribute| &mut attribute.key);
    sampled
        .chain(listed)
        .chain(&mut preview.leased.keys)
        .for_each(|key| args.keyspace.strip(key));
    let writes = !args.dry_run && preview.creates + preview.updates + preview.deletes > 0;
    let text = report::preview(&preview, &prefix, backup.is_some(), args.resume.is_some());
    if !json {
        output::print(text.as_bytes());
    } else if writes && !args.yes {
        eprint!("{text}");
    }
    if !writes {
        let skipped = preview.lease_gone.count + preview.leased.count + preview.reserved.count;
        if json {
            super::print_json(&serde_json::json!({ "preview": preview, "result": null }));
        } else if preview.creates + preview.updates + skipped == 0
            && is_empty(&cluster, &prefix, preview.preview_revision).await?
        {
            output::print(b"No key has this prefix, now or at that revision.\n");
            for other in Choice::OTHERS
                .into_iter()
                .filter(|_| args.keyspace == Choice::Etcd)
            {
                if let Ok(row) = other.row(&prefix)
                    && preview_live(&cluster, &row, &args)
                        .await
                        .is_ok_and(|it| !it.sample.is_empty())
                {
                    output::print(
                        format!(
                            "It has changed in another keyspace: add --keyspace {}.\n",
                            other.name()
                        )
                        .as_bytes(),
                    );
                }
            }
        }
        return Ok(());
    }
    if !args.yes {
        confirm()?;
    }

    let command = args.command_line(&prefix, preview.to_revision, &args.source);
    let resume = command.resuming(preview.preview_revision).format("  ");
    if !preview.atomic {
        // This also covers an end that leaves no time to print anything.
        eprint!("If this is interrupted, continue with:\n{resume}");
    }
    report_signals(&resume, scratch.is_some());
    let request = RevertRequest {
        prefix,
        to_revision: preview.to_revision,
        preview_revision: preview.preview_revision,
        atomic: preview.atomic,
    };
    let (mut result, attempts) =
        apply(&cluster, backup.as_ref(), &request)
            .await
            .map_err(|mut failure| {
                if let Some(hint) = hint_after(&failure.message, &request, &args) {
                    failure.message += &format!("\n{}", hint.trim_end());
                }
                failure
            })?;
    result
        .conflicts
        .keys
        .iter_mut()
        .chain(&mut result.leased.keys)
        .for_each(|key| args.keyspace.strip(key));
    let is_continued = attempts > 1 || args.resume.is_some();
    if json {
        super::print_json(
            &serde_json::json!({ "preview": preview, "result": result, "continued": is_continued }),
        );
    } else {
        output::print(
            report::result(&result, &request.prefix, is_continued, args.resume.is_some()).as_bytes(),
        );
    }
    match result.conflicts.count {
        0 => Ok(()),
        count if result.transactions == 0 && !is_continued => Err(Failure::refused(format!(
            "nothing was reverted: {} changed after the preview",
            counted(count, "key", "keys")
        ))),
        count => Err(Failure::refused(format!(
            "the revert is incomplete: {} changed after the preview",
            counted(count, "key", "keys")
        ))),
    }
}

/// Whether no key has the prefix at a revision.
async fn is_empty(cluster: &Cluster, prefix: &Blob, revision: i64) -> Result<bool, Failure> {
    let mut request = KeysRequest {
        prefix: prefix.clone(),
        preview_revision: Some(revision),
        start: None,
    };
    loop {
        let page = super::call(cluster, &request).await?;
        if !page.keys.is_empty() || page.next.is_none() {
            return Ok(page.keys.is_empty());
        }
        request.start = page.next;
    }
}

async fn preview_live(cluster: &Cluster, prefix: &Blob, args: &Args) -> Result<Preview, Failure> {
    let mut request = PreviewRequest {
        prefix: prefix.clone(),
        preview_revision: args.resume,
        ..PreviewRequest::default()
    };
    match args.to {
        Moment::Revision(revision) => request.to_revision = Some(revision),
        Moment::Time(time) => request.to_time = Some(time),
        Moment::Latest => unreachable!("--to names a revision or a time"),
    }
    if request.to_time.is_none() {
        return super::call(cluster, &request).await;
    }
    // Each member has its own journal, so another one may know the time.
    let mut failures: Vec<Failure> = Vec::new();
    for endpoint in cluster.endpoints().chunks(1) {
        match super::call(&cluster.at(endpoint), &request).await {
            Ok(preview) => return Ok(preview),
            Err(failure) if failures.contains(&failure) => {}
            Err(failure) => failures.push(failure),
        }
    }
    // A refusal decides the exit code, because trying again will not help.
    failures.sort_by_key(Failure::is_unreachable);
    let combined = failures.into_iter().reduce(|mut all, failure| {
        // The members give the same advice, which is shown once.
        let is_new = |line: &&str| failure.message.lines().all(|other| other != *line);
        let lines = all.message.lines().filter(is_new).chain(failure.message.lines());
        all.message = lines.collect::<Vec<_>>().join("\n");
        all
    });
    Err(combined.expect("a cluster has an endpoint"))
}

fn confirm() -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::usage(
            "nothing was written: without a terminal, confirm with --yes",
        ));
    }
    eprint!("Write these changes? [y/N] ");
    let mut line = String::new();
    let read = io::stdin().read_line(&mut line);
    if read.is_ok() && ["y", "yes"].contains(&line.trim().to_ascii_lowercase().as_str()) {
        Ok(())
    } else {
        Err(Failure::refused("not confirmed; nothing was written"))
    }
}

fn unfinished(resume: &str) -> String {
    format!("The revert may be incomplete. To continue it, run:\n{resume}")
}

/// The command that can finish a revert after this error, if there is one.
fn hint_after(error: &str, request: &RevertRequest, args: &Args) -> Option<String> {
    if error.contains(&Refusal::NotAtomic.to_string()) {
        return None;
    }
    let (mut source, is_preview_compacted) = (args.source.clone(), error.contains(PREVIEW_COMPACTED));
    // A live target is not later than its preview, so it is compacted in both cases.
    if is_preview_compacted || error.contains(TARGET_COMPACTED) {
        source.from.get_or_insert_with(|| "BACKUP".to_owned());
    }
    let command = args.command_line(&request.prefix, request.to_revision, &source);
    Some(if is_preview_compacted {
        format!(
            "The revert may be incomplete. To start a new one, run:\n{}",
            command.format("  ")
        )
    } else {
        unfinished(&command.resuming(request.preview_revision).format("  "))
    })
}

/// Says how to continue after Ctrl-C. A scratch directory ends the process itself, once it is removed.
fn report_signals(resume: &str, has_scratch: bool) {
    let message = unfinished(resume);
    signals::on_each(move |signal| {
        eprint!("\n{message}");
        if !has_scratch {
            std::process::exit(128 + signal.as_raw_value());
        }
    });
}

/// Writes the revert, and counts the attempts. Every write is guarded, so repeating it after an unknown outcome
/// is safe.
async fn apply(
    cluster: &Cluster,
    backup: Option<&FromBackup>,
    request: &RevertRequest,
) -> Result<(Reverted, usize), Failure> {
    let (mut endpoints, mut attempt) = (cluster.endpoints().to_vec(), 1);
    loop {
        let cluster = cluster.at(&endpoints);
        let result = match backup {
            Some(backup) => backup.apply(&cluster, request).await,
            None => super::call(&cluster, request).await,
        };
        match result {
            Err(failure) if failure.is_unreachable() && attempt < ATTEMPTS => {
                output::report(&format!("{}\nContinuing the revert.", failure.message));
            }
            result => return result.map(|result| (result, attempt)),
        }
        attempt += 1;
        endpoints.rotate_left(1);
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hint_after_an_error_is_a_command_that_can_work() {
        let command = <Args as clap::Args>::augment_args(clap::Command::new("revert"));
        let matches = command.get_matches_from(["revert", "--prefix=/a", "--to=5", "--endpoints=a:1"]);
        let args = <Args as clap::FromArgMatches>::from_arg_matches(&matches).unwrap();
        let request = RevertRequest {
            prefix: "/a".into(),
            to_revision: 5,
            preview_revision: 9,
            atomic: false,
        };
        let hint = |error: &str| hint_after(error, &request, &args);
        for (error, options) in [
            ("etcdserver: no leader", "--to 5 --resume 9 --endpoints"),
            (TARGET_COMPACTED, "--to 5 --resume 9 --from BACKUP"),
            (PREVIEW_COMPACTED, "--to 5 --from BACKUP"),
        ] {
            assert!(hint(error).unwrap().contains(options), "{:?}", hint(error));
        }
        assert_eq!(hint(&Refusal::NotAtomic.to_string()), None);
    }

    #[test]
    fn a_target_is_a_revision_a_time_or_a_duration() {
        assert_eq!(target("17"), Ok(Moment::Revision(17)));
        assert_eq!(target("1970-01-01T00:00:02.345Z"), Ok(Moment::Time(2345)));
        let earliest = quorate_member::now_millis() - 90 * 60_000;
        let Ok(Moment::Time(time)) = target("1h30m") else {
            panic!("a duration is a time")
        };
        assert!((earliest..=quorate_member::now_millis() - 90 * 60_000).contains(&time));
        for text in ["0", "-3", "", "yesterday", "2026-12-24", "9999999999h"] {
            assert!(target(text).is_err(), "{text}");
        }
    }
}
