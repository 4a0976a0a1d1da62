//! How a host grows with its number of groups: creation, idle resources and, for Quorate, failover and restart.
//! A resource is reported for the host that uses the most of it.

use std::fs;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result};
use rustix::process::Signal;

use crate::cluster::{Cluster, HOSTS, Setup};
use crate::options::{Options, Part};
use crate::process::{Memory, blocks};
use crate::table::{Table, number};
use crate::watch;

const MIB: f64 = 1024.0 * 1024.0;
const VICTIM: usize = 0;
const SURVIVORS: [usize; 2] = [1, 2];

/// The results for one number of groups, in the order of measurement. A failed case keeps those that it has.
#[derive(Default)]
struct Column(Vec<(&'static str, String)>);

impl Column {
    fn add(&mut self, name: &'static str, value: String) {
        eprintln!("  {name}: {value}");
        self.0.push((name, value));
    }

    fn add_time(&mut self, name: &'static str, since: Instant) {
        self.add(name, number(since.elapsed().as_secs_f64()));
    }

    fn cell(&self, name: &str) -> String {
        let found = self.0.iter().find(|(row, _)| *row == name);
        found.map_or("–", |(_, value)| value).to_owned()
    }
}

/// Prints a table for each system. Returns whether Quorate completed every case; a size that dragonboat does not
/// manage within the limits is a result.
pub fn run(setup: &Setup) -> bool {
    let options = &setup.options;
    let sizes = options.groups(Part::Scale);
    let mut passed = true;
    for &system in &options.systems {
        let (mut columns, mut notes) = (Vec::new(), Vec::new());
        for &groups in sizes {
            eprintln!("{system}, {groups} groups");
            let mut column = Column::default();
            let result = Cluster::with(setup, Part::Scale, system, groups, |cluster| {
                let result = measure(cluster, options, &mut column);
                column.add("peak threads", cluster.peaks.threads().to_string());
                column.add("peak memory, MiB", number(cluster.peaks.mebibytes()));
                result
            });
            if let Err(error) = result {
                notes.push(format!("- {groups} groups failed: {error:#}."));
                passed &= !system.is_quorate();
            }
            columns.push(column);
        }
        println!(
            "\n{}",
            table(&format!("{system}, per host"), sizes, &columns).markdown()
        );
        notes.iter().for_each(|note| println!("{note}"));
    }
    passed
}

fn table(title: &str, sizes: &[u64], columns: &[Column]) -> Table {
    let sizes: Vec<String> = sizes.iter().map(|groups| format!("{groups} groups")).collect();
    let header: Vec<&str> = [title]
        .into_iter()
        .chain(sizes.iter().map(String::as_str))
        .collect();
    let mut table = Table::new(&header);
    let longest = columns.iter().max_by_key(|column| column.0.len());
    for &(name, _) in longest.iter().flat_map(|column| &column.0) {
        let cells = columns.iter().map(|column| column.cell(name));
        table.row([name.to_owned()].into_iter().chain(cells).collect());
    }
    table
}

fn measure(cluster: &mut Cluster, options: &Options, column: &mut Column) -> Result<()> {
    let begun = Instant::now();
    cluster.ask_all("create")?;
    column.add_time("create all groups, s", begun);
    cluster.touch(&HOSTS)?;
    column.add_time("create and write to all groups, s", begun);
    cluster.await_even_leaders()?;
    idle(cluster, options, column)?;
    if cluster.system.is_quorate() {
        faults(cluster, options, column)?;
    }
    Ok(())
}

fn idle(cluster: &mut Cluster, options: &Options, column: &mut Column) -> Result<()> {
    cluster.pause(options.settle(cluster.system))?;
    let (begun, before) = (Instant::now(), cluster.usage()?);
    cluster.pause(options.idle)?;
    let cpu = cluster.cpu_since(&before)?;
    let window = begun.elapsed().as_secs_f64() * 1e6;

    let threads =
        highest(|host| Ok(watch::threads(cluster.pid(host)).context("the host has ended")? as f64))?;
    column.add("idle threads", threads.to_string());
    let descriptors = highest(|host| Ok(descriptors(cluster.pid(host))? as f64))?;
    column.add("descriptors besides log segments", descriptors.to_string());
    let memory = highest(|host| Ok(Memory::of(cluster.pid(host))?.resident))?;
    column.add("idle memory, MiB", number(memory / MIB));
    let cpu = highest(|host| Ok(cpu[host]))?;
    column.add("idle CPU, % of a core", number(100.0 * cpu / window));
    let disk = highest(|host| Ok(blocks(&cluster.data(host))? as f64))?;
    column.add("disk, MiB", number(disk / MIB));
    if cluster.system.is_quorate() {
        let asleep = cluster.count("asleep")?.into_iter().min().unwrap_or(0);
        column.add("replicas asleep", asleep.to_string());
    }
    Ok(())
}

/// Each step begins with an idle cluster. The times include the writes, so the first step has no fault.
fn faults(cluster: &mut Cluster, options: &Options, column: &mut Column) -> Result<()> {
    let settle = options.settle(cluster.system);
    let begun = Instant::now();
    cluster.touch(&SURVIVORS)?;
    column.add_time("all groups written, without a fault, s", begun);

    cluster.pause(settle)?;
    let begun = Instant::now();
    cluster.signal(VICTIM, Signal::KILL)?;
    cluster.touch(&SURVIVORS).context("after SIGKILL")?;
    column.add_time("all groups written after `kill -9`, s", begun);

    cluster.pause(settle)?;
    let begun = Instant::now();
    cluster.restart(VICTIM)?;
    cluster.touch(&[VICTIM]).context("after the restart")?;
    column.add_time(
        "restart, until all groups are written through that host, s",
        begun,
    );
    cluster.await_even_leaders().context("after the restart")?;
    column.add_time("restart, until the leaders are even, s", begun);

    cluster.pause(settle)?;
    let begun = Instant::now();
    cluster.signal(VICTIM, Signal::STOP)?;
    cluster.touch(&SURVIVORS).context("after SIGSTOP")?;
    column.add_time("all groups written after SIGSTOP, s", begun);

    let begun = Instant::now();
    cluster.signal(VICTIM, Signal::CONT)?;
    cluster.touch(&[VICTIM]).context("after SIGCONT")?;
    cluster.await_even_leaders().context("after SIGCONT")?;
    column.add_time(
        "SIGCONT, until all groups are written and the leaders even, s",
        begun,
    );
    Ok(())
}

fn highest(of: impl Fn(usize) -> Result<f64>) -> Result<f64> {
    HOSTS
        .into_iter()
        .try_fold(0.0, |most: f64, host| Ok(most.max(of(host)?)))
}

fn descriptors(pid: u32) -> Result<usize> {
    let mut count = 0;
    for entry in fs::read_dir(format!("/proc/{pid}/fd"))? {
        // A descriptor may be closed after the listing.
        count += usize::from(fs::read_link(entry?.path()).is_ok_and(|target| !is_log_segment(&target)));
    }
    Ok(count)
}

/// Quorate's `wal-NUMBER`, and the `NUMBER.log` and `NUMBER.sst` of dragonboat's log store.
fn is_log_segment(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let number = (name.strip_prefix("wal-"))
        .or_else(|| name.strip_suffix(".log"))
        .or_else(|| name.strip_suffix(".sst"));
    number.is_some_and(|number| u64::from_str_radix(number, 16).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_log_segments_are_left_out_of_the_descriptors() {
        for segment in ["/d/wal-000000000000001f", "/d/000002.log", "/d/000007.sst"] {
            assert!(is_log_segment(Path::new(segment)), "{segment}");
        }
        for other in ["/d/wal-prepare", "/d/host-1.log", "/d/LOCK", "socket:[7]"] {
            assert!(!is_log_segment(Path::new(other)), "{other}");
        }
    }

    #[test]
    fn a_failed_case_keeps_its_results_in_the_right_rows() {
        let column = |cells: &[(&'static str, &str)]| {
            Column(
                cells
                    .iter()
                    .map(|&(name, value)| (name, value.to_owned()))
                    .collect(),
            )
        };
        let columns = [column(&[("peak", "9")]), column(&[("idle", "1"), ("peak", "2")])];
        assert_eq!(
            table("x", &[3, 4], &columns).markdown(),
            "| x | 3 groups | 4 groups |\n| --- | --- | --- |\n| idle | – | 1 |\n| peak | 9 | 2 |\n"
        );
    }
}
