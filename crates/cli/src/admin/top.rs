//! `quorate top`: the busiest prefixes, clients and users, failed and slow requests, and watchers of all members.
//!
//! On a terminal it draws over the previous frame. It changes no terminal mode, so there is nothing to restore
//! however it ends.

pub mod table;

use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::value_parser;
use quorate_admin::activity::{
    Activity, ActivityRequest, ClientError, ClientMemory, Protocol, SlowRequest, Traffic, Watcher,
    WatchingClient,
};

use super::keyspace::Choice;
use crate::args::ClientArgs;
use crate::client::{Cluster, Failure, signals};
use crate::output;

/// `quorate top`
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  quorate top
  quorate top --once --limit 20

Rates are averages over about the last minute, and are estimated from a sample when they are high. SCANNED/S \
is the rate of keys that reads count or filter but do not return. LAG is the \
number of revisions since a watcher's first undelivered event. On a terminal the report is redrawn until you press \
Ctrl-C; otherwise it is printed once. The command needs the root role, but no leader.")]
pub struct Args {
    /// Print one report and exit
    #[arg(long)]
    once: bool,
    /// Time between redraws
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = crate::args::duration)]
    interval: Duration,
    /// List only the prefixes and watchers of these clients; totals still cover all
    #[arg(long, value_enum)]
    keyspace: Option<Choice>,
    /// Maximum number of rows in each table
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = value_parser!(u32).range(1..=100))]
    limit: u32,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs the command.
pub async fn run(args: Args) -> Result<(), Failure> {
    let json = super::wants_json(&args.client)?;
    let cluster = Cluster::new(&args.client)?;
    let top = fetch(&cluster, &args).await?;
    if json {
        super::print_json(&top);
        return Ok(());
    }
    let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    if args.once || is_dumb || !io::stdout().is_terminal() {
        output::print(report(&top, table::stdout_width(), usize::MAX).as_bytes());
        return Ok(());
    }
    signals::end_the_program();
    let mut latest = Ok(top);
    loop {
        draw(&latest);
        tokio::time::sleep(args.interval).await;
        latest = fetch(&cluster, &args).await;
    }
}

async fn fetch(cluster: &Cluster, args: &Args) -> Result<Activity, Failure> {
    let Some(keyspace) = args.keyspace else {
        return super::call(
            cluster,
            &ActivityRequest {
                limit: Some(args.limit),
            },
        )
        .await;
    };
    let top = super::call(cluster, &ActivityRequest { limit: Some(100) }).await?;
    Ok(select(top, keyspace, args.limit as usize))
}

/// Keeps at most `limit` rows in each list, and of those that belong to a keyspace, only this one's.
fn select(mut top: Activity, keyspace: Choice, limit: usize) -> Activity {
    let protocol = [Protocol::Etcd, Protocol::Zookeeper, Protocol::Consul][keyspace as usize];
    top.prefixes
        .retain(|row| !row.load.name.is_empty() && keyspace.contains(&row.load.name));
    top.watchers.retain(|watcher| keyspace.contains(&watcher.key));
    top.watching_clients.retain(|client| client.protocol == protocol);
    for rows in [&mut top.prefixes, &mut top.clients, &mut top.users] {
        rows.truncate(limit);
    }
    top.errors.truncate(limit);
    top.memory.truncate(limit);
    top.slow_requests.truncate(limit);
    top.watchers.truncate(limit);
    top.watching_clients.truncate(limit);
    top
}

fn draw(latest: &Result<Activity, Failure>) {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok();
    let rows = size.map(|size| usize::from(size.ws_row)).filter(|rows| *rows > 0);
    // The cursor needs a line. After a full line, erasing to its end would erase the last character.
    let (width, height) = (table::stdout_width() - 1, rows.unwrap_or(24) - 1);
    let text = match latest {
        Ok(top) => report(top, width, height),
        Err(failure) => {
            let lines = ["The request failed. Retrying."]
                .into_iter()
                .chain(failure.message.lines());
            lines.map(|text| line(text, width)).collect()
        }
    };
    let lines: String = text
        .lines()
        .take(height)
        .flat_map(|line| [line, "\x1b[K\n"])
        .collect();
    output::print(format!("\x1b[H{lines}\x1b[J").as_bytes());
}

