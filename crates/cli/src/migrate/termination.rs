//! Handles SIGTERM and SIGINT until the server does. As for the server, a requested stop is not a failure. Every
//! phase needs a handler, because the kernel discards these signals for a container's first process otherwise.

use std::io;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::FutureExt;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::report::{STOPPED, say};
use crate::logging::Stream;

/// The signals that have arrived since it was created.
pub struct Termination {
    signals: Rc<tokio::sync::Mutex<Signals>>,
    reaction: Arc<Mutex<Reaction>>,
}

/// What a signal does.
enum Reaction {
    Succeed,
    /// An earlier run has paused the source. The text says what to do about that.
    Fail(String),
    /// This run may have paused the source, so the process must not simply exit.
    Defer,
}

impl Termination {
    /// From now on, a signal makes the process exit. The current runtime must have a thread of its own.
    pub fn new() -> io::Result<Termination> {
        let termination = Termination {
            signals: Rc::new(Signals::new()?.into()),
            reaction: Arc::new(Mutex::new(Reaction::Succeed)),
        };
        let (mut signals, reaction) = (Signals::new()?, termination.reaction.clone());
        let (stdout, stderr) = (Stream::stdout(), Stream::stderr());
        tokio::spawn(async move {
            signals.next().await;
            // The next run deletes the partial copy.
            match &*reaction.lock().unwrap_or_else(PoisonError::into_inner) {
                Reaction::Succeed => {
                    say(&stdout, STOPPED);
                    std::process::exit(0);
                }
                Reaction::Fail(why) => {
                    say(&stderr, &format!("quorate: {why}"));
                    std::process::exit(1);
                }
                Reaction::Defer => {}
            }
        });
        Ok(termination)
    }

    /// From now on, a signal makes the process fail with this message.
    pub fn fail_with(&self, why: String) {
        *self.reaction.lock().unwrap_or_else(PoisonError::into_inner) = Reaction::Fail(why);
    }

    /// From now on, a signal completes the returned future instead of ending the process.
    pub fn defer(&self) -> impl Future<Output = ()> + use<> {
        *self.reaction.lock().unwrap_or_else(PoisonError::into_inner) = Reaction::Defer;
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
