//! `quorate salvage`: the last resort for a member with a damaged log or store when no other member has the data. It
//! shows what is intact and what is lost, and changes the directory only after the cluster's ID was confirmed.

mod store;
#[cfg(test)]
mod tests;

use std::fmt::Write as _;
use std::io::{self, BufRead, IsTerminal};
use std::path::{Path, PathBuf};

use clap::Args;
use quorate::files::STORE_FILES;
use quorate::recover::witness_to_retire;
use quorate::salvage::{self, Report, SET_ASIDE, SalvageError, Salvaged};
use quorate_kv::StoreLoss;

use crate::admin::doctor;
use crate::args::cluster_id;
use crate::client::Failure;
use crate::data_dir::{DataDirError, Layout};
use crate::flags::Program;
use crate::recover::witness_step;
use crate::{debug_log, output};
use store::IntactPart;

const WIDTH: usize = 80;

/// `quorate salvage`
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate salvage --data-dir n1.data --dry-run
  quorate salvage --data-dir n1.data

Keeps the store and the intact log entries that follow it, as far as they are readable. \
Stop the server first. The command shows what is lost and asks you to confirm with \
the cluster ID.

The result is a new single-member cluster. If other members are healthy, let this one rejoin instead.")]
pub struct SalvageArgs {
    /// Data directory of the damaged member
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Show what would be lost without changing anything
    #[arg(long, conflicts_with = "confirm")]
    pub dry_run: bool,
    /// Skip the prompt by giving the current cluster ID, in hexadecimal
    #[arg(long, value_name = "CLUSTER_ID", value_parser = cluster_id)]
    pub confirm: Option<u64>,
}

/// Runs the command.
pub fn run(args: &SalvageArgs) -> Result<(), Failure> {
    let dir = &node_dir(&args.data_dir)?;
    let failed = |error: SalvageError| Failure::refused(format!("salvage: {}: {error}", dir.display()));
    let mut part = IntactPart::default();
    let report = salvage::inspect_with(dir, store::open_verified, Some(&mut part)).map_err(failed)?;
    let loss = part.loss(&report);
    output::print(shown(&report, &loss).as_bytes());
    if args.dry_run {
        output::print(b"Dry run: nothing was changed.\n");
        return Ok(());
    }
    let confirmed = args.confirm.map_or_else(|| ask(report.cluster), Ok)?;
    let salvaged = salvage::salvage_with(
        dir,
        confirmed,
        &STORE_FILES,
        store::open_verified,
        Some(&mut part),
    );
    let Salvaged {
        cluster,
        report: kept,
        ..
    } = salvaged.map_err(failed)?;
    if (&kept, &part.loss(&kept)) != (&report, &loss) {
        output::print(b"The damage has changed meanwhile:\n");
        output::print(shown(&kept, &part.loss(&kept)).as_bytes());
    }
    output::print(done(&args.data_dir, cluster, &kept, &part.loss(&kept)).as_bytes());
    if let Some(location) = witness_to_retire(dir) {
        output::print(format!("\n{}", doctor::paragraph("", &witness_step(&location))).as_bytes());
    }
    Ok(())
}

/// The directory with the member's files. Without an `identity` file, both layouts look empty.
fn node_dir(dir: &Path) -> Result<PathBuf, DataDirError> {
    let layout = Layout::of(dir)?;
    let nested = layout.node_dir(dir, Program::Etcd)?;
    if layout == Layout::Empty && nested.is_dir() {
        Ok(nested)
    } else {
        layout.node_dir(dir, Program::Quorate)
    }
}

fn shown(report: &Report, loss: &StoreLoss) -> String {
    let mut text = String::new();
    let mut line = |label: &str, what: &str| paragraph(&mut text, label, what);
    let member = format!(
        "{:x} ({}) of cluster {:x}",
        report.id.0, report.name, report.cluster
    );
    line("Member:", &member);
    report.damage.iter().for_each(|damage| line("Damage:", damage));
    let kept = report.kept.index;
    let source = match report.applied.map(|applied| applied.index) {
        None => "the store is rebuilt from the log".to_owned(),
        Some(applied) if applied == kept => "the store has all of them".to_owned(),
        Some(applied) => format!("the store has those up to {applied}, and the log has the rest"),
    };
    line("Kept:", &format!("entries up to {kept}; {source}"));
    store::describe(report, loss, &mut line);
    match report.lost().map(|lost| lost.into_inner()) {
        None if !report.may_continue && *loss == StoreLoss::default() => line("Lost:", "nothing"),
        None => {}
        Some((first, last)) if first == last => line("Lost:", &format!("entry {first}")),
        Some((first, last)) => line("Lost:", &format!("entries {first} to {last}")),
    }
    // The indexes that no readable entry has.
    let mut next = kept.next();
    let stranded = report.stranded.iter().map(|entry| (entry.at.index, Some(entry)));
    for (index, entry) in stranded.chain([(report.last.next(), None)]) {
        if next.next() == index {
            line("", &format!("{next}: unreadable"));
        } else if next < index {
            line("", &format!("{next} to {}: unreadable", index.prev()));
        }
        if let Some(command) = entry.and_then(|entry| entry.command.as_ref()) {
            line("", &format!("{index}: {}", debug_log::describe_encoded(command)));
        }
        next = index.next();
    }
    if report.may_continue {
        let last = report.last;
        line(
            "Lost:",
            &format!("any writes after entry {last}, because the end of the log is damaged"),
        );
    }
    if report.membership.members.len() > 1 {
        line(
            "Warning:",
            "the cluster has other members. If a majority is healthy, let this one rejoin instead, which \
             loses nothing. After a salvage, they can never join it with their data.",
        );
    }
    text + "\n"
}

/// Appends `what` beside `label`, wrapped at spaces.
fn paragraph(text: &mut String, label: &str, what: &str) {
    let mut line = format!("{label:8}");
    for word in output::readable(what.as_bytes()).split(' ') {
        if line.len() > 8 && line.chars().count() + 1 + word.chars().count() > WIDTH {
            let _ = writeln!(text, "{}", std::mem::replace(&mut line, " ".repeat(8)));
        }
        let _ = write!(line, " {word}");
    }
    let _ = writeln!(text, "{line}");
}

/// Asks for the cluster's ID on the terminal.
fn ask(cluster: u64) -> Result<u64, Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::usage(format!(
            "salvage: cannot ask for confirmation because standard input is not a terminal; pass \
             --confirm {cluster:x}"
        )));
    }
    output::print(format!("To continue, type the cluster ID ({cluster:x}): ").as_bytes());
    let typed = io::stdin().lock().lines().next().and_then(Result::ok);
    typed
        .and_then(|line| cluster_id(line.trim()).ok())
        .ok_or_else(|| Failure::refused("salvage: not confirmed; nothing was changed"))
}

fn done(dir: &Path, cluster: u64, report: &Report, loss: &StoreLoss) -> String {
    let mut text = format!(
        "Done: this member now forms cluster {cluster:x}.\n\
         The damaged files are kept as {SET_ASIDE}*. Start the member as usual.\n"
    );
    if report.lost().is_some() || report.may_continue || loss.history {
        let dir = output::shell_word(dir);
        let _ = write!(
            text,
            "\nClients that watch or cache keys will not notice what was lost.\n\
             Restart them, or run this before you start the member:\n  \
             quorate recover --data-dir {dir} \\\n    \
             --bump-revision 1000000000 --mark-compacted\n"
        );
    }
    text
}
