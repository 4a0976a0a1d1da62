//! This server as the archive's writer sees it.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use quorate::{Index, LogReadError, LogReader, StateMachine};
use quorate_archive::{
    Applied, Entry, Error, Hash, LogRead, Member, Millis, Parent, Position, Reading, Report, state_hash,
};
use quorate_kv::{Kv, ReadView};
use quorate_member::Unchecked;
use ring::rand::{SecureRandom, SystemRandom};
use tokio::sync::mpsc;

use super::objects::{Archive, LocationRecord};
use super::peer_keys::PeerKeys;
use super::peers::PeerLogs;
use super::state::{BackupState, now};
use super::status::redact;
use crate::export_until;

/// The pause between two rounds. If the whole cluster is lost, so are the changes of about this time.
pub(super) const PAUSE: Duration = Duration::from_secs(2);
/// Bytes of one read of the log.
const READ_BYTES: usize = 1 << 20;
/// A lasting failure is logged this often.
const LOG_INTERVAL: Millis = 60_000;

/// Counts failures, and logs them without flooding the log.
#[derive(Default)]
pub(super) struct Failures {
    logged: Cell<Option<Millis>>,
}

impl Failures {
    pub fn add(&self, state: &BackupState, error: &dyn std::fmt::Display) {
        state.failures.fetch_add(1, Relaxed);
        let failure = Some((now(), redact(&error.to_string())));
        *state.last_failure.lock().unwrap_or_else(PoisonError::into_inner) = failure;
        if self.should_log() {
            tracing::warn!(%error, "cannot write the backup: retrying; writes are not affected");
        }
    }

    /// Like [`add`](Failures::add), but keeps a loss visible after the backup has recovered from it.
    pub fn report(&self, state: &BackupState, error: &Error) {
        let is_missing = matches!(error, Error::Lost(_) | Error::NotShared(_) | Error::Missing(_));
        if !is_missing && error.damaged_object().is_none() {
            return self.add(state, error);
        }
        state.failures.fetch_add(1, Relaxed);
        state.losses.fetch_add(1, Relaxed);
        let text = redact(&error.to_string());
        let mut last = state.last_loss.lock().unwrap_or_else(PoisonError::into_inner);
        let is_new = last
            .replace((Instant::now(), text.clone()))
            .is_none_or(|(_, last)| last != text);
        drop(last);
        if self.should_log() || is_new {
            tracing::error!(error = text, "the backup is incomplete; writes are not affected");
        }
    }

    fn should_log(&self) -> bool {
        let is_due = self
            .logged
            .get()
            .is_none_or(|logged| now().abs_diff(logged) >= LOG_INTERVAL);
        if is_due {
            self.logged.set(Some(now()));
        }
        is_due
    }
}

pub(super) struct Leader<'a> {
    pub handle: &'a Unchecked,
    pub state: &'a BackupState,
    pub log: &'a LogReader,
    pub peers: PeerLogs,
    pub peer_keys: &'a PeerKeys,
    pub archive: &'a Archive,
    pub record: &'a LocationRecord,
    pub failures: &'a Failures,
    /// Held by uploads until they are complete or aborted.
    pub uploads: mpsc::Sender<()>,
}

fn applied(kv: &Kv) -> Applied {
    Applied {
        index: kv.applied().index.0,
        revision: kv.revision(),
        history: kv.history_id(),
    }
}

