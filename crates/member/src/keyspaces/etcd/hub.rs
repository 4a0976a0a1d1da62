//! Watch fan-out. One task owns the [`Hub`]. It feeds the hub with applied events and with history, and puts
//! the hub's responses into the streams' sinks. Applying only puts batches into a channel and never waits
//! for a watcher. The hub in `quorate-kv` decides which watcher gets which event.
//!
//! Memory is bounded. A stream's queue holds a few responses; when it is full, the task adds nothing until
//! the client has taken one. A watcher whose queue in the hub is full reads history instead. Events that do
//! not fit in memory stay in the store, and their stream reads them itself, so this task never waits for memory.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use quorate::Handle;
use quorate_kv::watch::{Charge, HistoryPart, Hub, MIN_WINDOW, StreamId, WatchRequest, WatchResponse};
use quorate_kv::{Access, Auth, AuthError, EventBatch, Requester};
use quorate_marks::reached;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::gate::audit::Record;
use crate::gate::auth::{Authentication, Revoked, WatchOwner};
use crate::gate::budget::Claim;
use crate::store::machine::KvMachine;
use crate::{Code, Error};
use progress::ProgressTimers;
use survey::{Survey, Surveyed};

mod progress;
pub(crate) mod queue;
mod survey;

/// Clients' requests that wait for the hub.
const REQUEST_QUEUE: usize = 1024;

/// Batches of events that the task takes at once.
const MAX_BATCHES: usize = 128;

/// The pause before history that could not be read is read again.
const RETRY: Duration = Duration::from_secs(1);

/// A larger revision is not read on the node's thread, where it would delay commands.
const MAX_REVISION_BYTES: usize = 4 << 20;

/// Without streams, events are taken at most this often. A request takes them at once.
const UNWATCHED_PAUSE: Duration = Duration::from_millis(50);

/// A batch of events that counts against the budget and the hub's backlog until the hub has seen it.
pub(crate) type ChargedBatch = (Arc<EventBatch>, [Charge; 2]);

/// The hub's end of a stream: a [`WatchSink`](crate::WatchSink) and its queue, whatever the sink produces.
pub(crate) trait Outlet: Send {
    /// Queues the responses that `next` returns, as far as there is room. Returns `false` if the stream has been
    /// dropped.
    fn fill(&mut self, id: StreamId, next: &mut dyn FnMut() -> Option<WatchResponse>) -> bool;

    /// After a span, [`fill`](Outlet::fill) takes no responses until this is called.
    fn resume(&mut self);

    fn cancel_reason(&self, error: AuthError) -> &'static str;

    /// The revision of a watcher's first event in the queue.
    fn unread_from(&self, watch_id: i64) -> Option<i64>;

    /// The size of all events in the queue.
    fn unread_bytes(&self) -> usize;

    /// Ends the stream after the queued responses, with an error if there is one.
    fn end(self: Box<Self>, error: Option<Error>);
}

/// What streams ask of the hub's task.
pub(crate) enum HubRequest {
    Open {
        out: Box<dyn Outlet>,
        address: Option<IpAddr>,
        token: Option<Bytes>,
        claim: Claim,
        reply: oneshot::Sender<StreamId>,
    },
    /// This and the next have a permit for their answer.
    Create(StreamId, WatchRequest, WatchOwner, Record, OwnedSemaphorePermit),
    Cancel(StreamId, i64, OwnedSemaphorePermit),
    Progress(StreamId),
    /// The stream has sent its span, or the part before this compacted revision.
    Resume(StreamId, Option<i64>),
    End(StreamId, Option<Error>),
    Survey(Box<Survey>, oneshot::Sender<Surveyed>),
}

/// Sent by a [`WatchStream`](crate::WatchStream). At most one of each kind is under way for a stream, so the channel needs no
/// bound.
pub(crate) enum Signal {
    /// The stream's queue was full and has room again.
    Room(StreamId),
    Close(StreamId),
}

/// Access to the hub's task.
#[derive(Clone, Debug)]
pub struct HubClient {
    pub(crate) requests: mpsc::Sender<HubRequest>,
    pub(crate) signals: mpsc::UnboundedSender<Signal>,
    stream_count: Arc<AtomicUsize>,
    /// Synced watchers, and those that read older events.
    watchers: Arc<[AtomicUsize; 2]>,
}

