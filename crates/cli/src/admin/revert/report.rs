//! The output of `quorate revert` for people: the preview, the result, and command lines to copy.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use quorate_admin::Blob;
use quorate_admin::history::{Action, Attribute, Difference, Preview, Reverted, Skipped};
use quorate_kv::keyspace::Keyspace;

use crate::admin::history::Source;
use crate::admin::history::text::{WIDTH, columns, cut, hanging};
use crate::admin::keyspace::labeled;
use crate::args::ClientArgs;
use crate::backup::shown_exactly;
use crate::output::{counted, readable, shell_word};

/// This many keys of a list are shown. The JSON output has more.
const MAX_SHOWN: usize = 20;
/// Two long values are shown from this many characters before their first difference.
const CONTEXT: usize = 20;
const VALUE_WIDTH: usize = WIDTH - "          after: ".len();

/// A `quorate revert` command, as a list of options.
pub struct CommandLine(Vec<String>);

impl CommandLine {
    /// The command that reverts a prefix in the cluster of `client`. It contains no password or token.
    pub fn new(prefix: &[u8], to: i64, source: &Source, client: &ClientArgs) -> CommandLine {
        // A value that starts with a hyphen would be taken for an option.
        let (keyspace, prefix) =
            Keyspace::split(prefix).map_or((None, prefix), |(keyspace, name)| (Some(keyspace), name));
        let separator = if prefix.starts_with(b"-") { '=' } else { ' ' };
        let prefix = shell_word(OsStr::from_bytes(prefix));
        let mut options = vec![format!("--prefix{separator}{prefix}"), format!("--to {to}")];
        options.extend(keyspace.map(|keyspace| format!("--keyspace {}", keyspace.name())));
        let location = source.from.as_deref().map(quorate_backup::archive::redact_urls);
        options.extend(location.map(|location| format!("--from {}", shell_word(&location))));
        options.extend(source.backup.map(|timeline| format!("--backup {timeline:016x}")));
        options.extend(source.trust.options().filter(|_| source.from.is_some()));
        let endpoints = client.servers.endpoints.join(",");
        if !endpoints.is_empty() {
            options.push(format!("--endpoints {}", shell_word(&endpoints)));
        }
        let tls = &client.tls;
        for (name, file) in [("cacert", &tls.cacert), ("cert", &tls.cert), ("key", &tls.key)] {
            options.extend(file.iter().map(|file| format!("--{name} {}", shell_word(file))));
        }
        if tls.insecure_skip_tls_verify {
            options.push("--insecure-skip-tls-verify".to_owned());
        }
        options.extend(
            tls.insecure_transport
                .map(|value| format!("--insecure-transport={value}")),
        );
        let user = tls.login.user.as_ref().and_then(|user| user.0.split(':').next());
        options.extend(
            user.filter(|user| !user.is_empty())
                .map(|user| format!("--user {}", shell_word(user))),
        );
        CommandLine(options)
    }

    /// The same command, continuing the revert that was previewed at this revision.
    pub fn resuming(mut self, preview_revision: i64) -> CommandLine {
        self.0.insert(2, format!("--resume {preview_revision}"));
        self
    }

    /// The same command with another option, if there is one.
    pub fn with(mut self, option: Option<&str>) -> CommandLine {
        self.0.extend(option.map(str::to_owned));
        self
    }

    /// The command after `start`, continued on further lines as a shell expects it.
    pub fn format(&self, start: &str) -> String {
        let (mut out, mut line) = (String::new(), format!("{start}quorate revert"));
        for option in &self.0 {
            if columns(&line) + columns(option) + "  \\".len() > WIDTH {
                out += &format!("{line} \\\n");
                line = "   ".to_owned();
            }
            line += &format!(" {option}");
        }
        out + &line + "\n"
    }
}

