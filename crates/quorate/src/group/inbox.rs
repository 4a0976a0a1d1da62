//! The driver's queue for requests of handles and for completions of the threads. The first item that
//! cannot wait wakes the driver, which takes everything at once. Peers' frames have their own channel, since they
//! need back-pressure.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::{Damage, Index, NodeId, SnapshotReader, StateMachine, Term};
use quorate_node::PeerMessage;
use quorate_node::event::{Nanos, StreamId};
use quorate_node::groups::Content;
use quorate_raft::{Body, Change, Message};
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use crate::error::{ChangeError, ChangeRefusal, CheckpointError, ProposeError, ReadError, Reason};
use crate::group::driver::Slice;
use crate::group::mailbox::Reply;
use crate::group::raft_state::RaftState;
use crate::group::repair::{Audit, CompareError};
use crate::host::flusher::Flushed;
use crate::host::work::Report;
use crate::membership::Membership;

/// With this many requests waiting for the driver, handles answer [`Reason::Busy`].
const MAX_REQUESTS: usize = 1 << 16;
/// The same limit for the bytes of commands.
const MAX_BYTES: usize = 64 << 20;

/// A read. It gets the state, or the reason why it cannot run.
pub(crate) type ReadFn<S> = Box<dyn FnOnce(Result<&S, ReadError>) + Send>;

/// Takes the result of a membership change: the new membership.
pub(crate) type ChangeReply = oneshot::Sender<Result<Membership, ChangeError>>;

/// Takes the result of a requested checkpoint.
pub(crate) type CheckpointReply = oneshot::Sender<Result<Index, CheckpointError>>;

/// Takes the result of a comparison of the members' states.
pub(crate) type CompareReply = oneshot::Sender<Result<Audit, CompareError>>;

/// A request of a handle.
pub(crate) enum Request<S: StateMachine> {
    Propose {
        command: Bytes,
        arrived: Instant,
        reply: Reply<S>,
    },
    /// A linearizable read.
    Read(ReadFn<S>),
    /// A read of this node's present state, without asking others.
    Local(ReadFn<S>),
    /// A confirmation of leadership. With conflict keys, it waits only for the commands that have them.
    Confirm(Option<Vec<u64>>, oneshot::Sender<Result<Term, ReadError>>),
    Reconfigure {
        changes: Vec<Change>,
        force: bool,
        reply: ChangeReply,
    },
    RaftState(oneshot::Sender<Result<RaftState, ReadError>>),
    Checkpoint(CheckpointReply),
    Compare(CompareReply),
    KeepSpare(oneshot::Sender<std::io::Result<()>>),
    /// It is answered once the witness's status reflects a new check.
    CheckWitness(oneshot::Sender<()>),
    Transfer(Option<NodeId>),
    LeaveFullDisk(NodeId),
    AvoidLeading(bool),
    AllowLag(NodeId, Duration),
    CacheOverflow(usize),
    Shutdown,
}

impl<S: StateMachine> Request<S> {
    /// Whether a full queue refuses it. Requests about the node itself always pass: they are few, and a busy
    /// node must still stop when asked.
    fn is_bounded(&self) -> bool {
        match self {
            Request::Propose { .. }
            | Request::Read(_)
            | Request::Local(_)
            | Request::Confirm(..)
            | Request::Compare(_)
            | Request::RaftState(_) => true,
            Request::Reconfigure { .. }
            | Request::Checkpoint(_)
            | Request::Transfer(_)
            | Request::LeaveFullDisk(_)
            | Request::CheckWitness(_)
            | Request::AvoidLeading(_)
            | Request::AllowLag(..)
            | Request::CacheOverflow(_)
            | Request::KeepSpare(_)
            | Request::Shutdown => false,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Request::Propose { command, .. } => command.len(),
            _ => 0,
        }
    }

