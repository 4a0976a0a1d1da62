//! What the tests share: commands, jobs, snapshots, and random requests.
#![allow(missing_docs, reason = "each name says it")]

pub mod entries;
pub mod strategy;

use bytes::Bytes;
use quorate_base::{LogId, StateMachine};
use quorate_kv::*;

pub fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> PutRequest {
    PutRequest {
        key: key.into(),
        value: value.into(),
        ..PutRequest::default()
    }
}

/// All keys, as they are now.
pub fn all_keys() -> RangeRequest {
    RangeRequest {
        key: text("\0"),
        range_end: text("\0"),
        ..RangeRequest::default()
    }
}

/// Applies a command as the next entry of term 1.
pub fn apply(kv: &mut Kv, command: &Command) -> Result<Applied, Error> {
    let at = LogId::new(1, kv.applied().index.next().get());
    kv.apply(at, &command.encode())
}

/// Runs the store's jobs until it has none.
pub fn jobs(kv: &mut Kv, urgent: bool) {
    while let Some(job) = kv.job(urgent) {
        job().unwrap();
    }
}

/// Scrubs a store that has no damage, whatever its history.
pub fn assert_intact(kv: &Kv) {
    let step = kv.scrubber().step(&ScrubPosition::default(), |_| false);
    assert_eq!(
        step.expect("the store is sound").expect("the store is open").next,
        None
    );
}

/// A whole snapshot.
pub fn snapshot(kv: &Kv) -> Vec<u8> {
    read(kv.snapshot().unwrap())
}

pub fn read(mut snapshot: Box<dyn quorate_base::SnapshotReader>) -> Vec<u8> {
    let chunks = std::iter::from_fn(|| Some(snapshot.read_chunk(10_000).unwrap()));
    chunks.take_while(|chunk| !chunk.is_empty()).flatten().collect()
}
