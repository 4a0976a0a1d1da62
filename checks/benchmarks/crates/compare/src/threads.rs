//! Where a member ends on a machine with many cores: the time that an operation takes on the busiest thread
//! of each name. One member leads and gets the whole load, so none of its threads can do more operations a
//! second than that time allows.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::Result;

use crate::cluster::Cluster;
use crate::load::{Amount, Load, Operation};
use crate::options::Bench;
use crate::probe::Ask;
use crate::results::{QUORATE, Results, Sample};
use crate::rounds::NODES;
use crate::scenario::{self, PRELOADED};
use crate::table::{Table, number};

/// The loads: name in the results, title, operation, how many.
const LOADS: [(&str, &str, Operation, u64); 3] = [
    ("threads-put", "put", Operation::Put, 100_000),
    ("threads-range", "linearizable read", Operation::Range, 200_000),
    (
        "threads-serializable",
        "serializable read",
        Operation::SerializableRange,
        200_000,
    ),
];

/// Measures the first system with each of these numbers of threads for clients, in turn, with `share` of
/// the operations.
pub fn run(bench: &mut Bench, rounds: u32, client_threads: &[u32], share: f64) -> Result<()> {
    for round in 1..=rounds {
        for &count in client_threads {
            eprintln!("round {round} of {rounds}: {count} threads for clients");
            let outcome = one(bench, round, count, share);
            bench.note(&format!("{count} threads in round {round}"), outcome);
            bench.save()?;
        }
    }
    Ok(())
}

fn one(bench: &mut Bench, round: u32, client_threads: u32, share: f64) -> Result<()> {
    let system = bench.systems[0].clone();
    let begun = Instant::now();
    let flag = format!("--client-threads={client_threads}");
    let mut cluster = Cluster::start_with(&system, NODES, &bench.dir, &[&flag])?;
    bench.probe.first_answer(&cluster.endpoints(), Ask::Put, begun)?;
    scenario::preload(&cluster)?;
    scenario::idle_after_load(&mut cluster)?;
    // The kernel names the main thread after the first 15 bytes of the binary's file name.
    let file_name = system.binary.file_name().unwrap_or_default().to_string_lossy();
    let main_thread: String = file_name.chars().take(15).collect();
    for (name, title, operation, total) in LOADS {
        let leader = bench.probe.leader(&mut cluster)?;
        let load = Load {
            key_space: PRELOADED,
            seed: u64::from(round),
            ..Load::new(operation, Amount::Total((total as f64 * share) as u64))
        };
        let before = cluster.usage()?;
        let asked = &cluster.load_urls(leader)[..1];
        let report = bench
            .generator
            .run(&load, asked, &bench.dir)?
            .without_failures()?;
        let now = cluster.usage()?;
        let spent = now[leader].since(&before[leader]);
        let mut sample = Sample::new(&system.name, name, round).with("cpu", spent.cpu_us / report.total);
        sample.x = Some(client_threads.into());
        for (thread, us) in now[leader].busiest(&before[leader]) {
            let thread = if thread == main_thread { QUORATE } else { &thread };
            sample = sample.with(&format!("thread {thread}"), us / report.total);
        }
        let figures = sample.figures.iter().filter(|(_, us)| **us >= 0.05);
        let figures: Vec<String> = figures.map(|(name, us)| format!("{name} {us:.2}")).collect();
        eprintln!(
            "  {title:<18} {:>8.0}/s  {}",
            report.throughput,
            figures.join(", ")
        );
        bench.add(sample);
    }
    cluster.stop()
}

/// Microseconds an operation on the busiest thread of each name, and of the whole leader: medians.
pub fn table(results: &Results) -> Table {
    let threads: BTreeSet<&String> = results
        .samples
        .iter()
        .filter(|sample| LOADS.iter().any(|(name, ..)| sample.scenario == *name))
        .flat_map(|sample| sample.figures.keys().filter(|name| name.starts_with("thread ")))
        .collect();
    let mut header = vec!["operation", "client threads", "all threads"];
    header.extend(threads.iter().map(|name| &name["thread ".len()..]));
    let mut table = Table::new(&header);
    for (scenario, title, ..) in LOADS {
        for (count, cpu) in results.line(QUORATE, scenario, "cpu") {
            let mut row = vec![title.to_owned(), count.to_string(), number(cpu)];
            row.extend(threads.iter().map(|name| {
                let line = results.line(QUORATE, scenario, name);
                let here = line.into_iter().find(|(x, _)| *x == count);
                here.map_or("-".to_owned(), |(_, us)| number(us))
            }));
            table.row(row);
        }
    }
    table
}