fn line(text: &str, width: usize) -> String {
    output::elide(&output::readable(text.as_bytes()), width) + "\n"
}

/// The report in at most `height` lines, as far as each table can keep one row.
fn report(top: &Activity, width: usize, height: usize) -> String {
    let total = &top.total.load;
    let summary = format!(
        "Last {:.0}s: {} reads/s ({}/s), {} writes/s ({}/s), {}",
        top.window_seconds,
        rate(total.reads),
        bytes(total.read_bytes),
        rate(total.writes),
        bytes(total.written_bytes),
        output::counted(top.watcher_count, "watcher", "watchers"),
    );
    let mut text = line(&summary, width);
    if top.total.failures > 0.0 {
        text += &line(&format!("Failed: {} requests/s", rate(top.total.failures)), width);
    }
    for missing in &top.missing {
        text += &line(
            &format!("Not included: {}: {}", missing.member, missing.error),
            width,
        );
    }
    let lagging = top.watchers.iter().filter(|watcher| watcher.lag > 0);
    let mut tables = vec![
        traffic_table("PREFIX", &top.prefixes),
        traffic_table("CLIENT", &top.clients),
        traffic_table("USER", &top.users),
        (
            vec!["ERROR", "FAILED/S", "CLIENT"],
            top.errors.iter().map(error_row).collect(),
        ),
        (
            vec!["WATCHING CLIENT", "WATCHERS", "PROTOCOL"],
            top.watching_clients.iter().map(watching_row).collect(),
        ),
        (
            vec!["LAGGING WATCHER", "LAG", "QUEUED", "CLIENT", "MEMBER"],
            lagging.map(watcher_row).collect(),
        ),
        (
            vec!["SLOW REQUEST", "TOOK", "AGO", "CLIENT", "MEMBER"],
            top.slow_requests.iter().map(slow_row).collect(),
        ),
        (
            vec!["CLIENT", "MEMORY", "CONNECTIONS", "MEMBER"],
            top.memory.iter().map(memory_row).collect(),
        ),
    ];
    tables.retain(|(_, rows)| !rows.is_empty());
    let mut lines = text.lines().count() + tables.iter().map(|(_, rows)| 2 + rows.len()).sum::<usize>();
    while lines > height
        && let Some((_, rows)) = tables.iter_mut().max_by_key(|(_, rows)| rows.len())
        && rows.len() > 1
    {
        rows.pop();
        lines -= 1;
    }
    for (headings, rows) in &tables {
        text += "\n";
        text += &table::fitted(headings, rows, width);
    }
    text
}

/// A rate with about three digits. One request in a minute is not rounded to zero.
fn rate(rate: f64) -> String {
    match rate {
        ..=0.0 => "0".to_owned(),
        ..10.0 => format!("{rate:.2}"),
        ..100.0 => format!("{rate:.1}"),
        _ => format!("{rate:.0}"),
    }
}

fn bytes(bytes: f64) -> String {
    output::size(bytes.ceil() as i64)
}

/// The headings and rows of a table. It has columns for failures and scans only if there are any.
fn traffic_table<'a>(heading: &'a str, rows: &[Traffic]) -> (Vec<&'a str>, Vec<Vec<String>>) {
    type Cell = fn(&Traffic) -> String;
    let mut columns: Vec<(&str, Cell)> = vec![
        (heading, |row| match &row.load.name[..] {
            [] => "(other)".to_owned(),
            name => super::keyspace::labeled(name),
        }),
        ("READS/S", |row| rate(row.load.reads)),
        ("WRITES/S", |row| rate(row.load.writes)),
        ("READ/S", |row| bytes(row.load.read_bytes)),
        ("WRITTEN/S", |row| bytes(row.load.written_bytes)),
    ];
    if rows.iter().any(|row| row.failures > 0.0) {
        columns.push(("FAILED/S", |row| rate(row.failures)));
    }
    if rows.iter().any(|row| row.scanned_keys > 0.0) {
        columns.push(("SCANNED/S", |row| rate(row.scanned_keys)));
    }
    let cells = |row| columns.iter().map(|(_, cell)| cell(row)).collect();
    (
        columns.iter().map(|(heading, _)| *heading).collect(),
        rows.iter().map(cells).collect(),
    )
}

