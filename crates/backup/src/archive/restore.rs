//! Point-in-time recovery: downloads a snapshot and the entries after it, and makes a data directory of them.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::mpsc;

use bytes::Bytes;
use prost::Message;
use quorate::{Disk, LogId, StateMachine};
use quorate_archive::{
    Entry, Error, Parent, Plan, Proof, Target, Timeline, choose, lineage, readable_timelines,
};
use quorate_base::disk::replace_file;
use quorate_kv::Kv;

use super::objects::{Archive, ArchiveError, Objects};
use crate::NodeConfigSource;
use crate::replay::Replay;
use crate::{Bump, Restored, Snapshot, SnapshotError};

/// The file in a data directory that names the timeline it was restored from, and the revisions that a recovery
/// has skipped. An interrupted restore removes it as a part of the store.
const ORIGIN: &str = "store.origin";

/// The state to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// The last that is saved.
    Latest,
    /// As of a time, in milliseconds since 1970.
    Time(u64),
    /// As of a revision.
    Revision(i64),
}

/// A state that was copied out of an archive.
pub struct Fetched {
    /// The state.
    pub snapshot: Snapshot,
    /// The archive has every change that was committed until this time, in milliseconds since 1970.
    pub until: u64,
}

/// Why the state of a moment cannot be had.
#[derive(Debug, thiserror::Error)]
pub enum MomentError {
    /// The archive.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The snapshot in it.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The copy of it.
    #[error("cannot copy the snapshot: {0}")]
    Copy(#[from] io::Error),
    /// The time is after the end of the timeline, so the cluster may have had a later state than the archive.
    #[error("the backup does not reach that time: it ends with revision {revision}")]
    AfterEnd {
        /// The target, in milliseconds since 1970.
        wanted: u64,
        /// The latest time that can be restored.
        until: u64,
        /// The last revision.
        revision: i64,
    },
}

/// Like [`Recovery::fetch`], for a caller that does not need the proof.
///
/// # Errors
/// If the moment is not saved, or the archive fails.
pub async fn fetch(
    archive: &Archive,
    history: Option<u64>,
    moment: Moment,
    copy: &Path,
) -> Result<Fetched, MomentError> {
    Ok(Recovery::fetch(archive, history, moment, true, copy)
        .await?
        .fetched)
}

/// For a revision before the oldest snapshot or in a gap, the timeline and the revision that can be restored
/// next. That state has the revision in its history, unless it was compacted. `None` for any other revision.
///
/// # Errors
/// If several unrelated timelines begin after the revision, or the archive fails.
pub async fn next_saved_revision(
    archive: &Archive,
    timeline: Option<u64>,
    revision: i64,
) -> Result<Option<(u64, i64)>, ArchiveError> {
    let mut all = candidates(&Objects(archive), timeline).await?;
    all.retain(|it| !it.spans().is_empty() && timeline.is_none_or(|id| id == it.id()));
    let begins_later = |it: &Timeline| it.spans().iter().all(|span| span.first_revision > revision);
    if all.len() > 1 && !all.iter().all(begins_later) {
        return Ok(None);
    }
    let is_root = |it: &&Timeline| {
        it.parent()
            .is_none_or(|parent| all.iter().all(|other| other.id() != parent.timeline))
    };
    let roots: Vec<&Timeline> = all.iter().filter(is_root).collect();
    match roots[..] {
        [] => Ok(None),
        [root] => {
            let next = root
                .spans()
                .into_iter()
                .find(|span| span.last_revision >= revision);
            let next = next.filter(|span| span.first_revision > revision);
            Ok(next.map(|span| (root.id(), span.first_revision)))
        }
        _ => Err(ArchiveError::of(Error::Ambiguous(
            roots.iter().map(|it| it.id()).collect(),
        ))),
    }
}

/// The timelines to choose from. One that cannot be decrypted may be the latest, so the operator must then name one.
async fn candidates(store: &Objects<'_>, named: Option<u64>) -> Result<Vec<Timeline>, ArchiveError> {
    if let Some(id) = named {
        return lineage(store, id).await.map_err(ArchiveError::of);
    }
    let (readable, locked) = readable_timelines(store).await.map_err(ArchiveError::of)?;
    let Some(error) = locked.into_iter().next() else {
        return Ok(readable);
    };
    let describe = |it: &Timeline| {
        let last = it.spans().last()?.last_revision;
        Some(format!("{:016x} (up to revision {last})", it.id()))
    };
    let usable = Vec::from_iter(readable.iter().rev().filter_map(describe));
    if usable.is_empty() {
        return Err(ArchiveError::of(error));
    }
    Err(ArchiveError::Absent(format!(
        "{error}. Or select a timeline that does not need that key with --backup, although it may not be the \
         latest: {}",
        usable.join(", ")
    )))
}

/// Sees the store after each replayed entry that made revisions, with the first of them, the entry's command and,
/// if it is known, its time.
pub type Observer = Box<dyn FnMut(&Kv, i64, &Bytes, Option<u64>) -> Result<(), quorate_kv::Error> + Send>;

/// A downloaded state, ready to be restored.
pub struct Recovery {
    /// The state.
    pub fetched: Fetched,
    /// The timeline that it is from.
    pub timeline: u64,
    /// Whether that timeline was chosen from several.
    pub was_chosen: bool,
    /// The revision of the snapshot from which the entries are replayed.
    pub first_revision: i64,
    /// An unencrypted timeline, from which the observer could otherwise have seen earlier revisions.
    pub left_out: Option<u64>,
    outcome: mpsc::Receiver<Result<Proof, Error>>,
}

impl Recovery {
    /// Copies what is needed for a moment into the new file `copy`. Without `timeline`, it uses the only one
    /// that fits.
    ///
    /// # Errors
    /// If the moment is not saved, several timelines have it, or the archive fails.
    pub async fn fetch(
        archive: &Archive,
        timeline: Option<u64>,
        moment: Moment,
        compares_hashes: bool,
        copy: &Path,
    ) -> Result<Recovery, MomentError> {
        Recovery::fetch_observed(archive, timeline, moment, compares_hashes, copy, None).await
    }

