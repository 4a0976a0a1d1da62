//! Runs the checks of Consul's catalog. The leader does this, whether or not it listens for Consul clients, and
//! replicates only changes of status. `schedule` decides, `peers` has the questions between members, a
//! [`Prober`](crate::Prober) makes the connections, and `reports` informs operators.

mod peers;
mod reports;
mod schedule;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quorate_base::Term;
use quorate_env::JoinSet;
use quorate_kv::consul::catalog::{Command, Definition, RECORD_PREFIX, Record, Report};
use quorate_kv::reserved::Limit;
use quorate_kv::{EventBatch, EventKind};
use tokio::runtime::Handle as Runtime;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::gate::caller::ANONYMOUS;
use crate::gate::permit::Permit;
use crate::store::leader_job::{self, LeaderJob};
use crate::{Consul, Error, Verdict, now_millis};
pub use peers::refresh_outputs;
pub(crate) use peers::{answer, passes, renew};
pub use reports::CheckSummary;
use schedule::{Schedule, Stored};

/// How often a member checks whether it leads, and the pause after an error.
const POLL: Duration = Duration::from_millis(250);
/// Timers fire together at this interval, which saves wake-ups.
const TICK: Duration = Duration::from_millis(50);
/// Instances that leave or return within this time share an event.
const EVENT_INTERVAL: Duration = Duration::from_secs(2);
/// The size of the updates in one command.
const COMMAND_BYTES: usize = 64 << 10;
/// Their number. Each rewrites a whole record.
const COMMAND_UPDATES: usize = 64;

/// What the leader's task shares with the state machine and with requests.
#[derive(Debug, Default)]
pub(crate) struct Monitor {
    /// Present while this member leads, once it has loaded the checks.
    schedule: Mutex<Option<(Term, Schedule)>>,
    /// The records that have changed since. `None` while nobody collects them, or after some were missed.
    changes: Mutex<Option<BTreeMap<Bytes, Option<Bytes>>>>,
    changed: Notify,
    has_updates: Notify,
    delegated: AtomicU64,
    last_delegated: Mutex<Option<Instant>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Monitor {
    /// Collects the changed records of a batch.
    pub fn notify(&self, batch: &EventBatch) {
        if batch.gap {
            *lock(&self.changes) = None;
        }
        for event in batch
            .events
            .iter()
            .filter(|event| event.kv.key.starts_with(RECORD_PREFIX))
        {
            if let Some(changes) = &mut *lock(&self.changes) {
                changes.insert(
                    event.kv.key.clone(),
                    (event.kind == EventKind::Put).then(|| event.kv.value.clone()),
                );
                self.changed.notify_one();
            }
        }
    }

    /// `None` unless the checks are loaded for this term.
    fn with<R>(&self, term: Term, change: impl FnOnce(&mut Schedule) -> R) -> Option<R> {
        let mut guard = lock(&self.schedule);
        let (_, schedule) = guard.as_mut().filter(|(own, _)| *own == term)?;
        let result = change(schedule);
        if schedule.has_updates() {
            self.has_updates.notify_one();
        }
        Some(result)
    }
}

/// When an instance from `catalog/register` is deregistered. The time is stored as given, since its client reads it
/// back, and Consul's minimum applies here.
pub(super) fn external_deregister_ms(definition: &Definition) -> u64 {
    match definition.deregister_ms {
        0 => 0,
        millis => millis.max(60_000),
    }
}

/// The runtime for [`run`] and for probes.
pub(crate) fn runtime(consul: &Consul) -> Runtime {
    consul
        .options
        .prober
        .as_ref()
        .map_or_else(Runtime::current, |prober| prober.runtime())
}

/// Runs until the server ends.
pub(crate) async fn run(consul: Arc<Consul>) {
    consul.gate.reserved_keys_in_use().await;
    leader_job::run(&consul.member, Checks(&consul)).await;
}

struct Checks<'a>(&'a Arc<Consul>);

impl LeaderJob for Checks<'_> {
    const ACTION: &'static str = "run the checks of Consul's services";

    async fn pause(&mut self) {
        let monitor = &self.0.state.monitor;
        (*lock(&monitor.schedule), *lock(&monitor.changes)) = (None, None);
        tokio::time::sleep(POLL).await;
    }

    /// Runs until the term ends.
    async fn lead(&mut self, term: Term) -> Result<(), Error> {
        let permit = self.0.gate.admit_local(&ANONYMOUS).await?;
        permit.store().sync().await?;
        quorate_env::select! {
            ended = run_timers(self.0, permit, term) => ended,
            never = write_updates(self.0, permit, term) => never,
        }
    }
}

fn connected_peers(consul: &Consul) -> Vec<bool> {
    consul
        .member
        .status
        .borrow()
        .peers
        .values()
        .map(|peer| peer.connected)
        .collect()
}

