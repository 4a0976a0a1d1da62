//! Formats the results of a run: one JSON object for programs, lines for people.

use std::fmt::Write;
use std::time::Duration;

use quorate_load::{Histogram, Kind, Load, Outcome, Tally};
use serde_json::{Map, Value, json};

use super::args::LoadArgs;
use crate::output;

/// The figures of a run.
pub struct Report<'a> {
    /// The load that was run.
    pub load: &'a Load,
    /// The options.
    pub args: &'a LoadArgs,
    /// The results.
    pub outcome: &'a Outcome,
}

/// The reported quantiles of the latencies, by name.
const QUANTILES: [(&str, f64); 4] = [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999)];

impl Report<'_> {
    fn tally(&self) -> &Tally {
        &self.outcome.tally
    }

    /// The time from when the first operation was due to the end of the last one.
    fn seconds(&self) -> f64 {
        let (first, last) = self.tally().span.unwrap_or_default();
        last.saturating_sub(first).as_secs_f64()
    }

    fn throughput(&self) -> f64 {
        per_second(self.tally().succeeded(), self.seconds())
    }

    /// Operations that were due but never sent. After an interruption this is 0, since the clients were
    /// stopped.
    fn not_started(&self) -> u64 {
        if self.outcome.interrupted {
            return 0;
        }
        let answered = self.tally().succeeded() + self.tally().failed();
        self.args.pace().left_over(answered)
    }

    fn cpu_us_per(&self, count: u64) -> Option<f64> {
        (count > 0).then(|| self.outcome.cpu.as_secs_f64() * 1e6 / count as f64)
    }

    fn cpu_us_per_operation(&self) -> Option<f64> {
        self.cpu_us_per(self.tally().succeeded() + self.tally().failed())
    }

    /// The JSON object, with a newline.
    pub fn json(&self) -> String {
        let tally = self.tally();
        let object = json!({
            "operation": self.load.kind.name(),
            "endpoints": self.load.cluster.endpoints(),
            "clients": self.load.clients,
            "connections": self.load.connections,
            "threads": self.load.threads,
            "key_size": self.args.key_size,
            "value_size": self.args.value_size,
            "key_space": self.args.key_space,
            "rate": self.args.rate,
            "total": tally.succeeded(),
            "failed": tally.failed(),
            "not_started": self.not_started(),
            "not_found": tally.not_found,
            "interrupted": self.outcome.interrupted,
            "errors": tally.errors,
            "connection_errors": tally.dial_errors,
            "seconds": rounded(self.seconds()),
            "throughput": rounded(self.throughput()),
            "latency_ms": latencies_json(&tally.latency),
            "longest_gap_ms": rounded(milliseconds(tally.longest_gap.length)),
            "longest_gap_at_s": rounded(tally.longest_gap.begun.as_secs_f64()),
            "client_cpu_us_per_op": self.cpu_us_per_operation().map(rounded),
        });
        let Value::Object(mut object) = object else {
            unreachable!("written as an object")
        };
        match self.load.kind {
            Kind::Range { serializable, limit } => {
                object.insert("serializable".to_owned(), json!(serializable));
                if let Some(limit) = limit {
                    object.insert("limit".to_owned(), json!(limit));
                }
            }
            Kind::Watched => {
                // This load measures the events, not the puts.
                let events = latencies_json(&tally.events.latency);
                let puts = object.insert("latency_ms".to_owned(), events);
                object.insert("put_latency_ms".to_owned(), puts.unwrap_or_default());
                self.event_counts(&mut object);
            }
            Kind::Lease { .. } | Kind::Kubernetes { .. } => {
                let part = |part: &Histogram<u64>| json!({ "total": part.len(), "latency_ms": latencies_json(part) });
                let parts: Map<_, _> = tally
                    .parts
                    .iter()
                    .map(|(name, histogram)| ((*name).to_owned(), part(histogram)))
                    .collect();
                object.insert("parts".to_owned(), parts.into());
                if let Kind::Kubernetes { nodes } = self.load.kind {
                    let events = latencies_json(&tally.events.latency);
                    object.insert("nodes".to_owned(), json!(nodes));
                    object.insert("event_latency_ms".to_owned(), events);
                    self.event_counts(&mut object);
                }
            }
            Kind::Put | Kind::Txn | Kind::Connect => {}
        }
        format!("{}\n", Value::Object(object))
    }

    fn event_counts(&self, object: &mut Map<String, Value>) {
        let events = &self.tally().events;
        let cpu = self.cpu_us_per(events.latency.len()).map(rounded);
        for (name, value) in [
            ("watchers", json!(self.load.watchers)),
            ("events", json!(events.latency.len())),
            ("events_missing", json!(self.events_missing())),
            ("events_per_second", json!(rounded(self.events_per_second()))),
            ("watch_errors", json!(events.errors)),
            ("client_cpu_us_per_event", json!(cpu)),
        ] {
            object.insert(name.to_owned(), value);
        }
    }

    /// The time from the start to the last event.
    fn events_seconds(&self) -> f64 {
        let last = self.tally().events.last;
        last.map_or(0.0, |last| last.duration_since(self.outcome.start).as_secs_f64())
    }

    fn events_per_second(&self) -> f64 {
        per_second(self.tally().events.latency.len(), self.events_seconds())
    }

    /// Events of successful puts that did not reach every watcher. Puts with an unknown result may have
    /// events too.
    fn events_missing(&self) -> u64 {
        let expected = self.tally().watched * self.load.watchers as u64;
        expected.saturating_sub(self.tally().events.latency.len())
    }

    /// Lines for people.
    pub fn table(&self, styled: bool) -> String {
        let tally = self.tally();
        let row = |name: &str, seconds: f64, throughput: f64, histogram: &Histogram<u64>| {
            let mut row = vec![
                name.to_owned(),
                histogram.len().to_string(),
                format!("{seconds:.2}"),
                format!("{throughput:.0}"),
            ];
            let figures = latencies(histogram).into_iter();
            row.extend(figures.map(|(_, ms)| ms.map_or("-".to_owned(), short)));
            row
        };
        let name = match self.load.kind {
            Kind::Watched => "put",
            Kind::Kubernetes { .. } => "all",
            kind => kind.name(),
        };
        let mut rows = vec![row(name, self.seconds(), self.throughput(), &tally.latency)];
        for (name, part) in &tally.parts {
            let throughput = per_second(part.len(), self.seconds());
            rows.push(row(&format!("  {name}"), self.seconds(), throughput, part));
        }
        if self.load.watchers > 0 {
            let events = &tally.events.latency;
            let name = match self.load.kind {
                Kind::Kubernetes { .. } => "watched",
                _ => "event",
            };
            rows.push(row(name, self.events_seconds(), self.events_per_second(), events));
        }
        let headings = [
            "", "COUNT", "TIME s", "PER s", "MEAN ms", "P50 ms", "P90 ms", "P99 ms", "P99.9 ms", "MAX ms",
        ];
        self.title() + &output::table(&headings, &rows, styled) + &self.gap_and_cpu() + &self.remarks()
    }

    fn title(&self) -> String {
        let Load {
            kind,
            clients,
            connections,
            watchers,
            ..
        } = self.load;
        let mut title = format!("{}: {}", name(*kind), counted(*clients as u64, "client"));
        if *watchers > 0 {
            let _ = write!(title, " and {}", counted(*watchers as u64, "watcher"));
        }
        let endpoints = self.load.cluster.endpoints().join(", ");
        let connections = counted(*connections as u64, "connection");
        let _ = write!(title, " on {connections}\nto {endpoints}\n");
        if let Some(rate) = self.args.rate {
            let _ = write!(title, "target rate {rate}/s, ");
        }
        let _ = match kind {
            Kind::Lease { renewals } => write!(title, "{} per lease", counted((*renewals).into(), "renewal")),
            Kind::Kubernetes { nodes } => write!(title, "{}", counted((*nodes).into(), "node")),
            _ => write!(
                title,
                "{} of {}",
                counted(self.args.key_space, "key"),
                counted(
                    u64::from(self.args.key_size) + self.args.prefix.len() as u64,
                    "byte"
                )
            ),
        };
        if kind.has_values() {
            let _ = write!(
                title,
                ", values of {}",
                counted(self.args.value_size.into(), "byte")
            );
        }
        title + "\n\n"
    }

    fn gap_and_cpu(&self) -> String {
        let gap = &self.tally().longest_gap;
        let mut out = format!(
            "\nLongest gap between successful operations: {:.1} ms, at {:.2} s\n",
            milliseconds(gap.length),
            gap.begun.as_secs_f64()
        );
        if let Some(cpu) = self.cpu_us_per_operation() {
            let _ = writeln!(out, "Client CPU time: {cpu:.1} µs per operation");
        }
        out
    }

    /// Explains figures that could be misunderstood.
    fn remarks(&self) -> String {
        let tally = self.tally();
        let mut out = String::new();
        if self.outcome.interrupted {
            out += "Interrupted: the results are partial.\n";
        }
        let not_started = self.not_started();
        if not_started > 0 {
            let _ = writeln!(
                out,
                "Scheduled operations not sent because all clients were busy: {not_started}"
            );
        }
        if tally.not_found > 0 {
            let _ = writeln!(
                out,
                "Reads that found no key: {}. Populate the key space first:\n  quorate bench put --sequential --total {}",
                tally.not_found, self.args.key_space
            );
        }
        if self.load.watchers > 0 && self.events_missing() > 0 && !self.outcome.interrupted {
            let _ = writeln!(out, "Missing events: {}", self.events_missing());
        }
        for (what, errors) in [
            ("Failed operations", &tally.errors),
            ("Watches restarted after an error", &tally.events.errors),
            ("Failed connection attempts", &tally.dial_errors),
        ] {
            if !errors.is_empty() {
                let _ = writeln!(out, "\n{what}: {}", errors.values().sum::<u64>());
            }
            for (message, count) in errors {
                let _ = writeln!(out, "{count:>8}  {message}");
            }
        }
        out
    }
}

