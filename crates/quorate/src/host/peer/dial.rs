//! Connections that this member makes: always a control connection to every other member, and a bulk
//! connection while there is a snapshot to send. This member only writes on them. The other one writes on
//! connections of its own.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_base::{Backoff, NodeId};
use quorate_net::Stream;
use quorate_net::attempts::Attempts;
use quorate_node::event::Event;
use quorate_node::handshake::{Answer, Stranger, UPGRADE_PATH, Verdict};
use quorate_node::repair::RepairEvent;
use quorate_node::supervisor::{Cause, Fault};
use tokio::io::AsyncReadExt;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::frame::WriteBuffer;
use super::inquire::{exchange, old_release};
use super::link::{ConnectedAddress, LaneLock};
use super::links::Dialing;
use super::outbox::{Item, Outbox};
use super::{Jitter, Lane};
use crate::error::Fatal;
use crate::host::wakers::when_woken;
use crate::host::work::Report;
use crate::metrics::PeerMetrics;

/// The time limit of connecting and greeting.
const TIMEOUT: Duration = Duration::from_secs(5);
/// If nobody listens at a peer's last address, and it answers at no other within this time, its process is
/// gone.
const GONE_AFTER: Duration = Duration::from_millis(250);
/// A peer is greeted at one address at a time: of two connections it keeps the newer, which may be the one
/// that is dropped here. After this time without an answer the next address is greeted all the same.
const GREETING_LIMIT: Duration = Duration::from_secs(2);
/// The pause between two questions for the addresses of an unreachable peer.
const ASK_EVERY: Duration = Duration::from_secs(3);
/// The pauses between attempts.
const BACKOFF: Backoff<Duration> = Backoff::new(Duration::from_millis(2), Duration::from_secs(1));
/// A connection that lasted this long is replaced without a pause: it may be the leader's, and a pause could
/// cost an election.
const PROVEN: Duration = Duration::from_millis(50);
/// A bulk connection without work ends after this.
const BULK_IDLE: Duration = Duration::from_secs(30);
/// How long a member that has left still gets what is queued for it.
const DRAIN_TIME: Duration = Duration::from_secs(1);

/// Why a peer that is no member does not let this node in.
const LEFT_OVER: &str = "it is not a member of this cluster and permanently rejects this node: if it is \
     left over from an earlier cluster, empty its data directory";

/// Dials one peer on one lane.
pub(crate) struct Dialer {
    pub peer: NodeId,
    pub lane: Lane,
    /// Held while it runs, so that it waits for the dialer before it.
    pub lane_lock: Arc<LaneLock>,
    /// `host:port`, in the order in which they are tried.
    pub addresses: watch::Receiver<Vec<String>>,
    /// The address at which the peer was reached last.
    pub last: Option<String>,
    /// The same while there is a control connection. This member asks there for the addresses of others.
    pub connected_at: ConnectedAddress,
    /// Signalled when the control connection must be replaced.
    pub reconnect: Arc<Notify>,
    /// Becomes true when the peer is no member any more.
    pub leaving: watch::Receiver<bool>,
    pub outbox: Arc<Outbox>,
    /// Signalled when the peer has connected here, so that it is dialled at once.
    pub hint: Arc<Notify>,
    pub metrics: Arc<PeerMetrics>,
    pub jitter: Jitter,
    pub shared: Arc<Dialing>,
}

/// An open connection.
struct Connection {
    stream: Box<dyn Stream>,
    address: String,
}

/// Why there is no connection.
#[derive(Debug, PartialEq, Eq)]
enum Failed {
    /// It is worth trying again.
    Now(String),
    /// It is worth trying again, but the peer's machine says that nobody listens there.
    Nobody(String),
    /// The peer has refused this node for good.
    ForGood(String),
    /// The same, because its data directory is a copy.
    Copy(String),
    /// This node was removed from the cluster.
    Removed,
}

impl Dialer {
    /// Resolves when the peer is no member any more. Every `select!` polls it first: a member that leaves
    /// loses its addresses, too, which looks as if they had changed.
    fn peer_removed(&self) -> impl Future<Output = ()> + use<> {
        let mut leaving = self.leaving.clone();
        async move {
            // The sender is dropped when the node ends.
            let _ = leaving.wait_for(|leaving| *leaving).await;
        }
    }

