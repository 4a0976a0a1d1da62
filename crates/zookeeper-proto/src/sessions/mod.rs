//! [`Sessions`]: the connections of one member, from the handshake to the close. `jobs` decides what a
//! connection does next, `effects` follows the state machine, and `renewals` follows the clock.
//!
//! `now` is always a monotonic time in milliseconds. Calls for a connection that is closed or removed do nothing.

mod audit;
mod effects;
mod evictions;
mod jobs;
mod local;
mod notifications;
mod renewals;
mod statistics;

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_kv::watch::Meter;
use quorate_kv::zookeeper::import::session_password;
use quorate_kv::zookeeper::{Attach, Id};
use ring::digest::{SHA256, digest};

use crate::connection::{Attaching, Connection, Phase, Queued, REQUEST_OVERHEAD};
use crate::output::Output;
use crate::watches::{Kinds, Watches};
use crate::wire::{Handshake, Request};
use crate::{CloseReason, ConnectionId, Credentials, Entropy};

pub use audit::{Audit, Ending, Summary};
use evictions::Evictions;
pub use jobs::{Job, Outcome};
pub use renewals::Renewal;
pub use statistics::{ConnectionInfo, Statistics};

/// The shortest session timeout, as in ZooKeeper's default configuration.
pub const MIN_TIMEOUT_MS: u32 = 4000;

/// Shared notifications are copied for the driver in pieces of about this size.
const PIECE_BYTES: usize = 16 << 10;

/// The settings of one member.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The longest session timeout.
    pub max_timeout_ms: u32,
    /// How clients are authenticated.
    pub credentials: Credentials,
    /// Pipelined writes share a log entry up to this size.
    pub max_batch_bytes: usize,
    /// The memory for all watches. Beyond it, the connection with the most is closed.
    pub max_watch_bytes: usize,
    /// The memory for the output that the driver has not taken. Beyond it, a notification closes the
    /// connection with the largest backlog.
    pub max_output_bytes: usize,
    /// Whether output may also use the part of `max_watch_bytes` that is free.
    pub output_borrows_watch_memory: bool,
    /// Which requests the driver takes summaries of.
    pub audit: Audit,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            max_timeout_ms: 40_000,
            credentials: Credentials::default(),
            max_batch_bytes: 256 << 10,
            max_watch_bytes: 64 << 20,
            max_output_bytes: 32 << 20,
            output_borrows_watch_memory: false,
            audit: Audit::Off,
        }
    }
}

/// What the driver needs to know about a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The size of the requests that are not answered yet.
    pub request_bytes: usize,
    /// Whether output waits to be taken.
    pub has_output: bool,
    /// If set, send the output that was taken, and close the connection.
    pub closed: Option<CloseReason>,
}

/// See the [crate].
#[derive(Debug, Default)]
pub struct Sessions {
    config: Config,
    /// The cluster's state at the last applied entry.
    is_auth_enabled: bool,
    feature_level: u32,
    connections: BTreeMap<ConnectionId, Connection>,
    /// The connections that are serving, by session.
    attached: BTreeMap<i64, ConnectionId>,
    watches: Watches,
    evictions: Evictions,
    /// The memory of the output that connections do not share.
    output_bytes: usize,
    shared_output: Meter,
    woken: Vec<ConnectionId>,
    statistics: Statistics,
}

impl Sessions {
    /// No connections yet.
    pub fn new(config: Config) -> Sessions {
        Sessions {
            config,
            ..Sessions::default()
        }
    }

    /// Adds a connection, with the identities that its transport proves.
    pub fn open(&mut self, entropy: Entropy, identities: Vec<Id>, now: u64) -> ConnectionId {
        let id = ConnectionId(entropy.connection);
        let previous = self
            .connections
            .insert(id, Connection::new(entropy, identities, now));
        assert!(previous.is_none(), "connection IDs are random");
        id
    }

    /// Forgets a connection whose socket is gone. Its session lives on.
    pub fn remove(&mut self, id: ConnectionId) {
        self.abort(id, CloseReason::Silent);
        let output = self
            .connections
            .remove(&id)
            .map_or(0, |connection| connection.output.memory());
        self.output_bytes -= output;
    }

    /// Takes a frame from the client, without its length.
    pub fn receive(&mut self, id: ConnectionId, frame: Bytes, now: u64) {
        let Some(connection) = self.connections.get_mut(&id).filter(|found| !found.is_closed()) else {
            return;
        };
        connection.received += 1;
        self.statistics.received += 1;
        if let Phase::Handshake(entropy) = connection.phase {
            match Handshake::decode(frame) {
                Ok(handshake) if self.evictions.refuses(handshake.session, now) => {
                    self.abort(id, CloseReason::TooManyWatches);
                }
                Ok(handshake) => begin_attaching(connection, &handshake, entropy, self.config.max_timeout_ms),
                Err(_) => self.abort(id, CloseReason::Malformed),
            }
            return;
        }
        let bytes = frame.len() + REQUEST_OVERHEAD;
        let Ok(request) = Request::decode(frame) else {
            return self.abort(id, CloseReason::Malformed);
        };
        connection.requests.push_back(Queued {
            request,
            bytes,
            arrived: now,
        });
        connection.request_bytes += bytes;
        if let Some(liveness) = &mut connection.liveness {
            liveness.heard(now);
        }
    }

