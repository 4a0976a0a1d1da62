//! Chooses the timeline for a restore. It never guesses between histories that could both be meant.

use crate::timeline::{Span, Timeline};
use crate::{Error, Millis};

/// The state to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target {
    /// The last state that is saved.
    Latest,
    /// The state at a time.
    Time(Millis),
    /// The first state with this revision.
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
    if restorable.is_empty() {
        return Err(Error::Empty);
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
        // Up to the fork point, a child repeats its parent.
        let repeats_parent = |child: &Timeline| {
            child.parent().is_some_and(|parent| {
                matches!(target, Target::Revision(wanted) if wanted <= parent.revision)
                    && covering.iter().any(|it| it.id == parent.timeline)
            })
        };
        let distinct: Vec<&Timeline> = covering
            .iter()
            .copied()
            .filter(|it| !repeats_parent(it))
            .collect();
        return only(furthest_of_each_branch(&distinct));
    }
    // The target is after the end of all these, or in a gap.
    let earlier = having(&|span| target.is_after_start_of(span));
    let mut candidates = furthest_of_each_branch(&earlier);
    candidates.retain(|candidate| !is_superseded(candidate, &earlier, all));
    let chosen = only(candidates)?;
    let continues = |it: &&Timeline| it.branch() == chosen.branch() && it.last_index() > chosen.last_index();
    if matches!(target, Target::Time(_)) && restorable.iter().any(continues) {
        return Err(Error::TimeNotSaved);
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

fn furthest_of_each_branch<'a>(timelines: &[&'a Timeline]) -> Vec<&'a Timeline> {
    let rank = |it: &Timeline| (it.last_index(), it.active_until(), it.id);
    let is_furthest = |it: &&Timeline| {
        let mut others = timelines.iter();
        !others.any(|other| other.branch() == it.branch() && rank(other) > rank(it))
    };
    timelines.iter().copied().filter(is_furthest).collect()
}

/// Whether one of `successors` forked from the branch of `old` after that had ended. If both were written at
/// the same time, they belong to two live clusters, and only the operator knows which one is meant.
fn is_superseded(old: &Timeline, successors: &[&Timeline], all: &[Timeline]) -> bool {
    let is_old = |id: u64| all.iter().any(|it| it.id == id && it.branch() == old.branch());
    let forks = all.iter().filter(|it| it.branch() != old.branch());
    let mut forks = forks.filter_map(|it| it.manifest.as_ref());
    forks.any(|fork| {
        fork.parent.as_ref().is_some_and(|parent| is_old(parent.timeline))
            && old.active_until() <= fork.began
            && successors.iter().any(|it| it.branch() == fork.branch)
    })
}
