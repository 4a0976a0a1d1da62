//! Prints the events of a migration, and adds remedies to its errors.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_backup::migrate::{
    Aborted, Error, Event, NoMajority, Reporter, SourceWrites, StorageProblem, Switchover,
};

use crate::client::Failure;
use crate::client::advice::with_advice;
use crate::client::progress::{Done, Progress};
use crate::logging::Stream;
use crate::{notify, output};

/// The message for a stop on request.
pub const STOPPED: &str = "Stopped before the switchover. The same command starts a new copy.";
const STOP_ETCD: &str = "Stop etcd now: it still answers reads, with stale values";

/// Formats the messages about one source cluster.
#[derive(Clone)]
pub struct Printer {
    /// The command that makes the source accept writes again.
    disarm: String,
    progress: Arc<Mutex<Progress>>,
    is_ready: Arc<AtomicBool>,
    stdout: Stream,
}

impl Printer {
    /// `endpoints` are those of the source cluster.
    pub fn new(endpoints: &[String]) -> Printer {
        let endpoints = output::shell_word(&endpoints.join(","));
        Printer {
            disarm: format!("quorate alarm disarm --endpoints {endpoints}"),
            progress: Arc::new(Mutex::new(Progress::without_waiting())),
            is_ready: Arc::default(),
            stdout: Stream::stdout(),
        }
    }

    /// Prints each event that it receives.
    pub fn reporter(&self) -> Reporter {
        let printer = self.clone();
        Arc::new(move |event| printer.event(event))
    }

    /// Whether it has received [`Event::Ready`].
    pub fn is_ready(&self) -> bool {
        self.is_ready.load(Relaxed)
    }

    fn event(&self, event: Event<'_>) {
        let text = match event {
            Event::Started => {
                return notify::tell("READY=1\nSTATUS=Copying; clients are forwarded to the source cluster");
            }
            Event::Downloading { received, total } => return self.show("saving", received, total),
            // In a file, the line that says what to do stays the last one.
            Event::Replicating { is_ready: true, .. } if !self.progress().is_on_terminal() => return,
            Event::Replicating { copied, latest, .. } => {
                return self.show("revisions copied", copied, latest);
            }
            Event::MemberUnusable(error) => {
                format!("Warning: a source member is unavailable: {}", advised(error))
            }
            Event::Learner(endpoint) => {
                format!("Warning: {endpoint} is a learner and rejects most requests.\nRemove it from --from.")
            }
            Event::MemberAvoided { endpoint, reason } => {
                format!("Warning: {endpoint} cannot serve this member's clients: {reason}")
            }
            Event::MemberRestored(endpoint) => format!("Clients are forwarded to {endpoint} again."),
            Event::OverQuota { used, quota } => format!(
                "Warning: etcd uses {}, but --quota-backend-bytes allows {}.\nThe new cluster may reject writes.",
                size(used),
                size(quota)
            ),
            Event::FoundPaused(writes) => {
                self.with_writes("An earlier switchover paused the source cluster.", writes)
            }
            Event::Retrying(error) => format!("Retrying: {}", advised(error)),
            Event::WatchRejected { endpoint, reason } => {
                format!("Retrying: {endpoint}: {}", advised(reason))
            }
            Event::Ready => {
                self.is_ready.store(true, Relaxed);
                "Ready: the copy matches the source cluster and keeps replicating its changes.".to_owned()
            }
            Event::WaitingForMajority(lacking) => no_majority(lacking),
            Event::SwitchRefused(lacking) => format!("Not switched over. {}", no_majority(lacking)),
            Event::SwitchPostponed(writes) => self.with_writes(
                "The switchover will be retried after a new compaction is copied.",
                writes,
            ),
            Event::SwitchTimedOut(writes) => self.with_writes("The switchover timed out.", writes),
        };
        self.say(&text);
    }

    /// Announces the switchover.
    pub fn switched(&self, switchover: &Switchover) {
        let paused = switchover.paused_for.map_or(String::new(), |paused| {
            format!(" Writes have been paused for {} ms.", paused.as_millis())
        });
        self.say(&format!(
            "Switched over at revision {}.{paused}\nThe source cluster now rejects writes.",
            switchover.revision()
        ));
    }

    /// Announces a final comparison that did not fit into the pause of writes.
    pub fn comparing(&self) {
        self.say("Keep etcd running until the final comparison has finished.");
    }

    /// Prints the result of the final comparison, after which etcd is no longer needed.
    pub fn compared(&self, revision: i64, result: Result<bool, Error>) {
        let result = match result {
            Ok(true) => format!("the copy matches the source cluster at revision {revision}."),
            Ok(false) => {
                format!("not possible, because the source cluster has changed since revision {revision}.")
            }
            Err(error) if error.is_unreachable() => format!("not possible: {error}"),
            Err(error) => format!(
                "FAILED: {}\n\
                 To roll back and lose all writes since the switchover, permanently stop all\n\
                 new members, then run:\n  {}\n\
                 Otherwise:",
                advised(&error),
                self.disarm
            ),
        };
        self.say(&format!("Final comparison: {result}\n{STOP_ETCD}."));
    }

