//! The loads that both systems get in every round, and the measuring of one.

use std::time::Duration;

use anyhow::{Result, bail};

use crate::cluster::{Cluster, Kind};
use crate::dataset::Dataset;
use crate::load::{Amount, Load, Operation, Report};
use crate::options::Bench;
use crate::process::{Spent, Usage};
use crate::results::Sample;

/// Keys that are there before anything is measured: reads find something.
pub const PRELOADED: u64 = 100_000;

/// The servers' CPU is looked at so often until it is quiet.
const LOOK: Duration = Duration::from_millis(250);
/// Quiet: less than this share of a core more than when idle, for three looks.
const QUIET: f64 = 0.03;
/// Looks at most.
const LOOKS: usize = 32;
/// Idle CPU time is measured over this interval.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// Members that use more than this are still working.
const MAX_IDLE_CORES: f64 = 0.1;
const MAX_IDLE_INTERVALS: usize = 240;

/// A scenario: its name, and loads that run at the same time.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// As it stands in the results.
    pub name: &'static str,
    /// What people read.
    pub title: &'static str,
    /// Usually one.
    pub loads: Vec<Load>,
    /// Whether something without consensus can do it, too.
    pub floor: bool,
}

impl Scenario {
    /// Whether the plot of CPU time at saturation shows it.
    pub fn is_plotted(&self) -> bool {
        self.floor && self.loads[0].value_size < 1024 && self.loads[0].clients > 1
    }
}

fn scenario(name: &'static str, title: &'static str, loads: Vec<Load>) -> Scenario {
    let is_simple = |load: &Load| {
        load.limit.is_none() && !matches!(load.operation, Operation::Watch | Operation::Connect)
    };
    let floor = loads.len() == 1 && is_simple(&loads[0]);
    Scenario {
        name,
        title,
        loads,
        floor,
    }
}

/// All of them, in the order in which they run; with `share` of the operations.
pub fn all(share: f64) -> Vec<Scenario> {
    use Operation::{Put, Range, SerializableRange, Txn, Watch};
    // Each load is long enough for its CPU per operation to settle.
    let load = |operation, total: f64| Load::new(operation, Amount::Total((total * share) as u64));
    let read = |operation, total| Load {
        key_space: PRELOADED,
        ..load(operation, total)
    };
    let one = |load: Load| Load {
        clients: 1,
        connections: 1,
        ..load
    };
    let paced = |operation, rate: u64, clients| Load {
        rate: Some(rate),
        clients,
        key_space: PRELOADED,
        ..Load::new(operation, Amount::Seconds((5.0 * share).max(1.0)))
    };
    vec![
        scenario("put-100", "put, 100 clients", vec![load(Put, 50_000.0)]),
        scenario(
            "put-1000",
            "put, 1000 clients",
            vec![Load {
                clients: 1000,
                ..load(Put, 50_000.0)
            }],
        ),
        scenario("put-1", "put, one client", vec![one(load(Put, 2500.0))]),
        scenario(
            "range-100",
            "linearizable read, 100 clients",
            vec![read(Range, 50_000.0)],
        ),
        scenario(
            "range-1",
            "linearizable read, one client",
            vec![one(read(Range, 5000.0))],
        ),
        scenario(
            "serializable-100",
            "serializable read, 100 clients",
            vec![read(SerializableRange, 50_000.0)],
        ),
        scenario(
            "serializable-1",
            "serializable read, one client",
            vec![one(read(SerializableRange, 8000.0))],
        ),
        scenario(
            "txn-100",
            "compare-and-swap, 100 clients",
            vec![read(Txn, 30_000.0)],
        ),
        scenario(
            "list-500",
            "page of 500 from 100,000 keys, one client",
            vec![Load {
                limit: Some(500),
                ..one(read(Range, 1000.0))
            }],
        ),
        scenario(
            "list-all",
            "list of 100,000 keys, one client",
            vec![Load {
                limit: Some(0),
                ..one(read(Range, 20.0))
            }],
        ),
        scenario(
            "mixed",
            "400 puts/s and 2000 linearizable reads/s",
            vec![paced(Put, 400, 100), paced(Range, 2000, 100)],
        ),
        scenario(
            "watch",
            "200 puts/s to 100 watchers, per event",
            vec![paced(Watch, 200, 100)],
        ),
        scenario(
            "put-64k",
            "put of 64 KiB, 20 clients",
            vec![Load {
                clients: 20,
                value_size: 64 << 10,
                key_space: 1000,
                ..load(Put, 4000.0)
            }],
        ),
        scenario(
            "connect-1000",
            "1000 clients connecting at once",
            vec![Load {
                clients: 1000,
                ..Load::new(Operation::Connect, Amount::Total(1000))
            }],
        ),
    ]
}

/// Writes the keys that reads look for.
pub fn preload(cluster: &Cluster) -> Result<()> {
    Dataset::DEFAULT.write(&cluster.endpoints(), 0..PRELOADED)
}

/// Waits until the work that a load has deferred is done, and returns what the servers use then, in cores.
pub fn idle_after_load(cluster: &mut Cluster) -> Result<f64> {
    let mut previous = idle(cluster)?;
    for _ in 0..MAX_IDLE_INTERVALS {
        let cores = idle(cluster)?;
        if cores.max(previous) < MAX_IDLE_CORES {
            return Ok(cores.min(previous));
        }
        previous = cores;
    }
    bail!("the idle members still use {previous:.2} cores")
}

