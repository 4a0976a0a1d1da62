//! Returns a command's [`Detail`] to the request that proposed it.
//!
//! The state machine's output type is released, and has no place for a detail. So a request registers its command
//! here. That only makes this member keep the detail: every member applies the command with the same function.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_kv::{Applied, Detail, StreamedResponse};

use super::budget::{Budget, PinnedTables};
use super::permit::Permit;
use crate::Error;

/// A [`Detail`] that waits for its request.
pub enum Kept {
    /// A large response. `None` if there was no memory for its view.
    Written(Option<Written>),
    /// Any other detail.
    Small(Detail),
}

/// The complete response to a write.
#[derive(Clone, Debug)]
pub struct Written {
    pub(crate) response: StreamedResponse,
    /// Accounts for its view.
    _pins: Arc<PinnedTables>,
}

impl Written {
    /// `None` if there is no memory for the response's view.
    fn pin(response: StreamedResponse, budget: &Budget) -> Option<Written> {
        // Reads alone may fill the pool. They can wait and this cannot, so it may draw on the reserve.
        let has_room = budget.views.used() < 2 * budget.views.capacity();
        has_room.then(|| Written {
            _pins: Arc::new(budget.pin(response.view())),
            response,
        })
    }
}

/// The registered commands.
#[derive(Default)]
pub(crate) struct Results(Mutex<BTreeMap<Bytes, Proposers>>);

/// The requests that have proposed one command.
#[derive(Default)]
struct Proposers {
    count: usize,
    /// Equal outputs of equal commands have the same revision, so it does not matter which request gets which.
    details: VecDeque<(Applied, Kept)>,
}

/// Keeps a command registered.
struct Registration {
    results: Arc<Results>,
    command: Bytes,
}

impl Permit<'_> {
    /// Replicates an encoded command, and returns its detail too.
    ///
    /// `on_applied` runs after the command was applied, even if the caller is canceled meanwhile.
    pub async fn propose_detailed(
        &self,
        command: Bytes,
        on_applied: impl FnOnce(&Applied, Option<&Kept>) + Send + 'static,
    ) -> Result<(Applied, Option<Kept>), Error> {
        // The registration comes first: the command may be applied before this task runs again.
        let registration = self.gate.results.register(command.clone());
        let handle = self.store().handle.clone();
        let proposal = Box::pin(async move {
            let applied = handle.propose(command).await??;
            let detail = registration.take(&applied);
            on_applied(&applied, detail.as_ref());
            Ok((applied, detail))
        });
        uncancellable(proposal).await
    }
}

impl Results {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Bytes, Proposers>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn register(self: &Arc<Self>, command: Bytes) -> Registration {
        self.lock().entry(command.clone()).or_default().count += 1;
        let results = self.clone();
        Registration { results, command }
    }

    /// Whether a request waits for the detail of this command.
    pub fn is_awaited(&self, command: &Bytes) -> bool {
        self.lock().contains_key(command)
    }

    /// Keeps the detail of a command that was just applied.
    pub fn keep(&self, command: &Bytes, applied: &Applied, detail: Detail, budget: &Budget) {
        let kept = match detail {
            // The view is counted now, and not when its request runs again. Otherwise one batch of large writes could
            // hold any number of views.
            Detail::Streamed(response) => Kept::Written(Written::pin(*response, budget)),
            small => Kept::Small(small),
        };
        // The request may have timed out since the command began.
        if let Some(proposers) = self.lock().get_mut(command) {
            proposers.details.push_back((applied.clone(), kept));
        }
    }
}

impl Registration {
    fn take(&self, output: &Applied) -> Option<Kept> {
        let mut commands = self.results.lock();
        let details = &mut commands.get_mut(&self.command)?.details;
        let at = details.iter().position(|(applied, _)| applied == output)?;
        details.remove(at).map(|(_, detail)| detail)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut commands = self.results.lock();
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
async fn uncancellable<T: Send + 'static>(future: BoxFuture<'static, T>) -> T {
    struct Finish<T: Send + 'static>(Option<BoxFuture<'static, T>>);

    impl<T: Send + 'static> Drop for Finish<T> {
        fn drop(&mut self) {
            if let Some(future) = self.0.take()
                && !std::thread::panicking()
                && let Ok(runtime) = tokio::runtime::Handle::try_current()
            {
                quorate_env::spawn_on(future, &runtime);
            }
        }
    }

    let mut finish = Finish(Some(future));
    let output = finish.0.as_mut().expect("set above").await;
    finish.0 = None;
    output
}
