//! Members with any state machine, on an in-memory network and the test's own runtime.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate::{Builder, Config, Handle, Index, NodeId, Reason, StateMachine};
use quorate_conformance::transport::MemNetwork;

use super::{TempDir, breathe, config, within};

/// The network and the directories of the founders 1 to 3, and of member 4, which may join.
pub struct Nodes {
    pub network: MemNetwork,
    dirs: [TempDir; 4],
}

impl Nodes {
    pub fn new() -> Nodes {
        Nodes {
            network: MemNetwork::new(),
            dirs: std::array::from_fn(|_| TempDir::new()),
        }
    }

    pub fn address(id: u64) -> String {
        format!("n{id}")
    }

    pub fn dir(&self, id: u64) -> &std::path::Path {
        self.dirs[id as usize - 1].path()
    }

    /// This replaces the member's listener in the network.
    pub fn builder(&self, id: u64) -> Builder {
        let members = (1..=id.max(3)).map(|id| (NodeId(id), Nodes::address(id)));
        let members: BTreeMap<_, _> = members.collect();
        let config = Config {
            join: id > 3,
            ..config(id, &members, self.dir(id))
        };
        Builder::from(config).transport(Arc::new(self.network.at(Nodes::address(id))))
    }
}

/// Proposes a command until it succeeds, so it may be applied more than once. `None` if the node stops.
pub async fn commit<S: StateMachine>(handle: &Handle<S>, command: &[u8]) -> Option<S::Output> {
    within(async {
        loop {
            match handle.propose(Bytes::copy_from_slice(command)).await {
                Ok(output) => return Some(output),
                Err(error) if error.reason() == Reason::Stopped => return None,
                Err(_) => breathe().await,
            }
        }
    })
    .await
}

/// Commits `command` until these members' logs have dropped the entry after `last`, so that a member whose log ends
/// there needs a snapshot. They must have been started with a short log retention.
pub async fn compact_past<S: StateMachine>(handles: &[&Handle<S>], last: Index, command: &[u8]) {
    within(async {
        for handle in handles {
            while handle.raft_state().await.unwrap().first_index <= last.next() {
                commit(handle, command).await.unwrap();
                handle.checkpoint().await.unwrap();
            }
        }
    })
    .await;
}
