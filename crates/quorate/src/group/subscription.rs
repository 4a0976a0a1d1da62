//! A subscription to committed entries. It keeps a position in the log and pulls entries through a
//! [`LogReader`], so a slow consumer neither delays the node nor makes it buffer entries.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use quorate_base::{Index, LogId, StateMachine};
use quorate_dir::seal::seal_entry;
use thiserror::Error;

use crate::error::LogReadError;
use crate::group::handle::Handle;
use crate::group::log_reader::{CommittedEntry, LogReader};
use crate::group::origin::Source;

/// The size of one read. Log writes wait while it runs.
const READ_BYTES: usize = 1 << 20;

/// A read that owns the reader, and returns it unless the subscription has ended.
type Fetch =
    Pin<Box<dyn Future<Output = Result<(LogReader, Vec<CommittedEntry>), SubscriptionError>> + Send>>;

/// Why a subscription has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SubscriptionError {
    /// The next entry was compacted, or this node received a snapshot in its place. Continue from a
    /// [snapshot](Handle::snapshot), or on a member that still has the entry.
    #[error("the entry is compacted: the log starts at entry {first}")]
    Compacted {
        /// The first entry in the log.
        first: Index,
    },
    /// The node has stopped, and the subscription has delivered every entry that the node applied.
    #[error("the node has stopped")]
    Stopped,
    /// The log was closed before the subscription had delivered every applied entry. Continue from
    /// [`next_index`](CommittedEntries::next_index) on another member, or after a restart.
    #[error("the log was closed with unread entries up to entry {applied}")]
    Interrupted {
        /// The last entry that the node had applied when the read failed.
        applied: Index,
    },
}

impl<S: StateMachine> Handle<S> {
    /// Subscribes to the committed entries from the index `from` on, as this node applies them. The first entry
    /// of a log has the index 1, and 0 means the same.
    pub fn committed_entries(&self, from: Index) -> CommittedEntries {
        let next = from.max(Index(1));
        CommittedEntries {
            next,
            source: Source::of(self),
            buffer: VecDeque::new(),
            fetch: Ok(Box::pin(fetch(self.log_reader(), next))),
        }
    }
}

/// The committed entries in log order, without gaps or duplicates. [`Handle::committed_entries`] returns it.
///
/// A subscription does not prevent compaction. To keep more entries, use
/// [`Builder::log_retention`](crate::Builder::log_retention) or [`StateMachine::log_retention`]. With
/// [many groups](crate::Groups), only the latter holds when the shared log asks a group to compact.
///
/// A clean shutdown of a single group waits up to five seconds for each subscription to reach its end or be
/// dropped. A host of many groups does not wait, so let its subscriptions catch up before the shutdown.
pub struct CommittedEntries {
    next: Index,
    source: Source,
    buffer: VecDeque<CommittedEntry>,
    /// The read of the entries after the buffer, or why there are none. It is stored here so that a cancelled
    /// `recv` loses no progress.
    fetch: Result<Fetch, SubscriptionError>,
}

impl fmt::Debug for CommittedEntries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CommittedEntries")
            .field("next", &self.next)
            .finish_non_exhaustive()
    }
}

impl CommittedEntries {
    /// Waits for the next entry. This is cancel-safe: dropping the future loses no entry.
    ///
    /// # Errors
    /// An error ends the subscription, and later calls return it again. Only [`SubscriptionError::Stopped`] means
    /// that no applied entry is missing.
    pub async fn recv(&mut self) -> Result<CommittedEntry, SubscriptionError> {
        poll_fn(|context| self.poll_recv(context)).await
    }

    /// Like [`recv`](CommittedEntries::recv), for a backup. Returns the entry in the form that
    /// [`restore`](crate::backup::restore) takes: its position, and its sealed bytes.
    ///
    /// # Errors
    /// As [`recv`](CommittedEntries::recv).
    pub async fn recv_sealed(&mut self) -> Result<(LogId, Bytes), SubscriptionError> {
        let CommittedEntry { at, command, .. } = self.recv().await?;
        Ok((at, seal_entry(self.source.origin(), at, command.as_deref())))
    }

    /// The polling form of [`recv`](CommittedEntries::recv), for implementing a `Stream`.
    pub fn poll_recv(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<CommittedEntry, SubscriptionError>> {
        loop {
            if let Some(entry) = self.buffer.pop_front() {
                self.next = entry.at.index.next();
                return Poll::Ready(Ok(entry));
            }
            let pending = self.fetch.as_mut().map_err(|error| *error)?;
            self.fetch = match ready!(pending.as_mut().poll(context)) {
                Ok((reader, entries)) => {
                    let after = Index(self.next.0 + entries.len() as u64);
                    self.buffer = entries.into();
                    Ok(Box::pin(fetch(reader, after)))
                }
                Err(error) => Err(error),
            };
        }
    }

    /// The index of the entry that [`recv`](CommittedEntries::recv) returns next. A subscription on any member
    /// can continue from it.
    pub fn next_index(&self) -> Index {
        self.next
    }
}

/// An error drops the reader, so a shutdown does not wait for a subscription that has ended.
async fn fetch(
    reader: LogReader,
    first: Index,
) -> Result<(LogReader, Vec<CommittedEntry>), SubscriptionError> {
    if !reader.wait_for_applied(first).await {
        return Err(SubscriptionError::Stopped);
    }
    match reader.read(first, Index(u64::MAX), READ_BYTES).await {
        Ok(entries) => Ok((reader, entries)),
        Err(LogReadError::Compacted { first }) => Err(SubscriptionError::Compacted { first }),
        Err(LogReadError::Stopped) => Err(SubscriptionError::Interrupted {
            applied: reader.applied(),
        }),
        Err(LogReadError::NotApplied) => unreachable!("the applied index never decreases"),
    }
}
