//! Decides where a new writer appends. It continues a timeline only if that is a prefix of its own log, and
//! otherwise starts a new one.
//!
//! Term and index do not prove a prefix: copies of a cluster count both independently. A command does, since
//! its entry has a proposal id with a random number of the proposing process, and only one leader ever
//! appended that entry, to one log. So the comparison goes back to the last command. A copy of a *running*
//! process shares that number, so a member that knows an earlier position compares back to that.

use std::cmp::Reverse;

use crate::manifest::{Cause, Manifest, Parent};
use crate::member::{Applied, LogRead, Member, Position, Report};
use crate::names::{Piece, Point};
use crate::piece::Entry;
use crate::timeline::{Scope, Timeline, read_timelines};
use crate::{Error, Store, abandoned, encryption};

/// Where a writer appends.
pub(crate) struct Takeover {
    pub position: Position,
    pub history: u64,
    /// The timeline, unless it is new.
    pub continued: Option<Timeline>,
    /// What the archive lacks, although it was written.
    pub loss: Option<Error>,
}

/// The last entries that a timeline shares with the log.
#[derive(Clone, Copy)]
struct Shared {
    last: u64,
    /// The piece with that entry.
    piece: Piece,
    /// A revision that was reached by then.
    revision: i64,
    /// The last command up to there.
    command: Option<u64>,
}

/// The result of comparing a timeline with the log.
struct Comparison {
    /// The timeline has entries that the log does not.
    has_diverged: bool,
    /// `None` if the log does not go back to a shared command.
    shared: Option<Shared>,
}

pub(crate) async fn take_over(store: &impl Store, member: &impl Member) -> Result<Takeover, Error> {
    let mut history = member.catch_up().await?.history;
    if history == 0 {
        member.mark(member.random()?.max(1)).await?;
        history = member.catch_up().await?.history;
    }
    let mut all = read_timelines(store, Scope::History(history)).await?;
    // This comes after the listing. Whatever this cluster has archived was committed before, so entries
    // beyond this state belong to another history, and not to a later leader.
    let own = member.catch_up().await?;
    let known = member.position();
    let is_known = |it: &Timeline| known.is_some_and(|known| known.timeline == it.id);
    all.retain(|it| is_known(it) || !it.chain.is_empty() || !it.runs.is_empty());
    all.sort_by_key(|it| Reverse((is_known(it), is_of_cluster(it, member), it.tip())));
    let loss = find_loss(&all, known, &own);

    let mut compared: Vec<(Timeline, Comparison)> = Vec::new();
    for timeline in all {
        let known = known.filter(|_| is_known(&timeline));
        let comparison = compare(store, member, &timeline, &own, known.map(|it| it.tip)).await?;
        // If a later part of the branch has diverged, appending to an earlier part would give it two ends.
        let mut earlier = compared.iter();
        let is_taken = earlier.any(|(it, result)| result.has_diverged && it.branch() == timeline.branch());
        // The same holds if a later part has another key.
        let mut branch = compared
            .iter()
            .map(|(it, _)| it)
            .filter(|it| it.branch() == timeline.branch());
        let has_own_key = has_key_of(&timeline, store) && branch.all(|it| has_key_of(it, store));
        if is_of_cluster(&timeline, member)
            && !is_taken
            && has_own_key
            && let Some(position) = continuation(&timeline, &comparison, known)
            && has_entries_after(member, position.tip.index, &own).await?
        {
            member.report(Report::Gaps(timeline.gaps().len()));
            if let Some(manifest) = &timeline.manifest {
                member.report_abandoned(abandoned::remaining(store, manifest).await?);
            }
            let continued = Some(timeline);
            return Ok(Takeover {
                position,
                history,
                continued,
                loss,
            });
        }
        let has_diverged = comparison.has_diverged || is_taken;
        compared.push((
            timeline,
            Comparison {
                has_diverged,
                ..comparison
            },
        ));
    }

    // A deposed leader may have lost its log to a snapshot, while its successor can still continue.
    member.confirm_leadership().await?;
    let rank = |(timeline, comparison): &&(Timeline, Comparison)| {
        let shared = comparison.shared.map(|shared| shared.last);
        (
            shared,
            is_known(timeline),
            is_of_cluster(timeline, member),
            timeline.active_until(),
        )
    };
    let manifest = new_manifest(store, member, &own, compared.iter().max_by_key(rank)).await?;
    member.report_abandoned(abandoned::remaining(store, &manifest).await?);
    manifest.write(store).await?;
    announce(&manifest);
    // The first audit counts exactly, but only after a snapshot, which may take long.
    let is_gap = manifest
        .parent
        .as_ref()
        .is_some_and(|parent| parent.cause() == Cause::Gap);
    member.report(Report::Gaps(is_gap.into()));
    let position = Position {
        timeline: manifest.id,
        tip: manifest.origin(),
        retain_after: manifest.origin,
    };
    Ok(Takeover {
        position,
        history,
        continued: None,
        loss,
    })
}

