//! Which members' disks are full, and which requests this member refuses because of that.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_base::NodeId;
use quorate_kv::{Alarm, ReadView};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::Gate;
use super::capacity::{Capacity, Disk, Report};
use crate::{Code, Error};

/// What a member knows about its own disk and those of the others.
#[derive(Debug, Default)]
pub(crate) struct Disks {
    /// A copy of `withdrawn` for the path of every request.
    pub is_withdrawn: AtomicBool,
    pub withdrawn: watch::Sender<bool>,
    pub is_stalled: AtomicBool,
    /// Whether this process has ever reported a full disk, for which the leader may have raised its alarm.
    pub has_been_full: AtomicBool,
    /// The part of this member's store that does not count toward the quota.
    pub quota_exempt_bytes: AtomicU64,
    /// Views with a lower [growth mark](ReadView::growth_mark) must be dropped.
    pub lowest_growth_mark: watch::Sender<u64>,
    pub known: Mutex<Known>,
    pub changed: Notify,
}

#[derive(Debug, Default)]
pub(crate) struct Known {
    pub own: Report,
    /// The last report of each member that can be reached, and when it came.
    pub peers: BTreeMap<NodeId, (Report, Instant)>,
    /// The members that have not reported space since their disk was full, and whether each was at its quota.
    pub were_full: BTreeMap<NodeId, bool>,
    /// The alarms that a stalled cluster cannot commit.
    pub pending: Vec<Alarm>,
}

impl Known {
    pub fn note(&mut self, member: NodeId, report: Report) {
        if report.disk == Disk::Room {
            self.were_full.remove(&member);
        } else {
            self.were_full.insert(member, report.at_quota);
        }
    }

    /// Returns whether the state of the peer's disk is news.
    pub fn heard(&mut self, peer: NodeId, report: Report) -> bool {
        self.note(peer, report);
        let before = self.peers.insert(peer, (report, Instant::now()));
        before.map_or(Disk::Room, |(before, _)| before.disk) != report.disk
    }
}

impl Disks {
    pub fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes another member's report, and returns this member's.
    pub fn exchange(&self, from: NodeId, report: &[u8]) -> Bytes {
        let mut known = self.known();
        if Report::decode(report).is_some_and(|report| known.heard(from, report)) {
            self.changed.notify_one();
        }
        Bytes::copy_from_slice(&known.own.encode())
    }

    /// The store has done some work, and may have found the disk full.
    pub fn store_checked(&self, is_full: bool, at_quota: bool) {
        let own = &mut self.known().own;
        own.at_quota = at_quota;
        if is_full != (own.disk >= Disk::Full) {
            self.changed.notify_one();
        }
    }
}

impl Gate {
    /// Whether this member's disk is full, or the member has not recovered from that yet.
    pub fn is_disk_full(&self) -> bool {
        self.disks.known().own.disk != Disk::Room
    }

    /// Whether this member refuses clients because its disk is full and others can serve them.
    pub fn is_withdrawn(&self) -> bool {
        self.disks.is_withdrawn.load(Relaxed)
    }

    pub fn check_withdrawn(&self) -> Result<(), Error> {
        if self.is_withdrawn() {
            Err(Error::DiskFull)
        } else {
            Ok(())
        }
    }

    /// Completes when this member [is withdrawn](Self::is_withdrawn).
    pub async fn withdrawn(&self) {
        // The sender lives as long as `self`.
        let _ = self.disks.withdrawn.subscribe().wait_for(|is| *is).await;
    }

    /// Completes with the reader's error when this view must be dropped to keep the store from filling its space. Await
    /// this wherever a view waits for something outside this member.
    pub fn view_outgrown(&self, view: &ReadView) -> impl Future<Output = Error> + Send + use<> {
        let (disks, mark) = (self.disks.clone(), view.growth_mark());
        async move {
            // The sender lives as long as `disks`.
            let _ = disks
                .lowest_growth_mark
                .subscribe()
                .wait_for(|lowest| mark < *lowest)
                .await;
            Error::Refused {
                code: Code::Unavailable,
                message: "etcdserver: the response is incomplete because it was read too slowly while the store was \
                          running out of space"
                    .into(),
            }
        }
    }

    /// Adds the NOSPACE alarms that are in force although too few members have the space to commit them.
    pub fn with_pending_alarms(&self, mut alarms: Vec<Alarm>) -> Vec<Alarm> {
        alarms.extend(&self.disks.known().pending);
        alarms.sort_unstable();
        alarms.dedup();
        alarms
    }

    /// Whether too few members have the space to commit anything.
    pub fn is_stalled(&self) -> bool {
        self.disks.is_stalled.load(Relaxed)
    }

    /// Fails if this member must refuse a request that would grow the stores.
    #[inline]
    pub fn check_room(&self) -> Result<(), Error> {
        if self.member.store_status.no_space_alarm() || self.is_stalled() {
            Err(quorate_kv::Error::NoSpace.into())
        } else if self.member.disk_full() {
            Err(self.own_disk_error())
        } else {
            Ok(())
        }
    }

    /// Unless the whole cluster is known to be short of space, the client should try another member.
    #[cold]
    fn own_disk_error(&self) -> Error {
        let is_alone = self
            .member
            .membership()
            .voters
            .iter()
            .all(|id| *id == self.member.id());
        if is_alone || self.disks.known().own.capacity.is_some_and(Capacity::is_short) {
            quorate_kv::Error::NoSpace.into()
        } else {
            Error::DiskFull
        }
    }
}
