//! `quorate locks`: the holder and the waiters of each lock and election.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use clap::value_parser;
use quorate_admin::Id;
use quorate_admin::activity::{Contender, Lock, LocksRequest};
use quorate_admin::keyspaces::EndSessionRequest;
use quorate_kv::consul::SessionId;
use quorate_kv::zookeeper::lease_id;

use super::keyspace::Choice;
use super::top::table;
use crate::args::{ClientArgs, values};
use crate::client::{Cluster, Failure};
use crate::output;

/// `quorate locks`
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  quorate locks
  quorate locks /jobs/

Elections are listed too, with each candidate's value. AGE is the time since a contender joined the queue, and TTL \
the time left of its lease. CLIENT renews that lease, and is shown only to root. A lock is listed only if you may \
read its keys; only root sees ZooKeeper's. To release a lock by force, give its holder's lease to 'quorate lease \
revoke', or for ZooKeeper and Consul, to --end-session.")]
pub struct Args {
    /// List only locks whose names begin with this
    prefix: Option<OsString>,
    /// Treat PREFIX as a prefix, as in 'get' (implied)
    #[arg(long = "prefix", requires = "prefix")]
    is_prefix: bool,
    /// List only the locks of these clients [default: all]
    #[arg(long, value_enum, conflicts_with = "end_session")]
    keyspace: Option<Choice>,
    /// Maximum number of locks
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = value_parser!(u32).range(1..=1000))]
    limit: u32,
    /// End a ZooKeeper or Consul session, given its lease or its own ID (root only)
    #[arg(long, value_name = "ID", value_parser = session_lease, conflicts_with = "prefix")]
    end_session: Option<i64>,
    #[command(flatten)]
    client: ClientArgs,
}

fn session_lease(text: &str) -> Result<i64, &'static str> {
    if let Some(session) = SessionId::parse(text.as_bytes()) {
        return Ok(session.lease());
    }
    let lease = values::id(text)
        .map(u64::cast_signed)
        .map(|id| if text.starts_with("0x") { lease_id(id) } else { id });
    lease.ok_or("expected a lease, a ZooKeeper session (0x...) or a Consul session (a UUID)")
}

/// Runs the command.
pub async fn run(args: Args) -> Result<(), Failure> {
    let json = super::wants_json(&args.client)?;
    if let Some(lease) = args.end_session {
        let done = super::call(
            &Cluster::new(&args.client)?,
            &EndSessionRequest {
                lease: Id(lease.cast_unsigned()),
            },
        )
        .await?;
        if json {
            super::print_json(&done);
        } else {
            output::print(b"The session has ended.\n");
        }
        return Ok(());
    }
    let request = LocksRequest {
        prefix: args.prefix.unwrap_or_default().into_vec().into(),
        // The member does not select by keyspace.
        limit: Some(args.keyspace.map_or(args.limit, |_| 1000)),
    };
    let mut found = super::call(&Cluster::new(&args.client)?, &request).await?;
    found
        .locks
        .retain(|lock| args.keyspace.is_none_or(|keyspace| keyspace.contains(&lock.name)));
    found.truncated |= found.locks.len() > args.limit as usize;
    found.locks.truncate(args.limit as usize);
    super::warn_if_stale(found.stale);
    if json {
        super::print_json(&found);
    } else if found.locks.is_empty() {
        output::print(b"No readable locks found.\n");
    } else {
        output::print(report(&found.locks).as_bytes());
    }
    if found.truncated {
        output::report("warning: there are more locks; give a prefix or raise --limit");
    }
    Ok(())
}

fn report(locks: &[Lock]) -> String {
    let mut headings = vec!["LOCK", "STATE", "LEASE", "TTL", "AGE", "CLIENT", "VALUE"];
    let row = |name: String, state: &str, contender: &Contender| {
        vec![
            name,
            state.to_owned(),
            match contender.lease.0 {
                0 => "-".to_owned(),
                lease => format!("{lease:016x}"),
            },
            table::seconds(contender.remaining_ttl),
            table::since(contender.since),
            table::owner(contender.owner.as_ref()),
            output::readable(&contender.value),
        ]
    };
    let mut rows = Vec::new();
    for lock in locks {
        rows.push(row(super::keyspace::labeled(&lock.name), "holds", &lock.holder));
        rows.extend(
            lock.waiters
                .iter()
                .map(|waiter| row(String::new(), "waits", waiter)),
        );
        let more = lock.waiter_count.saturating_sub(lock.waiters.len() as u64);
        if more > 0 {
            let mut row = vec![String::new(); headings.len()];
            (row[1], row[2]) = ("waits".to_owned(), format!("({more} more)"));
            rows.push(row);
        }
    }
    // Only elections have values.
    if rows.iter().all(|row| row.last().is_some_and(String::is_empty)) {
        headings.pop();
        rows.iter_mut().for_each(|row| row.truncate(headings.len()));
    }
    table::fitted(&headings, &rows, table::stdout_width())
}
