//! Writes the server's log: one line per event, as JSON like etcd's log or as text for people.
//!
//! The libraries only emit `tracing` events. This module decides level and format. The thread that logs never waits for
//! an [`output`]: each has a [`queue`] and a thread of its own.

mod output;
mod queue;
mod rotation;
mod stream;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::BTreeSet;
use std::fmt::{self, Write as _};
use std::io::Write as _;
use std::panic::PanicHookInfo;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use chrono::{DateTime, SecondsFormat, Utc};
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use crate::flags::{Program, Values};
use crate::output::{readable, readable_json};
use output::Output;
use queue::Queue;
use rotation::Rotation;
pub use stream::Stream;

/// How long the end of the process waits for the last lines.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a panic waits for its message to be written, because the process may abort next.
const PANIC_TIMEOUT: Duration = Duration::from_millis(200);

/// The format of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// `{"level":"info","ts":"…","msg":"…",…}`
    Json,
    /// The same with etcd's key `caller`, the place in the source.
    JsonWithCaller,
    /// Time, level, message and `key=value`, separated by tabs.
    Console,
}

fn open(values: &Values) -> Result<(BTreeSet<&str>, Vec<Output>), String> {
    let (rotation, names) = (Rotation::of(values)?, output_names(values.get("log-outputs"))?);
    let open =
        |name: &&str| Output::open(name, rotation).map_err(|error| format!("--log-outputs={name}: {error}"));
    let outputs = names.iter().map(open).collect::<Result<_, _>>()?;
    Ok((names, outputs))
}

/// Fails if [`start`] would.
pub fn check(values: &Values) -> Result<(), String> {
    open(values).map(drop)
}

/// Starts logging as the flags say. An error names the flag.
pub fn start(values: &Values) -> Result<(), String> {
    let level = match values.get("log-level") {
        "debug" => LevelFilter::DEBUG,
        "info" => LevelFilter::INFO,
        "warn" => LevelFilter::WARN,
        _ => LevelFilter::ERROR,
    };
    let (names, outputs) = open(values)?;
    let is_rotated = outputs.iter().any(Output::is_rotated);
    let json = match values.program {
        Program::Quorate => Format::Json,
        Program::Etcd => Format::JsonWithCaller,
    };
    let is_for_people = values.program == Program::Quorate && outputs.iter().all(Output::is_terminal);
    let format = match values.get("log-format") {
        _ if !values.is_set("log-format") && is_for_people => Format::Console,
        "json" => json,
        _ => Format::Console,
    };
    let stderr_at = names.iter().position(|name| *name == "stderr");
    let lines =
        Lines::start(format, outputs, stderr_at).map_err(|error| format!("cannot start the log: {error}"))?;
    let stderr = lines.stderr.clone();
    tracing::subscriber::set_global_default(subscriber(lines, level)).map_err(|error| error.to_string())?;
    std::panic::set_hook(Box::new(move |panic| {
        stderr.push(describe(panic).into());
        stderr.flush(Instant::now() + PANIC_TIMEOUT);
    }));
    let rotates = values.is_true("enable-log-rotation");
    if rotates && !is_rotated {
        tracing::warn!(
            "--enable-log-rotation has no effect: --log-outputs must name a regular file, and not a link"
        );
    } else if !rotates && values.is_set("log-rotation-config-json") {
        tracing::warn!("--log-rotation-config-json has no effect without --enable-log-rotation");
    }
    Ok(())
}

/// The standard library's message. Its own hook would wait for standard error without a limit.
fn describe(panic: &PanicHookInfo<'_>) -> String {
    let (thread, backtrace) = (std::thread::current(), Backtrace::capture());
    let text = format!("thread '{}' {panic}\n", thread.name().unwrap_or("<unnamed>"));
    match backtrace.status() {
        BacktraceStatus::Captured => format!("{text}{backtrace}"),
        _ => text,
    }
}

/// Returns `None` if logging has not been started.
fn with_lines<T>(look: impl Fn(&Lines) -> T) -> Option<T> {
    tracing::dispatcher::get_default(|dispatch| dispatch.downcast_ref().map(&look))
}

/// Prints a line on standard error. While logging runs, the line follows those that are queued, and this does not wait.
pub fn print_error(text: &str) {
    if with_lines(|lines| lines.stderr.push(format!("{text}\n").into())).is_none() {
        // The exit code still tells, if this cannot be written.
        let _ = writeln!(std::io::stderr(), "{text}");
    }
}

/// Waits a short time for the queued lines to be written. Call this before the process ends.
pub fn flush() {
    let deadline = Instant::now() + EXIT_TIMEOUT;
    with_lines(|lines| {
        let queues = lines.queues.iter().chain([&lines.stderr]);
        queues.for_each(|queue| _ = queue.flush(deadline));
    });
}

