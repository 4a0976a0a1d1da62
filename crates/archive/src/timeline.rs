//! Reads the timelines of an archive: what each can restore, and where it comes from.

use std::collections::BTreeMap;

use crate::gaps::{Gap, find_gaps};
use crate::listing::Listing;
use crate::manifest::{Cause, HEAD, MANIFEST, Manifest, Parent};
use crate::names::{self, Piece, Point, SNAPSHOTS, Snapshot};
use crate::run::{Run, runs_by_hash, runs_by_index};
use crate::{Error, Millis, Store, encryption};

/// Revisions and times that can all be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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

/// One history of a cluster in an archive.
#[derive(Clone, Debug)]
pub struct Timeline {
    pub(crate) id: u64,
    pub(crate) manifest: Option<Manifest>,
    pub(crate) listing: Listing,
    pub(crate) runs: Vec<Run>,
    /// The pieces that a writer would continue, in order.
    pub(crate) chain: Vec<Piece>,
    /// If this timeline continues others after a gap, their piece with the latest time and their last piece.
    pub(crate) before: Vec<Piece>,
    pub(crate) gaps: Vec<Gap>,
    /// Those among this timeline and its ancestors that are known to have no key.
    pub(crate) unencrypted: Vec<u64>,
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
    read_timelines(store, Scope::All).await
}

/// Like [`timelines`], but leaves out those whose key the store lacks. Also returns the error for each of these.
///
/// # Errors
/// As [`timelines`].
pub async fn readable_timelines(store: &impl Store) -> Result<(Vec<Timeline>, Vec<Error>), Error> {
    let readable = read_timelines(store, Scope::Readable).await?;
    let mut locked = Vec::new();
    for id in timeline_ids(store).await? {
        if readable.iter().all(|it| it.id != id) {
            match Manifest::read(store, id).await {
                Ok(_) | Err(Error::Damaged(_)) => {}
                Err(error) if error.lacks_key() => locked.push(error),
                Err(error) => return Err(error),
            }
        }
    }
    Ok((readable, locked))
}

/// The timeline `id` and those that it builds on, without reading any other. If it can restore nothing, all
/// timelines.
///
/// # Errors
/// As [`timelines`].
pub async fn lineage(store: &impl Store, id: u64) -> Result<Vec<Timeline>, Error> {
    let found = read_timelines(store, Scope::Lineage(id)).await?;
    if found.iter().any(|it| it.id == id && !it.runs.is_empty()) {
        return Ok(found);
    }
    timelines(store).await
}

/// Which timelines to read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    All,
    /// All whose key the store has.
    Readable,
    History(u64),
    Lineage(u64),
}

pub(crate) async fn read_timelines(store: &impl Store, scope: Scope) -> Result<Vec<Timeline>, Error> {
    let all = read_once(store, scope).await?;
    // A listing is not atomic. Objects that are written or pruned meanwhile can look like a hole.
    if all
        .iter()
        .any(|it| it.runs.len() > 1 || it.lacks_end() || !it.damaged.is_empty())
    {
        return read_once(store, scope).await;
    }
    Ok(all)
}

/// The folders that are named like a timeline.
pub(crate) async fn timeline_ids(store: &impl Store) -> Result<Vec<u64>, Error> {
    let parse = |folder: &String| {
        u64::from_str_radix(folder, 16)
            .ok()
            .filter(|id| names::folder(*id) == *folder)
    };
    Ok(store.folders().await?.iter().filter_map(parse).collect())
}

/// The manifests in scope, with the paths of those that are damaged.
async fn read_manifests(
    store: &impl Store,
    scope: Scope,
) -> Result<BTreeMap<u64, (Option<Manifest>, Vec<String>)>, Error> {
    let mut ids: Vec<u64> = match scope {
        Scope::Lineage(id) => vec![id],
        Scope::All | Scope::Readable | Scope::History(_) => timeline_ids(store).await?,
    };
    let mut found = BTreeMap::new();
    while let Some(id) = ids.pop() {
        let (manifest, damaged) = match Manifest::read(store, id).await {
            Ok(manifest) => (manifest, Vec::new()),
            Err(Error::Damaged(path)) => (None, vec![path]),
            // A writer could not continue such a timeline, and must not be stopped by another cluster's.
            Err(Error::Format { .. } | Error::Denied(_)) if matches!(scope, Scope::History(_)) => continue,
            // A timeline with a snapshot of its own can be restored without its ancestors' keys.
            Err(error) if error.lacks_key() && matches!(scope, Scope::Lineage(named) if named != id) => {
                continue;
            }
            Err(error) if error.lacks_key() && scope == Scope::Readable => continue,
            Err(error) => return Err(error),
        };
        match scope {
            // In format 1, the folder is named after the history.
            Scope::History(history) if history != manifest.as_ref().map_or(id, |it| it.history) => {
                if manifest.is_none() {
                    encryption::check_orphan(store, id).await?;
                }
                continue;
            }
            Scope::Lineage(_) => {
                let parent = manifest.as_ref().and_then(|manifest| manifest.parent.as_ref());
                let parent = parent.filter(|it| it.index > 0 && !found.contains_key(&it.timeline));
                ids.extend(parent.map(|parent| parent.timeline));
            }
            Scope::All | Scope::Readable | Scope::History(_) => {}
        }
        found.insert(id, (manifest, damaged));
    }
    Ok(found)
}

