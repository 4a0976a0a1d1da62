//! Requests of the application between members. A number matches each answer to its request. A request is
//! sent at most once. Its bytes mean nothing here.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::NodeId;
use tokio::sync::{mpsc, oneshot};

use crate::error::PeerRequestError;

/// The most requests that may wait for the application. More are refused.
const MAX_WAITING: usize = 1024;

/// A request of another member, to be answered through `reply`. Dropping `reply` refuses it.
#[derive(Debug)]
pub struct PeerRequest {
    /// The member that sent it.
    pub from: NodeId,
    /// The bytes that the member passed to [`ask`](crate::Handle::ask).
    pub request: Bytes,
    /// Takes the answer.
    pub reply: oneshot::Sender<Bytes>,
}

/// A request or an answer on its way to another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RequestFrame {
    Request {
        id: u64,
        request: Bytes,
    },
    /// `None`: refused, or the answer was too long.
    Answer {
        id: u64,
        answer: Option<Bytes>,
    },
}

/// The queue of the control connection to one member.
pub(crate) trait RequestQueue: Send + Sync {
    /// Queues the frame. `false`: there is no connection, or no room.
    fn send(&self, frame: RequestFrame) -> bool;
}

/// The queues to all members. Members come and go.
pub(crate) trait RequestQueues: Send + Sync {
    /// The queue to this one, if it is a member.
    fn queue(&self, to: NodeId) -> Option<Arc<dyn RequestQueue>>;
}

type Waiting = BTreeMap<u64, (NodeId, oneshot::Sender<Result<Bytes, PeerRequestError>>)>;

/// The requests under way, see the module.
pub(crate) struct PeerRequests {
    me: NodeId,
    queues: Arc<dyn RequestQueues>,
    timeout: Duration,
    max_len: usize,
    next: AtomicU64,
    waiting: Mutex<Waiting>,
    server: Mutex<Option<mpsc::Sender<PeerRequest>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Forgets a request when its caller stops waiting.
struct Forget<'a>(&'a PeerRequests, u64);

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        lock(&self.0.waiting).remove(&self.1);
    }
}

impl PeerRequests {
    pub(crate) fn new(
        me: NodeId,
        queues: Arc<dyn RequestQueues>,
        timeout: Duration,
        max_len: usize,
    ) -> PeerRequests {
        let next = AtomicU64::new(1);
        PeerRequests {
            me,
            queues,
            timeout,
            max_len,
            next,
            waiting: Mutex::default(),
            server: Mutex::default(),
        }
    }

    /// The longest request or answer that this node sends.
    pub(crate) fn max_len(&self) -> usize {
        self.max_len
    }

    /// Sends a request and waits for its answer.
    pub(crate) async fn ask(&self, to: NodeId, request: Bytes) -> Result<Bytes, PeerRequestError> {
        if request.len() > self.max_len {
            return Err(PeerRequestError::TooLarge);
        }
        if to == self.me {
            let answer = self.deliver(self.me, request).ok_or(PeerRequestError::Refused)?;
            return match tokio::time::timeout(self.timeout, answer).await {
                Ok(answer) => answer.map_err(|_| PeerRequestError::Refused),
                Err(_) => Err(PeerRequestError::Timeout),
            };
        }
        let queue = self.queues.queue(to).ok_or(PeerRequestError::NotMember)?;
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let (reply, answer) = oneshot::channel();
        lock(&self.waiting).insert(id, (to, reply));
        let _forget = Forget(self, id);
        if !queue.send(RequestFrame::Request { id, request }) {
            return Err(PeerRequestError::Unreachable);
        }
        match tokio::time::timeout(self.timeout, answer).await {
            Ok(answer) => answer.unwrap_or(Err(PeerRequestError::Stopped)),
            Err(_) => Err(PeerRequestError::Timeout),
        }
    }

    pub(crate) fn serve(&self) -> mpsc::Receiver<PeerRequest> {
        let (sender, receiver) = mpsc::channel(MAX_WAITING);
        *lock(&self.server) = Some(sender);
        receiver
    }

    /// Hands a request to the application. `None`: it serves none, or too many wait already.
    fn deliver(&self, from: NodeId, request: Bytes) -> Option<oneshot::Receiver<Bytes>> {
        let (reply, answer) = oneshot::channel();
        lock(&self.server)
            .as_ref()?
            .try_send(PeerRequest { from, request, reply })
            .ok()?;
        Some(answer)
    }

    /// Takes a frame that `from` sent.
    pub(crate) fn arrived(&self, from: NodeId, frame: RequestFrame) {
        match frame {
            RequestFrame::Answer { id, answer } => {
                let mut waiting = lock(&self.waiting);
                // Only the member that got the request may answer it.
                if waiting.get(&id).is_some_and(|(to, _)| *to == from)
                    && let Some((_, reply)) = waiting.remove(&id)
                {
                    let _ = reply.send(answer.ok_or(PeerRequestError::Refused));
                }
            }
            RequestFrame::Request { id, request } => {
                let Some(queue) = self.queues.queue(from) else {
                    return;
                };
                let Some(answer) = self.deliver(from, request) else {
                    queue.send(RequestFrame::Answer { id, answer: None });
                    return;
                };
                let max_len = self.max_len;
                quorate_env::spawn(async move {
                    // An answer that is too long becomes a refusal, so that the other side need not wait.
                    let answer = answer.await.ok().filter(|answer| answer.len() <= max_len);
                    queue.send(RequestFrame::Answer { id, answer });
                });
            }
        }
    }

    /// The connection to `peer` broke, so its answers will not come.
    pub(crate) fn lost(&self, peer: NodeId) {
        let mut waiting = lock(&self.waiting);
        let lost: Vec<u64> = waiting
            .iter()
            .filter(|(_, (to, _))| *to == peer)
            .map(|(id, _)| *id)
            .collect();
        for id in lost {
            if let Some((_, reply)) = waiting.remove(&id) {
                let _ = reply.send(Err(PeerRequestError::Lost));
            }
        }
    }

    /// The node stops: it refuses requests, and no more answers come.
    pub(crate) fn close(&self) {
        *lock(&self.server) = None;
        for (_, (_, reply)) in std::mem::take(&mut *lock(&self.waiting)) {
            let _ = reply.send(Err(PeerRequestError::Stopped));
        }
    }
}
