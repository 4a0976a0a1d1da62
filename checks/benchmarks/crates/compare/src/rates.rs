//! The cost of everyday request rates from an ordinary client, where batching helps little: CPU time,
//! latency, thread wake-ups and log syncs. Several Quorate binaries can be compared with etcd in one run.

use std::time::Instant;

use anyhow::Result;
use clap::Args;
use clap::builder::PossibleValuesParser;

use crate::client::{Connections, Pace, Request, Until};
use crate::cluster::{Cluster, Kind, System};
use crate::dataset::Dataset;
use crate::goals::spread;
use crate::options::Bench;
use crate::probe::Ask;
use crate::results::{Results, Sample};
use crate::rounds::NODES;
use crate::scenario::{self, PRELOADED};
use crate::table::{Table, number};

/// A load. Fixed rates go to all members in turn, closed loops to the leader.
struct Row {
    name: &'static str,
    title: &'static str,
    request: Request,
    pace: Pace,
}

impl Row {
    const fn new(name: &'static str, title: &'static str, request: Request, pace: Pace) -> Row {
        Row {
            name,
            title,
            request,
            pace,
        }
    }

    fn scenario(&self) -> String {
        format!("rates-{}", self.name)
    }
}

const ROWS: [Row; 6] = [
    Row::new("put-200", "200 puts/s", Request::Put, Pace::Rate(200)),
    Row::new("put-1000", "1,000 puts/s", Request::Put, Pace::Rate(1000)),
    Row::new("get-2000", "2,000 reads/s", Request::Get, Pace::Rate(2000)),
    Row::new("put-one", "puts, one client", Request::Put, Pace::Clients(1)),
    Row::new("get-max", "reads, saturated", Request::Get, Pace::Clients(100)),
    Row::new("put-max", "puts, saturated", Request::Put, Pace::Clients(100)),
];

/// Connections that the clients of a closed loop share.
const MAX_CONNECTIONS: u32 = 10;

/// What `rates` measures.
#[derive(Clone, Debug, Args)]
pub struct Plan {
    /// Only these rows, separated by commas
    #[arg(long, value_delimiter = ',', value_name = "NAMES",
        value_parser = PossibleValuesParser::new(ROWS.iter().map(|row| row.name)))]
    pub rows: Vec<String>,
    /// Duration of each row
    #[arg(long, default_value_t = 5.0)]
    pub seconds: f64,
    /// Rounds; each starts a new cluster of every system
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pub rounds: u32,
    /// Keys in the store
    #[arg(long, default_value_t = PRELOADED, value_parser = clap::value_parser!(u64).range(1..))]
    pub keys: u64,
    /// An additional flag for Quorate's members; may be repeated
    #[arg(long = "flag", value_name = "FLAG", allow_hyphen_values = true)]
    pub flags: Vec<String>,
}

/// Measures all systems, in another order in each round.
pub fn run(bench: &mut Bench, plan: &Plan) -> Result<()> {
    let mut systems = bench.systems.clone();
    for round in 1..=plan.rounds {
        for system in &systems {
            let outcome = one(bench, system, plan, round);
            bench.note(&format!("{}, rates, round {round}", system.name), outcome);
            bench.save()?;
        }
        systems.rotate_left(1);
    }
    Ok(())
}

fn one(bench: &mut Bench, system: &System, plan: &Plan, round: u32) -> Result<()> {
    let flags = plan.flags.iter().filter(|_| system.kind == Kind::Quorate);
    let flags: Vec<&str> = flags.map(String::as_str).collect();
    let mut cluster = Cluster::start_with(system, NODES, &bench.dir, &flags)?;
    bench
        .probe
        .first_answer(&cluster.endpoints(), Ask::Put, Instant::now())?;
    Dataset::DEFAULT.write(&cluster.endpoints(), 0..plan.keys)?;
    let idle = scenario::idle_after_load(&mut cluster)?;
    let pids: Vec<String> = cluster.pids()?.iter().map(u32::to_string).collect();
    let leader = &pids[bench.probe.leader(&mut cluster)?];
    eprintln!(
        "round {round}: {}, pids {}, leader {leader}",
        system.name,
        pids.join(",")
    );
    for row in &ROWS {
        if !plan.rows.is_empty() && !plan.rows.iter().any(|name| name == row.name) {
            continue;
        }
        let measured = measure(bench, &mut cluster, row, plan, idle, round);
        let what = format!("{}, {}, round {round}", system.name, row.scenario());
        if let Some(sample) = bench.note(&what, measured) {
            eprintln!(
                "  {:<18} {:>8.1} µs server CPU/op",
                row.title, sample.figures["server_cpu_us"]
            );
            bench.add(sample);
        }
    }
    cluster.stop()
}

