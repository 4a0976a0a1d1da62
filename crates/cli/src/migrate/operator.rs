//! The operator of a migration: Enter, SIGUSR1 or a file requests the switchover, and a termination signal aborts.

use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

use quorate_backup::migrate::{Operator, PeerListeners};
use quorate_server::Address;
use rustix::process::getpgrp;
use rustix::termios::{QueueSelector, tcflush, tcgetpgrp};
use tokio::signal::unix::{Signal, SignalKind};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::report::say;
use super::termination::Termination;
use crate::client::Failure;
use crate::logging::Stream;
use crate::serve;

/// How often the file that requests the switchover is checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The file still exists after a switchover has failed. Each attempt pauses writes, so the next one waits.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// The terminal and the signals of this process.
pub struct Terminal<'a> {
    termination: &'a Termination,
    stdout: Stream,
    usr1: Signal,
    enter: Option<mpsc::Receiver<()>>,
    file: Option<PathBuf>,
    next_poll: Instant,
    /// Where the new member will listen for the others.
    peer_addresses: Vec<Address>,
}

impl<'a> Terminal<'a> {
    /// From now on SIGUSR1 does not end the process. This needs a runtime.
    pub fn new(
        termination: &'a Termination,
        peer_addresses: Vec<Address>,
        file: Option<PathBuf>,
    ) -> Result<Terminal<'a>, Failure> {
        let usr1 = signal(SignalKind::user_defined1());
        Ok(Terminal {
            termination,
            stdout: Stream::stdout(),
            usr1: usr1.map_err(|error| Failure::refused(error.to_string()))?,
            enter: None,
            file,
            next_poll: Instant::now(),
            peer_addresses,
        })
    }
}

impl Operator for Terminal<'_> {
    fn prompt(&mut self) -> io::Result<()> {
        self.usr1 = signal(SignalKind::user_defined1())?;
        let enter = self.enter.get_or_insert_with(lines);
        while enter.try_recv().is_ok() {}
        let process = std::process::id();
        say(
            &self.stdout,
            &match &self.file {
                Some(file) => format!("The switchover begins once {} exists.", file.display()),
                None => format!("To switch over, press Enter or run: kill -USR1 {process}"),
            },
        );
        Ok(())
    }

    fn switch_requested(&mut self) -> Pin<Box<dyn Future<Output = ()> + '_>> {
        Box::pin(async {
            let pressed = async {
                match &mut self.enter {
                    Some(enter) => enter.recv().await,
                    None => None,
                }
            };
            let created = async {
                loop {
                    sleep_until(self.next_poll).await;
                    let exists = self.file.as_ref().is_some_and(|file| file.exists());
                    self.next_poll = Instant::now() + if exists { RETRY_AFTER } else { POLL_INTERVAL };
                    if exists {
                        return;
                    }
                }
            };
            tokio::select! {
                () = created => {}
                Some(()) = pressed => {}
                _ = self.usr1.recv() => {}
            }
        })
    }

    fn interrupted(&self) -> Pin<Box<dyn Future<Output = io::Result<()>>>> {
        let terminated = self.termination.defer();
        Box::pin(async {
            // From now on SIGHUP does not end the process by itself: a server goes on when its terminal is closed.
            let mut hangup = signal(SignalKind::hangup())?;
            tokio::select! {
                () = terminated => Ok(()),
                _ = hangup.recv() => Err(io::Error::other("interrupted by SIGHUP")),
            }
        })
    }

    fn listen_for_peers(&self) -> io::Result<PeerListeners> {
        serve::bind(&self.peer_addresses).map_err(|failure| io::Error::other(failure.message))
    }
}

/// The lines that are typed at the terminal, if there is one.
fn lines() -> mpsc::Receiver<()> {
    let (pressed, enter) = mpsc::channel(1);
    // The kernel stops a process in the background that reads from its terminal.
    if tcgetpgrp(io::stdin()).is_ok_and(|group| group == getpgrp()) {
        let _ = tcflush(io::stdin(), QueueSelector::IFlush);
        // Only a blocking read can wait for a terminal. The thread may stay when this process becomes the
        // server.
        std::thread::spawn(move || {
            let next = || io::stdin().read_line(&mut String::new());
            while next().is_ok_and(|read| read > 0) && !pressed.is_closed() {
                // One request that has not been taken yet is enough.
                let _ = pressed.try_send(());
            }
        });
    }
    enter
}

fn signal(kind: SignalKind) -> io::Result<Signal> {
    let signal = tokio::signal::unix::signal(kind);
    signal.map_err(|error| io::Error::other(format!("cannot handle signals: {error}")))
}
