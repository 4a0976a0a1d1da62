//! The lines that wait for one output, and the thread that writes them. If the output is too slow, the oldest lines
//! are dropped, because the last lines before an exit matter most. A line in their place says how many are missing.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// About 5,000 lines.
const MAX_BYTES: usize = 1 << 20;

/// See the module.
pub(super) struct Queue {
    state: Mutex<State>,
    has_lines: Condvar,
    is_idle: Condvar,
    dropped_total: Arc<AtomicU64>,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Arc<str>>,
    bytes: usize,
    /// The lines that were dropped before the first of `lines`, and that no notice has reported yet.
    dropped: u64,
    is_writing: bool,
}

impl Queue {
    /// Starts the thread, which runs until the process ends. `notice` makes the line that reports a number of dropped
    /// lines and the cause.
    pub fn start(
        output: impl Write + Send + 'static,
        notice: impl Fn(u64, String) -> String + Send + 'static,
        dropped_total: Arc<AtomicU64>,
    ) -> io::Result<Arc<Queue>> {
        let queue = Arc::new(Queue {
            state: Mutex::default(),
            has_lines: Condvar::new(),
            is_idle: Condvar::new(),
            dropped_total,
        });
        let (thread, own) = (
            std::thread::Builder::new().name("quorate-log".to_owned()),
            queue.clone(),
        );
        thread.spawn(move || own.write_to(output, notice))?;
        Ok(queue)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn push(&self, line: Arc<str>) {
        let mut state = self.state();
        while state.bytes + line.len() > MAX_BYTES && state.pop().is_some() {
            state.dropped += 1;
            self.dropped_total.fetch_add(1, Relaxed);
        }
        state.bytes += line.len();
        state.lines.push_back(line);
        drop(state);
        self.has_lines.notify_one();
    }

    /// Waits until all lines are written, or until the deadline. Returns whether they are written.
    pub fn flush(&self, deadline: Instant) -> bool {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let is_busy = |state: &mut State| state.is_writing || !state.lines.is_empty();
        let waited = self.is_idle.wait_timeout_while(self.state(), timeout, is_busy);
        !waited.unwrap_or_else(PoisonError::into_inner).1.timed_out()
    }

    /// Waits for a line. Also returns the number of lines that were dropped before it.
    fn take(&self) -> (Arc<str>, u64) {
        let mut state = self.state();
        loop {
            let line = state.pop();
            state.is_writing = line.is_some();
            if let Some(line) = line {
                return (line, std::mem::take(&mut state.dropped));
            }
            self.is_idle.notify_all();
            state = self.has_lines.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn write_to(&self, mut output: impl Write, notice: impl Fn(u64, String) -> String) -> ! {
        let (mut missing, mut failure) = (0, None::<io::Error>);
        loop {
            let (line, dropped) = self.take();
            missing += dropped;
            if missing > 0 {
                let cause = failure
                    .as_ref()
                    .map_or("the output was too slow".to_owned(), ToString::to_string);
                if output.write_all(notice(missing, cause).as_bytes()).is_ok() {
                    (missing, failure) = (0, None);
                }
            }
            // One write per line keeps lines whole in a pipe that others write to.
            if let Err(error) = output.write_all(line.as_bytes()) {
                (missing, failure) = (missing + 1, Some(error));
                self.dropped_total.fetch_add(1, Relaxed);
            }
        }
    }
}

impl State {
    fn pop(&mut self) -> Option<Arc<str>> {
        self.lines.pop_front().inspect(|line| self.bytes -= line.len())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::sync::mpsc;

    use super::*;

    fn start(output: impl Write + Send + 'static) -> Arc<Queue> {
        Queue::start(
            output,
            |count, cause| format!("-{count} {cause}\n"),
            Arc::default(),
        )
        .unwrap()
    }

    #[test]
    fn a_blocked_output_loses_the_oldest_lines_and_learns_how_many() {
        const LINES: u64 = 30_000;
        let (reader, writer) = io::pipe().unwrap();
        let queue = start(writer);
        (0..LINES).for_each(|number| queue.push(format!("{number:<99}\n").into()));
        assert!(queue.state().bytes <= MAX_BYTES);
        queue.flush(Instant::now());
        let (mut lines, mut next, mut missing) = (BufReader::new(reader).lines(), 0, 0);
        while next < LINES {
            let line = lines.next().unwrap().unwrap();
            match line.split(' ').next().unwrap().parse::<i64>().unwrap() {
                count @ ..0 => {
                    (next, missing) = (next + count.unsigned_abs(), missing + count.unsigned_abs())
                }
                number => assert_eq!(number.unsigned_abs() + 1, {
                    next += 1;
                    next
                }),
            }
        }
        assert!(missing > 0 && missing <= LINES - MAX_BYTES as u64 / 100);
        assert_eq!(queue.dropped_total.load(Relaxed), missing);
    }

    /// Fails as many writes as its number says.
    struct Failing(usize, mpsc::Sender<String>);

    impl Write for Failing {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if let Some(left) = self.0.checked_sub(1) {
                self.0 = left;
                return Err(io::Error::other("full"));
            }
            self.1.send(String::from_utf8_lossy(bytes).into_owned()).unwrap();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn lines_that_could_not_be_written_are_reported_with_the_error() {
        let (sender, written) = mpsc::channel();
        let queue = start(Failing(3, sender));
        ["a\n", "b\n", "c\n"]
            .into_iter()
            .for_each(|line| queue.push(line.into()));
        assert_eq!(Vec::from_iter(written.iter().take(2)), ["-2 full\n", "c\n"]);
        assert_eq!(queue.dropped_total.load(Relaxed), 2);
    }
}
