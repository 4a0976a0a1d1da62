//! Keeps a damaged member from leading, whatever its election priority. A leader sends its keys to new
//! members, and one that stops at a corrupt block causes an election each time.
//!
//! A member is damaged if a read has hit a corrupt block of its store, or if a CORRUPT alarm has named it.
//! Disarming the alarm repairs nothing, and neither does a restart. So the member records the alarm in the
//! file `store.suspect`, and removes that only when it has found its keys equal to those of a majority.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate::DirDisk;
use quorate_base::Disk;
use quorate_kv::{Alarm, AlarmKind};
use tokio::time::Instant;

use super::{ask_all, remedy};
use crate::{Error, Replica, Root};

/// The marker in the data directory. It is empty, so that it can be created on a full disk.
const MARKER: &str = "store.suspect";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A comparison reads all keys of all members, so the pause between two doubles up to this.
const MAX_COMPARISON_PAUSE: Duration = Duration::from_secs(3600);

impl Replica {
    /// Whether a CORRUPT alarm has named this member, and no comparison has cleared it since.
    ///
    /// # Errors
    /// If the data directory cannot be read in time.
    pub async fn is_suspect(&self, _root: &Root) -> Result<bool, Error> {
        let marker = self.config.data_dir.join(MARKER);
        let exists = tokio::task::spawn_blocking(move || marker.try_exists());
        match tokio::time::timeout(POLL_INTERVAL, exists).await {
            Ok(Ok(Ok(exists))) => Ok(exists),
            _ => Err(Error::Internal(format!(
                "cannot look for {MARKER} in the data directory"
            ))),
        }
    }
}

/// Runs until it is dropped.
pub(super) async fn avoid_while_damaged(replica: &Arc<Replica>) {
    let mut suspicion = replica.config.data_dir.join(MARKER).exists().then(Suspicion::new);
    let (mut corrupt_block, mut avoiding) = (true, false);
    loop {
        let mut alarmed = false;
        // Corrupt blocks are news only after a start, and a new alarm shows in the store's status.
        if corrupt_block || suspicion.is_some() || replica.store_status.corrupt_alarm() {
            let (member, kind) = (replica.config.id.0, AlarmKind::Corrupt);
            let state = replica.handle.local(move |machine| {
                let kv = machine.kv();
                (kv.was_damaged(), kv.alarms().contains(&Alarm { member, kind }))
            });
            // A member that is too busy to answer keeps its last decision.
            let Ok(state) = state.await else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            (corrupt_block, alarmed) = state;
        }
        if alarmed && suspicion.replace(Suspicion::new()).is_none() {
            set_marker(replica, true).await;
        }
        let damaged = corrupt_block || suspicion.is_some();
        if damaged && !avoiding {
            let cause = if corrupt_block {
                "a read hit a corrupt block of this member's store"
            } else {
                "a CORRUPT alarm was raised for this member"
            };
            tracing::warn!(
                "{cause}, so it avoids becoming the leader. {}",
                remedy(replica, replica.config.id)
            );
        }
        // It may have been elected or been given leadership all the same.
        if damaged != avoiding || damaged && replica.status.borrow().is_leader() {
            replica.handle.avoid_leading(damaged);
            avoiding = damaged;
        }
        if !alarmed
            && let Some(pending) = &mut suspicion
            && pending.is_refuted(replica).await
        {
            tracing::info!("this member's keys match those of a majority, so it may become the leader again");
            set_marker(replica, false).await;
            suspicion = None;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// An alarm has named this member, and no comparison has cleared it since.
struct Suspicion {
    next_comparison: Instant,
    pause: Duration,
}

impl Suspicion {
    fn new() -> Suspicion {
        Suspicion {
            next_comparison: Instant::now(),
            pause: POLL_INTERVAL,
        }
    }

    /// Compares the keys if that is due. Returns whether a majority has the same as this member.
    async fn is_refuted(&mut self, replica: &Arc<Replica>) -> bool {
        if Instant::now() < self.next_comparison {
            return false;
        }
        let hashes = ask_all(replica).await;
        self.pause = (self.pause * 2).min(MAX_COMPARISON_PAUSE);
        self.next_comparison = Instant::now() + self.pause;
        hashes.is_ok_and(|hashes| {
            let own = hashes.known[&replica.config.id];
            hashes.known.values().filter(|hash| **hash == own).count() > hashes.members / 2
        })
    }
}

/// Creates or removes the marker. A failure affects only the next start.
async fn set_marker(replica: &Replica, exists: bool) {
    let dir = replica.config.data_dir.clone();
    let changed = tokio::task::spawn_blocking(move || {
        let disk = DirDisk::open(dir)?;
        if exists {
            disk.open(MARKER, true)?;
        } else {
            disk.remove(MARKER)?;
        }
        disk.sync_dir()
    });
    if let Err(error) = changed.await.unwrap_or_else(|error| Err(io::Error::other(error))) {
        tracing::warn!(%error, "cannot update {MARKER} in the data directory");
    }
}
