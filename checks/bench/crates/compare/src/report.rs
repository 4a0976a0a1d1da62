//! What is made of the results: tables, and the generated parts of docs/performance.md. Everything between a
//! pair of markers there is written here; the text around the markers is left unchanged.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Args;

use crate::goals::{self, spread};
use crate::peers;
use crate::plots::{self, Plot};
use crate::results::{FLOOR, QUORATE, RAFT_RS, Results, TLS};
use crate::table::{Table, number};
use crate::{kubernetes, many, scenario, threads};

/// `checks/bench/compare report`
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Results to take in, the later ones over the earlier [default: docs/performance/results.json and all of
    /// checks/bench/target/results]
    #[arg(value_name = "FILE")]
    pub results: Vec<PathBuf>,
    /// The system to compare Quorate with
    #[arg(long, default_value = "etcd-3.6")]
    pub peer: String,
    /// Where `performance.md` is and the directory `performance` beside it [default: docs]
    #[arg(long, value_name = "DIR")]
    pub docs: Option<PathBuf>,
    /// Only print, write nothing
    #[arg(long)]
    pub print: bool,
}

/// Takes all results together; prints the tables; writes plots, the results and the generated parts of the
/// document.
pub fn run(options: &Options) -> Result<()> {
    let docs = options
        .docs
        .clone()
        .unwrap_or_else(|| peers::repository().join("docs"));
    let kept = docs.join("performance/results.json");
    let kept_tls = docs.join("performance/tls.json");
    // Those over TLS may come from another machine.
    let (mut results, mut over_tls) = (Results::default(), Results::default());
    for path in files(options, &[&kept, &kept_tls])? {
        let read = Results::read(&path)?;
        match read.is_over_tls() {
            true => over_tls.take_in(read),
            false => results.take_in(read),
        }
    }
    if results.samples.is_empty() {
        bail!("there are no results yet: run checks/bench/compare and checks/bench/failover first");
    }
    println!("{}", goals::table(&results.with(&over_tls), &options.peer).text());
    println!("{}", costs(&results, "").text());
    println!("{}", costs(&over_tls, TLS).text());
    println!("{}", gaps(&results).text());
    if options.print {
        return Ok(());
    }
    let plots = plots::all(&results, &options.peer);
    results.write(&kept)?;
    if !over_tls.samples.is_empty() {
        over_tls.write(&kept_tls)?;
    }
    for plot in &plots {
        let path = docs.join("performance").join(plot.file);
        fs::write(&path, &plot.svg).with_context(|| path.display().to_string())?;
    }
    let path = docs.join("performance.md");
    let mut text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    for (name, part) in parts(&results, &over_tls, &options.peer, &plots) {
        text = replaced(&text, name, &part).with_context(|| path.display().to_string())?;
    }
    fs::write(&path, text).with_context(|| path.display().to_string())?;
    eprintln!(
        "written: {} and {} plots beside {}",
        path.display(),
        plots.len(),
        kept.display()
    );
    Ok(())
}

fn files(options: &Options, kept: &[&Path]) -> Result<Vec<PathBuf>> {
    if !options.results.is_empty() {
        return Ok(options.results.clone());
    }
    let mut all = Vec::new();
    let dir = peers::repository().join("checks/bench/target/results");
    if dir.exists() {
        for entry in fs::read_dir(&dir)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "json") {
                all.push(path);
            }
        }
    }
    all.sort();
    let kept = kept.iter().filter(|path| path.exists());
    Ok(kept.map(|path| path.to_path_buf()).chain(all).collect())
}

/// The generated parts and their names.
fn parts(results: &Results, over_tls: &Results, peer: &str, plots: &[Plot]) -> Vec<(&'static str, String)> {
    let plots: String = plots
        .iter()
        .map(|plot| format!("![{}](performance/{})\n\n", plot.caption, plot.file))
        .collect();
    vec![
        ("machine", measured(results)),
        ("workloads", workloads(results, peer, "").markdown()),
        ("tls", tls(over_tls, peer)),
        ("value-size", value_size(results, peer).markdown()),
        ("filled", filled(results).markdown()),
        ("gaps", gaps(results).markdown()),
        ("growth", growth(results).markdown()),
        ("kubernetes", kubernetes::table(results).markdown()),
        ("many", many::table(results).markdown()),
        ("threads", threads::table(results).markdown()),
        ("core", core(results).markdown()),
        ("failures", failures(&[results, over_tls])),
        ("plots", plots.trim_end().to_owned() + "\n"),
    ]
}

