//! `quorate du`: what fills the store, as a tree of prefixes with the largest first.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;

use clap::value_parser;
use quorate_admin::keys::{Usage, UsageRequest, UsageRow};
use quorate_kv::consul::catalog::RECORD_PREFIX;

use super::keyspace::{self, Choice};
use crate::args::ClientArgs;
use crate::client::{Cluster, Failure};
use crate::output;

/// `quorate du`
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  quorate du
  quorate du /registry/ --depth 2
  quorate du --keyspace zookeeper /kafka

Keys are grouped at each '/'. Keys without one are grouped by the part before an ID, such as 'session:*'; give that \
part as PREFIX to look inside. LIVE is the size of the current keys and values. HISTORY is the size of the \
superseded versions and deletions that 'quorate compaction' would discard. Neither includes the store's \
overhead. Only keys that you may read are counted; the other keyspaces need the root role.")]
pub struct Args {
    /// Prefix to measure [default: all keys]
    prefix: Option<OsString>,
    /// Treat PREFIX as a prefix, as in 'get' (implied)
    #[arg(long = "prefix", requires = "prefix")]
    is_prefix: bool,
    /// Whose data to show [default: the first that has any; with -o json, etcd]
    #[arg(long, value_enum)]
    keyspace: Option<Choice>,

    /// Number of levels to show below PREFIX
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u32).range(1..=64))]
    depth: u32,
    /// Maximum number of rows; the largest are shown
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = value_parser!(u32).range(1..=10_000))]
    limit: u32,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs the command.
pub async fn run(args: Args) -> Result<(), Failure> {
    let json = super::wants_json(&args.client)?;
    let cluster = Cluster::new(&args.client)?;
    let query = async |prefix| {
        super::call(
            &cluster,
            &UsageRequest {
                prefix,
                depth: Some(args.depth),
                limit: Some(args.limit),
            },
        )
        .await
    };
    let (chosen, prefix) = (
        args.keyspace.or(json.then_some(Choice::Etcd)),
        args.prefix.unwrap_or_default().into_vec(),
    );
    let (keyspace, mut usage) =
        keyspace::search(chosen, &prefix, query, |usage| bytes(&usage.total) == 0).await?;
    usage
        .rows
        .iter_mut()
        .chain([&mut usage.total])
        .for_each(|row| keyspace.strip(&mut row.prefix));
    super::warn_if_stale(usage.stale);
    if json {
        super::print_json(&usage);
    } else {
        let width = output::width(&io::stdout()).unwrap_or(80);
        output::print(report(&usage, width, output::styled()).as_bytes());
        if usage
            .rows
            .iter()
            .any(|row| row.prefix[..] == *quorate_kv::reserved::PREFIX)
        {
            output::print(b"To look inside __quorate/, add --keyspace zookeeper or --keyspace consul.\n");
            output::print(b"For services, run 'quorate du __quorate/consul/catalog/record/service/'.\n");
        }
    }
    Ok(())
}

fn bytes(row: &UsageRow) -> u64 {
    row.live_bytes + row.history_bytes
}

/// Appends the rows directly under `parent`, each followed by its own, and then one for what was left out.
fn push_children(lines: &mut Vec<(UsageRow, String)>, rows: &[&UsageRow], parent: &UsageRow) {
    let indent = "  ".repeat(parent.level.min(8) as usize);
    let mut rest = parent.clone();
    let under_parent = |row: &&UsageRow| row.level > parent.level && row.prefix.starts_with(&parent.prefix);
    let rows: Vec<&UsageRow> = rows.iter().copied().filter(under_parent).collect();
    for row in rows.iter().copied().filter(|row| row.level == parent.level + 1) {
        let is_folder = !row.is_key && matches!(row.prefix.last(), Some(b'/' | 0));
        let wildcard = if row.is_key || is_folder { "" } else { "*" };
        // A zero byte ends the name of a service, and cannot be given as an argument.
        let name = row
            .prefix
            .strip_suffix(b"\0")
            .filter(|name| is_folder && name.starts_with(RECORD_PREFIX))
            .unwrap_or(&row.prefix);
        lines.push((row.clone(), indent.clone() + &output::readable(name) + wildcard));
        if is_folder {
            push_children(lines, &rows, row);
        }
        rest.keys = rest.keys.saturating_sub(row.keys);
        rest.live_bytes = rest.live_bytes.saturating_sub(row.live_bytes);
        rest.history_bytes = rest.history_bytes.saturating_sub(row.history_bytes);
    }
    if !rows.is_empty() && bytes(&rest) > 0 {
        lines.push((rest, indent + "(other)"));
    }
}

