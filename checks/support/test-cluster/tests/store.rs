//! The server's key-value store passes. It is a real storage engine, with jobs that take many disk operations.

use bytes::Bytes;
use quorate_kv::{Command, DeleteRangeRequest, Kv, Options, PutRequest};
use quorate_test_cluster::{Rng, TestCluster};

fn command(rng: &mut Rng) -> Bytes {
    let key = Bytes::from(format!("key{}", rng.below(8)));
    let command = match rng.below(4) {
        0 => Command::DeleteRange(DeleteRangeRequest {
            key,
            ..DeleteRangeRequest::default()
        }),
        _ => Command::Put(PutRequest {
            key,
            value: "v".repeat(rng.below(100)).into(),
            ..PutRequest::default()
        }),
    };
    command.encode()
}

#[test]
fn the_key_value_store_passes() {
    let options = Options {
        flush_bytes: 2000,
        cache_bytes: 1 << 20,
        ..Options::default()
    };
    let report = TestCluster::new(move |disk| Kv::open(disk, options.clone()))
        .compare_by(|store| store.hash().unwrap())
        .compare_outputs()
        .seeds(if std::env::var_os("QUORATE_TEST_FULL").is_some() {
            100
        } else {
            4
        })
        .run(command)
        .unwrap();
    assert!(
        report.snapshot_installs > 0 && report.interrupted_writes > 0,
        "{report:?}"
    );
}
