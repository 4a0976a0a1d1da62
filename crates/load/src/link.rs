//! A connection that many clients share, and that is always restored. When a server goes away or stops
//! answering, the link dials the next endpoint, and then the one after that. The clients' pending calls fail
//! and are counted. Nothing is sent twice.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use h2::client::SendRequest;
use tokio::sync::Notify;
use tokio::task::spawn_local;
use tonic::Code;

use crate::access::Access;
use crate::wire::{Endpoint, Fault};

/// The pause after all endpoints were dialled without success.
const PAUSE: Duration = Duration::from_millis(10);

/// After this time of nothing but "unavailable", the link leaves a server for the next one. The server may be
/// cut off from the others.
const LEAVE_AFTER: Duration = Duration::from_secs(1);

/// One connection of the load, to one endpoint after the other.
#[derive(Debug)]
pub struct Link {
    state: RefCell<State>,
    /// Signals a new state.
    changed: Notify,
    /// Signals that the current connection was given up.
    left: Notify,
    /// When the server last answered.
    heard: Cell<Instant>,
    /// Since when no call has succeeded and the server has said "unavailable".
    unavailable_since: Cell<Option<Instant>>,
    /// Failed attempts to connect, by message.
    dial_errors: RefCell<BTreeMap<String, u64>>,
    /// The token for calls on it.
    pub access: Rc<Access>,
}

#[derive(Debug)]
enum State {
    Dialing,
    Connected(Connected),
    /// No endpoint could be connected to. This is the last error.
    Down(String),
}

/// A connection for calls.
#[derive(Clone, Debug)]
pub struct Connected {
    /// Makes calls.
    pub send: SendRequest<Bytes>,
    /// The position of its endpoint.
    pub endpoint: usize,
    /// Counts the link's connections, from 1.
    pub number: u64,
}

impl Link {
    /// Opens a link that begins with the endpoint at `first`. It works for as long as its local task set
    /// runs.
    pub fn open(
        endpoints: Rc<[Endpoint]>,
        first: usize,
        dial_timeout: Duration,
        access: Rc<Access>,
    ) -> Rc<Link> {
        let link = Rc::new(Link {
            state: RefCell::new(State::Dialing),
            changed: Notify::new(),
            left: Notify::new(),
            heard: Cell::new(Instant::now()),
            unavailable_since: Cell::new(None),
            dial_errors: RefCell::default(),
            access,
        });
        spawn_local(keep(link.clone(), endpoints, first, dial_timeout));
        link
    }

    /// Replaces `held` if it is not the current connection any more. It waits while one is dialled.
    pub async fn refresh<'a>(&self, held: &'a mut Option<Connected>) -> Result<&'a mut Connected, Fault> {
        if held
            .as_ref()
            .is_none_or(|held| self.current() != Some(held.number))
        {
            *held = Some(self.wait().await?);
        }
        Ok(held.as_mut().expect("set if it was not there"))
    }

    /// The number of the current connection.
    fn current(&self) -> Option<u64> {
        match &*self.state.borrow() {
            State::Connected(up) => Some(up.number),
            State::Dialing | State::Down(_) => None,
        }
    }

    /// Waits for a connection.
    pub async fn wait(&self) -> Result<Connected, Fault> {
        loop {
            let changed = match &*self.state.borrow() {
                State::Connected(up) => return Ok(up.clone()),
                State::Down(why) => return Err(Fault::Connection(why.clone())),
                State::Dialing => self.changed.notified(),
            };
            changed.await;
        }
    }

    /// All failed attempts to connect, by message. While another endpoint could be reached, no operation has
    /// failed because of them.
    pub fn dial_errors(&self) -> BTreeMap<String, u64> {
        self.dial_errors.borrow().clone()
    }

    /// An operation on this connection succeeded.
    pub fn succeeded(&self, now: Instant) {
        self.heard.set(now);
        self.unavailable_since.set(None);
    }

    /// A call on `held`, made at `sent`, failed at `now`. This decides whether to keep the connection.
    pub fn failed(&self, held: Option<&Connected>, fault: &Fault, sent: Instant, now: Instant) {
        let Some(held) = held else { return };
        let worthless = match fault {
            Fault::Connection(_) => true,
            Fault::Timeout => self.heard.get() < sent,
            Fault::Status { code, .. } => {
                self.heard.set(now);
                Code::from(*code) == Code::Unavailable && {
                    let since = self.unavailable_since.get().unwrap_or(now);
                    self.unavailable_since.set(Some(since));
                    now.duration_since(since) >= LEAVE_AFTER
                }
            }
            Fault::Unreadable(_) => false,
        };
        if worthless {
            self.leave(held.number);
        }
    }

    /// Goes on to the next endpoint if this connection is the current one. Pending calls on it may still be
    /// answered.
    fn leave(&self, number: u64) {
        if self.current() == Some(number) {
            self.set(State::Dialing);
            self.left.notify_one();
        }
    }

    fn set(&self, state: State) {
        self.unavailable_since.set(None);
        *self.state.borrow_mut() = state;
        self.changed.notify_waiters();
    }
}

/// Dials one endpoint after the other, and the next one whenever a connection is left.
async fn keep(link: Rc<Link>, endpoints: Rc<[Endpoint]>, first: usize, dial_timeout: Duration) {
    let mut number = 0;
    let mut failures = 0;
    for at in (0..endpoints.len()).cycle().skip(first % endpoints.len()) {
        match endpoints[at].dial(dial_timeout).await {
            Ok((send, connection)) => {
                failures = 0;
                number += 1;
                let up = Connected {
                    send,
                    endpoint: at,
                    number,
                };
                link.set(State::Connected(up));
                let driven = link.clone();
                spawn_local(async move {
                    // Every call on this connection reports the same error.
                    let _ = connection.await;
                    driven.leave(number);
                });
                link.left.notified().await;
            }
            Err(why) => {
                failures += 1;
                *link.dial_errors.borrow_mut().entry(why.clone()).or_default() += 1;
                if failures % endpoints.len() == 0 {
                    link.set(State::Down(why));
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }
}
