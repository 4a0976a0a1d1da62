//! Reads the timelines of an archive: what each can restore, where it comes from, and where revisions are
//! missing.

use std::collections::BTreeMap;

use crate::listing::Listing;
use crate::manifest::{Manifest, Parent};
use crate::names::{self, Piece, Point};
use crate::run::{Run, runs_by_hash, runs_by_index};
use crate::{Error, Millis, Store};

/// Revisions and times that can all be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Span {
    /// The first revision.
    pub first_revision: i64,
    /// The last revision.
    pub last_revision: i64,
    /// The time of the first state.
    pub first_time: Millis,
    /// The time of the last change.
    pub last_change: Millis,
    /// No change before this time is missing.
    pub complete_until: Millis,
}

/// Revisions that a cluster had and the archive cannot restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Gap {
    /// The last restorable revision before the gap.
    pub after: i64,
    /// The first restorable revision after it; `None` if the end of the timeline is missing or damaged.
    pub before: Option<i64>,
}

/// One history of a cluster in an archive.
#[derive(Clone, Debug)]
pub struct Timeline {
    pub(crate) id: u64,
    pub(crate) manifest: Option<Manifest>,
    pub(crate) listing: Listing,
    pub(crate) runs: Vec<Run>,
    /// The pieces that a writer would continue, in order.
    pub(crate) chain: Vec<Piece>,
    gaps: Vec<Gap>,
    damaged: Vec<String>,
    /// The last piece is damaged, and was left out of the runs.
    has_damaged_end: bool,
}

/// All timelines, the one with the latest activity last. It reads the last piece of each run, and relies on
/// the names of the other objects.
///
/// # Errors
/// If the store fails, or a later release has written to it.
pub async fn timelines(store: &impl Store) -> Result<Vec<Timeline>, Error> {
    read_timelines(store, None).await
}

/// All timelines, or those of one history.
pub(crate) async fn read_timelines(store: &impl Store, history: Option<u64>) -> Result<Vec<Timeline>, Error> {
    let all = read_once(store, history).await?;
    // A listing is not atomic. Objects that are written or pruned meanwhile can look like a hole.
    if all.iter().any(|it| it.runs.len() > 1 || it.lacks_end()) {
        return read_once(store, history).await;
    }
    Ok(all)
}

async fn read_once(store: &impl Store, history: Option<u64>) -> Result<Vec<Timeline>, Error> {
    let mut pending = BTreeMap::new();
    for folder in store.folders().await? {
        let id = u64::from_str_radix(&folder, 16).ok();
        let Some(id) = id.filter(|id| names::folder(*id) == folder) else {
            continue;
        };
        let (manifest, damaged) = match Manifest::read(store, id).await {
            Ok(manifest) => (manifest, Vec::new()),
            Err(Error::Damaged(path)) => (None, vec![path]),
            // A writer never continues such a timeline, and must not be stopped by it.
            Err(Error::Format { .. }) if history.is_some() => continue,
            Err(error) => return Err(error),
        };
        // In format 1, the folder is named after the history.
        if history.is_none_or(|history| history == manifest.as_ref().map_or(id, |it| it.history)) {
            pending.insert(id, (manifest, damaged));
        }
    }
    let mut all: Vec<Timeline> = Vec::new();
    while let Some(first) = pending.keys().next().copied() {
        // Parents come before their children. The limit ends a cycle, which only damage could make.
        let parent = |id: &u64| Some(pending[id].0.as_ref()?.parent.as_ref()?.timeline);
        let ancestors =
            std::iter::successors(Some(first), |id| parent(id).filter(|it| pending.contains_key(it)));
        let id = ancestors.take(pending.len()).last().unwrap_or(first);
        let (manifest, damaged) = pending.remove(&id).expect("it is pending");
        let mut timeline = Timeline {
            id,
            manifest,
            listing: Listing::read(store, id).await?,
            runs: Vec::new(),
            chain: Vec::new(),
            gaps: Vec::new(),
            damaged,
            has_damaged_end: false,
        };
        timeline.find_runs(store, &all).await?;
        if timeline.manifest.is_some() || timeline.listing.modified != 0 {
            all.push(timeline);
        }
    }
    find_gaps(&mut all);
    all.sort_by_key(|timeline| (timeline.active_until(), timeline.id));
    Ok(all)
}

impl Timeline {
    /// Its id, which is the name of its folder.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The timeline from which it descends.
    pub fn parent(&self) -> Option<&Parent> {
        self.manifest.as_ref()?.parent.as_ref()
    }

    /// Whether it has a hash chain and state hashes. Format 1 has neither.
    pub fn has_hashes(&self) -> bool {
        self.manifest.is_some() || self.listing.snapshots.iter().any(|it| it.state.is_some())
    }

    /// What it can restore, in order. Empty until its first snapshot is complete.
    pub fn spans(&self) -> Vec<Span> {
        (0..self.runs.len()).map(|at| self.span(at)).collect()
    }

    /// Revisions that are missing before, between or after its spans, and that no other timeline of the same
    /// cluster has.
    pub fn gaps(&self) -> &[Gap] {
        &self.gaps
    }

    /// The objects that were found damaged.
    pub fn damaged(&self) -> &[String] {
        &self.damaged
    }