/// Counts the lines that an output has not received.
pub fn dropped_lines() -> Arc<AtomicU64> {
    with_lines(|lines| lines.dropped.clone()).unwrap_or_default()
}

/// Spans are disabled. Lines do not show them, and entering one costs time on the path of every request.
fn subscriber(lines: Lines, level: LevelFilter) -> impl Subscriber + Send + Sync {
    let filter = filter_fn(move |metadata| !metadata.is_span() && *metadata.level() <= level);
    tracing_subscriber::registry()
        .with(lines)
        .with(filter.with_max_level_hint(level))
}

/// The distinct outputs in `--log-outputs`.
fn output_names(names: &str) -> Result<BTreeSet<&str>, String> {
    // These mean standard error, which systemd passes on to its journal. Each line should be there once.
    let one_name = |name| match name {
        "default" | "systemd/journal" => Ok("stderr"),
        "" => Err("--log-outputs must not be empty".to_owned()),
        name => Ok(name),
    };
    names.split(',').map(str::trim).map(one_name).collect()
}

struct Lines {
    format: Format,
    queues: Vec<Arc<Queue>>,
    /// Panics and the final error go here, even if the log does not.
    stderr: Arc<Queue>,
    dropped: Arc<AtomicU64>,
}

impl Lines {
    /// `stderr_at` is the position of standard error among the outputs.
    fn start(format: Format, outputs: Vec<Output>, stderr_at: Option<usize>) -> std::io::Result<Lines> {
        let dropped = Arc::<AtomicU64>::default();
        let notice = move |count: u64, cause: String| {
            let fields = Fields {
                message: "log lines were dropped".to_owned(),
                rest: Map::from_iter([
                    ("count".to_owned(), count.into()),
                    ("cause".to_owned(), cause.into()),
                ]),
            };
            line(format, now(), Level::WARN, &caller(file!(), line!()), fields)
        };
        let start = |output| Queue::start(output, notice, dropped.clone());
        let queues = outputs.into_iter().map(start).collect::<Result<Vec<_>, _>>()?;
        let stderr = match stderr_at {
            Some(at) => queues[at].clone(),
            None => start(Output::open("stderr", None)?)?,
        };
        Ok(Lines {
            format,
            queues,
            stderr,
            dropped,
        })
    }
}

fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

impl<S: Subscriber> Layer<S> for Lines {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let metadata = event.metadata();
        let caller = caller(
            metadata.file().unwrap_or_default(),
            metadata.line().unwrap_or_default(),
        );
        let line = Arc::<str>::from(line(self.format, now(), *metadata.level(), &caller, fields));
        self.queues.iter().for_each(|queue| queue.push(line.clone()));
    }
}

/// The message and the other fields of an event.
#[derive(Default)]
struct Fields {
    message: String,
    rest: Map<String, Value>,
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            self.message = value.to_owned();
        } else {
            self.rest.insert(field.name().to_owned(), Value::from(value));
        }
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.rest.insert(field.name().to_owned(), Value::from(value));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.rest.insert(field.name().to_owned(), Value::from(value));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.rest.insert(field.name().to_owned(), Value::from(value));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.rest.insert(field.name().to_owned(), Value::from(value));
    }
}

/// A place in the source as etcd writes it: the file after its directory or crate, and the line.
fn caller(file: &str, line: u32) -> String {
    let mut names: Vec<&str> = file.rsplit('/').filter(|name| *name != "src").take(2).collect();
    names.reverse();
    format!("{}:{line}", names.join("/"))
}

fn line(format: Format, at: Duration, level: Level, caller: &str, fields: Fields) -> String {
    let name = match level {
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        _ => "debug",
    };
    match format {
        Format::Json | Format::JsonWithCaller => {
            // These are written by hand, because a JSON map would sort them after the event's own fields.
            let mut out = format!("{{\"level\":\"{name}\",\"ts\":\"{}\"", timestamp(at));
            if format == Format::JsonWithCaller {
                let _ = write!(out, ",\"caller\":{}", Value::from(caller));
            }
            let _ = write!(out, ",\"msg\":{}", Value::from(fields.message));
            for (key, value) in fields.rest {
                let _ = write!(out, ",{}:{value}", Value::from(key));
            }
            readable_json(&out) + "}\n"
        }
        Format::Console => {
            let message = readable(fields.message.replace('\n', " ").as_bytes());
            let mut out = format!("{}\t{name}\t{message}", timestamp(at));
            for (key, value) in fields.rest {
                match value.as_str() {
                    Some(text) if !text.is_empty() && !text.contains([' ', '"', '=', '\n']) => {
                        let _ = write!(out, "\t{key}={}", readable(text.as_bytes()));
                    }
                    _ => {
                        let _ = write!(out, "\t{key}={}", readable_json(&value.to_string()));
                    }
                }
            }
            out + "\n"
        }
    }
}