/// When and on which machine the results were measured.
fn measured(results: &Results) -> String {
    let versions: Vec<String> = results
        .systems
        .iter()
        .filter(|(name, _)| *name != FLOOR)
        .map(|(_, version)| format!("`{version}`"))
        .collect();
    format!(
        "- Date: {}\n- Machine: {}\n- Reported versions: {}\n",
        results.taken,
        results.machine.line(),
        versions.join(", ")
    )
}

/// The runs that produced no figures because requests failed.
fn failures(all: &[&Results]) -> String {
    let list: String = all
        .iter()
        .flat_map(|results| &results.failures)
        .map(|failure| format!("- `{failure}`\n"))
        .collect();
    if list.is_empty() {
        "None.\n".to_owned()
    } else {
        list
    }
}

/// The workloads over TLS, with the machine that they ran on.
fn tls(results: &Results, peer: &str) -> String {
    if results.samples.is_empty() {
        return "There are no current measurements with TLS.\n".to_owned();
    }
    measured(results) + "\n" + &workloads(results, peer, TLS).markdown()
}

/// The medians of one figure as `Quorate / peer`.
fn pair(results: &Results, peer: &str, scenario: &str, figure: &str) -> String {
    let medians = [QUORATE, peer].map(|system| results.spread(system, scenario, figure));
    if medians.iter().all(Option::is_none) {
        return "-".to_owned();
    }
    medians
        .map(|found| found.map_or("-".to_owned(), |spread| number(spread.median)))
        .join(" / ")
}

/// An empty table for the rows that [`comparison_row`] returns.
fn comparison(subject: &str) -> Table {
    Table::new(&[
        subject,
        "server CPU µs/op",
        "CPU ratio",
        "op/s",
        "p50 ms",
        "p99 ms",
        "disk bytes/op",
    ])
}

fn comparison_row(results: &Results, peer: &str, scenario: &str, title: &str) -> Vec<String> {
    let both = |figure| pair(results, peer, scenario, figure);
    vec![
        title.to_owned(),
        both("server_cpu_us"),
        spread(results.ratio(QUORATE, peer, scenario, "server_cpu_us")),
        both("throughput"),
        both("p50_ms"),
        both("p99_ms"),
        both("written_bytes"),
    ]
}

/// One row per measured scenario. `prefix` is [`TLS`] for those over TLS.
fn workloads(results: &Results, peer: &str, prefix: &str) -> Table {
    let mut table = comparison("workload");
    for scenario in scenario::all(1.0) {
        let name = format!("{prefix}{}", scenario.name);
        if results.samples.iter().any(|sample| sample.scenario == name) {
            table.row(comparison_row(results, peer, &name, scenario.title));
        }
    }
    table
}

/// One row per value size that was measured for either system.
fn value_size(results: &Results, peer: &str) -> Table {
    const SCENARIO: &str = "by-value-size";
    let sizes: BTreeSet<u64> = [QUORATE, peer]
        .iter()
        .flat_map(|system| results.line(system, SCENARIO, "server_cpu_us"))
        .map(|(bytes, _)| bytes as u64)
        .collect();
    let mut table = comparison("value size");
    for bytes in sizes {
        let title = if bytes < 1024 {
            format!("{bytes} B")
        } else {
            format!("{} KiB", bytes / 1024)
        };
        table.row(comparison_row(&results.at(bytes as f64), peer, SCENARIO, &title));
    }
    table
}

/// The Raft algorithm alone, compared with raft-rs.
fn core(results: &Results) -> Table {
    const FIGURE: &str = "proposals_per_second";
    let mut table = Table::new(&["batch size", "proposals/s, Quorate / raft-rs", "ratio"]);
    let batches: BTreeSet<u64> = results
        .samples
        .iter()
        .filter_map(|sample| sample.scenario.strip_prefix("core-")?.parse().ok())
        .collect();
    for batch in batches {
        let scenario = format!("core-{batch}");
        table.row(vec![
            batch.to_string(),
            pair(results, RAFT_RS, &scenario, FIGURE),
            spread(results.ratio(QUORATE, RAFT_RS, &scenario, FIGURE)),
        ]);
    }
    table
}

