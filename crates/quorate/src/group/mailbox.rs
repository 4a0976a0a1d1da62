//! Answers for the callers on one thread. Waking a task of another thread costs a system call. So the driver
//! puts all answers of a turn into a [`Mailbox`] and wakes the thread once. A task there, [`deliver`], sends
//! them on. It also gathers the thread's requests to catch up, which share one read index.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_base::StateMachine;
use tokio::sync::{Notify, oneshot};

use crate::error::{ProposeError, ReadError, Reason};
use crate::group::handle::Shared;
use crate::group::inbox::Request;
use crate::host::budget::Reservation;

/// The result of a proposal.
pub(crate) type Outcome<S> = Result<<S as StateMachine>::Output, ProposeError>;

/// A caller of [`Mailbox::catch_up`].
type Reader = oneshot::Sender<Result<(), ReadError>>;

/// The caller that waits for one proposal.
pub(crate) struct Reply<S: StateMachine> {
    caller: oneshot::Sender<Outcome<S>>,
    /// `None` wakes the caller at once.
    mailbox: Option<Arc<Mailbox<S>>>,
    /// The command takes memory until it has ended, even if the caller has given up.
    _memory: Option<Reservation>,
}

impl<S: StateMachine> Reply<S> {
    pub(crate) fn new(caller: oneshot::Sender<Outcome<S>>, mailbox: Option<Arc<Mailbox<S>>>) -> Reply<S> {
        Reply {
            caller,
            mailbox,
            _memory: None,
        }
    }

    pub(crate) fn holding(self, _memory: Option<Reservation>) -> Reply<S> {
        Reply { _memory, ..self }
    }

    /// Whether the caller is gone.
    pub(crate) fn is_closed(&self) -> bool {
        self.caller.is_closed()
    }

    /// Answers in the driver's turn.
    pub(crate) fn send(self, outcome: Outcome<S>) {
        match self.mailbox {
            Some(mailbox) => mailbox.put(Answer::Outcome(self.caller, outcome)),
            // The caller may be gone, which is no error.
            None => drop(self.caller.send(outcome)),
        }
    }

    /// Answers outside of the driver's turns, after which nobody would wake the thread.
    pub(crate) fn send_now(self, outcome: Outcome<S>) {
        let _ = self.caller.send(outcome);
    }
}

/// An answer and who gets it.
enum Answer<S: StateMachine> {
    Outcome(oneshot::Sender<Outcome<S>>, Outcome<S>),
    CaughtUp(Vec<Reader>, Result<(), ReadError>),
    /// Passes on the result of a read.
    Read(Box<dyn FnOnce() + Send>),
}

impl<S: StateMachine> Answer<S> {
    fn send(self) {
        // Callers may be gone, which is no error.
        match self {
            Answer::Outcome(caller, outcome) => drop(caller.send(outcome)),
            Answer::CaughtUp(readers, result) => {
                for reader in readers {
                    let _ = reader.send(result);
                }
            }
            Answer::Read(pass_on) => pass_on(),
        }
    }
}

/// See the module.
pub(crate) struct Mailbox<S: StateMachine> {
    state: Mutex<State<S>>,
    /// Signalled when there are answers or readers.
    ready: Notify,
}

struct State<S: StateMachine> {
    answers: Vec<Answer<S>>,
    /// The thread does not know of the first answer yet.
    is_new: bool,
    /// Callers for whom no read index has been requested yet.
    readers: Vec<Reader>,
    /// The driver or the task that passes answers on has ended.
    closed: bool,
}

impl<S: StateMachine> Mailbox<S> {
    pub(crate) fn new() -> Mailbox<S> {
        Mailbox {
            state: Mutex::new(State {
                answers: Vec::new(),
                is_new: false,
                readers: Vec::new(),
                closed: false,
            }),
            ready: Notify::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State<S>> {
        // Nothing below panics while it holds the lock in an inconsistent state.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether its task has ended.
    pub(crate) fn is_closed(&self) -> bool {
        self.lock().closed
    }

    fn put(&self, answer: Answer<S>) {
        let mut state = self.lock();
        if state.closed {
            drop(state);
            return answer.send();
        }
        state.is_new |= state.answers.is_empty();
        state.answers.push(answer);
    }

    /// Puts the result of a read, which `pass_on` gives to the reader.
    pub(crate) fn put_read(&self, pass_on: impl FnOnce() + Send + 'static) {
        self.put(Answer::Read(Box::new(pass_on)));
    }

    /// Wakes the thread if it has answers that it does not know of. The driver calls this at the end of each
    /// turn.
    pub(crate) fn wake(&self) {
        if std::mem::take(&mut self.lock().is_new) {
            self.ready.notify_one();
        }
    }

    /// The driver has ended and takes no more turns. A read that is still running answers its caller directly.
    pub(crate) fn close(&self) {
        self.lock().closed = true;
        self.ready.notify_one();
    }

    /// Completes when the state includes every command that was answered before this call.
    pub(crate) async fn catch_up(&self) -> Result<(), ReadError> {
        let (reader, answer) = oneshot::channel();
        {
            let mut state = self.lock();
            if state.closed {
                return Err(ReadError(Reason::Stopped));
            }
            state.readers.push(reader);
            if state.readers.len() == 1 {
                self.ready.notify_one();
            }
        }
        answer.await.unwrap_or(Err(ReadError(Reason::Stopped)))
    }

    fn take(&self) -> (Vec<Answer<S>>, Vec<Reader>) {
        let mut state = self.lock();
        state.is_new = false;
        (
            std::mem::take(&mut state.answers),
            std::mem::take(&mut state.readers),
        )
    }
}

/// Passes the answers of a mailbox on to its callers, on their thread, until this future is dropped.
pub(crate) async fn deliver<S: StateMachine>(mailbox: OpenMailbox<S>, shared: Arc<Shared<S>>) {
    loop {
        mailbox.0.ready.notified().await;
        let (answers, readers) = mailbox.0.take();
        if !readers.is_empty() {
            let back = mailbox.0.clone();
            // The driver asks for the read index after it has taken this request, and so after all of these
            // callers have begun to read.
            shared.inbox.request(Request::Read(Box::new(move |state| {
                let answer = Answer::CaughtUp(readers, state.map(drop));
                match state {
                    Ok(_) => back.put(answer),
                    // This may come from a full queue, outside of the driver's turns.
                    Err(_) => answer.send(),
                }
            })));
        }
        answers.into_iter().for_each(Answer::send);
    }
}

/// The mailbox of a running [`deliver`]. Dropping it closes the mailbox, so that no caller waits for a task
/// that has ended.
pub(crate) struct OpenMailbox<S: StateMachine>(pub(crate) Arc<Mailbox<S>>);

impl<S: StateMachine> Drop for OpenMailbox<S> {
    fn drop(&mut self) {
        self.0.lock().closed = true;
        let (answers, readers) = self.0.take();
        answers.into_iter().for_each(Answer::send);
        // Their callers get an error.
        drop(readers);
    }
}
