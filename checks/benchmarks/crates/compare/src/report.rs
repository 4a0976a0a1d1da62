//! What is made of the results: tables, and the generated parts of docs/performance.md and README.md.
//! Everything between a pair of markers there is written here; the text around the markers is left unchanged.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;

use crate::filled::PUTS_PER_KEY;
use crate::goals::{self, spread};
use crate::plots::{self, Plot};
use crate::results::{FLOOR, QUORATE, RAFT_RS, Results, TLS};
use crate::table::{Table, number};
use crate::{growth, headlines, kubernetes, lists, many, peers, rates, scenario, space, suite, threads};

/// `checks/benchmarks/compare report`
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Result files, of which later ones override earlier ones, or a directory with all parts of `all`
    /// [default: checks/benchmarks/target/results/all]
    #[arg(value_name = "PATH")]
    pub results: Vec<PathBuf>,
    /// The checkout whose README.md and docs are updated [default: this one]
    #[arg(long, value_name = "DIR")]
    pub repository: Option<PathBuf>,
    /// Only print, write nothing
    #[arg(long)]
    pub print: bool,
}

/// Prints the tables, and replaces the recorded results, the plots and the generated parts of the document.
pub fn run(options: &Options) -> Result<()> {
    let results = read(&files(options)?)?;
    let peer = only_peer(&results)?;
    println!("{}", goals::table(&results, peer).text());
    println!("{}", costs(&results, "").text());
    println!("{}", costs(&results, TLS).text());
    for (name, table) in details(&results, peer) {
        println!("{name}:\n{}", table.text());
    }
    if options.print {
        return Ok(());
    }
    let root = options.repository.clone().unwrap_or_else(peers::repository);
    write(&results, peer, &root)?;
    eprintln!("updated README.md and docs/performance.md in {}", root.display());
    Ok(())
}

fn files(options: &Options) -> Result<Vec<PathBuf>> {
    match &options.results[..] {
        [] => suite::files(&suite::default_dir(false)),
        [dir] if dir.is_dir() => suite::files(dir),
        files => Ok(files.to_vec()),
    }
}

/// Merges result files. Refuses those with failures, and those from different versions of a system.
fn read(files: &[PathBuf]) -> Result<Results> {
    let mut results = Results::default();
    for path in files {
        let (part, path) = (Results::read(path)?, path.display());
        ensure!(
            part.failures.is_empty(),
            "{path} has failures; fix their cause and repeat the run:\n  {}",
            part.failures.join("\n  ")
        );
        for (system, version) in &part.systems {
            let earlier = results.systems.get(system).unwrap_or(version);
            ensure!(
                earlier == version,
                "{path} is from {version}, other results are from {earlier}"
            );
        }
        results.take_in(part);
    }
    Ok(results)
}

fn only_peer(results: &Results) -> Result<&str> {
    match results.peers()[..] {
        [peer] => Ok(peer),
        ref peers => bail!("the results must be from one etcd release, not {peers:?}"),
    }
}

fn write(results: &Results, peer: &str, root: &Path) -> Result<()> {
    let (page, dir) = (root.join("docs/performance.md"), root.join("docs/performance"));
    let plots = plots::all(results, peer);
    let mut text = fs::read_to_string(&page).with_context(|| page.display().to_string())?;
    for (name, part) in parts(results, peer, &plots) {
        text = replaced(&text, name, &part).with_context(|| page.display().to_string())?;
    }
    let readme = updated_readme(results, peer, root).context("README.md")?;
    fs::write(root.join("README.md"), readme).context("README.md")?;
    results.write(&dir.join("results.json"))?;
    for entry in fs::read_dir(&dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "svg") {
            fs::remove_file(&path).with_context(|| path.display().to_string())?;
        }
    }
    for plot in &plots {
        let path = dir.join(plot.file);
        fs::write(&path, &plot.svg).with_context(|| path.display().to_string())?;
    }
    fs::write(&page, text).with_context(|| page.display().to_string())
}

fn updated_readme(results: &Results, peer: &str, root: &Path) -> Result<String> {
    let text = fs::read_to_string(root.join("README.md"))?;
    replaced(&text, "headlines", &headlines::table(results, peer).markdown())
}

/// The full tables of all measurements, which are printed but not part of the manual.
fn details(results: &Results, peer: &str) -> Vec<(&'static str, Table)> {
    let mut tables = vec![
        ("rates", rates::table(results, peer)),
        ("workloads", workloads(results, peer, "")),
        ("tls", workloads(results, peer, TLS)),
        ("value-size", value_size(results, peer)),
        ("filled", filled(results)),
        ("lists", lists::table(results)),
        ("gaps", gaps(results)),
        ("growth", growth::table(results, peer)),
        ("count", growth::count_table(results, peer)),
        ("kubernetes", kubernetes::table(results, peer)),
        ("many", many::table(results)),
        ("space", space::table(results)),
        ("threads", threads::table(results)),
    ];
    tables.retain(|(_, table)| !table.is_empty());
    tables
}

