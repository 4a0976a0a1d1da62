//! ZooKeeper's tree on the store. `checks/protocols/zookeeper` compares its rules with a real ZooKeeper; these tests cover
//! what only Quorate has.

mod formats;
mod isolation;
mod keyspaces;
mod listings;
mod session_ends;
mod sessions;

use bytes::Bytes;
use quorate_base::{LogId, StateMachine};
use quorate_kv::zookeeper::*;
use quorate_kv::{Kv, Options};
use quorate_testkit::disk::MemDisk;

use crate::support::text;

const SESSION: i64 = 0x1234;
const WRITER: Writer = Writer {
    session: SESSION,
    connection: 7,
    epoch: 0,
};
const NEW_SESSION: Attach = Attach {
    session: SESSION,
    is_new: true,
    connection: WRITER.connection,
    password_hash: [9; 32],
    timeout_ms: 4500,
    last_zxid: 0,
};

fn open(disk: &MemDisk) -> Kv {
    Kv::open(disk.shared(), Options::default()).unwrap()
}

fn with_session() -> Kv {
    let mut kv = open(&MemDisk::default());
    run(&mut kv, &Command::Attach(NEW_SESSION));
    kv
}

fn next_entry(kv: &Kv) -> LogId {
    LogId::new(1, kv.applied().index.next().get())
}

fn run(kv: &mut Kv, command: &Command) -> Vec<Effect> {
    kv.apply(next_entry(kv), &command.encode()).unwrap();
    kv.zookeeper_effects().to_vec()
}

fn batch(writer: Writer, requests: Vec<Vec<Op>>) -> Command {
    Command::Write(Batch {
        writer,
        time: 1000,
        identities: Vec::new(),
        requests,
    })
}

/// Applies one request of the session, and returns its error.
fn write(kv: &mut Kv, ops: impl Into<Vec<Op>>) -> Result<(), ErrorCode> {
    match run(kv, &batch(WRITER, vec![ops.into()])).pop() {
        Some(Effect::Written { result, .. }) => result.map(|_| ()).map_err(|failure| failure.code),
        other => panic!("no result: {other:?}"),
    }
}

fn create(path: &str, mode: Mode) -> Op {
    Op::Create {
        path: text(path),
        data: Some(text("data")),
        acl: Acl::default().entries().collect(),
        mode,
        sequential: false,
    }
}

fn delete(path: &str) -> Op {
    Op::Delete {
        path: text(path),
        version: -1,
    }
}

fn node(kv: &Kv, path: &str) -> Option<Node> {
    kv.tree().node(path.as_bytes()).unwrap()
}

fn children(tree: Tree<'_>, path: &str, mut limit: Limit) -> Option<Vec<Bytes>> {
    let node = tree.node(path.as_bytes()).unwrap().unwrap();
    tree.children(path.as_bytes(), &node, &mut limit).ok()
}
