//! Closed-loop clients inside a Quorate host. Each has one write outstanding, and together they visit the groups
//! that the host leads in turn. They must stay equivalent to `checks/benchmarks/dragonboat/load.go`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::task::JoinSet;

use crate::host::{COMMAND, Group};

const WARMING: u8 = 0;
const MEASURING: u8 = 1;
const FINISHED: u8 = 2;
/// One write in this many is timed, to keep the clock's cost out of the result.
const SAMPLE_INTERVAL: usize = 8;
const FAILURE_PAUSE: Duration = Duration::from_millis(10);

pub struct Load {
    phase: Arc<AtomicU8>,
    clients: JoinSet<Tally>,
}

#[derive(Default)]
struct Tally {
    written: u64,
    measured: u64,
    /// Including those of the warm-up.
    failed: u64,
    latencies: Vec<u64>,
}

impl Load {
    pub fn start(groups: Arc<[Group]>, count: usize) -> Result<Load> {
        ensure!(!groups.is_empty(), "this host leads no group");
        let phase = Arc::new(AtomicU8::new(WARMING));
        let clients = (0..count)
            .map(|index| client(groups.clone(), phase.clone(), index, count))
            .collect();
        Ok(Load { phase, clients })
    }

    pub fn measure(&self) {
        self.phase.store(MEASURING, Ordering::Relaxed);
    }

    /// Stops the clients and returns the answer to `finish`.
    pub async fn finish(self) -> Vec<u64> {
        self.phase.store(FINISHED, Ordering::Relaxed);
        let mut numbers = vec![0; 3];
        for tally in self.clients.join_all().await {
            numbers[0] += tally.written;
            numbers[1] += tally.measured;
            numbers[2] += tally.failed;
            numbers.extend(tally.latencies);
        }
        numbers
    }
}

async fn client(groups: Arc<[Group]>, phase: Arc<AtomicU8>, index: usize, count: usize) -> Tally {
    let mut tally = Tally::default();
    for turn in (0..).take_while(|_| phase.load(Ordering::Relaxed) != FINISHED) {
        let begun = (index + turn).is_multiple_of(SAMPLE_INTERVAL).then(Instant::now);
        let group = &groups[(index + turn * count) % groups.len()];
        if let Err(error) = group.propose(COMMAND).await {
            if tally.failed == 0 {
                eprintln!("a write failed: {error}");
            }
            tally.failed += 1;
            tokio::time::sleep(FAILURE_PAUSE).await;
            continue;
        }
        tally.written += 1;
        if phase.load(Ordering::Relaxed) == MEASURING {
            tally.measured += 1;
            let latency = begun.map(|begun| begun.elapsed().as_micros() as u64);
            tally.latencies.extend(latency);
        }
    }
    tally
}
