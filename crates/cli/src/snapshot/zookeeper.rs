//! `quorate import --from-zookeeper`: creates a data directory from ZooKeeper's snapshots and transaction logs.

use std::cmp::Reverse;
use std::path::Path;

use quorate::StartError;
use quorate_backup::zookeeper::{DataDir, Summary};

use super::args::ImportArgs;
use super::{config_of, print_next_steps, readable};
use crate::client::Failure;
use crate::client::progress::{Done, Progress};
use crate::migrate::preflight::Problems;
use crate::output::{self, counted};

/// `of_member` are the problems with the new member's flags and directory.
pub fn import(args: &ImportArgs, of_member: impl IntoIterator<Item = Failure>) -> Result<(), Failure> {
    let mut problems = Problems::default();
    let source = open_most_recent(args, &mut problems);
    of_member.into_iter().for_each(|problem| problems.add(problem));
    let needed = source.as_ref().map_or(0, |(_, source)| source.summary().bytes);
    problems.check_storage(&args.member.data_dir(), needed);
    let (dir, source) = problems.or(source)?;
    if args.from_zookeeper.len() > 1 {
        eprintln!("Using {}, which has the most recent log.", readable(dir));
    }

    let summary = source.summary();
    for warning in &summary.warnings {
        output::report(&format!("warning: {warning}"));
    }
    let (mut progress, all) = (Progress::new(), summary.nodes);
    let mut show = |done| progress.show("importing", Some(Done { done, all }));
    let made = source.import(&config_of(&args.member)?, &mut show);
    progress.pause();
    let made = made.map_err(|error| match error {
        StartError::Machine(error) => Failure::refused(format!("the import failed: {error}")),
        error => Failure::refused(error.to_string()),
    })?;
    output::print(describe(summary).as_bytes());
    print_next_steps(
        &args.member,
        made,
        '\n',
        "\\\n    --listen-zookeeper-urls tcp://HOST:2181 ...",
    )
}

/// Verifies every directory, and returns the first of those with the highest zxid.
fn open_most_recent<'a>(args: &'a ImportArgs, problems: &mut Problems) -> Option<(&'a Path, DataDir)> {
    if args.from_zookeeper.len() > 1 && args.data_log_dir.is_some() {
        return problems.record(Err(Failure::usage(
            "--data-log-dir requires a single directory; with several, put each server's logs in DIR/version-2",
        )));
    }
    let sources = args.from_zookeeper.iter().filter_map(|dir| {
        let opened = DataDir::open(dir, args.data_log_dir.as_deref());
        let source = problems.record(opened.map_err(|error| Failure::refused(error.to_string())))?;
        Some((dir.as_path(), source))
    });
    sources.min_by_key(|(_, source)| Reverse(source.summary().zxid))
}

fn describe(summary: &Summary) -> String {
    let transactions = counted(summary.transactions, "transaction", "transactions");
    let files = match summary.snapshot.as_deref().and_then(Path::file_name) {
        Some(snapshot) => format!("{} and {transactions}", snapshot.display()),
        None => transactions,
    };
    let digest = if summary.matches_digest {
        "The tree matches the digest that ZooKeeper logged.\n"
    } else {
        ""
    };
    format!(
        "Read {files}, up to zxid {:#x}.\n{digest}Imported {} and {}.\n",
        summary.zxid,
        counted(summary.nodes, "node", "nodes"),
        counted(summary.sessions, "session", "sessions"),
    )
}
