//! Requests to a whole member as it is shipped: the replica, the driver, the executor and a log in real files. The
//! cluster has one member and the client sends one request at a time, so no batch spreads the fixed costs.
//!
//! The member takes other paths when work seems slow, as all work does under valgrind. So these scenarios need the
//! clock of `stopped_clock.c`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use quorate::{Config, Executor, Member, NodeId};
use quorate_member::{Caller, MemoryLimit, Options, Replica};

use crate::work::{KEYS, put_request, range_request};

/// What the client sends.
#[derive(Clone, Copy)]
pub enum Request {
    /// A put that overwrites a key.
    Put,
    /// A linearizable read of one key.
    Read,
}

impl Request {
    /// The request of the scenario with this name.
    pub fn named(name: &str) -> Option<Request> {
        match name {
            "replica-put-1" => Some(Request::Put),
            "replica-read-1" => Some(Request::Read),
            _ => None,
        }
    }

    /// Starts a member and sends it so many requests, then exits. Panics unless all succeed.
    pub fn run(self, operations: u64) -> ! {
        let dir = std::env::temp_dir().join(format!("quorate-instructions-{:08}", std::process::id()));
        // As in a server on two cores, the client's task runs on the driver's thread.
        let executor = Executor::start().expect("the executor starts");
        let client = executor.runtime().spawn(self.send(dir.clone(), operations));
        let waiter = tokio::runtime::Builder::new_current_thread().build();
        let sent = waiter.expect("a runtime").block_on(client);
        std::fs::remove_dir_all(dir).expect("the data directory can be removed");
        sent.expect("all requests succeed");
        // Without a shutdown, whose flush of the store would count as a part of each put.
        std::process::exit(0)
    }

    async fn send(self, dir: PathBuf, operations: u64) {
        let members = BTreeMap::from([(NodeId(1), Member::new("one", "127.0.0.1:0"))]);
        let node = Config::new(NodeId(1), 1, "one", members, dir);
        let mut options = Options::default();
        // The default depends on the machine.
        options.memory_limit = Some(MemoryLimit::MIN);
        let (replica, running) = Replica::start(node, options).await.expect("the member starts");
        let caller = Caller::default();
        for number in 0..KEYS {
            replica
                .etcd()
                .put(&caller, put_request(number))
                .await
                .expect("a put");
        }
        for number in KEYS..KEYS + operations {
            match self {
                Request::Put => drop(
                    replica
                        .etcd()
                        .put(&caller, put_request(number))
                        .await
                        .expect("a put"),
                ),
                Request::Read => {
                    let found = replica.etcd().range(&caller, range_request(number), false).await;
                    assert_eq!(found.expect("a read").kvs.len(), 1, "the key exists");
                }
            }
        }
        std::mem::forget(running);
    }
}
