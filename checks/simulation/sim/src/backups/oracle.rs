//! Restores what the archive offers, with the production reader, and compares it with what the clusters had.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Buf;
use quorate_archive::{Error, Millis, Plan, Proof, Store, Target, Timeline, choose, timelines};
use quorate_base::{LogId, StateMachine};
use quorate_kv::{Kv, Options};
use quorate_testkit::disk::MemDisk;

use super::cluster::digest;
use super::store::Client;
use super::{EPOCH, Run, STORM, TICK};
use crate::coverage::Kind;
use crate::failure::Failure;

/// Runs a future whose requests all succeed at once.
pub(super) fn complete<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return output;
        }
    }
}

/// Returns the digest of the restored keys.
async fn restore(store: &Client, timeline: &Timeline, target: Target) -> Result<(Option<u64>, Proof), Error> {
    let plan = Plan::new(timeline, target)?;
    let mut entries = Vec::new();
    let keep = |entry| {
        entries.push(entry);
        Ok(())
    };
    let mut replay = plan.fetch(store, keep).await?;
    let mut snapshot = store
        .get(&plan.snapshot())
        .await?
        .ok_or_else(|| Error::Missing(plan.snapshot()))?;
    let at = LogId::new(snapshot.get_u64(), snapshot.get_u64());
    let options = Options {
        slack_bytes: 64 << 10,
        ..Options::default()
    };
    let mut kv = Kv::open(MemDisk::default().shared(), options).map_err(Error::io)?;
    kv.restore(at, &mut snapshot.reader()).map_err(Error::io)?;
    replay.begin(&kv)?;
    entries
        .iter()
        .try_for_each(|entry| replay.apply(&mut kv, entry))?;
    Ok((digest(&kv, 0), replay.finish(&kv)?))
}

pub(super) fn wrong(what: String) -> Failure {
    Failure::Correctness(format!("backup: {what}"))
}

impl Run {
    pub(super) fn timelines(&self) -> Result<Vec<Timeline>, Failure> {
        complete(timelines(&Client::reliable(self.bucket.clone()))).map_err(|error| wrong(error.to_string()))
    }

    pub(super) fn restore(
        &self,
        timeline: &Timeline,
        target: Target,
    ) -> Result<(Option<u64>, Proof), Failure> {
        complete(restore(&Client::reliable(self.bucket.clone()), timeline, target))
            .map_err(|error| wrong(format!("{:016x} offers {target:?}, but: {error}", timeline.id())))
    }

    /// Some one cluster that wrote to the timeline must have had all these revisions as they are restored.
    fn check_revisions(
        &mut self,
        timeline: &Timeline,
        revisions: impl IntoIterator<Item = i64>,
    ) -> Result<(), Failure> {
        let folder = format!("{:016x}", timeline.id());
        let mut candidates = self.bucket.writers.borrow()[&folder].clone();
        for revision in revisions {
            let (state, proof) = self.restore(timeline, Target::Revision(revision))?;
            candidates.retain(|at| self.clusters[*at].borrow().states.get(&revision).copied() == state);
            if candidates.is_empty() || proof.state_hash_at.is_none() || !proof.is_chained {
                return Err(wrong(format!(
                    "revision {revision} of {folder} is not a state of its cluster"
                )));
            }
            self.note("restore");
        }
        Ok(())
    }

    /// Whether some timeline begins at or before this revision.
    pub(super) fn has_archived(&self, revision: i64) -> Result<bool, Failure> {
        let all = self.timelines()?;
        Ok(all
            .iter()
            .flat_map(Timeline::spans)
            .any(|span| span.first_revision <= revision))
    }

    /// Checks the ends of every span, and one revision in between.
    pub(super) fn check_some(&mut self) -> Result<(), Failure> {
        if self.clusters.len() == 1 && self.clusters[0].borrow().losses > 0 {
            return Err(wrong("a loss was reported, but nothing was lost".to_owned()));
        }
        for timeline in self.timelines()? {
            for span in timeline.spans() {
                let (first, last) = (span.first_revision, span.last_revision);
                let between = self.rng.within(first as u64..last as u64 + 1) as i64;
                self.check_revisions(&timeline, [first, between, last])?;
            }
            self.check_gaps(&timeline)?;
            self.check_retention(&timeline)?;
        }
        if self.clusters.len() == 1 {
            let time = self.rng.within(EPOCH..self.now.get());
            self.check_time(time)?;
            self.check_holes()?;
        }
        Ok(())
    }

