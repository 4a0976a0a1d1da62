//! Returns from apply what the state machine's released output type has no place for, such as a view from which a
//! large response is streamed. The proposer registers a function that applies its command and collects that *detail*.

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_base::LogId;
use quorate_kv::{Applied, Kv};

use super::Store;
use crate::Error;

/// The state machine's output.
pub(crate) type Output = Result<Applied, quorate_kv::Error>;

type Detail = Box<dyn Any + Send>;
type Apply = dyn Fn(&mut Kv, LogId, &Bytes) -> (Output, Option<Detail>) + Send + Sync;

/// The registered commands.
#[derive(Default)]
pub(crate) struct Results(Mutex<BTreeMap<Bytes, Proposers>>);

/// The requests that have proposed one command.
struct Proposers {
    count: usize,
    apply: Arc<Apply>,
    /// Equal outputs of equal commands have the same revision, so it does not matter which request gets which.
    details: VecDeque<(Applied, Detail)>,
}

/// Keeps a command registered.
struct Registration {
    results: Arc<Results>,
    command: Bytes,
}

impl Store {
    /// Like [`propose`](Store::propose), but this member applies the command with `apply`, which must change the store
    /// exactly as [`Kv`] does on the other members. Equal commands must have equivalent functions.
    ///
    /// `on_applied` runs even if the caller is canceled meanwhile.
    pub async fn propose_with<T: Send + 'static>(
        &self,
        command: Bytes,
        apply: impl Fn(&mut Kv, LogId, &Bytes) -> (Output, Option<T>) + Send + Sync + 'static,
        on_applied: impl FnOnce(&Applied, Option<&T>) + Send + 'static,
    ) -> Result<(Applied, Option<T>), Error> {
        let apply: Arc<Apply> = Arc::new(move |kv, at, command| {
            let (output, detail) = apply(kv, at, command);
            (output, detail.map(|detail| Box::new(detail) as Detail))
        });
        let (registration, handle) = (self.results.register(command.clone(), apply), self.handle.clone());
        let proposal = Box::pin(async move {
            let applied = handle.propose(command).await??;
            let detail = registration.take(&applied);
            let detail = detail.map(|detail| *detail.downcast().expect("the command decides the type"));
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

    fn register(self: &Arc<Self>, command: Bytes, apply: Arc<Apply>) -> Registration {
        let first = Proposers {
            count: 0,
            apply,
            details: VecDeque::new(),
        };
        self.lock().entry(command.clone()).or_insert(first).count += 1;
        let results = self.clone();
        Registration { results, command }
    }

    /// Applies a command whose output is awaited here.
    pub(super) fn apply(&self, kv: &mut Kv, at: LogId, command: &Bytes) -> Output {
        let apply = self.lock().get(command).map(|proposers| proposers.apply.clone());
        let Some(apply) = apply else {
            return quorate_base::StateMachine::apply(kv, at, command);
        };
        let (output, detail) = apply(kv, at, command);
        if let (Ok(applied), Some(detail)) = (&output, detail)
            && let Some(proposers) = self.lock().get_mut(command)
        {
            proposers.details.push_back((applied.clone(), detail));
        }
        output
    }
}

impl Registration {
    fn take(&self, output: &Applied) -> Option<Detail> {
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
