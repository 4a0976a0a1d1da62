//! Measures one row on one system: the CPU time of its requests and of the background work that they cause.

use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use tokio::runtime::Runtime;
use tokio::task::LocalSet;
use tokio::time::timeout;

use super::client::{Client, Digest, Target};
use super::row::{Row, Store};
use super::work::{auth, maintenance};
use crate::cluster::{Cluster, Kind};
use crate::probe::{Ask, Probe};
use crate::scenario;

/// A row that takes longer on one system has failed.
const TIMEOUT: Duration = Duration::from_secs(300);
/// Quorate begins a requested flush within a second. With this pause, the wait for a quiet CPU outlasts that.
const FLUSH_PAUSE: Duration = Duration::from_millis(500);
const MAX_FLUSH_WAITS: usize = 30;

/// The only member of one system.
pub struct Member {
    pub cluster: Cluster,
    target: Rc<Target>,
    /// The share of a core that the member uses without requests.
    idle: f64,
}

impl Member {
    /// Waits until a new cluster serves requests.
    pub fn ready(mut cluster: Cluster, probe: &Probe, store: &Store, size: u64) -> Result<Member> {
        probe.leader(&mut cluster)?;
        // The probe repeats its request, so puts would leave the systems at different revisions.
        probe.first_answer(&cluster.endpoints(), Ask::Read, Instant::now())?;
        let pid = cluster.pids()?[0];
        eprintln!("{}@{size}: {}, pid {pid}", store.name, cluster.system().name);
        Ok(Member {
            target: Rc::new(Target::new(&cluster, size, store.shape)?),
            idle: scenario::idle_after_load(&mut cluster)?,
            cluster,
        })
    }

    /// Returns the CPU time of all operations in microseconds, and the digest of their responses.
    pub fn measure(&mut self, runtime: &Runtime, row: &Row, operations: u64) -> Result<(f64, Digest)> {
        let client = runtime.block_on(Client::connect(&self.target))?;
        let before = self.cluster.usage()?;
        let work = async {
            let digest = row.run(&client, operations).await?;
            if row.writes {
                auth::force_flush(&client, row.name).await?;
            }
            // The runtime must send the resets of dropped streams, or their watchers would outlive the row.
            tokio::time::sleep(Duration::from_millis(1)).await;
            anyhow::Ok(digest)
        };
        let digest = LocalSet::new().block_on(runtime, async { timeout(TIMEOUT, work).await })??;
        let mut cpu_us = self.cluster.spent(&before)?.cpu_us;

        // etcd commits its store every 100 ms, well within the wait for a quiet CPU.
        if !row.writes || self.cluster.system().kind != Kind::Quorate {
            return Ok((cpu_us + self.deferred(Duration::ZERO, row.writes)?, digest));
        }
        for _ in 0..MAX_FLUSH_WAITS {
            cpu_us += self.deferred(FLUSH_PAUSE, true)?;
            if runtime.block_on(async { timeout(TIMEOUT, maintenance::is_flushed(&client)).await })?? {
                return Ok((cpu_us, digest));
            }
        }
        bail!("the store was not flushed")
    }

    /// Pauses, waits until the CPU is quiet, and returns the microseconds used meanwhile beyond idling.
    fn deferred(&mut self, pause: Duration, wrote: bool) -> Result<f64> {
        let before = self.cluster.usage()?;
        std::thread::sleep(pause);
        let paused = self.cluster.spent(&before)?;
        let settled = scenario::settled(&mut self.cluster, &before, paused, self.idle, wrote)?;
        Ok((paused.cpu_us - self.idle * pause.as_secs_f64() * 1e6).max(0.0) + settled.cpu_us)
    }
}
