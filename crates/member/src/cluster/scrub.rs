//! Scrubbing: reads the log and the store from the disk and verifies them, so that damage is found before a
//! client or a failover needs the block. A scrub runs slowly in the background, or faster on request.
//!
//! A background scrub begins three quarters of the interval after the previous one, or after a copy, and takes at most the last
//! quarter. Its position is saved, so restarts do not delay it. The log comes first and is not resumed, because a
//! start verifies it anyway.
//!
//! A scrub also compares the store with the spare. If all members have copies of one store, that is the only second opinion.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate::{LogScrubPosition, MetricsText};
use quorate_admin::repair::{MemberScrubbed, Scrub};
use quorate_admin::{Id, Millis};
use quorate_base::{Damage, Disk, DiskFile, Index, StateMachine};
use quorate_kv::{Kv, ScrubPosition, ScrubStep, Scrubber};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::repair::Repairs;
use crate::{Cluster, Error, Root, now_millis};

/// The store that a copy has replaced, until an independent one confirms that copy.
const SPARE: &str = "store.spare";
/// Bytes per second. A background scrub is as slow as its interval allows, and a requested one has the highest rate.
const MIN_RATE: u64 = 1 << 20;
/// A step reads at most about this much.
const STEP_BYTES: u64 = 4 << 20;
/// The same for the store. Its steps first open the file, which takes longer the larger it is.
const STORE_STEP_BYTES: u64 = 32 << 20;
/// The same before the start, when nothing waits for a step.
const START_STEP_BYTES: u64 = 128 << 20;
/// A step of the store keeps flushes from reusing pages, so it ends after this time on a slow disk.
const STEP_TIME: Duration = Duration::from_millis(50);
/// How often the schedule is checked. It follows the time of day, which may jump.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after the state machine was too busy to answer.
const RETRY: Duration = Duration::from_millis(200);

/// Why a scrub was not completed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ScrubError {
    /// The member is joining, being repaired or stopping.
    #[error(transparent)]
    Unavailable(#[from] Error),
    /// The store's file could not be opened.
    #[error("cannot read the store: {0}")]
    Store(Arc<io::Error>),
}

/// This member's scrubs since its start.
#[derive(Debug, Default)]
pub(crate) struct Scrubs {
    requests: Mutex<Requests>,
    requested: Notify,
    /// The size of the log and the store, as of the last step.
    total_bytes: AtomicU64,
    verified_bytes: AtomicU64,
}

/// Requests have ascending numbers. A scrub answers all those that came before it began.
#[derive(Debug, Default)]
struct Requests {
    latest: u64,
    answered: Option<(u64, Result<MemberScrubbed, ScrubError>)>,
}

impl Scrubs {
    fn requests(&self) -> MutexGuard<'_, Requests> {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn unanswered(&self) -> Option<u64> {
        let requests = self.requests();
        let answered = requests.answered.as_ref().map_or(0, |(number, _)| *number);
        (requests.latest > answered).then_some(requests.latest)
    }
}

impl Cluster {
    /// Requests a scrub of this member at the full rate. Returns the number for
    /// [`scrub_result`](Cluster::scrub_result).
    pub fn request_scrub(&self, _root: &Root) -> u64 {
        let scrubs = &self.repairs().scrubs;
        let mut requests = scrubs.requests();
        // The time keeps the numbers ascending across restarts.
        requests.latest = now_millis().max(requests.latest.saturating_add(1));
        scrubs.requested.notify_one();
        requests.latest
    }

    /// The result of a requested scrub, once it has ended. If the member has restarted since, the scrub begins again.
    pub fn scrub_result(&self, _root: &Root, number: u64) -> Option<Result<MemberScrubbed, ScrubError>> {
        let scrubs = &self.repairs().scrubs;
        let mut requests = scrubs.requests();
        if requests.latest < number {
            requests.latest = number;
            scrubs.requested.notify_one();
        }
        let (answered, result) = requests.answered.as_ref()?;
        (*answered >= number).then(|| result.clone())
    }

