//! `quorate history`: the changes of a key or prefix, from the live store or from a backup.

mod backup;
mod decode;
mod subtree;
pub(super) mod text;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use quorate_admin::history::{AclChange, Cause, Change, Deletion, History, HistoryRequest};

use super::keyspace::{self, Choice};
use super::revert::CommandLine;
use crate::args::{ClientArgs, values};
use crate::backup::shown_exactly;
use crate::client::keys::DECODE_NEEDS_TEXT;
use crate::client::{Cluster, Failure};
use crate::output::{self, counted, readable};

/// A longer user name is cut.
const MAX_USER_WIDTH: usize = 12;

/// `quorate history`
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  quorate history /app/config
  quorate history --prefix /app/
  quorate history --prefix /app/ --from /backups
  quorate history --keyspace zookeeper --prefix /kafka

Changes are listed newest first. Times are in UTC; '-' means that the member
does not know the time or the user. A delete is followed by who or what caused
it; only root sees a client's address. To print an etcd value, use
'quorate get KEY --rev REVISION'. The other keyspaces need the root role.")]
pub struct Args {
    /// Key, or with --prefix, the prefix
    key: OsString,
    /// Show all keys with the prefix KEY ('' selects every key)
    #[arg(long)]
    prefix: bool,
    /// Whose data to show [default: the first that has any; with -o json or --from, etcd]
    #[arg(long, value_enum)]
    keyspace: Option<Choice>,

    /// Maximum number of revisions to show
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    /// Show only changes before this revision
    #[arg(long, value_name = "REVISION", value_parser = values::revision_from(2))]
    before: Option<i64>,
    /// Show the values, with Kubernetes objects and gzip as text
    #[arg(long)]
    decode: bool,
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    client: ClientArgs,
}

/// Where earlier states come from.
#[derive(Clone, Debug, clap::Args)]
pub struct Source {
    /// Read a backup instead of the live history: a directory or s3://BUCKET/PATH
    #[arg(long, value_name = "BACKUP")]
    pub from: Option<String>,
    /// Timeline of the backup [default: the only one that fits]
    #[arg(long, value_name = "ID", value_parser = crate::backup::timeline, requires = "from")]
    pub backup: Option<u64>,
    #[command(flatten)]
    pub trust: crate::backup::TrustArgs,
}

/// Runs the command.
pub async fn run(mut args: Args) -> Result<(), Failure> {
    let json = super::wants_json(&args.client)?;
    if args.decode && json {
        return Err(Failure::usage(DECODE_NEEDS_TEXT));
    }
    let request = |key| HistoryRequest {
        key,
        prefix: args.prefix,
        before_revision: args.before,
        limit: Some(args.limit),
    };
    let mut base_revision = 0;
    let (keyspace, mut page) = match &args.source.from {
        Some(location) => {
            let keyspace = args.keyspace.unwrap_or(Choice::Etcd);
            let found = backup::read(
                &args.source.trust.open(location)?,
                args.source.backup,
                &request(keyspace.row(args.key.as_bytes())?),
            )
            .await?;
            let page = found.page;
            (args.source.backup, base_revision) = (Some(found.timeline), found.base_revision);
            if args.before.is_none() {
                eprintln!("The backup ends at revision {}.", page.revision);
            }
            if args.keyspace.is_none() && page.changes.is_empty() && !json {
                eprintln!("Only etcd's keys were searched; --keyspace selects the others.");
            }
            (keyspace, page)
        }
        None => {
            let cluster = Cluster::new(&args.client)?;
            let query = async |key| super::call(&cluster, &request(key)).await;
            let chosen = args.keyspace.or(json.then_some(Choice::Etcd));
            keyspace::search(chosen, args.key.as_bytes(), query, |page| page.changes.is_empty()).await?
        }
    };
    args.keyspace = Some(keyspace);
    let values = if args.decode {
        decode::values(&page.changes, base_revision, &args).await?
    } else {
        Vec::new()
    };
    let keys = page.changes.iter_mut().map(|change| &mut change.key);
    keys.chain(page.acls.iter_mut().map(|change| &mut change.key))
        .for_each(|key| keyspace.strip(key));
    super::warn_if_stale(page.stale);
    if json {
        super::print_json(&page);
    } else {
        output::print(
            (table(&page, &values, &args) + &subtree::hint(&page, &args) + &footer(&page, &args)).as_bytes(),
        );
    }
    Ok(())
}

