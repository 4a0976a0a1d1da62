//! Verifies the log on the disk, and reports its repairs. The disk thread only hands out the steps, so appends never
//! wait for their reads.

use quorate_base::StateMachine;
pub use quorate_wal::ScrubPosition as LogScrubPosition;
use thiserror::Error;

use crate::group::handle::Handle;
use crate::host::log_damage::{LogDamage, LogRepairs};
use crate::host::work::blocking;

/// The result of [`Handle::scrub_log`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogScrubStep {
    /// The bytes that this step has covered.
    pub bytes: u64,
    /// The current length of all segments.
    pub total_bytes: u64,
    /// The damage that it has found.
    pub damage: Option<LogDamage>,
    /// Where the pass continues, or `None` if it is complete.
    pub next: Option<LogScrubPosition>,
}

/// Why [`Handle::scrub_log`] verified nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum LogScrubError {
    /// The log is closed.
    #[error("the node has stopped")]
    Stopped,
}

impl<S: StateMachine> Handle<S> {
    /// Verifies about `max_bytes` of the log on the disk, and at least one write. Begin a pass with the default
    /// position, and continue with [`next`](LogScrubStep::next) at your own pace.
    ///
    /// If the step finds damage or an unreadable block, the node repairs it: it continues in a new segment, makes the
    /// state machine durable, and removes the damaged segment. A log that many groups share is not repaired.
    ///
    /// # Errors
    /// If the node has stopped.
    pub async fn scrub_log(
        &self,
        from: LogScrubPosition,
        max_bytes: u64,
    ) -> Result<LogScrubStep, LogScrubError> {
        let access = self.log_reader().into_access();
        let source = access.source.get().ok_or(LogScrubError::Stopped)?;
        let step = source.scrub(from).await.ok_or(LogScrubError::Stopped)?;
        let scrubbed = blocking(move || step.run(max_bytes)).await;
        let damage = match scrubbed.finding {
            Some(finding) => source.confirm(finding).await.ok_or(LogScrubError::Stopped)?,
            None => None,
        };
        Ok(LogScrubStep {
            bytes: scrubbed.bytes,
            total_bytes: scrubbed.total_bytes,
            damage: damage.map(LogDamage::of),
            next: scrubbed.next,
        })
    }

    /// The damage that was found in the log, by a start, a scrub or a read.
    pub fn log_repairs(&self) -> LogRepairs {
        let access = self.log_reader().into_access();
        access
            .source
            .get()
            .map(|source| source.repairs())
            .unwrap_or_default()
    }
}
