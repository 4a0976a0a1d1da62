//! Plans a restore, and downloads the entries between its snapshot and its target.

use futures_util::{StreamExt, stream};

use crate::choose::Target;
use crate::names::{Check, Snapshot};
use crate::piece::Entry;
use crate::replay::Replay;
use crate::run::Step;
use crate::timeline::{Span, Timeline};
use crate::{Error, Millis, Store};

/// Pieces that are downloaded at the same time.
const DOWNLOADS: usize = 8;

/// What a restore needs from the archive.
#[derive(Debug)]
pub struct Plan {
    target: Target,
    snapshot: Snapshot,
    steps: Vec<Step>,
    checks: Vec<Check>,
    span: Span,
    /// Entries after the span were saved, or a later snapshot has them.
    is_followed: bool,
    /// The damaged piece that follows the span.
    damaged_end: Option<String>,
}

impl Plan {
    /// Plans the restore of a target on a timeline.
    ///
    /// # Errors
    /// If the timeline does not have the target.
    pub fn new(timeline: &Timeline, target: Target) -> Result<Plan, Error> {
        Plan::with_start(timeline, target, false)
    }

    /// Like [`new`](Plan::new), but starts from a snapshot before the target's revision if there is one, so that
    /// the entries which led to that revision are replayed.
    ///
    /// # Errors
    /// If the timeline does not have the target.
    pub fn replaying(timeline: &Timeline, target: Target) -> Result<Plan, Error> {
        Plan::with_start(timeline, target, true)
    }

    fn with_start(timeline: &Timeline, target: Target, prefers_replay: bool) -> Result<Plan, Error> {
        let spans = timeline.spans();
        let at = spans.iter().rposition(|span| target.is_after_start_of(span));
        let at = at.ok_or(Error::TooEarly)?;
        let (run, is_last) = (&timeline.runs[at], at + 1 == spans.len());
        let is_before = |snapshot: &&Snapshot| match target {
            Target::Latest => true,
            Target::Time(time) => snapshot.time <= time,
            Target::Revision(revision) => snapshot.revision <= revision,
        };
        let revision = match target {
            Target::Revision(revision) => revision,
            Target::Latest | Target::Time(_) => spans[at].last_revision,
        };
        let mut usable = run.snapshots.iter().filter(is_before);
        let older = usable
            .clone()
            .rfind(|it| prefers_replay && it.revision < revision);
        let snapshot = *older.or(usable.next_back()).ok_or(Error::TooEarly)?;
        let has_damaged_end = is_last && timeline.has_damaged_end();
        let plan = Plan {
            target,
            snapshot,
            steps: run
                .steps
                .iter()
                .filter(|it| it.last > snapshot.at.index)
                .copied()
                .collect(),
            checks: run.checks.clone(),
            span: spans[at],
            is_followed: !is_last || timeline.lacks_end(),
            damaged_end: timeline.damaged().last().filter(|_| has_damaged_end).cloned(),
        };
        plan.refusal().map_or(Ok(plan), Err)
    }

    fn refusal(&self) -> Option<Error> {
        let nearest = self.span.last_revision;
        let error = match self.target {
            Target::Latest if self.is_followed => Error::EndMissing(nearest),
            Target::Revision(wanted) if wanted > nearest => Error::RevisionNotSaved { wanted, nearest },
            Target::Time(time) if self.is_followed && time >= self.span.last_change => Error::TimeNotSaved,
            _ => return None,
        };
        Some(match &self.damaged_end {
            Some(path) => interrupted(Error::Damaged(path.clone()), nearest),
            None => error,
        })
    }

    /// The path of the snapshot to start from.
    pub fn snapshot(&self) -> String {
        self.snapshot.path()
    }

    /// The revision of the snapshot to start from.
    pub fn first_revision(&self) -> i64 {
        self.snapshot.revision
    }

    /// No change before this time is missing after the snapshot.
    pub fn complete_until(&self) -> Millis {
        self.span.complete_until
    }

    /// Passes the entries after the snapshot to `keep`, in order, until they reach the target. The result
    /// applies them.
    ///
    /// # Errors
    /// If a piece that the target needs is damaged or missing, and those of `store` and `keep`.
    pub async fn fetch(
        &self,
        store: &impl Store,
        mut keep: impl FnMut(Entry) -> Result<(), Error>,
    ) -> Result<Replay, Error> {
        let (mut index, mut revision) = (self.snapshot.at.index, self.snapshot.revision);
        let is_reached = |revision| matches!(self.target, Target::Revision(wanted) if revision >= wanted);
        let mut is_chained = self.snapshot.state.is_some();
        // With borrowed steps or an async closure, the compiler cannot show that this future is `Send`.
        let downloads =
            stream::iter(self.steps.clone()).map(|step| async move { (step, step.piece.read(store).await) });
        let mut downloads = downloads.buffered(DOWNLOADS);
        'pieces: while !is_reached(revision)
            && let Some((step, entries)) = downloads.next().await
        {
            let entries = entries.map_err(|error| match error {
                Error::Damaged(_) | Error::Missing(_) => interrupted(error, revision),
                other => other,
            })?;
            is_chained &= step.piece.to.hash.is_some();
            let start = index;
            for entry in entries
                .into_iter()
                .filter(|it| start < it.index && it.index <= step.last)
            {
                if matches!(self.target, Target::Time(time) if entry.time > time) {
                    // An entry without a command changes nothing, so its time does not matter.
                    if !entry.has_command() {
                        continue;
                    }
                    if entry.is_replayed {
                        return Err(Error::TimeUnknown(revision));
                    }
                    break 'pieces;
                }
                (index, revision) = (entry.index, revision.max(entry.revision));
                keep(entry)?;
                if is_reached(revision) {
                    break 'pieces;
                }
            }
        }
        // If the target is inside the last entry, the state after that entry is never reached.
        if matches!(self.target, Target::Revision(wanted) if revision > wanted) {
            index = index.saturating_sub(1);
        }
        let check = self
            .checks
            .iter()
            .rfind(|it| self.snapshot.at.index < it.at.index && it.at.index <= index);
        Ok(Replay::new(
            self.target,
            self.snapshot,
            check.copied(),
            is_chained,
        ))
    }
}

fn interrupted(cause: Error, revision: i64) -> Error {
    Error::Interrupted {
        cause: Box::new(cause),
        revision,
    }
}
