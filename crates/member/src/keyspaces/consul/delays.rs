//! Ends lock-delays. The state machine has no clock, so the leader does this, whether or not it listens for Consul
//! clients. It counts from the time at which it finds a delay, so a change of leader can only prolong one.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::Term;
use quorate_env::HashMap;
use quorate_kv::consul::Command;
use tokio::time::Instant;

use crate::gate::caller::ANONYMOUS;
use crate::store::batches;
use crate::store::leader_job::{self, LeaderJob};
use crate::{Consul, Error};

/// How often a follower checks whether it leads, and the pause after an error.
const RETRY: Duration = Duration::from_millis(250);

/// Each search reads all delays. The pause after it is this many times as long, up to a maximum.
const PAUSE_FACTOR: u32 = 10;
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The size of the keys in one command.
const COMMAND_BYTES: usize = 32 << 10;

/// Delays are read in pages of this size.
const PAGE_BYTES: usize = 1 << 20;

/// When delays end, by their revision and length. All those of one session share an entry.
type Deadlines = HashMap<(i64, u64), Instant>;

/// Runs until the server ends.
pub(crate) async fn run(consul: Arc<Consul>) {
    consul.gate.reserved_keys_in_use().await;
    let delays = Delays {
        consul: &consul,
        deadlines: Deadlines::default(),
        is_current: false,
    };
    leader_job::run(&consul.member, delays).await;
}

struct Delays<'a> {
    consul: &'a Consul,
    deadlines: Deadlines,
    /// Whether the last step has found every delay.
    is_current: bool,
}

impl LeaderJob for Delays<'_> {
    const ACTION: &'static str = "end Consul lock-delays";

    async fn pause(&mut self) {
        if !std::mem::take(&mut self.is_current) {
            return tokio::time::sleep(RETRY).await;
        }
        // Followers are notified of new delays too, so this need not watch for a change of leader.
        let new_delays = self.consul.state.new_delays.notified();
        match self.deadlines.values().min() {
            Some(next) => drop(tokio::time::timeout_at(*next, new_delays).await),
            None => new_delays.await,
        }
    }

    async fn lead(&mut self, _: Term) -> Result<(), Error> {
        end_due(self.consul, &mut self.deadlines).await?;
        self.is_current = true;
        Ok(())
    }

    async fn follow(&mut self) {
        self.deadlines.clear();
    }
}

async fn end_due(consul: &Consul, deadlines: &mut Deadlines) -> Result<(), Error> {
    let permit = consul.gate.admit_local(&ANONYMOUS).await?;
    let max_bytes = COMMAND_BYTES.min(consul.max_request_bytes() / 4);
    let (mut from, mut searched, mut pending) = (Vec::new(), Duration::ZERO, Deadlines::default());
    loop {
        let search = permit.scan_reserved(move |view| {
            let started = Instant::now();
            Ok((
                view.consul(None).delays_from(&from, PAGE_BYTES)?,
                started.elapsed(),
            ))
        });
        let (delays, took) = search.await?;
        searched += took;
        let Some((last, _)) = delays.last() else { break };
        from = [last, &[0][..]].concat();
        let (now, mut due) = (Instant::now(), Vec::new());
        for (key, delay) in delays {
            let id = (delay.revision, delay.millis);
            let deadline = *deadlines
                .entry(id)
                .or_insert(now + Duration::from_millis(delay.millis));
            if deadline <= now {
                due.push((key, delay.revision));
            } else {
                pending.insert(id, deadline);
            }
        }
        for batch in batches(due, max_bytes, |(key, _)| key.len() + 12) {
            consul
                .propose_consul(permit, None, Command::EndDelays(batch))
                .await?;
        }
    }
    *deadlines = pending;
    tokio::time::sleep((searched * PAUSE_FACTOR).min(MAX_PAUSE)).await;
    Ok(())
}
