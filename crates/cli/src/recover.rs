//! `quorate recover`: the last resort when a majority of a cluster is lost for good. It shows what one
//! surviving data directory holds and what may be lost. It makes a new cluster of it only after the operator,
//! or a script, has named the cluster's id. `--force-new-cluster` does the same at the start of a server.

use std::io::{self, BufRead, IsTerminal, Write};
use std::path::Path;

use quorate::StartError;
use quorate::recover::{RecoverError, Recovered, Recovery, Remains, witness_to_retire};
use quorate::rejoin::{Cause, REPLACED};
use quorate_backup::{Bump, recover_and_bump};

use crate::admin::doctor::paragraph;
use crate::args::RecoverArgs;
use crate::client::Failure;
use crate::output;

/// Runs the command.
pub fn run(args: &RecoverArgs) -> Result<(), Failure> {
    let dir = &crate::data_dir::node_dir(&args.data_dir)?;
    // The recovery verifies the store itself, but an operator should learn of damage before deciding.
    let found = match args.confirm {
        Some(_) => inspect(dir),
        None => quorate_member::recover::verify(dir),
    };
    let (remains, revision) = found.map_err(|error| failed(dir, &error))?;
    output::print(shown(dir, &remains, revision, args.keep_members).as_bytes());
    let bump = Bump::from(args.bump);
    output::print(planned_bump(bump).as_bytes());
    if args.dry_run {
        output::print(b"Dry run: nothing was changed.\n");
        return Ok(());
    }
    let confirmed = match args.confirm {
        Some(named) => named,
        None => ask(remains.cluster)?,
    };
    let recovery = Recovery::of(confirmed).keep_members(args.keep_members);
    let recovered = if bump == Bump::default() {
        quorate_member::recover::recover_with(dir, recovery).map(|recovered| (recovered, None))
    } else {
        recover_and_bump(dir, recovery, bump).map(|(recovered, revision)| (recovered, Some(revision)))
    };
    let (recovered, raised_to) = recovered.map_err(|error| failed(dir, &error))?;
    let raised_to = raised_to.filter(|_| bump.revisions > 0);
    output::print(done(&recovered, raised_to, args.keep_members).as_bytes());
    if let Some(location) = witness_to_retire(dir) {
        output::print(paragraph("  3. ", &witness_step(&location)).as_bytes());
    }
    Ok(())
}

pub fn witness_step(location: &str) -> String {
    format!(
        "Add the witness again with `quorate witness add`, unless --initial-witness is set. When this member runs at \
         its usual peer URL, it retires the record at {}, so that the former members cannot serve with it. At another \
         URL it counts as a test copy and leaves the record alone, unless --recover-from names it.",
        output::readable(location.as_bytes())
    )
}

/// `--force-new-cluster`: makes a new cluster before the server starts, as etcd does, and logs what may be
/// lost. A member that is alone stays as it is, so that the flag does no harm at the next start.
pub fn force(dir: &Path) -> Result<(), Failure> {
    let refused =
        |error: RecoverError| Failure::refused(format!("--force-new-cluster: {}", explain(dir, &error)));
    let (remains, _) = inspect(dir).map_err(refused)?;
    let members = &remains.membership.members;
    if members.len() == 1 && members.contains_key(&remains.id) {
        tracing::info!("--force-new-cluster has no effect: this is already the only member");
        return Ok(());
    }
    let others: Vec<String> = members
        .iter()
        .filter(|(id, _)| **id != remains.id)
        .map(|(id, member)| format!("{:x} ({})", id.0, member.name))
        .collect();
    let recovered = quorate_member::recover::recover(dir, remains.cluster).map_err(refused)?;
    tracing::warn!(
        last_entry = %remains.last_log,
        never_known_as_committed = remains.uncommitted(),
        "--force-new-cluster: creating a single-member cluster. Writes after this member's last log \
         entry are lost. Never restart the other members with their old data: {}",
        others.join(", ")
    );
    tracing::warn!(
        cluster = format!("{:x}", recovered.cluster),
        "created the new cluster; remove --force-new-cluster before adding members"
    );
    tracing::warn!(
        "the new cluster reuses the revisions of lost writes, so clients that resume a watch may miss \
         changes: restart them. `quorate recover` avoids this"
    );
    if let Some(location) = witness_to_retire(dir) {
        tracing::warn!("{}", witness_step(&location));
    }
    Ok(())
}

/// Reads the whole store only after a failure, for an error that names the remedy if damage is the reason.
fn inspect(dir: &Path) -> Result<(Remains, i64), RecoverError> {
    quorate_member::recover::inspect(dir).or_else(|_| quorate_member::recover::verify(dir))
}

fn failed(dir: &Path, error: &RecoverError) -> Failure {
    Failure::refused(format!("recover: {}: {}", dir.display(), explain(dir, error)))
}

/// Adds the remedies for damage and for an unfinished rejoin.
fn explain(dir: &Path, error: &RecoverError) -> String {
    const SALVAGE: &str = "keep what is intact with `quorate salvage`";
    let former = dir.join(REPLACED);
    match error {
        RecoverError::Nothing | RecoverError::NeverJoined(_) if former.is_dir() => format!(
            "this member was rejoining its cluster, and has received no data yet. Its former data is in {}. \
             If no other survivor has newer data, move that directory out of the data directory, run \
             `quorate recover` on it, and start the member with it as its `--data-dir`",
            former.display()
        ),
        RecoverError::Open(StartError::Log(error)) if error.is_corruption() => {
            format!("{error}. Recover from another survivor, or {SALVAGE}")
        }
        RecoverError::Open(StartError::Identity { .. }) => {
            format!("{error}. Recover from another survivor, or {SALVAGE}")
        }
        RecoverError::Open(error) if error.advice().cause == Cause::DamagedState => {
            format!("{error}. If there is none, restore a backup, or {SALVAGE}")
        }
        _ => error.to_string(),
    }
}

