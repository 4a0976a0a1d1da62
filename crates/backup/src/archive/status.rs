//! Lists, describes and deletes the timelines of an archive, and reports on the backup of a running member.

use std::io;
use std::sync::PoisonError;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorate_archive::{Cause, Gap, Millis, Parent, Timeline};
use tokio::sync::oneshot;

use super::keeper::Backup;
use super::objects::{Archive, ArchiveError, Objects};
use super::state::now;

/// A failure is reported for this long, which is longer than the pause before any retry.
const FAILURE_LASTS: Millis = 30_000;
/// A loss is reported for this long, although the writer repairs the backup at once.
const LOSS_LASTS: Duration = Duration::from_secs(600);

/// How the backup of a running member is doing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// When this member began to write the archive. `None` if it does not write it.
    pub writing_since: Option<Millis>,
    /// The time and the revision up to which this member has completed the archive.
    pub complete: Option<(Millis, i64)>,
    /// The number of gaps that the writer has found.
    pub gaps: u64,
    /// The last failure, if it is recent or nothing has been archived since, or else what this member has
    /// recently found missing from the archive. It has no credentials.
    pub error: Option<String>,
    /// Set if the cluster started empty although the archive had data of its cluster ID: the timeline
    /// most likely to have the lost data.
    pub abandoned: Option<u64>,
}

impl Backup {
    /// Where the archive is, without credentials.
    pub fn location(&self) -> String {
        redact(&self.options.place.url)
    }

    /// The current state. It does not access the archive.
    pub fn health(&self) -> Health {
        let state = &self.state;
        let writing_since = Some(state.leading_since.load(Relaxed)).filter(|time| *time > 0);
        let saved = state.saved.load(Relaxed);
        let is_current = |at: Millis| {
            let is_unresolved = writing_since.is_some_and(|since| at >= since.max(saved));
            is_unresolved || now().saturating_sub(at) < FAILURE_LASTS
        };
        let failure = state.last_failure.lock().unwrap_or_else(PoisonError::into_inner);
        let failure = failure.clone().filter(|(at, _)| is_current(*at));
        let loss = state.last_loss.lock().unwrap_or_else(PoisonError::into_inner);
        let loss = loss
            .clone()
            .filter(|(at, _)| at.elapsed() < LOSS_LASTS)
            .map(|(_, text)| text);
        Health {
            writing_since,
            complete: (saved > 0).then(|| (saved, state.saved_revision.load(Relaxed))),
            gaps: state.gaps.load(Relaxed),
            error: failure.map(|(_, text)| text).or(loss),
            abandoned: state.abandoned(),
        }
    }

    /// Lists the [`timelines`] on a thread of its own, so that a slow store does not delay Raft. Concurrent
    /// calls take turns.
    ///
    /// # Errors
    /// If the archive cannot be read.
    pub async fn timelines(&self) -> Result<Vec<Timeline>, ArchiveError> {
        let turn = self.state.listing.clone().lock_owned().await;
        let place = self.options.place.clone();
        let (mut reply, result) = oneshot::channel();
        let list = move || {
            let _turn = turn;
            let listed = async { timelines(&place.open_existing()?).await };
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let listed = runtime.map(|runtime| {
                runtime.block_on(async {
                    tokio::select! {
                        listed = listed => Some(listed),
                        () = reply.closed() => None,
                    }
                })
            });
            if let Some(listed) = listed.transpose() {
                // The caller may have gone.
                let _ = reply.send(listed);
            }
        };
        let failed = |error: io::Error| ArchiveError::Absent(format!("cannot list the archive: {error}"));
        let thread = std::thread::Builder::new().name("quorate-listing".into());
        thread.spawn(list).map_err(failed)?;
        let ended = result.await.map_err(io::Error::other);
        ended.and_then(|listed| listed).map_err(failed)?
    }
}

/// Removes credentials from a location or from an error of the archive: the user, password and query of URLs,
/// the values of this process's secret `AWS_*` variables, and the body of an S3 error, which may quote the
/// request.
pub fn redact(text: &str) -> String {
    quorate_witness::redact::redact(text)
}

/// Removes the user, the password and the query from each URL in a text.
pub fn redact_urls(text: &str) -> String {
    quorate_witness::redact::redact_urls(text)
}

/// The word for JSON, and the phrase for people.
pub fn cause_names(cause: Cause) -> (&'static str, &'static str) {
    match cause {
        Cause::Recovered => ("recovered", "Recovered from"),
        Cause::Restored => ("restored", "Restored from"),
        Cause::Gap => ("gap", "Could not continue"),
        Cause::Upgraded => ("upgraded", "Upgraded from"),
        Cause::Rekeyed => ("rekeyed", "Changed the key of"),
        _ => ("diverged", "Diverged from"),
    }
}

