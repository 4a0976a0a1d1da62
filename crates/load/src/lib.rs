//! A load generator for any server of the etcd v3 API. `quorate bench` and `quorate check` are its command line.
//! Describe a [`Load`] and a [`Pace`], and call [`measure`]. This file has the phases of a run.
//!
//! This crate is internal to Quorate, and may change in any release.
//!
//! | what | where |
//! | --- | --- |
//! | the threads, and the clients on them | `worker`, `client` |
//! | when an operation is due | `pace`, `timer` |
//! | what an operation does, and its requests | `job`, [`kubernetes`], `work` |
//! | connections, gRPC on them, the token | `link`, `wire`, `access` |
//! | watchers | `watch`, `scan` |
//! | results | `tally` |

mod access;
mod client;
mod job;
pub mod kubernetes;
mod link;
mod pace;
mod scan;
mod tally;
mod timer;
mod watch;
mod wire;
mod work;
mod worker;

use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use client::Run;
pub use hdrhistogram::Histogram;
pub use pace::Pace;
pub use tally::{Events, Gap, Tally};
pub use work::{KeySpace, Kind};
use worker::Workers;
pub use worker::{Load, Outcome};

/// The smallest [`Load::value_size`] for [`Kind::Watched`], whose values begin with a timestamp.
pub const MIN_WATCHED_VALUE_SIZE: usize = work::Stamp::SIZE;

/// Why a run has no usable result.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A worker thread could not be started.
    #[error("cannot start a thread: {0}")]
    Spawn(io::Error),
    /// A worker could not connect, authenticate or open its watches.
    #[error("cannot connect to any endpoint: {0}")]
    Connect(String),
    /// A worker failed during the run.
    #[error("{0}")]
    Worker(String),
    /// The run was interrupted before the measurement began.
    #[error("interrupted during the warm-up: nothing was measured")]
    Interrupted,
    /// Every operation failed, most often with this message.
    #[error("no operation succeeded: {0}")]
    AllFailed(String),
    /// No operation succeeded or failed.
    #[error("no operation completed")]
    NoneCompleted,
    /// The load has watchers, and they received nothing.
    #[error("no watcher received an event")]
    NoEvents,
    /// [`kubernetes::fill`] is incomplete, for this reason.
    #[error("cannot write all initial objects: {0}")]
    Fill(String),
}

/// Receives the progress of a run, and can end it early.
pub trait Observer {
    /// Called five times a second while operations are running.
    fn progress(&self, progress: Progress);

    /// Completes when the current phase is to stop.
    fn interrupted(&self) -> impl Future<Output = ()>;
}

/// How far the current phase of a run is.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// The kind of the operations.
    pub kind: Kind,
    /// Whether this phase is the warm-up.
    pub is_warm_up: bool,
    /// The limits of this phase.
    pub pace: Pace,
    /// Operations begun in this phase.
    pub begun: u64,
    /// Time since the start of this phase.
    pub elapsed: Duration,
}

/// Connects, runs `warm_up` operations that do not count, and measures.
pub async fn measure(
    load: &Load,
    warm_up: u64,
    pace: Pace,
    observer: &impl Observer,
) -> Result<Outcome, Error> {
    let mut workers = Workers::start(load).await?;
    let run_id = run_id();
    let progress = |run: &Run, is_warm_up| Progress {
        kind: load.kind,
        is_warm_up,
        pace: run.pace,
        begun: run.begun(),
        elapsed: run.start.elapsed(),
    };
    if warm_up > 0 {
        let interrupt = observer.interrupted();
        let show = |run: &Run| observer.progress(progress(run, true));
        let mut outcome = workers
            .run(Pace::unpaced(warm_up), run_id, show, interrupt)
            .await?;
        if outcome.interrupted {
            return Err(Error::Interrupted);
        }
        if load.watchers > 0 {
            // Events of the warm-up do not count, and must not delay those that do.
            workers.drain(&mut outcome).await?;
        }
    }
    let interrupt = observer.interrupted();
    let show = |run: &Run| observer.progress(progress(run, false));
    let mut outcome = workers.run(pace, run_id.wrapping_add(1), show, interrupt).await?;
    if load.watchers > 0 && !outcome.interrupted {
        workers.drain(&mut outcome).await?;
    }
    workers.stop();
    Ok(outcome)
}

/// A number that distinguishes the writes of this run from all others.
pub fn run_id() -> u64 {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    (since_1970.as_nanos() as u64).rotate_left(16) ^ u64::from(std::process::id())
}

impl Outcome {
    /// Fails if no operation succeeded, or if there are watchers and none received anything.
    pub fn verify(&self, load: &Load) -> Result<(), Error> {
        if self.tally.succeeded() == 0 {
            let most = self.tally.errors.iter().max_by_key(|(_, count)| **count);
            return Err(most.map_or(Error::NoneCompleted, |(message, _)| {
                Error::AllFailed(message.clone())
            }));
        }
        if load.watchers > 0 && self.tally.events.latency.is_empty() {
            return Err(Error::NoEvents);
        }
        Ok(())
    }
}
