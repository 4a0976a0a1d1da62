//! Passes a write's [`StreamedResponse`] from the state machine to the request that proposed the write. The state
//! machine's output type has no place for it. So a request whose response may be large registers its command here,
//! and only registered commands get incomplete outputs.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_kv::{Applied, StreamedResponse};

use crate::gate::budget::Reservation;

/// The complete response to a write.
#[derive(Clone, Debug)]
pub(crate) struct Written {
    pub response: StreamedResponse,
    /// Accounts for its view.
    pub _pins: Vec<Arc<Reservation>>,
}

/// The requests that have proposed one command.
#[derive(Debug, Default)]
struct Proposers {
    count: usize,
    /// Incomplete outputs, each with its complete response unless there was no memory for that. Equal outputs of
    /// equal commands have the same revision, so it does not matter which request gets which.
    outputs: VecDeque<(Applied, Option<Written>)>,
}

/// The registered commands.
#[derive(Debug, Default)]
pub(crate) struct Deferred(Mutex<HashMap<Bytes, Proposers>>);

/// Keeps a command registered.
pub(crate) struct Registration {
    deferred: Arc<Deferred>,
    command: Bytes,
}

impl Deferred {
    fn lock(&self) -> MutexGuard<'_, HashMap<Bytes, Proposers>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn register(self: &Arc<Self>, command: Bytes) -> Registration {
        self.lock().entry(command.clone()).or_default().count += 1;
        let deferred = self.clone();
        Registration { deferred, command }
    }

    pub fn is_registered(&self, command: &Bytes) -> bool {
        let commands = self.lock();
        !commands.is_empty() && commands.contains_key(command)
    }

    /// Notes that `output` is incomplete.
    pub fn put(&self, command: &Bytes, output: Applied, complete: Option<Written>) {
        if let Some(proposers) = self.lock().get_mut(command) {
            proposers.outputs.push_back((output, complete));
        }
    }
}

impl Registration {
    /// `None` if the output is complete.
    pub fn take(&self, output: &Applied) -> Option<Option<Written>> {
        let mut commands = self.deferred.lock();
        let outputs = &mut commands.get_mut(&self.command)?.outputs;
        let at = outputs.iter().position(|(incomplete, _)| incomplete == output)?;
        outputs.remove(at).map(|(_, complete)| complete)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut commands = self.deferred.lock();
        let proposers = commands.get_mut(&self.command).expect("it is registered");
        proposers.count -= 1;
        if proposers.count == 0 {
            let unclaimed = commands.remove(&self.command);
            // Dropping a view may take a while.
            drop(commands);
            drop(unclaimed);
        }
    }
}

/// Awaits a future, and lets a task finish it if the caller is cancelled. A command must stay registered for as
/// long as the node waits for its output, or that would be built in full.
pub(crate) async fn uncancellable<T: Send + 'static>(future: BoxFuture<'static, T>) -> T {
    struct Finish<T: Send + 'static>(Option<BoxFuture<'static, T>>);

    impl<T: Send + 'static> Drop for Finish<T> {
        fn drop(&mut self) {
            if let Some(future) = self.0.take()
                && !std::thread::panicking()
                && let Ok(runtime) = tokio::runtime::Handle::try_current()
            {
                runtime.spawn(future);
            }
        }
    }

    let mut finish = Finish(Some(future));
    let output = finish.0.as_mut().expect("set above").await;
    finish.0 = None;
    output
}
