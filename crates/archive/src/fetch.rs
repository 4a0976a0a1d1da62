//! Plans a restore, and downloads the entries between its snapshot and its target.

use std::ops::RangeInclusive;

use futures_util::{StreamExt, stream};

use crate::choose::Target;
use crate::clock::TOLERANCE;
use crate::manifest::HEAD;
use crate::names::{self, Check, Snapshot};
use crate::piece::Entry;
use crate::replay::Replay;
use crate::run::Step;
use crate::stamps::{Stamp, Stamps};
use crate::timeline::{Span, Timeline};
use crate::{Error, Millis, Store, encryption};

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
    /// If the target is a time, the end of the last piece before it.
    last_before: Option<Stamp>,
    /// The entries whose times are unreliable, in order.
    mistimed: Vec<RangeInclusive<u64>>,
    /// A timeline without a key that the plan relies on.
    unencrypted: Option<u64>,
    has_unencrypted_snapshot: bool,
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
        let stamps = Stamps::of(timeline);
        let at = spans.iter().rposition(|span| target.is_after_start_of(span));
        let at = at.ok_or(Error::TooEarly)?;
        let last_before = match target {
            Target::Time(time) => match stamps.last_until(time)? {
                Some(stamp) if stamp.run == Some(at) => Some(stamp),
                // The time is between the last entry of a gap and the snapshot that ends the gap.
                Some(stamp) if stamp.run > Some(at) => return Err(Error::TimeNotSaved),
                _ => return Err(Error::ClockWrong(spans[at].first_revision)),
            },
            Target::Latest | Target::Revision(_) => None,
        };
        let (run, is_last) = (&timeline.runs[at], at + 1 == spans.len());
        let is_before = |snapshot: &&Snapshot| match target {
            Target::Latest => true,
            Target::Time(time) => {
                snapshot.time <= time && last_before.is_some_and(|it| snapshot.at.index <= it.index)
            }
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
        // A changed head may hide that the last pieces were deleted.
        let has_forged_head = is_last && timeline.key().is_some() && timeline.listing.has_damaged_head;
        let forged_head = has_forged_head.then(|| names::path(timeline.id, HEAD));
        let steps: Vec<Step> = run
            .steps
            .iter()
            .filter(|it| it.last > snapshot.at.index)
            .copied()
            .collect();
        let used = steps.iter().map(|it| it.piece.timeline);
        let mut used = used.chain([snapshot.timeline, timeline.id]);
        let plan = Plan {
            unencrypted: used.find(|id| timeline.unencrypted.contains(id)),
            target,
            snapshot,
            steps,
            has_unencrypted_snapshot: timeline.unencrypted.contains(&snapshot.timeline),
            checks: run.checks.clone(),
            span: spans[at],
            is_followed: !is_last || timeline.lacks_end() || has_forged_head,
            damaged_end: timeline
                .damaged()
                .last()
                .filter(|_| has_damaged_end)
                .cloned()
                .or(forged_head),
            last_before,
            mistimed: stamps.unreliable(),
        };
        plan.refusal().map_or(Ok(plan), Err)
    }

    fn refusal(&self) -> Option<Error> {
        let nearest = self.span.last_revision;
        let end = self.steps.last().map_or(self.snapshot.at.index, |step| step.last);
        let error = match self.target {
            Target::Latest if self.is_followed => Error::EndMissing(nearest),
            Target::Revision(wanted) if wanted > nearest => Error::RevisionNotSaved { wanted, nearest },
            Target::Time(_) if self.is_followed && self.last_before.is_some_and(|it| it.index >= end) => {
                Error::TimeNotSaved
            }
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

    /// Whether that snapshot belongs to a timeline without a key.
    pub fn has_unencrypted_snapshot(&self) -> bool {
        self.has_unencrypted_snapshot
    }

    /// The timeline for which [`fetch`](Plan::fetch) would refuse the plan, because it cannot be authenticated.
    pub fn untrusted_timeline(&self, store: &impl Store) -> Option<u64> {
        self.unencrypted.filter(|_| !accepts_unencrypted(store))
    }

    /// The revision of the snapshot to start from.
    pub fn first_revision(&self) -> i64 {
        self.snapshot.revision
    }

    /// No change before this time is missing after the snapshot.
    pub fn complete_until(&self) -> Millis {
        self.span.complete_until
    }

    /// The last revision that can be restored from the snapshot.
    pub fn last_revision(&self) -> i64 {
        self.span.last_revision
    }

    /// Whether the time of a fetched entry is when it was committed, as far as the archive shows.
    pub fn has_reliable_time(&self, entry: &Entry) -> bool {
        let next = self.mistimed.partition_point(|range| *range.end() < entry.index);
        let is_mistimed = self
            .mistimed
            .get(next)
            .is_some_and(|it| it.contains(&entry.index));
        !entry.is_replayed && !is_mistimed
    }

    /// Passes the entries after the snapshot to `keep`, in order, until they reach the target. After a target
    /// revision, it continues up to the next one, as far as the pieces are intact. The result applies the entries.
    ///
    /// # Errors
    /// If a piece that the target needs is damaged or missing, and those of `store` and `keep`.
    pub async fn fetch(
        &self,
        store: &impl Store,
        mut keep: impl FnMut(Entry) -> Result<(), Error>,
    ) -> Result<Replay, Error> {
        let accepts_unencrypted = accepts_unencrypted(store);
        if let Some(timeline) = self.untrusted_timeline(store) {
            return Err(Error::Unencrypted(timeline));
        }
        let (mut index, mut revision) = (self.snapshot.at.index, self.snapshot.revision);
        let is_reached = |revision| matches!(self.target, Target::Revision(wanted) if revision >= wanted);
        let is_passed = |revision| matches!(self.target, Target::Revision(wanted) if revision > wanted);
        // The highest revision so far, and the last entry that is known to have left the store at the target.
        let (mut highest, mut last_at_target) = (revision, 0);
        let (mut is_chained, mut is_cut_short) = (self.snapshot.state.is_some(), false);
        // With borrowed steps or an async closure, the compiler cannot show that this future is `Send`.
        let downloads = stream::iter(self.steps.clone())
            .map(|step| async move { (step, step.piece.read_if(store, accepts_unencrypted).await) });
        let mut downloads = downloads.buffered(DOWNLOADS);
        let mut cut = match (self.target, self.last_before) {
            (Target::Time(time), Some(last_before)) => Some(Cut::new(time, last_before)),
            _ => None,
        };
        'pieces: while !is_passed(highest)
            && let Some((step, entries)) = downloads.next().await
        {
            let mut entries = match entries {
                Err(error @ (Error::Damaged(_) | Error::NotAuthentic { .. } | Error::Missing(_))) => {
                    if !is_reached(revision) {
                        return Err(interrupted(error, revision));
                    }
                    is_cut_short = true;
                    break;
                }
                entries => entries?,
            };
            is_chained &= step.piece.to.hash.is_some();
            entries.retain(|it| index < it.index && it.index <= step.last);
            let ends = match &mut cut {
                Some(cut) => cut.trim(&mut entries, revision)?,
                None => false,
            };
            for entry in entries {
                highest = highest.max(entry.revision);
                if !is_reached(revision) {
                    (index, revision) = (entry.index, highest);
                }
                if self.target == Target::Revision(entry.revision) {
                    last_at_target = entry.index;
                }
                keep(entry)?;
                if is_passed(highest) {
                    break 'pieces;
                }
            }
            if ends {
                break;
            }
        }
        if let Some(revision) = cut.and_then(|cut| cut.unknown_after) {
            return Err(Error::TimeUnknown(revision));
        }
        // If the target is inside the last entry, the state after that entry is never reached.
        if is_passed(revision) {
            index = index.saturating_sub(1);
        }
        let check = self
            .checks
            .iter()
            .rfind(|it| self.snapshot.at.index < it.at.index && it.at.index <= index);
        if let Some(check) = check.filter(|_| store.cipher().is_some()) {
            // Only the name matters, but the content shows who has written it.
            encryption::read(store, check.timeline, &check.path(), accepts_unencrypted).await?;
        }
        let mut replay = Replay::new(
            self.target,
            self.snapshot,
            check.copied(),
            is_chained,
            last_at_target,
        );
        let ends_at_gap = self.is_followed && is_reached(revision) && !is_passed(highest);
        replay.set_may_lack_users(is_cut_short || ends_at_gap);
        Ok(replay)
    }
}

/// Finds the last entry before a time, piece by piece.
struct Cut {
    time: Millis,
    last_before: Stamp,
    /// The revision after which commands were kept that may be later than `time`. Their times are upper
    /// bounds, so a following entry can still show that they are earlier.
    unknown_after: Option<i64>,
}

impl Cut {
    fn new(time: Millis, last_before: Stamp) -> Cut {
        Cut {
            time,
            last_before,
            unknown_after: None,
        }
    }

    /// Removes the entries after the time from a piece that begins at `revision`. Returns whether it is the
    /// last piece that is needed.
    fn trim(&mut self, entries: &mut Vec<Entry>, revision: i64) -> Result<bool, Error> {
        let earlier = entries.iter().rposition(|it| it.time <= self.time);
        let earlier = earlier.map_or(0, |last| last + 1);
        if earlier > 0 {
            self.unknown_after = None;
        }
        let reached = entries[..earlier]
            .iter()
            .map(|it| it.revision)
            .fold(revision, i64::max);
        // An entry without a command changes nothing, so its time does not matter.
        let next = entries[earlier..].iter().find(|it| it.has_command());
        if entries.last().is_none_or(|it| it.index <= self.last_before.index) {
            self.unknown_after = self.unknown_after.or(next.map(|_| reached));
            return Ok(false);
        }
        if next.is_some_and(|it| it.is_replayed) {
            return Err(Error::TimeUnknown(self.unknown_after.unwrap_or(reached)));
        }
        // The name of a piece does not show a step of the clock inside it.
        let mut latest = self.last_before.time;
        for entry in entries.iter() {
            if latest.saturating_sub(entry.time) > TOLERANCE {
                return Err(Error::ClockWrong(revision));
            }
            if !entry.is_replayed {
                latest = latest.max(entry.time);
            }
        }
        let ends = next.is_some();
        entries.truncate(earlier);
        Ok(ends)
    }
}

fn accepts_unencrypted(store: &impl Store) -> bool {
    store.cipher().is_none_or(|it| it.accepts_unencrypted())
}

fn interrupted(cause: Error, revision: i64) -> Error {
    Error::Interrupted {
        cause: Box::new(cause),
        revision,
    }
}
