//! `quorate check`: etcdctl's two fixed workloads, done by the load generator. Both write under a prefix that
//! must be empty, and delete it afterwards.

use std::time::Duration;

use quorate_client::metric;
use quorate_load::{KeySpace, Kind, Load, Outcome, Pace, Tally};
use quorate_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use serde_json::json;

use super::report::counted;
use crate::args::cluster::{CheckArgs, PerfArgs, Workload};
use crate::args::{CheckCommand, Form, WriteOut};
use crate::client::{Call, Cluster, Failure, keys, maintenance};
use crate::output;

/// The longest write that passes.
const SLOWEST: Duration = Duration::from_millis(500);

/// The standard deviation that passes.
const DEVIATION: Duration = Duration::from_millis(100);

/// How long one write may take before it counts as an error, unless `--command-timeout` is given.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// `quorate check …`
pub async fn check(command: CheckCommand) -> Result<(), Failure> {
    match command {
        CheckCommand::Perf(args) => {
            crate::profile::warn();
            perf(args).await
        }
        CheckCommand::Datascale(args) => datascale(args).await,
    }
}

impl Workload {
    fn clients(self) -> usize {
        match self {
            Workload::Small => 50,
            Workload::Medium => 200,
            Workload::Large => 500,
            Workload::XLarge => 1000,
        }
    }

    fn writes_per_second(self) -> u64 {
        match self {
            Workload::Small => 150,
            Workload::Medium => 1000,
            Workload::Large => 8000,
            Workload::XLarge => 15_000,
        }
    }

    fn pairs(self) -> u64 {
        match self {
            Workload::Small => 10_000,
            Workload::Medium => 100_000,
            Workload::Large => 1_000_000,
            Workload::XLarge => 3_000_000,
        }
    }
}

/// The keys that a check writes: all below a prefix.
struct Keyspace {
    cluster: Cluster,
    prefix: String,
}

impl Keyspace {
    /// Refuses a prefix with keys, since they would be deleted.
    async fn new(args: &CheckArgs, default: &str) -> Result<Keyspace, Failure> {
        let cluster = Cluster::new(&args.client)?;
        let prefix = args.prefix.clone().unwrap_or_else(|| default.to_owned());
        if prefix.is_empty() {
            return Err(Failure::usage(
                "--prefix is empty: the check would delete all keys",
            ));
        }
        let request = RangeRequest {
            key: prefix.clone().into(),
            range_end: quorate_kv::prefix_end(prefix.as_bytes()),
            count_only: true,
            ..RangeRequest::default()
        };
        match keys::range(&cluster, request).await?.count {
            0 => Ok(Keyspace { cluster, prefix }),
            count => Err(Failure::refused(format!(
                "the check would delete {} with the prefix {prefix}: choose another --prefix, \
                 or run `quorate del --prefix {}`",
                counted(count.unsigned_abs(), "existing key"),
                output::shell_word(&prefix)
            ))),
        }
    }

    /// Writes pairs of these sizes, does `then`, and deletes the pairs, even after a failure.
    async fn fill<T>(
        &self,
        args: &CheckArgs,
        (key_size, value_size): (usize, usize),
        pace: Pace,
        then: impl AsyncFnOnce() -> Result<T, Failure>,
    ) -> Result<(Outcome, T), Failure> {
        let clients = args.load.clients();
        let load = Load {
            kind: Kind::Put,
            keys: KeySpace {
                prefix: self.prefix.clone().into(),
                digits: key_size.saturating_sub(self.prefix.len()).max(20),
                keys: u64::MAX,
                sequential: false,
            },
            value_size,
            cluster: self.cluster.client().clone(),
            clients,
            watchers: 0,
            connections: clients,
            threads: 1,
            timeout: args.client.command_timeout.unwrap_or(ANSWER_TIMEOUT),
            dial_timeout: args.client.servers.dial_timeout,
            seed: quorate_load::run_id(),
        };
        let outcome = super::measure(&load, 0, pace).await;
        let between = then().await;
        self.clean(args).await?;
        Ok((outcome?, between?))
    }

    async fn clean(&self, args: &CheckArgs) -> Result<(), Failure> {
        let request = DeleteRangeRequest {
            key: self.prefix.clone().into(),
            range_end: quorate_kv::prefix_end(self.prefix.as_bytes()),
            prev_kv: false,
        };
        let deleted = keys::delete(&self.cluster, request)
            .await
            .map_err(|failure| Failure {
                message: format!(
                    "keys with the prefix {} may remain: {}",
                    self.prefix, failure.message
                ),
                ..failure
            })?;
        if args.auto_compact {
            let revision = deleted.header.map_or(0, |header| header.revision);
            keys::compact(&self.cluster.waiting(), revision, true).await?;
        }
        if args.auto_defrag {
            for endpoint in self.cluster.endpoints() {
                let done = maintenance::defrag_at(&self.cluster, endpoint).await;
                done.map_err(|fault| fault.failure(Call::Write, endpoint))?;
            }
        }
        Ok(())
    }
}

