//! A store with conditional writes, for a witness. A write is under way from the moment it is sent, so it
//! takes effect even if its sender has given up or died.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use quorate::{WitnessRequest, WitnessStore};
use quorate_test_cluster::parts::rng::Rng;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Journal, lock};

/// How the store behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// A request takes this many milliseconds each way.
    Steady(u64),
    /// Requests and replies are lost, or take up to several election timeouts.
    Erratic,
    /// Requests are never answered.
    Silent,
    /// Writes are refused, as at a quota.
    ReadOnly,
    /// Reads find nothing and writes fail, as behind a proxy that has lost its server. The objects are intact.
    Hidden,
    /// Every write succeeds.
    #[cfg(test)]
    Unconditional,
}

pub struct Bucket {
    journal: Arc<Journal>,
    state: Mutex<State>,
}

struct State {
    rng: Rng,
    condition: Condition,
    /// By their locations.
    objects: BTreeMap<String, Bytes>,
    /// By their arrival and their number.
    writes: BTreeMap<(Instant, u64), Write>,
    requests: u64,
}

struct Write {
    location: String,
    expected: Option<String>,
    content: Bytes,
    has_succeeded: Arc<OnceLock<bool>>,
}

/// A version is named after its content, as in S3.
fn version(content: &Bytes) -> String {
    String::from_utf8_lossy(content).into_owned()
}

impl State {
    /// The time that a message takes, or `None` if it is lost.
    fn delay(&mut self) -> Option<Duration> {
        let millis = match self.condition {
            Condition::Steady(millis) => millis,
            Condition::ReadOnly | Condition::Hidden => 10,
            Condition::Erratic if !self.rng.chance(150_000) => self.rng.log_within(1..8000),
            Condition::Erratic | Condition::Silent => return None,
            #[cfg(test)]
            Condition::Unconditional => 1,
        };
        Some(Duration::from_millis(millis))
    }
}

impl Bucket {
    /// A round trip takes 20 ms.
    pub const HEALTHY: Condition = Condition::Steady(10);
    /// The location of the witness.
    pub const RECORD: &str = "bucket";

    pub(super) fn new(rng: Rng, journal: Arc<Journal>) -> Bucket {
        let state = Mutex::new(State {
            rng,
            condition: Bucket::HEALTHY,
            objects: BTreeMap::new(),
            writes: BTreeMap::new(),
            requests: 0,
        });
        Bucket { journal, state }
    }

    pub fn set(&self, condition: Condition) {
        self.journal
            .log("fault", &format!("the witness's store is {condition:?}"));
        lock(&self.state).condition = condition;
    }

    pub fn condition(&self) -> Condition {
        lock(&self.state).condition
    }

    /// The witness's record.
    pub fn content(&self) -> Option<Bytes> {
        self.object(Bucket::RECORD)
    }

    /// An object after all writes that have arrived.
    fn object(&self, location: &str) -> Option<Bytes> {
        let state = &mut *lock(&self.state);
        while let Some(first) = state
            .writes
            .first_entry()
            .filter(|it| it.key().0 <= Instant::now())
        {
            let write = first.remove();
            let holds = write.expected == state.objects.get(&write.location).map(version);
            #[cfg(test)]
            let holds = holds || state.condition == Condition::Unconditional;
            write.has_succeeded.get_or_init(|| holds);
            if holds {
                self.journal.note(&write.content);
                state.objects.insert(write.location, write.content);
            }
        }
        state.objects.get(location).cloned()
    }

    /// Replaces or deletes the record, as its owner could.
    pub fn replace(&self, content: Option<Bytes>) {
        self.content();
        self.journal
            .log("fault", &format!("the witness's record becomes {content:?}"));
        let objects = &mut lock(&self.state).objects;
        objects.remove(Bucket::RECORD);
        objects.extend(content.map(|it| (Bucket::RECORD.into(), it)));
    }

    #[cfg(test)]
    pub fn requests(&self) -> u64 {
        lock(&self.state).requests
    }

    /// `answer` gets the object at the moment when the request arrives.
    fn request<T: Send + 'static>(
        self: &Arc<Self>,
        location: &str,
        write: Option<Write>,
        answer: impl FnOnce(Option<Bytes>) -> T + Send + 'static,
    ) -> WitnessRequest<T> {
        let (bucket, state) = (self.clone(), &mut *lock(&self.state));
        state.requests += 1;
        let (arrival, back) = (state.delay().map(|delay| Instant::now() + delay), state.delay());
        // A broken connection gives an error before the request has arrived.
        let is_reset = state.condition == Condition::Erratic && state.rng.chance(150_000);
        let (location, is_hidden) = (location.to_owned(), state.condition == Condition::Hidden);
        let is_refused = write.is_some() && (is_hidden || state.condition == Condition::ReadOnly);
        if let Some((arrival, write)) = arrival.zip(write).filter(|_| !is_refused) {
            state.writes.insert((arrival, state.requests), write);
        }
        Box::pin(async move {
            if is_reset {
                return Err(ErrorKind::ConnectionReset.into());
            }
            let Some((arrival, back)) = arrival.zip(back) else {
                return std::future::pending().await;
            };
            sleep_until(arrival).await;
            if is_refused {
                return Err(ErrorKind::PermissionDenied.into());
            }
            let answer = answer(bucket.object(&location).filter(|_| !is_hidden));
            sleep(back).await;
            Ok(answer)
        })
    }
}

/// A process's way to a [`Bucket`].
#[derive(Clone)]
pub struct Access(pub Arc<Bucket>);

impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("bucket")
    }
}

impl WitnessStore for Access {
    fn read(&self, location: &str) -> WitnessRequest<Option<(Bytes, String)>> {
        self.0.request(location, None, |content| {
            content.map(|it| (it.clone(), version(&it)))
        })
    }

    fn write(
        &self,
        location: &str,
        expected: Option<&str>,
        content: Bytes,
    ) -> WitnessRequest<Option<String>> {
        let (written, has_succeeded) = (version(&content), Arc::new(OnceLock::new()));
        let write = Write {
            location: location.to_owned(),
            expected: expected.map(str::to_owned),
            content,
            has_succeeded: has_succeeded.clone(),
        };
        self.0.request(location, Some(write), move |_| {
            has_succeeded.get().expect("it has arrived").then_some(written)
        })
    }
}
