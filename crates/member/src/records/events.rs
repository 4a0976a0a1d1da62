//! The event log: what has happened to this member and its cluster, for `quorate events`. Each member keeps its
//! own, outside the Raft log, so that it is available without a leader. [`merge`] combines those of several
//! members.
//!
//! | Module | Job |
//! | --- | --- |
//! | `records` | The bounded list of events |
//! | `recorder` | The task that records the node's events and saves the list |
//! | `file` | The file `events` |

mod file;
mod recorder;
mod records;

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate::{Fatal, Status};
use quorate_admin::Millis;
use quorate_admin::cluster::{Event, EventKind};
use quorate_base::{NodeId, StateMachine};
use quorate_kv::{Alarm, Kv, Response};
use tokio::sync::{Notify, watch};

use crate::store::peer_requests::{self, Request};
use crate::{Common, Root, alarm_name, now_millis};
use file::{Contents, EventFile, Exit};
use records::Records;

pub(crate) use recorder::run;
pub(crate) use records::CATALOG;
pub use records::{Record, merge};

/// How long a member that stops waits for its last event to be saved.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// This member's recent events.
#[derive(Debug)]
pub struct EventLog {
    started: Millis,
    /// Set when the recorder starts.
    member: OnceLock<Member>,
    state: Mutex<State>,
    changed: Notify,
    /// Notified when a failover is added.
    failed_over: Notify,
    /// Set once the previous run's events are loaded. The lock orders the writes; nothing else takes it.
    file: OnceLock<Mutex<EventFile>>,
}

/// The member whose events these are.
#[derive(Debug)]
struct Member {
    name: String,
    cluster: u64,
    status: watch::Receiver<Status>,
    lifecycle: watch::Receiver<crate::Lifecycle>,
}

#[derive(Debug, Default)]
struct State {
    records: Records,
    /// The store's alarms after the last applied entry.
    alarms: Vec<Alarm>,
    exit: Exit,
}

impl Default for EventLog {
    fn default() -> EventLog {
        EventLog {
            started: now_millis(),
            member: OnceLock::new(),
            state: Mutex::default(),
            changed: Notify::new(),
            failed_over: Notify::new(),
            file: OnceLock::new(),
        }
    }
}

impl Member {
    /// An event of this member that happens now.
    fn event(&self, kind: EventKind, message: String) -> Event {
        Event {
            time: now_millis(),
            member: self.name.clone(),
            kind,
            term: self.status.borrow().term.0,
            message,
        }
    }

    /// Until a member has caught up after its start, the entries that it applies may be of any age.
    fn has_caught_up(&self) -> bool {
        self.lifecycle.borrow().is_serving()
    }

    fn name_of(&self, id: NodeId) -> String {
        let status = self.status.borrow();
        match status.membership.members.get(&id) {
            Some(member) if !member.name.is_empty() => member.name.clone(),
            _ => format!("member {:x}", id.0),
        }
    }
}

