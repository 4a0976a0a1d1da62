//! Lists and deletes the timelines of an archive.

use quorate_archive::Timeline;

use super::objects::{Archive, ArchiveError, Objects};
use super::state::now;

/// A summary of a timeline. [`timelines`] has the details, including gaps before its last snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Saved {
    /// The id of the timeline.
    pub history: u64,
    /// The time of the oldest state, in milliseconds since 1970.
    pub from: u64,
    /// The time of the last change that can be restored.
    pub to: u64,
    /// The time of the latest state that can be restored, in milliseconds since 1970.
    pub complete_until: u64,
    /// The revision of the oldest state.
    pub from_revision: i64,
    /// The revision that the last change led to. `None` if the last piece is damaged.
    pub to_revision: Option<i64>,
    /// Whether changes after that are missing, though they or later ones were saved.
    pub has_gap: bool,
    /// How many snapshots there are.
    pub snapshots: usize,
    /// The size of all snapshots and pieces in bytes.
    pub bytes: u64,
}

impl Saved {
    /// `None` if the timeline can restore nothing yet.
    pub fn of(timeline: &Timeline) -> Option<Saved> {
        let spans = timeline.spans();
        let (first, last) = (spans.first()?, spans.last()?);
        let is_intact = !timeline.has_damaged_end();
        Some(Saved {
            history: timeline.id(),
            from: first.first_time,
            to: last.last_change,
            complete_until: last.complete_until,
            from_revision: first.first_revision,
            to_revision: is_intact.then_some(last.last_revision),
            has_gap: is_intact && timeline.gaps().iter().any(|gap| gap.before.is_none()),
            snapshots: timeline.snapshots(),
            bytes: timeline.bytes(),
        })
    }
}

/// All timelines of an archive, the one with the latest activity last.
///
/// # Errors
/// If the archive cannot be read.
pub async fn timelines(archive: &Archive) -> Result<Vec<Timeline>, ArchiveError> {
    quorate_archive::timelines(&Objects(archive))
        .await
        .map_err(ArchiveError::of)
}

/// Summaries of the timelines that can restore something, the latest last.
///
/// # Errors
/// If the archive cannot be read.
pub async fn status(archive: &Archive) -> Result<Vec<Saved>, ArchiveError> {
    Ok(timelines(archive).await?.iter().filter_map(Saved::of).collect())
}

/// Deletes the timeline `id`, one of `all`. With `dry_run`, only checks that it could.
///
/// # Errors
/// If it is still being written, another timeline needs it, or the archive fails.
pub async fn delete_timeline(
    archive: &Archive,
    all: &[Timeline],
    id: u64,
    dry_run: bool,
) -> Result<(), ArchiveError> {
    let deleted = quorate_archive::delete_timeline(&Objects(archive), all, id, now(), dry_run).await;
    deleted.map_err(ArchiveError::of)
}