    /// Keeps the control connection up until the peer leaves.
    pub(crate) async fn run_control(mut self) {
        let lane_lock = self.lane_lock.clone();
        let _lane_lock = lane_lock.lock().await;
        let mut backoff = BACKOFF;
        let mut said = String::new();
        // Whether there was a connection before.
        let mut lost = false;
        let mut asked = Instant::now();
        loop {
            let mut addresses = self.addresses.clone();
            addresses.mark_unchanged();
            let connected = tokio::select! {
                biased;
                () = self.peer_removed() => return,
                connected = self.connect(lost) => connected,
                // The peer has other addresses now.
                Ok(()) = addresses.changed() => continue,
            };
            if lost && matches!(connected, Err(Failed::Nobody(_))) {
                self.gone();
            }
            match connected {
                Ok(connection) => {
                    said = String::new();
                    let since = Instant::now();
                    self.last = Some(connection.address.clone());
                    self.up(&connection.address);
                    let why = self.carry(connection, None).await;
                    self.down(&why);
                    lost = true;
                    // After a shorter one there is a pause: it may break at once again and again.
                    if since.elapsed() >= PROVEN {
                        backoff.reset();
                        continue;
                    }
                }
                Err(end @ (Failed::ForGood(_) | Failed::Copy(_) | Failed::Removed)) => {
                    if self.must_end(&end) {
                        return self.end_node(end);
                    }
                    self.complain(&mut said, LEFT_OVER.to_owned());
                }
                Err(Failed::Now(why) | Failed::Nobody(why)) => self.complain(&mut said, why),
            }
            if asked.elapsed() >= ASK_EVERY {
                asked = Instant::now();
                self.shared.links.ask_for_addresses(self.peer, &self.shared);
            }
            let hint = self.hint.clone();
            let pausing = self.jitter.around(backoff.advance());
            tokio::select! {
                biased;
                () = self.peer_removed() => return,
                () = hint.notified() => {}
                _ = addresses.changed() => {}
                () = tokio::time::sleep(pausing) => {}
            }
        }
    }

    /// Reports that nobody listens where the peer was.
    fn gone(&self) {
        (self.shared.reports)(Report::Events(vec![Event::Gone(self.peer)]));
    }

    /// Logs the reason, unless it is the same as the last time.
    fn complain(&self, said: &mut String, why: String) {
        if *said != why && !self.has_successor() {
            tracing::warn!(peer = %format_args!("{:x}", self.peer.0), addresses = ?*self.addresses.borrow(), %why, "peer is not reachable");
            *said = why;
        }
    }

    /// Whether another member has the peer's address, as during a rejoin under a new ID. The peer is then expected
    /// to be unreachable.
    fn has_successor(&self) -> bool {
        let membership = crate::Membership::of(&self.shared.links.config());
        let addresses = self.addresses.borrow();
        let mut others = membership.members.iter().filter(|(id, _)| **id != self.peer);
        others.any(|(_, other)| other.addresses.iter().any(|it| addresses.contains(it)))
    }

    fn must_end(&self, failed: &Failed) -> bool {
        match failed {
            // An old copy does not know the members that have joined since, so the peer need not be listed.
            Failed::Copy(_) => true,
            Failed::ForGood(_) | Failed::Removed => self.shared.links.must_end(self.peer),
            Failed::Now(_) | Failed::Nobody(_) => false,
        }
    }

    /// Ends this node. A peer has seen newer data of it, or another data directory, or knows that it was
    /// removed.
    fn end_node(&self, end: Failed) {
        let peer = self.peer.0;
        (self.shared.reports)(match end {
            Failed::Removed => Report::Failed(Fatal::Removed),
            Failed::ForGood(why) | Failed::Copy(why) | Failed::Now(why) | Failed::Nobody(why) => {
                Report::Failed(Fatal::Refused(Fault::new(
                    Cause::Rejected,
                    format!("member {peer:x} rejected it: {why}"),
                )))
            }
        });
    }

    fn up(&self, address: &str) {
        // These are etcd's words: start scripts wait for them.
        tracing::info!(peer = %format_args!("{:x}", self.peer.0), %address, "established TCP streaming connection with remote peer");
        self.metrics.connects.add(1);
        self.metrics.connected.set(1);
        self.connected_at.set(Some(address.to_owned()));
        self.outbox.open();
        (self.shared.reports)(Report::Events(vec![Event::LinkUp(self.peer)]));
    }

