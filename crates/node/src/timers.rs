//! The core's timers on the driver's clock, and the random election timeouts (§3.4). The core says which
//! timer to start; this file decides for how long.

use std::collections::BTreeMap;

use quorate_raft::{Arm, Priority, Timer};

use crate::config::NodeConfig;
use crate::event::Nanos;

/// How many steps of a fast election fit into one election timeout, and the longest step. A fast election is
/// short even if election timeouts are long.
const FAST_ELECTION: (Nanos, Nanos) = (200, 25_000_000);

/// The steps are this many times longer for a replica that shares its host.
const SHARED_SLOWDOWN: Nanos = 4;

/// A patient replica waits this many times longer for its leader or its followers.
const PATIENCE: Nanos = 8;

/// When each timer runs out.
#[derive(Debug)]
pub(crate) struct Timers {
    due: BTreeMap<Timer, Nanos>,
    heartbeat: Nanos,
    election: Nanos,
    fast_step: Nanos,
    priority: Priority,
    /// Whether the election timeout is that of a low priority, whatever the priority is.
    campaigns_last: bool,
    random: u64,
    /// No timer runs out, but `due` still says which ones are set.
    is_suspended: bool,
    /// 1 or [`PATIENCE`].
    stretch: Nanos,
}

impl Timers {
    pub(crate) fn new(config: &NodeConfig) -> Timers {
        Timers {
            due: BTreeMap::new(),
            heartbeat: config.heartbeat,
            election: config.election,
            fast_step: (config.election / FAST_ELECTION.0).clamp(1, FAST_ELECTION.1),
            priority: config.priority,
            campaigns_last: false,
            random: config.seed,
            is_suspended: false,
            stretch: 1,
        }
    }

    /// Starts, restarts or stops a timer.
    pub(crate) fn arm(&mut self, now: Nanos, timer: Timer, arm: Arm) {
        match arm {
            Arm::Off => {
                self.due.remove(&timer);
            }
            Arm::Set => {
                let after = match timer {
                    Timer::Election => self.draw_election().saturating_mul(self.stretch),
                    Timer::Quorum => self.election.saturating_mul(self.stretch),
                    Timer::Fresh | Timer::Transfer => self.election,
                    Timer::Heartbeat | Timer::Read => self.heartbeat,
                    Timer::FastElection => self.fast_step,
                };
                self.due.insert(timer, now.saturating_add(after));
            }
        }
    }

    /// When the next timer runs out.
    pub(crate) fn next(&self) -> Option<Nanos> {
        self.due.values().min().copied().filter(|_| !self.is_suspended)
    }

    pub(crate) fn is_set(&self, timer: Timer) -> bool {
        self.due.contains_key(&timer)
    }

    pub(crate) fn suspend(&mut self) {
        self.is_suspended = true;
    }

    /// Restarts all timers that are set.
    pub(crate) fn resume(&mut self, now: Nanos) {
        self.is_suspended = false;
        for timer in self.due.keys().copied().collect::<Vec<_>>() {
            self.arm(now, timer, Arm::Set);
        }
    }

    /// Restarts the timers that this concerns, if it is a change.
    pub(crate) fn set_patient(&mut self, now: Nanos, is_patient: bool) {
        let stretch = if is_patient { PATIENCE } else { 1 };
        if std::mem::replace(&mut self.stretch, stretch) != stretch {
            for timer in [Timer::Election, Timer::Quorum] {
                if self.is_set(timer) {
                    self.arm(now, timer, Arm::Set);
                }
            }
        }
    }

    pub(crate) fn slow_down_fast_elections(&mut self) {
        self.fast_step *= SHARED_SLOWDOWN;
    }

    /// Removes and returns the timer that ran out first, if any has by `now`.
    pub(crate) fn pop_due(&mut self, now: Nanos) -> Option<Timer> {
        let (timer, _) = self
            .due
            .iter()
            .filter(|(_, due)| **due <= now && !self.is_suspended)
            .min_by_key(|(_, due)| **due)?;
        let timer = *timer;
        self.due.remove(&timer);
        Some(timer)
    }

    /// From now on the election timeout follows this priority.
    pub(crate) fn set_priority(&mut self, priority: Priority) {
        self.priority = priority;
    }

    /// Overrides the priority with the lowest, or ends that.
    pub(crate) fn campaign_last(&mut self, campaigns_last: bool) {
        self.campaigns_last = campaigns_last;
    }

    /// Draws from [T, 2T) (§3.4). A high priority draws from the first half, and a low priority adds half a
    /// timeout. So the priority affects who campaigns first, but never a vote.
    fn draw_election(&mut self) -> Nanos {
        let half = self.election / 2;
        let priority = if self.campaigns_last {
            Priority::Low
        } else {
            self.priority
        };
        let (from, width) = match priority {
            Priority::High => (self.election, half),
            Priority::Normal => (self.election, self.election),
            Priority::Low => (self.election + half, self.election),
        };
        from + self.draw() % width.max(1)
    }

    /// The next number of a splitmix64 sequence.
    fn draw(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.random;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::NodeId;

    #[test]
    fn election_timeouts_are_drawn_anew_between_once_and_twice_the_timeout() {
        let config = NodeConfig::new(NodeId(1), 1, 7);
        let mut timers = Timers::new(&config);
        let mut drawn = Vec::new();
        for _ in 0..100 {
            timers.arm(5, Timer::Election, Arm::Set);
            drawn.push(timers.next().unwrap() - 5);
        }
        assert!(
            drawn
                .iter()
                .all(|t| (config.election..2 * config.election).contains(t))
        );
        drawn.dedup();
        assert!(drawn.len() > 90, "each is drawn anew: {drawn:?}");
    }

    #[test]
    fn patience_lengthens_the_running_timeouts_until_it_ends() {
        let config = NodeConfig::new(NodeId(1), 1, 7);
        let mut timers = Timers::new(&config);
        timers.arm(0, Timer::Quorum, Arm::Set);
        timers.set_patient(0, true);
        assert_eq!(timers.next(), Some(PATIENCE * config.election));
        timers.set_patient(5, true);
        assert_eq!(timers.next(), Some(PATIENCE * config.election));
        timers.set_patient(5, false);
        assert_eq!(timers.next(), Some(5 + config.election));
    }

    #[test]
    fn timers_run_out_in_order_and_once() {
        let config = NodeConfig::new(NodeId(1), 1, 7);
        let mut timers = Timers::new(&config);
        timers.arm(0, Timer::Quorum, Arm::Set);
        timers.arm(0, Timer::Heartbeat, Arm::Set);
        timers.arm(0, Timer::Transfer, Arm::Set);
        timers.arm(0, Timer::Transfer, Arm::Off);
        assert_eq!(timers.pop_due(config.heartbeat - 1), None);
        assert_eq!(timers.pop_due(config.election), Some(Timer::Heartbeat));
        assert_eq!(timers.pop_due(config.election), Some(Timer::Quorum));
        assert_eq!(timers.pop_due(config.election), None);
    }
}