impl Member for Leader<'_> {
    type View = Arc<ReadView>;

    fn now(&self) -> Millis {
        now()
    }

    fn clock(&self) -> Reading {
        self.state.clock()
    }

    fn random(&self) -> Result<u64, Error> {
        let mut bytes = [0; 8];
        let filled = SystemRandom::new().fill(&mut bytes);
        filled.map_err(|_| Error::io("cannot generate a random number"))?;
        // It may become the ID of a history marker, and the two highest of those are encryption markers.
        Ok(u64::from_le_bytes(bytes).min(u64::MAX - 2))
    }

    fn cluster(&self) -> u64 {
        self.handle.cluster_id()
    }

    fn bootstrap_cluster(&self) -> u64 {
        let configured = self.state.bootstrap_cluster.get().copied();
        configured.unwrap_or_else(|| self.cluster())
    }

    fn restored_from(&self) -> Option<Parent> {
        self.state.restored_from.get().cloned()
    }

    fn encrypting_peer(&self) -> Option<(String, String)> {
        self.peer_keys.encrypting(self.handle)
    }

    fn encryption_record_holder(&self) -> Option<String> {
        let own = self.state.keys.exists().then(|| "this member".to_owned());
        let cluster = || {
            self.state
                .is_marked
                .load(Relaxed)
                .then(|| "the cluster".to_owned())
        };
        own.or_else(|| self.peer_keys.recorded(self.handle))
            .or_else(cluster)
    }

    fn position(&self) -> Option<Position> {
        self.state.position()
    }

    fn applied(&self) -> u64 {
        self.log.applied().0
    }

    fn report(&self, report: Report) {
        match report {
            Report::Position(position) => {
                self.state.set_position(position);
                if let Err(error) = self.record.save(position.timeline()) {
                    self.failures.add(self.state, &error);
                }
            }
            Report::Complete(time) => {
                let revision = self.state.saving_revision.load(Relaxed);
                self.state.saved_revision.store(revision, Relaxed);
                self.state.saved.store(time, Relaxed);
            }
            Report::Gaps(gaps) => self.state.gaps.store(gaps as u64, Relaxed),
            Report::Failed(error) => self.failures.report(self.state, &error),
        }
    }

    fn report_abandoned(&self, timeline: Option<u64>) {
        self.state.set_abandoned(timeline);
    }

    async fn pause(&self) {
        tokio::time::sleep(PAUSE).await;
    }

    async fn catch_up(&self) -> Result<Applied, Error> {
        let read = self.handle.read_unchecked(false, applied);
        let applied = read.await.map_err(Error::io)?;
        self.state.saving_revision.store(applied.revision, Relaxed);
        Ok(applied)
    }

    async fn confirm_leadership(&self) -> Result<(), Error> {
        self.handle
            .node()
            .confirm_leadership()
            .await
            .map(drop)
            .map_err(Error::io)
    }

    async fn mark(&self, id: u64) -> Result<u64, Error> {
        match self.handle.mark_history(id).await {
            Ok(index) => Ok(index.0),
            Err(quorate_member::Error::UpgradeRequired) => Err(Error::io(
                "backups start once all members run a release that supports them",
            )),
            Err(error) => Err(Error::io(error)),
        }
    }

    async fn read_log(&self, first: u64, last: u64) -> Result<LogRead, Error> {
        let mut read = match self.log.read(Index(first), Index(last), READ_BYTES).await {
            Ok(entries) => {
                let entries = entries
                    .into_iter()
                    .map(|it| Entry::new(it.at, it.command.map(|command| (command, it.proposal))));
                LogRead::Entries(entries.collect())
            }
            Err(LogReadError::Compacted { first: start }) => {
                self.peers.read(self.handle, first, last, start.0).await
            }
            Err(error) => return Err(Error::io(error)),
        };
        if let LogRead::Entries(entries) = &mut read {
            for entry in entries {
                // Applying needs this lock too, so it is held for one entry at a time.
                self.state.journal().annotate(entry);
            }
        }
        Ok(read)
    }

    async fn view(&self) -> Result<(Self::View, Applied), Error> {
        let view = |kv: &Kv| (Arc::new(kv.read_view()), applied(kv));
        self.handle.read_unchecked(true, view).await.map_err(Error::io)
    }

    async fn hash(&self, view: &Self::View) -> Result<Hash, Error> {
        let view = view.clone();
        let hash = tokio::task::spawn_blocking(move || state_hash(&view));
        hash.await.map_err(Error::io)?
    }

    async fn upload(&self, view: Self::View, path: &str) -> Result<(), Error> {
        let view = Arc::into_inner(view).expect("its hash is complete");
        let outgrown = self.handle.view_outgrown(&view);
        let parts = export_until(view, self.handle.members_unchecked(), outgrown);
        self.archive
            .upload(path, parts, self.uploads.clone())
            .await
            .map_err(Error::io)
    }
}
