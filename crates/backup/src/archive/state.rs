//! What the backup shares with the state machine, the other members and the metrics.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use quorate::{Index, LogRetention, MetricsText};
use quorate_archive::{Journal, Millis, Parent, Position, Reading};
use quorate_member::Archiver;

use super::key_record::KeyRecord;
use super::objects::Place;

/// The log keeps at most this many bytes of entries that are not archived yet.
pub(super) const MAX_RETAINED_BYTES: u64 = 2 << 30;

/// A backup that is this far behind counts as slow.
pub(super) const SLOW: Millis = 20_000;

/// See the module.
#[derive(Debug)]
pub(crate) struct BackupState {
    journal: Mutex<Journal>,
    /// The origin of the monotonic clock.
    created: Instant,
    position: Mutex<Option<Position>>,
    /// Zero until the member learns how far the archive is: the log keeps everything meanwhile.
    retain_after: AtomicU64,
    pub(super) retain_bytes: AtomicU64,
    pub(super) retained_bytes: AtomicU64,
    /// When this member began to write; zero on members that do not.
    pub(super) leading_since: AtomicU64,
    /// Until when everything is saved; zero until this member has completed a round.
    pub(super) saved: AtomicU64,
    /// The revision that the current round saves.
    pub(super) saving_revision: AtomicI64,
    /// The revision at `saved`.
    pub(super) saved_revision: AtomicI64,
    pub(super) failures: AtomicU64,
    /// The time and the redacted text of the last failure.
    pub(super) last_failure: Mutex<Option<(Millis, String)>>,
    pub(super) losses: AtomicU64,
    /// When the archive was last found to lack something, and what. The text is redacted.
    pub(super) last_loss: Mutex<Option<(Instant, String)>>,
    /// A timeline that this cluster abandoned when it started empty.
    abandoned: Mutex<Option<u64>>,
    /// Held while the archive is listed for an operator.
    pub(super) listing: Arc<tokio::sync::Mutex<()>>,
    pub(super) gaps: AtomicU64,
    pub(super) restored_from: OnceLock<Parent>,
    pub(super) bootstrap_cluster: OnceLock<u64>,
    pub(super) keys: KeyRecord,
    location: String,
    /// The cluster's record that the backup is encrypted, as of the last applied entry.
    pub(super) is_marked: AtomicBool,
}

pub(super) fn now() -> Millis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

impl BackupState {
    pub(super) fn new(place: &Place) -> BackupState {
        BackupState {
            keys: KeyRecord::new(place),
            location: place.redacted(),
            is_marked: AtomicBool::new(false),
            journal: Mutex::default(),
            created: Instant::now(),
            position: Mutex::default(),
            retain_after: AtomicU64::new(0),
            retain_bytes: AtomicU64::new(MAX_RETAINED_BYTES),
            retained_bytes: AtomicU64::new(0),
            leading_since: AtomicU64::new(0),
            saved: AtomicU64::new(0),
            saving_revision: AtomicI64::new(0),
            saved_revision: AtomicI64::new(0),
            failures: AtomicU64::new(0),
            last_failure: Mutex::default(),
            losses: AtomicU64::new(0),
            last_loss: Mutex::default(),
            abandoned: Mutex::default(),
            listing: Arc::default(),
            gaps: AtomicU64::new(0),
            restored_from: OnceLock::new(),
            bootstrap_cluster: OnceLock::new(),
        }
    }
}

impl Archiver for BackupState {
    fn opened(&self, disk: &dyn quorate::Disk, applied: Index, revision: i64) {
        *self.journal() = Journal::new(applied.0, revision, now());
        if let Some(parent) = super::restore::read_origin(disk) {
            self.restored_from.get_or_init(|| parent);
        }
        if let Err(error) = self.keys.load(disk) {
            let reason = format!("cannot record whether the backup is encrypted: {error}");
            self.failures.fetch_add(1, Relaxed);
            tracing::warn!("{reason}");
            *self.last_failure.lock().unwrap_or_else(PoisonError::into_inner) = Some((now(), reason));
        }
    }

    fn applied(&self, index: Index, revision: i64) {
        let mut journal = self.journal();
        let now = self.read_clock(&mut journal);
        journal.record_at(index.0, revision, now);
    }

