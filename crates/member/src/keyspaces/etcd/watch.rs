//! Watch streams. A stream carries any number of watchers. Its [`WatchControl`] creates and cancels them, the
//! hub passes their events to the stream's [`WatchSink`], and the [`WatchStream`] yields what the sink made of
//! them.

mod reader;
pub(crate) mod start;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, ready};

use futures_util::Stream;
use quorate_kv::AuthError;
use quorate_kv::watch::{Cursor, Format, MIN_WINDOW, StreamId, WatchRequest, WatchResponse};
use quorate_marks::reached;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};

use super::hub::queue::{self, queue};
use super::hub::{HubRequest, Outlet, Signal};
use crate::gate::audit::Protocol;
use crate::gate::auth::tokens;
use crate::limits::Limits;
use crate::records::activity::{Activity, Client};
use crate::{Caller, Error, Etcd};
use reader::Sender;

/// Turns the events of one stream into the messages of a protocol.
///
/// One task calls the sinks of all streams, so they must not block. Watchers that get the same events share
/// them, and `quorate_kv::watch::Events` lets a sink encode them once for all.
pub trait WatchSink: Send + 'static {
    /// What the stream yields.
    type Message: Send + 'static;

    /// Converts the next response of the stream.
    fn message(&mut self, response: WatchResponse) -> Self::Message;

    /// The `cancel_reason` of a watcher that is refused or cancelled because its user may not read the keys.
    fn cancel_reason(&self, error: AuthError) -> &'static str;

    /// With a format, the sink gets large responses in encoded slices. Otherwise they are built in memory.
    fn format(&self) -> Option<&'static Format> {
        None
    }
}

/// A sink that passes responses on as they are.
#[derive(Clone, Copy, Debug)]
pub struct Unencoded;

impl WatchSink for Unencoded {
    type Message = WatchResponse;

    fn message(&mut self, response: WatchResponse) -> WatchResponse {
        response
    }

    fn cancel_reason(&self, error: AuthError) -> &'static str {
        match error {
            AuthError::InvalidToken | AuthError::OldRevision | AuthError::UserEmpty => "not authenticated",
            _ => "permission denied",
        }
    }
}

/// Set when the hub ends a stream: to its error, or to `None` if its owner closed it.
type Ending = Arc<OnceLock<Option<Error>>>;

impl Etcd {
    /// Opens a watch stream. It stays open until the [`WatchStream`] is dropped or has ended, even without its
    /// [`WatchControl`].
    ///
    /// # Errors
    /// If this member does not serve the request. Permissions are checked for each watcher, and again whenever
    /// they change.
    pub async fn watch<S: WatchSink>(
        self: &Arc<Self>,
        caller: Caller,
        sink: S,
    ) -> Result<(WatchControl, WatchStream<S::Message>), Error> {
        self.gate.check_withdrawn()?;
        self.check_leader(&caller).await?;
        self.gate.admit_on_voter(&caller).await?;
        let limits = self.gate.budget.limits;
        let (out, responses) = queue(limits.watch_queue);
        let ending = Ending::default();
        let queued_bytes = Arc::new(AtomicUsize::new(0));
        let caller = Arc::new(caller);
        let out = Box::new(SinkOutlet {
            limits,
            queued_bytes: queued_bytes.clone(),
            sender: Arc::new(Sender {
                etcd: self.clone(),
                caller: caller.clone(),
                sink: Mutex::new(sink),
                out,
                ending: ending.clone(),
                window: Arc::new(Semaphore::new(1)),
            }),
            reading: None,
            recent: VecDeque::new(),
            activity: self.records.activity.clone(),
            client: self.client(&caller),
        });
        let (reply, id) = oneshot::channel();
        let address = caller.address;
        let open = self.state.hub.requests.send(HubRequest::Open {
            out,
            address,
            token: caller.credentials.token.as_deref().map(tokens::hash_of_token),
            claim: self.gate.budget.claim(address),
            reply,
        });
        open.await.map_err(|_| Error::Stopped)?;
        let id = id.await.map_err(|_| Error::Stopped)?;
        let (alive, dropped) = watch::channel(());
        let control = WatchControl {
            id,
            etcd: self.clone(),
            caller: caller.clone(),
            answers: Arc::new(Semaphore::new(limits.watch_answers)),
            dropped,
        };
        quorate_env::spawn(control.clone().end_when_unserved(caller.require_leader));
        let stream = WatchStream {
            id,
            responses,
            queued_bytes,
            max_bytes: limits.watch_queue_bytes,
            ending,
            has_ended: false,
            signals: self.state.hub.signals.clone(),
            _alive: alive,
        };
        Ok((control, stream))
    }
}

