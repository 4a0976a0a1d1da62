//! Notices a disk that neither answers nor fails, for the log and the metrics. The node itself decides what
//! to do about it.

use std::collections::VecDeque;

use quorate_node::event::{Event, LogOp, Nanos};

/// The writes that the disk has not completed.
#[derive(Debug)]
pub(crate) struct Watchdog {
    /// The number of each write and when it was submitted, oldest first.
    out: VecDeque<(u64, Nanos)>,
    /// When the disk last completed a write. A disk that takes long for each write is slow, but does not
    /// hang.
    answered: Nanos,
    /// How long the disk may take to complete any write.
    timeout: Nanos,
    /// The present stall has been reported.
    reported: bool,
}

impl Watchdog {
    pub(crate) fn new(timeout: Nanos) -> Watchdog {
        Watchdog {
            out: VecDeque::new(),
            answered: 0,
            timeout,
            reported: false,
        }
    }

    /// Notes the writes that go to the disk.
    pub(crate) fn submitted(&mut self, now: Nanos, ops: &[LogOp]) {
        for op in ops {
            if let LogOp::Write { id, .. } = op {
                self.out.push_back((*id, now));
            }
        }
    }

    /// Notes the writes that the disk has completed.
    pub(crate) fn answered(&mut self, now: Nanos, events: &[Event]) {
        for event in events {
            if let Event::Written(upto) = event {
                (self.reported, self.answered) = (false, now);
                while self.out.front().is_some_and(|(id, _)| id <= upto) {
                    self.out.pop_front();
                }
            }
        }
    }

    /// When the disk counts as stalled unless it completes a write before.
    fn limit(&self) -> Option<Nanos> {
        let (_, submitted) = self.out.front()?;
        Some(self.answered.max(*submitted) + self.timeout)
    }

    /// Whether the disk has stalled. True once for each stall.
    pub(crate) fn reports_stall(&mut self, now: Nanos) -> bool {
        let news = !self.reported && self.limit().is_some_and(|limit| now >= limit);
        self.reported |= news;
        news
    }

    /// Whether a write has taken longer than the timeout, even if earlier ones have completed meanwhile.
    pub(crate) fn has_overdue_write(&self, now: Nanos) -> bool {
        let oldest = self.out.front();
        oldest.is_some_and(|(_, submitted)| now >= submitted + self.timeout)
    }

    /// When to check again.
    pub(crate) fn deadline(&self) -> Option<Nanos> {
        self.limit().filter(|_| !self.reported)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(id: u64) -> LogOp {
        LogOp::Write {
            id,
            records: Vec::new(),
        }
    }

    #[test]
    fn each_stall_is_reported_once() {
        let mut watchdog = Watchdog::new(100);
        assert_eq!(watchdog.deadline(), None);
        watchdog.submitted(10, &[write(1), write(2)]);
        watchdog.submitted(50, &[write(3)]);
        assert_eq!(watchdog.deadline(), Some(110));
        assert!(!watchdog.reports_stall(109));
        watchdog.answered(109, &[Event::Written(2)]);
        assert!(!watchdog.reports_stall(208), "a slow disk does not hang");
        assert!(watchdog.reports_stall(209) && !watchdog.reports_stall(210));
        assert_eq!(watchdog.deadline(), None, "this stall is reported");
        watchdog.answered(250, &[Event::Written(3)]);
        watchdog.submitted(300, &[write(4)]);
        assert_eq!(watchdog.deadline(), Some(400), "the disk was idle in between");
        assert!(
            !watchdog.reports_stall(399) && watchdog.reports_stall(400),
            "a new stall"
        );
    }
}
