//! `lease list --verbose`: all leases with their remaining times, owners and keys, from the admin API.

use quorate_admin::activity::{Lease, LeasesRequest};

use crate::admin::{self, top::table};
use crate::args::ClientArgs;
use crate::client::progress::{Done, Progress};
use crate::client::{Cluster, Failure};
use crate::output;

const PAGE: u32 = 1000;

pub async fn list(args: &ClientArgs) -> Result<(), Failure> {
    let json = admin::wants_json(args)?;
    let cluster = Cluster::new(args)?;
    let request = |from| LeasesRequest {
        from,
        limit: Some(PAGE),
    };
    let mut all = admin::call(&cluster, &request(None)).await?;
    let mut progress = Progress::new();
    while all.next.is_some() {
        let done = all.leases.len() as u64;
        progress.show(
            "listing leases",
            Some(Done {
                done,
                all: all.count.max(done),
            }),
        );
        let page = admin::call(&cluster, &request(all.next)).await?;
        all.leases.extend(page.leases);
        (all.next, all.stale) = (page.next, all.stale || page.stale);
    }
    drop(progress);
    all.count = all.leases.len() as u64;
    admin::warn_if_stale(all.stale);
    if json {
        admin::print_json(&all);
    } else if all.leases.is_empty() {
        output::print(b"No leases found.\n");
    } else {
        let headings = ["LEASE", "TTL", "LEFT", "CLIENT", "MEMBER", "KEYS", "FIRST KEY"];
        let rows: Vec<_> = all.leases.iter().map(row).collect();
        output::print(table::fitted(&headings, &rows, table::stdout_width()).as_bytes());
    }
    Ok(())
}

/// The protocol of a session. Its lease holds at least the session's own row.
fn protocol(lease: &Lease) -> &'static str {
    if lease
        .keys
        .iter()
        .any(|key| key.starts_with(quorate_kv::consul::PREFIX))
    {
        "Consul"
    } else {
        "ZooKeeper"
    }
}

fn row(lease: &Lease) -> Vec<String> {
    // A Consul session without a TTL has a lease with the longest one.
    let expires = !lease.is_session || lease.granted_ttl < quorate_kv::lease::MAX_TTL;
    vec![
        format!("{:016x}", lease.id.0),
        table::seconds(expires.then_some(lease.granted_ttl)),
        table::seconds(lease.remaining_ttl.filter(|_| expires)),
        if lease.is_session {
            protocol(lease).to_owned()
        } else {
            table::owner(lease.owner.as_ref())
        },
        lease.owner.as_ref().map_or("-", |owner| &owner.member).to_owned(),
        lease.key_count.to_string(),
        lease
            .keys
            .first()
            .map(|key| output::readable(key))
            .unwrap_or_default(),
    ]
}

#[cfg(test)]
mod tests {
    use quorate_kv::lease::MAX_TTL;

    use super::*;

    #[test]
    fn a_session_without_a_ttl_shows_no_times() {
        let times = |is_session, ttl| {
            let lease = Lease {
                is_session,
                granted_ttl: ttl,
                remaining_ttl: Some(ttl - 1),
                ..Lease::default()
            };
            row(&lease)[1..3].join(" ")
        };
        assert_eq!(times(true, MAX_TTL), "- -");
        assert_eq!(times(true, 20), "20s 19s");
        assert_eq!(times(false, MAX_TTL), "104166d 104166d");
    }
}