    /// Like [`fetch`](Recovery::fetch). With an observer, it starts from a snapshot before the moment's revision
    /// if there is one, and [`restore`](Recovery::restore) shows the observer every later revision.
    ///
    /// # Errors
    /// As for [`fetch`](Recovery::fetch).
    pub async fn fetch_observed(
        archive: &Archive,
        timeline: Option<u64>,
        moment: Moment,
        compares_hashes: bool,
        copy: &Path,
        mut observer: Option<Observer>,
    ) -> Result<Recovery, MomentError> {
        let target = match moment {
            Moment::Latest => Target::Latest,
            Moment::Time(time) => Target::Time(time),
            Moment::Revision(revision) => Target::Revision(revision),
        };
        let store = Objects(archive);
        let all = candidates(&store, timeline).await?;
        let chosen = choose(&all, timeline, target).map_err(ArchiveError::of)?;
        let replaying = observer.as_ref().map(|_| Plan::replaying(chosen, target));
        let replaying = replaying.transpose().map_err(ArchiveError::of)?;
        // The target itself may not need the unencrypted timeline that led to it.
        let left_out = replaying
            .as_ref()
            .and_then(|plan| plan.untrusted_timeline(&store));
        let plan = match replaying.filter(|_| left_out.is_none()) {
            Some(plan) => plan,
            None => Plan::new(chosen, target).map_err(ArchiveError::of)?,
        };

        if let Moment::Time(wanted) = moment
            && wanted > plan.complete_until()
        {
            return Err(MomentError::AfterEnd {
                wanted,
                until: plan.complete_until(),
                revision: plan.last_revision(),
            });
        }

        // The entries may not fit in memory. They wait in a file without a name.
        let mut spool = BufWriter::new(create(copy)?);
        fs::remove_file(copy)?;
        let mut count = 0;
        let keep = |mut entry: Entry| {
            // The observer must not be shown a wrong time.
            entry.is_replayed = !plan.has_reliable_time(&entry);
            count += 1;
            write_entry(&mut spool, &entry).map_err(Error::io)
        };
        let mut replay = plan.fetch(&store, keep).await.map_err(ArchiveError::of)?;
        if !compares_hashes {
            replay.skip_state_hashes();
        }
        let spool = spool.into_inner().map_err(io::IntoInnerError::into_error)?;
        download_snapshot(archive, &plan, create(copy)?).await?;
        let snapshot = Snapshot::open(copy, false).map_err(|error| {
            let (path, why) = (plan.snapshot(), error.to_string());
            let why = why.strip_prefix(&format!("{}: ", copy.display())).unwrap_or(&why);
            ArchiveError::Absent(format!(
                "{path} in the archive is corrupt: {why}; move it out of the archive to restore from an \
                 earlier snapshot"
            ))
        })?;

        let (report, outcome) = mpsc::channel();
        let (id, is_encrypted) = (chosen.id(), chosen.key().is_some());
        let apply = move |store: &mut Replay, disk: &dyn Disk| {
            let result = apply_all(store, replay.clone(), &spool, count, &mut observer);
            let revision = result.as_ref().map(|proof| proof.revision);
            let revision = revision.map_err(|error| io::Error::other(error.to_string()));
            // The caller of `fetch` has no receiver, and gets the message alone.
            let _ = report.send(result);
            let origin = Parent::restored(id, revision?);
            if is_encrypted {
                super::key_record::write(disk)?;
            }
            forget_history(&mut store.0)?;
            write_origin(disk, &origin)
        };
        let fetched = Fetched {
            snapshot: snapshot.followed_by_archive(Box::new(apply)),
            until: plan.complete_until(),
        };
        Ok(Recovery {
            fetched,
            timeline: id,
            was_chosen: timeline.is_none() && all.len() > 1,
            first_revision: plan.first_revision(),
            left_out,
            outcome,
        })
    }

