//! The table of headline figures in README.md.

use crate::results::{QUORATE, Results};
use crate::table::Table;

/// One row per headline figure that was measured.
pub fn table(results: &Results, peer: &str) -> Table {
    let (kubernetes, grown) = (&results.at(5000.0), &results.at(10_000_000.0));
    let rows = [
        (
            "Puts per second at saturation, 100 clients",
            results,
            "put-100",
            "throughput",
            1,
        ),
        (
            "Server CPU per put at saturation, µs",
            results,
            "put-100",
            "server_cpu_us",
            1,
        ),
        (
            "Server CPU per put at 1,000 puts per second, µs",
            results,
            "rates-put-1000",
            "server_cpu_us",
            1,
        ),
        (
            "Server CPU under a Kubernetes-like load of 5,000 nodes, cores",
            kubernetes,
            "kubernetes",
            "server_cores",
            1,
        ),
        (
            "99th percentile latency under that load, ms",
            kubernetes,
            "kubernetes",
            "p99_ms",
            1,
        ),
        (
            "Memory per member with 10 million keys, without the page cache (Quorate with `--memory-limit=1GiB`), MiB",
            grown,
            "growth",
            "anonymous_bytes",
            1 << 20,
        ),
        (
            "Write outage after `kill -9` of the leader, median, ms",
            results,
            "failover-kill",
            "longest_gap_ms",
            1,
        ),
    ];
    let mut table = Table::new(&["", "Quorate", &peer.replace('-', " ")]);
    for (title, results, scenario, figure, unit) in rows {
        if results.spread(QUORATE, scenario, figure).is_some() {
            let cell = |system| results.cell(system, scenario, figure, unit.into());
            table.row(vec![title.to_owned(), cell(QUORATE), cell(peer)]);
        }
    }
    table
}
