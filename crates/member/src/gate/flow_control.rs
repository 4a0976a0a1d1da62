//! Paces writes, and keeps the members' stores close together under a sustained write load.
//!
//! A store with a backlog stops applying, which holds up reads too. So as its own store nears that point, a member delays its
//! clients' writes more and more.
//!
//! A client waits only for the store of its own member. So the clients of the fastest member set the pace, and a
//! member that is a little slower falls further and further behind, until its own clients time out. To prevent
//! that, a member reports how far it is behind, and the others delay their clients' writes by the difference.
//!
//! One bad member must not slow down a healthy cluster. So only a member whose own store is saturated delays
//! anything, and a member stops reporting when the delays have not helped it.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_base::Index;
use quorate_env::JoinSet;
use tokio::time::Instant;

use super::Gate;
use crate::store::peer_requests::{self, Request};

/// How often a member measures its lag and reports it.
const INTERVAL: Duration = Duration::from_millis(250);
/// The delay of a write when the store is about to have a backlog, as a fraction of the request timeout.
const PACING_DIVISOR: u32 = 80;
/// A report counts for this long.
const REPORT_LIFETIME: Duration = Duration::from_secs(1);
/// A store counts as saturated for this long after it last had a backlog.
const SATURATION_LIFETIME: Duration = Duration::from_secs(10);

/// See the module.
#[derive(Debug)]
pub(crate) struct FlowControl {
    started: Instant,
    controller: Mutex<Controller>,
    /// The current delay in microseconds. Every write reads it.
    delay: AtomicU64,
    max_pacing: Duration,
}

impl FlowControl {
    /// `timeout` is the time that a request may take.
    pub fn new(timeout: Duration) -> FlowControl {
        FlowControl {
            started: Instant::now(),
            controller: Mutex::new(Controller::new(timeout)),
            delay: AtomicU64::new(0),
            max_pacing: (timeout / PACING_DIVISOR).min(Duration::from_millis(100)),
        }
    }

    /// Another member is this far behind.
    pub fn reported(&self, lag: Duration) {
        self.controller().reported(self.started.elapsed(), lag);
    }

    fn controller(&self) -> MutexGuard<'_, Controller> {
        self.controller.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Gate {
    /// Delays a client's write while this member's store or another member catches up.
    pub async fn pace_write(&self) {
        let flow = &self.flow_control;
        let pacing =
            flow.max_pacing.as_micros() as u64 * u64::from(self.member.store_status.write_pressure()) / 100;
        let delay = flow.delay.load(Relaxed).max(pacing);
        if delay > 0 {
            // Boxed, so that the timer is not part of every write's future.
            Box::pin(tokio::time::sleep(Duration::from_micros(delay))).await;
        }
    }
}

/// Measures this member's lag, reports it and sets the delay.
pub(crate) async fn run(gate: &Gate) {
    let flow = &gate.flow_control;
    let mut logged_at = None::<Instant>;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let (commit, applied) = {
            let status = gate.member.status.borrow();
            (status.commit, status.applied)
        };
        let backlog =
            gate.member.store_status.take_backlog() || gate.member.store_status.write_pressure() > 0;
        let Decision { report, delay } =
            flow.controller()
                .tick(flow.started.elapsed(), commit, applied, backlog);
        flow.delay.store(delay.as_micros() as u64, Relaxed);
        if !delay.is_zero() && logged_at.is_none_or(|at| at.elapsed() > Duration::from_secs(60)) {
            logged_at = Some(Instant::now());
            tracing::warn!(?delay, "delaying writes until a slower member has caught up");
        }
        // A learner, or a member under repair or with a full disk, serves no requests that its lag would delay.
        if let Some(lag) = report.filter(|_| !gate.member.is_learner() && gate.refusal().is_none()) {
            report_to_peers(gate, lag).await;
        }
    }
}

/// A lost report is repeated at the next tick.
async fn report_to_peers(gate: &Gate, lag: Duration) {
    let mut reports = JoinSet::new();
    let membership = gate.member.membership();
    for peer in membership
        .members
        .keys()
        .copied()
        .filter(|id| *id != gate.member.id())
    {
        let store = gate.store.clone();
        reports.spawn(async move {
            let _ = peer_requests::send::<bytes::Bytes>(&store, peer, &Request::Behind(lag)).await;
        });
    }
    let _ = tokio::time::timeout(INTERVAL / 2, reports.join_all()).await;
}

/// The decisions, without I/O. Times count from the member's start.
#[derive(Debug)]
struct Controller {
    timeout: Duration,
    /// When each commit index was seen that is not applied yet, oldest first.
    unapplied: VecDeque<(Duration, Index)>,
    saturated_until: Duration,
    /// The lags that other members have reported, with the times at which they expire.
    reports: Vec<(Duration, Duration)>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Decision {
    /// The lag to report to the other members.
    report: Option<Duration>,
    /// The delay of this member's writes.
    delay: Duration,
}

impl Controller {
    fn new(timeout: Duration) -> Controller {
        Controller {
            timeout,
            unapplied: VecDeque::new(),
            saturated_until: Duration::ZERO,
            reports: Vec::new(),
        }
    }

    fn reported(&mut self, now: Duration, lag: Duration) {
        self.reports.push((now + REPORT_LIFETIME, lag));
    }

