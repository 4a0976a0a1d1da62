//! Records the marks that tests reach, in the file that `QUORATE_MARKS` names. Each line has the package, the
//! thread and the mark, separated by tabs. The test harness names a thread after its test.
//!
//! A mark is written when a thread first reaches it. Writing when the thread ends would lose marks, because a
//! process does not wait for the thread-local destructors of its scoped threads.

use std::fs::OpenOptions;
use std::io::Write;

/// The packages whose tests take the same branches in every run. Many other tests depend on real threads
/// and clocks, so a mark that only they reach would be covered by chance.
const DETERMINISTIC_PACKAGES: [&str; 5] = [
    "quorate-raft",
    "quorate-wal",
    "quorate-node",
    "quorate-sim",
    "quorate-member-sim",
];

/// Records that the current thread has reached `mark`.
pub(crate) fn append(mark: &str) {
    let Some(file) = std::env::var_os("QUORATE_MARKS") else {
        return;
    };
    let package = std::env::var("CARGO_PKG_NAME").unwrap_or_default();
    let thread = std::thread::current();
    // Only the test of `raft`'s example spawns threads there, and it uses a real clock.
    let is_example = package == "quorate-raft" && thread.name().is_none();
    if is_example || !DETERMINISTIC_PACKAGES.contains(&package.as_str()) {
        return;
    }
    let thread = thread.name().unwrap_or("a thread without a name");
    // The first line break ends any line that was cut off when its process exited.
    let line = format!("\n{package}\t{thread}\t{mark}\n");
    let opened = OpenOptions::new().create(true).append(true).open(&file);
    // One write, because other threads and processes append to the same file.
    if let Err(error) = opened.and_then(|mut opened| opened.write_all(line.as_bytes())) {
        eprintln!("cannot record the mark {mark} in {}: {error}", file.display());
    }
}
