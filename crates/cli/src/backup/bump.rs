//! Chooses how far a restore raises the revision when the operator gives no amount.
//!
//! After an earlier restore or recovery, clients have seen revisions that the usual amount would give out again. The
//! archive's other timelines show that.

use quorate_backup::Bump;
use quorate_backup::archive::{Archive, ArchiveError, Timeline, readable_timelines};

use crate::client::Failure;

/// The bump that lifts a state at or after `revision` above all revisions in the archive.
pub async fn above_archive(archive: &Archive, revision: i64, members: usize) -> Result<Bump, Failure> {
    let unknown = |error: &ArchiveError| {
        Failure::refused(format!(
            "cannot find the highest revision in the backup: {error}; give --bump-revision"
        ))
    };
    let (timelines, locked) = readable_timelines(archive)
        .await
        .map_err(|error| unknown(&error))?;
    if let Some(error) = locked.first() {
        return Err(unknown(error));
    }
    let spans = timelines.iter().flat_map(Timeline::spans);
    let highest = spans.map(|span| span.last_revision).fold(revision, i64::max);
    let amount = amount(highest - revision);
    // The highest revision may be that of the very cluster that this member is to be a part of.
    if members > 1 && amount > Bump::AMOUNT {
        return Err(Failure::refused(format!(
            "the backup has revisions up to {highest}, as after an earlier restore or recovery, and the new \
             cluster must not reuse them: restore every member with --bump-revision {amount}. If other members \
             are already running from this restore, give the amount that they reported instead"
        )));
    }
    Ok(Bump::by(amount))
}

/// A multiple of the usual amount, so that a few more archived writes do not make members disagree. At least half
/// of the usual amount is left for writes that the archive lacks.
fn amount(distance: i64) -> i64 {
    distance.saturating_add(Bump::AMOUNT / 2 * 3) / Bump::AMOUNT * Bump::AMOUNT
}
