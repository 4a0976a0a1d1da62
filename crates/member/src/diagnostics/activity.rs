//! Reports what clients are doing: the busiest prefixes, addresses and users, failed and slow requests, and watchers.

use std::cmp::Reverse;

use quorate_admin::activity::{Activity as Report, ClientMemory, Protocol, Traffic, WatchingClient};
use quorate_admin::cluster::Counters;
use quorate_env::HashMap;
use tokio::time::Instant;

use crate::diagnostics::Diagnostics;
use crate::records::activity::Client;
use crate::records::activity::Kind;
use crate::records::activity::MAX_MEMBER_ROWS;
use crate::records::activity::failures::merge as merge_failures;
use crate::records::activity::lock;
use crate::records::activity::sketch::Tally;
use crate::records::activity::sketch::busiest;
use crate::{Code, Error, Root};

pub use crate::LeaseOwner;
pub use crate::MAX_ROWS;
pub use crate::TreeClient;

/// Clients with less memory are not reported.
const MIN_REPORTED_BYTES: u64 = 1 << 20;

/// The `limit` of a request, or `default` if it has none.
///
/// # Errors
/// If it is not between 1 and `max`.
pub fn row_limit(limit: Option<u32>, default: usize, max: usize) -> Result<usize, Error> {
    let limit = limit.map_or(default, |limit| limit as usize);
    if (1..=max).contains(&limit) {
        return Ok(limit);
    }
    Err(Error::Refused {
        code: Code::InvalidArgument,
        message: format!("the limit must be between 1 and {max}"),
    })
}

impl Diagnostics {
    /// This member's activity, with at most `limit` watchers and slow requests. The other lists may have more rows,
    /// so that [`merge_reports`] finds names that are busy only in the sum.
    ///
    /// # Errors
    /// If the member is stopping.
    pub async fn activity_report(&self, root: &Root, limit: usize) -> Result<Report, Error> {
        let limit = limit.min(MAX_ROWS);
        let (slowest, by_client) = self
            .keyspaces
            .etcd
            .state
            .hub
            .survey_watchers(self.name(), limit)
            .await?;
        let (synced, unsynced) = self.keyspaces.etcd.state.hub.watchers();
        let window = lock(&self.records.activity.window).clone();
        let mut report = window.report(Instant::now());
        report.slow_requests = lock(&self.records.activity.slow_requests)
            .iter()
            .take(limit)
            .cloned()
            .collect();
        report.watcher_count = (synced + unsynced) as u64;
        report.watchers = slowest;
        report.watching_clients = self.watching_clients(by_client);
        report.memory = self.client_memory(root, limit);
        Ok(report)
    }

    /// The clients that hold the most memory on this member.
    pub fn client_memory(&self, _root: &Root, limit: usize) -> Vec<ClientMemory> {
        let rows = self.gate.budget.clients().into_iter().map(|usage| ClientMemory {
            client: usage.address.map(|address| address.to_string()),
            member: self.name().to_owned(),
            bytes: (usage.overhead + usage.data) as u64,
            connections: usage.connections as u64,
        });
        rows.take_while(|row| row.bytes >= MIN_REPORTED_BYTES)
            .take(limit)
            .collect()
    }

    fn watching_clients(&self, etcd: HashMap<Client, u64>) -> Vec<WatchingClient> {
        let tree = self
            .keyspaces
            .zookeeper
            .state
            .observer
            .get()
            .map(|tree| tree.watches());
        let by_address = [
            (Protocol::Zookeeper, tree.unwrap_or_default()),
            (Protocol::Consul, self.gate.waiters.by_client()),
        ];
        let others = by_address.into_iter().flat_map(|(protocol, counts)| {
            let row = move |(address, count)| ((Client::new(address, None).address(), None, protocol), count);
            counts.into_iter().map(row)
        });
        let etcd = etcd.into_iter();
        let etcd = etcd.map(|(client, count)| ((client.address(), client.user(), Protocol::Etcd), count));
        most_watchers(etcd.chain(others), MAX_MEMBER_ROWS)
    }