/// What a revert would do.
pub fn preview(preview: &Preview, prefix: &Blob, from_backup: bool, is_resumed: bool) -> String {
    let attributes = preview.attributes.clone().unwrap_or_default();
    let scope = if prefix.is_empty() {
        "all keys".to_owned()
    } else {
        format!("\"{}\"", labeled(prefix))
    };
    let origin = match preview.to_time {
        Some(time) if from_backup => format!(" of the backup ({})", shown_exactly(time)),
        None if from_backup => " of the backup".to_owned(),
        Some(time) => format!(" ({})", shown_exactly(time)),
        None => String::new(),
    };
    let (target, current) = (preview.to_revision, preview.preview_revision);
    let mut out = hanging(
        "",
        &format!("Revert {scope} from revision {current} to revision {target}{origin}:"),
    );
    let total = preview.creates + preview.updates + preview.deletes;
    if total > 0 {
        out += "\n";
        let shown = &preview.sample[..preview.sample.len().min(MAX_SHOWN)];
        for it in shown {
            out += &difference(it);
            out.extend(
                attributes
                    .listed
                    .iter()
                    .filter(|own| own.key == it.key)
                    .map(attribute),
            );
        }
        out += &more(total, preview.sample.len());
        let is_major =
            |it: &&Attribute| it.current.is_some() && ["ACL", "mode", "flags"].contains(&&it.name[..]);
        let major = Vec::from_iter(attributes.listed.iter().filter(is_major));
        let (mut unlisted, mut room) = (attributes.updates, MAX_SHOWN);
        for of_key in major.chunk_by(|a, b| a.key == b.key) {
            if shown.iter().all(|it| it.key != of_key[0].key) {
                if room == 0 {
                    break;
                }
                if room == MAX_SHOWN {
                    out += "\nThese get another ACL, mode or flags too:\n";
                }
                out += &hanging("  update  ", &readable(&of_key[0].key));
                out.extend(of_key.iter().map(|it| attribute(it)));
                room -= 1;
            }
            unlisted = unlisted.saturating_sub(1);
        }
        if unlisted > 0 {
            out += &format!("  ... and {unlisted} more with another ACL, mode or flags\n");
        }
    }
    out += &leases(prefix, &preview.lease_gone, &preview.leased);
    out += &reserved(&preview.reserved);
    if total == 0 {
        return out + "\nNothing to revert.\n";
    }
    let Preview {
        creates,
        updates,
        deletes,
        ..
    } = preview;
    let keys = counted(total, "key", "keys");
    out += &format!("\n{keys}: {creates} to create, {updates} to update, {deletes} to delete.\n");
    if is_resumed {
        out += "This is the original preview. Keys that are already restored will be skipped.\n";
    }
    out + if preview.atomic {
        "The revert is atomic: it is written in one transaction.\n"
    } else {
        "The revert is not atomic: clients can see the state between its transactions.\n"
    }
}

fn attribute(attribute: &Attribute) -> String {
    let line = |when: &str, text: &String| {
        hanging(
            &format!("          {} {when} ", attribute.name),
            &readable(text.as_bytes()),
        )
    };
    let now = attribute.current.iter().map(|text| line("now:  ", text));
    now.chain([line("after:", &attribute.restored)]).collect()
}

fn difference(difference: &Difference) -> String {
    let action = match difference.action {
        Action::Create => "  create  ",
        Action::Update => "  update  ",
        Action::Delete => "  delete  ",
    };
    let mut out = hanging(action, &readable(&difference.key));
    let [now, after] =
        [&difference.current, &difference.restored].map(|value| value.as_deref().map(readable));
    let common = now
        .iter()
        .zip(&after)
        .flat_map(|(now, after)| now.chars().zip(after.chars()));
    let common: String = common
        .take_while(|(now, after)| now == after)
        .map(|(same, _)| same)
        .collect();
    let skipped = if columns(&common) + CONTEXT > VALUE_WIDTH {
        common.chars().count() - CONTEXT
    } else {
        0
    };
    for (label, value) in [("now:  ", now), ("after:", after)] {
        let Some(value) = value else { continue };
        let ellipsis = (skipped > 0).then_some('…');
        let shown: String = ellipsis.into_iter().chain(value.chars().skip(skipped)).collect();
        out += format!("          {label} {}", cut(&shown, VALUE_WIDTH)).trim_end();
        out += "\n";
    }
    out
}

