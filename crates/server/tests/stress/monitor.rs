//! Observes all threads of the process. A panic, even one that is caught, or a logged error ends the test at once.
//! Coverage marks are counted, and threads sometimes pause at them.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{Debug, Display};
use std::io::Write;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tracing::field::Field;
use tracing::{Event, Level, Metadata, Subscriber, span};

use crate::delay::Delay;

const KEPT_LINES: usize = 40;

static SEED: AtomicU64 = AtomicU64::new(0);
static COUNTS: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());
static LOG: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub fn install() {
    std::panic::set_hook(Box::new(|panic| fail(panic)));
    tracing::subscriber::set_global_default(Logger).expect("the only subscriber");
    quorate_marks::observe(|mark| {
        count(mark);
        // The other crates with marks share no state between threads.
        if mark.starts_with("kv.") || mark.starts_with("member.") {
            Delay::new(SEED.load(Relaxed), mark, 2..=64).pause();
        }
    });
}

pub fn begin(seed: u64) {
    SEED.store(seed, Relaxed);
    lock(&LOG).clear();
}

pub fn count(name: &str) {
    *lock(&COUNTS).entry(name.to_owned()).or_default() += 1;
}

pub fn counts() -> BTreeMap<String, u64> {
    lock(&COUNTS).clone()
}

/// Prints past the test harness, which would lose its captured output at an exit.
pub fn say(line: impl Display) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

fn fail(why: impl Display) -> ! {
    // The lock keeps other threads from reporting the consequences.
    let log = lock(&LOG);
    log.iter().for_each(say);
    let (seed, thread) = (SEED.load(Relaxed), std::thread::current());
    say(format!(
        "seed {seed} FAILED on {}: {why}",
        thread.name().unwrap_or("a thread")
    ));
    say(format!(
        "same limits, other schedule: QUORATE_SEED={seed} cargo test --workspace --test stress"
    ));
    std::process::exit(1)
}

struct Logger;

impl Subscriber for Logger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= Level::INFO
    }

    fn event(&self, event: &Event<'_>) {
        let level = *event.metadata().level();
        let mut line = level.to_string();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            if level == Level::WARN && field.name() == "message" {
                count(&format!("warning: {value:?}"));
            }
            line += &format!(" {field}={value:?}");
        });
        if level == Level::ERROR {
            fail(line);
        }
        let mut log = lock(&LOG);
        if log.len() == KEPT_LINES {
            log.pop_front();
        }
        log.push_back(line);
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
