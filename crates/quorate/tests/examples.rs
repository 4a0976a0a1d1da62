//! Runs the examples unchanged. Only a hang reaches the time limit.

#[allow(dead_code, reason = "its main is not called")]
#[path = "../examples/counter.rs"]
mod counter;
#[allow(dead_code, reason = "its main is not called")]
#[path = "../examples/journal.rs"]
mod journal;
#[allow(dead_code, reason = "its main is not called")]
#[path = "../examples/lock.rs"]
mod lock;
#[allow(dead_code, reason = "its main is not called")]
#[path = "../examples/shards.rs"]
mod shards;

use crate::common;
#[path = "../../cli/tests/common/ports.rs"]
pub mod ports;

use std::time::Duration;

use bytes::Bytes;
use common::TempDir;
use quorate_conformance::Effort;
use quorate_conformance::machine::Checks;

const LIMIT: Duration = Duration::from_secs(180);

#[tokio::test]
async fn the_counter_continues_after_a_restart() {
    // Both runs need the same ports, since the membership in the log contains them.
    let (dir, port) = (TempDir::new(), ports::free_row(3));
    for expected in [10, 20] {
        let counted = tokio::time::timeout(LIMIT, counter::run(dir.path(), port));
        let sum = counted.await.expect("it ends").expect("it succeeds");
        assert_eq!(sum, expected);
    }
}

#[tokio::test]
async fn the_lock_excludes_other_writers_and_its_token_a_late_one() {
    let dir = TempDir::new();
    let ran = tokio::time::timeout(LIMIT, lock::run(dir.path()));
    let (written, refused) = ran.await.expect("it ends").expect("it succeeds");
    assert_eq!(written, 16, "fifteen writes by turns and one of Eve's");
    assert!(refused.contains("outdated"), "{refused}");
}

#[tokio::test]
async fn the_journal_continues_after_a_restart() {
    let dir = TempDir::new();
    for (line, expected) in [("one", "one\n"), ("two", "one\ntwo\n")] {
        let written = tokio::time::timeout(LIMIT, journal::run(dir.path(), line));
        assert_eq!(written.await.expect("it ends").expect("it succeeds"), expected);
    }
}

#[tokio::test]
async fn the_shards_keep_their_values_through_an_outage_and_a_move() {
    let dir = TempDir::new();
    let ran = tokio::time::timeout(LIMIT, shards::run(dir.path(), 30));
    ran.await.expect("it ends").expect("it succeeds");
}

#[test]
fn the_shards_example_rejects_invalid_arguments() {
    assert_eq!(shards::parse(&["--groups", "10000"]).unwrap(), 10_000);
    for (arguments, error) in [
        (&["--groups"][..], "--groups needs a number"),
        (&["--groups", "0"], r#"invalid number of groups: "0""#),
        (&["--groups", "many"], r#"invalid number of groups: "many""#),
        (&["--groups", "5", "6"], r#"unexpected argument: "6""#),
        (&["--hosts"], r#"unexpected argument: "--hosts""#),
    ] {
        assert_eq!(shards::parse(arguments).unwrap_err().to_string(), error);
    }
}

#[test]
fn the_journal_passes_the_conformance_suite() {
    let lines = (0..25_usize).map(|n| Bytes::from(vec![b'a' + n as u8; n * 37 % 900]));
    let checks = Checks::new(journal::Journal::open, lines);
    let report = checks.run(Effort::thorough()).unwrap();
    assert!(report.crashes > 500, "{report:?}");
}