fn error_row(row: &ClientError) -> Vec<String> {
    let client = table::client(row.client.as_deref(), row.user.as_deref());
    vec![row.error.clone(), rate(row.failures), client]
}

fn memory_row(row: &ClientMemory) -> Vec<String> {
    vec![
        table::client(row.client.as_deref(), None),
        bytes(row.bytes as f64),
        row.connections.to_string(),
        row.member.clone(),
    ]
}

fn watching_row(row: &WatchingClient) -> Vec<String> {
    let protocol = match row.protocol {
        Protocol::Etcd => "etcd",
        Protocol::Zookeeper => "ZooKeeper",
        Protocol::Consul => "Consul",
        _ => "-",
    };
    let client = table::client(row.client.as_deref(), row.user.as_deref());
    vec![client, row.watchers.to_string(), protocol.to_owned()]
}

fn watcher_row(watcher: &Watcher) -> Vec<String> {
    let (key, end) = (&watcher.key[..], &watcher.range_end[..]);
    let is_prefix = matches!((key.split_last(), end.split_last()),
        (Some((last, stem)), Some((next, other))) if stem == other && last.checked_add(1) == Some(*next));
    let keys = match (key, end) {
        (_, []) => output::readable(key),
        ([0], [0]) => "*".to_owned(),
        (_, [0]) => format!("{}..", output::readable(key)),
        _ if is_prefix => format!("{}*", output::readable(key)),
        _ => format!("{}..{}", output::readable(key), output::readable(end)),
    };
    vec![
        keys,
        watcher.lag.to_string(),
        bytes(watcher.queued_bytes as f64),
        table::client(watcher.client.as_deref(), watcher.user.as_deref()),
        watcher.member.clone(),
    ]
}

fn slow_row(slow: &SlowRequest) -> Vec<String> {
    let took = if slow.took_ms < 1000.0 {
        format!("{:.0}ms", slow.took_ms)
    } else {
        format!("{:.1}s", slow.took_ms / 1000.0)
    };
    vec![
        slow.request.clone(),
        took,
        table::since(Some(slow.time)),
        table::client(slow.client.as_deref(), slow.user.as_deref()),
        slow.member.clone(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_report_fits_a_small_terminal_and_keeps_every_table() {
        let hostile = format!("\x1b]0;x\n{}", "名".repeat(90));
        let mut row = Traffic::default();
        (row.load.name, row.load.reads, row.load.read_bytes) = (hostile.clone().into(), 1e6, 1e10);
        (row.failures, row.scanned_keys) = (1e5, 1e8);
        let (mut error, mut watching) = (ClientError::default(), WatchingClient::default());
        (error.error, watching.user) = (hostile.clone(), Some(hostile.clone()));
        let watcher = Watcher {
            key: "/a/".into(),
            range_end: "/a0".into(),
            user: Some(hostile.clone()),
            lag: 1,
            ..Watcher::default()
        };
        let slow = SlowRequest {
            request: hostile.clone(),
            member: hostile,
            ..SlowRequest::default()
        };
        let top = Activity {
            total: row.clone(),
            prefixes: vec![row.clone(); 10],
            clients: vec![row.clone(); 10],
            users: vec![row; 10],
            errors: vec![error; 10],
            watching_clients: vec![watching; 10],
            watchers: vec![watcher; 10],
            slow_requests: vec![slow; 10],
            ..Activity::default()
        };
        let text = report(&top, 79, 23).replace("\x1b[1m", "").replace("\x1b[0m", "");
        assert_eq!(text.lines().count(), 23, "{text}");
        let columns = |line: &str| line.chars().count() + line.matches('名').count();
        assert!(text.lines().all(|line| columns(line) <= 79), "{text}");
        assert!(
            !text.contains('\x1b') && text.contains("/a/*") && text.contains("SLOW REQUEST"),
            "{text}"
        );
    }
}