    /// A restore to a time is refused, or gives a state of at most ten seconds before. Returns whether it
    /// gives one.
    pub(super) fn check_time(&mut self, time: Millis) -> Result<bool, Failure> {
        let all = self.timelines()?;
        let (store, target) = (Client::reliable(self.bucket.clone()), Target::Time(time));
        let Ok(timeline) = choose(&all, None, target) else {
            return Ok(false);
        };
        let (_, proof) = match complete(restore(&store, timeline, target)) {
            Err(Error::TimeUnknown(_) | Error::TimeNotSaved | Error::TooEarly) => return Ok(false),
            Err(Error::ClockWrong(_)) if self.steps.is_some() => {
                self.note("time refused for a wrong clock");
                return Ok(false);
            }
            result => result.map_err(|error| wrong(format!("{target:?}: {error}")))?,
        };
        // If the very first time is too early, nothing contradicts it: it looks like a delayed upload.
        if all
            .iter()
            .flat_map(Timeline::spans)
            .map(|span| (span.first_revision, span.first_time))
            .min()
            .is_some_and(|(_, time)| time < EPOCH)
        {
            return Ok(false);
        }
        let end = timeline.spans().last().map_or(0, |span| span.complete_until);
        let at = |time| {
            let cluster = self.clusters[0].borrow();
            cluster
                .revisions
                .range(..=time)
                .next_back()
                .map_or(1, |(_, revision)| *revision)
        };
        let expected = at(time.min(end) - 10_000 - TICK)..=at(time + TICK).max(1);
        if !expected.contains(&proof.revision) {
            return Err(wrong(format!(
                "{target:?} gives revision {}, not {expected:?}",
                proof.revision
            )));
        }
        self.note("restore by time");
        Ok(true)
    }

    /// Without pruning, every revision between two spans is in a reported gap.
    fn check_holes(&self) -> Result<(), Failure> {
        let all = self.timelines()?;
        let spans: Vec<_> = all.iter().flat_map(Timeline::spans).collect();
        let is_offered = |revision| {
            spans
                .iter()
                .any(|it| (it.first_revision..=it.last_revision).contains(&revision))
        };
        let is_reported = |revision| {
            all.iter()
                .flat_map(Timeline::gaps)
                .any(|gap| gap.after + 1 == revision)
        };
        for next in spans.iter().map(|span| span.last_revision + 1) {
            let is_hole = !is_offered(next) && spans.iter().any(|span| span.first_revision > next);
            if is_hole && !is_reported(next) && self.bucket.deletions.get() == 0 {
                return Err(wrong(format!("revision {next} is missing, and no gap says so")));
            }
        }
        Ok(())
    }

    /// Pruning may move the start of a timeline only to a time before the retention period.
    fn check_retention(&mut self, timeline: &Timeline) -> Result<(), Failure> {
        let Some(first) = timeline.spans().first().map(|span| span.first_revision) else {
            return Ok(());
        };
        // Without a fork or a gap, nothing else changes where the first timeline begins.
        let is_plain = self.clusters.len() == 1 && timeline.parent().is_none();
        let before = self.starts.insert(timeline.id(), first);
        // The recorded time may be wrong, so this takes the last time at which the cluster had less.
        let revisions = &self.clusters[0].borrow().revisions;
        let earlier = revisions.iter().rfind(|(_, revision)| **revision < first);
        if is_plain
            && before.is_some_and(|before| before < first)
            && earlier.is_some_and(|(time, _)| time + self.limits.retention > self.now.get())
        {
            return Err(wrong(format!(
                "states within the retention were pruned, up to revision {first}"
            )));
        }
        Ok(())
    }

    fn check_gaps(&mut self, timeline: &Timeline) -> Result<(), Failure> {
        let Some(gap) = timeline.gaps().first() else {
            return Ok(());
        };
        if !self.is_tight && !self.has_excuse {
            return Err(wrong(format!(
                "{gap:?}, although the log's retention had no limit"
            )));
        }
        self.note("gap");
        Ok(())
    }

    /// Checks every revision, and that every live cluster is archived up to its latest state.
    pub(super) fn check_all(&mut self) -> Result<(), Failure> {
        let all = self.timelines()?;
        let mut latest = Vec::new();
        for timeline in &all {
            for span in timeline.spans() {
                self.check_revisions(timeline, span.first_revision..=span.last_revision)?;
            }
            self.check_gaps(timeline)?;
            if let Ok(timeline) = choose(&all, Some(timeline.id()), Target::Latest) {
                latest.push(self.restore(timeline, Target::Latest)?);
            }
            if let Some(parent) = timeline.parent() {
                self.note(&format!("timeline: {:?}", parent.cause()));
            }
        }
        for at in self.live.clone() {
            let cluster = self.clusters[at].borrow();
            let last = (cluster.states.values().next_back().copied(), cluster.revision());
            if !latest
                .iter()
                .any(|(state, proof)| (*state, proof.revision) == last)
            {
                return Err(Failure::Liveness(format!(
                    "backup: revision {} of cluster {at} is not archived",
                    last.1
                )));
            }
        }
        if self.clusters.len() == 1
            && all
                .iter()
                .any(|it| it.parent().is_some_and(|parent| parent.cause().is_fork()))
        {
            return Err(wrong("a timeline forked, but the cluster did not".to_owned()));
        }
        if self.clusters.len() == 1 {
            let chosen = choose(&all, None, Target::Latest).map_err(|error| wrong(error.to_string()))?;
            if self.restore(chosen, Target::Latest)?.1.revision != self.clusters[0].borrow().revision() {
                return Err(wrong("the default restore is not the latest state".to_owned()));
            }
            self.check_holes()?;
            for time in (EPOCH..EPOCH + STORM).step_by(4_000) {
                self.check_time(time)?;
            }
        }
        let installs = self
            .clusters
            .iter()
            .map(|it| it.borrow().world.coverage.count(Kind::SnapshotInstall));
        for (what, count) in [
            ("snapshot install", installs.sum()),
            ("pruning", self.bucket.deletions.get()),
        ] {
            self.coverage
                .extend((count > 0).then(|| (what.to_owned(), count)));
        }
        Ok(())
    }
}
