//! The revision journal: when this member applied each revision, for which user, and who or what deleted keys.
//! The store has none of that, so this is local knowledge, of bounded size, that a member may lose at any time.
//!
//! The time at which a member applies an entry is close to the time of its commit only if the member keeps up.
//! So it makes a linearizable read twice a second. Whatever it applies after such a read was committed after
//! the read began. If that is more than two seconds ago, the revision is *late*, and its time counts as unknown.
//! This covers replay after a restart, catching up, partitions and a paused process alike.

mod ages;
mod block;
pub(crate) mod cause;
mod deletions;
mod file;
mod log;
mod outline;
mod recorder;

use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use quorate_admin::Millis;
use quorate_base::Disk;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::{Common, now_millis};
use ages::Ages;
use block::Stamp;
use deletions::{Deletions, Note};
use file::Files;
use log::Log;

pub(crate) use recorder::{Recorder, deleted_by};

/// A known time is at most this much later than the commit.
const MAX_DELAY: Millis = 2000;
const CONFIRM_INTERVAL: Duration = Duration::from_millis(500);
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// See the module.
#[derive(Debug, Default)]
pub struct Journal {
    log: Mutex<Log>,
    deletions: Mutex<Deletions>,
    /// Entries that are applied from now on were committed after this time. 0 until the first read.
    current_at: AtomicU64,
    /// The data directory. Its path may come to name another directory while the member runs.
    disk: OnceLock<Arc<dyn Disk>>,
    /// The ages of the saved records, and when they had them. It is set once they are known to describe this history.
    ages: OnceLock<(Ages, Instant)>,
}

impl Journal {
    /// Names the directory for the journal's files, when the store is opened there.
    pub(crate) fn attach(&self, disk: Arc<dyn Disk>) {
        file::make_private(&**self.disk.get_or_init(|| disk));
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn deletions(&self) -> MutexGuard<'_, Deletions> {
        self.deletions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes the client whose request has deleted keys at this revision.
    pub fn note_client(&self, revision: i64, client: Option<IpAddr>) {
        if let Some(client) = client {
            self.deletions().add(Note {
                revision,
                client: Some(client.to_canonical()),
                ..Note::default()
            });
        }
    }

    /// What this member knows about the deletes of a revision.
    pub fn deletion(&self, revision: i64) -> Option<Note> {
        self.deletions().get(revision)
    }

    fn current_at(&self) -> Millis {
        self.current_at.load(Relaxed)
    }

    fn stamp(&self, time: Millis) -> Stamp {
        let current_at = self.current_at();
        let late = (time.abs_diff(current_at) > MAX_DELAY).then_some(current_at.min(time));
        Stamp { time, late }
    }

    /// When a revision was applied, if that is known.
    pub fn time_of(&self, revision: i64) -> Option<Millis> {
        self.describe(revision).0
    }

    /// The time and the user of a revision, as far as they are known.
    pub fn describe(&self, revision: i64) -> (Option<Millis>, Option<String>) {
        let block = self.log().block_of(revision);
        let mut records = block.iter().flat_map(|block| block.records());
        let Some(record) = records.find(|record| record.last >= revision) else {
            return (None, None);
        };
        (
            record.stamp.late.is_none().then_some(record.stamp.time),
            (!record.user.is_empty()).then(|| String::from_utf8_lossy(record.user).into_owned()),
        )
    }

    /// The last revision at or before a time, if that is known. The member must have been current since then.
    pub fn revision_at(&self, time: Millis) -> Option<i64> {
        let log = self.log().clone();
        log.revision_at(time)
    }

    /// The last revision that is older than `retention`, for a member that has not yet run that long. The result advances
    /// once in each `step`.
    pub fn expired_before_start(&self, retention: Duration, step: Duration) -> Option<i64> {
        let (ages, started) = self.ages.get()?;
        let steps = u32::try_from(started.elapsed().as_nanos().checked_div(step.as_nanos())?).ok()?;
        ages.expired(retention, step * steps)
    }

    /// Puts the saved records before those in memory. For a replayed revision, the saved record counts.
    fn restore(&self, mut saved: Log) {
        let mut log = self.log();
        for block in log.blocks() {
            saved.extend(block.after, block.records());
        }
        *log = saved;
    }
}

/// Keeps the journal's times reliable, and its files up to date.
pub(crate) async fn run(common: Arc<Common>) {
    let (first_read, revision) = watch::channel(None);
    quorate_env::select! {
        () = confirm_current(&common, first_read) => {}
        () = persist(&common, revision) => {}
    }
}

/// Makes the periodic reads. `first_read` gets the revision that the first one found.
async fn confirm_current(common: &Common, first_read: watch::Sender<Option<i64>>) {
    loop {
        // Reads that are bound to fail would only raise the error metrics.
        if common.leader().is_some() {
            let (journal, began) = (common.records.journal.clone(), now_millis());
            let read = common.node().read(move |machine| {
                journal.current_at.store(began, Relaxed);
                machine.kv().revision()
            });
            if let Ok(revision) = read.await {
                first_read.send_if_modified(|first| first.is_none() && first.replace(revision).is_none());
            }
        }
        if common.is_stopping() {
            return std::future::pending().await;
        }
        common.member.leadership_changed(CONFIRM_INTERVAL).await;
    }
}

async fn persist(common: &Common, mut first_read: watch::Receiver<Option<i64>>) {
    let files = Files {
        disk: common
            .records
            .journal
            .disk
            .get()
            .expect("the store has been opened")
            .clone(),
        cluster: common.cluster_id(),
        member: common.id().0,
    };
    let (journal, last_index) = (
        &common.records.journal,
        common.member.status.borrow().last_log.index.0,
    );
    let (started, now) = (Instant::now(), now_millis());
    let load = move |files: &Files| {
        let (log, deletions) = files.load(last_index)?;
        Ok((Ages::of(&log, now), log, deletions))
    };
    let (mut ages, loaded, deletions) = on_disk(common, &files, load).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the revision journal: the times of earlier revisions are unknown");
        Default::default()
    });
    let mut saved = loaded.last();
    journal.restore(loaded);
    journal.deletions().restore(deletions);

    let current = first_read.wait_for(Option::is_some).await.map(|first| *first);
    if current.is_ok_and(|current| current < Some(saved)) {
        // The cluster was rolled back, and will use these revisions again.
        (*journal.log(), saved, ages) = (Log::default(), 0, Ages::default());
        *journal.deletions() = Deletions::default();
        if let Err(error) = on_disk(common, &files, Files::discard).await {
            tracing::warn!(%error, "cannot delete the revision journal");
        }
    }

    journal.ages.get_or_init(|| (ages, started));

    let mut is_failing = false;
    loop {
        let is_stopping = tokio::time::timeout(SAVE_INTERVAL, common.stopping())
            .await
            .is_ok();
        let last = journal.log().last();
        // A note must not be saved before its record, from which a rollback is detected.
        let notes = journal.deletions().take_unsaved(last);
        // On a full disk, the remaining space is needed for deletions.
        if (last > saved || !notes.is_empty()) && !common.member.disk_full() {
            let (log, index) = (journal.log().clone(), common.member.status.borrow().applied.0);
            let last = log.last();
            let append = move |files: &Files| {
                files.append(&log, saved, index)?;
                files.append_notes(&log, &notes, index)
            };
            let appended = on_disk(common, &files, append).await;
            match &appended {
                Ok(()) => saved = last,
                Err(error) if !is_failing => tracing::warn!(%error, "cannot write the revision journal"),
                Err(_) => {}
            }
            is_failing = appended.is_err();
        }
        if is_stopping {
            return std::future::pending().await;
        }
    }
}