struct SinkOutlet<S: WatchSink> {
    limits: Limits,
    sender: Arc<Sender<S>>,
    queued_bytes: Arc<AtomicUsize>,
    /// The watch ID and first revision of the span that is being read.
    reading: Option<(i64, i64)>,
    /// The watch ID and first revision (0 without events) of the latest messages, including all that are queued.
    recent: VecDeque<(i64, i64)>,
    activity: Arc<Activity>,
    client: Client,
}

/// Counts a watcher that was refused or canceled as a failed request, unless its client canceled it.
#[cold]
fn record_cancellation(activity: &Activity, client: &Client, response: &WatchResponse) {
    let describe = || (client.clone(), None);
    if response.compact_revision != 0 {
        activity.add_failure(&quorate_kv::Error::Compacted, describe);
    } else if !response.cancel_reason.is_empty() {
        activity.add_failure(&response.cancel_reason, describe);
    }
}

impl<S: WatchSink> Outlet for SinkOutlet<S> {
    fn fill(&mut self, id: StreamId, next: &mut dyn FnMut() -> Option<WatchResponse>) -> bool {
        if self.reading.is_some() {
            return true;
        }
        let sender = &self.sender;
        while self.recent.len() > sender.out.unread() {
            self.recent.pop_front();
        }
        let mut sink = sender.sink();
        sender.out.fill(|| {
            let queued = self.queued_bytes.load(SeqCst);
            if queued >= self.limits.watch_queue_bytes
                || queued >= MIN_WINDOW && sender.etcd.gate.budget.events_are_full()
            {
                reached!("member.watch.queue_full");
                return None;
            }
            let response = next()?;
            if response.canceled {
                record_cancellation(&self.activity, &self.client, &response);
            }
            if self.recent.len() == self.limits.watch_queue {
                self.recent.pop_front();
            }
            let first = response.events.first_revision().unwrap_or(0);
            if response.events.span().is_some() {
                self.reading = Some((response.watch_id, first));
                self.recent.clear();
                quorate_env::spawn(sender.clone().read(id, Cursor::new(response, sink.format())));
                return None;
            }
            self.recent.push_back((response.watch_id, first));
            let bytes = response.events.bytes();
            self.queued_bytes.fetch_add(bytes, SeqCst);
            Some((Box::new(sink.message(response)), bytes))
        })
    }

    fn resume(&mut self) {
        self.reading = None;
    }

    fn cancel_reason(&self, error: AuthError) -> &'static str {
        self.sender.sink().cancel_reason(error)
    }

    fn unread_from(&self, watch_id: i64) -> Option<i64> {
        let read = self.recent.len().saturating_sub(self.sender.out.unread());
        let mut unread = self.recent.range(read..).chain(&self.reading);
        unread.find_map(|(id, first)| (*id == watch_id && *first > 0).then_some(*first))
    }

    fn unread_bytes(&self) -> usize {
        self.queued_bytes.load(SeqCst) + self.reading.map_or(0, |_| reader::WINDOW)
    }

    fn end(self: Box<Self>, error: Option<Error>) {
        if let Some(error) = &error {
            self.activity.add_failure(error, || (self.client.clone(), None));
        }
        // The queue closes after this, when the sender is dropped.
        self.sender.ending.get_or_init(|| error);
    }
}

/// Sends requests to one watch stream. Their results, and a shutdown of the member, show in the [`WatchStream`].
#[derive(Clone, Debug)]
pub struct WatchControl {
    id: StreamId,
    etcd: Arc<Etcd>,
    caller: Arc<Caller>,
    /// Bounds the answers that the stream has yet to take.
    answers: Arc<Semaphore>,
    /// Closes when the stream is dropped. Nothing is ever sent.
    dropped: watch::Receiver<()>,
}