    /// Refuses a request that has not begun.
    pub(crate) fn refuse(self, why: Reason) {
        match self {
            Request::Propose { reply, .. } => reply.send_now(Err(ProposeError::NotDone(why))),
            Request::Read(read) | Request::Local(read) => read(Err(ReadError(why))),
            Request::Confirm(_, reply) => {
                let _ = reply.send(Err(ReadError(why)));
            }
            Request::RaftState(reply) => drop(reply.send(Err(ReadError(why)))),
            Request::Reconfigure { reply, .. } => {
                let _ = reply.send(Err(ChangeError::NotDone(ChangeRefusal::Request(why))));
            }
            Request::Compare(reply) => drop(reply.send(Err(CompareError::Unavailable(why)))),
            Request::Checkpoint(reply) => drop(reply.send(Err(CheckpointError::Stopped))),
            Request::Transfer(_)
            | Request::LeaveFullDisk(_)
            | Request::CheckWitness(_)
            | Request::AvoidLeading(_)
            | Request::AllowLag(..)
            | Request::CacheOverflow(_)
            | Request::KeepSpare(_)
            | Request::Shutdown => {}
        }
    }
}

/// Work that another thread or task has completed.
pub(crate) enum Done<S: StateMachine> {
    /// By the disk thread or a connection.
    Report(Report),
    /// By the executor: the state machine returns from a slice.
    Slice(Box<Slice<S>>),
    /// By the flusher.
    Flushed(Flushed<S>),
    /// The host allows this outgoing snapshot to begin.
    Permit(StreamId, OwnedSemaphorePermit),
    /// The witness's store has replied to the request with this number.
    Witness(u64, Box<quorate_node::witness::Reply>),
    /// Whether this process answers at its registered address.
    AddressChecked(bool),
    /// Another process runs as this member at that address.
    OriginalFound,
    /// The flaw, if any, of the store behind the witness's record with this identity.
    Audited(u64, Option<crate::WitnessProblem>),
    /// The state machine is damaged.
    Damage(Damage),
    /// The digest of a view is computed.
    Digest(StreamId, std::io::Result<u64>),
    /// A snapshot reader returns with its next chunk.
    Chunk {
        stream: StreamId,
        reader: Box<dyn SnapshotReader>,
        chunk: std::io::Result<Bytes>,
    },
}

/// All items of the queue.
pub(crate) struct Batch<S: StateMachine> {
    pub requests: Vec<Request<S>>,
    pub done: Vec<Done<S>>,
    /// A time at which all of them were in the queue.
    pub now: Nanos,
}

/// The completions that wait for the driver's next turn instead of causing one.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Deferrable {
    /// Writes of the log.
    pub writes: bool,
    /// Followers' acknowledgements of exactly this entry, in this term.
    pub acknowledgements_of: Option<(Term, Index)>,
    /// Slices of the state machine.
    pub slices: bool,
}

impl Deferrable {
    fn includes<S: StateMachine>(&self, done: &Done<S>) -> bool {
        match done {
            Done::Slice(_) => self.slices,
            Done::Report(Report::Written(_)) => self.writes,
            Done::Report(Report::Envelope(_, envelope)) => matches!(
                envelope.content,
                Content::Message(PeerMessage::Raft(Message { term, body: Body::Appended { upto } }))
                    if self.acknowledgements_of == Some((term, upto))
            ),
            _ => false,
        }
    }
}

struct Queue<S: StateMachine> {
    requests: Vec<Request<S>>,
    done: Vec<Done<S>>,
    bytes: usize,
    closed: bool,
    /// The driver has been woken for the items.
    is_announced: bool,
    deferrable: Deferrable,
}

/// See the module.
pub(crate) struct Inbox<S: StateMachine> {
    queue: Mutex<Queue<S>>,
    ready: Notify,
}