fn shown(dir: &Path, remains: &Remains, revision: i64, keeps_members: bool) -> String {
    let (result, others) = if keeps_members {
        (
            "a cluster with a new cluster ID from this data. This member is\nits only voter until the others have rejoined.",
            "Keep the other members stopped until it runs.",
        )
    } else {
        (
            "a single-member cluster with a new cluster ID from this data.",
            "Never restart another member with its old data.",
        )
    };
    // Scripts read the cluster ID from this line, so it is never wrapped.
    let mut text = format!(
        "Data:    {}\nMember:  {:x} ({}) of cluster {:x}\n",
        output::readable(dir.as_os_str().as_encoded_bytes()),
        remains.id.0,
        output::readable(remains.name.as_bytes()),
        remains.cluster,
    );
    let mut row = |label: &str, value: &str| text += &paragraph(&format!("{label:<9}"), value);
    let (last, membership) = (remains.last_log, &remains.membership);
    row(
        "Log:",
        &format!("its last entry has term {} and index {}", last.term, last.index),
    );
    row(
        "",
        &format!("it is committed up to at least index {}", remains.commit),
    );
    if remains.uncommitted() > 0 {
        let entries = output::counted(remains.uncommitted(), "later entry", "later entries");
        row(
            "",
            &format!("{entries} will be kept, although perhaps never acknowledged"),
        );
    }
    row(
        "Store:",
        &format!("revision {revision}, as of index {}", remains.applied.index),
    );
    for (id, member) in &membership.members {
        let role = if membership.is_voter(*id) {
            "Voter:"
        } else {
            "Learner:"
        };
        row(
            role,
            &format!("{:x} {} {}", id.0, member.name, member.addresses.join(" ")),
        );
    }
    if !membership.members.contains_key(&remains.id) {
        row(
            "Warning:",
            "its own log shows that it is no longer a member: its data is out of date",
        );
    }
    row(
        "Lost:",
        &format!(
            "anything that the other members acknowledged after index {}",
            last.index
        ),
    );
    format!(
        "{text}\n\
         Recovery creates {result}\n\
         Continue only if a majority of the members is permanently lost. If several\n\
         members survive, use the one whose last log entry has the highest term and,\n\
         among those, the highest index. {others}\n\
         If one was restored from an older copy, even the highest term may lack\n\
         acknowledged writes: check the others with `quorate diff` afterward.\n\
         Members that still run the former cluster stop when they reach this one.\n"
    )
}

/// What the bump means for clients and for the history.
pub fn planned_bump(bump: Bump) -> String {
    if bump.revisions == 0 {
        return "\nWarning: the new cluster will reuse the revisions of lost writes, so a client\n\
                that resumes a watch can miss changes without an error. To prevent that, leave\n\
                out --bump-revision 0.\n\n"
            .to_owned();
    }
    format!(
        "\nThe revision will be raised by {}.\n\
         Watchers must then read again, and all ZooKeeper and Consul sessions end.\n\
         Earlier revisions will be compacted. If you need them and have no backup, copy\n\
         the data directory first.\n\n",
        bump.revisions
    )
}

/// Asks for the cluster's id on the terminal.
fn ask(cluster: u64) -> Result<u64, Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::usage(format!(
            "recover: cannot ask for confirmation because standard input is not a terminal; pass \
             --confirm {cluster:x}"
        )));
    }
    let mut out = io::stdout();
    let prompt = format!("To continue, type the cluster ID ({cluster:x}): ");
    // If the prompt cannot be written, no id can be typed either.
    let _ = out.write_all(prompt.as_bytes()).and_then(|()| out.flush());
    let mut line = String::new();
    let read = io::stdin().lock().read_line(&mut line);
    let typed = read.ok().and_then(|_| crate::args::values::id(line.trim()));
    typed
        .filter(|typed| *typed == cluster)
        .ok_or_else(|| Failure::refused("recover: not confirmed; nothing was changed"))
}

fn done(recovered: &Recovered, raised_to: Option<i64>, keeps_members: bool) -> String {
    let others = if keeps_members {
        let request = format!("{}/{:x}", recovered.before.name, recovered.before.cluster);
        &format!(
            "Start the other members with these flags. They wait for this member, and\n     \
             then move their old data aside:\n     \
             --auto-rejoin --recover-from {}",
            output::shell_word(&request)
        )
    } else {
        "Add the other members one at a time, each with an empty data directory:\n     \
         quorate member add NAME --peer-urls URL\n     \
         quorate serve --name NAME --initial-cluster-state existing ..."
    };
    let revision = match raised_to {
        Some(revision) => format!("Its revision was raised to {revision}; earlier ones are compacted."),
        None => "Its revision was not raised: restart the clients that watch or cache keys.".to_owned(),
    };
    let name = output::shell_word(&recovered.before.name);
    format!(
        "Done: member {name} now forms cluster {:x}.\n\
         Its log starts at index {}.\n\
         {revision}\n\n\
         Next steps:\n  \
         1. Start it with its usual flags: quorate serve --name {name} ...\n  \
         2. {others}\n",
        recovered.cluster, recovered.first.index,
    )
}
