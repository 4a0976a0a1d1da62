//! The event log's background task. It records the node's events, and saves the log when it has changed.

use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use quorate::{ElectionCause, EventKind as NodeEvent, StepDownCause, TransferReason, WitnessEvent};
use quorate_admin::Millis;
use quorate_admin::cluster::{Event, EventKind};
use quorate_base::NodeId;
use quorate_env::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::file::{EventFile, Exit};
use super::records::{FAILOVER, FORCED_TRANSFER, RECOVERY, START_AFTER_CRASH};
use super::{EventLog, Member, Record};
use crate::Common;
use crate::store::peer_requests::{self, Request};

/// The pause after a write of the file. A failover ends it.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(crate) async fn run(common: Arc<Common>) {
    let member = common.records.events.member.get_or_init(|| Member {
        name: common.member.config.name.clone(),
        cluster: common.member.config.cluster,
        status: common.member.status.clone(),
        lifecycle: common.gate.lifecycle.clone(),
    });
    let recorder = Recorder {
        common: &common,
        member,
        leader_lost: None,
        shared: JoinSet::new(),
    };
    tokio::join!(recorder.run(), persist(&common, member));
}

/// Loads the previous run's events, records this start, and then saves every change.
async fn persist(common: &Common, member: &Member) {
    let log = &common.records.events;
    // The task is restarted after a panic.
    if log.file.get().is_none() {
        let dir = common.member.config.data_dir.clone();
        let open = move || EventFile::open(&dir).map(|file| (file.load(), file));
        match common.records.writes.run(open).await {
            Ok((previous, file)) => {
                let exit = previous.as_ref().map(|previous| previous.exit);
                if let Some(mut previous) = previous {
                    // After a recovery or a restore, revisions and indexes may be used again.
                    if previous.cluster != member.cluster {
                        let keyed = previous
                            .records
                            .iter_mut()
                            .filter(|record| record.topic().is_none());
                        keyed.for_each(|record| record.key = None);
                        record_recovery(log, member, previous.cluster);
                    }
                    log.state().records.prepend(previous.records);
                }
                record_start(log, member, exit);
                log.file.get_or_init(|| Mutex::new(file));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot open the event log: keeping it in memory");
                return record_start(log, member, None);
            }
        }
    }
    loop {
        tokio::select! {
            biased;
            // `EventLog::close` does the last write.
            () = common.stopping() => return,
            () = log.changed.notified() => {}
        }
        let saved = log.clone();
        // The panic hook reports a panic, and the next change is another attempt.
        let save = move || {
            saved.save();
            Ok(())
        };
        let _ = common.records.writes.run(save).await;
        pause(log).await;
    }
}

/// Waits until the file may be written again. A failover is saved at once: if leaders keep crashing, every member
/// that knows of it may end within the interval, and `doctor` would then miss the failures.
async fn pause(log: &EventLog) {
    let _ = timeout(SAVE_INTERVAL, log.failed_over.notified()).await;
}

fn record_recovery(log: &EventLog, member: &Member, former: u64) {
    let (name, cluster) = (&member.name, member.cluster);
    let message = format!("after a recovery of cluster {former:x}, {name} continues in cluster {cluster:x}");
    let event = Event {
        time: log.started,
        ..member.event(EventKind::Membership, message)
    };
    log.add(Some(format!("{RECOVERY}{cluster:x}/{name}")), event);
}

fn record_start(log: &EventLog, member: &Member, previous: Option<Exit>) {
    let has_crashed = matches!(previous, Some(Exit::Failed | Exit::Running));
    let key = has_crashed.then(|| format!("{START_AFTER_CRASH}{}/{}", member.name, log.started));
    let previous = match previous {
        None => "",
        Some(Exit::Clean) => " after a clean shutdown",
        Some(Exit::Failed) => " after stopping with an error",
        Some(Exit::Running) => " after an unclean shutdown",
    };
    let message = format!(
        "{} started version {}{previous}",
        member.name,
        env!("CARGO_PKG_VERSION")
    );
    let event = Event {
        time: log.started,
        ..member.event(EventKind::Process, message)
    };
    log.add(key, event);
}

/// Records the node's events.
struct Recorder<'a> {
    common: &'a Arc<Common>,
    member: &'a Member,
    /// The loss of a leader is recorded only if there is still none at this time. Otherwise the event of the
    /// new leader says the same.
    leader_lost: Option<(Instant, Event)>,
    /// Sends the last shared event to the other members.
    shared: JoinSet<()>,
}

