//! What a member reports about its own health, and the leadership transfer of the admin API. A report needs no
//! leader, and waits only briefly for the state machine. [`run`] samples what a single look cannot tell: recent
//! log sync times, and for how long the member has been stuck, without a leader or short of memory.

mod history;

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate::{HistogramReading, Metrics};
use quorate_admin::cluster::Store;
use quorate_base::{Index, NodeId};
use quorate_kv::{Alarm, AlarmKind, Kv, Size};
use tokio::time::Instant;

use crate::audit::Protocol;
use crate::diagnostics::Diagnostics;
use crate::{Caller, Code, Error, Lifecycle, Root, alarm_name};

/// How long a report waits for the store, and then for the count of its keys.
const STORE_TIMEOUT: Duration = Duration::from_millis(200);
/// How often the applied index is sampled.
const APPLY_INTERVAL: Duration = Duration::from_secs(1);
/// How often the disk is sampled.
const DISK_INTERVAL: Duration = Duration::from_secs(5);
/// This many samples of the disk cover five minutes.
const DISK_SAMPLES: usize = 60;

/// How a member's disk and state machine have been doing.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Vitals {
    /// The 99th percentile of the log syncs in the last five minutes, rounded up to a power of two.
    pub sync_p99_ms: Option<f64>,
    /// How often the disk has stalled in the last five minutes.
    pub disk_stalls: u64,
    /// For how long committed entries have waited without any being applied.
    pub apply_stalled: Duration,
    /// For how long the member has known no leader.
    pub leaderless: Duration,
    /// For how long there have always been requests that wait for memory.
    pub memory_wait: Duration,
}

/// What [`run`] and earlier reports have seen.
#[derive(Debug, Default)]
pub(crate) struct Samples {
    state: Mutex<State>,
    history: history::LastMeasurement,
}

#[derive(Debug, Default)]
struct State {
    /// The oldest first.
    disk: VecDeque<DiskTotals>,
    disk_free_bytes: Option<u64>,
    /// The applied index, and since when it has been that with more entries committed.
    waiting: Option<(Index, Instant)>,
    leaderless: Streak,
    memory_wait: Streak,
    /// The last successful reading.
    store: Store,
}

/// Since when a condition has held in every sample.
#[derive(Debug, Default)]
struct Streak(Option<Instant>);

impl Streak {
    fn sample(&mut self, holds: bool, now: Instant) {
        self.0 = holds.then(|| self.0.unwrap_or(now));
    }

    fn duration(&self, now: Instant) -> Duration {
        self.0.map_or(Duration::ZERO, |since| now - since)
    }
}

/// Totals since the member's start.
#[derive(Debug)]
struct DiskTotals {
    syncs: HistogramReading,
    stalls: u64,
}

impl DiskTotals {
    fn read(metrics: &Metrics) -> DiskTotals {
        DiskTotals {
            syncs: metrics.fsync_duration.read(),
            stalls: metrics.disk_stalls.get(),
        }
    }
}

impl State {
    fn sample_disk(&mut self, totals: DiskTotals) {
        if self.disk.len() == DISK_SAMPLES {
            self.disk.pop_front();
        }
        self.disk.push_back(totals);
    }

    fn sample_applied(&mut self, commit: Index, applied: Index, now: Instant) {
        let unchanged = self.waiting.filter(|(before, _)| *before == applied);
        self.waiting = (commit > applied).then(|| unchanged.unwrap_or((applied, now)));
    }

    fn vitals(&self, totals: &DiskTotals, now: Instant) -> Vitals {
        // In the first five minutes, everything since the start is recent.
        let before = self.disk.front().filter(|_| self.disk.len() == DISK_SAMPLES);
        let stalls_before = before.map_or(0, |before| before.stalls);
        Vitals {
            sync_p99_ms: p99_ms(&totals.syncs, before.map(|before| &before.syncs)),
            disk_stalls: totals.stalls.saturating_sub(stalls_before),
            apply_stalled: self.waiting.map_or(Duration::ZERO, |(_, since)| now - since),
            leaderless: self.leaderless.duration(now),
            memory_wait: self.memory_wait.duration(now),
        }
    }
}

/// The upper bound of the bucket with the 99th percentile of the durations since `before`. The rank is rounded
/// down, so that one slow sync among a few does not decide the result.
fn p99_ms(now: &HistogramReading, before: Option<&HistogramReading>) -> Option<f64> {
    let count = now.count.saturating_sub(before.map_or(0, |before| before.count));
    let rank = (count * 99 / 100).max(1);
    let earlier = |at: usize| before.map_or(0, |before| before.buckets[at].1);
    let mut buckets = now.buckets.iter().enumerate();
    let bound = match buckets.find(|(at, (_, total))| total.saturating_sub(earlier(*at)) >= rank) {
        Some((_, (bound, _))) => *bound,
        None => now.buckets.last()?.0 * 2.0,
    };
    (count > 0).then(|| (bound * 1000.0).round())
}

