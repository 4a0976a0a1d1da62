//! The file in which the tests of a workspace collect what they reached.

use std::process::Command;
use std::sync::mpsc;
use std::thread;

use quorate_marks::reached;

/// The tests below run this one in a process of its own. Its thread is still running when the process exits,
/// as a scoped thread may be: `thread::scope` does not wait for thread-local destructors.
#[test]
fn reaches_a_mark() {
    let (done, wait) = mpsc::channel();
    let worker = thread::Builder::new().name("worker".into()).spawn(move || {
        for _ in 0..2 {
            reached!("marks.file");
        }
        done.send(quorate_marks::hits("marks.file")).unwrap();
        loop {
            thread::park();
        }
    });
    worker.unwrap();
    assert_eq!(wait.recv(), Ok(2));
}

/// Runs [`reaches_a_mark`] as a test of `package`, with a file that contains `before`. Returns the file's text.
fn recorded(package: &str, before: &str) -> String {
    let file = std::env::temp_dir().join(format!("quorate-marks-{}-{package}", std::process::id()));
    std::fs::write(&file, before).unwrap();
    let status = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "reaches_a_mark"])
        .env("QUORATE_MARKS", &file)
        .env("CARGO_PKG_NAME", package)
        .status();
    let text = std::fs::read_to_string(&file);
    std::fs::remove_file(&file).unwrap();
    assert!(status.unwrap().success());
    text.unwrap()
}

#[test]
fn a_mark_is_recorded_once_even_if_its_thread_never_ends() {
    assert_eq!(recorded("quorate-sim", ""), "\nquorate-sim\tworker\tmarks.file\n");
}

#[test]
fn a_line_that_was_cut_off_spoils_no_other() {
    assert_eq!(
        recorded("quorate-wal", "quorate-sim\ta thread wit"),
        "quorate-sim\ta thread wit\nquorate-wal\tworker\tmarks.file\n"
    );
}

#[test]
fn tests_that_depend_on_real_threads_and_clocks_record_nothing() {
    assert_eq!(recorded("quorate-server", ""), "");
}
