//! The file `repair-history`: the latest repairs, and how far scrubs and comparisons have come, as one JSON object.
//! It only serves reports and schedules. The member works without it, so every failure here is a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use quorate_admin::Millis;
use quorate_admin::repair::{Repair, RepairKind};
use quorate_base::Disk;
use quorate_base::disk::replace_file;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::records::writes::Writes;

const NAME: &str = "repair-history";
const STAGING: &str = "repair-history.new";
/// No valid file is larger.
const MAX_BYTES: u64 = 1 << 20;
const MAX_REPAIRS: usize = 50;
const MAX_CAUSE_CHARS: usize = 300;
/// A repair is recent for this long.
const RECENT_MS: Millis = 24 * 3_600_000;
/// The least time between two writes of the file.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// The content of the file. Times are by this member's clock.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Saved {
    repairs: Vec<Repair>,
    totals: BTreeMap<RepairKind, u64>,
    /// When the file was created.
    pub created: Millis,
    /// When the last scrub began.
    pub scrub_started: Millis,
    /// While a scrub is in progress, its [position](quorate_kv::ScrubPosition) in the store.
    pub scrub_position: Option<Vec<u8>>,
    /// The bytes that it has verified.
    pub scrub_bytes: u64,
    pub scrub_completed: Option<Millis>,
    /// Versions 0.2.0 and 0.3.0, which could damage a store under valid checksums, have not run since a start
    /// verified it. They drop this field when they write the file.
    pub structure_verified: bool,
    /// The position that this verification had reached when a start was interrupted.
    pub verified_until: Vec<u8>,
    /// The damage in the store that the last scrub has found, if no repair was possible.
    pub damage: Option<String>,
    /// When this member last compared the keys of all.
    pub compared: Millis,
    /// This member has raised the CORRUPT alarm because no majority agreed, and has not seen it cleared.
    pub undecided: bool,
    /// The members whose CORRUPT alarm this one has yet to raise. Zero stands for the whole cluster.
    pub due_alarms: BTreeSet<u64>,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct History {
    saved: Mutex<Saved>,
    disk: OnceLock<Arc<dyn Disk>>,
    changed: Notify,
}

fn load(disk: &dyn Disk) -> io::Result<Saved> {
    let file = disk.open(NAME, false)?;
    let mut json = vec![0; file.len()?.min(MAX_BYTES) as usize];
    file.read_at(0, &mut json)?;
    Ok(serde_json::from_slice(&json)?)
}

impl History {
    /// The data directory, once the store is open.
    pub fn disk(&self) -> Option<Arc<dyn Disk>> {
        self.disk.get().cloned()
    }