    fn marked(&self, is_encrypted: bool) {
        // The node publishes its applied index after this, with release ordering.
        self.is_marked.store(is_encrypted, Relaxed);
    }

    fn log_retention(&self) -> LogRetention {
        LogRetention::new(
            Index(self.retain_after.load(Relaxed)),
            self.retain_bytes.load(Relaxed),
        )
    }

    fn encoded_position(&self) -> Bytes {
        self.position()
            .map(|position| position.to_bytes())
            .unwrap_or_default()
            .into()
    }

    fn location(&self) -> String {
        self.location.clone()
    }

    fn key_id(&self) -> String {
        self.keys.answer()
    }
}

impl BackupState {
    pub(super) fn journal(&self) -> MutexGuard<'_, Journal> {
        self.journal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read_clock(&self, journal: &mut Journal) -> Reading {
        journal.read_clock(now(), self.created.elapsed().as_millis() as Millis)
    }

    pub(super) fn clock(&self) -> Reading {
        self.read_clock(&mut self.journal())
    }

    pub(super) fn abandoned(&self) -> Option<u64> {
        *self.abandoned.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_abandoned(&self, timeline: Option<u64>) {
        let mut abandoned = self.abandoned.lock().unwrap_or_else(PoisonError::into_inner);
        let has_changed = std::mem::replace(&mut *abandoned, timeline) != timeline;
        drop(abandoned);
        if let Some(timeline) = timeline.filter(|_| has_changed) {
            let timeline = format!("{timeline:016x}");
            tracing::error!(
                timeline,
                "this cluster started empty, but its backup has earlier data: stop it, choose a timeline \
                 with `quorate backup status` and run `quorate restore --from LOCATION --backup ID`, or discard that data \
                 with `quorate backup prune`"
            );
        }
    }

    /// How far the archive is, as far as this member knows.
    pub fn position(&self) -> Option<Position> {
        *self.position.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_position(&self, position: Position) {
        *self.position.lock().unwrap_or_else(PoisonError::into_inner) = Some(position);
        self.retain_after.store(position.retain_after(), Relaxed);
        self.journal().forget(position.retain_after());
    }

    /// The age of the latest restorable state. A new leader does not know it at first. If it stays unknown for
    /// long, the age of the leadership stands in as a lower bound.
    pub(super) fn behind(&self) -> Option<Millis> {
        let age = |time: &AtomicU64| {
            Some(time.load(Relaxed))
                .filter(|time| *time > 0)
                .map(|time| now().saturating_sub(time))
        };
        age(&self.saved).or(age(&self.leading_since).filter(|age| *age > SLOW))
    }

    /// Adds the backup's series to the metrics.
    pub fn render(&self, page: &mut MetricsText) {
        if let Some(behind) = self.behind() {
            let about =
                "Age of the latest restorable state. Reported only by the member that writes the backup.";
            page.gauge("quorate_backup_seconds_behind", about, behind as f64 / 1000.0);
        }
        let about = "Failed attempts to write the backup.";
        page.counter(
            "quorate_backup_failures_total",
            about,
            self.failures.load(Relaxed),
        );
        let about = "Times that this member found saved objects missing from the backup, or corrupt.";
        page.counter("quorate_backup_losses_total", about, self.losses.load(Relaxed));
        let about = "1 if the cluster started empty although its backup has earlier data.";
        page.gauge(
            "quorate_backup_empty_start",
            about,
            u64::from(self.abandoned().is_some()),
        );
        let about = "Revision ranges that cannot be restored, as seen by the member that writes the backup.";
        page.gauge("quorate_backup_gaps", about, self.gaps.load(Relaxed));
        let about = "Always 1. The label is the key with which this member encrypts the backup when it leads, or 'none'.";
        page.family("quorate_backup_key_info", "gauge", about);
        let key = self.keys.in_use().unwrap_or("none");
        page.sample("quorate_backup_key_info", &format!("key=\"{key}\""), 1);
        let about = "Bytes of log that this member retains until they are archived.";
        page.gauge(
            "quorate_backup_lag_bytes",
            about,
            self.retained_bytes.load(Relaxed),
        );
    }
}