    /// The requests that have succeeded since the start. The counts are exact, and the times are estimated from the
    /// sample. `connections` is left to the server.
    pub fn counters(&self, _root: &Root) -> Counters {
        let (reads, read_seconds) = self.records.activity.sampler.totals(Kind::Read);
        let (writes, write_seconds) = self.records.activity.sampler.totals(Kind::Write);
        let (synced, unsynced) = self.keyspaces.etcd.state.hub.watchers();
        Counters {
            reads,
            read_seconds,
            writes,
            write_seconds,
            watchers: (synced + unsynced) as u64,
            ..Counters::default()
        }
    }
}

/// The address, user and protocol of a client that watches.
type Watching = (Option<String>, Option<String>, Protocol);

/// Sums the watchers of each client, and keeps the `limit` clients that have the most.
fn most_watchers(counts: impl Iterator<Item = (Watching, u64)>, limit: usize) -> Vec<WatchingClient> {
    let mut sums: HashMap<Watching, u64> = HashMap::default();
    counts.for_each(|(client, count)| *sums.entry(client).or_default() += count);
    let mut sums = Vec::from_iter(sums);
    sums.sort_unstable_by(|a, b| b.1.cmp(&a.1).then(a.0.cmp(&b.0)));
    let row = |(client, count)| {
        let mut row = WatchingClient::default();
        ((row.client, row.user, row.protocol), row.watchers) = (client, count);
        row
    };
    sums.into_iter().take(limit).map(row).collect()
}

/// Combines the reports of members, and keeps `limit` rows of each list. Rates add up even if the members' windows
/// differ in length.
pub fn merge_reports(reports: &[Report], limit: usize) -> Report {
    let sum = |rows: fn(&Report) -> &[Traffic]| {
        let mut sums: HashMap<&[u8], Tally> = HashMap::default();
        for row in reports.iter().flat_map(rows) {
            *sums.entry(&row.load.name[..]).or_default() += Tally::of(row);
        }
        busiest(sums, limit, 1.0)
    };
    let mut merged = Report::default();
    for report in reports {
        merged.window_seconds = merged.window_seconds.max(report.window_seconds);
        merged.watcher_count += report.watcher_count;
        merged.slow_requests.extend_from_slice(&report.slow_requests);
        merged.watchers.extend_from_slice(&report.watchers);
        merged.memory.extend_from_slice(&report.memory);
    }
    merged.memory.sort_by_key(|client| Reverse(client.bytes));
    merged.memory.truncate(limit);
    merged.slow_requests.sort_by_key(|slow| Reverse(slow.time));
    merged.slow_requests.truncate(limit);
    merged.watchers.sort_by_key(|watcher| Reverse(watcher.lag));
    merged.watchers.truncate(limit);
    merged.total = sum(|report| std::slice::from_ref(&report.total))
        .pop()
        .unwrap_or_default();
    merged.prefixes = sum(|report| &report.prefixes);
    merged.clients = sum(|report| &report.clients);
    merged.users = sum(|report| &report.users);
    merged.errors = merge_failures(reports.iter().flat_map(|report| &report.errors), limit);
    let watching = reports.iter().flat_map(|report| &report.watching_clients);
    let watching = watching.map(|row| ((row.client.clone(), row.user.clone(), row.protocol), row.watchers));
    merged.watching_clients = most_watchers(watching, limit);
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_is_second_on_every_member_can_be_first_in_the_sum() {
        let load = |name: &'static str, writes| {
            let mut row = Traffic::default();
            (row.load.name, row.load.writes) = (name.into(), writes);
            row
        };
        let report = |own| {
            let mut report = Report::default();
            (report.total, report.prefixes) = (load("", 5.0), vec![load(own, 3.0), load("shared", 2.0)]);
            report
        };
        let merged = merge_reports(&[report("a"), report("b")], 1);
        assert_eq!(merged.prefixes, [load("shared", 4.0)]);
        assert_eq!(merged.total, load("", 10.0));
    }
}