    pub(crate) fn scrub_report(&self) -> Scrub {
        let (repairs, mut scrub) = (self.repairs(), Scrub::default());
        scrub.interval_ms = self.options.repair.scrub_interval.map(millis);
        // Without a schedule, nothing resumes an interrupted scrub.
        let continues = scrub.interval_ms.is_some() || repairs.scrubs.unanswered().is_some();
        repairs.history.read(|saved| {
            scrub.running = continues && saved.scrub_position.is_some();
            if scrub.running {
                scrub.done_bytes = saved.scrub_bytes;
                scrub.total_bytes = repairs.scrubs.total_bytes.load(Relaxed).max(saved.scrub_bytes);
            }
            scrub.last_completed = saved.scrub_completed;
            let age = now_millis().saturating_sub(saved.scrub_completed.unwrap_or(saved.created));
            scrub.overdue = scrub.interval_ms.is_some_and(|interval| age / 2 > interval);
            scrub.damage.extend(saved.damage.clone());
        });
        scrub
    }

    pub(crate) fn render_scrubs(&self, page: &mut MetricsText) {
        let (scrub, bytes) = (self.scrub_report(), &self.repairs().scrubs.verified_bytes);
        let about = "Bytes of the log and the store that scrubs have verified.";
        page.counter("quorate_scrub_bytes_total", about, bytes.load(Relaxed));
        let about = "When the last scrub ended, in seconds since 1970; 0 if none has.";
        let completed = scrub.last_completed.unwrap_or(0) / 1000;
        page.gauge("quorate_scrub_completed_seconds", about, completed);
        let about = "1 if no scrub has ended for twice the scrub interval.";
        page.gauge("quorate_scrub_overdue", about, u8::from(scrub.overdue));
    }
}

pub(crate) fn millis(duration: Duration) -> Millis {
    Millis::try_from(duration.as_millis()).unwrap_or(Millis::MAX)
}

/// Scrubs until the member stops.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let scrubs = &cluster.repairs().scrubs;
    let serve = async {
        loop {
            if let Some(number) = scrubs.unanswered() {
                let result = Pass::new(&cluster, Duration::ZERO).run(None).await;
                scrubs.requests().answered = Some((number, result));
            } else {
                quorate_env::select! {
                    () = scrubs.requested.notified() => {}
                    () = in_background(&cluster) => {}
                }
            }
        }
    };
    quorate_env::select! {
        () = serve => {}
        () = cluster.stopping() => {}
    }
}

/// Verifies a store that 0.2.0 or 0.3.0 has written, before it is used. A write into a damaged tree would spread the
/// damage, and can abort the process inside redb. A start that is killed for taking too long continues where it was.
pub(crate) fn verify_at_start(repairs: &Repairs, disk: &dyn Disk, kv: &Kv) -> io::Result<()> {
    let history = &repairs.history;
    let mut saved = history.read(Clone::clone);
    // An empty store may only stand in for one that could not be opened.
    if saved.structure_verified || kv.applied().index == Index::ZERO {
        return Ok(());
    }
    tracing::info!("verifying the store before the start, because an earlier version may have damaged it");
    let mut next = Some(ScrubPosition::from_bytes(&saved.verified_until));
    while let Some(from) = next.take() {
        match kv.scrubber().step(&from, |bytes| bytes >= START_STEP_BYTES) {
            Ok(step) => {
                next = step.expect("nothing has used the store yet").next;
                saved.structure_verified = next.is_none();
                saved.damage.take_if(|_| next.is_none());
            }
            Err(error) => match Damage::of(&error) {
                None => return Err(error),
                Some(damage) if disk.request_repair(damage) => {}
                // A single member serves what is intact, as it does after a scrub.
                Some(damage) => {
                    tracing::error!(%error, "the store fails its verification: restore a backup, or try `quorate salvage`");
                    saved.damage = Some(damage.to_string());
                }
            },
        }
        saved.verified_until = next.as_ref().map(ScrubPosition::to_bytes).unwrap_or_default();
        if let Err(error) = saved.save(disk) {
            tracing::warn!(%error, "cannot save the history of repairs");
        }
    }
    history.update(|current| *current = saved);
    Ok(())
}

