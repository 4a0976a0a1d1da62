//! The load of Kubernetes, as `quorate bench kubernetes` makes it, on objects that are there before.

use std::process::Command;
use std::time::Instant;

use anyhow::{Result, bail};

use crate::cluster::{Cluster, System};
use crate::goals::spread;
use crate::load::Report;
use crate::options::Bench;
use crate::probe::Ask;
use crate::results::{Results, Sample};
use crate::rounds::NODES;
use crate::table::{Table, number};

const SCENARIO: &str = "kubernetes";

/// Measures all systems with each of these numbers of nodes, for `seconds` after a warm-up.
pub fn run(bench: &mut Bench, counts: &[u64], pods_per_node: u64, seconds: u32) -> Result<()> {
    for &nodes in counts {
        for system in bench.systems.clone() {
            eprintln!("{nodes} nodes: {}", system.name);
            let outcome = one(bench, &system, nodes, pods_per_node, seconds);
            bench.note(
                &format!("{}, kubernetes with {nodes} nodes", system.name),
                outcome,
            );
            bench.save()?;
        }
    }
    Ok(())
}

fn one(bench: &mut Bench, system: &System, nodes: u64, pods_per_node: u64, seconds: u32) -> Result<()> {
    let begun = Instant::now();
    let more: &[&str] = &["--quota-backend-bytes=8589934592"];
    let mut cluster = Cluster::start_with(system, NODES, &bench.dir, more)?;
    bench.probe.first_answer(&cluster.endpoints(), Ask::Put, begun)?;
    let endpoints = cluster.endpoints().join(",");
    let load = |more: &[&str]| {
        let output = Command::new(&bench.generator.binary)
            .args(["bench", "kubernetes", "-o", "json", "--timeout", "60s"])
            .args(["--nodes", &nodes.to_string()])
            .args(["--pods-per-node", &pods_per_node.to_string()])
            .args(["--endpoints", &endpoints])
            .args(more)
            .output()?;
        if !output.status.success() {
            bail!("the load failed: {}", String::from_utf8_lossy(&output.stderr));
        }
        Report::parse(&String::from_utf8_lossy(&output.stdout))?.without_failures()
    };
    load(&["--duration", &format!("{}s", seconds.div_ceil(6))])?;
    let before = cluster.usage()?;
    let report = load(&["--filled", "--duration", &format!("{seconds}s")])?;
    let spent = cluster.spent(&before)?;
    let mut sample = Sample::new(&system.name, SCENARIO, 1)
        .with("throughput", report.throughput)
        .with("server_cores", spent.cpu_us / 1e6 / report.seconds);
    sample.x = Some(nodes as f64);
    for (name, value) in &report.latency {
        sample = sample.with(name, *value);
    }
    eprintln!(
        "  {:.0} operations a second, p99 {:.1} ms, {:.2} cores",
        report.throughput, sample.figures["p99_ms"], sample.figures["server_cores"]
    );
    bench.add(sample);
    cluster.stop()
}

/// A row for each number of nodes and system.
pub fn table(results: &Results, peer: &str) -> Table {
    let mut table = Table::new(&[
        "nodes",
        "system",
        "op/s",
        "p50 ms",
        "p99 ms",
        "server CPU, cores",
        "CPU ratio",
    ]);
    let systems = results.systems.keys();
    let mut rows: Vec<(u64, &String)> = systems
        .flat_map(|system| {
            let line = results.line(system, SCENARIO, "throughput");
            line.into_iter().map(move |(nodes, _)| (nodes as u64, system))
        })
        .collect();
    rows.sort();
    for (nodes, system) in rows {
        let figure = |name: &str| {
            let line = results.line(system, SCENARIO, name);
            let found = line.iter().find(|(at, _)| *at as u64 == nodes);
            found.map_or("-".to_owned(), |(_, value)| number(*value))
        };
        let ratio = results
            .at(nodes as f64)
            .ratio(system, peer, SCENARIO, "server_cores");
        table.row(vec![
            nodes.to_string(),
            system.clone(),
            figure("throughput"),
            figure("p50_ms"),
            figure("p99_ms"),
            figure("server_cores"),
            spread(ratio.filter(|_| system != peer)),
        ]);
    }
    table
}
