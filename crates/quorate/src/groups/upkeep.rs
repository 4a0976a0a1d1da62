//! The background tasks of a host: beats, turns for the replicas after a change, and proposals to the catalog.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorate_env::JoinSet;
use quorate_node::groups::Command;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::sleep;

use super::catalog::{Root, proposal};
use crate::config::Config;
use crate::host::disk_thread::HostLog;
use crate::host::executor::Spawner;
use crate::host::pool::Pool;
use crate::host::router::{Batch, Router};
use crate::host::work::Report;

/// After a change of the hosts, this many replicas get a turn at once.
const WAVE: usize = 128;
/// The next wave waits while more replicas than this are in an election, but at most this many milliseconds.
const MAX_ELECTING: (usize, usize) = (256, 20);
/// The disk counts as stalled after this many election timeouts. All hosts may share a slow storage system, and
/// must then not depose each other.
const STALLED_AFTER: u32 = 2;
/// The interval of [`Command::Tick`], which equals that at which a leader records its followers' progress.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// Sends the beats, and watches the disk and the threads of slow state machines.
pub(crate) async fn beat(router: Arc<Router>, log: HostLog, executor: Spawner, config: Arc<Config>) {
    let (mut operation, mut pending) = (None, Duration::ZERO);
    let mut was_stalled = false;
    loop {
        let before = std::mem::replace(&mut operation, log.current_operation());
        let is_same = operation.is_some() && operation == before;
        pending = if is_same {
            pending + config.heartbeat
        } else {
            Duration::ZERO
        };
        let is_stalled = pending >= config.election * STALLED_AFTER;
        if !std::mem::replace(&mut was_stalled, is_stalled) && is_stalled {
            tracing::warn!("the disk is stalled: the other hosts will take over this host's groups");
        }
        router.tick(!is_stalled);
        executor.relieve();
        sleep(config.heartbeat).await;
    }
}

/// Gives every replica a turn after each change of the hosts, so that sleepers notice it. The loss of a host
/// starts thousands of elections, which would time out if all began at once. A replica with a request does not
/// wait for its wave.
pub(crate) async fn wake_in_waves(router: Arc<Router>) {
    loop {
        router.changed.notified().await;
        for wave in router.groups().chunks(WAVE) {
            for group in wave {
                router.report(*group, Report::Events(Vec::new()));
            }
            for _ in 0..MAX_ELECTING.1 {
                sleep(Duration::from_millis(1)).await;
                if router.census.electing.load(Relaxed) <= MAX_ELECTING.0 {
                    break;
                }
            }
        }
    }
}

/// Passes on the disk thread's reports. Waking each replica from that thread would take a system call each.
pub(crate) async fn deliver(mut batches: UnboundedReceiver<Batch>) {
    while let Some(batch) = batches.recv().await {
        batch.into_iter().for_each(|(reports, report)| reports(report));
    }
}

/// Proposes the replicas' commands. They repeat one that fails.
pub(crate) async fn propose(root: Root, mut commands: UnboundedReceiver<Command>) {
    let mut proposals = JoinSet::new();
    while let Some(command) = commands.recv().await {
        while proposals.try_join_next().is_some() {}
        let root = root.clone();
        proposals.spawn(async move { root.propose(proposal(&command)).await });
    }
}

/// Advances group 0's log while the other groups write. See [`Command::Tick`].
pub(crate) async fn tick(root: Root, log: HostLog) {
    let mut recorded = 0;
    loop {
        sleep(TICK_INTERVAL).await;
        let writes = log.group_writes();
        if writes != recorded && root.propose(proposal(&Command::Tick)).await.is_ok() {
            recorded = writes;
        }
    }
}

/// Replaces threads of the pool that have been stuck for as long as a stalled disk would be.
pub(crate) async fn relieve(pool: Arc<Pool>, config: Arc<Config>) {
    loop {
        sleep(config.election * STALLED_AFTER).await;
        pool.relieve();
    }
}
