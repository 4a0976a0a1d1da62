//! The state of one connection: its session, its queue of requests, and its output.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use quorate_kv::zookeeper::{Attach, Id, Writer};

use crate::identities::Identities;
use crate::liveness::Liveness;
use crate::output::Output;
use crate::sasl::{Sasl, SaslError};
use crate::wire::Request;

/// The memory of a queued request besides its frame.
pub(crate) const REQUEST_OVERHEAD: usize = 32;

/// Identifies a connection in the whole cluster. It is random.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// The random numbers for one connection. They must be unpredictable.
#[derive(Clone, Copy, Debug)]
pub struct Entropy {
    /// Its [`ConnectionId`].
    pub connection: u64,
    /// For the ID of its session, if that is new.
    pub session: u64,
    /// The password of that session.
    pub password: [u8; 16],
    /// For SASL.
    pub nonce: [u8; 16],
}

/// Why the server closes a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum CloseReason {
    #[error("the client closed its session")]
    SessionClosed,
    #[error("the session has expired, or its password is wrong")]
    SessionExpired,
    #[error("the session moved to another connection")]
    SessionMoved,
    #[error("the client sent nothing within its timeout")]
    Silent,
    #[error("this member cannot renew the session; it may be cut off from the majority")]
    CutOff,
    #[error("the cluster did not execute the request")]
    Unavailable,
    #[error("this member's store is being replaced, or its disk is full")]
    Snapshot,
    #[error(
        "the client has seen a higher zxid than this cluster has; restart the client, or restore with --bump-revision"
    )]
    FutureZxid,
    #[error(
        "etcd clients use keys under __quorate/ or lease IDs from -0x2000000000000000 to -0x1f00000000000001, \
         which ZooKeeper's data needs; delete them"
    )]
    Occupied,
    #[error("the client sent a malformed request")]
    Malformed,
    #[error("the client sent the unknown operation {0}")]
    UnknownOperation(i32),
    #[error("authentication failed: an unknown scheme, or too many identities")]
    AuthFailed,
    #[error("SASL authentication failed: {0}")]
    Sasl(SaslError),
    #[error("watches need more memory than --memory-limit allows, and this client has the most")]
    TooManyWatches,
    #[error("the client does not read its notifications fast enough")]
    SlowWatcher,
    #[error(
        "the client has not authenticated: give it a SASL user or a certificate, or admit anonymous clients with \
         --zookeeper-require-auth=false"
    )]
    Unauthenticated,
}

#[derive(Debug)]
pub(crate) enum Phase {
    /// The handshake has not arrived.
    Handshake(Entropy),
    /// The handshake waits for the log.
    Attaching(Box<Attaching>),
    Serving,
    /// The remaining output is sent, then the connection is closed.
    Closed(CloseReason),
}

#[derive(Debug)]
pub(crate) struct Attaching {
    pub command: Attach,
    pub password: Bytes,
    pub has_read_only_flag: bool,
}

#[derive(Debug)]
pub(crate) struct Queued {
    pub request: Request,
    pub bytes: usize,
    pub arrived: u64,
}

#[derive(Debug)]
pub(crate) struct Connection {
    pub phase: Phase,
    pub opened: u64,
    /// Its `session` is 0 before the handshake.
    pub writer: Writer,
    pub timeout_ms: u32,
    /// Set from the proposal to attach until the session ends.
    pub liveness: Option<Liveness>,
    pub identities: Identities,
    pub sasl: Sasl,
    /// A request stays here until it is answered.
    pub requests: VecDeque<Queued>,
    pub request_bytes: usize,
    /// How many paths of the first request are done, if that is a `setWatches`.
    pub restored: usize,
    /// Whether the driver has a job of this connection.
    pub is_busy: bool,
    /// How many of the first requests are in a command that may still be applied.
    pub proposed: usize,
    /// Whether the outcome of that command is unknown, so that a fence has to decide it.
    pub needs_fence: bool,
    /// The zxid of the last reply. A reply that does not read the store repeats it, because the client relies on
    /// having been notified of all changes up to it.
    pub zxid: i64,
    pub output: Output,
    /// Whether the driver has been told to look at this connection.
    pub is_woken: bool,
    pub received: u64,
    pub sent: u64,
    /// See [`ConnectionInfo::is_imported`](crate::ConnectionInfo::is_imported).
    pub is_imported: bool,
    /// While a long read runs: whether an ACL has refused a part of it.
    pub long_read_denied: Option<Arc<AtomicBool>>,
    /// For the audit log.
    pub summaries: Vec<crate::Summary>,
}

impl Connection {
    pub fn new(entropy: Entropy, identities: Vec<Id>, now: u64) -> Connection {
        Connection {
            phase: Phase::Handshake(entropy),
            opened: now,
            writer: Writer {
                session: 0,
                connection: entropy.connection,
                epoch: 0,
            },
            timeout_ms: 0,
            liveness: None,
            identities: Identities(identities.into()),
            sasl: Sasl::new(entropy.nonce),
            requests: VecDeque::new(),
            request_bytes: 0,
            restored: 0,
            is_busy: false,
            proposed: 0,
            needs_fence: false,
            zxid: 0,
            output: Output::default(),
            is_woken: false,
            received: 0,
            sent: 0,
            is_imported: false,
            long_read_denied: None,
            summaries: Vec::new(),
        }
    }

    pub fn is_serving(&self) -> bool {
        matches!(self.phase, Phase::Serving)
    }

    pub fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Closed(_))
    }
}
