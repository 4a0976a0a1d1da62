//! Corrupts valid requests at random. The result is a reply or a closed connection, and never a panic.

mod connection;

use bytes::Bytes;
use quorate_testkit::Random;
use quorate_testkit::campaign::short_or_full;
use quorate_zookeeper_proto::decode_for_fuzzing;

fn mutate(frame: &mut Vec<u8>, random: &mut Random) {
    let at = random.below(frame.len() as u64) as usize;
    match random.below(4) {
        0 => frame.truncate(at),
        1 => frame[at] ^= 1 << random.below(8),
        2 => frame[at] = random.pick(&[0, b'/', b'.', b':', 0xff]),
        _ => {
            let number = random.pick(&[i32::MIN, -2, -1, 0, 1, 1 << 20, i32::MAX]);
            frame.splice(at..frame.len().min(at + 4), number.to_be_bytes());
        }
    }
}

#[test]
fn corrupt_frames_decode_without_a_panic() {
    let (mut random, mut valid, mut invalid) = (Random(1), 0, 0);
    for request in connection::examples().iter().flat_map(|frames| &frames[1..]) {
        for _ in 0..short_or_full(100, 2000) {
            let mut frame = [&[0, 0, 0, 1], &request[..]].concat();
            mutate(&mut frame, &mut random);
            if decode_for_fuzzing(&Bytes::from(frame)) {
                valid += 1;
            } else {
                invalid += 1;
            }
        }
    }
    assert!(valid > 0 && invalid > 0, "{valid} valid, {invalid} invalid");
}

#[test]
fn corrupt_requests_are_answered_in_order_or_close_the_connection() {
    let (mut random, mut complete, mut closed) = (Random(1), 0, 0);
    for example in connection::examples() {
        for _ in 0..short_or_full(8, 80) {
            let mut frames = example.clone();
            // The frame that distinguishes the examples is the third from the end.
            let other = random.below(frames.len() as u64) as usize;
            let at = random.pick(&[frames.len() - 3, other]);
            mutate(&mut frames[at], &mut random);
            let replies = connection::check(&frames, 1 + random.below(8) as usize);
            if replies == frames.len() - 1 {
                complete += 1;
            } else {
                closed += 1;
            }
        }
    }
    assert!(complete > 0 && closed > 0, "{complete} complete, {closed} closed");
}