async fn perf(args: PerfArgs) -> Result<(), Failure> {
    let (duration, args) = (args.duration, args.of);
    let keyspace = Keyspace::new(&args, "/etcdctl-check-perf/").await?;
    let rate = args.load.writes_per_second();
    let pace = Pace {
        rate: Some(rate),
        total: None,
        duration: Some(duration),
    };
    let (outcome, ()) = keyspace.fill(&args, (256, 1024), pace, async || Ok(())).await?;
    if outcome.interrupted {
        return Err(Failure::refused("interrupted: the check has no result"));
    }
    let findings = findings(&outcome.tally, rate);
    let passed = findings.iter().all(|finding| finding.passes);
    let verdict = |passes| if passes { "PASS" } else { "FAIL" };
    match args.client.form() {
        Form::Json | Form::Etcdctl(WriteOut::Json) => {
            let findings: Vec<_> = findings
                .iter()
                .map(|f| json!({ "passes": f.passes, "text": f.text }))
                .collect();
            output::print(format!("{}\n", json!({ "passes": passed, "findings": findings })).as_bytes());
        }
        _ => {
            let lines = findings
                .iter()
                .map(|f| format!("{}: {}\n", verdict(f.passes), f.text));
            output::print(format!("{}{}\n", lines.collect::<String>(), verdict(passed)).as_bytes());
        }
    }
    if passed { Ok(()) } else { Err(Failure::silent()) }
}

struct Finding {
    passes: bool,
    text: String,
}

/// What the counts say about a load of `rate` writes a second.
fn findings(tally: &Tally, rate: u64) -> Vec<Finding> {
    let (first, last) = tally.span.unwrap_or_default();
    let seconds = last.saturating_sub(first).as_secs_f64();
    let throughput = if seconds > 0.0 {
        tally.succeeded() as f64 / seconds
    } else {
        0.0
    };
    let slowest = Duration::from_nanos(tally.latency.max());
    let deviation = Duration::from_nanos(tally.latency.stdev() as u64);
    let errors = tally.errors.iter().map(|(message, count)| Finding {
        passes: false,
        text: format!("{} failed: {message}", counted(*count, "write")),
    });
    let measured = [
        Finding {
            passes: throughput >= rate as f64 * 0.9,
            text: format!("Throughput is {throughput:.0} writes/s of {rate}"),
        },
        Finding {
            passes: slowest <= SLOWEST,
            text: format!("Slowest request took {:.6}s", slowest.as_secs_f64()),
        },
        Finding {
            passes: deviation <= DEVIATION,
            text: format!("Stddev is {:.6}s", deviation.as_secs_f64()),
        },
    ];
    errors.chain(measured).collect()
}

async fn datascale(args: CheckArgs) -> Result<(), Failure> {
    let mut keyspace = Keyspace::new(&args, "/etcdctl-check-datascale/").await?;
    // The memory of only one server is measured.
    let first = keyspace.cluster.endpoints()[..1].to_vec();
    keyspace.cluster = keyspace.cluster.at(&first);
    let dialer = keyspace.cluster.client().dialer();
    let memory = async || Ok::<_, Failure>(metric(dialer, &first[0], "process_resident_memory_bytes").await?);
    let before = memory().await?;
    let pairs = args.load.pairs();
    let (outcome, after) = keyspace
        .fill(&args, (512, 512), Pace::unpaced(pairs), memory)
        .await?;
    let errors = &outcome.tally.errors;
    if outcome.interrupted || !errors.is_empty() {
        let errors: Vec<String> = errors
            .iter()
            .map(|(message, count)| format!("{count} x {message}"))
            .collect();
        return Err(Failure::refused(format!(
            "not all keys were written: {}",
            errors.join(", ")
        )));
    }
    let megabytes = (after - before) / f64::from(1 << 20);
    let text = match args.client.form() {
        Form::Json | Form::Etcdctl(WriteOut::Json) => {
            json!({ "keys": pairs, "memory_mb": megabytes }).to_string()
        }
        _ => format!("PASS: Approximate system memory used : {megabytes:.2} MB."),
    };
    output::print(format!("{text}\n").as_bytes());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_passes_if_it_was_kept_up_with() {
        let passes = |writes: u64, millis: u64| {
            let mut tally = Tally::new();
            tally.span = Some((Duration::ZERO, Duration::from_secs(1)));
            for _ in 0..writes {
                tally.latency.record(millis * 1_000_000).expect("a latency");
            }
            findings(&tally, 100)
                .iter()
                .map(|finding| finding.passes)
                .collect::<Vec<_>>()
        };
        assert_eq!(passes(95, 10), [true; 3]);
        assert_eq!(passes(80, 10), [false, true, true]);
        assert_eq!(passes(95, 900), [true, false, true]);
    }
}