async fn run_timers(consul: &Arc<Consul>, permit: Permit<'_>, term: Term) -> Result<(), Error> {
    let (monitor, mut probes) = (&consul.state.monitor, JoinSet::new());
    let (mut connected, mut reported) = (connected_peers(consul), Instant::now());
    while consul.member.leading_term() == Some(term) {
        let changes = lock(&monitor.changes).replace(BTreeMap::new());
        let Some(changes) = changes else {
            load(consul, permit, term).await?;
            continue;
        };
        for (row, value) in changes {
            let checks = value
                .map(|value| Record::from_row(&value))
                .transpose()?
                .map(Stored::of);
            monitor.with(term, |schedule| {
                schedule.set(row, checks.unwrap_or_default(), Instant::now())
            });
        }
        let now = Instant::now();
        if std::mem::replace(&mut connected, connected_peers(consul)) != connected {
            monitor.with(term, |schedule| schedule.extend_ttls(now));
        }
        if now - reported >= EVENT_INTERVAL {
            reported = now;
            let news = monitor.with(term, |schedule| std::mem::take(&mut schedule.removal.news));
            reports::record(consul, news.unwrap_or_default());
        }
        let minute = consul.knows_hosts().then(|| (now_millis() / 60_000) as u32);
        let polled = monitor.with(term, |schedule| {
            (schedule.removal.minute, schedule.removal.max_bytes) = (minute, consul.max_monitored_bytes());
            (schedule.poll(now), schedule.next_due())
        });
        let (jobs, next) = polled.expect("the checks are loaded");
        for job in jobs {
            let consul = consul.clone();
            probes.spawn(async move {
                // While probes wait for a slot, each task continues with the next one.
                let mut next = Some(job);
                while let Some(job) = next {
                    let verdict = peers::probe(&consul, job.probe()).await;
                    next = consul
                        .state
                        .monitor
                        .with(term, |schedule| schedule.finish(job, verdict, Instant::now()))
                        .flatten();
                    tokio::task::consume_budget().await;
                }
            });
        }
        while let Some(ended) = probes.try_join_next() {
            ended.map_err(|error| Error::Internal(format!("a probe failed: {error}")))?;
        }
        let pause = if next.is_some() { TICK } else { POLL };
        // Either way, there may be work.
        let _ = tokio::time::timeout(pause, monitor.changed.notified()).await;
    }
    Ok(())
}

/// Reads all checks. Those that are known keep their timers.
async fn load(consul: &Consul, permit: Permit<'_>, term: Term) -> Result<(), Error> {
    consul.gate.ready().await?;
    let scan = permit.scan_reserved(|view| {
        let mut all = BTreeMap::new();
        view.consul(None)
            .records(RECORD_PREFIX, &mut { Limit::NONE }, |record, _| {
                let (row, checks) = (record.row(), Stored::of(record));
                all.extend((!checks.is_empty()).then_some((row, checks)));
                Ok(())
            })?;
        Ok(all)
    });
    let (all, now) = (scan.await?, Instant::now());
    // Without a prober, the other members are still asked.
    let concurrency = consul
        .options
        .prober
        .as_ref()
        .map_or(256, |prober| prober.concurrency());
    let mut schedule = lock(&consul.state.monitor.schedule);
    schedule
        .get_or_insert_with(|| (term, Schedule::new(concurrency, now)))
        .1
        .set_all(all, now);
    Ok(())
}

async fn write_updates(consul: &Consul, permit: Permit<'_>, term: Term) -> ! {
    let (monitor, max_bytes) = (
        &consul.state.monitor,
        COMMAND_BYTES.min(consul.max_request_bytes() / 4),
    );
    let mut is_failing = false;
    loop {
        monitor.has_updates.notified().await;
        let mut report = Report {
            term: term.0,
            updates: Vec::new(),
        };
        let mut bytes = 0;
        while bytes < max_bytes
            && report.updates.len() < COMMAND_UPDATES
            && let Some(update) = monitor.with(term, Schedule::take_update).flatten()
        {
            let instance = String::from_utf8_lossy(&update.row[RECORD_PREFIX.len()..]).replace('\0', " ");
            if update.deregister || update.status < 0 {
                tracing::warn!(
                    instance = instance.trim_end(),
                    check = update.check_id,
                    may_return = !update.deregister,
                    "deregistering an instance that has stayed critical"
                );
            } else if !is_failing {
                tracing::info!(
                    instance = instance.trim_end(),
                    check = update.check_id,
                    status = update.status().name(),
                    "recording the status of a check"
                );
            }
            bytes += update.encoded_len();
            report.updates.push(update);
        }
        if bytes == 0 {
            continue;
        }
        // The schedule repeats what does not take effect.
        let failure = super::catalog::propose(permit, None, Command::Report(report), Default::default())
            .await
            .err();
        if let Some(error) = failure
            .as_ref()
            .filter(|_| !is_failing && consul.member.leading_term() == Some(term))
        {
            tracing::warn!(%error, "cannot record the status of Consul's checks: retrying");
        }
        is_failing = failure.is_some();
    }
}
