//! The thread for the handshakes of accepted connections. A signature takes up to some milliseconds. When a
//! thousand clients or strangers connect at once, a node must still send its heartbeats.
//!
//! The newest connection comes first. If there are more than the thread can serve, the newest are the ones
//! whose clients still wait.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tracing::Instrument;

/// The longest time that a connection waits for its turn.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// The thread. Dropping it ends all handshakes.
pub(super) struct Thread {
    runtime: Option<Runtime>,
    waiting: Arc<Waiting>,
}

/// The connections whose handshake has not begun, oldest first.
#[derive(Default)]
struct Waiting {
    connections: Mutex<Vec<oneshot::Sender<()>>>,
    more: Notify,
}

impl Thread {
    pub(super) fn start() -> Thread {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("quorate-tls")
            .enable_time()
            .build();
        let runtime = runtime.expect("a thread can be started");
        let waiting = Arc::new(Waiting::default());
        runtime.spawn(waiting.clone().begin_each());
        Thread {
            runtime: Some(runtime),
            waiting,
        }
    }

    /// Runs a handshake when its turn comes. Dropping the set ends it.
    pub(super) fn run<T, F>(&self, handshake: impl FnOnce() -> F + Send + 'static) -> JoinSet<io::Result<T>>
    where
        T: Send + 'static,
        F: Future<Output = io::Result<T>> + Send + 'static,
    {
        let (begin, turn) = oneshot::channel();
        let runtime = self.runtime.as_ref().expect("it runs until it is dropped");
        let mut task = JoinSet::new();
        task.spawn_on(
            async {
                match tokio::time::timeout(MAX_WAIT, turn).await {
                    // The sender is dropped only when the thread ends.
                    // In a box, so that those that wait take little memory.
                    Ok(_) => Box::pin(handshake()).await,
                    Err(_) => Err(io::Error::other("too many TLS handshakes are queued")),
                }
            }
            .in_current_span(),
            runtime.handle(),
        );
        self.waiting.lock().push(begin);
        self.waiting.more.notify_one();
        task
    }
}

impl Waiting {
    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<oneshot::Sender<()>>> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn begin_each(self: Arc<Self>) {
        loop {
            let newest = self.lock().pop();
            match newest {
                // Its client may be gone already.
                Some(begin) => {
                    let _ = begin.send(());
                    // This lets it run, and also the handshakes whose clients have answered.
                    tokio::task::yield_now().await;
                }
                None => self.more.notified().await,
            }
        }
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        // The last owner may be a task, which must not wait for a thread.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
