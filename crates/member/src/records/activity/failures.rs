//! Records requests that failed, were denied, or were canceled. The front ends report them, because many never reach
//! the replica. Nothing here runs for a request that succeeds.

use std::collections::BTreeMap;
use std::fmt::Display;

use bytes::Bytes;
use quorate_admin::activity::{ClientError, Traffic};
use tokio::time::Instant;

use super::sampler::Kind;
use super::sketch::Tally;
use super::{Activity, Client, cut, lock, prefix};
use crate::{Caller, Common};

/// Longer errors are cut.
const MAX_ERROR_BYTES: usize = 100;

impl Activity {
    /// Counts a failure. `describe` returns its client and prefix, and runs only for those in the sample.
    #[cold]
    pub(crate) fn add_failure(
        &self,
        error: &dyn Display,
        describe: impl FnOnce() -> (Client, Option<Vec<u8>>),
    ) {
        let ticket = self.sampler.begin(Kind::Failure, 0);
        self.sampler.finish(&ticket);
        let Some(failures) = ticket.weight(0) else {
            return;
        };
        let tally = Tally {
            failures,
            ..Tally::default()
        };
        let (client, prefix) = describe();
        let prefixes = prefix.as_deref().map(|prefix| (prefix, tally));
        let name = error_name(&error.to_string(), &client);
        let (mut window, now) = (lock(&self.window), Instant::now());
        window.add(now, &client, tally, prefixes.as_slice());
        window.add_error(now, name.as_bytes(), tally);
    }
}

/// The name under which a sketch counts an error of a client. Only its last part may contain a NUL.
fn error_name(error: &str, client: &Client) -> String {
    let error = cut(error, MAX_ERROR_BYTES).replace('\0', " ");
    let (address, user) = (client.address(), client.user());
    [error, address.unwrap_or_default(), user.unwrap_or_default()].join("\0")
}

/// Takes apart a row that has an [`error_name`].
pub(crate) fn error_row(row: Traffic) -> ClientError {
    let name = String::from_utf8_lossy(&row.load.name);
    let mut parts = name.splitn(3, '\0');
    let mut next = || parts.next().filter(|part| !part.is_empty()).map(str::to_owned);
    ClientError {
        error: next().unwrap_or_default(),
        client: next(),
        user: next(),
        failures: row.failures,
    }
}

/// Sums the rates of equal errors of each client, and keeps the `limit` highest.
pub fn merge<'a>(errors: impl Iterator<Item = &'a ClientError>, limit: usize) -> Vec<ClientError> {
    let mut sums = BTreeMap::<_, ClientError>::new();
    for row in errors {
        sums.entry((&row.error, &row.client, &row.user))
            .and_modify(|sum| sum.failures += row.failures)
            .or_insert_with(|| row.clone());
    }
    let mut rows = Vec::from_iter(sums.into_values());
    rows.sort_by(|a, b| b.failures.total_cmp(&a.failures));
    rows.truncate(limit);
    rows
}

impl Common {
    /// Records a failed request of etcd's API or the admin API. `error` must contain no values or passwords. `key`
    /// returns the request's first key, and is called only for a sample of the failures.
    pub fn record_failure(&self, caller: &Caller, error: &dyn Display, key: impl FnOnce() -> Option<Bytes>) {
        let describe = || (self.client(caller), key().map(|key| prefix::of(&key).to_vec()));
        self.records.activity.add_failure(error, describe);
    }
}
