//! The cost of a 16-byte write: the CPU time of all three hosts, clients included, divided by the acknowledged
//! writes. The systems take turns within a round, and the reported ratio is the median of the rounds' ratios.

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::{Result, bail, ensure};

use crate::cluster::{Cluster, HOSTS, Setup};
use crate::options::{Options, Part, System};
use crate::stats::Spread;
use crate::table::{Table, number};

struct Sample {
    cpu_us: f64,
    per_second: f64,
    p50_ms: f64,
    p99_ms: f64,
    failed: u64,
}

/// The samples of each round, by groups, clients and system.
type Samples = BTreeMap<(u64, u64, System), BTreeMap<u32, Sample>>;

/// Prints the tables. Returns whether every case completed without a failed write.
pub fn run(setup: &Setup) -> bool {
    let options = &setup.options;
    let (mut samples, mut notes) = (Samples::new(), Vec::new());
    for &groups in options.groups(Part::Writes) {
        for round in 1..=options.rounds {
            // No system always runs first.
            let systems = options.systems.iter().cycle().skip(round as usize - 1);
            for &system in systems.take(options.systems.len()) {
                let case = format!("{system}, {groups} groups, round {round}");
                let result = Cluster::with(setup, Part::Writes, system, groups, |cluster| {
                    eprintln!("{case}; processes {:?}", HOSTS.map(|host| cluster.pid(host)));
                    cluster.ask_all("create")?;
                    cluster.touch(&HOSTS)?;
                    for &clients in &options.clients {
                        let sample = measure(cluster, options, clients)?;
                        if sample.failed > 0 {
                            cluster.show_logs();
                            notes.push(format!(
                                "- {case}, {clients} clients: {} writes failed.",
                                sample.failed
                            ));
                        }
                        samples
                            .entry((groups, clients, system))
                            .or_default()
                            .insert(round, sample);
                    }
                    Ok(())
                });
                if let Err(error) = result {
                    notes.push(format!("- {case} failed: {error:#}."));
                }
            }
        }
    }
    println!("\n{}", results(&samples).markdown());
    let ratios = ratios(&samples, options.systems[0]);
    if !ratios.is_empty() {
        println!("{}", ratios.markdown());
    }
    notes.iter().for_each(|note| println!("{note}"));
    notes.is_empty()
}

fn measure(cluster: &mut Cluster, options: &Options, clients: u64) -> Result<Sample> {
    cluster.await_even_leaders()?;
    let applied_before = cluster.count("applied")?;
    cluster.ask_all(&format!("load {clients}"))?;
    cluster.pause(options.warm_up)?;

    // Both readings of the clocks directly precede the command that opens or closes the window.
    let (before, begun) = (cluster.usage()?, Instant::now());
    cluster.ask_all("measure")?;
    cluster.pause(options.seconds)?;
    let cpu_us: f64 = cluster.cpu_since(&before)?.iter().sum();
    let seconds = begun.elapsed().as_secs_f64();
    let answers = cluster.ask_all("finish")?;

    let (mut written, mut measured, mut failed, mut latencies) = (0, 0, 0, Vec::new());
    for answer in &answers {
        let [all, in_window, failures, sampled @ ..] = answer.as_slice() else {
            bail!("a short answer to `finish`");
        };
        written += all;
        measured += in_window;
        failed += failures;
        latencies.extend_from_slice(sampled);
    }
    ensure!(!latencies.is_empty(), "too few writes completed");
    for (after, before) in cluster.count("applied")?.into_iter().zip(applied_before) {
        let applied = after.saturating_sub(before);
        ensure!(
            applied >= written,
            "{written} writes were acknowledged, but a host applied {applied}"
        );
    }
    latencies.sort_unstable();
    let sample = Sample {
        cpu_us: cpu_us / measured as f64,
        per_second: measured as f64 / seconds,
        p50_ms: percentile(&latencies, 50) as f64 / 1000.0,
        p99_ms: percentile(&latencies, 99) as f64 / 1000.0,
        failed,
    };
    eprintln!(
        "  {clients} clients per host: {} µs of CPU per write, {} writes/s",
        number(sample.cpu_us),
        number(sample.per_second)
    );
    Ok(sample)
}

/// By the nearest-rank method.
fn percentile(sorted: &[u64], percent: usize) -> u64 {
    sorted[(sorted.len() * percent).div_ceil(100) - 1]
}

fn results(samples: &Samples) -> Table {
    let mut table = Table::new(&[
        "groups",
        "clients per host",
        "system",
        "CPU per write, µs",
        "writes/s",
        "p50, ms",
        "p99, ms",
        "failures",
    ]);
    for ((groups, clients, system), rounds) in samples {
        let spread = |of: fn(&Sample) -> f64| Spread::of(rounds.values().map(of));
        let median = |of| spread(of).map_or("–".to_owned(), |spread| number(spread.median));
        table.row(vec![
            groups.to_string(),
            clients.to_string(),
            system.to_string(),
            with_range(spread(|sample| sample.cpu_us)),
            median(|sample| sample.per_second),
            median(|sample| sample.p50_ms),
            median(|sample| sample.p99_ms),
            rounds
                .values()
                .map(|sample| sample.failed)
                .sum::<u64>()
                .to_string(),
        ]);
    }
    table
}

fn ratios(samples: &Samples, subject: System) -> Table {
    let against = format!("{subject} divided by");
    let mut table = Table::new(&[
        "groups",
        "clients per host",
        &against,
        "CPU per write",
        "writes/s",
    ]);
    for (&(groups, clients, system), theirs) in samples {
        let Some(ours) = samples
            .get(&(groups, clients, subject))
            .filter(|_| system != subject)
        else {
            continue;
        };
        let ratio = |of: fn(&Sample) -> f64| {
            let ratios = ours
                .iter()
                .filter_map(|(round, our)| Some(of(our) / of(theirs.get(round)?)));
            with_range(Spread::of(ratios))
        };
        table.row(vec![
            groups.to_string(),
            clients.to_string(),
            system.to_string(),
            ratio(|sample| sample.cpu_us),
            ratio(|sample| sample.per_second),
        ]);
    }
    table
}

/// The median, and the range if there are several rounds.
fn with_range(spread: Option<Spread>) -> String {
    match spread {
        None => "–".to_owned(),
        Some(Spread { median, count: 1, .. }) => number(median),
        Some(Spread { median, min, max, .. }) => {
            format!("{} ({}–{})", number(median), number(min), number(max))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_nearest_ranks() {
        let values: Vec<u64> = (1..=200).collect();
        assert_eq!((percentile(&values, 50), percentile(&values, 99)), (100, 198));
        assert_eq!(percentile(&[7], 50), 7);
    }

    #[test]
    fn a_ratio_compares_only_samples_of_the_same_round() {
        let sample = |cpu_us| Sample {
            cpu_us,
            per_second: 1.0,
            p50_ms: 1.0,
            p99_ms: 1.0,
            failed: 0,
        };
        let samples = Samples::from([
            (
                (48, 16, System::Quorate),
                [(1, sample(9.0)), (2, sample(2.0))].into(),
            ),
            ((48, 16, System::Dragonboat), [(2, sample(8.0))].into()),
        ]);
        let table = ratios(&samples, System::Quorate).markdown();
        assert_eq!(
            table.lines().skip(2).collect::<Vec<_>>(),
            ["| 48 | 16 | dragonboat | 0.25 | 1.00 |"]
        );
    }
}
