//! What clients notice while a cluster gives space back: the latency of puts in a full cluster, and again
//! after 90 % of its data was deleted and compacted, until every member's file has shrunk.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::load::{Amount, Load, Operation, Report};
use crate::options::Bench;
use crate::probe::Ask;
use crate::results::{QUORATE, Results, Sample};
use crate::rounds::NODES;
use crate::table::Table;

/// Bytes of a value that fills the cluster.
const VALUE: u64 = 64 << 10;
/// Keys that one request deletes, as a program that tidies up would.
const DELETED_AT_ONCE: u64 = 1000;
/// A file has shrunk when it has at most this many times the bytes of its content.
const SHRUNK: f64 = 1.3;
/// The p99 is taken over windows of this length.
const WINDOW_SECONDS: f64 = 4.0;
/// The file of a member must have shrunk after so long.
const PATIENCE: Duration = Duration::from_secs(900);

/// Fills the first system with so many bytes, and deletes most of them.
pub fn run(bench: &mut Bench, bytes: u64) -> Result<()> {
    let outcome = measure(bench, bytes);
    bench.note("quorate, space", outcome);
    bench.save()
}

fn measure(bench: &mut Bench, bytes: u64) -> Result<()> {
    let system = bench.systems[0].clone();
    let begun = Instant::now();
    let quota = format!("--quota-backend-bytes={}", 2 * bytes);
    let cluster = Cluster::start_with(&system, NODES, &bench.dir, &[&quota])?;
    bench.probe.first_answer(&cluster.endpoints(), Ask::Put, begun)?;
    let keys = bytes / VALUE;
    fill(bench, &cluster, keys)?;
    let mut sample = Sample::new(&system.name, "space", 1).with("bytes", bytes as f64);

    // What was put off while the cluster was filled ends first.
    puts(bench, &cluster)?;
    let quiet = puts(bench, &cluster)?.p99_ms()?;
    let full = sizes(bench, &cluster)?;
    eprintln!("  full: p99 {quiet:.2} ms, files and their content {full:?}");

    delete(bench, &cluster, keys / 10, keys)?;
    let begun = Instant::now();
    let mut during: Vec<f64> = Vec::new();
    loop {
        let report = puts(bench, &cluster)?;
        during.push(report.p99_ms()?);
        let (now, after) = (sizes(bench, &cluster)?, begun.elapsed());
        eprintln!(
            "  {:.0} s after the compaction: p99 {:.2} ms, longest gap {:.0} ms, {now:?}",
            after.as_secs_f64(),
            during[during.len() - 1],
            report.longest_gap_ms
        );
        let ratio = now
            .iter()
            .map(|(file, content)| file / content)
            .fold(0.0, f64::max);
        if ratio <= SHRUNK {
            sample = sample
                .with("file_to_content", ratio)
                .with("seconds", after.as_secs_f64());
            break;
        }
        if after > PATIENCE {
            bail!("after {PATIENCE:?} a file still has {ratio:.2} times the bytes of its content");
        }
    }
    let worst = during.iter().copied().fold(0.0, f64::max);
    bench.add(sample.with("quiet_p99_ms", quiet).with("p99_ms", worst));
    cluster.stop()
}

/// The result as one row.
pub fn table(results: &Results) -> Table {
    let mut table = Table::new(&[
        "data, GiB",
        "put p99 before, ms",
        "highest put p99 during the rewrite, ms",
        "time until all files have shrunk, s",
    ]);
    if results.spread(QUORATE, "space", "bytes").is_some() {
        let figures = [
            ("bytes", 1 << 30),
            ("quiet_p99_ms", 1),
            ("p99_ms", 1),
            ("seconds", 1),
        ];
        table.row(
            figures
                .map(|(figure, unit)| results.cell(QUORATE, "space", figure, unit.into()))
                .into(),
        );
    }
    table
}

fn fill(bench: &Bench, cluster: &Cluster, keys: u64) -> Result<()> {
    let load = Load {
        clients: 50,
        value_size: VALUE,
        key_space: keys,
        sequential: true,
        ..Load::new(Operation::Put, Amount::Total(keys))
    };
    let report = bench.generator.run(&load, &cluster.load_urls(0), &bench.dir)?;
    report.without_failures()?;
    Ok(())
}

/// Small puts at a steady rate, to keys that nothing deletes.
fn puts(bench: &Bench, cluster: &Cluster) -> Result<Report> {
    let load = Load::steady_puts(WINDOW_SECONDS);
    // Their names are longer than those of the large values, so that no large one is replaced.
    let running =
        bench
            .generator
            .start_with(&load, &cluster.load_urls(0), &bench.dir, &["--key-size", "9"])?;
    running.finish()?.without_failures()
}

/// Deletes the keys from one number up to another, and compacts their history.
fn delete(bench: &Bench, cluster: &Cluster, from: u64, to: u64) -> Result<()> {
    let mut revision = 0;
    let mut at = from;
    while at < to {
        let end = (at + DELETED_AT_ONCE).min(to);
        let deleted = ask(
            bench,
            cluster,
            &["del", &format!("{at:08}"), &format!("{end:08}")],
        )?;
        revision = deleted["header"]["revision"]
            .as_i64()
            .context("a deletion has a revision")?;
        at = end;
    }
    ask(bench, cluster, &["compaction", &revision.to_string()])?;
    Ok(())
}

/// Of each member: the bytes of its file, and those of the content.
fn sizes(bench: &Bench, cluster: &Cluster) -> Result<Vec<(f64, f64)>> {
    let members = ask(bench, cluster, &["endpoint", "status"])?;
    let members = members
        .as_array()
        .context("there is a status for each endpoint")?;
    let size = |member: &Value, name: &str| member["Status"][name].as_f64();
    members
        .iter()
        .map(|member| Some((size(member, "dbSize")?, size(member, "dbSizeInUse")?)))
        .collect::<Option<_>>()
        .context("a status has sizes")
}

/// What a command of `quorate` prints, in etcdctl's form.
fn ask(bench: &Bench, cluster: &Cluster, arguments: &[&str]) -> Result<Value> {
    let output = Command::new(&bench.generator.binary)
        .args(arguments)
        .args(["-w", "json", "--command-timeout", "60s", "--endpoints"])
        .arg(cluster.endpoints().join(","))
        .output()?;
    if !output.status.success() {
        bail!(
            "{arguments:?} failed: {}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
    serde_json::from_slice(&output.stdout).with_context(|| format!("{arguments:?} did not print JSON"))
}