/// Samples until the member stops.
pub(crate) async fn run(diagnostics: Arc<Diagnostics>) {
    let applied = async {
        loop {
            let (commit, applied) = {
                let status = diagnostics.member.status.borrow();
                (status.commit, status.applied)
            };
            let (has_leader, has_waiters) = (
                diagnostics.leader().is_some(),
                diagnostics.gate.budget.has_waiters(),
            );
            {
                let (mut samples, now) = (diagnostics.samples(), Instant::now());
                samples.sample_applied(commit, applied, now);
                samples.leaderless.sample(!has_leader, now);
                samples.memory_wait.sample(has_waiters, now);
            }
            tokio::time::sleep(APPLY_INTERVAL).await;
        }
    };
    let disk = async {
        loop {
            let totals = DiskTotals::read(diagnostics.unchecked.node().metrics());
            diagnostics.samples().sample_disk(totals);
            // A hung file system must not block this thread.
            let dir = diagnostics.member.config.data_dir.clone();
            let free = quorate_env::spawn_blocking(move || quorate_env::fs::free_space(&dir).ok()).await;
            diagnostics.samples().disk_free_bytes = free.ok().flatten();
            tokio::time::sleep(DISK_INTERVAL).await;
        }
    };
    quorate_env::select! {
        () = applied => {}
        () = disk => {}
        () = diagnostics.stopping() => {}
    }
}

/// The state of one member.
#[derive(Clone, Debug)]
pub struct MemberStatus {
    /// The state of its Raft node.
    pub node: quorate::Status,
    /// The size of its store.
    pub size: Size,
    /// The size that the store can reach: its quota, or what the disk has space for. `None` if unknown.
    pub max_size: Option<u64>,
    /// The cluster's active alarms.
    pub alarms: Vec<Alarm>,
    /// Whether it serves requests.
    pub lifecycle: Lifecycle,
}

/// The only part of the diagnostics that etcd's API has.
#[derive(Clone)]
pub struct StatusReader(Arc<Diagnostics>);

impl StatusReader {
    /// See [`Diagnostics::status`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn status(&self, caller: &Caller) -> Result<MemberStatus, Error> {
        let audit = self.0.audit(Protocol::Etcd.read("Status"), caller, |_| ());
        audit.around(self.0.status(caller)).await
    }
}

impl Diagnostics {
    /// A handle that offers only [`status`](Diagnostics::status).
    pub fn status_reader(self: &Arc<Self>) -> StatusReader {
        StatusReader(self.clone())
    }

