//! Handles SIGTERM and SIGINT until the server does. As for the server, a requested stop is not a failure. Every
//! phase needs a handler, because the kernel discards these signals for a container's first process otherwise.

use std::io;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::FutureExt;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::report::{STOPPED, say};

/// The signals that have arrived since it was created.
pub struct Termination {
    signals: Rc<tokio::sync::Mutex<Signals>>,
    /// Whether the migration may have paused the source, so that the process must not simply exit.
    is_deferred: Arc<Mutex<bool>>,
}

impl Termination {
    /// From now on, a signal makes the process exit. The current runtime must have a thread of its own.
    pub fn new() -> io::Result<Termination> {
        let termination = Termination {
            signals: Rc::new(Signals::new()?.into()),
            is_deferred: Arc::default(),
        };
        let (mut signals, is_deferred) = (Signals::new()?, termination.is_deferred.clone());
        tokio::spawn(async move {
            signals.next().await;
            let is_deferred = is_deferred.lock().unwrap_or_else(PoisonError::into_inner);
            if !*is_deferred {
                say(STOPPED);
                // The next run deletes the partial copy.
                std::process::exit(0);
            }
        });
        Ok(termination)
    }

    /// From now on, a signal completes the returned future instead of ending the process.
    pub fn defer(&self) -> impl Future<Output = ()> + use<> {
        *self.is_deferred.lock().unwrap_or_else(PoisonError::into_inner) = true;
        let signals = self.signals.clone();
        async move { signals.lock().await.next().await }
    }

    /// Whether a signal has arrived that no future of [`defer`](Termination::defer) has reported.
    pub fn is_pending(&self) -> bool {
        self.defer().now_or_never().is_some()
    }
}

struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> io::Result<Signals> {
        Ok(Signals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}