    /// The frames to send now. The driver takes them when it has sent the previous ones. Until then, the connection
    /// executes only as many requests as fill a small buffer. If more frames are ready, the connection is
    /// [woken](Sessions::take_woken) again.
    pub fn take_output(&mut self, id: ConnectionId, now: u64) -> Vec<u8> {
        let Some(connection) = self.connections.get_mut(&id) else {
            return Vec::new();
        };
        if connection
            .liveness
            .as_ref()
            .is_some_and(|liveness| !liveness.may_send(now))
        {
            return Vec::new();
        }
        let limit = if connection.is_closed() {
            usize::MAX
        } else {
            PIECE_BYTES
        };
        let before = connection.output.memory();
        let output = connection.output.take(limit);
        self.output_bytes -= before - connection.output.memory();
        if connection.output.is_ready() {
            self.wake(id);
        }
        output
    }

    /// The state of a connection. Its next change puts it into [`take_woken`](Sessions::take_woken) again.
    pub fn progress(&mut self, id: ConnectionId) -> Option<Progress> {
        let connection = self.connections.get_mut(&id)?;
        connection.is_woken = false;
        Some(Progress {
            request_bytes: connection.request_bytes,
            has_output: connection.output.len() > 0,
            closed: match connection.phase {
                Phase::Closed(reason) => Some(reason),
                _ => None,
            },
        })
    }

    /// The connections that have new output or were closed.
    pub fn take_woken(&mut self) -> Vec<ConnectionId> {
        std::mem::take(&mut self.woken)
    }

    /// Closes a connection and discards its output. The session lives on.
    pub fn abort(&mut self, id: ConnectionId, reason: CloseReason) {
        if self.close(id, reason) {
            self.write_output(id, 0, |output| *output = Output::default());
        }
    }

    /// Closes a connection after its output. Returns false if it was closed already.
    fn close(&mut self, id: ConnectionId, reason: CloseReason) -> bool {
        let Some(connection) = self.connections.get_mut(&id).filter(|found| !found.is_closed()) else {
            return false;
        };
        if connection.is_serving() {
            self.attached.remove(&connection.writer.session);
        }
        connection.summarize_proposed(self.config.audit);
        connection.phase = Phase::Closed(reason);
        (connection.requests, connection.request_bytes) = Default::default();
        self.watches.remove_connection(id);
        self.wake(id);
        true
    }

    fn wake(&mut self, id: ConnectionId) {
        self.write_output(id, 0, |_| ());
    }

    /// Changes a connection's output by a number of frames, and wakes the connection.
    fn write_output(&mut self, id: ConnectionId, frames: usize, write: impl FnOnce(&mut Output)) {
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };
        self.output_bytes -= connection.output.memory();
        write(&mut connection.output);
        self.output_bytes += connection.output.memory();
        connection.sent += frames as u64;
        self.statistics.sent += frames as u64;
        if !std::mem::replace(&mut connection.is_woken, true) {
            self.woken.push(id);
        }
    }

    fn serving(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.connections
            .get_mut(&id)
            .filter(|connection| connection.is_serving())
    }

    /// Takes the first request out of the queue, to answer it at this zxid.
    fn pop_request(&mut self, id: ConnectionId, zxid: i64, now: u64) -> Option<Request> {
        let connection = self.serving(id)?;
        let queued = connection.requests.pop_front()?;
        connection.request_bytes -= queued.bytes;
        connection.zxid = zxid;
        // While a long queue is worked off, the driver does not read the client's pings.
        if let Some(liveness) = &mut connection.liveness {
            liveness.heard(now);
        }
        self.statistics
            .answered(&queued.request.body, now.saturating_sub(queued.arrived));
        Some(queued.request)
    }

    fn add_watch(&mut self, id: ConnectionId, path: &[u8], kinds: Kinds, now: u64) {
        if self.serving(id).is_none() {
            return;
        }
        self.watches.add(id, path, kinds);
        while self.watches.bytes() > self.config.max_watch_bytes
            && let Some(largest) = self.watches.largest_watcher()
        {
            let connection = &self.connections[&largest];
            self.evictions
                .record(connection.writer.session, connection.timeout_ms, now);
            self.abort(largest, CloseReason::TooManyWatches);
        }
    }
}

fn begin_attaching(
    connection: &mut Connection,
    handshake: &Handshake,
    entropy: Entropy,
    max_timeout_ms: u32,
) {
    let is_new = handshake.session == 0;
    let (session, password) = if is_new {
        // Clients treat 0 as no session, and some print a negative ID badly.
        ((entropy.session >> 1).cast_signed().max(1), &entropy.password[..])
    } else {
        (handshake.session, &handshake.password[..])
    };
    let timeout_ms = u32::try_from(handshake.timeout_ms)
        .unwrap_or(0)
        .min(max_timeout_ms)
        .max(MIN_TIMEOUT_MS);
    connection.is_imported = password == session_password(session);
    let command = Attach {
        session,
        is_new,
        connection: entropy.connection,
        password_hash: digest(&SHA256, password)
            .as_ref()
            .try_into()
            .expect("SHA-256 has 32 bytes"),
        timeout_ms,
        last_zxid: handshake.last_zxid,
    };
    (connection.writer.session, connection.timeout_ms, connection.zxid) =
        (session, timeout_ms, handshake.last_zxid);
    connection.phase = Phase::Attaching(Box::new(Attaching {
        command,
        // A valid password has 16 bytes, and no other is sent back.
        password: Bytes::copy_from_slice(&password[..password.len().min(16)]),
        has_read_only_flag: handshake.has_read_only_flag,
    }));
}
