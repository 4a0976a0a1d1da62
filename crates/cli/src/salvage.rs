//! `quorate salvage`: the last resort for a member with a damaged log or store when no other member has the data. It
//! shows what is intact and what is lost, and changes the directory only after the cluster's ID was confirmed.

mod store;
#[cfg(test)]
mod tests;

use std::fmt::{Display, Write as _};
use std::io::{self, BufRead, IsTerminal};
use std::path::{Path, PathBuf};

use clap::Args;
use quorate::recover::{self, Recovery, witness_to_retire};
use quorate::salvage::{self, Report, SET_ASIDE, SalvageError, Salvaged};
use quorate_backup::{Bump, recover_and_bump};
use quorate_dir::DirError;
use quorate_dir::layout::Layout;
use quorate_dir::names::STORE_FILES;
use quorate_kv::StoreLoss;

use crate::admin::doctor;
use crate::args::cluster_id;
use crate::client::Failure;
use crate::flags::Program;
use crate::recover::{planned_bump, witness_step};
use crate::snapshot::args::BumpArgs;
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

If anything may be lost, the revision is raised and the history is compacted, so that clients notice.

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
    #[command(flatten)]
    #[allow(missing_docs)]
    pub bump: BumpArgs,
}

/// Runs the command.
pub fn run(args: &SalvageArgs) -> Result<(), Failure> {
    let dir = &node_dir(&args.data_dir)?;
    let unfinished = |why: &dyn Display| {
        Failure::refused(format!(
            "salvage: the data is salvaged, but its revision is not raised yet: {why}. Finish with\n  \
             quorate recover --data-dir {}",
            output::shell_word(&args.data_dir)
        ))
    };
    let failed = |error: SalvageError| match error {
        SalvageError::NotNeeded if recover::is_interrupted(dir) => unfinished(&"the command was interrupted"),
        error => Failure::refused(format!("salvage: {}: {error}", dir.display())),
    };
    let mut part = IntactPart::default();
    let report = salvage::inspect_with(dir, store::open_verified, Some(&mut part)).map_err(failed)?;
    let loss = part.loss(&report);
    output::print(shown(&report, &loss).as_bytes());
    let bump = bump_for(args.bump, &report, &loss);
    if let Some(bump) = bump {
        output::print(planned_bump(bump).trim_start().as_bytes());
    }
    if args.dry_run {
        output::print(b"Dry run: nothing was changed.\n");
        return Ok(());
    }
    let confirmed = args.confirm.map_or_else(|| ask(report.cluster), Ok)?;
    let raises = |bump: &Bump| *bump != Bump::default();
    if confirmed == report.cluster && bump.as_ref().is_some_and(raises) {
        // Otherwise the member could start after an interruption between the two steps.
        recover::require(dir, confirmed).map_err(|error| failed(error.into()))?;
    }
    let salvaged = salvage::salvage_with(
        dir,
        confirmed,
        &STORE_FILES,
        store::open_verified,
        Some(&mut part),
    );
    let Salvaged {
        mut cluster,
        report: kept,
        ..
    } = salvaged.map_err(failed)?;
    if (&kept, &part.loss(&kept)) != (&report, &loss) {
        output::print(b"The damage has changed meanwhile:\n");
        output::print(shown(&kept, &part.loss(&kept)).as_bytes());
    }
    let mut raised_to = None;
    let bump = bump.or_else(|| bump_for(args.bump, &kept, &part.loss(&kept)));
    if let Some(bump) = bump.filter(raises) {
        let (recovered, revision) =
            recover_and_bump(dir, Recovery::of(cluster), bump).map_err(|error| unfinished(&error))?;
        (cluster, raised_to) = (recovered.cluster, (bump.revisions > 0).then_some(revision));
    }
    output::print(done(cluster, raised_to).as_bytes());
    if let Some(location) = witness_to_retire(dir) {
        output::print(format!("\n{}", doctor::paragraph("", &witness_step(&location))).as_bytes());
    }
    Ok(())
}

/// `None` if clients have nothing to notice, and no amount was given. Other members may have had later writes.
fn bump_for(args: BumpArgs, report: &Report, loss: &StoreLoss) -> Option<Bump> {
    let is_complete = report.lost().is_none()
        && !report.may_continue
        && *loss == StoreLoss::default()
        && report.membership.members.len() <= 1;
    (!is_complete || args.bump_revision.is_some()).then(|| args.into())
}

/// The directory with the member's files. Without an `identity` file, both layouts look empty.
fn node_dir(dir: &Path) -> Result<PathBuf, DirError> {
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

fn done(cluster: u64, raised_to: Option<i64>) -> String {
    let mut text = format!(
        "Done: this member now forms cluster {cluster:x}.\n\
         The damaged files are kept as {SET_ASIDE}*. Start the member as usual.\n"
    );
    if let Some(revision) = raised_to {
        let _ = writeln!(
            text,
            "Its revision was raised to {revision}; earlier ones are compacted."
        );
    }
    text
}
