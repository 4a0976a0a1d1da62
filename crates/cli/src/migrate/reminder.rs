//! What remains to be said after the switchover: the result of the final comparison, and that etcd must be stopped.
//! Its alarm rejects only writes, so a client that still uses etcd reads stale values without an error.

use std::time::Duration;

use quorate_backup::migrate::{SourceCluster, Switchover};
use quorate_base::Backoff;
use tokio::runtime::Runtime;

use super::report::Printer;

/// The pauses between two checks of whether etcd runs.
const PAUSES: Backoff<Duration> = Backoff::new(Duration::from_secs(2), Duration::from_secs(60));

/// Reports on another thread, for as long as this process runs: a service manager may restart etcd. `switchover` is
/// `None` if an earlier process has switched over.
pub fn start(runtime: Runtime, source: SourceCluster, printer: Printer, switchover: Option<Switchover>) {
    std::thread::spawn(move || {
        let mut was_running = switchover.is_some();
        if let Some(switchover) = switchover {
            let result = if switchover.is_verified() {
                Ok(true)
            } else {
                printer.comparing();
                runtime.block_on(switchover.verify(&source))
            };
            printer.compared(switchover.revision(), result);
        }
        let mut pauses = PAUSES;
        loop {
            std::thread::sleep(pauses.advance());
            let running = runtime.block_on(source.still_running());
            if was_running || !running.is_empty() {
                printer.still_running(&running);
            }
            was_running = !running.is_empty();
        }
    });
}