impl Recorder<'_> {
    async fn run(mut self) {
        let (mut events, mut status) = (self.common.node().events(), self.common.member.status.clone());
        loop {
            let due = self.leader_lost.as_ref().map(|(due, _)| *due);
            quorate_env::select! {
                event = events.recv() => match event {
                    Some(event) => self.record(event),
                    None => return,
                },
                Ok(()) = status.changed() => {}
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    if let Some((_, event)) = self.leader_lost.take()
                        && self.common.leader().is_none()
                    {
                        self.common.records.events.add(None, event);
                    }
                }
            }
            self.name_members();
        }
    }

    fn record(&mut self, event: quorate::Event) {
        let common = self.common;
        let (log, member) = (&common.records.events, self.member);
        let time = event
            .time
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_millis() as Millis;
        let of_kind = |kind| Event {
            time,
            member: member.name.clone(),
            kind,
            term: event.term.0,
            message: event.message.clone(),
        };
        // An ID is never used again, so each of these changes happens to it once.
        let once = |change: &str, id: NodeId| {
            if member.has_caught_up() {
                log.add(
                    Some(format!("{change}/{:x}", id.0)),
                    of_kind(EventKind::Membership),
                );
            }
        };
        match event.kind {
            NodeEvent::LeaderLost(_) => {
                let due = Instant::now() + common.member.config.election;
                self.leader_lost = Some((due, of_kind(EventKind::Election)));
            }
            NodeEvent::TransferStarted { to, reason, .. } => {
                use TransferReason::{Priority, Removed, Requested, Shutdown};
                let mark = match reason {
                    Requested | Shutdown | Priority | Removed => "transfer/",
                    _ => FORCED_TRANSFER,
                };
                let key = format!("{mark}{}/{:x}/{time}", event.term.0, to.0);
                self.add_and_share(key, of_kind(EventKind::Election));
            }
            NodeEvent::Elected(cause) => {
                let mark = match cause {
                    ElectionCause::Startup | ElectionCause::Transfer(_) | ElectionCause::Renewal => {
                        "elected/"
                    }
                    _ => FAILOVER,
                };
                self.add_and_share(format!("{mark}{}", event.term.0), of_kind(EventKind::Election));
            }
            // The events of the transfer and of the successor say this.
            NodeEvent::SteppedDown(StepDownCause::Transfer { .. }) => {}
            NodeEvent::SteppedDown(_) | NodeEvent::TransferFailed(_) => {
                log.add(None, of_kind(EventKind::Election));
            }
            NodeEvent::MemberAdded(id) => once("added", id),
            NodeEvent::MemberPromoted(id) => once("promoted", id),
            NodeEvent::MemberRemoved(id) => once("removed", id),
            // A member can move repeatedly, so there is no key, and only one member records it.
            NodeEvent::MemberMoved(_) => {
                if member.has_caught_up() && common.leader() == Some(common.id()) {
                    log.add(None, of_kind(EventKind::Membership));
                }
            }
            NodeEvent::SnapshotSent { .. }
            | NodeEvent::SnapshotFailed(_)
            | NodeEvent::SnapshotInstalled(_) => {
                log.add(None, of_kind(EventKind::Snapshot));
            }
            // `repair` records these, including those that precede this task.
            NodeEvent::RepairStarted(_) | NodeEvent::RepairBlocked(_) | NodeEvent::RepairFinished { .. } => {}
            NodeEvent::Witness(WitnessEvent::Added | WitnessEvent::Removed) => {
                log.add(None, of_kind(EventKind::Membership))
            }
            NodeEvent::Witness(_) => log.add(None, of_kind(EventKind::Alarm)),
            _ => log.add(None, of_kind(EventKind::Other)),
        }
    }

    /// Records an event here and on the other members, so that it is still known when this leader is gone.
    fn add_and_share(&mut self, key: String, event: Event) {
        let record = Record {
            key: Some(key),
            event,
        };
        let json = Bytes::from(serde_json::to_vec(&record).expect("events are valid JSON"));
        self.common.records.events.add(record.key, record.event);
        self.shared = JoinSet::new();
        for to in self.common.node().status().peers.into_keys() {
            let (common, request) = (self.common.clone(), Request::Event(json.clone()));
            self.shared.spawn(async move {
                // If this fails, the event is still in this member's log.
                let _ = peer_requests::send::<Bytes>(common.own_store(), to, &request).await;
            });
        }
    }

    /// Inserts the names that members have published since their events were recorded.
    fn name_members(&self) {
        let log = &self.common.records.events;
        for (id, member) in &self.common.member.membership().members {
            if !member.name.is_empty() && log.state().records.name_member(id.0, &member.name) {
                log.changed.notify_one();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_failover_ends_the_pause_between_two_writes() {
        for (mark, expected) in [("elected/", SAVE_INTERVAL), (FAILOVER, Duration::ZERO)] {
            let (log, began) = (EventLog::default(), Instant::now());
            let add = async { log.add(Some(format!("{mark}2")), Event::default()) };
            tokio::join!(pause(&log), add);
            assert_eq!(began.elapsed(), expected);
        }
    }
}