impl HubClient {
    /// The numbers of synced watchers and of those that read older events, for the metrics.
    pub fn watchers(&self) -> (usize, usize) {
        (self.watchers[0].load(Relaxed), self.watchers[1].load(Relaxed))
    }

    /// The number of open streams, for the metrics.
    pub fn streams(&self) -> usize {
        self.stream_count.load(Relaxed)
    }
}

/// The task's end of a client's stream.
struct OpenStream {
    /// The user for whom the last watcher was created.
    owner: Option<String>,
    /// `None` if the caller has no token.
    login: Option<Login>,
    address: Option<IpAddr>,
    /// The memory of its queues, on its client's account.
    claim: Claim,
    /// A permit for each answer in the hub's queue.
    answers: Option<OwnedSemaphorePermit>,
    out: Box<dyn Outlet>,
}

/// The token of a stream. Its expiry does not end the stream's watchers, but a logout does.
struct Login {
    /// The hash that identifies the token in a logout.
    token: Bytes,
    is_logged_out: bool,
}

impl OpenStream {
    /// Returns the permits of all answers but the `queued` ones.
    fn release_answers(&mut self, queued: usize) {
        if let Some(held) = &mut self.answers {
            drop(held.split(held.num_permits().saturating_sub(queued)));
        }
    }

    fn check_login(&self) -> Result<(), AuthError> {
        if self.login.as_ref().is_some_and(|login| login.is_logged_out) {
            return Err(AuthError::InvalidToken);
        }
        Ok(())
    }
}

type HistoryRead = Pin<Box<dyn Future<Output = Result<HistoryPart, Error>> + Send>>;

/// The task's state.
pub(crate) struct HubTask {
    hub: Hub,
    streams: BTreeMap<StreamId, OpenStream>,
    history_read: Option<HistoryRead>,
    handle: Handle<KvMachine>,
    progress: ProgressTimers,
    requests: mpsc::Receiver<HubRequest>,
    signals: mpsc::UnboundedReceiver<Signal>,
    events: mpsc::UnboundedReceiver<ChargedBatch>,
    stream_count: Arc<AtomicUsize>,
    watchers: Arc<[AtomicUsize; 2]>,
    /// Users and roles, published before the events that follow their change.
    auth: watch::Receiver<Arc<Auth>>,
    logins: Arc<Authentication>,
}

/// Connects a hub with the node and the streams. `events` must hold every batch applied since the store was
/// opened at the hub's revisions.
pub(crate) fn connect(
    hub: Hub,
    handle: Handle<KvMachine>,
    progress: Duration,
    events: mpsc::UnboundedReceiver<ChargedBatch>,
    logins: Arc<Authentication>,
) -> (HubClient, HubTask) {
    let (requests, requests_in) = mpsc::channel(REQUEST_QUEUE);
    let (signals, signals_in) = mpsc::unbounded_channel();
    let (stream_count, watchers) = (Arc::new(AtomicUsize::new(0)), Arc::default());
    let task = HubTask {
        hub,
        streams: BTreeMap::new(),
        history_read: None,
        handle,
        progress: ProgressTimers::new(progress),
        requests: requests_in,
        signals: signals_in,
        events,
        stream_count: stream_count.clone(),
        watchers: Arc::clone(&watchers),
        auth: logins.subscribe(),
        logins,
    };
    (
        HubClient {
            requests,
            signals,
            stream_count,
            watchers,
        },
        task,
    )
}

impl HubTask {
    /// Runs until the state machine is gone.
    pub async fn run(mut self) {
        let mut batches = Vec::with_capacity(MAX_BATCHES);
        let mut progress_timer = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
        let mut paused_until = None;
        loop {
            let due = self.progress.next();
            if let Some(due) = due
                && due != progress_timer.deadline()
            {
                progress_timer.as_mut().reset(due);
            }
            let pause = paused_until.take();
            let events = async {
                if let Some(until) = pause {
                    tokio::time::sleep_until(until).await;
                }
                self.events.recv_many(&mut batches, MAX_BATCHES).await
            };
            quorate_env::select! {
                taken = events => {
                    if taken == 0 {
                        return;
                    }
                    self.publish(batches.drain(..));
                    if self.streams.is_empty() && taken < MAX_BATCHES {
                        paused_until = Some(Instant::now() + UNWATCHED_PAUSE);
                    }
                }
                Some(request) = self.requests.recv() => {
                    // The client may know of the events that are here now, and a new watcher gets only later
                    // ones.
                    for _ in 0..self.events.len() {
                        if let Ok(batch) = self.events.try_recv() {
                            self.publish([batch]);
                        }
                    }
                    self.on_request(request);
                }
                Some(signal) = self.signals.recv() => match signal {
                    Signal::Room(stream) => self.deliver(stream),
                    Signal::Close(stream) => self.close(stream),
                },
                read = finished(&mut self.history_read) => self.on_history(read),
                () = progress_timer.as_mut(), if due.is_some() => {
                    while let Some(stream) = self.progress.take(Instant::now()) {
                        self.hub.notify_progress(stream);
                    }
                }
                Ok(()) = self.auth.changed() => {
                    self.auth.mark_changed();
                    self.check_owners();
                }
            }
            for stream in self.hub.take_ready() {
                self.deliver(stream);
            }
            self.read_history();
            let (synced, behind) = self.hub.watchers();
            self.watchers[0].store(synced, Relaxed);
            self.watchers[1].store(behind, Relaxed);
        }
    }