/// Never completes.
async fn in_background(cluster: &Cluster) {
    let history = &cluster.repairs().history;
    while let Some(interval) = cluster.options.repair.scrub_interval {
        cluster.serving().await;
        let (position, started) = history.read(|saved| (saved.scrub_position.clone(), saved.scrub_started));
        let follows_copy = || cluster.member.store_status.wants_scrub.swap(false, Relaxed);
        if position.is_some() || follows_copy() || now_millis().abs_diff(started) >= millis(interval) / 4 * 3
        {
            let position = position.as_deref().map(ScrubPosition::from_bytes);
            if let Err(error @ ScrubError::Store(_)) = Pass::new(cluster, interval / 4).run(position).await {
                tracing::warn!(%error, "the scrub was interrupted");
            }
        }
        sleep((interval / 16).clamp(RETRY, POLL_INTERVAL)).await;
    }
    std::future::pending().await
}

/// Bytes per second, to verify `total` bytes `within` this time if the limits allow it.
fn rate(total: u64, within: Duration, max: u64) -> u64 {
    let needed = total.saturating_mul(1000).checked_div(millis(within));
    needed.unwrap_or(max).max(MIN_RATE).min(max.max(1))
}

/// One scrub.
struct Pass<'a> {
    cluster: &'a Cluster,
    /// The time that it may take.
    within: Duration,
    log_bytes: u64,
    store_bytes: u64,
    damage: Vec<String>,
}