impl<S: StateMachine> Inbox<S> {
    pub(crate) fn new() -> Inbox<S> {
        let queue = Queue {
            requests: Vec::new(),
            done: Vec::new(),
            bytes: 0,
            closed: false,
            is_announced: false,
            deferrable: Deferrable::default(),
        };
        Inbox {
            queue: Mutex::new(queue),
            ready: Notify::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue<S>> {
        // Nothing below panics while it holds the lock in an inconsistent state.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a request. A stopped node or a full queue refuses it at once.
    pub(crate) fn request(&self, request: Request<S>) {
        let mut queue = self.lock();
        let full = queue.requests.len() >= MAX_REQUESTS || queue.bytes >= MAX_BYTES;
        let why = if queue.closed {
            Reason::Stopped
        } else if full && request.is_bounded() {
            Reason::Busy
        } else {
            let wake = !std::mem::replace(&mut queue.is_announced, true);
            queue.bytes += request.bytes();
            queue.requests.push(request);
            drop(queue);
            if wake {
                self.ready.notify_one();
            }
            return;
        };
        drop(queue);
        request.refuse(why);
    }

    /// Queues a completion. After the driver's end it is dropped.
    pub(crate) fn done(&self, done: Done<S>) {
        let mut queue = self.lock();
        if queue.closed {
            return;
        }
        let wake = !queue.deferrable.includes(&done) && !std::mem::replace(&mut queue.is_announced, true);
        queue.done.push(done);
        drop(queue);
        if wake {
            self.ready.notify_one();
        }
    }

    /// Sets what may wait, until the driver next takes the items.
    pub(crate) fn defer(&self, deferrable: Deferrable) {
        self.lock().deferrable = deferrable;
    }

    /// Waits until the queue may have items.
    pub(crate) async fn ready(&self) {
        self.ready.notified().await;
    }

    /// Takes all items, and then reads the clock. With an earlier time, the leader's lease could still look
    /// valid for a read that was requested after its end.
    pub(crate) fn take(&self, clock: impl FnOnce() -> Nanos) -> Batch<S> {
        let (requests, done) = {
            let mut queue = self.lock();
            (queue.is_announced, queue.deferrable) = (false, Deferrable::default());
            queue.bytes = 0;
            (
                std::mem::take(&mut queue.requests),
                std::mem::take(&mut queue.done),
            )
        };
        let now = clock();
        Batch { requests, done, now }
    }

    /// Refuses all waiting and all later requests.
    pub(crate) fn close(&self) {
        let mut queue = self.lock();
        queue.closed = true;
        let left = std::mem::take(&mut queue.requests);
        queue.done.clear();
        drop(queue);
        for request in left {
            request.refuse(Reason::Stopped);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Idle;

    fn propose(inbox: &Inbox<Idle>, command: Bytes) -> oneshot::Receiver<Result<(), ProposeError>> {
        let (reply, answer) = oneshot::channel();
        let arrived = Instant::now();
        inbox.request(Request::Propose {
            command,
            arrived,
            reply: Reply::new(reply, None),
        });
        answer
    }

    fn is_busy(mut answer: oneshot::Receiver<Result<(), ProposeError>>) -> bool {
        matches!(answer.try_recv(), Ok(Err(ProposeError::NotDone(Reason::Busy))))
    }

    #[test]
    fn a_full_queue_refuses_requests_except_transfer_and_shutdown() {
        let by_bytes = Inbox::new();
        assert!(!is_busy(propose(&by_bytes, vec![0; MAX_BYTES].into())));
        let by_number = Inbox::new();
        (0..MAX_REQUESTS).for_each(|_| by_number.request(Request::Local(Box::new(|_| ()))));
        for inbox in [by_bytes, by_number] {
            assert!(is_busy(propose(&inbox, Bytes::new())));
            inbox.request(Request::Transfer(None));
            inbox.request(Request::Shutdown);
            let last = inbox.take(|| 0).requests.split_off(1);
            let [.., Request::Transfer(None), Request::Shutdown] = &last[..] else {
                panic!("they are not in the queue");
            };
            assert!(!is_busy(propose(&inbox, Bytes::new())), "there is room again");
        }
    }

    #[test]
    fn no_request_is_younger_than_the_time_of_its_batch() {
        let inbox = Inbox::<Idle>::new();
        let batch = inbox.take(|| {
            inbox.request(Request::Transfer(None));
            7
        });
        assert_eq!((batch.now, batch.requests.len()), (7, 0));
        assert_eq!(inbox.take(|| 8).requests.len(), 1);
    }
}