    fn down(&self, why: &str) {
        tracing::warn!(peer = %format_args!("{:x}", self.peer.0), %why, "peer is disconnected");
        self.metrics.connected.set(0);
        self.connected_at.set(None);
        let mut events = self.dropped(self.outbox.close());
        events.push(Event::LinkDown(self.peer));
        (self.shared.reports)(Report::Events(events));
        self.shared.requests.lost(self.peer);
    }

    /// Connects whenever there is something to send, until the peer leaves.
    pub(crate) async fn run_bulk(mut self) {
        let lane_lock = self.lane_lock.clone();
        let _lane_lock = lane_lock.lock().await;
        self.outbox.open();
        loop {
            let items = tokio::select! {
                biased;
                () = self.peer_removed() => break,
                items = self.outbox.wait() => items,
            };
            let connected = tokio::select! {
                biased;
                () = self.peer_removed() => Err(Failed::Now(String::new())),
                connected = self.connect(false) => connected,
            };
            match connected {
                Ok(connection) => {
                    self.last = Some(connection.address.clone());
                    self.carry(connection, Some(items)).await;
                }
                Err(failed) => {
                    if self.must_end(&failed) {
                        self.end_node(failed);
                    }
                    self.report_dropped(items);
                }
            }
            // Items that were queued when the connection broke were not sent.
            self.report_dropped(self.outbox.take());
        }
        self.report_dropped(self.outbox.close());
    }

    fn dropped(&self, items: Vec<Item>) -> Vec<Event> {
        let lost = items.into_iter().filter_map(|item| match item {
            Item::Message(message) => Some(Event::Dropped {
                to: self.peer,
                message,
            }),
            // The other groups learn that the link is down, and snapshots have timers.
            Item::Request(_) | Item::Envelope(_) => None,
        });
        let lost: Vec<Event> = lost.collect();
        self.metrics.dropped.add(lost.len() as u64);
        lost
    }

    fn report_dropped(&self, items: Vec<Item>) {
        let events = self.dropped(items);
        if !events.is_empty() {
            (self.shared.reports)(Report::Events(events));
        }
    }

    /// Tries all addresses, beginning with the last one that worked. After [`GONE_AFTER`] it reports that
    /// the peer is gone, if there was a connection before (`lost`), nobody listens at that address any more,
    /// and no other address answers. It still waits for the other addresses.
    async fn connect(&self, lost: bool) -> Result<Connection, Failed> {
        let mut addresses = self.addresses.borrow().clone();
        let last = addresses
            .iter()
            .position(|address| Some(address) == self.last.as_ref());
        if let Some(last) = last {
            addresses[..=last].rotate_right(1);
        }
        let mut failed = "its address is unknown".to_owned();
        // Whether nobody listens at the last address, and whether nobody listens at any.
        let (mut left, mut refused) = (false, !addresses.is_empty());
        let greeter = Greeter {
            peer: self.peer,
            lane: self.lane,
            shared: self.shared.clone(),
            answered: Arc::default(),
            greeting: Arc::default(),
        };
        let answered = greeter.answered.clone();
        let answered = || answered.load(Ordering::Relaxed);
        let mut attempts = Attempts::new(addresses, move |address| greeter.clone().greet_at(address));
        loop {
            let next = {
                let mut next = std::pin::pin!(attempts.next());
                tokio::select! {
                    biased;
                    next = &mut next => next,
                    () = tokio::time::sleep(GONE_AFTER), if lost && left => {
                        if !answered() {
                            self.gone();
                        }
                        next.await
                    }
                }
            };
            match next {
                None => break,
                Some((address, Err(Failed::Nobody(why)))) => {
                    left |= Some(address) == self.last;
                    failed = why;
                }
                Some((_, Err(Failed::Now(why)))) => (failed, refused) = (why, false),
                Some((_, done)) => return done,
            }
        }
        Err(match (left || refused) && !answered() {
            true => Failed::Nobody(failed),
            false => Failed::Now(failed),
        })
    }