async fn read_once(store: &impl Store, scope: Scope) -> Result<Vec<Timeline>, Error> {
    let mut pending = read_manifests(store, scope).await?;
    let mut all: Vec<Timeline> = Vec::new();
    while let Some(first) = pending.keys().next().copied() {
        // Parents come before their children. The limit ends a cycle, which only damage could make.
        let parent = |id: &u64| Some(pending[id].0.as_ref()?.parent.as_ref()?.timeline);
        let ancestors =
            std::iter::successors(Some(first), |id| parent(id).filter(|it| pending.contains_key(it)));
        let id = ancestors.take(pending.len()).last().unwrap_or(first);
        let (manifest, damaged) = pending.remove(&id).expect("it is pending");
        let parent = manifest.as_ref().and_then(|manifest| manifest.parent.as_ref());
        let ancestor = parent.and_then(|parent| all.iter().find(|it| it.id == parent.timeline));
        let unencrypted = ancestor.map(|it| it.unencrypted.clone()).unwrap_or_default();
        let parent = parent.filter(|parent| parent.cause() == Cause::Gap);
        let parent = parent.and_then(|parent| all.iter().find(|it| it.id == parent.timeline));
        let earlier = || {
            parent
                .into_iter()
                .flat_map(|it| it.before.iter().chain(&it.chain))
                .copied()
        };
        let mut before = Vec::from_iter(
            earlier()
                .max_by_key(|it| it.time)
                .into_iter()
                .chain(earlier().next_back()),
        );
        before.dedup();
        let mut timeline = Timeline {
            id,
            listing: Listing::read(store, id, manifest.as_ref()).await?,
            manifest,
            unencrypted,
            runs: Vec::new(),
            chain: Vec::new(),
            before,
            gaps: Vec::new(),
            damaged,
            has_damaged_end: false,
        };
        if timeline.key().is_none() && (timeline.manifest.is_some() || !timeline.has_hashes()) {
            timeline.unencrypted.push(id);
        }
        timeline.note_damage();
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

    /// The id of the cluster that wrote it. Format 1 does not record that.
    pub fn cluster(&self) -> Option<u64> {
        self.manifest.as_ref().map(|manifest| manifest.cluster)
    }

    /// The timeline from which it descends.
    pub fn parent(&self) -> Option<&Parent> {
        self.manifest.as_ref()?.parent.as_ref()
    }

    /// The beginning of the public key with which it is encrypted.
    pub fn key(&self) -> Option<&str> {
        Some(self.manifest.as_ref()?.key.as_str()).filter(|key| !key.is_empty())
    }

    /// Whether it has a hash chain and state hashes. Format 1 has neither.
    pub fn has_hashes(&self) -> bool {
        self.manifest.is_some()
            || self.listing.snapshots.iter().any(|it| it.state.is_some())
            || self.listing.pieces.iter().any(|it| it.to.hash.is_some())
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

    /// The objects that were found damaged or missing, other than pieces in a gap.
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

    /// The last entry that it has, restorable or not.
    pub(crate) fn reach(&self) -> Option<u64> {
        self.last_index()
            .max(self.chain.last().map(|piece| piece.to.index))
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
        let hashed = self.listing.checks.iter().map(|check| check.at.index);
        let written = pieces
            .map(|piece| piece.durable)
            .chain(hashed)
            .fold(head, u64::max);
        self.has_damaged_end || self.last_index().is_some_and(|last| last < written)
    }

    /// Notes the damage that the listing shows.
    fn note_damage(&mut self) {
        let listing = &self.listing;
        // State hashes are recorded only after a first snapshot.
        let lacks_snapshots = !listing.checks.is_empty() && listing.snapshots_before(u64::MAX).is_empty();
        let lacks_manifest = self.manifest.is_none() && self.has_hashes() && self.damaged.is_empty();
        let found = [
            (lacks_manifest, MANIFEST),
            (listing.has_damaged_head, HEAD),
            (lacks_snapshots, SNAPSHOTS),
        ];
        let found = found.into_iter().filter(|(is_found, _)| *is_found);
        self.damaged
            .extend(found.map(|(_, name)| names::path(self.id, name)));
        self.damaged.extend(listing.truncated.iter().map(Snapshot::path));
    }

    /// Whether its cluster had this revision, although it is in a gap.
    pub(crate) fn has_lost(&self, revision: i64) -> bool {
        let reached = self
            .listing
            .pieces
            .iter()
            .map(|piece| piece.revision)
            .max()
            .unwrap_or(0);
        let mut gaps = self.gaps.iter();
        gaps.any(|gap| {
            gap.after < revision && gap.before.map_or(revision <= reached, |before| revision < before)
        })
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
                Err(Error::Damaged(path) | Error::NotAuthentic { path, .. }) => {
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
