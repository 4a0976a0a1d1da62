//! Restarts background tasks that the server can serve without, so that a bug in one of them does not stop
//! the member.

#![allow(clippy::disallowed_types, reason = "a released signature has this type")]

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::task::JoinSet;

/// The pause before a restart. It keeps a task that panics at once from flooding the log.
const RESTART_DELAY: Duration = Duration::from_secs(5);

/// Runs a task until it returns, and starts it again whenever it panics.
pub async fn supervise<F: Future<Output = ()>>(task: &'static str, mut start: impl FnMut() -> F) {
    // The panic hook has printed the message.
    while AssertUnwindSafe(start()).catch_unwind().await.is_err() {
        tracing::error!(task, "a background task panicked: restarting it");
        tokio::time::sleep(RESTART_DELAY).await;
    }
}

/// Waits until a task panics, and returns the panic's message. Tasks that end without a panic are ignored.
pub async fn first_panic(tasks: &mut JoinSet<()>) -> String {
    loop {
        match tasks.join_next().await {
            Some(Err(error)) if error.is_panic() => return error.to_string(),
            Some(_) => {}
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn a_task_that_panics_is_restarted_until_it_returns() {
        let runs = Cell::new(0);
        let task = async || {
            runs.set(runs.get() + 1);
            assert!(runs.get() > 1, "a bug of this test");
        };
        supervise("test", &task).await;
        assert_eq!(runs.get(), 2);
    }
}