/// The text with everything between the markers `<!-- NAME -->` and `<!-- end NAME -->` replaced.
fn replaced(text: &str, name: &str, part: &str) -> Result<String> {
    let (begin, end) = (format!("<!-- {name} -->\n"), format!("<!-- end {name} -->"));
    let (before, rest) = text
        .split_once(&begin)
        .with_context(|| format!("there is no line {}", begin.trim()))?;
    let (_, after) = rest
        .split_once(&end)
        .with_context(|| format!("there is no {end} after {}", begin.trim()))?;
    Ok(format!("{before}{begin}\n{part}\n{end}{after}"))
}

/// Our system, the peers, the floor: those that the results know.
fn systems(results: &Results) -> Vec<&str> {
    let mut all = vec![QUORATE];
    all.extend(results.peers());
    all.push(FLOOR);
    all.retain(|system| results.systems.contains_key(*system));
    all
}

/// All scenarios with all systems' figures: medians, without ratios. `prefix` is [`TLS`] for those over TLS.
pub fn costs(results: &Results, prefix: &str) -> Table {
    const FIGURES: [(&str, &str); 8] = [
        ("server CPU µs/op", "server_cpu_us"),
        ("client CPU µs/op", "client_cpu_us"),
        ("op/s", "throughput"),
        ("p50 ms", "p50_ms"),
        ("p99 ms", "p99_ms"),
        ("p99.9 ms", "p999_ms"),
        ("bytes written/op", "written_bytes"),
        ("sleeps/op", "sleeps"),
    ];
    let mut header = vec!["scenario", "system"];
    header.extend(FIGURES.iter().map(|(title, _)| *title));
    let mut table = Table::new(&header);
    for scenario in scenario::all(1.0) {
        let name = format!("{prefix}{}", scenario.name);
        for system in systems(results) {
            if results.spread(system, &name, "server_cpu_us").is_none() {
                continue;
            }
            let mut row = vec![scenario.title.to_owned(), system.to_owned()];
            row.extend(FIGURES.iter().map(|(_, figure)| {
                let found = results.spread(system, &name, figure);
                found.map_or("-".to_owned(), |spread| number(spread.median))
            }));
            table.row(row);
        }
    }
    table
}

/// After 500,000 puts.
pub fn filled(results: &Results) -> Table {
    let mut systems = systems(results);
    systems.retain(|system| results.spread(system, "filled", "server_cpu_us").is_some());
    let mut header = vec!["after 500,000 puts to 100,000 keys"];
    header.extend(&systems);
    let mut table = Table::new(&header);
    let mib = 1024.0 * 1024.0;
    for (title, scenario, figure, unit) in [
        ("server CPU per put, µs", "filled", "server_cpu_us", 1.0),
        ("puts/s, 1000 clients", "filled", "throughput", 1.0),
        (
            "bytes written per put, all members",
            "filled",
            "written_bytes",
            1.0,
        ),
        (
            "anonymous memory of the leader, MiB",
            "filled",
            "leader_anonymous_bytes",
            mib,
        ),
        (
            "file-backed memory of the leader, MiB",
            "filled",
            "leader_file_bytes",
            mib,
        ),
        ("disk space, all members, MiB", "filled", "bytes_on_disk", mib),
        ("restart of one member, ms", "restart-one", "ms", 1.0),
        ("restart of all members, ms", "restart-all", "ms", 1.0),
        ("CPU of three idle members, cores", "idle", "cores", 1.0),
    ] {
        let mut row = vec![title.to_owned()];
        row.extend(systems.iter().map(|system| {
            spread(
                results
                    .spread(system, scenario, figure)
                    .map(|spread| spread.over(unit)),
            )
        }));
        table.row(row);
    }
    table
}