    /// Makes the data directory of a founding member, and says what is proven about its state.
    ///
    /// # Errors
    /// If the state is not the one that the cluster recorded, or the directory cannot be made.
    pub fn restore(
        mut self,
        config: &dyn NodeConfigSource,
        bump: Bump,
    ) -> Result<(Restored, Proof), MomentError> {
        let restored = self.fetched.snapshot.restore(config, bump);
        let proof = self
            .outcome
            .try_recv()
            .ok()
            .transpose()
            .map_err(ArchiveError::of)?;
        Ok((restored?, proof.expect("a restore applies the entries")))
    }
}

/// [`Plan::fetch`] must have accepted the plan.
async fn download_snapshot(archive: &Archive, plan: &Plan, mut file: File) -> Result<(), ArchiveError> {
    let encryption = archive.encryption.as_ref();
    let Some(encryption) = encryption.filter(|_| !plan.has_unencrypted_snapshot()) else {
        return archive.download(&plan.snapshot(), &mut file).await;
    };
    let downloaded = archive
        .download_decrypted(&encryption.keys, &plan.snapshot(), file)
        .await;
    downloaded.map_err(|error| match error {
        Error::NotAuthentic { .. } => ArchiveError::Absent(format!(
            "{error}; move it out of the archive to restore from an earlier snapshot"
        )),
        error => ArchiveError::of(error),
    })
}

fn create(path: &Path) -> io::Result<File> {
    File::options()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
}

fn write_entry(spool: &mut impl Write, entry: &Entry) -> io::Result<()> {
    let bytes = entry.encode_to_vec();
    spool.write_all(&bytes.len().to_le_bytes())?;
    spool.write_all(&bytes)
}

fn read_entry(spool: &mut impl Read) -> io::Result<Entry> {
    let mut length = [0; size_of::<usize>()];
    spool.read_exact(&mut length)?;
    let mut bytes = vec![0; usize::from_le_bytes(length)];
    spool.read_exact(&mut bytes)?;
    Entry::decode(Bytes::from(bytes)).map_err(io::Error::other)
}

fn apply_all(
    store: &mut Replay,
    mut replay: quorate_archive::Replay,
    spool: &File,
    count: u64,
    observer: &mut Option<Observer>,
) -> Result<Proof, Error> {
    let mut spool = BufReader::new(spool);
    spool.rewind().map_err(Error::io)?;
    replay.begin(&store.0)?;
    for _ in 0..count {
        let (entry, before) = (read_entry(&mut spool).map_err(Error::io)?, store.revision());
        replay.apply(&mut store.0, &entry)?;
        if let Some(observe) = observer.as_mut().filter(|_| store.revision() > before) {
            let time = (!entry.is_replayed).then_some(entry.time);
            observe(&store.0, before + 1, &entry.command, time).map_err(Error::io)?;
        }
        store.applied().map_err(Error::io)?;
    }
    replay.finish(&store.0)
}

/// A restored cluster needs a history id of its own, but a replayed marker has set the old one. Whether its backup is
/// encrypted must not depend on which markers were replayed either.
fn forget_history(kv: &mut Kv) -> io::Result<()> {
    if kv.history_id() != 0 || kv.auth().is_backup_encrypted() {
        let mut auth = kv.read_view().contents().map_err(io::Error::other)?.auth;
        auth.history = 0;
        let last = kv.applied();
        kv.complete(
            LogId {
                index: last.index.next(),
                ..last
            },
            auth,
        );
    }
    Ok(())
}

/// Records that a recovery has raised the revision, so that the skipped revisions are no gap in the backup.
pub(crate) fn record_raised_revision(disk: &dyn Disk, from: i64, to: i64) -> io::Result<()> {
    write_origin(disk, &Parent::raised(read_origin(disk), from, to))
}

fn write_origin(disk: &dyn Disk, origin: &Parent) -> io::Result<()> {
    replace_file(disk, ORIGIN, &format!("{ORIGIN}.new"), &origin.to_bytes())
}

/// The timeline that this data directory was restored from. It only labels the next timeline, so a member
/// starts without it.
pub(super) fn read_origin(disk: &dyn Disk) -> Option<Parent> {
    let read = || {
        let file = disk.open(ORIGIN, false)?;
        let mut bytes = vec![0; file.len()?.min(1024) as usize];
        file.read_at(0, &mut bytes)?;
        Parent::from_bytes(&bytes.into()).ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))
    };
    let report = |error: &io::Error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(%error, "cannot read {ORIGIN}: the next backup timeline will not name its parent");
        }
    };
    read().inspect_err(report).ok()
}
