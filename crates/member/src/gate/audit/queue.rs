//! [`AuditLog`]: the lines that wait for the thread which writes them. A request only copies its line into memory, so
//! no disk can delay it. If the queue is full, the line is dropped and counted.

use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate::MetricsText;
use quorate_admin::Millis;
use serde::{Deserialize, Serialize};

use super::details::dropped_line;
use crate::now_millis;

/// The writer holds up to as much again.
const CAPACITY: usize = 4 << 20;

/// The queue of an audit log. It outlives a member that restarts within its process.
#[derive(Debug)]
pub struct AuditLog {
    includes_reads: bool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    lines: Vec<u8>,
    /// Dropped lines that the log itself does not mention yet.
    unreported: u64,
    dropped: u64,
    last_drop: Option<Millis>,
    /// Since when the writer holds lines that it has not written.
    writing_since: Option<Millis>,
    error: Option<String>,
}

/// The health of a member's audit log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct AuditStatus {
    /// The lines that were dropped since the process started.
    pub dropped: u64,
    /// How long ago the last of them was dropped.
    pub last_drop_ms: Option<u64>,
    /// For how long the current write has been waiting or failing.
    pub stalled_ms: u64,
    /// Why it fails.
    pub error: Option<String>,
}

impl AuditLog {
    /// An empty queue.
    pub fn new(includes_reads: bool) -> AuditLog {
        AuditLog {
            includes_reads,
            state: Mutex::default(),
        }
    }

    /// Whether reads, watches and renewals are logged even if they are permitted.
    pub fn includes_reads(&self) -> bool {
        self.includes_reads
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Half of the queue is reserved for changes, so that a flood of reads or denials cannot push them out.
    pub(super) fn push(&self, line: &[u8], is_change: bool) {
        let capacity = if is_change { CAPACITY } else { CAPACITY / 2 };
        let mut state = self.state();
        if state.lines.len() + line.len() <= capacity {
            state.lines.extend(line);
        } else {
            state.unreported += 1;
            state.dropped += 1;
            state.last_drop = Some(now_millis());
        }
    }

    /// Removes all lines, for the writer. If some were dropped meanwhile, the last line says how many.
    pub fn take(&self) -> Vec<u8> {
        let mut state = self.state();
        let mut lines = std::mem::take(&mut state.lines);
        let unreported = std::mem::take(&mut state.unreported);
        state.writing_since = (!lines.is_empty()).then(now_millis);
        drop(state);
        if unreported > 0 {
            lines.extend(dropped_line(unreported));
        }
        lines
    }

    /// Reports whether the writer's last attempt has failed. It keeps its lines until it succeeds.
    pub fn report(&self, error: Option<String>) {
        let mut state = self.state();
        if error.is_none() {
            state.writing_since = None;
        }
        state.error = error;
    }

    /// The current health.
    #[doc(hidden)]
    pub fn status(&self) -> AuditStatus {
        let (state, now) = (self.state(), now_millis());
        AuditStatus {
            dropped: state.dropped,
            last_drop_ms: state.last_drop.map(|at| now.saturating_sub(at)),
            stalled_ms: state.writing_since.map_or(0, |since| now.saturating_sub(since)),
            error: state.error.clone(),
        }
    }
}

impl AuditStatus {
    /// Adds the series.
    pub fn render(&self, page: &mut MetricsText) {
        page.counter(
            "quorate_audit_dropped_lines_total",
            "Lines that the audit log has dropped because its output was too slow or full.",
            self.dropped,
        );
        page.gauge(
            "quorate_audit_stalled_seconds",
            "For how long the current write to the audit log has been waiting or failing.",
            self.stalled_ms / 1000,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_have_a_reserve_and_every_dropped_line_is_counted_once() {
        let (log, line) = (AuditLog::new(true), vec![b'\n'; CAPACITY / 4]);
        (0..5).for_each(|_| log.push(&line, false));
        assert_eq!(log.status().dropped, 3);
        (0..3).for_each(|_| log.push(&line, true));
        assert_eq!(log.status().dropped, 4);
        let marker: serde_json::Value = serde_json::from_slice(&log.take()[CAPACITY..]).unwrap();
        assert_eq!(marker["dropped_lines"], 4);
        assert_eq!((log.take().len(), log.status().dropped), (0, 4));
    }
}
