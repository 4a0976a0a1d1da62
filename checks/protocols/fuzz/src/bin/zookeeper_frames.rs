//! Decodes a frame of ZooKeeper's client protocol. This is far faster than `zookeeper_requests`, which also
//! executes it. As in ZooKeeper, a valid record must stay valid when bytes follow it.
#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use quorate_zookeeper_proto::decode_for_fuzzing;

fuzz_target!(|input: &[u8]| {
    let frame = Bytes::copy_from_slice(input);
    let is_valid = decode_for_fuzzing(&frame);
    assert!(is_valid || !decode_for_fuzzing(&frame.slice(..frame.len() / 2)));
});
