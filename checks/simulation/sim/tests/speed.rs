//! The work that the simulator makes of virtual time.

use quorate_sim::params::SEC;
use quorate_sim::speed::Benchmark;

#[test]
fn the_load_is_a_hundred_requests_a_second_and_events_stay_in_proportion() {
    let covered = Benchmark::new(true).unwrap().run(60 * SEC).unwrap();
    assert!((6_000..7_800).contains(&covered.operations), "{covered:?}");
    // When a deadline moves, its old wake event must not schedule another one, and so on forever.
    assert!(covered.steps < 2 * covered.lines, "{covered:?}");
}

#[test]
fn an_idle_cluster_only_sends_heartbeats() {
    let covered = Benchmark::new(false).unwrap().run(20 * SEC).unwrap();
    assert_eq!(covered.operations, 0);
    assert!(covered.lines > 100, "{covered:?}");
}
