//! Every measurement that docs/performance.md shows, sized to take about half an hour on two cores. Each part
//! has its own result file, so parts can be repeated. The page states these sizes; change both together.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};

use crate::options::{Bench, Common};
use crate::results::Results;
use crate::{
    failover, filled, growth, kubernetes, lists, many, peers, rates, rounds, scenario, space, sweep, threads,
};

/// The share of each workload's default number of operations.
const SHARE: f64 = 0.4;
/// The workloads that are repeated with TLS.
const OVER_TLS: [&str; 5] = [
    "put-100",
    "put-1",
    "range-100",
    "serializable-100",
    "connect-1000",
];

/// A part of the run. They run in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    Lists,
    Rates,
    Kubernetes,
    ValueSize,
    Workloads,
    Tls,
    Failover,
    Filled,
    Many,
    Space,
    Threads,
    Core,
    Growth,
}

impl Part {
    fn name(self) -> String {
        let value = self.to_possible_value().expect("no part is hidden");
        value.get_name().to_owned()
    }

    fn file(self, dir: &Path) -> PathBuf {
        dir.join(format!("{}.json", self.name()))
    }
}

/// `checks/benchmarks/compare all`
#[derive(Clone, Debug, Args)]
#[command(after_help = "--out names a directory here [default: checks/benchmarks/target/results/all].")]
pub struct Options {
    /// Run or repeat only these parts, separated by commas
    #[arg(long, value_delimiter = ',', value_name = "PARTS")]
    only: Vec<Part>,
    /// Leave out these parts
    #[arg(long, value_delimiter = ',', value_name = "PARTS")]
    skip: Vec<Part>,
    /// Build everything that the run needs, and measure nothing
    #[arg(long)]
    build: bool,
    /// Use small sizes and single rounds, to test the setup; results go to checks/benchmarks/target/results/quick
    #[arg(long)]
    quick: bool,
    /// A binary of checks/benchmarks/core, instead of one built from the repository
    #[arg(long, value_name = "PATH")]
    core: Option<PathBuf>,
}

/// Where the parts' results go by default.
pub fn default_dir(quick: bool) -> PathBuf {
    let results = peers::repository().join("checks/benchmarks/target/results");
    results.join(if quick { "quick" } else { "all" })
}

/// The result files of all parts. Fails if one is missing.
pub fn files(dir: &Path) -> Result<Vec<PathBuf>> {
    let parts = Part::value_variants().iter();
    let missing = parts.clone().filter(|part| !part.file(dir).exists());
    let missing: Vec<String> = missing.map(|part| part.name()).collect();
    ensure!(
        missing.is_empty(),
        "{} is incomplete: run checks/benchmarks/compare all --only {}",
        dir.display(),
        missing.join(",")
    );
    Ok(parts.map(|part| part.file(dir)).collect())
}

/// Runs the chosen parts. A failed part does not stop the others, but fails the run.
pub fn run(common: &Common, options: &Options) -> Result<()> {
    let mut parts = Part::value_variants().to_vec();
    parts.retain(|part| {
        (options.only.is_empty() || options.only.contains(part)) && !options.skip.contains(part)
    });
    // Compiling would disturb a measurement, so all of it happens first.
    let template = common.bench("all")?;
    let mut core = options.core.clone();
    if core.is_none() && parts.contains(&Part::Core) {
        core = Some(peers::core()?);
    }
    if options.build {
        return Ok(());
    }
    let dir = common.out.clone().unwrap_or_else(|| default_dir(options.quick));
    let (begun, mut summary, mut failed) = (Instant::now(), Vec::new(), Vec::new());
    for part in parts {
        eprintln!("=== {}", part.name());
        let part_begun = Instant::now();
        // An interrupted part must not look complete to the report.
        let partial = part.file(&dir).with_extension("partial");
        let mut bench = template.fork(partial.clone())?;
        let outcome = measure(&mut bench, part, options.quick, core.as_deref());
        bench.note(&part.name(), outcome);
        bench.save()?;
        fs::rename(&partial, part.file(&dir)).with_context(|| partial.display().to_string())?;
        let mut line = format!(
            "=== {:<10} {}, total {}",
            part.name(),
            minutes(part_begun.elapsed()),
            minutes(begun.elapsed())
        );
        for failure in &bench.results.failures {
            line += &format!("\n  failed: {failure}");
        }
        if !bench.results.failures.is_empty() {
            failed.push(part.name());
        }
        eprintln!("{line}");
        summary.push(line);
    }
    println!("\n{}\nresults: {}", summary.join("\n"), dir.display());
    ensure!(
        failed.is_empty(),
        "parts failed; repeat them with --only {}",
        failed.join(",")
    );
    Ok(())
}

