//! Tasks and blocking work, as in [`tokio::task`].

use std::ops::{Deref, DerefMut};

use tokio::runtime::Handle as Runtime;
use tokio::task::{AbortHandle, JoinHandle};

#[cfg(feature = "simulation")]
fn adopt<F>(future: F) -> impl Future<Output = F::Output> + Send
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    crate::simulation::adopt(Box::pin(future))
}

#[cfg(not(feature = "simulation"))]
use std::convert::identity as adopt;

/// See [`tokio::spawn`].
#[track_caller]
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    tokio::spawn(adopt(future))
}

/// See [`Runtime::spawn`].
#[track_caller]
pub fn spawn_on<F>(future: F, runtime: &Runtime) -> JoinHandle<F::Output>
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    runtime.spawn(adopt(future))
}

/// See [`tokio::task::spawn_blocking`]. A simulation runs `work` in one step, after a delay.
#[track_caller]
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    spawn_blocking_on(work, &Runtime::current())
}

/// Like [`spawn_blocking`], on the blocking threads of `runtime`.
#[track_caller]
pub fn spawn_blocking_on<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
    runtime: &Runtime,
) -> JoinHandle<T> {
    spawn_boxed(Box::new(work), runtime)
}

/// Tokio compiles much code for each type of task, so all closures with the same result share one.
#[track_caller]
fn spawn_boxed<T: Send + 'static>(work: Box<dyn FnOnce() -> T + Send>, runtime: &Runtime) -> JoinHandle<T> {
    #[cfg(feature = "simulation")]
    if crate::is_simulated() {
        return spawn(async {
            crate::simulation::delay().await;
            work()
        });
    }
    runtime.spawn_blocking(work)
}

/// See [`tokio::task::JoinSet`].
#[derive(Debug)]
pub struct JoinSet<T>(tokio::task::JoinSet<T>);

impl<T> JoinSet<T> {
    /// An empty set.
    pub fn new() -> JoinSet<T> {
        JoinSet(tokio::task::JoinSet::new())
    }
}

impl<T: Send + 'static> JoinSet<T> {
    /// Adds a task on the current runtime.
    #[track_caller]
    pub fn spawn(&mut self, task: impl Future<Output = T> + Send + 'static) -> AbortHandle {
        self.0.spawn(adopt(task))
    }

    /// Adds a task on `runtime`.
    #[track_caller]
    pub fn spawn_on(
        &mut self,
        task: impl Future<Output = T> + Send + 'static,
        runtime: &Runtime,
    ) -> AbortHandle {
        self.0.spawn_on(adopt(task), runtime)
    }

    /// Waits for all tasks. A panic reaches the caller.
    pub async fn join_all(self) -> Vec<T> {
        self.0.join_all().await
    }
}

impl<F: Future<Output: Send + 'static> + Send + 'static> FromIterator<F> for JoinSet<F::Output> {
    fn from_iter<I: IntoIterator<Item = F>>(tasks: I) -> Self {
        JoinSet(tasks.into_iter().map(adopt).collect())
    }
}

impl<T> Default for JoinSet<T> {
    fn default() -> JoinSet<T> {
        JoinSet::new()
    }
}

impl<T> Deref for JoinSet<T> {
    type Target = tokio::task::JoinSet<T>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<T> DerefMut for JoinSet<T> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}
