//! Finds the runs in a listing. A run is a snapshot and an unbroken sequence of pieces after it; every state
//! in it can be restored. A healthy timeline has one run.
//!
//! Two writers may append at once, such as a deposed leader and its successor, so the pieces of a timeline
//! form a tree. The longest chain counts. Pieces on other branches are never used.

use std::collections::{BTreeMap, BTreeSet};

use crate::Millis;
use crate::listing::Listing;
use crate::manifest::Parent;
use crate::names::{Check, Piece, Point, Snapshot};

/// A piece in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub piece: Piece,
    /// The last entry of it that belongs to the run. Later ones are after a fork point.
    pub last: u64,
}

/// See the module.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    /// At least one.
    pub snapshots: Vec<Snapshot>,
    /// The pieces after the first snapshot. They may overlap in format 1 and at a fork point.
    pub steps: Vec<Step>,
    pub checks: Vec<Check>,
    /// The first state that belongs to this timeline rather than to its parent.
    pub first: (i64, Millis),
    /// The last revision. In format 1, only the last piece's content has it.
    pub last_revision: i64,
}

impl Run {
    fn at(snapshot: Snapshot) -> Run {
        Run {
            snapshots: vec![snapshot],
            steps: Vec::new(),
            checks: Vec::new(),
            first: (snapshot.revision, snapshot.time),
            last_revision: snapshot.revision,
        }
    }

    pub(crate) fn last_snapshot(&self) -> &Snapshot {
        self.snapshots.last().expect("a run has a snapshot")
    }

    pub(crate) fn last_index(&self) -> u64 {
        let last = self.steps.last().map_or(0, |step| step.last);
        last.max(self.last_snapshot().at.index)
    }

    /// When the last entry was applied.
    pub(crate) fn last_time(&self) -> Millis {
        let snapshot = self.last_snapshot();
        match self.steps.last() {
            Some(step) if step.last > snapshot.at.index => step.piece.time,
            step => step.map_or(0, |step| step.piece.time).max(snapshot.time),
        }
    }

    fn push(&mut self, piece: Piece) {
        self.last_revision = self.last_revision.max(piece.revision);
        self.steps.push(Step {
            piece,
            last: piece.to.index,
        });
    }

    fn push_snapshot(&mut self, snapshot: Snapshot) {
        self.last_revision = self.last_revision.max(snapshot.revision);
        self.snapshots.push(snapshot);
    }

    /// The part of this run that a child shares, from the last snapshot before the fork point. `None` if the
    /// run does not have the fork point.
    pub(crate) fn shared_with(&self, fork: &Parent, began: Millis) -> Option<Run> {
        let has_fork = |step: &Step| {
            let covers = step.piece.from.index < fork.index && fork.index <= step.last;
            covers && step.piece.to.hash == fork.piece()
        };
        let snapshot = *self.snapshots.iter().rfind(|it| it.at.index <= fork.index)?;
        let is_at_snapshot = snapshot.at
            == Point {
                index: fork.index,
                hash: fork.piece(),
            };
        if !is_at_snapshot && !self.steps.iter().any(has_fork) {
            return None;
        }
        let steps = self.steps.iter();
        let steps = steps.filter(|it| it.last > snapshot.at.index && it.piece.from.index < fork.index);
        let revision = fork.revision.max(snapshot.revision);
        Some(Run {
            snapshots: vec![snapshot],
            steps: steps
                .map(|it| Step {
                    last: it.last.min(fork.index),
                    ..*it
                })
                .collect(),
            checks: self
                .checks
                .iter()
                .filter(|it| it.at.index <= fork.index)
                .copied()
                .collect(),
            first: (revision, began),
            last_revision: revision,
        })
    }
}

/// The runs of a timeline of format 1, whose pieces are related only by their indexes.
pub(crate) fn runs_by_index(listing: &Listing) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    let mut pieces = listing.pieces.iter().peekable();
    for snapshot in &listing.snapshots {
        match runs.last_mut() {
            Some(run) if snapshot.at.index <= run.last_index() => run.push_snapshot(*snapshot),
            _ => runs.push(Run::at(*snapshot)),
        }
        let run = runs.last_mut().expect("just ensured");
        while let Some(piece) = pieces.next_if(|piece| piece.from.index <= run.last_index()) {
            if piece.to.index > run.last_index() {
                run.push(*piece);
            }
        }
    }
    runs
}

/// The runs of a timeline of format 2, and the chain of pieces that a writer would continue. `inherited` is
/// what the timeline shares with its parent; the chain continues it from `origin`.
pub(crate) fn runs_by_hash(
    listing: &Listing,
    origin: Option<Point>,
    mut inherited: Option<Run>,
) -> (Vec<Run>, Vec<Piece>) {
    let by_end: BTreeMap<Point, Piece> = listing.pieces.iter().map(|piece| (piece.to, *piece)).collect();
    let chain_to = |end: Point| {
        let backwards = std::iter::successors(by_end.get(&end), |piece| by_end.get(&piece.from));
        let mut chain: Vec<Piece> = backwards.copied().collect();
        chain.reverse();
        chain
    };
    let reachable = |roots: &mut dyn Iterator<Item = Point>| {
        let mut points: BTreeSet<Point> = roots.collect();
        for piece in &listing.pieces {
            if points.contains(&piece.from) {
                points.insert(piece.to);
            }
        }
        points
    };
    // Once the first pieces are pruned, the timeline no longer builds on its parent.
    inherited = inherited.filter(|_| listing.pieces.iter().any(|piece| Some(piece.from) == origin));
    let own = listing.snapshots.iter().map(|snapshot| snapshot.at);
    let restorable = reachable(&mut own.chain(origin.filter(|_| inherited.is_some())));
    // Before the first snapshot is complete, nothing is restorable, but the chain is continued all the same.
    let tip = restorable.last().copied();
    let tip = tip.or_else(|| reachable(&mut origin.into_iter()).last().copied());

    let mut runs = Vec::new();
    let mut end = restorable.last().copied();
    while let Some(last) = end {
        let chain = chain_to(last);
        let start = chain.first().map_or(last, |piece| piece.from);
        let base = inherited.take_if(|_| Some(start) == origin);
        runs.extend(along(listing, start, &chain, base));
        end = restorable
            .range(..Point { hash: None, ..start })
            .next_back()
            .copied();
    }
    runs.reverse();
    (runs, tip.map(chain_to).unwrap_or_default())
}

/// The run along a chain that begins at `start`.
fn along(listing: &Listing, start: Point, chain: &[Piece], mut run: Option<Run>) -> Option<Run> {
    let snapshots: BTreeMap<Point, Snapshot> = listing.snapshots.iter().map(|it| (it.at, *it)).collect();
    let checks: BTreeMap<Point, Check> = listing.checks.iter().map(|it| (it.at, *it)).collect();
    let points = chain.iter().map(|piece| (Some(piece), piece.to));
    for (piece, point) in std::iter::once((None, start)).chain(points) {
        if let (Some(run), Some(piece)) = (&mut run, piece) {
            run.push(*piece);
            run.checks.extend(checks.get(&point));
        }
        match (&mut run, snapshots.get(&point)) {
            (Some(run), Some(snapshot)) => run.push_snapshot(*snapshot),
            (None, Some(snapshot)) => run = Some(Run::at(*snapshot)),
            (_, None) => {}
        }
    }
    run
}
