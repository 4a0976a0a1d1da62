//! The call that lists the timelines in this member's backup location.

use quorate_admin::cluster::{Backups, BackupsRequest, Gap, Restorable, Timeline};
use quorate_backup::archive::{self, Span, describe_gap, describe_parent, redact};

use crate::{Context, Error};

pub(crate) async fn backups(ctx: &Context, _: BackupsRequest) -> Result<Backups, Error> {
    ctx.root().await?;
    let Some(backup) = ctx.console.environment.backup() else {
        return Ok(Backups::default());
    };
    ctx.progress.set("reading the archive", 0, None);
    let timelines = backup.timelines().await;
    let timelines = timelines.map_err(|error| Error::Failed(redact(&error.to_string())))?;
    let all_spans: Vec<Span> = timelines.iter().flat_map(archive::Timeline::spans).collect();
    Ok(Backups {
        location: Some(backup.location()),
        timelines: timelines.iter().map(|it| describe(it, &all_spans)).collect(),
    })
}

fn describe(timeline: &archive::Timeline, all_spans: &[Span]) -> Timeline {
    let spans = timeline.spans();
    let range = |span: &Span| Restorable {
        from_revision: span.first_revision,
        to_revision: span.last_revision,
        from_time: span.first_time,
        to_time: span.complete_until,
    };
    let gap = |gap: &archive::Gap| {
        // The range before a gap may belong to the parent timeline.
        let before = spans
            .iter()
            .chain(all_spans)
            .find(|span| span.last_revision == gap.after);
        let after = spans.iter().find(|span| Some(span.first_revision) == gap.before);
        let mut description = describe_gap(gap) + ".";
        description[..1].make_ascii_uppercase();
        Gap {
            from_time: before.map(|span| span.complete_until),
            to_time: after.map(|span| span.first_time),
            description,
        }
    };
    let origin = timeline.parent().map(describe_parent);
    Timeline {
        id: format!("{:016x}", timeline.id()),
        origin: origin.unwrap_or_else(|| "The first backup of its cluster.".to_owned()),
        snapshots: timeline.snapshots() as u64,
        bytes: timeline.bytes(),
        ranges: spans.iter().map(range).collect(),
        gaps: timeline.gaps().iter().map(gap).collect(),
        damaged: timeline.damaged().to_vec(),
    }
}