fn report(usage: &Usage, width: usize, styled: bool) -> String {
    let total = &usage.total;
    if bytes(total) == 0 {
        return "No readable keys or history found.\n".to_owned();
    }
    let mut lines = Vec::new();
    push_children(&mut lines, &Vec::from_iter(&usage.rows), total);
    lines.push((total.clone(), "(total)".to_owned()));

    let keys_width = total.keys.to_string().len().max("KEYS".len());
    let line = |[keys, live, history, share]: [&str; 4], name: &str| {
        let numbers = format!("{keys:>keys_width$}  {live:>9}  {history:>9}  {share:>5}  ");
        let name = output::elide(name, width.saturating_sub(numbers.len()).max(16));
        numbers + &name
    };
    let headings = line(["KEYS", "LIVE", "HISTORY", "SHARE"], "PREFIX");
    let mut text = if styled {
        format!("\x1b[1m{headings}\x1b[0m\n")
    } else {
        headings + "\n"
    };
    let size = |bytes: u64| output::size(bytes.cast_signed());
    for (row, name) in &lines {
        let share = match 100.0 * bytes(row) as f64 / bytes(total) as f64 {
            ..1.0 => "<1%".to_owned(),
            percent => format!("{percent:.0}%"),
        };
        let (keys, live, history) = (
            row.keys.to_string(),
            size(row.live_bytes),
            size(row.history_bytes),
        );
        text += &line([&keys, &live, &history, &share], name);
        text.push('\n');
    }
    text += &format!("\nAt revision {}; ", usage.revision);
    text += &match usage.compacted_revision {
        0 => "the history has never been compacted.\n".to_owned(),
        compacted => format!("the history begins at revision {compacted}.\n"),
    };
    if usage.truncated {
        text += "Smaller rows are left out; raise --limit to see more.\n";
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(prefix: &str, level: u32, keys: u64, live_bytes: u64, history_bytes: u64) -> UsageRow {
        UsageRow {
            prefix: prefix.to_owned().into(),
            level,
            is_key: level > 0 && !prefix.ends_with(['/', '\0']),
            keys,
            live_bytes,
            history_bytes,
        }
    }

    #[test]
    fn a_service_is_shown_without_its_separator() {
        let mut lines = Vec::new();
        let name = "__quorate/consul/catalog/record/service/web";
        push_children(
            &mut lines,
            &[&row(&format!("{name}\0"), 1, 1, 1, 0)],
            &row("", 0, 1, 1, 0),
        );
        assert_eq!(lines[0].1, name);
    }

    #[test]
    fn rows_form_a_tree_whose_levels_add_up() {
        let usage = Usage {
            revision: 90,
            compacted_revision: 7,
            total: row("", 0, 12_345, 7_000, 3_000),
            rows: vec![
                row("/a/", 1, 12_000, 6_000, 0),
                row(&format!("/k\x1b{}z", "x".repeat(99)), 1, 1, 950, 3_000),
                row("/a/b/", 2, 2_000, 3_500, 0),
            ],
            truncated: true,
            ..Usage::default()
        };
        let expected = [
            " KEYS       LIVE    HISTORY  SHARE  PREFIX",
            "12000    5.9 KiB        0 B    60%  /a/",
            " 2000    3.4 KiB        0 B    35%    /a/b/",
            "10000    2.4 KiB        0 B    25%    (other)",
            "    1      950 B    2.9 KiB    40%  /k\\u{1b}xxx…xxxxxxxxxxxz",
            "  344       50 B        0 B    <1%  (other)",
            "12345    6.8 KiB    2.9 KiB   100%  (total)",
            "",
            "At revision 90; the history begins at revision 7.",
            "Smaller rows are left out; raise --limit to see more.",
        ];
        assert_eq!(Vec::from_iter(report(&usage, 60, false).lines()), expected);
    }
}
