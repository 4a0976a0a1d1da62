//! `quorate backup status` lists the timelines of an archive, and `quorate backup prune` deletes one.

use std::fmt::Write;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_backup::archive::{
    Gap, Parent, Saved, Span, Timeline, cause_names, delete_timeline, describe_gap, describe_parent,
    readable_timelines, timelines,
};
use serde_json::{Value, json};

use super::{PruneArgs, StatusArgs, refused, shown, shown_exactly};
use crate::args::Output;
use crate::client::Failure;
use crate::output;

pub(super) async fn show(args: StatusArgs) -> Result<(), Failure> {
    let archive = args.keys.open(&args.from, false)?;
    let (all, locked) = readable_timelines(&archive).await.map_err(refused)?;
    let locked = Vec::from_iter(locked.iter().map(ToString::to_string));
    let locked = (!locked.is_empty()).then(|| Failure::refused(locked.join("\n")));
    let members = args.members.ask().await;
    let describe_members = |latest| members.as_ref().map(|it| it.describe(latest)).unwrap_or_default();
    let Some((latest, key)) = all.iter().rev().find_map(|it| Some((Saved::of(it)?, it.key()))) else {
        if args.output == Output::Table {
            output::print(
                (all.iter().map(describe).collect::<String>() + &describe_members(None)).as_bytes(),
            );
        }
        return Err(locked.unwrap_or_else(|| Failure::refused(format!("{}: no backup found", args.from))));
    };
    let blocks = || {
        all.iter()
            .map(|timeline| describe(timeline) + "\n")
            .collect::<String>()
    };
    let text = match args.output {
        Output::Json => {
            let mut list = Vec::from_iter(all.iter().filter_map(as_json));
            if let (Some(members), Some(latest)) = (&members, list.last_mut()) {
                members.add_to(latest, key);
            }
            format!("{}\n", Value::from(list))
        }
        // A timeline that cannot be read may be the latest.
        Output::Table if locked.is_some() => blocks() + describe_members(None).trim_start(),
        Output::Table => {
            let encryption = key.map_or_else(
                || "not encrypted".to_owned(),
                |key| format!("encrypted with the key {key}.."),
            );
            let (until, behind) = (shown(latest.complete_until), seconds_behind(&latest));
            format!(
                "{}The latest restorable state is from {until}, {behind} s ago.\nIt is {encryption}.\n{}",
                blocks(),
                describe_members(Some(key))
            )
        }
    };
    output::print(text.as_bytes());
    if let Some(failure) = locked {
        return Err(failure);
    }
    if all.iter().any(|timeline| !timeline.gaps().is_empty()) {
        return Err(Failure::refused(
            "the backup has gaps: some revisions cannot be restored",
        ));
    }
    if all.iter().any(|timeline| !timeline.damaged().is_empty()) {
        return Err(Failure::refused("the backup has corrupt objects"));
    }
    Ok(())
}

pub(super) async fn prune(args: PruneArgs) -> Result<(), Failure> {
    let archive = args.keys.open(&args.from, false)?;
    let all = timelines(&archive).await.map_err(refused)?;
    let deleted = delete_timeline(&archive, &all, args.backup, !args.yes).await;
    deleted.map_err(refused)?;
    let named = all.iter().filter(|timeline| timeline.id() == args.backup);
    output::print(named.map(describe).collect::<String>().as_bytes());
    if !args.yes {
        return Err(Failure::usage(
            "nothing was deleted: add --yes to delete this timeline",
        ));
    }
    output::print(b"\nDeleted.\n");
    Ok(())
}

fn describe(timeline: &Timeline) -> String {
    let size = output::size(i64::try_from(timeline.bytes()).unwrap_or(i64::MAX));
    let snapshots = output::counted(timeline.snapshots(), "snapshot", "snapshots");
    let cluster = timeline
        .cluster()
        .map(|id| format!(" of cluster {id:x}"))
        .unwrap_or_default();
    let mut text = format!("Timeline {:016x}{cluster}: {snapshots}, {size}\n", timeline.id());
    let row = |span: &Span| {
        let revisions = format!("{} to {}", span.first_revision, span.last_revision);
        vec![
            shown_exactly(span.first_time),
            shown_exactly(span.last_change),
            revisions,
        ]
    };
    let rows: Vec<_> = timeline.spans().iter().map(row).collect();
    let table = if rows.is_empty() {
        "Cannot be restored: the timeline has no complete snapshot.".to_owned()
    } else {
        output::table(&["FROM", "LAST CHANGE", "REVISIONS"], &rows, output::styled())
    };
    let lines = timeline.parent().map(describe_parent).into_iter();
    let lines = lines
        .chain((!timeline.has_hashes()).then(|| "Written by an earlier release, without hashes.".to_owned()))
        .chain(
            timeline
                .key()
                .map(|key| format!("Encrypted with the key {key}...")),
        )
        .chain(table.lines().map(str::to_owned))
        .chain(
            timeline
                .gaps()
                .iter()
                .map(|gap| format!("GAP: {}.", describe_gap(gap))),
        )
        .chain(
            timeline
                .damaged()
                .iter()
                .map(|path| format!("Damaged or missing: {path}")),
        );
    for line in lines {
        writeln!(text, "  {line}").expect("a string takes any text");
    }
    text
}

/// How old the state is that can be restored.
fn seconds_behind(saved: &Saved) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    now.saturating_sub(Duration::from_millis(saved.complete_until))
        .as_secs()
}

fn as_json(timeline: &Timeline) -> Option<Value> {
    let saved = Saved::of(timeline)?;
    let range = |span: &Span| {
        json!({
            "fromRevision": span.first_revision,
            "lastRevision": span.last_revision,
            "from": shown_exactly(span.first_time),
            "completeUntil": shown_exactly(span.complete_until),
        })
    };
    let gap = |gap: &Gap| json!({ "afterRevision": gap.after, "beforeRevision": gap.before });
    let parent = |parent: &Parent| {
        json!({
            "backup": format!("{:016x}", parent.timeline),
            "cause": cause_names(parent.cause()).0,
            "forkRevision": (parent.revision != 0).then_some(parent.revision),
        })
    };
    Some(json!({
        "backup": format!("{:016x}", saved.history),
        "from": shown(saved.from),
        "lastChange": shown(saved.to),
        "completeUntil": shown(saved.complete_until),
        "secondsBehind": seconds_behind(&saved),
        "fromRevision": saved.from_revision,
        "lastRevision": saved.to_revision,
        "hasGap": !timeline.gaps().is_empty(),
        "snapshots": saved.snapshots,
        "bytes": saved.bytes,
        "ranges": Value::from_iter(timeline.spans().iter().map(range)),
        "gaps": Value::from_iter(timeline.gaps().iter().map(gap)),
        "damaged": timeline.damaged(),
        "cluster": timeline.cluster().map(|id| format!("{id:x}")),
        "hasHashes": timeline.has_hashes(),
        "key": timeline.key(),
        "parent": timeline.parent().map(parent),
    }))
}