/// The generated parts and their names.
fn parts(results: &Results, peer: &str, plots: &[Plot]) -> Vec<(&'static str, String)> {
    let plots: String = plots
        .iter()
        .map(|plot| format!("- [{}](performance/{})\n", plot.caption, plot.file))
        .collect();
    let tables = [
        ("etcd", headlines::detailed_table(results, peer)),
        ("core", core(results)),
    ];
    let mut parts = vec![
        ("machine", measured(results)),
        ("plots", plots.trim_end().to_owned() + "\n"),
    ];
    parts.extend(tables.map(|(name, table)| {
        if table.is_empty() {
            (
                name,
                "The recorded results do not include this measurement.\n".to_owned(),
            )
        } else {
            (name, table.markdown())
        }
    }));
    parts
}

/// When and on which machine the results were measured.
fn measured(results: &Results) -> String {
    let versions: BTreeSet<String> = results
        .systems
        .iter()
        .filter(|(name, _)| *name != FLOOR)
        .map(|(_, version)| format!("`{version}`"))
        .collect();
    format!(
        "- Date: {}\n- Machine: {}\n- Reported versions: {}\n",
        results.taken,
        results.machine.line(),
        Vec::from_iter(versions).join(", ")
    )
}

/// The medians of one figure as `Quorate / peer`.
pub fn pair(results: &Results, peer: &str, scenario: &str, figure: &str) -> String {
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
        for system in results.system_names() {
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

/// Memory, disk space and restart times of a filled cluster.
pub fn filled(results: &Results) -> Table {
    let mut systems = results.system_names();
    systems.retain(|system| results.spread(system, "filled", "server_cpu_us").is_some());
    let puts = results
        .spread(QUORATE, "filled", "operations")
        .map_or(0.0, |puts| puts.median);
    let title = format!("after {puts} puts to {} keys", puts as u64 / PUTS_PER_KEY);
    let mut header = vec![title.as_str()];
    header.extend(&systems);
    let mut table = Table::new(&header);
    if systems.is_empty() {
        return table;
    }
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
        for system in results.system_names() {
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
        let text = fs::read_to_string(docs.join("performance.md")).expect("docs/performance.md");
        let peer = only_peer(&results).expect("one peer");
        let root = peers::repository();
        assert_eq!(
            updated_readme(&results, peer, &root).expect("its markers"),
            fs::read_to_string(root.join("README.md")).expect("README.md")
        );
        let plots = plots::all(&results, peer);
        for (name, part) in parts(&results, peer, &plots) {
            let updated = replaced(&text, name, &part).expect("its markers");
            assert!(
                updated == text,
                "`{name}` is out of date: run checks/benchmarks/compare report"
            );
        }
    }

    fn temporary_dir(name: &str) -> PathBuf {
        let dir = std::env::temp_dir().join(format!("quorate-report-{name}-{}", std::process::id()));
        fs::create_dir_all(dir.join("docs/performance")).expect("created");
        dir
    }

    fn tls_results() -> Results {
        let mut results = Results::default();
        for (system, cpu) in [(QUORATE, 50.0), ("etcd-9.9", 200.0)] {
            results.systems.insert(system.to_owned(), format!("{system} 1"));
            results
                .samples
                .push(Sample::new(system, "tls-put-100", 1).with("server_cpu_us", cpu));
        }
        results
    }

    #[test]
    fn results_with_failures_or_of_other_versions_are_refused() {
        let dir = temporary_dir("refused");
        let files = ["first.json", "second.json"].map(|name| dir.join(name));
        tls_results().write(&files[1]).expect("written");
        let merged = |first: &Results| {
            first.write(&files[0]).expect("written");
            read(&files)
        };
        assert!(merged(&tls_results()).is_ok());
        let mut failed = tls_results();
        failed
            .failures
            .push("quorate, tls-put-100: 1 of 9 operations failed".to_owned());
        assert!(merged(&failed).is_err());
        let mut older = tls_results();
        older.systems.insert(QUORATE.to_owned(), "quorate 0".to_owned());
        assert!(merged(&older).is_err());
        fs::remove_dir_all(dir).expect("removed");
    }

    #[test]
    fn a_report_leaves_nothing_of_the_previous_results() {
        let (root, dir) = (peers::repository(), temporary_dir("replaced"));
        for file in [
            "README.md",
            "docs/performance.md",
            "docs/performance/results.json",
            "docs/performance/cpu.svg",
        ] {
            fs::copy(root.join(file), dir.join(file)).expect("copied");
        }
        write(&tls_results(), "etcd-9.9", &dir).expect("written");
        let text = fs::read_to_string(dir.join("docs/performance.md")).expect("the page");
        // The tables outside the markers come from other programs.
        let generated = text.split("<!-- ").skip(1).filter(|it| !it.starts_with("end "));
        let generated: String = generated.collect();
        assert!(generated.contains("`etcd-9.9 1`"), "{generated}");
        assert!(!generated.contains("etcd 3."), "{generated}");
        assert!(!dir.join("docs/performance/cpu.svg").exists());
        assert_eq!(
            Results::read(&dir.join("docs/performance/results.json")).expect("read"),
            tls_results()
        );
        fs::remove_dir_all(dir).expect("removed");
    }

    #[test]
    fn measurements_outside_the_manual_are_printed() {
        let tables = details(&tls_results(), "etcd-9.9");
        let (_, tls) = tables.iter().find(|(name, _)| *name == "tls").expect("a table");
        let text = tls.markdown();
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