impl WatchControl {
    /// Creates a watcher. As in etcd, one without a start revision begins after this member's revision. This waits
    /// while the stream has too many unread answers.
    pub async fn create(&self, request: WatchRequest) {
        let answer = self.room_for_answer().await;
        let audit = self
            .etcd
            .audit(Protocol::Etcd.read("Watch"), &self.caller, |line| {
                line.range("watch", &request.key, &request.range_end);
                if request.start_revision > 0 {
                    line.value("at_revision", request.start_revision);
                }
            });
        if request.start_revision == 0 && self.etcd.state.may_lag.load(SeqCst) {
            // Boxed, because the task of an idle stream would keep the space.
            Box::pin(start::wait(&self.etcd.gate)).await;
        }
        let owner = self.etcd.gate.watch_owner(&self.caller.credentials).await;
        self.send(HubRequest::Create(self.id, request, owner, audit, answer))
            .await;
    }

    /// Cancels a watcher. This waits like [`create`](WatchControl::create).
    pub async fn cancel(&self, watch_id: i64) {
        let answer = self.room_for_answer().await;
        self.renew_token().await;
        self.send(HubRequest::Cancel(self.id, watch_id, answer)).await;
    }

    /// Asks for a response with the revision that all watchers of the stream have reached.
    pub async fn request_progress(&self) {
        self.renew_token().await;
        self.send(HubRequest::Progress(self.id)).await;
    }

    /// Ends the stream without an error, after the responses that are queued.
    pub async fn close(&self) {
        self.send(HubRequest::End(self.id, None)).await;
    }

    /// Completes when the [`WatchStream`] has been dropped.
    pub async fn dropped(&self) {
        let _ = self.dropped.clone().changed().await;
    }

    /// The hub returns all permits when it ends the stream.
    async fn room_for_answer(&self) -> OwnedSemaphorePermit {
        let permit = self.answers.clone().acquire_owned().await;
        permit.expect("it is never closed")
    }

    /// Every request counts as a use of the caller's token, so that it does not expire while the stream is busy.
    async fn renew_token(&self) {
        // Only a new watcher needs a valid one.
        let _ = self.etcd.gate.watch_owner(&self.caller.credentials).await;
    }

    async fn end_when_unserved(self, requires_leader: bool) {
        let error = quorate_env::select! {
            // Boxed, so that it takes no memory in a stream that needs no leader.
            () = async { Box::pin(self.etcd.member.leaderless()).await }, if requires_leader => Error::NO_LEADER,
            error = self.etcd.refusing() => error,
            () = self.dropped() => return,
        };
        self.send(HubRequest::End(self.id, Some(error))).await;
    }

    async fn send(&self, request: HubRequest) {
        // A hub that is gone has ended the stream already.
        let _ = self.etcd.state.hub.requests.send(request).await;
    }
}

/// The messages of one watch stream. The last item is an error unless [`WatchControl::close`] ended it.
#[derive(Debug)]
pub struct WatchStream<M> {
    id: StreamId,
    responses: queue::Receiver<(Box<M>, usize)>,
    queued_bytes: Arc<AtomicUsize>,
    max_bytes: usize,
    ending: Ending,
    has_ended: bool,
    signals: mpsc::UnboundedSender<Signal>,
    /// Its drop ends the tasks that serve this stream.
    _alive: watch::Sender<()>,
}

impl<M> Stream for WatchStream<M> {
    type Item = Result<M, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some((response, bytes)) = ready!(self.responses.poll_take(cx)) else {
            if std::mem::replace(&mut self.has_ended, true) {
                return Poll::Ready(None);
            }
            // The hub records no ending if it has ended with the node.
            let error = self.ending.get().cloned().unwrap_or(Some(Error::Stopped));
            return Poll::Ready(error.map(Err));
        };
        let before = self.queued_bytes.fetch_sub(bytes, SeqCst);
        let falls_below = |limit| before >= limit && before - bytes < limit;
        if self.responses.hub_waits() || falls_below(self.max_bytes) || falls_below(MIN_WINDOW) {
            let _ = self.signals.send(Signal::Room(self.id));
        }
        Poll::Ready(Some(Ok(*response)))
    }
}

impl<M> Drop for WatchStream<M> {
    fn drop(&mut self) {
        let _ = self.signals.send(Signal::Close(self.id));
    }
}