/// RFC 3339 in UTC with microseconds.
fn timestamp(since_epoch: Duration) -> String {
    DateTime::<Utc>::from(UNIX_EPOCH + since_epoch).to_rfc3339_opts(SecondsFormat::Micros, true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_have_the_right_date() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00.000000Z"),
            (951_782_400, "2000-02-29T00:00:00.000000Z"),
            (4_107_542_399, "2100-02-28T23:59:59.000000Z"),
            (4_107_542_400, "2100-03-01T00:00:00.000000Z"),
            (1_735_689_599, "2024-12-31T23:59:59.000000Z"),
        ] {
            assert_eq!(timestamp(Duration::from_secs(seconds)), text);
        }
    }

    #[test]
    fn a_line_is_json_or_text() {
        let fields = || Fields {
            message: "leader \"n1\"".to_owned(),
            rest: Map::from_iter([
                ("term".to_owned(), Value::from(7)),
                ("why".to_owned(), Value::from("timed out")),
            ]),
        };
        let at = Duration::from_micros(5);
        assert_eq!(
            line(Format::Json, at, Level::INFO, "", fields()),
            "{\"level\":\"info\",\"ts\":\"1970-01-01T00:00:00.000005Z\",\"msg\":\"leader \\\"n1\\\"\",\"term\":7,\
             \"why\":\"timed out\"}\n"
        );
        assert_eq!(
            line(Format::Console, at, Level::WARN, "", fields()),
            "1970-01-01T00:00:00.000005Z\twarn\tleader \"n1\"\tterm=7\twhy=\"timed out\"\n"
        );
    }

    #[test]
    fn control_characters_do_not_reach_the_log() {
        let name = "a\x1b[31m\r\u{9b}\u{202e}";
        for format in [Format::Json, Format::Console] {
            let fields = Fields {
                message: format!("{name}\n"),
                rest: Map::from_iter([
                    ("bare".to_owned(), Value::from(name)),
                    ("quoted".to_owned(), Value::from(format!("{name} b"))),
                ]),
            };
            let line = line(format, Duration::ZERO, Level::INFO, "", fields);
            let is_text = |c: char| c.is_ascii_graphic() || c == ' ' || c == '\t';
            assert!(line.trim_end().chars().all(is_text), "{line:?}");
        }
    }

    #[test]
    fn started_as_etcd_a_line_says_where_it_comes_from() {
        let at = caller("crates/server/src/http/mod.rs", 7);
        assert_eq!(
            (at.as_str(), caller("crates/server/src/hub.rs", 1)),
            ("http/mod.rs:7", "server/hub.rs:1".into())
        );
        let fields = Fields {
            message: "x".to_owned(),
            ..Fields::default()
        };
        assert_eq!(
            line(Format::JsonWithCaller, Duration::ZERO, Level::INFO, &at, fields),
            "{\"level\":\"info\",\"ts\":\"1970-01-01T00:00:00.000000Z\",\"caller\":\"http/mod.rs:7\",\"msg\":\"x\"}\n"
        );
    }

    #[test]
    fn spans_are_disabled_and_events_are_filtered_by_level() {
        let dir = quorate_testkit::TempDir::new();
        let path = dir.path().join("log");
        let output = Output::open(path.to_str().unwrap(), None).unwrap();
        let lines = Lines::start(Format::Console, vec![output], None).unwrap();
        let queue = lines.queues[0].clone();
        tracing::subscriber::with_default(subscriber(lines, LevelFilter::INFO), || {
            let span = tracing::error_span!("node", id = 1);
            assert!(span.is_disabled());
            let _entered = span.enter();
            tracing::debug!("hidden");
            tracing::info!(term = 2, "shown");
        });
        queue.flush(Instant::now() + Duration::from_secs(120));
        let line = std::fs::read_to_string(path).unwrap();
        assert_eq!(line.lines().count(), 1, "{line}");
        assert!(line.ends_with("\tinfo\tshown\tterm=2\n"), "{line}");
    }

    #[test]
    fn values_of_etcd_are_taken() {
        for level in ["dpanic", "panic", "fatal"] {
            let values = Values::parse([format!("--log-level={level}")], []);
            assert!(values.is_ok(), "{level}");
        }
        let outputs = output_names("default,systemd/journal,stderr");
        assert!(outputs.is_ok_and(|outputs| outputs.len() == 1), "standard error");
    }

    #[test]
    fn wrong_values_are_named() {
        let error = |args: &[&str]| {
            start(&Values::parse(args.iter().map(|s| (*s).to_owned()), []).unwrap()).unwrap_err()
        };
        assert!(error(&["--log-outputs=stdout,"]).contains("must not be empty"));
        assert!(error(&["--log-outputs=/no/such/dir/x"]).starts_with("--log-outputs=/no/such/dir/x: "));
    }
}
