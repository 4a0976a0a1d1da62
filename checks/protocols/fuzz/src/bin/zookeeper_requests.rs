//! Sends frames to a ZooKeeper connection, and executes them on a store. The first part of the input is the
//! handshake, and each other part is a request.
#![no_main]

#[path = "../../../../../crates/zookeeper-proto/tests/mutated_requests/connection.rs"]
mod connection;

use libfuzzer_sys::fuzz_target;
use quorate_fuzz::{parts, seed};

fuzz_target!(init: write_seeds(), |input: &[u8]| {
    if let Some((depth, input)) = input.split_first() {
        connection::check(&parts(input), usize::from(depth % 8) + 1);
    }
});

fn write_seeds() {
    for (depth, frames) in (0..).zip(connection::examples()) {
        seed(&[depth], &frames);
    }
}
