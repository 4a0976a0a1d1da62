//! What this member's clients are doing: the busiest prefixes, addresses and users, and failed and slow
//! requests. All of it is in bounded memory, and none of it needs a leader.
//!
//! | | |
//! | --- | --- |
//! | `sampler` | Counts all requests, and chooses those that are recorded |
//! | `requests` | Records a chosen request |
//! | `failures` | The same for requests that failed |
//! | `prefix` | Groups keys |
//! | `sketch`, `window` | The heaviest names of the last minute |

pub(crate) mod failures;
pub(crate) mod foreign;
pub(crate) mod prefix;
pub(crate) mod requests;
pub(crate) mod sampler;
pub(crate) mod sketch;
mod window;

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_admin::activity::SlowRequest;
use tokio::time::Instant;

use crate::{Caller, Common, now_millis};
use sampler::Sampler;
use window::Window;

pub(crate) use foreign::ForeignClient;
pub(crate) use requests::Touch;
pub(crate) use requests::{Meter, Served};
pub use sampler::Kind;

/// The most rows in a list. With the limits on names, it keeps a member's report within one peer message.
pub const MAX_ROWS: usize = 100;
/// The most errors and watching clients that one member reports, for the same reason.
pub const MAX_MEMBER_ROWS: usize = 30;
const MAX_SLOW_REQUESTS: usize = 50;
/// Longer user names and request descriptions are cut.
const MAX_USER_BYTES: usize = 64;
const MAX_REQUEST_BYTES: usize = 300;

/// See the module.
#[derive(Debug, Default)]
pub struct Activity {
    pub sampler: Sampler,
    pub window: Mutex<Window>,
    /// Newest first.
    pub slow_requests: Mutex<VecDeque<SlowRequest>>,
}

/// Who sent a request, as far as that is known.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Client {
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

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Adapts the sample to the request rate, and frees what has left the window.
pub(crate) async fn run(common: Arc<Common>) {
    loop {
        tokio::time::sleep(sampler::PERIOD).await;
        common.records.activity.sampler.next_period();
        lock(&common.records.activity.window).expire(Instant::now());
    }
}

impl Common {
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
        let mut ring = lock(&self.records.activity.slow_requests);
        ring.truncate(MAX_SLOW_REQUESTS - 1);
        ring.push_front(slow);
    }

    /// Identifies a caller without waiting. After a request has succeeded, this member knows its token.
    pub(crate) fn client(&self, caller: &Caller) -> Client {
        let user = self.gate.auth.known_user(&caller.credentials);
        Client::new(caller.address, user.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_cut_between_characters() {
        assert_eq!((cut("aé", 2), cut("aé", 9)), ("a".to_owned(), "aé".to_owned()));
    }
}
