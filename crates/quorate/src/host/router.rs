//! The switchboard of a host. It passes envelopes and the disk thread's reports to the replicas, and keeps what
//! all of them read in each turn: which hosts are up, and whether the disk has room. It never waits for a
//! replica, so no group can stop a shared connection.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use quorate_base::{GroupId, NodeId};
use quorate_env::HashMap;
use quorate_node::PeerMessage;
use quorate_node::event::Event;
use quorate_node::groups::{Beat, Command, Content, Envelope, HOST, Presence, View};
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use super::budget::Budget;
use super::census::{Announcer, Census};
use super::inquiries::{Inquiries, Inquiry};
use crate::host::peer::Links;
use crate::host::work::{Report, Reports};
use crate::metrics::Metrics;
use crate::status::Space;

/// The pause between two warnings that every group might log.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Reports for many replicas, from another thread.
pub(crate) type Batch = Vec<(Reports, Report)>;

/// Where a group's envelopes go.
pub(crate) enum Route {
    To(Reports),
    /// This replica has failed, and the host answers for it.
    Failed(NodeId),
}

/// See the module.
pub(crate) struct Router {
    pub id: NodeId,
    pub budget: Arc<Budget>,
    pub census: Census,
    pub events: Announcer,
    /// Takes the replicas' commands for the catalog.
    pub commands: mpsc::UnboundedSender<Command>,
    /// The bytes that wait for the disk.
    pub(crate) backlog: OnceLock<Arc<AtomicUsize>>,
    /// Signalled with each new `version`.
    pub(crate) changed: Notify,
    pub(crate) inquiries: Inquiries,
    pub links: Links,
    metrics: Arc<Metrics>,
    batches: mpsc::UnboundedSender<Batch>,
    routes: Mutex<HashMap<GroupId, Route>>,
    conditions: Mutex<Conditions>,
    /// Counts the changes of the conditions. It is 0 until the host's replicas have started.
    version: AtomicU64,
    warned_at: Mutex<Option<Instant>>,
}

struct Conditions {
    presence: Presence,
    space: Space,
}

