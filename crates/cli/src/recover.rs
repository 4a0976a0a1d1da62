//! `quorate recover`: the last resort when a majority of a cluster is lost for good. It shows what one
//! surviving data directory holds and what may be lost. It makes a new cluster of it only after the operator,
//! or a script, has named the cluster's id. `--force-new-cluster` does the same at the start of a server.

use std::io::{self, BufRead, IsTerminal, Write};
use std::path::Path;

use quorate::recover::{RecoverError, Recovered, Remains};

use crate::args::RecoverArgs;
use crate::client::Failure;
use crate::output;

/// Runs the command.
pub fn run(args: &RecoverArgs) -> Result<(), Failure> {
    let dir = &crate::data_dir::node_dir(&args.data_dir)?;
    let (remains, revision) = quorate_server::recover::inspect(dir).map_err(|error| failed(dir, &error))?;
    output::print(shown(dir, &remains, revision).as_bytes());
    if args.dry_run {
        output::print(b"Nothing has been done.\n");
        return Ok(());
    }
    let confirmed = match args.confirm {
        Some(named) => named,
        None => ask(remains.cluster)?,
    };
    let recovered = quorate_server::recover::recover(dir, confirmed).map_err(|error| failed(dir, &error))?;
    output::print(done(&recovered).as_bytes());
    Ok(())
}

/// `--force-new-cluster`: makes a new cluster before the server starts, as etcd does, and logs what may be
/// lost. A member that is alone stays as it is, so that the flag does no harm at the next start.
pub fn force(dir: &Path) -> Result<(), Failure> {
    let refused = |error: RecoverError| Failure::refused(format!("--force-new-cluster: {error}"));
    let (remains, _) = quorate_server::recover::inspect(dir).map_err(refused)?;
    let members = &remains.membership.members;
    if members.len() == 1 && members.contains_key(&remains.id) {
        tracing::info!("--force-new-cluster changes nothing: this member is the only one");
        return Ok(());
    }
    let others: Vec<String> = members
        .iter()
        .filter(|(id, _)| **id != remains.id)
        .map(|(id, member)| format!("{:x} ({})", id.0, member.name))
        .collect();
    tracing::warn!(
        last_entry = %remains.last_log,
        never_known_as_committed = remains.uncommitted(),
        "--force-new-cluster: this member becomes a cluster of its own. Whatever the others acknowledged after its \
         last entry is lost. They must never start again with their old data: {}",
        others.join(", ")
    );
    let recovered = quorate_server::recover::recover(dir, remains.cluster).map_err(refused)?;
    tracing::warn!(
        cluster = format!("{:x}", recovered.cluster),
        "the new cluster is made: take --force-new-cluster away before members are added"
    );
    Ok(())
}

fn failed(dir: &Path, error: &RecoverError) -> Failure {
    Failure::refused(format!("recover: {}: {error}", dir.display()))
}

fn shown(dir: &Path, remains: &Remains, revision: i64) -> String {
    let mut remains = remains.clone();
    let members = remains.membership.members.values_mut();
    let texts = members.flat_map(|member| member.addresses.iter_mut().chain([&mut member.name]));
    for text in texts.chain([&mut remains.name]) {
        *text = output::readable(text.as_bytes());
    }
    format!(
        "{} holds the data of\n{remains}\nits store is at revision {revision} as of entry {}\n\n\
         From this a new cluster can be made, with this member alone and a new cluster id. Do so only if a majority of the members is \
         lost for good: if they may come back, wait for them. Of several survivors, take the one whose log ends with the highest term \
         and, of those, the highest entry. No other member may be started from its old data afterwards.\n",
        output::readable(dir.as_os_str().as_encoded_bytes()),
        remains.applied.index,
    )
}

/// Asks for the cluster's id on the terminal.
fn ask(cluster: u64) -> Result<u64, Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::usage(format!(
            "recover: not confirmed, since standard input is no terminal; --confirm {cluster:x} confirms"
        )));
    }
    let mut out = io::stdout();
    let prompt = format!("To go on, type the id of the cluster ({cluster:x}): ");
    // If the prompt cannot be written, no id can be typed either.
    let _ = out.write_all(prompt.as_bytes()).and_then(|()| out.flush());
    let mut line = String::new();
    let read = io::stdin().lock().read_line(&mut line);
    let typed = read.ok().and_then(|_| u64::from_str_radix(line.trim(), 16).ok());
    typed
        .filter(|typed| *typed == cluster)
        .ok_or_else(|| Failure::refused("recover: not confirmed; nothing has been done"))
}

fn done(recovered: &Recovered) -> String {
    let name = output::shell_word(&recovered.before.name);
    format!(
        "Done: member {:x} is cluster {:x}, which begins with entry {}.\n\n\
         Next:\n  \
           1. start it with its old flags: quorate serve --name {name} ...\n  \
           2. add the others again, each with an empty data directory and one after the other:\n     \
                quorate member add NAME --peer-urls URL\n     \
                quorate serve --name NAME --initial-cluster-state existing ...\n",
        recovered.id.0, recovered.cluster, recovered.first,
    )
}
