//! Finds the revisions that a cluster had and its timelines cannot restore.

use std::collections::BTreeSet;

use crate::manifest::Cause;
use crate::timeline::Timeline;

/// Revisions that a cluster had and the archive cannot restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The last restorable revision before the gap.
    pub after: i64,
    /// The first restorable revision after it; `None` if the end of the timeline is missing or damaged.
    pub before: Option<i64>,
}

/// Sets the gaps of all timelines.
pub(crate) fn find_gaps(all: &mut [Timeline]) {
    let branches: BTreeSet<u64> = all.iter().map(Timeline::branch).collect();
    let gaps: Vec<_> = branches
        .into_iter()
        .flat_map(|branch| gaps_of(all, branch))
        .collect();
    for (at, gap) in gaps {
        all[at].gaps.push(gap);
    }
}

/// The timelines of a branch are parts of one history, so one may fill a hole in another. Returns each gap
/// with the position of the timeline to which it belongs.
fn gaps_of(all: &[Timeline], branch: u64) -> Vec<(usize, Gap)> {
    let members = || all.iter().enumerate().filter(|(_, it)| it.branch() == branch);
    let mut runs: Vec<_> = members()
        .flat_map(|(at, timeline)| {
            let runs = timeline.runs.iter().enumerate();
            runs.map(move |(nth, run)| (run.first.0, run.last_revision, nth, at))
        })
        .collect();
    runs.sort_unstable();
    let mut gaps = Vec::new();
    let mut reached = members().find_map(|(_, timeline)| end_of_unshared_parent(all, timeline));
    for &(first, last, nth, at) in &runs {
        // What came before a pruned start is older than the retention.
        if let Some(after) = reached.filter(|reached| first.saturating_sub(*reached) > 1)
            && (nth > 0 || has_start(&all[at]))
        {
            gaps.push((
                at,
                Gap {
                    after,
                    before: Some(first),
                },
            ));
        }
        reached = reached.max(Some(last));
    }
    if let Some((at, furthest)) = members().max_by_key(|(_, it)| (it.reach(), !it.runs.is_empty()))
        && let Some(after) = reached
    {
        let awaits_snapshot = furthest.chain.last().is_some_and(|piece| piece.revision > after);
        if furthest.lacks_end() || awaits_snapshot {
            gaps.push((at, Gap { after, before: None }));
        }
    }
    gaps
}

/// The last revision of the parent, if a cluster kept its data across a fork but its log did not reach back to
/// the fork point. Later revisions up to its first snapshot are in neither timeline. But a recovery that raised the
/// revision began anew, as a restore does, so nothing is missing if the parent reaches the revision before that.
fn end_of_unshared_parent(all: &[Timeline], child: &Timeline) -> Option<i64> {
    let parent = child.parent()?;
    if !matches!(parent.cause(), Cause::Recovered | Cause::Diverged) || parent.index > 0 {
        return None;
    }
    let end = all
        .iter()
        .find(|it| it.id == parent.timeline)?
        .runs
        .last()?
        .last_revision;
    let first = child.runs.first().map(|run| run.first.0);
    let is_complete = (parent.raised_from..parent.raised_to).contains(&end);
    (!is_complete && first.is_none_or(|first| first > end)).then_some(end)
}

fn has_start(timeline: &Timeline) -> bool {
    timeline.manifest.as_ref().is_none_or(|manifest| {
        let origin = manifest.origin();
        timeline.listing.pieces.iter().any(|piece| piece.from == origin)
    })
}