/// The other ends of a router's channels.
pub(crate) struct Receivers {
    pub commands: mpsc::UnboundedReceiver<Command>,
    pub batches: mpsc::UnboundedReceiver<Batch>,
    pub inquiries: mpsc::Receiver<Inquiry>,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No code runs under these locks that could leave the state half changed.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Router {
    pub(crate) fn new(
        id: NodeId,
        (presence, nonce): (Presence, u64),
        budget: Arc<Budget>,
        links: Links,
        metrics: Arc<Metrics>,
    ) -> (Arc<Router>, Receivers) {
        let (commands, batches) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let space = Space::Ok;
        let inquiries = Inquiries::new(nonce);
        let router = Router {
            id,
            budget,
            census: Census::default(),
            events: Announcer::default(),
            commands: commands.0,
            backlog: OnceLock::new(),
            changed: Notify::new(),
            inquiries: inquiries.0,
            links,
            metrics,
            batches: batches.0,
            routes: Mutex::default(),
            conditions: Mutex::new(Conditions { presence, space }),
            version: AtomicU64::new(0),
            warned_at: Mutex::default(),
        };
        let (commands, batches) = (commands.1, batches.1);
        (
            Arc::new(router),
            Receivers {
                commands,
                batches,
                inquiries: inquiries.1,
            },
        )
    }

    /// Wraps group 0's `reports`, and takes from them what concerns the other groups.
    pub(crate) fn intercept(self: &Arc<Self>, root: Reports) -> Reports {
        let router = self.clone();
        Arc::new(move |report| match report {
            Report::Envelopes(from, envelopes) => router.receive(from, envelopes, &root),
            // The receiver is gone when the host stops.
            Report::Batch(batch) => drop(router.batches.send(batch)),
            Report::Compact(group) if group != GroupId::ZERO => router.report(group, report),
            Report::Events(ref events) => {
                events.iter().for_each(|event| router.note_link(event));
                root(report);
            }
            Report::Space(space) => {
                router.change(|conditions| conditions.space = space);
                root(report);
            }
            _ => root(report),
        })
    }

    /// The view and the disk's space, unless they are unchanged since `version`, which is then updated.
    pub(crate) fn news(&self, version: &mut u64) -> Option<(Arc<View>, Space)> {
        let current = self.version.load(Ordering::Acquire);
        (std::mem::replace(version, current) != current).then(|| {
            let conditions = lock(&self.conditions);
            (conditions.presence.view().clone(), conditions.space)
        })
    }

    /// Queues an envelope, or gives it back.
    #[expect(
        clippy::result_large_err,
        reason = "what does not fit is given back, and rarely"
    )]
    pub(crate) fn send(&self, host: NodeId, envelope: Envelope) -> Result<(), Envelope> {
        let sent = self.links.send_envelope(host, envelope);
        sent.inspect_err(|_| self.metrics.peer(host).dropped.add(1))
    }

    /// Sends the notice that a replica has stopped. Its followers may sleep and depend on it.
    pub(crate) fn send_farewell(&self, host: NodeId, envelope: Envelope) {
        if self.send(host, envelope).is_err() {
            self.change(|conditions| conditions.presence.notice_lost(host));
        }
    }

    /// Whether a replica may log a warning that thousands of others might log too.
    pub(crate) fn may_warn(&self) -> bool {
        let mut warned_at = lock(&self.warned_at);
        let is_due = warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            *warned_at = Some(Instant::now());
        }
        is_due
    }

    /// From now on the other hosts and the replicas learn of each other.
    pub(crate) fn open(&self) {
        self.version.fetch_add(1, Ordering::Release);
        self.changed.notify_one();
    }

    /// Drops the routes, which refer to the replicas, which refer to this router.
    pub(crate) fn close(&self) {
        let routes = std::mem::take(&mut *lock(&self.routes));
        drop(routes);
        self.events.close();
    }

    pub(crate) fn set_route(&self, group: GroupId, route: Option<Route>) {
        let mut routes = lock(&self.routes);
        match route {
            Some(route) => routes.insert(group, route),
            None => routes.remove(&group),
        };
    }

    /// The groups with a route, in the same order on all hosts.
    pub(crate) fn groups(&self) -> Vec<GroupId> {
        let mut groups: Vec<GroupId> = lock(&self.routes).keys().copied().collect();
        groups.sort_unstable();
        groups
    }

    pub(crate) fn report(&self, group: GroupId, report: Report) {
        if let Some(Route::To(reports)) = lock(&self.routes).get(&group) {
            reports(report);
        }
    }

    pub(crate) fn set_drained(&self, drained: &BTreeSet<NodeId>) {
        self.change(|conditions| conditions.presence.set_drained(drained));
    }

    /// The number of groups that a host leads, if it is up.
    pub(crate) fn leaders_on(&self, host: NodeId) -> Option<u64> {
        if host == self.id {
            return Some(self.census.leaders.load(Ordering::Relaxed) as u64);
        }
        lock(&self.conditions).presence.leaders_on(host)
    }

    pub(crate) fn is_up(&self, host: NodeId) -> bool {
        self.leaders_on(host).is_some()
    }

    /// For how many heartbeat intervals a host has been down.
    pub(crate) fn ticks_down(&self, host: NodeId) -> u64 {
        if host == self.id {
            0
        } else {
            lock(&self.conditions).presence.ticks_down(host)
        }
    }

    /// Sends an inquiry or a report, also to this host. It may be lost.
    pub(crate) fn tell(&self, host: NodeId, content: Content) {
        if host == self.id {
            self.inquiries.receive(host, content);
        } else {
            let _ = self.send(host, Envelope::new(HOST, self.id, host, content));
        }
    }

    /// A heartbeat interval has passed.
    pub(crate) fn tick(&self, is_healthy: bool) {
        let leaders = self.census.leaders.load(Ordering::Relaxed) as u64;
        for (host, beat) in self.change(|conditions| conditions.presence.tick(is_healthy, leaders)) {
            self.send_beat(host, beat);
        }
    }

    fn send_beat(&self, host: NodeId, beat: Beat) {
        if self.version.load(Ordering::Acquire) > 0 {
            // The next beat replaces a lost one.
            let _ = self.send(host, Envelope::new(HOST, self.id, host, Content::Beat(beat)));
        }
    }

    fn change<T>(&self, change: impl FnOnce(&mut Conditions) -> T) -> T {
        let mut conditions = lock(&self.conditions);
        let (view, space) = (conditions.presence.view().clone(), conditions.space);
        let result = change(&mut conditions);
        let is_same = Arc::ptr_eq(&view, conditions.presence.view()) && space == conditions.space;
        if !is_same && self.version.load(Ordering::Acquire) > 0 {
            self.open();
        }
        result
    }

    fn note_link(&self, event: &Event) {
        match *event {
            Event::LinkUp(host) => {
                let beat = self.change(|conditions| conditions.presence.link_up(host));
                self.send_beat(host, beat);
            }
            Event::LinkDown(host) => self.change(|conditions| conditions.presence.link_down(host)),
            Event::Gone(host) => self.change(|conditions| conditions.presence.gone(host)),
            _ => {}
        }
    }

    fn receive(&self, host: NodeId, envelopes: Vec<Envelope>, root: &Reports) {
        let beat = envelopes
            .iter()
            .rev()
            .find_map(|envelope| match envelope.content {
                Content::Beat(beat) => Some(beat),
                _ => None,
            });
        self.change(|conditions| conditions.presence.heard(host, beat));
        let backlog = self
            .backlog
            .get()
            .map_or(0, |bytes| bytes.load(Ordering::Relaxed));
        let is_congested = backlog > self.budget.max_backlog();
        let mut farewells = Vec::new();
        let routes = lock(&self.routes);
        for envelope in envelopes {
            match (routes.get(&envelope.group), &envelope.content) {
                (_, Content::Beat(_)) => {}
                (_, Content::Inquiry { .. } | Content::Report(..)) => {
                    self.inquiries.receive(host, envelope.content)
                }
                (_, Content::Message(PeerMessage::Append { entries, .. }))
                    if is_congested && !entries.is_empty() =>
                {
                    self.metrics.frames_skipped.add(1);
                }
                (Some(Route::To(reports)), _) => reports(Report::Envelope(host, envelope)),
                (Some(Route::Failed(id)), content) if *id == envelope.to && *content != Content::Stopped => {
                    farewells.push(Envelope::new(
                        envelope.group,
                        *id,
                        envelope.from,
                        Content::Stopped,
                    ));
                }
                (None, _) if envelope.group == HOST => root(Report::Envelope(host, envelope)),
                _ => self.metrics.frames_skipped.add(1),
            }
        }
        drop(routes);
        for farewell in farewells {
            self.send_farewell(host, farewell);
        }
    }
}