    fn publish(&mut self, batches: impl IntoIterator<Item = ChargedBatch>) {
        self.check_owners();
        batches
            .into_iter()
            .for_each(|(batch, _charge)| self.hub.publish(&batch));
    }

    fn on_request(&mut self, request: HubRequest) {
        match request {
            HubRequest::Open {
                out,
                address,
                token,
                claim,
                reply,
            } => {
                let id = self.hub.open();
                let login = token.map(|token| Login {
                    token,
                    is_logged_out: false,
                });
                self.streams.insert(
                    id,
                    OpenStream {
                        owner: None,
                        login,
                        address,
                        claim,
                        answers: None,
                        out,
                    },
                );
                self.progress.schedule(id, Instant::now());
                self.stream_count.store(self.streams.len(), Relaxed);
                if reply.send(id).is_err() {
                    self.close(id);
                }
            }
            HubRequest::Create(stream, request, owner, audit, answer)
                if self.streams.contains_key(&stream) =>
            {
                self.create(stream, request, owner, audit);
                self.hold_answer(stream, answer);
            }
            HubRequest::Cancel(stream, id, answer) if self.streams.contains_key(&stream) => {
                self.hub.cancel(stream, id);
                self.hold_answer(stream, answer);
            }
            HubRequest::Progress(stream) if self.streams.contains_key(&stream) => {
                self.hub.request_progress(stream)
            }
            HubRequest::Resume(stream, compacted_from) => {
                if let Some(revision) = compacted_from {
                    self.hub.rewind(stream, revision);
                }
                if let Some(open) = self.streams.get_mut(&stream) {
                    open.out.resume();
                }
                self.deliver(stream);
            }
            HubRequest::End(stream, error) => self.end(stream, error),
            // The caller may have given up.
            HubRequest::Survey(survey, reply) => drop(reply.send(self.survey(survey))),
            // The stream has been closed in the meantime.
            HubRequest::Create(..) | HubRequest::Cancel(..) | HubRequest::Progress(..) => {}
        }
    }

    /// Keeps a request's permit until its answer, if it has one, leaves the hub's queue.
    fn hold_answer(&mut self, stream: StreamId, answer: OwnedSemaphorePermit) {
        let Some(open) = self.streams.get_mut(&stream) else {
            return;
        };
        match &mut open.answers {
            Some(held) => held.merge(answer),
            None => open.answers = Some(answer),
        }
        open.release_answers(self.hub.queued_answers(stream));
    }

    /// Creates a watcher if its owner may read the keys.
    fn create(&mut self, stream: StreamId, request: WatchRequest, owner: WatchOwner, audit: Record) {
        self.check_owners();
        let auth = self.auth.borrow().clone();
        let key = match request.key.is_empty() {
            true => Bytes::from_static(b"\0"),
            false => request.key.clone(),
        };
        let Some(open) = self.streams.get_mut(&stream) else {
            return;
        };
        let may = owner.and_then(|owner| {
            // The logout may have overtaken this request.
            if auth.is_enabled() {
                open.check_login()?;
            }
            auth.check_keys(owner.as_ref(), Access::Read, &key, &request.range_end)?;
            Ok(owner)
        });
        audit.end_with_error(may.as_ref().err().copied().map(Error::from).as_ref());
        match may {
            Ok(owner) => {
                open.owner = owner.map(|owner| owner.user);
                self.hub.create(stream, request);
            }
            // etcd refuses such a revision first.
            Err(_) if request.start_revision < 0 => self.hub.create(stream, request),
            Err(error) => {
                let reason = open.out.cancel_reason(error);
                self.hub.refuse(stream, reason);
            }
        }
    }