impl<'a> Pass<'a> {
    fn new(cluster: &'a Cluster, within: Duration) -> Pass<'a> {
        Pass {
            cluster,
            within,
            log_bytes: 0,
            store_bytes: 0,
            damage: Vec::new(),
        }
    }

    /// Scrubs everything, or the rest of the store.
    async fn run(mut self, resume_at: Option<ScrubPosition>) -> Result<MemberScrubbed, ScrubError> {
        let (cluster, history) = (self.cluster, &self.cluster.repairs().history);
        cluster.ready().await?;
        if resume_at.is_none() {
            self.scrubber().await?;
            history.update(|saved| {
                (saved.scrub_started, saved.scrub_bytes) = (now_millis(), 0);
                saved.scrub_position = Some(ScrubPosition::default().to_bytes());
            });
            self.scrub_log().await?;
        }
        let unrepaired = self.scrub_store(resume_at.unwrap_or_default()).await?;
        let mut result = MemberScrubbed {
            id: Id(cluster.id().0),
            name: cluster.name().to_owned(),
            damage: self.damage,
            ..MemberScrubbed::default()
        };
        let known = history.update(|saved| {
            result.bytes = saved.scrub_bytes;
            (saved.scrub_position, saved.scrub_completed) = (None, Some(now_millis()));
            std::mem::replace(&mut saved.damage, unrepaired.clone())
        });
        if let (Some(damage), None) = (unrepaired, known) {
            tracing::error!(%damage, "the store is damaged, and no majority of other members can repair it");
            let name = cluster.name();
            cluster.record_repair_event(format!("{name} has found damage that it cannot repair: {damage}"));
        }
        let (bytes, findings) = (result.bytes, result.damage.len());
        tracing::info!(bytes, findings, "scrubbed the log and the store");
        Ok(result)
    }

    async fn scrub_log(&mut self) -> Result<(), Error> {
        let mut next = Some(LogScrubPosition::default());
        while let Some(position) = next {
            let began = Instant::now();
            let max_bytes = self
                .cluster
                .options
                .shrink
                .limit("scrub.log", STEP_BYTES, 8 << 10..=256 << 10);
            let step = self.cluster.node().scrub_log(position, max_bytes).await;
            let step = step.map_err(|_| Error::Stopped)?;
            if let Some(damage) = step.damage {
                self.damage.push(damage.to_string());
                self.cluster.record_log_repairs();
            }
            (self.log_bytes, next) = (step.total_bytes, step.next);
            self.pace(step.bytes, began).await;
        }
        Ok(())
    }

    /// Returns the damage that is left, because no repair is possible.
    async fn scrub_store(&mut self, mut position: ScrubPosition) -> Result<Option<String>, ScrubError> {
        let repairs = self.cluster.repairs();
        loop {
            let rebuilds = repairs.rebuilds.load(Relaxed);
            let (scrubber, began, from) = (self.scrubber().await?, Instant::now(), position.clone());
            // A slow scrub takes small steps, so that its position is saved often.
            let max_bytes = self.rate().clamp(STEP_BYTES, STORE_STEP_BYTES);
            let shrink = self.cluster.options.shrink;
            let max_bytes = shrink.limit("scrub.store", max_bytes, 64 << 10..=1 << 20);
            let disk = repairs.history.disk();
            let step = quorate_env::spawn_blocking(move || {
                let spare = disk.and_then(|disk| disk.open(SPARE, false).ok());
                quorate::at_low_priority(|| step(&scrubber, spare, &from, max_bytes))
            });
            match step.await.unwrap_or_else(|panic| Err(io::Error::other(panic))) {
                // A snapshot has replaced the store.
                Ok(None) => {}
                Ok(Some(ScrubStep {
                    bytes,
                    next,
                    contradicted,
                    ..
                })) => {
                    if let Some(revision) = contradicted {
                        tracing::error!(
                            revision,
                            "the store differs from the one that it has replaced, so either is wrong: see `quorate diff`"
                        );
                        self.damage
                            .push(format!("revision {revision} differs in the replaced store"));
                        if let Err(error) = self.cluster.node().keep_spare().await.ok_or(Error::Stopped)? {
                            tracing::warn!(%error, "cannot rename the replaced store yet");
                        }
                    }
                    if let Some(next) = &next {
                        let saved_position = Some(next.to_bytes());
                        repairs
                            .history
                            .update(|saved| saved.scrub_position = saved_position);
                    }
                    self.pace(bytes, began).await;
                    match next {
                        Some(next) => position = next,
                        None => return Ok(None),
                    }
                }
                Err(error) => {
                    let Some(damage) = Damage::of(&error) else {
                        return Err(ScrubError::Store(Arc::new(error)));
                    };
                    self.damage.push(damage.to_string());
                    let is_repaired = self.cluster.repair_store(damage.clone(), rebuilds);
                    return Ok((!is_repaired).then(|| damage.to_string()));
                }
            }
        }
    }

    /// The scrubber of the current store.
    async fn scrubber(&mut self) -> Result<Scrubber, Error> {
        loop {
            self.cluster.ready().await?;
            let read = self
                .cluster
                .read_unchecked(true, |kv| (kv.scrubber(), kv.size().total));
            if let Ok((scrubber, bytes)) = read.await {
                self.store_bytes = bytes;
                return Ok(scrubber);
            }
            sleep(RETRY).await;
        }
    }

    fn rate(&self) -> u64 {
        let max = self.cluster.options.repair.copy_rate;
        rate(self.log_bytes + self.store_bytes, self.within, max)
    }

    /// Counts a step, and pauses to keep the rate. The pause is at least as long as the step, which leaves a slow disk
    /// to the member's other work for half of the time.
    async fn pace(&self, bytes: u64, began: Instant) {
        let (repairs, total) = (self.cluster.repairs(), self.log_bytes + self.store_bytes);
        repairs.scrubs.total_bytes.store(total, Relaxed);
        repairs.scrubs.verified_bytes.fetch_add(bytes, Relaxed);
        repairs
            .history
            .update(|saved| saved.scrub_bytes = saved.scrub_bytes.saturating_add(bytes));
        let allowed = Duration::from_secs_f64(bytes as f64 / self.rate() as f64);
        let took = began.elapsed();
        sleep(allowed.saturating_sub(took).max(took.min(STEP_TIME * 4))).await;
    }
}

/// One step of the store. It reads for longer if it took long to begin, so that it gets ahead on any disk.
fn step(
    scrubber: &Scrubber,
    spare: Option<Arc<dyn DiskFile>>,
    from: &ScrubPosition,
    max_bytes: u64,
) -> io::Result<Option<ScrubStep>> {
    let (called, mut deadline) = (Instant::now(), None);
    scrubber.step_beside(spare, from, |bytes| {
        let now = Instant::now();
        bytes >= max_bytes
            || now >= *deadline.get_or_insert(now + (now - called).clamp(STEP_TIME, STEP_TIME * 4))
    })
}

#[cfg(test)]
mod tests;