    /// The state of this member. Learners answer too, and so does a member without a leader. It does not wait for
    /// the member to serve: one that does not know yet whether authentication is on answers anybody, since this is its
    /// own health, as in its metrics.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn status(&self, caller: &Caller) -> Result<MemberStatus, Error> {
        let lifecycle = self.lifecycle();
        if lifecycle != Lifecycle::Joining {
            self.gate.check_user_without_waiting(caller).await?;
        }
        let (size, alarms) = self.size_and_alarms().await?;
        let max_size = self.cluster.largest_size(size.total).await;
        Ok(MemberStatus {
            node: self.unchecked.node().status(),
            max_size,
            size,
            alarms: self.with_pending_alarms(alarms),
            lifecycle,
        })
    }

    fn samples(&self) -> MutexGuard<'_, State> {
        let samples = &self.state.samples;
        samples.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How this member's disk and state machine have been doing.
    pub fn vitals(&self, _root: &Root) -> Vitals {
        let totals = DiskTotals::read(self.unchecked.node().metrics());
        self.samples().vitals(&totals, Instant::now())
    }

    /// Whether a read or a scrub has hit a corrupt block of the store's present file. `None` if the store does not
    /// respond.
    pub async fn has_corrupt_block(&self, _root: &Root) -> Option<bool> {
        let read = self.unchecked.read_unchecked(true, |_| ());
        tokio::time::timeout(2 * STORE_TIMEOUT, read).await.ok()?.ok()?;
        Some(self.cluster.keeps_corrupt_block())
    }

    /// The size of the store, and the alarms. During a repair, the size is the last known, and no alarm is known.
    pub(crate) async fn size_and_alarms(&self) -> Result<(Size, Vec<Alarm>), Error> {
        let last_known = || {
            let last = self.last_known_store();
            let (total, in_use) = (last.size_bytes, last.used_bytes);
            Ok((Size { total, in_use }, Vec::new()))
        };
        if self.is_disk_full() && self.member.status.borrow().restoring {
            // The store is away until there is space for the snapshot.
            return last_known();
        }
        match self
            .gate
            .own_store()
            .read_on_node(true, |kv| (kv.size(), kv.alarms()))
            .await
        {
            Err(_) if self.unchecked.node().repair_status().refuses_requests() => last_known(),
            read => read,
        }
    }

    /// The state of this member's store. If the state machine does not respond, the sizes are the last known.
    pub async fn store_state(&self, _root: &Root) -> Store {
        let mut alarms = self.with_pending_alarms(Vec::new());
        let read = self.unchecked.read_unchecked(true, move |kv: &Kv| {
            alarms.extend(kv.alarms());
            let mut alarms: Vec<_> = alarms.iter().map(|alarm| alarm_name(alarm.kind)).collect();
            alarms.sort_unstable();
            alarms.dedup();
            let size = kv.size();
            Store {
                compacted_revision: kv.compacted_revision().max(0),
                size_bytes: size.total,
                used_bytes: size.in_use,
                alarms: alarms.into_iter().map(str::to_owned).collect(),
                ..Store::default()
            }
        });
        let store = match tokio::time::timeout(STORE_TIMEOUT, read).await {
            Ok(Ok(store)) => {
                self.samples().store = store.clone();
                self.count_keys().await;
                store
            }
            Ok(Err(_)) | Err(_) => self.last_known_store(),
        };
        let keys = self.state.key_counter.counted_keys();
        Store {
            revision: self.revision(),
            keys: keys.map(i64::unsigned_abs),
            quota_bytes: self.options.quota,
            disk_free_bytes: self.samples().disk_free_bytes,
            auto_compaction: self.options.auto_compaction.is_some() || self.gate.shares_history(),
            ..store
        }
    }

    fn last_known_store(&self) -> Store {
        let alarms = [
            (self.member.store_status.corrupt_alarm(), AlarmKind::Corrupt),
            (self.member.store_status.no_space_alarm(), AlarmKind::NoSpace),
        ];
        let active = alarms.into_iter().filter(|(is_active, _)| *is_active);
        Store {
            alarms: active.map(|(_, kind)| alarm_name(kind).to_owned()).collect(),
            stale: true,
            ..self.samples().store.clone()
        }
    }

    /// Counts the keys if that is due. A long count continues in the background, for a later report.
    async fn count_keys(&self) {
        let diagnostics = self.clone();
        let count = quorate_env::spawn(async move { diagnostics.state.key_counter.keys(&diagnostics).await });
        let _ = tokio::time::timeout(STORE_TIMEOUT, count).await;
    }

    /// Transfers leadership from this member to a voter.
    ///
    /// # Errors
    /// If this member is not the leader, or the target does not take over.
    pub async fn transfer_to(&self, _root: &Root, target: NodeId) -> Result<(), Error> {
        let now = self.unchecked.node().status();
        if !now.is_leader() && !now.stopping {
            return Err(quorate::TransferError::NotLeader(now.leader).into());
        }
        self.unchecked.node().transfer(Some(target)).await?;
        if self.leader().is_some_and(|leader| leader != target) {
            return Err(Error::Refused {
                code: Code::FailedPrecondition,
                message: "another member was elected instead".into(),
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate::Histogram;

    use super::*;

    fn totals(syncs: &Histogram, stalls: u64) -> DiskTotals {
        let syncs = syncs.read();
        DiskTotals { syncs, stalls }
    }

    #[test]
    fn slow_syncs_and_stalls_are_forgotten_after_five_minutes() {
        let (mut state, syncs, now) = (State::default(), Histogram::default(), Instant::now());
        let recent = |state: &State| {
            let vitals = state.vitals(&totals(&syncs, 1), now);
            (vitals.sync_p99_ms, vitals.disk_stalls)
        };
        assert_eq!(recent(&state), (None, 1));
        syncs.observe(Duration::from_millis(3));
        syncs.observe(Duration::from_millis(300));
        assert_eq!(recent(&state), (Some(4.0), 1), "one outlier");
        syncs.observe(Duration::from_secs(60));
        assert_eq!(recent(&state), (Some(512.0), 1));
        syncs.observe(Duration::from_secs(60));
        for _ in 1..DISK_SAMPLES {
            state.sample_disk(totals(&syncs, 1));
        }
        assert_eq!(recent(&state), (Some(16_384.0), 1));
        state.sample_disk(totals(&syncs, 1));
        assert_eq!(recent(&state), (None, 0));
        syncs.observe(Duration::from_millis(1));
        assert_eq!(recent(&state), (Some(1.0), 0));
    }

    #[test]
    fn a_streak_ends_with_the_first_sample_that_breaks_it() {
        let (mut streak, start) = (Streak::default(), Instant::now());
        for (second, holds, lasted) in [
            (0, true, 0),
            (4, true, 4),
            (5, false, 0),
            (6, true, 0),
            (9, true, 3),
        ] {
            let now = start + Duration::from_secs(second);
            streak.sample(holds, now);
            assert_eq!(streak.duration(now).as_secs(), lasted, "at {second} s");
        }
    }

    #[test]
    fn a_stall_lasts_while_committed_entries_wait_and_none_is_applied() {
        let (mut state, start) = (State::default(), Instant::now());
        for (second, commit, applied, stalled) in [(0, 5, 5, 0), (9, 6, 5, 0), (12, 9, 5, 3), (13, 9, 6, 0)] {
            let now = start + Duration::from_secs(second);
            state.sample_applied(Index(commit), Index(applied), now);
            let vitals = state.vitals(&totals(&Histogram::default(), 0), now);
            assert_eq!(vitals.apply_stalled.as_secs(), stalled, "at {second} s");
        }
    }
}