/// `all` begins with the timeline that this cluster has most likely written last.
fn find_loss(all: &[Timeline], known: Option<Position>, own: &Applied) -> Option<Error> {
    // The known piece itself may have been pruned, or be on the branch of a deposed leader.
    let is_reached = |known: &Position| {
        let branch = all
            .iter()
            .find(|it| it.id == known.timeline)
            .map(Timeline::branch);
        // Indexes are comparable only within a branch: the history before a fork may have gone further.
        let is_comparable = |it: &&Timeline| match branch {
            Some(branch) => it.branch() == branch,
            None => it.tip().is_some_and(|tip| tip.index <= own.index),
        };
        let mut tips = all.iter().filter(is_comparable).filter_map(Timeline::tip);
        tips.any(|tip| tip.index >= known.tip.index)
    };
    match known.filter(|known| !is_reached(known)) {
        Some(known) if all.iter().any(|it| it.id == known.timeline) => Some(Error::Lost(known.timeline)),
        Some(known) => Some(Error::NotShared(known.timeline)),
        None => all
            .first()
            .filter(|it| it.lacks_end())
            .map(|it| Error::Lost(it.id)),
    }
}

/// False for format 1, which is never continued.
fn is_of_cluster(timeline: &Timeline, member: &impl Member) -> bool {
    let manifest = timeline.manifest.as_ref();
    manifest.is_some_and(|manifest| manifest.cluster == member.cluster())
}

fn has_key_of(timeline: &Timeline, store: &impl Store) -> bool {
    timeline.key().unwrap_or_default() == encryption::key(store)
}

/// The end of the timeline, if that is proven to be in this cluster's history.
fn continuation(timeline: &Timeline, comparison: &Comparison, known: Option<Position>) -> Option<Position> {
    let tip = timeline.tip()?;
    if let Some(known) = known.filter(|known| known.tip == tip) {
        return Some(known);
    }
    let command = comparison.shared.filter(|_| !comparison.has_diverged)?.command?;
    Some(Position {
        timeline: timeline.id,
        tip,
        retain_after: command - 1,
    })
}

async fn has_entries_after(member: &impl Member, index: u64, own: &Applied) -> Result<bool, Error> {
    if index >= own.index {
        return Ok(true);
    }
    Ok(matches!(
        member.read_log(index + 1, index + 1).await?,
        LogRead::Entries(_)
    ))
}

/// Compares the timeline's chain with the log, backwards from its end, as far as the proof needs.
async fn compare(
    store: &impl Store,
    member: &impl Member,
    timeline: &Timeline,
    own: &Applied,
    known: Option<Point>,
) -> Result<Comparison, Error> {
    let known = known.filter(|known| timeline.chain.iter().any(|piece| piece.to == *known));
    let last_revision = timeline.runs.last().map_or(0, |run| run.last_revision);
    let last_index = timeline.tip().map(|tip| tip.index).max(timeline.last_index());
    let mut has_diverged = last_index > Some(own.index) || last_revision > own.revision;
    let mut shared: Option<Shared> = None;
    for piece in timeline.chain.iter().rev().filter(|it| it.from.index < own.index) {
        let log = read_range(member, piece.from.index + 1, piece.to.index.min(own.index)).await?;
        let Some(first) = log.first().map(|entry| entry.index) else {
            break;
        };
        let archived = match piece.read(store).await {
            Ok(archived) => archived,
            // Retrying would not help. Without the proof, a new timeline begins.
            Err(Error::Damaged(_) | Error::NotAuthentic { .. }) => {
                return Ok(Comparison {
                    has_diverged,
                    shared: None,
                });
            }
            Err(error) => return Err(error),
        };
        for entry in log.iter().rev() {
            let found = archived.binary_search_by_key(&entry.index, |it| it.index);
            let found = found.ok().map(|at| &archived[at]);
            if !found.map_or(!entry.has_command(), |found| found.matches(entry)) {
                (has_diverged, shared) = (true, None);
                continue;
            }
            let shared = shared.get_or_insert(Shared {
                last: entry.index,
                piece: *piece,
                revision: 0,
                command: None,
            });
            shared.revision = shared.revision.max(found.map_or(0, |found| found.revision));
            shared.command = shared.command.or(entry.has_command().then_some(entry.index));
        }
        let has_command = shared.is_some_and(|shared| shared.command.is_some());
        let reaches_known = known.is_none_or(|known| piece.from.index <= known.index);
        if (has_command && reaches_known) || first > piece.from.index + 1 {
            break;
        }
    }
    let shared = shared.filter(|shared| shared.command.is_some());
    Ok(Comparison { has_diverged, shared })
}

