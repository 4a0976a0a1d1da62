//! Chooses the timeline for a restore. It never guesses between histories that could both be meant.

use crate::timeline::{Span, Timeline};
use crate::{Error, Millis};

/// Timelines that were written at the same time for longer than this belong to two live clusters. A deposed
/// leader stops sooner.
const OVERLAP: Millis = 60_000;

/// The state to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The last state that is saved.
    Latest,
    /// The state at a time.
    Time(Millis),
    /// The keys at this revision, with the users and roles that held until the next one.
    Revision(i64),
}

impl Target {
    /// Whether the span begins at or before this target.
    pub(crate) fn is_after_start_of(self, span: &Span) -> bool {
        match self {
            Target::Latest => true,
            Target::Time(time) => span.first_time <= time,
            Target::Revision(revision) => span.first_revision <= revision,
        }
    }

    fn is_in(self, span: &Span) -> bool {
        self.is_after_start_of(span)
            && match self {
                Target::Latest => false,
                Target::Time(time) => time <= span.complete_until,
                Target::Revision(revision) => revision <= span.last_revision,
            }
    }
}

/// The timeline `named`, or else the only one that fits the target.
///
/// # Errors
/// If there is no such timeline, or several fit.
pub fn choose(all: &[Timeline], named: Option<u64>, target: Target) -> Result<&Timeline, Error> {
    let restorable: Vec<&Timeline> = all.iter().filter(|it| !it.runs.is_empty()).collect();
    if let Some(unusable) = all.iter().find(|it| Some(it.id) == named && it.runs.is_empty()) {
        return Err(Error::NoSnapshot(unusable.id));
    }
    if restorable.is_empty() {
        let unusable = all.iter().rev().find_map(|it| it.listing.truncated.last());
        return Err(unusable.map_or(Error::Empty, |snapshot| Error::Damaged(snapshot.path())));
    }
    if let Some(wanted) = named {
        let present = restorable.iter().map(|it| it.id).collect();
        let found = restorable.into_iter().find(|it| it.id == wanted);
        return found.ok_or(Error::UnknownTimeline { wanted, present });
    }
    let having = |fits: &dyn Fn(&Span) -> bool| -> Vec<&Timeline> {
        let all = restorable.iter().copied();
        all.filter(|it| it.spans().iter().any(fits)).collect()
    };
    let covering = having(&|span| target.is_in(span));
    if !covering.is_empty() {
        // Up to the fork point, a child repeats its parent. In one history, it may have later users at that point.
        let repeats_parent = |child: &Timeline| {
            child.parent().is_some_and(|parent| {
                let last = parent.revision.saturating_sub((!parent.cause().is_fork()).into());
                matches!(target, Target::Revision(wanted) if wanted <= last)
                    && covering.iter().any(|it| it.id == parent.timeline)
            })
        };
        let distinct: Vec<&Timeline> = covering
            .iter()
            .copied()
            .filter(|it| !repeats_parent(it))
            .collect();
        let is_continued = |old: &&Timeline| distinct.iter().any(|new| continues(new, old));
        let mut candidates: Vec<&Timeline> =
            distinct.iter().copied().filter(|it| !is_continued(it)).collect();
        // A gap in one history must not make another one's revision look like the only one.
        if let Target::Revision(wanted) = target {
            let is_other = |it: &&Timeline| distinct.iter().all(|other| other.branch() != it.branch());
            candidates.extend(all.iter().filter(is_other).filter(|it| it.has_lost(wanted)));
        }
        return only(candidates);
    }
    // The target is after the end of all these, or in a gap.
    let earlier = having(&|span| target.is_after_start_of(span));
    let has_successor = |old: &&Timeline| earlier.iter().any(|new| succeeded_at(new, old).is_some());
    let chosen = only(earlier.iter().copied().filter(|it| !has_successor(it)).collect())?;
    // A successor that lacks the target must not make an older state pass for it.
    for new in all.iter().filter(|it| !it.listing.pieces.is_empty()) {
        // Without its manifest, only the time shows that it may be a successor.
        let is_orphan =
            new.manifest.is_none() && new.has_hashes() && new.active_until() > chosen.active_until();
        match (succeeded_at(new, chosen).or(is_orphan.then_some(0)), target) {
            (Some(_), Target::Latest) => return Err(Error::Unfinished(new.id)),
            (Some(since), Target::Time(time)) if since <= time => return Err(Error::TimeNotSaved),
            _ => {}
        }
    }
    Ok(chosen)
}

fn only(candidates: Vec<&Timeline>) -> Result<&Timeline, Error> {
    match candidates[..] {
        [] => Err(Error::TooEarly),
        [one] => Ok(one),
        _ => Err(Error::Ambiguous(candidates.iter().map(|it| it.id).collect())),
    }
}

/// Whether `new` is a later part of the same history as `old`.
fn continues(new: &Timeline, old: &Timeline) -> bool {
    let rank = |it: &Timeline| (it.reach(), it.active_until(), it.id);
    // During a rolling upgrade, one cluster writes both formats in turn.
    let overlap = new
        .manifest
        .as_ref()
        .zip(old.manifest.as_ref())
        .map_or(0, |(a, b)| {
            let end = new.active_until().min(old.active_until());
            end.saturating_sub(a.began.max(b.began))
        });
    new.branch() == old.branch() && rank(new) > rank(old) && overlap <= OVERLAP
}

/// From when on `new` has taken the place of `old`. If `old` was still written after the fork, there are two
/// live clusters, and only the operator knows which one is meant.
fn succeeded_at(new: &Timeline, old: &Timeline) -> Option<Millis> {
    if continues(new, old) {
        return Some(0);
    }
    let mut forks = new.manifest.iter().flat_map(|manifest| &manifest.forks);
    let fork = forks.find(|fork| fork.branch == old.branch())?;
    (old.active_until() <= fork.time).then_some(fork.time)
}