impl EventLog {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, key: Option<String>, event: Event) {
        let record = Record { key, event };
        let is_failover = record.failover_term().is_some();
        self.state().records.add(record);
        self.changed.notify_one();
        if is_failover {
            self.failed_over.notify_one();
        }
    }

    /// Records the effect of a log entry. All members must give it the same `key`, so that it is shown once.
    /// Entries that this member applies while it catches up after its start are ignored.
    pub(crate) fn record(&self, kind: EventKind, key: Option<String>, message: String) {
        if let Some(member) = self.member.get().filter(|member| member.has_caught_up()) {
            self.add(key, member.event(kind, message));
        }
    }

    /// The store was opened, or replaced by a snapshot.
    pub(crate) fn store_opened(&self, kv: &Kv) {
        self.state().alarms = kv.alarms();
    }

    /// Records a compaction or a change of alarms that was just applied.
    pub(crate) fn applied(&self, kv: &Kv, response: &Response) {
        match response {
            Response::Compact => {
                let revision = kv.compacted_revision();
                let message = format!("compacted the history before revision {revision}");
                self.record(
                    EventKind::Compaction,
                    Some(format!("compaction/{revision}")),
                    message,
                );
            }
            Response::Alarm(_) => self.alarms_applied(kv),
            _ => {}
        }
    }

    fn alarms_applied(&self, kv: &Kv) {
        let (after, at) = (kv.alarms(), kv.applied());
        let before = std::mem::replace(&mut self.state().alarms, after.clone());
        let Some(member) = self.member.get() else { return };
        // A member may raise an alarm as soon as it starts. An entry of a leader's own term is never replayed.
        let leads_in_term = |status: &Status| status.is_leader() && status.term == at.term;
        if !member.has_caught_up() && !leads_in_term(&member.status.borrow()) {
            return;
        }
        let raised = after.iter().filter(|alarm| !before.contains(alarm));
        let cleared = before.iter().filter(|alarm| !after.contains(alarm));
        let changes = raised.map(|alarm| (alarm, "raised"));
        for (alarm, change) in changes.chain(cleared.map(|alarm| (alarm, "cleared"))) {
            let (kind, name) = (alarm_name(alarm.kind), member.name_of(NodeId(alarm.member)));
            let key = format!("alarm/{}/{kind}/{:x}", at.index.0, alarm.member);
            let message = format!("the {kind} alarm was {change} for {name}");
            self.add(Some(key), member.event(EventKind::Alarm, message));
        }
    }

    /// Takes an event in which a leader explains its election or a leadership transfer.
    pub(crate) fn receive(&self, json: &[u8]) {
        match serde_json::from_slice::<Record>(json) {
            Ok(Record { key, event }) => {
                tracing::info!(term = event.term, "{}", event.message);
                self.add(key, event);
            }
            Err(error) => tracing::warn!(%error, "cannot decode an event from another member"),
        }
    }

    /// Records how the node has ended, and blocks for at most [`CLOSE_TIMEOUT`] while the log is saved.
    pub(crate) fn close(self: &Arc<Self>, ended: &Result<(), Fatal>) {
        let Some(member) = self.member.get() else { return };
        let (exit, message) = match ended {
            Err(Fatal::DiskHangs) => return,
            Err(fatal) => (Exit::Failed, format!("{} stopped: {fatal}", member.name)),
            Ok(()) => (Exit::Clean, format!("{} shut down cleanly", member.name)),
        };
        self.state().exit = exit;
        self.add(None, member.event(EventKind::Process, message));
        let log = self.clone();
        if !quorate_env::thread::run_with_timeout("events", CLOSE_TIMEOUT, move || log.save()) {
            tracing::warn!("cannot save the event log before stopping");
        }
    }

    /// Writes the file. This blocks.
    fn save(&self) {
        let (Some(member), Some(file)) = (self.member.get(), self.file.get()) else {
            return;
        };
        let mut file = file.lock().unwrap_or_else(PoisonError::into_inner);
        let state = self.state();
        let contents = Contents::new(member.cluster, state.exit, state.records.to_vec());
        drop(state);
        file.save(&contents);
    }
}

impl Common {
    /// Records an event about damage or a repair, also before this member has caught up.
    pub(crate) fn record_repair_event(&self, message: String) {
        let event = Event {
            time: now_millis(),
            member: self.name().to_owned(),
            kind: EventKind::Other,
            term: self.term().0,
            message,
        };
        // The length tells apart the events of one millisecond.
        let key = format!(
            "{}{:x}/{}/{}",
            records::REPAIR,
            self.id().0,
            event.time,
            event.message.len()
        );
        self.records.events.add(Some(key), event);
    }

    /// Records an event here and on the other members, so that it outlives this one's data directory.
    pub(crate) async fn record_shared_event(&self, message: String) {
        let time = now_millis();
        let record = Record {
            key: Some(format!("shared/{:x}/{time}", self.id().0)),
            event: Event {
                time,
                member: self.name().to_owned(),
                kind: EventKind::Alarm,
                term: self.term().0,
                message,
            },
        };
        let request = Request::Event(serde_json::to_vec(&record).expect("events are valid JSON").into());
        self.records.events.add(record.key, record.event);
        let others: Vec<NodeId> = self
            .member
            .membership()
            .members
            .keys()
            .copied()
            .filter(|id| *id != self.id())
            .collect();
        let sent = others
            .into_iter()
            .map(|to| peer_requests::send::<Bytes>(self.own_store(), to, &request));
        // A member that is down does not get it.
        futures_util::future::join_all(sent).await;
    }

    /// This member's latest events at or after `since`, newest first.
    pub fn recent_events(&self, _root: &Root, since: Millis, limit: usize) -> Vec<Record> {
        let all = self.records.events.state().records.to_vec();
        records::latest(all, since, limit)
    }
}
