//! What this member's clients are doing: the busiest prefixes, addresses and users, slow requests and lagging
//! watchers. All of it is in bounded memory, and none of it needs a leader.
//!
//! | | |
//! | --- | --- |
//! | `sampler` | Counts all requests, and chooses those that are recorded |
//! | `requests` | Records a chosen request |
//! | `tree` | The same for the requests of ZooKeeper clients |
//! | `prefix` | Groups keys |
//! | `sketch`, `window` | The heaviest names of the last minute |

mod foreign;
pub(crate) mod prefix;
mod requests;
mod sampler;
mod sketch;
mod tree;
mod window;

use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use quorate_admin::activity::{Load, SlowRequest, Top};
use quorate_admin::cluster::Counters;

use crate::{Caller, Code, Error, Replica, Root, now_millis};

pub use crate::leases::owners::LeaseOwner;
pub(crate) use foreign::ForeignClient;
pub(crate) use requests::Touch;
pub(crate) use requests::{Meter, Served};
pub(crate) use sampler::Kind;
use sampler::Sampler;
use sketch::Tally;
pub use tree::TreeClient;
use window::Window;

/// The most rows in a list. With the limits on names, it keeps a member's report within one peer message.
pub const MAX_ROWS: usize = 100;
const MAX_SLOW_REQUESTS: usize = 50;
/// Longer user names and request descriptions are cut.
const MAX_USER_BYTES: usize = 64;
const MAX_REQUEST_BYTES: usize = 300;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    sampler: Sampler,
    window: Mutex<Window>,
    /// Newest first.
    slow_requests: Mutex<VecDeque<SlowRequest>>,
}

/// Who sent a request, as far as that is known.
#[derive(Debug)]
pub(crate) struct Client {
    address: Option<IpAddr>,
    user: Option<String>,
}

impl Client {
    pub fn new(address: Option<IpAddr>, user: Option<&str>) -> Client {
        Client {
            address: address.map(|address| address.to_canonical()),
            user: user.map(|user| cut(user, MAX_USER_BYTES)),
        }
    }

    pub fn address(&self) -> Option<String> {
        self.address.map(|address| address.to_string())
    }

    pub fn user(&self) -> Option<String> {
        self.user.clone()
    }
}

fn cut(text: &str, max_bytes: usize) -> String {
    let end = (0..=max_bytes.min(text.len())).rfind(|end| text.is_char_boundary(*end));
    text[..end.unwrap_or(0)].to_owned()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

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

/// Adapts the sample to the request rate, and frees what has left the window.
pub(crate) async fn run(replica: Arc<Replica>) {
    loop {
        tokio::time::sleep(sampler::PERIOD).await;
        replica.activity.sampler.next_period();
        lock(&replica.activity.window).expire(Instant::now());
    }
}

impl Replica {
    /// This member's activity, with at most `limit` watchers and slow requests. The other lists have up to
    /// [`MAX_ROWS`] rows, so that [`merge`] finds names that are busy only in the sum.
    ///
    /// # Errors
    /// If the member is stopping.
    pub async fn recent_activity(&self, _root: &Root, limit: usize) -> Result<Top, Error> {
        let limit = limit.min(MAX_ROWS);
        let watchers = self.hub.slowest_watchers(self.name(), limit).await?;
        let (synced, unsynced) = self.hub.watchers();
        let window = lock(&self.activity.window).clone();
        let slow_requests = lock(&self.activity.slow_requests)
            .iter()
            .take(limit)
            .cloned()
            .collect();
        Ok(Top {
            slow_requests,
            watcher_count: (synced + unsynced) as u64,
            watchers,
            ..window.report(Instant::now())
        })
    }

    /// The requests that have succeeded since the start. The counts are exact, and the times are estimated from the
    /// sample. `connections` is left to the server.
    pub fn counters(&self, _root: &Root) -> Counters {
        let (reads, read_seconds) = self.activity.sampler.totals(Kind::Read);
        let (writes, write_seconds) = self.activity.sampler.totals(Kind::Write);
        let (synced, unsynced) = self.hub.watchers();
        Counters {
            reads,
            read_seconds,
            writes,
            write_seconds,
            watchers: (synced + unsynced) as u64,
            ..Counters::default()
        }
    }

    /// Remembers a request that a front end has found slow. `request` must contain no values or passwords.
    pub fn record_slow_request(&self, caller: &Caller, took: Duration, request: &str) {
        let client = self.client(caller);
        let slow = SlowRequest {
            time: now_millis(),
            member: self.name().to_owned(),
            took_ms: took.as_secs_f64() * 1000.0,
            request: cut(request, MAX_REQUEST_BYTES),
            client: client.address(),
            user: client.user,
        };
        let mut ring = lock(&self.activity.slow_requests);
        ring.truncate(MAX_SLOW_REQUESTS - 1);
        ring.push_front(slow);
    }

    /// Identifies a caller without waiting. After a request has succeeded, this member knows its token.
    pub(crate) fn client(&self, caller: &Caller) -> Client {
        let who = if self.auth.is_enabled() && self.auth.jwt.is_none() {
            self.auth
                .requester(&caller.credentials, None, &self.auth.state())
                .ok()
        } else {
            // This waits only for stored tokens.
            self.watch_owner(&caller.credentials)
                .now_or_never()
                .and_then(Result::ok)
        };
        let who = who.flatten();
        Client::new(caller.address, who.as_ref().map(|who| who.user.as_str()))
    }
}

/// Combines the reports of members, and keeps `limit` rows of each list. Rates add up even if the members' windows
/// differ in length.
pub fn merge(reports: &[Top], limit: usize) -> Top {
    let sum = |rows: fn(&Top) -> &[Load]| {
        let mut sums: HashMap<&[u8], Tally> = HashMap::new();
        for load in reports.iter().flat_map(rows) {
            *sums.entry(&load.name[..]).or_default() += Tally::of(load);
        }
        sketch::busiest(sums, limit, 1.0)
    };
    let mut slow_requests: Vec<_> = reports.iter().flat_map(|top| top.slow_requests.clone()).collect();
    slow_requests.sort_by_key(|slow| Reverse(slow.time));
    slow_requests.truncate(limit);
    let mut watchers: Vec<_> = reports.iter().flat_map(|top| top.watchers.clone()).collect();
    watchers.sort_by_key(|watcher| Reverse(watcher.lag));
    watchers.truncate(limit);
    Top {
        window_seconds: reports.iter().map(|top| top.window_seconds).fold(0.0, f64::max),
        total: sum(|top| std::slice::from_ref(&top.total))
            .pop()
            .unwrap_or_default(),
        prefixes: sum(|top| &top.prefixes),
        clients: sum(|top| &top.clients),
        users: sum(|top| &top.users),
        slow_requests,
        watcher_count: reports.iter().map(|top| top.watcher_count).sum(),
        watchers,
        missing: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_is_second_on_every_member_can_be_first_in_the_sum() {
        let load = |name: &'static str, writes| Load {
            name: name.into(),
            writes,
            ..Load::default()
        };
        let report = |own| Top {
            total: load("", 5.0),
            prefixes: vec![load(own, 3.0), load("shared", 2.0)],
            ..Top::default()
        };
        let merged = merge(&[report("a"), report("b")], 1);
        assert_eq!(merged.prefixes, [load("shared", 4.0)]);
        assert_eq!(merged.total, load("", 10.0));
    }

    #[test]
    fn text_is_cut_between_characters() {
        assert_eq!((cut("aé", 2), cut("aé", 9)), ("a".to_owned(), "aé".to_owned()));
    }
}
