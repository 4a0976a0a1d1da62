//! Reads applied entries back from the durable log, for consumers such as a backup. Reads go straight to the
//! disk thread: an applied entry is committed and durable here, so the driver has nothing to decide.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::{Index, LogId};
use quorate_node::entry::{Content, Entry};
use tokio::sync::{Notify, watch};

use crate::error::LogReadError;
use crate::host::disk_thread::LogSource;

/// A node that has shut down waits this long for its readers before it closes the log.
const LINGER: Duration = Duration::from_secs(5);

/// An entry that this node has applied.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CommittedEntry {
    /// Its term and index.
    pub at: LogId,
    /// The command; `None` for an election or a membership change.
    pub command: Option<Bytes>,
    /// Identifies the proposal of the command, and includes a random number that the proposing process drew
    /// at its start. Unlike term and index, it differs between copies of a cluster. Zero without a command.
    pub proposal: [u64; 3],
}

/// What the driver shares with the readers.
#[derive(Default)]
pub(crate) struct LogAccess {
    pub source: OnceLock<LogSource>,
    pub applied: AtomicU64,
    pub retained_bytes: AtomicU64,
    /// Signalled after every change of the node's status.
    pub progress: Notify,
    /// Each reader has a receiver.
    pub stopped: watch::Sender<bool>,
}

impl LogAccess {
    /// Waits until all readers are dropped, but not for long.
    pub(crate) async fn linger(&self) {
        if tokio::time::timeout(LINGER, self.stopped.closed()).await.is_err() {
            tracing::warn!("closing the log although it is still being read");
        }
    }
}

/// Reads the entries that a node has applied. [`StateMachine::log_retention`](crate::StateMachine::log_retention)
/// keeps them in the log until they are read.
///
/// After a clean shutdown the log stays open until all readers are dropped, for at most five seconds. So a
/// reader can still fetch the last entries when [`stopped`](LogReader::stopped) completes.
pub struct LogReader {
    access: Arc<LogAccess>,
    stopped: watch::Receiver<bool>,
}

impl std::fmt::Debug for LogReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogReader").finish_non_exhaustive()
    }
}

impl LogReader {
    pub(crate) fn new(access: Arc<LogAccess>) -> LogReader {
        let stopped = access.stopped.subscribe();
        LogReader { access, stopped }
    }

    /// Unlike a reader, the result does not delay a shutdown.
    pub(crate) fn into_access(self) -> Arc<LogAccess> {
        self.access
    }

    /// The last entry that the node has applied.
    pub fn applied(&self) -> Index {
        Index(self.access.applied.load(Ordering::Acquire))
    }

    /// Waits until the node has applied this entry. Returns `false` if the node stops before. Cancel-safe.
    pub async fn wait_for_applied(&self, index: Index) -> bool {
        loop {
            let changed = self.access.progress.notified();
            let has_stopped = *self.stopped.borrow();
            if self.applied() >= index || has_stopped {
                return self.applied() >= index;
            }
            changed.await;
        }
    }

    /// The size of the applied entries that the log keeps for the state machine's retention.
    pub fn retained_bytes(&self) -> u64 {
        self.access.retained_bytes.load(Ordering::Relaxed)
    }

    /// The applied entries from `first` to at most `last`: at least one, and otherwise at most `max_bytes`.
    /// Log writes wait for the read, so about a megabyte is a good limit.
    ///
    /// # Errors
    /// If the log does not have `first`, or is closed. A damaged entry is reported as compacted, once the node has
    /// dropped it.
    pub async fn read(
        &self,
        first: Index,
        last: Index,
        max_bytes: usize,
    ) -> Result<Vec<CommittedEntry>, LogReadError> {
        let last = last.min(self.applied());
        if first > last {
            return Err(LogReadError::NotApplied);
        }
        let source = self.access.source.get().ok_or(LogReadError::Stopped)?;
        let bodies = source.read(first, last, max_bytes).await?;
        Ok(bodies.iter().map(decode).collect())
    }

    /// Completes when the node has applied its last entry.
    pub async fn stopped(&self) {
        // The sender lives in `access`, so this cannot fail.
        let _ = self.stopped.clone().wait_for(|stopped| *stopped).await;
    }
}

pub(crate) fn decode(body: &Bytes) -> CommittedEntry {
    let Entry { at, content } = Entry::decode(body).expect("an applied entry with a valid checksum decodes");
    let (command, proposal) = match content {
        Content::Command { request, command } => (Some(command), [request.node, request.boot, request.seq]),
        Content::Noop | Content::Config(_) => (None, [0; 3]),
    };
    CommittedEntry {
        at,
        command,
        proposal,
    }
}