/// `values` has the lines to print below each change, or is empty.
fn table(page: &History, values: &[String], args: &Args) -> String {
    if page.changes.is_empty() {
        let advice = if args.prefix {
            ""
        } else {
            " To include the keys that begin with this one, add --prefix."
        };
        return format!("No changes found.{advice}\n");
    }
    let cells = |change: &Change| {
        let user = change.user.as_ref().map(|user| readable(user.as_bytes()));
        [
            change.revision.to_string(),
            change.time.map_or_else(|| "-".to_owned(), shown_exactly),
            user.map_or_else(|| "-".to_owned(), |user| text::cut(&user, MAX_USER_WIDTH)),
        ]
    };
    let headings = ["REVISION", "TIME", "USER"].map(str::to_owned);
    let rows: Vec<_> = [headings]
        .into_iter()
        .chain(page.changes.iter().map(cells))
        .collect();
    let has_users = page.changes.iter().any(|change| change.user.is_some());
    let width = |column: usize| {
        rows.iter()
            .map(|row| text::columns(&row[column]))
            .max()
            .unwrap_or(0)
    };
    let widths: Vec<usize> = (0..if has_users { 3 } else { 2 }).map(width).collect();
    let start = |row: &[String; 3]| {
        let padded = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| format!("{cell}{}", " ".repeat(width + 2 - text::columns(cell))));
        padded.collect::<String>()
    };
    let mut out = start(&rows[0]) + "CHANGE\n";
    let (mut rows, mut values) = (rows[1..].iter(), values.iter());
    for group in page
        .changes
        .chunk_by(|a, b| (a.revision, a.deleted) == (b.revision, b.deleted))
    {
        for (change, row) in group.iter().zip(&mut rows) {
            let is_own = |acl: &&AclChange| {
                !change.deleted
                    && acl.revision == change.revision
                    && (acl.key == change.key || change.count > 1)
            };
            let acls = Vec::from_iter(page.acls.iter().filter(is_own));
            let summary = match acls[..] {
                [acl] if change.count == 1 && !acl.with_data => format!("set ACL {}", readable(&change.key)),
                _ => describe(change),
            };
            out += &text::hanging(&start(row), &summary);
            for acl in acls {
                let of = if change.count > 1 {
                    format!(" of {}", readable(&acl.key))
                } else {
                    String::new()
                };
                out += &text::hanging("  ", &format!("new ACL{of}: {}", readable(acl.acl.as_bytes())));
            }
            out.extend(values.next().map(String::as_str));
        }
        if !group[0].deleted {
            continue;
        }
        let deletion = page
            .deletions
            .iter()
            .find(|deletion| deletion.revision == group[0].revision);
        out.extend(deletion.map(|deletion| text::hanging("  deleted by ", &deleted_by(deletion))));
        // A revert does not restore keys that had a lease.
        let had_lease = deletion.is_some_and(|deletion| deletion.cause.ends_lease());
        if !had_lease && (group.len() > 1 || group[0].count > 1) {
            out += &undo_hint(group, page, args);
        }
    }
    if args.source.from.is_none() && page.changes.iter().any(|change| change.time.is_none()) {
        out += "\nThis member does not know some of the times. Another endpoint may know them.\n";
    }
    for missing in &page.missing {
        let text = format!(
            "Member {} may know who deleted keys, but did not answer: {}.",
            missing.member, missing.error
        );
        out += &format!("\n{}", text::hanging("", &readable(text.as_bytes())));
    }
    out
}

fn deleted_by(deletion: &Deletion) -> String {
    let lease = deletion
        .lease
        .map_or_else(String::new, |lease| format!("{:016x}", lease.0));
    let mut text = match deletion.cause {
        Cause::Request => "a request".to_owned(),
        Cause::Revert => "a revert".to_owned(),
        Cause::LeaseRevoked => format!("the revocation of lease {lease}"),
        Cause::LeaseExpired => format!("the expiry of lease {lease}"),
        Cause::SessionClosed => "the end of a session".to_owned(),
        Cause::SessionExpired => "the expiry of a session".to_owned(),
        Cause::Cleanup => "the server's cleanup".to_owned(),
        _ => "an unknown cause".to_owned(),
    };
    text.extend(deletion.client.iter().map(|client| format!(" from {client}")));
    text.extend(deletion.member.iter().map(|member| format!(" via {member}")));
    readable(text.as_bytes())
}

fn describe(change: &Change) -> String {
    let (key, size) = (readable(&change.key), output::size(change.value_bytes as i64));
    let keys = counted(change.count, "key", "keys");
    match (change.deleted, change.count) {
        (true, 1) => format!("delete {key}"),
        (true, _) => format!("delete {keys} {key}*"),
        (false, 1) => format!("put {key} ({size})"),
        (false, _) => format!("put {keys} {key}* ({size})"),
    }
}

/// The revert for the deletes of one revision; empty if no command can do it.
fn undo_hint(deletes: &[Change], history: &History, args: &Args) -> String {
    let prefix = deletes.iter().fold(&deletes[0].key[..], |prefix, delete| {
        &prefix[..prefix
            .iter()
            .zip(delete.key.iter())
            .take_while(|(a, b)| a == b)
            .count()]
    });
    // An argument ends at a NUL, so the command would select a wider prefix.
    if prefix.contains(&0) {
        return String::new();
    }
    // A revert leaves reserved keys alone.
    if quorate_kv::reserved::is_key(prefix) {
        return String::new();
    }
    let keyspace = args.keyspace.unwrap_or(Choice::Etcd);
    let Ok(row) = keyspace.row(prefix) else {
        return String::new();
    };
    // A subtree is deleted bottom up, often in several revisions, so no one of them tells what to revert.
    if keyspace == Choice::Zookeeper {
        return String::new();
    }
    let (target, mut source) = (deletes[0].revision - 1, args.source.clone());
    if target < history.compacted_revision {
        if source.from.is_some() {
            return String::new();
        }
        source.from = Some("BACKUP".to_owned());
    }
    let scope = if prefix.is_empty() {
        "ALL keys"
    } else {
        "the prefix"
    };
    let limits = format!("    (also undoes later changes to {scope}; skips keys with a lease)\n");
    CommandLine::new(&row, target, &source, &args.client).format("  undo: ") + &limits
}

fn footer(history: &History, args: &Args) -> String {
    let oldest = history.compacted_revision;
    let text = match (history.next, &args.source.from) {
        (Some(next), _) => format!("To see older changes, add --before {next}."),
        (None, _) if oldest <= 2 => return String::new(),
        (None, None) => {
            format!(
                "The history before revision {oldest} has been compacted. To search a backup, add --from BACKUP."
            )
        }
        (None, Some(_)) => format!(
            "This part of the backup begins at revision {oldest}. 'quorate backup status' shows whether there \
             are earlier parts, which --before selects."
        ),
    };
    "\n".to_owned() + &text::hanging("", &text)
}
