//! Shows the progress of long work on standard error, so that a pipe receives only the result. A terminal
//! gets a bar, redrawn in place. Other output gets a new line when the work changes, and otherwise every few
//! seconds.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use quorate_member::units::format_size as size;

use crate::logging::Stream;
use crate::output;

/// Width of the bar in characters.
const WIDTH: usize = 30;

/// Without a terminal, an unchanged text with new numbers is printed at most this often.
const LINE_EVERY: Duration = Duration::from_secs(5);

/// The progress of long work.
pub struct Progress {
    drawn: bool,
    terminal: bool,
    last: Option<(String, Instant)>,
    /// Without this, the work waits for the reader.
    stream: Option<Stream>,
}

impl Progress {
    /// Nothing is shown yet.
    pub fn new() -> Progress {
        let dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        Progress {
            drawn: false,
            terminal: io::stderr().is_terminal() && !dumb,
            last: None,
            stream: None,
        }
    }

    /// For work that must continue while nobody reads standard error.
    pub fn without_waiting() -> Progress {
        let mut progress = Progress::new();
        progress.stream = Some(Stream::stderr());
        progress
    }

    fn say(&self, text: &str) {
        match &self.stream {
            Some(stream) => stream.print(text),
            // The work continues even if nobody can read about it.
            None => _ = io::stderr().write_all(text.as_bytes()),
        }
    }

    /// Shows the current work and, if it is known, how much of it is done.
    pub fn show(&mut self, what: &str, done: Option<Done>) {
        let what = &output::readable(what.as_bytes());
        self.draw(what, &text(what, done, self.terminal, |count| count.to_string()));
    }

    /// Like [`show`](Progress::show), for work that is measured in bytes.
    pub fn show_bytes(&mut self, what: &str, done: Done) {
        let what = &output::readable(what.as_bytes());
        self.draw(what, &text(what, Some(done), self.terminal, size));
    }

    /// Shows work whose size is not known, and how much of it is done.
    pub fn show_count(&mut self, what: &str, done: u64) {
        let what = &output::readable(what.as_bytes());
        self.draw(what, &format!("{what}: {done}"));
    }

    fn draw(&mut self, what: &str, text: &str) {
        if self.terminal {
            // Some terminals do not report their width.
            let width = output::width(&io::stderr()).unwrap_or(80).max(20);
            let line: String = text.chars().take(width - 1).collect();
            self.say(&format!("\r\x1b[2K{line}"));
            self.drawn = true;
        } else if self.is_news(what) {
            self.say(&format!("{text}\n"));
            self.last = Some((what.to_owned(), Instant::now()));
        }
    }

    fn is_news(&self, what: &str) -> bool {
        self.last
            .as_ref()
            .is_none_or(|(last, at)| last != what || at.elapsed() >= LINE_EVERY)
    }

    /// Whether each line takes the place of the one before.
    pub fn is_on_terminal(&self) -> bool {
        self.terminal
    }

    /// Ends the line, so that other text may follow.
    pub fn pause(&mut self) {
        if std::mem::take(&mut self.drawn) {
            self.say("\n");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.pause();
    }
}

/// How much of the work is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Done {
    /// At most `all`, unless `all` was measured earlier.
    pub done: u64,
    /// This may grow.
    pub all: u64,
}

fn text(what: &str, done: Option<Done>, with_bar: bool, amount: fn(u64) -> String) -> String {
    let Some(Done { done, all }) = done else {
        return what.to_owned();
    };
    let share = match all {
        0 => 1.0,
        _ => (done as f64 / all as f64).clamp(0.0, 1.0),
    };
    // Rounds down, so that only complete work shows 100 %.
    let percent = (share * 100.0).floor();
    let (done, all) = (amount(done), amount(all));
    if !with_bar {
        return format!("{what}: {percent} % ({done} of {all})");
    }
    let full = (share * WIDTH as f64).floor() as usize;
    let bar = "#".repeat(full) + &"-".repeat(WIDTH - full);
    format!("[{bar}] {percent:>3} %  {what} ({done} of {all})")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bar_is_full_only_at_the_end() {
        let at = |done, all| text("copying", Some(Done { done, all }), true, size);
        assert!(at(0, 100).starts_with("[-----"));
        assert!(at(999, 1000).contains("-]  99 %"));
        assert!(at(1000, 1000).starts_with(&format!("[{}] 100 %", "#".repeat(WIDTH))));
        assert!(at(5, 0).contains("100 %"));
        assert!(
            at(7, 5).contains("100 %"),
            "what was measured earlier may be overtaken"
        );
    }

    #[test]
    fn without_a_terminal_there_are_lines() {
        let done = Some(Done { done: 1, all: 4 });
        assert_eq!(text("copying", done, false, size), "copying: 25 % (1 B of 4 B)");
        assert_eq!(text("waiting", None, false, size), "waiting");
    }
}