/// Where a timeline comes from, in one sentence.
pub fn describe_parent(parent: &Parent) -> String {
    let (_, phrase) = cause_names(parent.cause());
    match parent.revision {
        0 => format!("{phrase} timeline {:016x}.", parent.timeline),
        revision => format!(
            "{phrase} timeline {:016x} at revision {revision}.",
            parent.timeline
        ),
    }
}

/// What a gap lacks, as a clause.
pub fn describe_gap(gap: &Gap) -> String {
    match gap.before {
        Some(before) => format!("revisions {} to {} cannot be restored", gap.after + 1, before - 1),
        None => format!("the changes after revision {} are missing", gap.after),
    }
}

/// A summary of a timeline. [`timelines`] has the details, including gaps before its last snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Saved {
    /// The id of the timeline.
    pub history: u64,
    /// The time of the oldest state, in milliseconds since 1970.
    pub from: u64,
    /// The time of the last change that can be restored.
    pub to: u64,
    /// The time of the latest state that can be restored, in milliseconds since 1970.
    pub complete_until: u64,
    /// The revision of the oldest state.
    pub from_revision: i64,
    /// The revision that the last change led to. `None` if the last piece is damaged.
    pub to_revision: Option<i64>,
    /// Whether changes after that are missing, though they or later ones were saved.
    pub has_gap: bool,
    /// How many snapshots there are.
    pub snapshots: usize,
    /// The size of all snapshots and pieces in bytes.
    pub bytes: u64,
}

impl Saved {
    /// `None` if the timeline can restore nothing yet.
    pub fn of(timeline: &Timeline) -> Option<Saved> {
        let spans = timeline.spans();
        let (first, last) = (spans.first()?, spans.last()?);
        let is_intact = !timeline.has_damaged_end();
        Some(Saved {
            history: timeline.id(),
            from: first.first_time,
            to: last.last_change,
            complete_until: last.complete_until,
            from_revision: first.first_revision,
            to_revision: is_intact.then_some(last.last_revision),
            has_gap: is_intact && timeline.gaps().iter().any(|gap| gap.before.is_none()),
            snapshots: timeline.snapshots(),
            bytes: timeline.bytes(),
        })
    }
}

/// All timelines of an archive, the one with the latest activity last.
///
/// # Errors
/// If the archive cannot be read.
pub async fn timelines(archive: &Archive) -> Result<Vec<Timeline>, ArchiveError> {
    quorate_archive::timelines(&Objects(archive))
        .await
        .map_err(ArchiveError::of)
}

/// Like [`timelines`], but leaves out those whose key the archive was not given. Also returns the error for each of
/// these.
///
/// # Errors
/// If the archive cannot be read.
pub async fn readable_timelines(
    archive: &Archive,
) -> Result<(Vec<Timeline>, Vec<ArchiveError>), ArchiveError> {
    let found = quorate_archive::readable_timelines(&Objects(archive)).await;
    let (readable, locked) = found.map_err(ArchiveError::of)?;
    Ok((readable, locked.into_iter().map(ArchiveError::of).collect()))
}

/// The IDs of the timelines with a snapshot that a cluster with this ID may have written, in the order of
/// [`quorate_archive::timelines_of_cluster`].
///
/// # Errors
/// If the archive cannot be read.
pub async fn timelines_of_cluster(archive: &Archive, cluster: u64) -> Result<Vec<u64>, ArchiveError> {
    let found = quorate_archive::timelines_of_cluster(&Objects(archive), cluster).await;
    found.map_err(ArchiveError::of)
}

/// Summaries of the timelines that can restore something, the latest last.
///
/// # Errors
/// If the archive cannot be read.
pub async fn status(archive: &Archive) -> Result<Vec<Saved>, ArchiveError> {
    Ok(timelines(archive).await?.iter().filter_map(Saved::of).collect())
}

/// Deletes the timeline `id`, one of `all`. With `dry_run`, only checks that it could.
///
/// # Errors
/// If it is still being written, another timeline needs it, or the archive fails.
pub async fn delete_timeline(
    archive: &Archive,
    all: &[Timeline],
    id: u64,
    dry_run: bool,
) -> Result<(), ArchiveError> {
    let deleted = quorate_archive::delete_timeline(&Objects(archive), all, id, now(), dry_run).await;
    deleted.map_err(ArchiveError::of)
}
