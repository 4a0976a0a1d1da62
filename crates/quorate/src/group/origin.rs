//! The origin with which a node seals its snapshots and entries.

use quorate_base::{GroupId, StateMachine};
use quorate_dir::seal::Origin;
use quorate_node::history::History;
use tokio::sync::watch;

use super::handle::Handle;

/// Knows the [`Origin`] of a node's entries, without keeping the node alive.
pub(crate) struct Source {
    cluster: u64,
    history: watch::Receiver<History>,
    group: GroupId,
}

impl Source {
    pub(crate) fn of<S: StateMachine>(handle: &Handle<S>) -> Source {
        let shared = handle.shared();
        let (group, history) = match &shared.hosting {
            Some(hosting) => (hosting.group, hosting.history.clone()),
            None => (GroupId::ZERO, shared.repair.history.subscribe()),
        };
        Source {
            cluster: shared.status.borrow().cluster,
            history,
            group,
        }
    }

    pub(crate) fn origin(&self) -> Origin {
        Origin {
            cluster: self.cluster,
            history: self.history.borrow().id(),
            group: self.group,
        }
    }
}
