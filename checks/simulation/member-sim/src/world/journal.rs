//! The record of a run: the log of all processes, and a hash of everything that has happened.

use std::fmt::{self, Write};
use std::sync::Mutex;
use std::time::Duration;

use quorate_test_cluster::parts::rng::hash;
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber, span};

use super::lock;
use super::process::Process;

#[derive(Debug)]
pub struct Journal {
    began: Instant,
    hash: Mutex<u64>,
    lines: Mutex<Vec<String>>,
    /// Signaled for each line that a process logs.
    pub logged: Notify,
}

impl Journal {
    pub(super) fn new() -> Journal {
        Journal {
            began: Instant::now(),
            hash: Mutex::default(),
            lines: Mutex::default(),
            logged: Notify::new(),
        }
    }

    /// The time since the run began.
    pub fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Adds an event to the hash.
    pub fn note(&self, bytes: &[u8]) {
        let mut sum = lock(&self.hash);
        *sum = hash(*sum ^ self.now().as_millis() as u64, bytes);
    }

    pub fn log(&self, source: &str, text: &str) {
        self.note(text.as_bytes());
        lock(&self.lines).push(format!("{:8.3} {source:<8} {text}", self.now().as_secs_f64()));
    }

    pub fn mentions(&self, words: &str) -> bool {
        lock(&self.lines).iter().any(|line| line.contains(words))
    }

    /// What follows these words in the lines of this source.
    pub fn after(&self, source: &str, words: &str) -> Vec<String> {
        let lines = lock(&self.lines);
        let own = lines
            .iter()
            .filter(|line| line.split_whitespace().nth(1) == Some(source));
        own.filter_map(|line| Some(line.split_once(words)?.1.to_owned()))
            .collect()
    }

    /// When this source has logged these words, in whole milliseconds.
    pub fn times(&self, source: &str, words: &str) -> Vec<Duration> {
        let lines = lock(&self.lines);
        let times = lines
            .iter()
            .filter(|line| line.contains(words))
            .filter_map(|line| {
                let mut fields = line.split_whitespace();
                let millis = fields.next()?.replace('.', "").parse().ok()?;
                (fields.next() == Some(source)).then(|| Duration::from_millis(millis))
            });
        times.collect()
    }

    pub(super) fn take(&self) -> (u64, Vec<String>) {
        (*lock(&self.hash), std::mem::take(&mut lock(&self.lines)))
    }
}

/// Passes what a process logs to its journal.
pub(super) struct Logger;

struct Text(String);

impl Visit for Text {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let written = match field.name() {
            "message" => write!(self.0, "{value:?}"),
            name => write!(self.0, " {name}={value:?}"),
        };
        written.expect("a string takes any text");
    }
}

impl Subscriber for Logger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= Level::INFO
    }

    fn event(&self, event: &Event<'_>) {
        let Some(process) = Process::current().filter(|process| process.is_alive()) else {
            return;
        };
        let (mut text, level) = (Text(String::new()), event.metadata().level());
        event.record(&mut text);
        process
            .journal
            .log(process.name(), &format!("{level:<5} {}", text.0));
        process.journal.logged.notify_waiters();
        if *level <= Level::WARN {
            lock(&process.warnings).push((process.journal.now(), text.0));
        }
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
