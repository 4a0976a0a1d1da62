//! Connecting to one of several addresses, as in Happy Eyeballs (RFC 8305): the next address is tried as soon
//! as the one before fails, or takes too long. The old address of a machine that has moved often does not
//! even refuse.

use std::collections::VecDeque;
use std::future::Future;
use std::time::Duration;

use quorate_env::JoinSet;
use tracing::Instrument;

/// The next address is tried, too, when an attempt has taken this long.
const HEAD_START: Duration = Duration::from_millis(250);

/// The attempts at all addresses. Dropping it ends them.
pub struct Attempts<Address, A, T> {
    attempt: A,
    waiting: VecDeque<Address>,
    running: JoinSet<T>,
}

impl<Address, A, F, T> Attempts<Address, A, T>
where
    A: Fn(Address) -> F,
    F: Future<Output = T> + Send + 'static,
    T: Send + 'static,
{
    /// `attempt` connects to one address.
    pub fn new(addresses: Vec<Address>, attempt: A) -> Self {
        Attempts {
            attempt,
            waiting: addresses.into(),
            running: JoinSet::new(),
        }
    }

    fn begin(&mut self) {
        if let Some(address) = self.waiting.pop_front() {
            self.running.spawn((self.attempt)(address).in_current_span());
        }
    }

    /// The result of the next attempt that ends; `None` after the last. Each call starts one more attempt at
    /// once, since the caller could not use the previous result.
    pub async fn next(&mut self) -> Option<T> {
        self.begin();
        loop {
            tokio::select! {
                biased;
                ended = self.running.join_next() => return match ended? {
                    Ok(ended) => Some(ended),
                    Err(error) => match error.try_into_panic() {
                        Ok(panic) => std::panic::resume_unwind(panic),
                        // The runtime shuts down, and ends this task as well.
                        Err(_) => std::future::pending().await,
                    },
                },
                () = tokio::time::sleep(HEAD_START), if !self.waiting.is_empty() => self.begin(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_address_that_does_not_answer_delays_no_other() {
        let addresses = ["silent", "gone", "silent", "there"].map(str::to_owned);
        let mut attempts = Attempts::new(addresses.into(), |address| async move {
            if address == "silent" {
                std::future::pending::<()>().await;
            }
            address
        });
        assert_eq!(attempts.next().await.as_deref(), Some("gone"));
        assert_eq!(attempts.next().await.as_deref(), Some("there"));
    }

    #[tokio::test]
    async fn the_result_of_every_address_is_returned() {
        let mut attempts = Attempts::new(vec!["a".to_owned(), "b".to_owned()], |address| async { address });
        let mut ended = Vec::new();
        while let Some(address) = attempts.next().await {
            ended.push(address);
        }
        ended.sort();
        assert_eq!(ended, ["a", "b"]);
    }
}