fn measure(
    bench: &Bench,
    cluster: &mut Cluster,
    row: &Row,
    plan: &Plan,
    idle: f64,
    round: u32,
) -> Result<Sample> {
    let mut endpoints = cluster.endpoints();
    if let Pace::Clients(clients) = row.pace {
        let leader = endpoints.swap_remove(bench.probe.leader(cluster)?);
        endpoints = vec![leader; clients.min(MAX_CONNECTIONS) as usize];
    }
    let connections = Connections::open(&endpoints, Dataset::DEFAULT, plan.keys)?;
    // Serving metrics costs CPU time, so they are read outside the measured interval.
    let syncs_before = bench.probe.log_syncs(cluster)?;
    let before = cluster.usage()?;
    let latencies = connections.run(row.request, row.pace, &Until::seconds(plan.seconds)?)?;
    let during = cluster.spent(&before)?;
    let deferred = scenario::settled(cluster, &before, during, idle, row.request == Request::Put)?;
    let syncs = bench.probe.log_syncs(cluster)? - syncs_before;
    let operations = latencies.count();
    Ok(Sample::new(&cluster.system().name, &row.scenario(), round)
        .with("operations", operations)
        .with("throughput", latencies.throughput())
        .with("server_cpu_us", (during.cpu_us + deferred.cpu_us) / operations)
        .with("server_cpu_during_us", during.cpu_us / operations)
        .with("p50_ms", latencies.percentile_ms(50))
        .with("p99_ms", latencies.percentile_ms(99))
        .with("sleeps", during.sleeps / operations)
        .with("log_syncs", syncs / operations))
}

/// One row per load and system, with medians over the rounds. Ratios are to `peer` in the same round.
pub fn table(results: &Results, peer: &str) -> Table {
    let mut table = Table::new(&[
        "load",
        "system",
        "CPU µs/op",
        "CPU ratio",
        "op/s",
        "p50 ms",
        "p99 ms",
        "wake-ups/op",
        "syncs/op",
    ]);
    for row in &ROWS {
        let scenario = row.scenario();
        for system in results.system_names() {
            let Some(cpu) = results.spread(system, &scenario, "server_cpu_us") else {
                continue;
            };
            let ratio = results.ratio(system, peer, &scenario, "server_cpu_us");
            let mut cells = vec![
                row.title.to_owned(),
                system.to_owned(),
                number(cpu.median),
                spread(ratio.filter(|_| system != peer)),
            ];
            let figures = ["throughput", "p50_ms", "p99_ms", "sleeps", "log_syncs"];
            cells.extend(figures.map(|figure| results.cell(system, &scenario, figure, 1.0)));
            table.row(cells);
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_binary_is_compared_with_the_peer() {
        let mut results = Results::default();
        for (system, cpu) in [("quorate", 100.0), ("quorate-2", 200.0), ("etcd-3.7", 400.0)] {
            results.systems.insert(system.to_owned(), String::new());
            let sample = Sample::new(system, "rates-put-200", 1).with("server_cpu_us", cpu);
            results.samples.push(sample);
        }
        let text = table(&results, "etcd-3.7").markdown();
        for row in [
            "quorate | 100 | 0.25 |",
            "quorate-2 | 200 | 0.50 |",
            "etcd-3.7 | 400 | - |",
        ] {
            assert!(text.contains(row), "{text}");
        }
    }
}
