//! Suggests the revert for a deleted ZooKeeper subtree. A client deletes one bottom up, in many revisions, so the
//! beginning of the deletion has to be inferred. Suggesting nothing is better than restoring a part.

use std::os::unix::ffi::OsStrExt;

use quorate_admin::history::{Change, History};
use quorate_kv::keyspace::Keyspace;

use super::{Args, Choice, CommandLine, text};

/// A delete that is this much older than the next one belongs to another operation.
const PAUSE_MS: u64 = 60_000;

/// Where the deletes with which a subtree's history ends have begun.
#[derive(Debug, PartialEq)]
enum Start {
    At(i64),
    /// Earlier deletes may belong to them.
    Unclear,
}

/// `None` unless the history ends with a client's delete.
fn start(page: &History, node: &[u8]) -> Option<Start> {
    // The list has all names with the prefix, but a revert takes one subtree.
    let is_inside = |change: &&Change| matches!(change.key.strip_prefix(node), Some([] | [b'/', ..]));
    let is_expiry = |change: &Change| {
        page.deletions
            .iter()
            .any(|it| it.revision == change.revision && it.cause.ends_lease())
    };
    let changes = Vec::from_iter(page.changes.iter().filter(is_inside));
    let (deletes, earlier) = changes.split_at(changes.iter().take_while(|change| change.deleted).count());
    let first = deletes.last().filter(|_| !is_expiry(deletes[0]))?;
    let is_recent = |change: &Change| {
        change
            .time
            .zip(first.time)
            .is_none_or(|(time, first)| first < time + PAUSE_MS)
    };
    let is_still_deleted = |(at, change): (usize, &&Change)| {
        let is_undone = earlier[..at]
            .iter()
            .any(|later| !later.deleted && later.key == change.key);
        change.deleted && is_recent(change) && !is_expiry(change) && !is_undone
    };
    let is_cut_off =
        page.next.is_some() && (earlier.is_empty() || page.changes.last().is_some_and(is_recent));
    Some(
        if is_cut_off || earlier.iter().enumerate().any(is_still_deleted) {
            Start::Unclear
        } else {
            Start::At(first.revision)
        },
    )
}

/// The text below the table.
pub(super) fn hint(page: &History, args: &Args) -> String {
    let key = args.key.as_bytes();
    let is_of_subtree = args.keyspace == Some(Choice::Zookeeper) && args.prefix;
    match start(page, key.strip_suffix(b"/").unwrap_or(key)).filter(|_| is_of_subtree) {
        None => String::new(),
        Some(Start::At(revision)) => {
            let command = CommandLine::new(
                &Keyspace::ZooKeeper.row(key),
                revision - 1,
                &args.source,
                &args.client,
            );
            "\nTo undo the latest deletes of this node and its descendants:\n".to_owned()
                + &command.format("  ")
        }
        Some(Start::Unclear) => {
            let advice = "It is not clear where the latest deletes began. To undo them, find the first one, and give 'quorate revert' the revision before it.";
            "\n".to_owned() + &text::hanging("", advice)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each change is a sign, a name and a second, oldest first.
    fn start_of(changes: &[(char, &'static str, u64)], has_more: bool) -> Option<Start> {
        let mut page = History::default();
        for (revision, &(sign, key, second)) in (1..).zip(changes) {
            let (key, time) = (key.into(), Some(second * 1000));
            page.changes.insert(
                0,
                Change {
                    revision,
                    time,
                    deleted: sign == '-',
                    key,
                    count: 1,
                    ..Change::default()
                },
            );
        }
        page.next = has_more.then_some(1);
        start(&page, b"/a")
    }

    #[test]
    fn a_command_is_suggested_only_for_the_whole_deletion() {
        let with = |first| {
            [
                first,
                ('+', "/a/2", 100),
                ('-', "/a/2", 100),
                ('+', "/ab", 100),
                ('-', "/a", 100),
            ]
        };
        for (first, has_more, expected) in [
            (('+', "/a/1", 99), false, Start::At(3)),
            (('-', "/a/1", 99), false, Start::Unclear),
            (('-', "/a/1", 9), true, Start::At(3)),
            (('-', "/a/2", 99), false, Start::At(3)),
            (('+', "/a/1", 99), true, Start::Unclear),
        ] {
            assert_eq!(start_of(&with(first), has_more), Some(expected), "{first:?}");
        }
        assert_eq!(start_of(&[('-', "/a/1", 1), ('+', "/a", 1)], false), None);
    }
}