    /// Writes what is queued until the connection ends, and returns why it ended. A bulk connection also ends
    /// when it has no work.
    async fn carry(&self, connection: Connection, first: Option<Vec<Item>>) -> String {
        let (mut reading, mut writing) = tokio::io::split(connection.stream);
        let mut unexpected = [0; 1];
        let bulk = first.is_some();
        let write = async {
            let mut buffer = WriteBuffer::default();
            let mut next = first;
            loop {
                let items = match next.take() {
                    Some(items) => items,
                    None if bulk => match timeout(BULK_IDLE, self.outbox.wait()).await {
                        Ok(items) => items,
                        Err(_) => return "idle".to_owned(),
                    },
                    None => self.outbox.wait().await,
                };
                items.into_iter().for_each(|item| buffer.push(&item));
                match buffer.write_to(&mut writing).await {
                    Ok(bytes) => self.metrics.sent_bytes.add(bytes),
                    // The peer may have some of them, so none is reported as unsent: a proposal that is sent
                    // again could be executed twice. The node learns that the link is down, and snapshots
                    // have timers.
                    Err(error) => return error.to_string(),
                }
            }
        };
        let drain = async {
            self.peer_removed().await;
            let _ = timeout(DRAIN_TIME, self.outbox.drained()).await;
        };
        quorate_env::select! {
            why = write => why,
            () = when_woken(drain) => "it is no longer a member, or this node is stopping".to_owned(),
            () = when_woken(self.reconnect.notified()), if !bulk => "it is not responding".to_owned(),
            // The peer never writes on this connection. Whatever comes ends it.
            read = when_woken(reading.read(&mut unexpected)) => match read {
                Ok(0) => "closed by the peer".to_owned(),
                Ok(_) => "unexpected data from the peer".to_owned(),
                Err(error) => error.to_string(),
            },
        }
    }
}

/// Connects to a peer at one of its addresses.
#[derive(Clone)]
struct Greeter {
    peer: NodeId,
    lane: Lane,
    shared: Arc<Dialing>,
    /// Whether anybody has accepted a connection at one of the addresses.
    answered: Arc<AtomicBool>,
    /// Held while an address is greeted.
    greeting: Arc<tokio::sync::Mutex<()>>,
}

impl Greeter {
    async fn greet_at(self, address: String) -> (String, Result<Connection, Failed>) {
        let greeted = self.greet(&address).await;
        (address, greeted)
    }

    async fn greet(&self, address: &str) -> Result<Connection, Failed> {
        let (links, myself) = (&self.shared.links, &self.shared.myself);
        let hello = links.greeting(myself, self.peer, self.lane);
        let (stream, answer) = self.send(address, &hello.encode_with(&links.history())).await?;
        match answer {
            Answer::Accepted => Ok(Connection {
                stream,
                address: address.to_owned(),
            }),
            Answer::Refused { verdict, why } => Err(match verdict {
                Verdict::Final => Failed::ForGood(why),
                Verdict::Removed => Failed::Removed,
                Verdict::Retry => {
                    links.note_temporary_refusal();
                    Failed::Now(format!("refused: {why}"))
                }
                // Version 0.1.0 may speak only protocol 1.
                Verdict::Protocol => {
                    links.note_temporary_refusal();
                    Failed::Now(format!("refused: {why}. Note that {UPGRADE_PATH}"))
                }
            }),
            Answer::Welcome(_) => Err(Failed::Now("unexpected handshake response".to_owned())),
        }
    }

    /// Connects, sends a greeting and reads the answer.
    async fn send(&self, address: &str, greeting: &[u8]) -> Result<(Box<dyn Stream>, Answer), Failed> {
        let answered = async {
            let connecting = self.shared.transport.connect(address);
            let mut stream = connecting.await.map_err(|error| match error.kind() {
                ErrorKind::ConnectionRefused => Failed::Nobody(error.to_string()),
                _ => Failed::Now(error.to_string()),
            })?;
            self.answered.store(true, Ordering::Relaxed);
            let _one = timeout(GREETING_LIMIT, self.greeting.lock()).await;
            let (answer, head) = exchange(&mut stream, greeting).await.map_err(Failed::Now)?;
            if let Some(stranger) = Stranger::decode(&head) {
                (self.shared.reports)(Report::History(RepairEvent::Conflict(
                    self.peer,
                    stranger.relation(),
                )));
            }
            match answer {
                Answer::Refused { why, .. } if Answer::refuses_a_copy(&head) => Err(Failed::Copy(why)),
                // The lock is still held: a greeting at another address would make the peer drop this connection.
                Answer::Accepted if self.shared.has_reached_old_release(address).await => {
                    Err(Failed::Now(old_release()))
                }
                answer => Ok((stream, answer)),
            }
        };
        let answered = timeout(TIMEOUT, answered).await;
        answered.unwrap_or_else(|_| Err(Failed::Now("no response".to_owned())))
    }
}

#[cfg(test)]
mod tests;
