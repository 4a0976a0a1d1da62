//! Many kinds of work on one member of each system, to find those on which Quorate is slow. This file runs the
//! table in `rows`: for each store and size it starts all systems, fills them alike, and gives each row to one
//! system after the other, so that both measurements of a ratio are taken within seconds.

mod client;
mod member;
mod row;
mod rows;
mod summary;
mod work;

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::Args;
use tokio::runtime::Runtime;

use crate::certificates::Certificates;
use crate::cluster::{Cluster, Kind, System};
use crate::options::Bench;
use crate::probe;
use crate::results::Sample;
use crate::table::number;
use member::Member;
use row::{Row, Store};
use summary::Measured;

/// For all systems: etcd's default of 2 GiB is too close to the largest store.
const QUOTA: &str = "--quota-backend-bytes=8589934592";

/// What `survey` measures.
#[derive(Clone, Debug, Args)]
pub struct Plan {
    /// Only the rows whose STORE/ROW@SIZE contains one of these, separated by commas
    #[arg(long, value_delimiter = ',', value_name = "SUBSTRINGS")]
    pub only: Vec<String>,
    /// Multiply the operations of each repeatable row by this, for a profile or steadier figures
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1000))]
    pub scale: u64,
}

impl Plan {
    fn selects(&self, store: &Store, row: &Row, size: u64) -> bool {
        if size == 0 && row.times.is_none() {
            // The baseline has nothing to fill or compact.
            return false;
        }
        let label = format!("{}/{}@{size}", store.name, row.name);
        // A size must match in full, or `@1000` would also select `@10000`.
        let matches = |part: &String| label.ends_with(part) || !part.contains('@') && label.contains(part);
        self.only.is_empty() || self.only.iter().any(matches)
    }

    fn selects_any(&self, store: &Store, size: u64) -> bool {
        store.rows.iter().any(|row| self.selects(store, row, size))
    }
}

/// Measures the selected rows, and returns the table and its summary as text.
pub fn run(bench: &mut Bench, plan: &Plan) -> Result<String> {
    let stores = rows::all();
    for part in &plan.only {
        let alone = Plan {
            only: vec![part.clone()],
            ..*plan
        };
        let matches = |store: &Store| store.sizes.iter().any(|&size| alone.selects_any(store, size));
        ensure!(stores.iter().any(matches), "no row matches {part}");
    }
    let mut survey = Survey {
        bench,
        plan,
        runtime: probe::runtime()?,
        measured: Vec::new(),
    };
    for store in &stores {
        for (step, &size) in store.sizes.iter().enumerate() {
            if plan.selects_any(store, size) {
                let outcome = survey.store(store, step);
                survey.bench.note(&format!("{}@{size}", store.name), outcome);
                survey.bench.save()?;
            }
        }
    }
    Ok(summary::text(&survey.bench.systems, survey.measured))
}

struct Survey<'a> {
    bench: &'a mut Bench,
    plan: &'a Plan,
    runtime: Runtime,
    measured: Vec<Measured>,
}

impl Survey<'_> {
    /// Measures the rows of a store at the size with the index `step`.
    fn store(&mut self, store: &Store, step: usize) -> Result<()> {
        let size = store.sizes[step];
        let mut members = self.start(store, size)?;
        for (position, row) in store.rows.iter().enumerate() {
            let selected = self.plan.selects(store, row, size);
            if !selected && !row.is_fill {
                continue;
            }
            let name = format!("{}/{}", store.name, row.name);
            let operations = row.times.map_or(1, |times| times[step] * self.plan.scale);
            let begun = Instant::now();
            let outcome = self.row(&mut members, row, operations);
            let outcome = if row.is_fill { Ok(outcome?) } else { outcome };
            let cpu_us = self.bench.note(&format!("{name}@{size}"), outcome);
            let Some(cpu_us) = cpu_us.filter(|_| selected) else {
                continue;
            };
            let totals: Vec<String> = cpu_us.iter().map(|us| number(us / 1000.0)).collect();
            eprintln!(
                "  {name}@{size}: {} ms of CPU time for {operations} operations, in {:.1?}",
                totals.join(" and "),
                begun.elapsed()
            );
            let cpu_us: Vec<f64> = cpu_us.iter().map(|us| us / operations as f64).collect();
            for (member, &us) in members.iter().zip(&cpu_us) {
                let mut sample = Sample::new(&member.cluster.system().name, &format!("survey-{name}"), 1);
                sample.x = Some(size as f64);
                let sample = sample.with("operations", operations as f64);
                self.bench.add(sample.with("server_cpu_us", us));
            }
            self.measured.push(Measured {
                order: (store.name, position),
                name,
                size,
                cpu_us,
            });
        }
        members.into_iter().try_for_each(|member| member.cluster.stop())
    }

    fn start(&self, store: &Store, size: u64) -> Result<Vec<Member>> {
        let bench = &*self.bench;
        let make = || Certificates::make(&bench.generator.binary, &bench.dir);
        let certificates = store.tls.then(make).transpose()?;
        let mut clusters = Vec::new();
        for system in &bench.systems {
            let system = System {
                certificates: certificates.clone(),
                ..system.clone()
            };
            let mut flags = vec![QUOTA];
            flags.extend(store.quorate_flag.filter(|_| system.kind == Kind::Quorate));
            clusters.push(Cluster::start_with(&system, 1, &bench.dir, &flags)?);
        }
        let ready = |cluster| Member::ready(cluster, &bench.probe, store, size);
        clusters.into_iter().map(ready).collect()
    }

    /// The CPU time of each system in microseconds. Fails unless all gave the same responses.
    fn row(&self, members: &mut [Member], row: &Row, operations: u64) -> Result<Vec<f64>> {
        let (mut cpu_us, mut first) = (Vec::new(), None);
        for member in members {
            let name = member.cluster.system().name.clone();
            let outcome = member.measure(&self.runtime, row, operations);
            let (us, digest) = outcome.context(name.clone())?;
            let (first_name, expected) = first.get_or_insert((name.clone(), digest));
            ensure!(
                digest == *expected,
                "the responses of {name} differ from those of {first_name}"
            );
            cpu_us.push(us);
        }
        Ok(cpu_us)
    }
}