    /// `backlog` says whether the store's flushes have fallen behind since the last tick.
    fn tick(&mut self, now: Duration, commit: Index, applied: Index, backlog: bool) -> Decision {
        self.unapplied.retain(|(_, index)| *index > applied);
        let lag = self.unapplied.front().map_or(Duration::ZERO, |(at, _)| now - *at);
        // Past the timeout the exact lag does not matter, so the queue of a stuck member stops growing.
        if commit > applied && lag < self.timeout {
            self.unapplied.push_back((now, commit));
        }
        if backlog || !lag.is_zero() {
            self.saturated_until = now + SATURATION_LIFETIME;
        }
        self.reports.retain(|(expires, _)| *expires > now);
        let tolerated = self.timeout / 8;
        let slowest = self.reports.iter().map(|(_, lag)| *lag).max();
        let excess = slowest
            .filter(|_| now < self.saturated_until)
            .map_or(Duration::ZERO, |slowest| slowest.saturating_sub(lag + tolerated));
        Decision {
            report: (tolerated..self.timeout).contains(&lag).then_some(lag),
            delay: excess.min(self.timeout / 4),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(7);
    const STEP: Duration = Duration::from_millis(10);

    /// A member whose clients each send the next write when it has applied their last one.
    struct Member {
        controller: Controller,
        /// Entries that it can apply in a step.
        speed: u64,
        applied: u64,
        delay: Duration,
        clients: Vec<Client>,
        slowest_write: Duration,
    }

    #[derive(Clone)]
    enum Client {
        Delayed { until: Duration },
        Waiting { index: u64, since: Duration },
    }

    fn member(speed: u64, clients: usize) -> Member {
        Member {
            controller: Controller::new(TIMEOUT),
            speed,
            applied: 0,
            delay: Duration::ZERO,
            clients: vec![
                Client::Delayed {
                    until: Duration::ZERO
                };
                clients
            ],
            slowest_write: Duration::ZERO,
        }
    }

    impl Member {
        fn step(&mut self, now: Duration, commit: &mut u64) {
            self.applied = (self.applied + self.speed).min(*commit);
            for client in &mut self.clients {
                if let Client::Waiting { index, since } = *client
                    && index <= self.applied
                {
                    self.slowest_write = self.slowest_write.max(now - since);
                    let until = now + self.delay;
                    *client = Client::Delayed { until };
                }
                if matches!(*client, Client::Delayed { until } if until <= now) {
                    *commit += 1;
                    let (index, since) = (*commit, now);
                    *client = Client::Waiting { index, since };
                }
            }
        }
    }

    /// Runs ten minutes, and returns the number of entries committed.
    fn simulate(members: &mut [Member], reports_arrive: bool) -> u64 {
        let mut commit = 0;
        for now in (1..=60_000).map(|step| STEP * step) {
            let has_backlog = |member: &Member| commit > member.applied + member.speed;
            let backlogs: Vec<bool> = members.iter().map(has_backlog).collect();
            members
                .iter_mut()
                .for_each(|member| member.step(now, &mut commit));
            if now.as_millis() % INTERVAL.as_millis() != 0 {
                continue;
            }
            for (at, backlog) in backlogs.into_iter().enumerate() {
                let member = &mut members[at];
                let applied = Index(member.applied);
                let decision = member.controller.tick(now, Index(commit), applied, backlog);
                member.delay = decision.delay;
                if let Some(lag) = decision.report.filter(|_| reports_arrive) {
                    let others = members.iter_mut().enumerate().filter(|(other, _)| *other != at);
                    others.for_each(|(_, other)| other.controller.reported(now, lag));
                }
            }
        }
        commit
    }

    #[test]
    fn the_clients_of_a_slightly_slower_member_do_not_time_out() {
        let cluster = || [member(10, 40), member(9, 40), member(8, 40)];
        let mut uncontrolled = cluster();
        simulate(&mut uncontrolled, false);
        assert!(uncontrolled[2].slowest_write > TIMEOUT);

        let mut members = cluster();
        let committed = simulate(&mut members, true);
        for member in &members {
            assert!(member.slowest_write < TIMEOUT / 2, "{:?}", member.slowest_write);
        }
        let capacity = 8 * 60_000;
        assert!(committed > capacity * 6 / 10, "{committed} of {capacity}");
    }

    #[test]
    fn a_stuck_member_delays_a_saturated_cluster_only_briefly() {
        let alone = simulate(&mut [member(10, 40)], true);
        let with_stuck = simulate(&mut [member(10, 40), member(0, 1)], true);
        assert!(with_stuck > alone * 98 / 100, "{with_stuck} of {alone}");
    }

    #[test]
    fn a_member_with_capacity_to_spare_ignores_reports() {
        let alone = simulate(&mut [member(100, 5)], true);
        assert_eq!(simulate(&mut [member(100, 5), member(4, 0)], true), alone);
    }

    #[test]
    fn a_report_expires() {
        let mut controller = Controller::new(TIMEOUT);
        controller.reported(Duration::ZERO, Duration::MAX);
        let mut delay = |now| controller.tick(now, Index(5), Index(5), true).delay;
        assert_eq!(delay(INTERVAL), TIMEOUT / 4);
        assert_eq!(delay(REPORT_LIFETIME), Duration::ZERO);
    }
}