/// What the servers use when nobody asks them anything, in cores.
pub fn idle(cluster: &mut Cluster) -> Result<f64> {
    let before = cluster.usage()?;
    let begun = std::time::Instant::now();
    std::thread::sleep(IDLE_INTERVAL);
    Ok(cluster.spent(&before)?.cpu_us / begun.elapsed().as_secs_f64() / 1e6)
}

/// Runs one scenario against a cluster, with everything that the servers spend on it, also what they put off
/// until afterwards.
pub fn measure(
    bench: &Bench,
    cluster: &mut Cluster,
    scenario: &Scenario,
    idle: f64,
    round: u32,
) -> Result<Sample> {
    // One client on one connection asks the leader; of ten connections the leader gets four. The same for
    // both systems.
    let leader = leader(bench, cluster)?;
    let endpoints = cluster.load_urls(leader);
    let (before, written_before) = (cluster.usage()?, cluster.device_written()?);
    let reports = run(bench, &endpoints, scenario, round)?;
    let during = cluster.spent(&before)?;
    let is_write = |load: &Load| matches!(load.operation, Operation::Put | Operation::Txn | Operation::Watch);
    let after = settled(
        cluster,
        &before,
        during,
        idle,
        scenario.loads.iter().any(is_write),
    )?;
    let operations: f64 = reports
        .iter()
        .map(|report| report.events.unwrap_or(report.total))
        .sum();
    let mut sample = Sample::new(&cluster.system().name, scenario.name, round)
        .with("operations", operations)
        .with("server_cpu_us", (during.cpu_us + after.cpu_us) / operations)
        .with("server_cpu_during_us", during.cpu_us / operations)
        .with("sleeps", during.sleeps / operations)
        .with("file_calls", during.calls / operations);
    if let (Some(before), Some(now)) = (written_before, cluster.device_written()?) {
        sample = sample.with("written_bytes", (now - before) as f64 / operations);
    }
    let client_cpu: f64 = reports
        .iter()
        .map(|report| report.client_cpu_us * report.total)
        .sum();
    sample = sample.with("client_cpu_us", client_cpu / operations);
    if scenario.loads.len() == 1 {
        sample = one_load(sample, &reports[0]);
    } else {
        for (load, report) in scenario.loads.iter().zip(&reports) {
            let kind = if load.operation == Operation::Put {
                "put"
            } else {
                "range"
            };
            for (name, value) in &report.latency {
                sample = sample.with(&format!("{kind}_{name}"), *value);
            }
        }
    }
    sample.load = reports.into_iter().map(|report| report.raw).collect();
    Ok(sample)
}

fn one_load(mut sample: Sample, report: &Report) -> Sample {
    sample = sample
        .with("throughput", report.throughput)
        .with("longest_gap_ms", report.longest_gap_ms);
    for (name, value) in &report.latency {
        sample = sample.with(name, *value);
    }
    sample
}

fn leader(bench: &Bench, cluster: &mut Cluster) -> Result<usize> {
    match cluster.system().kind {
        Kind::Floor => Ok(0),
        _ => bench.probe.leader(cluster),
    }
}

fn run(bench: &Bench, endpoints: &[String], scenario: &Scenario, round: u32) -> Result<Vec<Report>> {
    let mut running = Vec::new();
    for (k, load) in scenario.loads.iter().enumerate() {
        let load = Load {
            // The same keys for both systems, others in another round.
            seed: u64::from(round) * 10 + k as u64,
            ..load.clone()
        };
        running.push(bench.generator.start(&load, endpoints, &bench.dir)?);
    }
    let finish = |running: crate::load::Running| running.finish()?.without_failures();
    running.into_iter().map(finish).collect()
}

/// Waits until the servers are quiet and says what they used meanwhile beyond what idling costs: flushing,
/// compacting, collecting garbage. Reads start no timers, so after them the first quiet interval ends the wait.
pub fn settled(
    cluster: &mut Cluster,
    before: &[Usage],
    during: Spent,
    idle: f64,
    wrote: bool,
) -> Result<Spent> {
    let begun = std::time::Instant::now();
    let (mut last, mut quiet) = (during, 0);
    for _ in 0..LOOKS {
        std::thread::sleep(LOOK);
        let now = cluster.spent(before)?;
        let cores = (now.cpu_us - last.cpu_us) / LOOK.as_secs_f64() / 1e6;
        quiet = if cores < idle + QUIET { quiet + 1 } else { 0 };
        last = now;
        if quiet == if wrote { 3 } else { 1 } {
            break;
        }
    }
    let mut after = last - during;
    after.cpu_us = (after.cpu_us - idle * begun.elapsed().as_secs_f64() * 1e6).max(0.0);
    Ok(after)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_distinct_and_shares_apply() {
        let names: BTreeSet<_> = all(1.0).iter().map(|scenario| scenario.name).collect();
        assert_eq!(names.len(), all(1.0).len());
        assert_eq!(all(0.1)[0].loads[0].amount, Amount::Total(5000));
        assert_eq!(all(0.1)[11].loads[0].amount, Amount::Seconds(1.0));
        assert!(all(1.0).iter().filter(|scenario| scenario.floor).count() >= 6);
    }
}
