//! Standard output or error for a command that must keep working when nobody reads its messages.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::output::Output;
use super::queue::Queue;

/// A reader that keeps up gets each text before the command continues, so the texts of several streams stay in order.
const WAIT: Duration = Duration::from_millis(100);

/// See the module.
#[derive(Clone)]
pub struct Stream(Arc<Queue>);

impl Stream {
    pub fn stdout() -> Stream {
        Stream::start("stdout")
    }

    pub fn stderr() -> Stream {
        Stream::start("stderr")
    }

    fn start(name: &str) -> Stream {
        let notice = |count, cause| format!("{count} lines were dropped: {cause}\n");
        let queue = Output::open(name, None).and_then(|output| Queue::start(output, notice, Arc::default()));
        Stream(queue.expect("a descriptor and a thread are available at the start"))
    }

    /// Waits briefly for the text to be written, unless an earlier one is still waiting.
    pub fn print(&self, text: &str) {
        let keeps_up = self.0.flush(Instant::now());
        self.0.push(text.into());
        if keeps_up {
            self.0.flush(Instant::now() + WAIT);
        }
    }
}
