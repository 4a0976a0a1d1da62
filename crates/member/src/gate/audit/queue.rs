//! [`AuditLog`]: the lines that wait for the thread which writes them. A request only copies its line into memory, so
//! no disk can delay it. If the queue is full, the line is dropped and counted.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate::MetricsText;
use quorate_admin::Millis;
use serde::{Deserialize, Serialize};

use super::details::own_line;
use crate::now_millis;

/// The writer holds up to as much again.
const CAPACITY: usize = 4 << 20;
/// How much of the queue's last quarter one address may take for one kind of operation.
const SHARE: usize = 32 << 10;

/// The address and the operation of a request.
type Source = (Option<IpAddr>, &'static str);

/// The queue of an audit log. It outlives a member that restarts within its process.
#[derive(Debug)]
pub struct AuditLog {
    member: String,
    includes_reads: bool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    lines: Vec<u8>,
    /// What each address and operation has in the last quarter.
    shares: BTreeMap<Source, usize>,
    /// Dropped lines that the log itself does not mention yet.
    unreported: u64,
    dropped: u64,
    last_drop: Option<Millis>,
    /// When the writer began its current round of writing and syncing.
    writing_since: Option<Millis>,
    error: Option<String>,
}

/// The health of a member's audit log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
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
    /// An empty queue for the member with this name.
    pub fn new(member: &str, includes_reads: bool) -> AuditLog {
        AuditLog {
            member: member.to_owned(),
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

    /// Half of the queue is reserved for changes, so that a flood of reads or denials cannot push them out. One
    /// client's writes cannot fill that half either, and leave space for administration from the same address.
    pub(super) fn push(&self, line: &[u8], source: Source, is_change: bool) {
        let mut state = self.state();
        let length = state.lines.len() + line.len();
        let mut take_share = || {
            let share = state.shares.entry(source).or_default();
            *share += line.len();
            *share <= SHARE
        };
        if length <= CAPACITY / 2
            || is_change
                && (length <= CAPACITY / 4 * 3 || length <= CAPACITY && line.len() <= SHARE && take_share())
        {
            state.lines.extend(line);
        } else {
            state.count_dropped(1);
        }
    }

    /// The first line of a run. Unless it follows a [`stop_line`](AuditLog::stop_line), lines may be missing before it.
    pub fn start_line(&self) -> Vec<u8> {
        own_line(&self.member, "start", Some(("reads", self.includes_reads.into())))
    }

    /// The last line of a run whose lines are all written or counted.
    pub fn stop_line(&self) -> Vec<u8> {
        own_line(&self.member, "stop", None)
    }

    /// Counts lines that the writer has taken, and may have lost.
    pub fn report_lost(&self, lines: u64) {
        self.state().count_dropped(lines);
    }

    /// Removes all lines, for the writer. If some were dropped meanwhile, the last line says how many.
    pub fn take(&self) -> Vec<u8> {
        let mut state = self.state();
        let mut lines = std::mem::take(&mut state.lines);
        let unreported = std::mem::take(&mut state.unreported);
        state.shares.clear();
        state.writing_since = Some(now_millis());
        drop(state);
        if unreported > 0 {
            let count = ("dropped_lines", unreported.into());
            lines.extend(own_line(&self.member, "dropped", Some(count)));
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

impl State {
    fn count_dropped(&mut self, lines: u64) {
        self.unreported += lines;
        self.dropped += lines;
        self.last_drop = Some(now_millis());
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
        let log = AuditLog::new("n1", true);
        let accepted = |lines, client: u8, is_change| {
            let before = log.status().dropped;
            (0..lines).for_each(|_| {
                log.push(
                    &[b'\n'; SHARE],
                    (Some([127, 0, 0, client].into()), "Put"),
                    is_change,
                )
            });
            lines - (log.status().dropped - before)
        };
        assert_eq!(accepted(100, 1, false), 64);
        assert_eq!(accepted(100, 1, true), 33);
        assert_eq!((2..=100).map(|client| accepted(2, client, true)).sum::<u64>(), 31);
        let marker: serde_json::Value = serde_json::from_slice(&log.take()[CAPACITY..]).unwrap();
        assert_eq!(marker["dropped_lines"], 398 - 128);
        assert_eq!((log.take().len(), log.status().dropped), (0, 398 - 128));
    }
}
