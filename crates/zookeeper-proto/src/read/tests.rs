//! Reads whose results are easy to get wrong. The expected results are those of ZooKeeper 3.9.6.

use quorate_base::{LogId, StateMachine};
use quorate_kv::zookeeper::{Attach, Batch, Command, Mode, Op, Writer};
use quorate_kv::{Kv, Options};
use quorate_testkit::disk::MemDisk;

use super::*;

fn owner() -> Id {
    Id::new("sasl", "owner")
}

/// Executes a read on a tree in which only [`owner`] may read `/private`.
fn execute(identities: &[Id], read: Read) -> Reads {
    let (session, connection) = (1, 1);
    let attach = Attach {
        session,
        is_new: true,
        connection,
        password_hash: [0; 32],
        timeout_ms: 4000,
        last_zxid: 0,
    };
    let create = Op::Create {
        path: "/private".into(),
        data: None,
        acl: vec![AclEntry {
            permissions: READ,
            id: owner(),
        }],
        mode: Mode::Persistent,
        sequential: false,
    };
    let batch = Batch {
        writer: Writer {
            session,
            connection,
            epoch: 0,
        },
        time: 0,
        identities: Vec::new(),
        requests: vec![vec![create]],
    };
    let mut kv = Kv::open(MemDisk::default().shared(), Options::default()).unwrap();
    for (index, command) in (1..).zip([Command::Attach(attach), Command::Write(batch)]) {
        kv.apply(LogId::new(1, index), &command.encode()).unwrap();
    }
    let mut reads = Reads::new(
        Client {
            session,
            identities: identities.into(),
        },
        [(1, read)].into(),
    );
    reads.execute(kv.tree(), Limit::NONE).unwrap();
    reads
}

#[test]
fn a_missed_change_is_reported_only_to_a_client_that_may_read_the_node() {
    let paths = vec![Bytes::from("/private")];
    let set = Read::SetWatches(Arc::new(SetWatches {
        zxid: 0,
        data: paths.clone(),
        exists: paths.clone(),
        children: paths,
        persistent: Vec::new(),
        recursive: Vec::new(),
    }));
    for (identities, notifications) in [(vec![owner()], 3), (vec![], 0)] {
        let reads = execute(&identities, set.clone());
        let mut output = crate::jute::Reader(reads.output.into());
        let frames = std::iter::from_fn(|| output.buffer().ok().flatten()).count();
        assert_eq!((frames, reads.watches.len()), (notifications + 1, 0));
    }
}

#[test]
fn exists_refuses_a_path_with_a_nul_and_sets_no_watch() {
    let reads = execute(
        &[],
        Read::Exists {
            path: "/a\0".into(),
            watch: true,
        },
    );
    let mut expected = Vec::new();
    response::error(&mut expected, 1, reads.zxid, ErrorCode::BadArguments);
    assert_eq!((reads.output, reads.watches.len()), (expected, 0));
}