/// The name in the report for people.
fn name(kind: Kind) -> &'static str {
    match kind {
        Kind::Put => "Put",
        Kind::Range { limit: Some(_), .. } => "List",
        Kind::Range {
            serializable: false, ..
        } => "Linearizable read",
        Kind::Range {
            serializable: true, ..
        } => "Serializable read",
        Kind::Txn => "Transaction",
        Kind::Connect => "Connection",
        Kind::Watched => "Put with watchers",
        Kind::Lease { .. } => "Lease",
        Kind::Kubernetes { .. } => "Kubernetes",
    }
}

/// A number with its noun: "1 key", "2 keys".
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Mean, quantiles and maximum in milliseconds, without values if the histogram is empty.
fn latencies(histogram: &Histogram<u64>) -> Vec<(&'static str, Option<f64>)> {
    let ms = |nanos: f64| (!histogram.is_empty()).then_some(nanos / 1e6);
    let mut all = vec![("mean", ms(histogram.mean()))];
    for (name, quantile) in QUANTILES {
        all.push((name, ms(histogram.value_at_quantile(quantile) as f64)));
    }
    all.push(("max", ms(histogram.max() as f64)));
    all
}

fn latencies_json(histogram: &Histogram<u64>) -> Value {
    let all = latencies(histogram).into_iter();
    let all: Map<_, _> = all
        .map(|(name, ms)| (name.to_owned(), json!(ms.map(rounded))))
        .collect();
    all.into()
}

fn per_second(count: u64, seconds: f64) -> f64 {
    if seconds > 0.0 {
        count as f64 / seconds
    } else {
        0.0
    }
}

fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

/// A latency for people, short enough for a table of 80 columns.
fn short(ms: f64) -> String {
    match ms {
        ..10.0 => format!("{ms:.3}"),
        ..1000.0 => format!("{ms:.1}"),
        _ => format!("{ms:.0}"),
    }
}

/// Rounds to six decimal places, since more are noise.
fn rounded(value: f64) -> f64 {
    (value * 1e6).round() / 1e6
}
