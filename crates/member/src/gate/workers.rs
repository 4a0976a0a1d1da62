//! The threads for clients' long work. They are few, because the allocator keeps memory for each, and have a low
//! priority, so that small requests come first. Work that still waits for its turn ends with its request.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinHandle;

use crate::Error;

/// An idle thread ends after this time, which returns its memory.
const KEEP_ALIVE: Duration = Duration::from_millis(500);

/// Each kind of work has a queue of its own, so that it waits only for its like.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    /// Encoding or decoding a message.
    Convert,
    /// The first step of a read, which is often its last.
    FirstStep,
    /// A later step.
    NextStep,
    /// A read of many keys at once.
    Whole,
    /// A hash of the store.
    Hash,
}

#[derive(Debug)]
pub struct Workers {
    /// Only its blocking threads are used. `None` while this is dropped.
    runtime: Option<Runtime>,
    turns: [Arc<Semaphore>; 5],
}

/// The right to run one piece of work.
pub(crate) struct Turn<'a> {
    runtime: &'a Runtime,
    permit: OwnedSemaphorePermit,
}

impl Workers {
    pub(crate) fn new() -> Workers {
        let cores = quorate_env::thread::cores();
        let runtime = Builder::new_current_thread()
            .thread_name("quorate-worker")
            .thread_keep_alive(KEEP_ALIVE)
            .on_thread_start(quorate::lower_thread_priority)
            .build();
        Workers {
            runtime: Some(runtime.expect("a runtime without drivers needs no resources")),
            turns: [cores, cores, cores, cores, 1].map(|turns| Arc::new(Semaphore::new(turns))),
        }
    }

    /// Waits for a turn, first come, first served.
    pub(crate) async fn turn(&self, kind: Work) -> Turn<'_> {
        let permit = self.turns[kind as usize].clone().acquire_owned().await;
        Turn {
            runtime: self.runtime.as_ref().expect("it is in use"),
            permit: permit.expect("it is never closed"),
        }
    }

    pub async fn run<R: Send + 'static>(
        &self,
        kind: Work,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, Error> {
        self.turn(kind).await.run(work).await
    }
}

type AnyResult = Box<dyn Any + Send>;

impl Turn<'_> {
    /// The turn lasts until the result is taken, so results that nobody has accounted for yet cannot pile up.
    pub async fn run<R: Send + 'static>(self, work: impl FnOnce() -> R + Send + 'static) -> Result<R, Error> {
        match self.spawn(Box::new(move || Box::new(work()))).await {
            Ok((result, _permit)) => Ok(*result.downcast().expect("the work returns this type")),
            Err(error) => Err(Error::Internal(format!(
                "etcdserver: the request failed: {error}"
            ))),
        }
    }

    /// Not generic, because Tokio's task code would be compiled for each of about a hundred closures.
    fn spawn(
        self,
        work: Box<dyn FnOnce() -> AnyResult + Send>,
    ) -> JoinHandle<(AnyResult, OwnedSemaphorePermit)> {
        quorate_env::spawn_blocking_on(move || (work(), self.permit), self.runtime.handle())
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        // A runtime's own drop would block the thread.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn abandoned_work_keeps_its_turn_and_delays_no_other_kind() {
        let workers = Workers::new();
        let (finish, finished) = std::sync::mpsc::channel::<()>();
        assert!(
            workers
                .run(Work::Hash, move || finished.recv())
                .now_or_never()
                .is_none()
        );
        assert!(workers.turn(Work::Hash).now_or_never().is_none());
        assert_eq!(workers.run(Work::FirstStep, || 1).await, Ok(1));
        drop(finish);
        assert_eq!(workers.run(Work::Hash, || 2).await, Ok(2));
    }
}
