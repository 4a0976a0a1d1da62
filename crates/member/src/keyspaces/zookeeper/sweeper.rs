//! Deletes emptied containers and expired TTL nodes. The leader does this, whether or not it listens for ZooKeeper
//! clients. It only proposes candidates: the state machine checks them again.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::Term;
use quorate_kv::zookeeper::Command;
use tokio::time::Instant;

use crate::gate::caller::ANONYMOUS;
use crate::store::batches;
use crate::store::leader_job::{self, LeaderJob};
use crate::{Error, ZooKeeper, now_millis};

const INTERVAL: Duration = Duration::from_secs(10);

/// Each search reads all containers and TTL nodes. The pause after it is at least this many times as long.
const PAUSE_FACTOR: u32 = 20;

/// The size of the paths in one command.
const COMMAND_BYTES: usize = 32 << 10;

/// The size of the paths that one search returns.
const SEARCH_BYTES: usize = 4 << 20;

/// Runs until the server ends.
pub(crate) async fn run(zookeeper: Arc<ZooKeeper>) {
    zookeeper.gate.reserved_keys_in_use().await;
    let sweeper = Sweeper {
        zookeeper: &zookeeper,
        pause: INTERVAL,
    };
    leader_job::run(&zookeeper.member, sweeper).await;
}

struct Sweeper<'a> {
    zookeeper: &'a ZooKeeper,
    pause: Duration,
}

impl LeaderJob for Sweeper<'_> {
    const ACTION: &'static str = "delete unused ZooKeeper containers and TTL nodes";

    async fn pause(&mut self) {
        tokio::time::sleep(std::mem::replace(&mut self.pause, INTERVAL)).await;
    }

    async fn lead(&mut self, _: Term) -> Result<(), Error> {
        self.pause = sweep(self.zookeeper).await?;
        Ok(())
    }
}

/// Returns the pause before the next sweep.
async fn sweep(zookeeper: &ZooKeeper) -> Result<Duration, Error> {
    let (time, started) = (now_millis() as i64, Instant::now());
    let permit = zookeeper.gate.admit_local(&ANONYMOUS).await?;
    let expired = permit
        .scan_reserved(move |view| view.tree().expired(time, SEARCH_BYTES))
        .await?;
    let searched = started.elapsed();
    let has_more = expired.iter().map(|path| path.len()).sum::<usize>() >= SEARCH_BYTES;
    let max_bytes = COMMAND_BYTES.min(zookeeper.max_request_bytes() / 4);
    for paths in batches(expired, max_bytes, bytes::Bytes::len) {
        zookeeper
            .propose_to_tree(Command::Sweep { time, paths }.encode())
            .await?;
    }
    Ok(if has_more {
        searched
    } else {
        INTERVAL.max(searched * PAUSE_FACTOR)
    })
}