/// What a revert has done. `is_continued` if there was an earlier attempt, whose writes are not counted.
pub fn result(result: &Reverted, prefix: &Blob, is_continued: bool, is_resumed: bool) -> String {
    let Reverted {
        created,
        updated,
        deleted,
        revision,
        ..
    } = result;
    let mut text = if result.transactions == 0 && is_continued {
        "The last attempt wrote nothing.".to_owned()
    } else if result.transactions == 0 {
        "Nothing was written.".to_owned()
    } else {
        let transactions = counted(result.transactions, "transaction", "transactions");
        format!(
            "Created {created}, updated {updated} and deleted {deleted} in {transactions}, up to revision {revision}."
        )
    };
    if result.already_restored > 0 {
        let keys = counted(result.already_restored, "key was", "keys were");
        text += &format!(" {keys} already restored.");
    }
    let mut out = "\n".to_owned() + &hanging("", &text);
    if is_continued {
        out += "The counts cover only the last attempt. Earlier attempts may have written keys.\n";
    }
    out += &leases(prefix, &result.lease_gone, &result.leased);
    out += &reserved(&result.reserved);
    if result.conflicts.count > 0 {
        out += &skipped(
            "Left alone, because they changed after the preview",
            &result.conflicts,
        );
        let how = if is_resumed { " without --resume" } else { "" };
        out += &format!("To include them, run the command again{how} for a new preview.\n");
    }
    out
}

fn leases(prefix: &Blob, gone: &Skipped, leased: &Skipped) -> String {
    if Keyspace::split(prefix).is_some() {
        return skipped(
            "Left alone, because a session owns or owned them, or a node below them",
            leased,
        );
    }
    let mut out = skipped(
        "Not restored, because their lease has expired or was revoked",
        gone,
    );
    out += &skipped("Left alone, because a running client holds their lease", leased);
    if leased.count > 0 {
        out += "These may be locks, held or released. Only their owners can safely write them.\n";
    }
    out
}

/// These keys are not listed, because there is nothing to do about any one of them.
fn reserved(reserved: &Skipped) -> String {
    if reserved.count == 0 {
        return String::new();
    }
    let keys = counted(reserved.count, "key", "keys");
    format!(
        "\nLeft alone: {keys} of ZooKeeper or Consul clients under __quorate/.\nRevert them with --keyspace.\n"
    )
}

fn skipped(heading: &str, skipped: &Skipped) -> String {
    if skipped.count == 0 {
        return String::new();
    }
    let keys = skipped.keys.iter().take(MAX_SHOWN);
    let keys: String = keys.map(|key| hanging("  ", &readable(key))).collect();
    format!(
        "\n{heading} ({}):\n{keys}{}",
        skipped.count,
        more(skipped.count, skipped.keys.len())
    )
}

fn more(total: u64, listed: usize) -> String {
    match total.saturating_sub(listed.min(MAX_SHOWN) as u64) {
        0 => String::new(),
        hidden => format!("  ... and {hidden} more\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_continued_revert_does_not_claim_that_nothing_was_written() {
        assert_eq!(
            result(&Reverted::default(), &Blob::default(), false, false),
            "\nNothing was written.\n"
        );
        let text = result(&Reverted::default(), &Blob::default(), true, false);
        assert!(!text.contains("Nothing was") && text.contains("Earlier attempts may have written"));
    }

    #[test]
    fn long_values_are_shown_where_they_differ() {
        let value = |end: &str| Some(Blob::from("x".repeat(500) + end));
        let text = difference(&Difference {
            key: "k\x1b".into(),
            action: Action::Update,
            current: value("new"),
            restored: value("old\n"),
            ..Difference::default()
        });
        let start = format!("…{}", "x".repeat(CONTEXT));
        let expected =
            format!("  update  k\\u{{1b}}\n          now:   {start}new\n          after: {start}old\\n\n");
        assert_eq!(text, expected);
    }
}