async fn on_disk<T: Send + 'static>(
    common: &Common,
    files: &Files,
    work: impl FnOnce(&Files) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let files = files.clone();
    common.records.writes.run(move || work(&files)).await
}

#[cfg(test)]
mod tests {
    use quorate_kv::{Applied, Command, PutRequest, PutResponse, Requester, Response};

    use super::*;

    fn put(recorder: &mut Recorder, revision: i64, user: Option<&str>) {
        let who = user.map(|user| Requester {
            user: user.to_owned(),
            revision: 1,
        });
        let command = Command::Put(PutRequest::default()).encode_from(who.as_ref());
        let response = Response::Put(PutResponse::default());
        recorder.begin();
        assert!(!recorder.applied(&command, &Applied { revision, response }));
    }

    #[test]
    fn only_a_member_that_keeps_up_knows_times() {
        let journal = Journal::default();
        assert_eq!(journal.stamp(50_000).late, Some(0));
        journal.current_at.store(50_000, Relaxed);
        assert_eq!(journal.stamp(50_000 + MAX_DELAY).late, None);
        assert_eq!(journal.stamp(50_001 + MAX_DELAY).late, Some(50_000));
    }

    #[test]
    fn a_batch_keeps_its_users_and_a_replay_has_no_time() {
        let journal = Arc::new(Journal::default());
        let mut recorder = Recorder::new(journal.clone(), Arc::default());
        recorder.skip_to(5);
        for (revision, user) in [(6, Some("a")), (7, Some("a")), (8, None), (9, Some("b"))] {
            put(&mut recorder, revision, user);
        }
        recorder.end_batch();
        recorder.skip_to(11);
        let users: Vec<_> = (5..=12).map(|revision| journal.describe(revision).1).collect();
        let users: Vec<_> = users.iter().map(|user| user.as_deref().unwrap_or("-")).collect();
        assert_eq!(users, ["-", "a", "a", "-", "b", "-", "-", "-"]);
        assert!((0..=12).all(|revision| journal.time_of(revision).is_none()));
    }
}