fn minutes(time: Duration) -> String {
    format!("{:>2}:{:02}", time.as_secs() / 60, time.as_secs() % 60)
}

fn measure(bench: &mut Bench, part: Part, quick: bool, core: Option<&Path>) -> Result<()> {
    let size = |full: u32, small: u32| if quick { small } else { full };
    let mut scenarios = scenario::all(if quick { 0.05 } else { SHARE });
    if !quick {
        // The headline workload keeps its full length, so that it includes flushes of the store.
        scenarios[0] = scenario::all(1.0).swap_remove(0);
    }
    match part {
        Part::Lists => {
            let plan = lists::Plan {
                size: size(1_000_000_000, 10_000_000).into(),
                value_size: 4 << 10,
                clients: size(30, 3),
                memory_limit: 512 << 20,
                no_limit_flag: false,
                json: false,
                timeout: 900,
            };
            lists::run(bench, &plan)
        }
        Part::Rates => {
            let plan = rates::Plan {
                rows: Vec::new(),
                seconds: size(3, 1).into(),
                rounds: size(3, 1),
                keys: scenario::PRELOADED,
                flags: Vec::new(),
            };
            rates::run(bench, &plan)
        }
        Part::Kubernetes => kubernetes::run(bench, &[size(5000, 100).into()], 30, size(20, 1)),
        Part::ValueSize => sweep::value_sizes(bench, if quick { 0.02 } else { 1.0 }),
        Part::Workloads => {
            // The floor appears only in the plot.
            for scenario in &mut scenarios {
                scenario.floor = scenario.is_plotted();
            }
            let floor = bench.floor()?;
            rounds::run(bench, Some(&floor), size(3, 1), &scenarios)
        }
        Part::Tls => {
            scenarios.retain(|scenario| OVER_TLS.contains(&scenario.name));
            bench.use_tls()?;
            rounds::run(bench, None, 1, &scenarios)
        }
        Part::Failover => failover::run(bench, size(3, 1)),
        Part::Filled => {
            let plan = filled::Plan {
                puts: size(250_000, 5000).into(),
                restarts: size(3, 1),
            };
            filled::run(bench, plan)
        }
        Part::Many if quick => many::run(bench, &["many-connections".into(), "many-returning".into()], 1.0),
        Part::Many => many::run(bench, &[], 4.0),
        Part::Space => space::run(bench, size(1 << 30, 256 << 20).into()),
        Part::Threads => threads::run(bench, 1, &[1, 2], if quick { 0.02 } else { 0.5 }),
        Part::Core => measure_core(bench, core.context("no binary for the core")?, size(9, 1)),
        Part::Growth => growth::run(
            bench,
            size(10_000_000, 200_000).into(),
            size(100_000, 2000).into(),
        ),
    }
}

fn measure_core(bench: &mut Bench, binary: &Path, rounds: u32) -> Result<()> {
    let output = Command::new(binary)
        .args(["-o", "json", "--rounds", &rounds.to_string()])
        .output()
        .with_context(|| binary.display().to_string())?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let core = Results::of_core(&serde_json::from_slice(&output.stdout)?)?;
    bench.results.samples.extend(core.samples);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_part_counts_as_missing() {
        let dir = std::env::temp_dir().join(format!("quorate-suite-{}", std::process::id()));
        for part in Part::value_variants() {
            Results::default().write(&part.file(&dir)).expect("written");
        }
        assert_eq!(files(&dir).expect("complete").len(), Part::value_variants().len());
        let file = Part::ValueSize.file(&dir);
        fs::rename(&file, file.with_extension("partial")).expect("renamed");
        let error = files(&dir).expect_err("incomplete").to_string();
        assert!(error.ends_with("--only value-size"), "{error}");
        fs::remove_dir_all(dir).expect("removed");
    }
}