/// Gaps in service.
pub fn gaps(results: &Results) -> Table {
    let mut table = Table::new(&[
        "longest time without a successful write, ms",
        "system",
        "median",
        "worst",
        "trials",
    ]);
    for (title, scenario, figure) in [
        ("kill -9 of the leader", "failover-kill", "longest_gap_ms"),
        ("SIGTERM of the leader", "failover-term", "longest_gap_ms"),
        ("cluster start to first write", "failover-kill", "start_ms"),
    ] {
        for system in systems(results) {
            let Some(found) = results.spread(system, scenario, figure) else {
                continue;
            };
            table.row(vec![
                title.to_owned(),
                system.to_owned(),
                number(found.median),
                number(found.max),
                found.count.to_string(),
            ]);
        }
    }
    table
}

/// CPU per put by the number of keys that are there.
fn growth(results: &Results) -> Table {
    let mut table = Table::new(&[
        "keys",
        "system",
        "server CPU µs/put",
        "op/s",
        "p99 ms",
        "relative CPU",
        "anonymous memory per member, MiB",
    ]);
    for system in systems(results) {
        let line = |figure| results.line(system, "growth", figure);
        let cpu = line("server_cpu_us");
        for (k, &(keys, us)) in cpu.iter().enumerate() {
            let at = |figure, unit| {
                let point = line(figure).get(k).copied();
                point.map_or("-".to_owned(), |(_, value)| number(value / unit))
            };
            table.row(vec![
                format!("{keys}"),
                system.to_owned(),
                number(us),
                at("throughput", 1.0),
                at("p99_ms", 1.0),
                number(us / cpu[0].1),
                at("anonymous_bytes", (1 << 20) as f64),
            ]);
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::Sample;

    #[test]
    fn only_what_is_between_the_markers_changes() {
        let text = "a\n<!-- goals -->\nold\n<!-- end goals -->\nb\n";
        let new = replaced(text, "goals", "| new |\n").expect("markers");
        assert_eq!(new, "a\n<!-- goals -->\n\n| new |\n\n<!-- end goals -->\nb\n");
        assert_eq!(replaced(&new, "goals", "| new |\n").expect("markers"), new);
        assert!(replaced(text, "plots", "").is_err());
        assert!(replaced("<!-- goals -->\n", "goals", "").is_err());
    }

    #[test]
    fn the_document_matches_the_recorded_results() {
        let docs = peers::repository().join("docs");
        let results = Results::read(&docs.join("performance/results.json")).expect("recorded results");
        let tls_path = docs.join("performance/tls.json");
        let over_tls = if tls_path.exists() {
            Results::read(&tls_path).expect("recorded TLS results")
        } else {
            Results::default()
        };
        let text = fs::read_to_string(docs.join("performance.md")).expect("docs/performance.md");
        let plots = plots::all(&results, "etcd-3.6");
        for (name, part) in parts(&results, &over_tls, "etcd-3.6", &plots) {
            let updated = replaced(&text, name, &part).expect("its markers");
            assert!(
                updated == text,
                "`{name}` is out of date: run checks/bench/compare report"
            );
        }
    }

    #[test]
    fn tls_results_are_shown_once_they_exist() {
        let mut results = Results::default();
        assert!(tls(&results, "etcd-3.6").contains("no current measurements"));
        for (system, cpu) in [(QUORATE, 50.0), ("etcd-3.6", 200.0)] {
            results
                .samples
                .push(Sample::new(system, "tls-put-100", 1).with("server_cpu_us", cpu));
        }
        let text = tls(&results, "etcd-3.6");
        assert!(
            text.contains("| put, 100 clients | 50.0 / 200 | 0.25 | - |"),
            "{text}"
        );
    }

    #[test]
    fn tables_have_medians() {
        let mut results = Results::default();
        results.systems.insert(QUORATE.to_owned(), String::new());
        for (round, cpu) in [(1, 50.0), (2, 60.0), (3, 40.0)] {
            results
                .samples
                .push(Sample::new(QUORATE, "put-100", round).with("server_cpu_us", cpu));
            results
                .samples
                .push(Sample::new(QUORATE, "failover-kill", round).with("longest_gap_ms", cpu));
        }
        assert!(costs(&results, "").text().contains("50.0"));
        let gaps = gaps(&results).text();
        assert!(gaps.contains("50.0") && gaps.contains("60.0"), "{gaps}");
    }
}