    /// Cancels the watchers whose owners may not read the keys any more, or whose tokens are revoked. No event that was applied after the
    /// change is delivered to them, since this runs before each delivery.
    fn check_owners(&mut self) {
        if !self.auth.has_changed().unwrap_or(false) {
            return;
        }
        let auth = self.auth.borrow_and_update().clone();
        let (revoked, mut doubtful) = (self.logins.take_revoked(), Vec::new());
        for (id, open) in &mut self.streams {
            if let Some(login) = &mut open.login {
                login.is_logged_out |= revoked.contains(&Revoked::Token(login.token.clone()));
                doubtful.extend(revoked.contains(&Revoked::Unknown).then_some(*id));
            }
        }
        for stream in doubtful {
            // After this code, clients log in again and resume their watches.
            let error = Error::Refused {
                code: Code::Unavailable,
                message: "etcdserver: the member has installed a snapshot, and needs a new login".into(),
            };
            self.end(stream, Some(error));
        }
        if !auth.is_enabled() {
            return;
        }
        let streams = &self.streams;
        self.hub.cancel_if(|stream, key, range_end| {
            let open = streams.get(&stream)?;
            let revision = auth.revision();
            let owner = open.owner.clone().map(|user| Requester { user, revision });
            let may = auth.check_keys(owner.as_ref(), Access::Read, key, range_end);
            may.and_then(|()| open.check_login())
                .err()
                .map(|error| open.out.cancel_reason(error))
        });
    }

    fn close(&mut self, stream: StreamId) {
        self.end(stream, None);
    }

    fn end(&mut self, stream: StreamId, error: Option<Error>) {
        if let Some(open) = self.streams.remove(&stream) {
            open.out.end(error);
            self.progress.forget(stream);
            self.hub.close(stream);
            self.stream_count.store(self.streams.len(), Relaxed);
        }
    }

    /// Moves the hub's responses for a stream into its queue, as far as there is room.
    fn deliver(&mut self, stream: StreamId) {
        let Some(open) = self.streams.get_mut(&stream) else {
            return;
        };
        let mut is_drained = false;
        let mut next = || {
            let response = self.hub.next(stream);
            is_drained = response.is_none();
            response
        };
        if !open.out.fill(stream, &mut next) {
            return self.close(stream);
        }
        open.release_answers(self.hub.queued_answers(stream));
        // The stream does not report when it has sent less than this.
        let unread = Some(open.out.unread_bytes()).filter(|bytes| *bytes >= MIN_WINDOW);
        let queued = if is_drained {
            0
        } else {
            self.hub.queued_bytes(stream)
        };
        open.claim.set(queued + unread.unwrap_or(0));
    }

    /// Starts to read history if a watcher wants it and no read is running.
    fn read_history(&mut self) {
        if self.history_read.is_none() {
            self.read_history_after(Duration::ZERO);
        }
    }

    fn read_history_after(&mut self, pause: Duration) {
        self.history_read = self.hub.wants_history().map(|wanted| {
            let handle = self.handle.clone();
            let revision_bytes = self.hub.max_delivery().min(MAX_REVISION_BYTES);
            let history_read: HistoryRead = Box::pin(async move {
                if !pause.is_zero() {
                    tokio::time::sleep(pause).await;
                }
                let read = handle.local(move |machine| machine.kv().history_part(wanted, revision_bytes));
                Ok(read.await??)
            });
            history_read
        });
    }

    fn on_history(&mut self, read: Result<HistoryPart, Error>) {
        reached!("member.watch.history_read");
        self.history_read = None;
        self.check_owners();
        match read {
            Ok(part) => self.hub.catch_up(&part),
            // The node is busy, restores a snapshot or stops.
            Err(Error::NotExecuted(_)) => self.read_history_after(RETRY),
            Err(error) => {
                tracing::error!(%error, "cannot read history for watchers: retrying");
                self.read_history_after(RETRY);
            }
        }
    }
}

/// The result of the running read. Never completes if none is running.
async fn finished(history_read: &mut Option<HistoryRead>) -> Result<HistoryPart, Error> {
    match history_read {
        Some(history_read) => history_read.await,
        None => std::future::pending().await,
    }
}
