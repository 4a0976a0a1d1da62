//! The comparison with etcd: a short table for README.md, and a longer one for docs/performance.md.

use crate::results::{QUORATE, Results};
use crate::table::Table;

const HEADLINES: &[Row] = &[
    Row::new(
        "Puts per second at saturation, 100 clients",
        "put-100",
        "throughput",
    ),
    Row::new("Server CPU per put at saturation, µs", "put-100", "server_cpu_us"),
    Row::new(
        "Server CPU per put at 1,000 puts per second, µs",
        "rates-put-1000",
        "server_cpu_us",
    ),
    Row::new(
        "Kubernetes-like load of 5,000 nodes: p99 latency, ms",
        "kubernetes",
        "p99_ms",
    )
    .at(5_000.0),
    Row::new(
        "Write outage after `kill -9` of the leader, ms",
        "failover-kill",
        "longest_gap_ms",
    ),
];

const DETAILS: &[Row] = &[
    Row::new(
        "Write outage after `SIGTERM` of the leader, ms",
        "failover-term",
        "longest_gap_ms",
    ),
    Row::new(
        "Kubernetes-like load: server CPU, cores",
        "kubernetes",
        "server_cores",
    )
    .at(5_000.0),
    Row::new("Median put latency, one client, ms", "put-1", "p50_ms"),
    Row::new("Linearizable reads per second", "range-100", "throughput"),
    Row::new(
        "Server CPU per linearizable read, µs",
        "range-100",
        "server_cpu_us",
    ),
    Row::new("Compare-and-swaps per second", "txn-100", "throughput"),
    Row::new("Listing 100,000 keys, one client, ms", "list-all", "p50_ms"),
    Row::new("Server CPU per event, 100 watchers, µs", "watch", "server_cpu_us"),
    Row::new("50,000 keys: restart of one member, ms", "restart-one", "ms"),
    Row::new(
        "50,000 keys: resident memory of the leader, MiB",
        "filled",
        "leader_resident_bytes",
    )
    .in_mib(),
    Row::new(
        "10 million keys: resident memory per member, MiB",
        "growth",
        "resident_bytes",
    )
    .at(10_000_000.0)
    .in_mib(),
    Row::new("10 million keys: p99 put latency, ms", "growth", "p99_ms").at(10_000_000.0),
];

struct Row {
    title: &'static str,
    scenario: &'static str,
    figure: &'static str,
    /// The point to show, if the scenario is a sweep.
    x: Option<f64>,
    unit: f64,
}

impl Row {
    const fn new(title: &'static str, scenario: &'static str, figure: &'static str) -> Row {
        Row {
            title,
            scenario,
            figure,
            x: None,
            unit: 1.0,
        }
    }

    const fn at(self, x: f64) -> Row {
        Row { x: Some(x), ..self }
    }

    const fn in_mib(self) -> Row {
        Row {
            unit: 1024.0 * 1024.0,
            ..self
        }
    }
}

/// One row per headline figure that was measured.
pub fn table(results: &Results, peer: &str) -> Table {
    measured(HEADLINES.iter(), results, peer)
}

/// The headline figures, followed by those that only the manual shows.
pub fn detailed_table(results: &Results, peer: &str) -> Table {
    measured(HEADLINES.iter().chain(DETAILS), results, peer)
}

fn measured(rows: impl Iterator<Item = &'static Row>, results: &Results, peer: &str) -> Table {
    let mut table = Table::new(&["", "Quorate", &peer.replace('-', " ")]);
    for row in rows {
        let point = row.x.map(|x| results.at(x));
        let results = point.as_ref().unwrap_or(results);
        if results.spread(QUORATE, row.scenario, row.figure).is_some() {
            let cell = |system| results.cell(system, row.scenario, row.figure, row.unit);
            table.row(vec![row.title.to_owned(), cell(QUORATE), cell(peer)]);
        }
    }
    table
}