    /// Loads the file, and returns whether there is a valid one. Without one, the schedules of scrubs and comparisons
    /// begin `now`.
    pub fn open(&self, disk: Arc<dyn Disk>, now: Millis) -> bool {
        let loaded = load(&*disk);
        let exists = loaded.is_ok();
        *self.lock() = loaded.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, file = NAME, "cannot read the history of repairs: starting a new one");
            }
            self.changed.notify_one();
            Saved {
                created: now,
                scrub_started: now,
                compared: now,
                // Both of those versions create the file.
                structure_verified: error.kind() == io::ErrorKind::NotFound,
                ..Saved::default()
            }
        });
        self.disk.get_or_init(|| disk);
        exists
    }

    fn lock(&self) -> MutexGuard<'_, Saved> {
        self.saved.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn read<T>(&self, read: impl FnOnce(&Saved) -> T) -> T {
        read(&self.lock())
    }

    /// Changes the content, which is saved soon.
    pub fn update<T>(&self, change: impl FnOnce(&mut Saved) -> T) -> T {
        let result = change(&mut self.lock());
        self.changed.notify_one();
        result
    }

    /// Adds a repair. Returns false if one of this kind is in progress.
    pub(super) fn start(&self, kind: RepairKind, cause: &str, now: Millis) -> bool {
        let mut saved = self.lock();
        if saved.open_repair(kind).is_some() {
            return false;
        }
        if saved.repairs.len() >= MAX_REPAIRS
            && let Some(oldest) = saved.repairs.iter().position(|it| it.finished.is_some())
        {
            saved.repairs.remove(oldest);
        }
        let repair = Repair {
            kind,
            started: now,
            cause: cause.chars().take(MAX_CAUSE_CHARS).collect(),
            ..Repair::default()
        };
        saved.repairs.push(repair);
        *saved.totals.entry(kind).or_default() += 1;
        if kind != RepairKind::Log {
            // The damaged store is being replaced.
            saved.damage = None;
        }
        self.changed.notify_one();
        true
    }

    /// Ends the repair of this kind, if one is in progress, and returns how long it took.
    pub(super) fn finish(&self, kind: RepairKind, now: Millis) -> Option<Duration> {
        let mut saved = self.lock();
        let repair = saved.open_repair(kind)?;
        repair.finished = Some(now);
        self.changed.notify_one();
        Some(Duration::from_millis(now.saturating_sub(repair.started)))
    }

    pub(super) fn is_open(&self, kind: RepairKind) -> bool {
        self.lock().open_repair(kind).is_some()
    }

    pub(super) fn repairs(&self) -> Vec<Repair> {
        self.lock().repairs.clone()
    }

    pub(super) fn total(&self, kind: RepairKind) -> u64 {
        self.lock().totals.get(&kind).copied().unwrap_or(0)
    }

    /// Whether a repair of the store has ended in the last 24 hours.
    pub fn has_rebuilt_store(&self, now: Millis) -> bool {
        let is_recent = |finished: Millis| now.abs_diff(finished) < RECENT_MS;
        let is_rebuild = |it: &Repair| it.kind == RepairKind::Store && it.finished.is_some_and(is_recent);
        self.lock().repairs.iter().any(is_rebuild)
    }

    /// The number of repairs that began in the last 24 hours.
    pub(super) fn recent(&self, now: Millis) -> u64 {
        let is_recent = |repair: &&Repair| now.abs_diff(repair.started) < RECENT_MS;
        self.lock().repairs.iter().filter(is_recent).count() as u64
    }

    /// Writes the file after each change. Never completes.
    pub(super) async fn save_changes(&self, writes: &Writes) {
        let mut is_failing = false;
        loop {
            self.changed.notified().await;
            let Some(disk) = self.disk.get().cloned() else {
                continue;
            };
            let content = self.lock().clone();
            let saved = writes.run(move || content.save(&*disk)).await;
            let was_failing = std::mem::replace(&mut is_failing, saved.is_err());
            if let (Err(error), false) = (saved, was_failing) {
                tracing::warn!(%error, file = NAME, "cannot save the history of repairs: keeping it in memory");
            }
            tokio::time::sleep(SAVE_INTERVAL).await;
        }
    }
}

impl Saved {
    /// Writes the file.
    pub fn save(&self, disk: &dyn Disk) -> io::Result<()> {
        let json = serde_json::to_vec(self).expect("the history is valid JSON");
        // On a full disk, the log needs the space of an incomplete file.
        replace_file(disk, NAME, STAGING, &json).inspect_err(|_| drop(disk.remove(STAGING)))
    }

    fn open_repair(&mut self, kind: RepairKind) -> Option<&mut Repair> {
        let is_open = |repair: &&mut Repair| repair.kind == kind && repair.finished.is_none();
        self.repairs.iter_mut().find(is_open)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_is_bounded_and_keeps_a_repair_in_progress() {
        let history = History::default();
        assert!(history.start(RepairKind::Identity, "wiped", 0));
        assert!(!history.start(RepairKind::Identity, "the same", 1));
        for now in 1..=100 {
            history.start(RepairKind::Store, &"x".repeat(1000), now);
            assert_eq!(
                history.finish(RepairKind::Store, now + 2),
                Some(Duration::from_millis(2))
            );
        }
        assert_eq!(history.finish(RepairKind::Store, 200), None);
        let repairs = history.repairs();
        assert_eq!(
            (repairs.len(), repairs[1].cause.len()),
            (MAX_REPAIRS, MAX_CAUSE_CHARS)
        );
        assert!(history.is_open(RepairKind::Identity));
        assert_eq!(history.total(RepairKind::Store), 100);
        assert_eq!(history.recent(RECENT_MS + 98), 2);
    }
}