/// The entries from `first` to `last` that the log still has.
async fn read_range(member: &impl Member, mut first: u64, last: u64) -> Result<Vec<Entry>, Error> {
    let mut all = Vec::new();
    while first <= last {
        match member.read_log(first, last).await? {
            LogRead::Entries(entries) => {
                first += entries.len() as u64;
                all.extend(entries);
            }
            LogRead::Compacted { first: available } => {
                first = available;
                all.clear();
            }
        }
    }
    Ok(all)
}

/// A timeline begins with a command, so that later writers can prove it. That is the last command shared with
/// the parent, which leaves no entry between the two unarchived, or else a new marker.
async fn new_manifest(
    store: &impl Store,
    member: &impl Member,
    own: &Applied,
    parent: Option<&(Timeline, Comparison)>,
) -> Result<Manifest, Error> {
    let mut manifest = Manifest::new(member.random()?);
    (manifest.history, manifest.branch) = (own.history, own.history);
    (manifest.cluster, manifest.began) = (member.cluster(), member.clock().time);
    manifest.bootstrap_cluster = member.bootstrap_cluster();
    manifest.key = encryption::key(store).to_owned();
    let mut first_command = None;
    if let Some((timeline, comparison)) = parent {
        let cause = match &timeline.manifest {
            Some(_) if !is_of_cluster(timeline, member) => Cause::Recovered,
            _ if comparison.has_diverged => Cause::Diverged,
            Some(_) if !has_key_of(timeline, store) && comparison.shared.is_some() => Cause::Rekeyed,
            Some(_) => Cause::Gap,
            None => Cause::Upgraded,
        };
        let parent = manifest.parent.insert(Parent::new(timeline.id, cause));
        if let Some(origin) = member.restored_from().filter(|_| cause == Cause::Recovered) {
            (parent.raised_from, parent.raised_to) = (origin.raised_from, origin.raised_to);
        }
        let is_known_end = member
            .position()
            .is_some_and(|known| Some(known.tip) == timeline.tip());
        parent.is_prefix = !cause.is_fork() && (is_known_end || comparison.shared.is_some());
        if let Some(shared) = comparison.shared.filter(|_| cause != Cause::Gap) {
            (parent.index, parent.revision) = (shared.last, shared.revision);
            parent.piece = shared
                .piece
                .to
                .hash
                .map(|hash| hash.to_string())
                .unwrap_or_default();
            first_command = shared.command;
            let next = read_range(member, shared.last + 1, own.index.min(shared.last + 1)).await?;
            manifest.began = next.first().map_or(manifest.began, |entry| entry.time);
        }
        manifest.descend_from(timeline.id, timeline.manifest.as_ref(), cause.is_fork());
        manifest.abandoned = timeline
            .manifest
            .iter()
            .flat_map(|it| &it.abandoned)
            .copied()
            .collect();
    } else if let Some(parent) = member.restored_from().filter(|it| it.cause() == Cause::Restored) {
        // The parent may be unreadable, or in another archive. The timeline does not depend on it.
        let origin = Manifest::read(store, parent.timeline).await.ok().flatten();
        manifest.descend_from(parent.timeline, origin.as_ref(), true);
        // Two writers that start at once must agree on the branch.
        (manifest.branch, manifest.parent) = (own.history, Some(parent));
    } else {
        manifest.abandoned = abandoned::find(store, member, own.history).await?;
    }
    let first_command = match first_command {
        Some(index) => index,
        None => member.mark(manifest.id).await?,
    };
    manifest.origin = first_command - 1;
    Ok(manifest)
}

fn announce(manifest: &Manifest) {
    let timeline = format!("{:016x}", manifest.id);
    let Some(parent) = &manifest.parent else {
        tracing::info!(timeline, "starting a backup timeline");
        return;
    };
    let (cause, fork_revision) = (parent.cause(), parent.revision);
    let parent = format!("{:016x}", parent.timeline);
    match cause {
        Cause::Gap => tracing::warn!(
            timeline,
            parent,
            "the log no longer has the entries that the backup needs: starting a new timeline"
        ),
        Cause::Diverged => tracing::warn!(
            timeline,
            parent,
            fork_revision,
            "the backup has changes that this cluster does not have: starting a new timeline"
        ),
        _ => tracing::info!(
            timeline,
            parent,
            ?cause,
            fork_revision,
            "starting a backup timeline"
        ),
    }
}
