//! What a put and a count cost with many keys, against 100,000. One cluster of each system grows from one to
//! the other.

use std::time::Instant;

use anyhow::{Result, ensure};
use etcd_client::{Client, GetOptions};

use crate::cluster::{Cluster, System};
use crate::dataset::Dataset;
use crate::goals::spread;
use crate::load::{Amount, Load, Operation};
use crate::options::Bench;
use crate::probe::{self, Ask};
use crate::results::{QUORATE, Results, Sample};
use crate::rounds::NODES;
use crate::table::Table;
use crate::{report, sweep};

/// Keys against which more of them are compared.
const SMALL: u64 = 100_000;
/// Both systems refuse writes over 2 GiB by default.
const QUOTA: &str = "--quota-backend-bytes=34359738368";
const MEMORY_LIMIT: &str = "--memory-limit";
/// The largest range that is counted, and how often it is counted.
const MAX_COUNTED: u64 = 1_000_000;
const COUNTS: u32 = 5;

/// Measures all systems over 100,000 keys, and over `keys` of them, with `puts` puts each.
pub fn run(bench: &mut Bench, keys: u64, puts: u64) -> Result<()> {
    for system in bench.systems.clone() {
        let outcome = one(bench, &system, keys, puts);
        bench.note(&format!("{}, growth", system.name), outcome);
        bench.save()?;
    }
    Ok(())
}

fn one(bench: &mut Bench, system: &System, keys: u64, puts: u64) -> Result<()> {
    let begun = Instant::now();
    let mut flags = vec![QUOTA];
    if system.has_flag(MEMORY_LIMIT)? {
        flags.extend([MEMORY_LIMIT, "1GiB"]);
    }
    eprintln!("{} {}", system.name, flags.join(" "));
    let mut cluster = Cluster::start_with(system, NODES, &bench.dir, &flags)?;
    bench.probe.first_answer(&cluster.endpoints(), Ask::Put, begun)?;
    let (mut there, mut cpu) = (0, Vec::new());
    for wanted in [SMALL, keys] {
        eprintln!("growth to {wanted} keys: {}", system.name);
        let (before, filling) = (cluster.usage()?, Instant::now());
        Dataset::DEFAULT.write(&cluster.endpoints(), there..wanted)?;
        eprintln!(
            "  written in {:.0} s with {:.1} s of server CPU",
            filling.elapsed().as_secs_f64(),
            cluster.spent(&before)?.cpu_us / 1e6
        );
        there = wanted;
        let load = Load {
            key_space: wanted,
            ..Load::new(Operation::Put, Amount::Total(puts))
        };
        let sample = sweep::sample(bench, &mut cluster, "growth", wanted as f64, &load)?;
        let memory = cluster.memory(0)?;
        cpu.extend(sample.figures.get("server_cpu_us").copied());
        let sample = sample.with("anonymous_bytes", memory.anonymous);
        bench.add(sample.with("resident_bytes", memory.resident));
        count(bench, &mut cluster, wanted.min(MAX_COUNTED))?;
        bench.save()?;
    }
    if let [small, large] = cpu[..] {
        bench.add(Sample::new(&system.name, "grown", 1).with("cpu_ratio", large / small));
    }
    cluster.stop()
}

/// Counts the first `keys` keys at the leader, with one sample per request.
fn count(bench: &mut Bench, cluster: &mut Cluster, keys: u64) -> Result<()> {
    let leader = cluster.endpoints().swap_remove(bench.probe.leader(cluster)?);
    let runtime = probe::runtime()?;
    let mut client = runtime.block_on(Client::connect([leader], None))?;
    let options = GetOptions::new()
        .with_range(Dataset::DEFAULT.key(keys))
        .with_count_only();
    for round in 1..=COUNTS {
        let (before, begun) = (cluster.usage()?, Instant::now());
        let response = runtime.block_on(client.get(Dataset::DEFAULT.key(0), Some(options.clone())))?;
        let ms = begun.elapsed().as_secs_f64() * 1000.0;
        let counted = response.count();
        ensure!(
            u64::try_from(counted) == Ok(keys),
            "counted {counted} of {keys} keys"
        );
        let mut sample = Sample::new(&cluster.system().name, "count", round)
            .with("ms", ms)
            .with("server_cpu_us", cluster.spent(&before)?.cpu_us);
        if round == 1 {
            sample = sample.with("first_ms", ms);
        }
        sample.x = Some(keys as f64);
        bench.add(sample);
    }
    Ok(())
}

/// The cost of a put, with one row per number of keys and system.
pub fn table(results: &Results, peer: &str) -> Table {
    let mut table = Table::new(&[
        "keys",
        "system",
        "server CPU µs/put",
        "CPU ratio",
        "op/s",
        "p50 ms",
        "p99 ms",
        "resident memory per member, MiB",
    ]);
    for (keys, _) in results.line(QUORATE, "growth", "server_cpu_us") {
        let at = results.at(keys);
        for system in results.system_names() {
            if at.spread(system, "growth", "server_cpu_us").is_none() {
                continue;
            }
            let cell = |figure| at.cell(system, "growth", figure, 1.0);
            let ratio = at.ratio(system, peer, "growth", "server_cpu_us");
            table.row(vec![
                keys.to_string(),
                system.to_owned(),
                cell("server_cpu_us"),
                spread(ratio.filter(|_| system != peer)),
                cell("throughput"),
                cell("p50_ms"),
                cell("p99_ms"),
                at.cell(system, "growth", "resident_bytes", f64::from(1 << 20)),
            ]);
        }
    }
    table
}

/// The cost of a count, with one row per number of keys counted.
pub fn count_table(results: &Results, peer: &str) -> Table {
    let mut table = Table::new(&[
        "keys counted",
        "first count, ms",
        "latency, ms",
        "server CPU, µs",
        "CPU ratio",
    ]);
    for (keys, _) in results.line(QUORATE, "count", "ms") {
        let at = results.at(keys);
        table.row(vec![
            keys.to_string(),
            report::pair(&at, peer, "count", "first_ms"),
            report::pair(&at, peer, "count", "ms"),
            report::pair(&at, peer, "count", "server_cpu_us"),
            spread(at.ratio(QUORATE, peer, "count", "server_cpu_us")),
        ]);
    }
    table
}
