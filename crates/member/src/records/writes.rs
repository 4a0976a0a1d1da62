//! The writes of background tasks to the data directory. Canceling a task does not stop its blocking work, so the
//! member waits for that before it hands the directory back to the application.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

/// Each task has one write at a time, so this is never reached.
const MAX_WRITES: u32 = 1024;
/// A disk that hangs must not keep the member from stopping.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

/// Each running write holds a permit.
#[derive(Clone, Debug)]
pub(crate) struct Writes(Arc<Semaphore>);

impl Default for Writes {
    fn default() -> Writes {
        Writes(Arc::new(Semaphore::new(MAX_WRITES as usize)))
    }
}

impl Writes {
    /// Runs `work` on a blocking thread. After [`finish`](Self::finish) has begun, this waits to be canceled instead.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let Ok(permit) = self.0.clone().try_acquire_owned() else {
            return std::future::pending().await;
        };
        quorate_env::spawn_blocking(move || {
            let _permit = permit;
            work()
        })
        .await?
    }

    /// Waits for the running writes, and allows no further ones.
    pub async fn finish(&self) {
        let all = tokio::time::timeout(FINISH_TIMEOUT, self.0.acquire_many(MAX_WRITES)).await;
        self.0.close();
        if all.is_err() {
            tracing::warn!("stopping while a write to the data directory is still running");
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// The clock stands still while blocking work runs.
    #[tokio::test(start_paused = true)]
    async fn the_end_waits_for_the_write_of_a_canceled_task_and_allows_no_other() {
        let (writes, (resume, paused)) = (Writes::default(), std::sync::mpsc::channel());
        let write = writes.run(move || paused.recv().map_err(io::Error::other));
        assert!(write.now_or_never().is_none());
        let mut finish = std::pin::pin!(writes.finish());
        assert!((&mut finish).now_or_never().is_none());
        resume.send(()).unwrap();
        finish.await;
        let late = tokio::time::timeout(FINISH_TIMEOUT, writes.run(|| Ok(())));
        assert!(late.await.is_err());
    }
}