    /// Whether its last piece is damaged.
    pub fn has_damaged_end(&self) -> bool {
        self.has_damaged_end
    }

    /// The number of its snapshots.
    pub fn snapshots(&self) -> usize {
        self.listing.snapshots.len()
    }

    /// The size of its objects.
    pub fn bytes(&self) -> u64 {
        self.listing.bytes()
    }

    pub(crate) fn span(&self, at: usize) -> Span {
        let run = &self.runs[at];
        let is_complete = at + 1 == self.runs.len() && !self.lacks_end();
        let head = self.listing.head.filter(|_| is_complete);
        Span {
            first_revision: run.first.0,
            last_revision: run.last_revision,
            first_time: run.first.1,
            last_change: run.last_time(),
            complete_until: head.map_or(0, |head| head.time).max(run.last_time()),
        }
    }

    pub(crate) fn branch(&self) -> u64 {
        self.manifest.as_ref().map_or(self.id, |manifest| manifest.branch)
    }

    /// The end of the chain that a writer would continue.
    pub(crate) fn tip(&self) -> Option<Point> {
        let origin = self.manifest.as_ref().map(Manifest::origin);
        self.chain.last().map(|piece| piece.to).or(origin)
    }

    /// The last restorable entry.
    pub(crate) fn last_index(&self) -> Option<u64> {
        self.runs.last().map(Run::last_index)
    }

    /// When a writer was last known to be at work.
    pub(crate) fn active_until(&self) -> Millis {
        let began = self.manifest.as_ref().map_or(0, |manifest| manifest.began);
        let head = self.listing.head.map_or(0, |head| head.time);
        began.max(head).max(self.runs.last().map_or(0, Run::last_time))
    }

    /// Whether the timeline once went further than it does now.
    pub(crate) fn lacks_end(&self) -> bool {
        let head = self.listing.head.map_or(0, |head| head.last.index);
        let pieces = self.listing.pieces.iter();
        let written = pieces.map(|piece| piece.durable).fold(head, u64::max);
        self.has_damaged_end || self.last_index().is_some_and(|last| last < written)
    }

    /// Finds the runs, leaving out damaged pieces at their ends.
    async fn find_runs(&mut self, store: &impl Store, earlier: &[Timeline]) -> Result<(), Error> {
        let inherited = self.manifest.as_ref().and_then(|manifest| {
            let fork = manifest.parent.as_ref().filter(|parent| parent.index > 0)?;
            let parent = earlier.iter().find(|timeline| timeline.id == fork.timeline)?;
            parent
                .runs
                .iter()
                .find_map(|run| run.shared_with(fork, manifest.began))
        });
        let mut usable = self.listing.clone();
        let mut written = 0;
        loop {
            if self.has_hashes() {
                let origin = self.manifest.as_ref().map(Manifest::origin);
                (self.runs, self.chain) = runs_by_hash(&usable, origin, inherited.clone());
            } else {
                self.runs = runs_by_index(&usable);
                let steps = self.runs.last().into_iter().flat_map(|run| &run.steps);
                self.chain = steps.map(|step| step.piece).collect();
            }
            written = written.max(self.last_index().unwrap_or(0));
            let Some(unusable) = self.read_ends(store).await? else {
                self.has_damaged_end = self.last_index().is_some_and(|last| last < written);
                return Ok(());
            };
            usable.pieces.retain(|piece| *piece != unusable);
        }
    }

    /// Reads the last piece of each run. Returns the first that cannot be used.
    async fn read_ends(&mut self, store: &impl Store) -> Result<Option<Piece>, Error> {
        for run in &mut self.runs {
            let Some(step) = run.steps.last().filter(|step| step.piece.timeline == self.id) else {
                continue;
            };
            match step.piece.read(store).await {
                Ok(entries) => {
                    let last = entries.last().map_or(0, |entry| entry.revision);
                    run.last_revision = run.last_revision.max(last);
                }
                Err(Error::Damaged(path)) => {
                    self.damaged.push(path);
                    return Ok(Some(step.piece));
                }
                // It was pruned after the listing.
                Err(Error::Missing(_)) => return Ok(Some(step.piece)),
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }
}

/// The timelines of a branch are parts of one history, so one may fill a hole in another.
fn find_gaps(all: &mut [Timeline]) {
    let mut branches: BTreeMap<u64, Vec<(i64, i64, u64, usize)>> = BTreeMap::new();
    for (at, timeline) in all.iter().enumerate() {
        let runs = timeline.runs.iter();
        let runs = runs.map(|run| (run.first.0, run.last_revision, run.last_index(), at));
        branches.entry(timeline.branch()).or_default().extend(runs);
    }
    for mut runs in branches.into_values() {
        runs.sort_unstable();
        let mut reached: Option<i64> = None;
        for &(first, last, _, at) in &runs {
            if let Some(after) = reached.filter(|reached| first.saturating_sub(*reached) > 1) {
                all[at].gaps.push(Gap {
                    after,
                    before: Some(first),
                });
            }
            reached = reached.max(Some(last));
        }
        if let Some(&(_, after, _, at)) = runs.iter().max_by_key(|run| run.2)
            && all[at].lacks_end()
        {
            all[at].gaps.push(Gap { after, before: None });
        }
    }
}
