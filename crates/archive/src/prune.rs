//! Deletes what the retention no longer needs, and whole timelines on request. Ages come from the store's
//! clock. For a local directory that is the member's clock, so no single date is trusted.
//!
//! Snapshots are deleted before pieces. An interrupted deletion then leaves pieces that nobody uses, and not
//! a snapshot that seems to be followed by a gap.

use crate::manifest::{HEAD, MANIFEST};
use crate::member::Position;
use crate::names::{self, Check, Piece, Snapshot};
use crate::timeline::Timeline;
use crate::{Error, Extent, Millis, Store};

/// A timeline whose head is younger than this counts as being written.
const ACTIVE: Millis = 60_000;

/// Prunes the writer's own timeline, and deletes the expired ancestors that are proven to be part of its
/// history. Returns whether it deleted a timeline. Any other may belong to another cluster.
pub(crate) async fn expire(
    store: &impl Store,
    all: &[Timeline],
    own: &Timeline,
    position: &Position,
    retention: Millis,
) -> Result<bool, Error> {
    let snapshots = own.runs.iter().flat_map(|run| &run.snapshots);
    let snapshots: Vec<&Snapshot> = snapshots.filter(|it| it.timeline == own.id).collect();
    let dates: Vec<i64> = snapshots.iter().map(|it| it.modified).collect();
    let Some((cutoff, oldest)) = oldest_needed(&dates, retention) else {
        return Ok(false);
    };
    let oldest = snapshots[oldest];
    let (listing, first) = (&own.listing, oldest.at.index);
    let predecessor = |child: &&Timeline| {
        let parent = child.parent().filter(|parent| parent.is_prefix)?;
        all.iter().find(|it| it.id == parent.timeline)
    };
    let ancestors: Vec<&Timeline> = std::iter::successors(predecessor(&own), predecessor)
        .take(all.len())
        .collect();
    let is_expired = |old: &&&Timeline| {
        old.listing.modified <= cutoff && old.active_until() <= oldest.time && dependent(all, old).is_none()
    };
    // The oldest goes first, since only its child leads to it.
    let expired: Vec<&&Timeline> = ancestors.iter().rev().take_while(is_expired).collect();
    let snapshots = listing.snapshots_before(first);
    let checks = listing.checks.iter().filter(|it| it.at.index <= first);
    let pieces = listing.pieces.iter();
    // The last command stays, however old: a successor needs it to prove that it may continue the timeline.
    let pieces = pieces.filter(|it| it.to.index <= first.min(position.retain_after));
    let rest: Vec<String> = checks.map(Check::path).chain(pieces.map(Piece::path)).collect();

    // Anyone who can write to the store can name an object like a snapshot. It must not displace real ones.
    if own.key().is_some() && !(snapshots.is_empty() && rest.is_empty() && expired.is_empty()) {
        store
            .authenticate_snapshot(&oldest.path(), oldest.bytes, Extent::Whole)
            .await?;
    }
    store.delete(snapshots).await?;
    store.delete(rest).await?;
    for old in &expired {
        delete_objects(store, old).await?;
        tracing::info!(
            timeline = names::folder(old.id),
            "deleted an expired backup timeline"
        );
    }
    Ok(!expired.is_empty())
}

/// Given the dates of the snapshots in log order, returns the start of the retention period and the position
/// of the last snapshot before it.
fn oldest_needed(dates: &[i64], retention: Millis) -> Option<(i64, usize)> {
    let &[.., a, b] = dates else { return None };
    let cutoff = a.min(b).saturating_sub_unsigned(retention);
    let (mut oldest, mut reached) = (None, i64::MIN);
    // A date in the future must not stop pruning forever, and one that goes back must not count as old.
    for (at, &date) in dates.iter().enumerate().filter(|(_, date)| **date <= a.max(b)) {
        if (reached..=cutoff).contains(&date) {
            oldest = Some((cutoff, at));
        }
        reached = reached.max(date);
    }
    oldest
}

/// A child that could restore nothing without this timeline. One whose manifest is lost may be any
/// timeline's child.
fn dependent<'a>(all: &'a [Timeline], parent: &Timeline) -> Option<&'a Timeline> {
    let builds_on_it = |it: &&Timeline| match &it.manifest {
        Some(manifest) => {
            !it.runs.is_empty()
                && manifest
                    .parent
                    .as_ref()
                    .is_some_and(|it| it.timeline == parent.id)
        }
        None => it.has_hashes() && !parent.runs.is_empty(),
    };
    all.iter().filter(builds_on_it).find(|it| it.snapshots() == 0)
}

/// Deletes a timeline, unless `dry_run` is set.
///
/// # Errors
/// If a cluster still writes it, a child still needs it, or the store fails.
pub async fn delete_timeline(
    store: &impl Store,
    all: &[Timeline],
    id: u64,
    now: Millis,
    dry_run: bool,
) -> Result<(), Error> {
    let timeline = all
        .iter()
        .find(|it| it.id == id)
        .ok_or_else(|| Error::UnknownTimeline {
            wanted: id,
            present: all.iter().map(Timeline::id).collect(),
        })?;
    if let Some(child) = dependent(all, timeline) {
        return Err(Error::NeededBy(child.id));
    }
    if now.saturating_sub(timeline.active_until()) < ACTIVE {
        return Err(Error::Active(id));
    }
    if dry_run {
        Ok(())
    } else {
        delete_objects(store, timeline).await
    }
}

async fn delete_objects(store: &impl Store, timeline: &Timeline) -> Result<(), Error> {
    let listing = &timeline.listing;
    store.delete(listing.snapshots_before(u64::MAX)).await?;
    let pieces = listing.pieces.iter().map(Piece::path);
    store
        .delete(pieces.chain(listing.checks.iter().map(Check::path)).collect())
        .await?;
    store
        .delete([HEAD, MANIFEST].map(|name| names::path(timeline.id, name)).into())
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_wrong_date_neither_deletes_early_nor_stops_pruning() {
        let oldest = |dates: &[i64]| oldest_needed(dates, 100).map(|(_, at)| at);
        let right = [1000, 1050, 1100, 1150, 1200, 1250];
        assert_eq!(oldest(&right), Some(2));
        for (at, wrong) in (0..right.len()).flat_map(|at| [(at, 0), (at, 9000)]) {
            let mut dates = right.to_vec();
            dates[at] = wrong;
            // The retention period begins with the snapshot of 1150.
            assert!(oldest(&dates) <= Some(3), "{dates:?}");
            dates.extend([1300, 1350, 1400, 1450]);
            assert_eq!(oldest(&dates), Some(6), "{dates:?}");
        }
    }

    #[test]
    fn a_snapshot_after_the_latest_date_does_not_count_as_old() {
        assert_eq!(
            oldest_needed(&[1000, 1300, 1050, 1200, 1300], 100),
            Some((1100, 0))
        );
    }
}