    /// Prints at which endpoints etcd still runs after the switchover.
    pub fn still_running(&self, endpoints: &[&str]) {
        self.say(&match endpoints {
            [] => "etcd no longer answers at the endpoints of --from.".to_owned(),
            _ => format!("{STOP_ETCD}. It runs at {}.", endpoints.join(", ")),
        });
    }

    /// Ends a migration that has begun. A requested stop is a failure only if the source may still reject writes.
    pub fn aborted(&self, Aborted { error, writes }: Aborted) -> Result<(), Failure> {
        if matches!(
            (&error, writes),
            (
                Error::Interrupted,
                SourceWrites::Unchanged | SourceWrites::Resumed
            )
        ) {
            self.say(&self.with_writes(STOPPED, writes));
            return Ok(());
        }
        self.progress().pause();
        let failure = self.failure(error);
        Err(Failure {
            message: self.with_writes(&failure.message, writes),
            ..failure
        })
    }

    /// An error with its exit code and remedy.
    pub fn failure(&self, error: Error) -> Failure {
        match error {
            Error::PausedByAnother => Failure::refused(format!(
                "{error}\nIf no new member is in use, resume writes with this command and try again:\n  {}",
                self.disarm
            )),
            error => error.into(),
        }
    }

    /// Appends the state of the source's writes to a message.
    pub fn with_writes(&self, text: &str, writes: SourceWrites) -> String {
        let disarm = &self.disarm;
        match writes {
            SourceWrites::Unchanged => text.to_owned(),
            SourceWrites::Resumed => format!("{text}\nThe source cluster accepts writes again."),
            SourceWrites::LeftPaused => format!(
                "{text}\n\
                 The source cluster rejects writes once a switchover has begun. The same\n\
                 command continues the switchover. To roll back instead, permanently stop all\n\
                 new members, then run:\n  {disarm}"
            ),
            SourceWrites::ResumeFailed => {
                format!(
                    "{text}\nThe source cluster may reject writes until this command succeeds:\n  {disarm}"
                )
            }
        }
    }

    fn show(&self, what: &str, done: u64, all: u64) {
        self.progress().show(what, Some(Done { done, all }));
    }

    /// Prints a line.
    pub fn say(&self, text: &str) {
        self.progress().pause();
        say(&self.stdout, text);
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An error that is only reported, with the advice that a fatal one would get.
fn advised(error: &dyn std::fmt::Display) -> String {
    with_advice(&error.to_string())
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let with_remedy = |remedy: &str| Failure::refused(format!("{error}\n{remedy}"));
        match error {
            Error::Request(error) => error.into(),
            Error::NotRoot(cause) => {
                let cause = Failure::from(*cause);
                Failure {
                    message: format!(
                        "the migration requires a user with the root role (--user): {}",
                        cause.message
                    ),
                    ..cause
                }
            }
            Error::Storage {
                data_dir,
                existing,
                problem: StorageProblem::NoSpace { free, needed },
            } => Failure::refused(format!(
                "cannot create the data directory {}: {} has {} of free space, but at least {} is required",
                data_dir.display(),
                existing.display(),
                size(free),
                size(needed)
            )),
            Error::SourceIsQuorate => with_remedy(
                "To move it without downtime, add the new members with `quorate member add`\nand remove the old ones.",
            ),
            Error::NoValidCertificate { .. } => with_remedy(
                "Until the switchover, clients see etcd's certificate. Reissue it with the hosts of\n\
                 --advertise-client-urls, or advertise a host for which it is valid. With one\n\
                 certificate per host, run this command on an etcd member's host, with other ports.",
            ),
            Error::StaleDataDir => with_remedy(
                "To make a new copy, remove the directory. To use it as it is, run\n`quorate serve`.",
            ),
            Error::Compacted | Error::AuthChanged => {
                with_remedy("Run this command again to make a new copy.")
            }
            _ if error.is_unreachable() => Failure::unreachable(error.to_string()),
            _ => Failure::refused(error.to_string()),
        }
    }
}

fn no_majority(lacking: &NoMajority) -> String {
    let absent = lacking
        .absent
        .iter()
        .map(|peer| format!("\n  {} at {}", peer.name, peer.urls.join(",")));
    format!(
        "New members ready: {} of {}; a switchover requires {}.\nNot ready or unreachable:{}",
        lacking.members - lacking.absent.len(),
        lacking.members,
        lacking.required,
        absent.collect::<String>()
    )
}

fn size(bytes: u64) -> String {
    output::size(i64::try_from(bytes).unwrap_or(i64::MAX))
}

/// Prints a line. A reader that has stopped must not prolong the pause of writes.
pub fn say(stream: &Stream, text: &str) {
    stream.print(&(output::readable_lines(text.as_bytes()) + "\n"));
}
