//! The requests of etcd's, ZooKeeper's and Consul's clients. The three keyspaces do not know each other.

pub(crate) mod consul;
pub(crate) mod etcd;
pub(crate) mod lag;
pub(crate) mod zookeeper;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use crate::{Common, Consul, Etcd, ZooKeeper};

/// How often a member that refuses requests checks whether it still does.
const REFUSAL_POLL: Duration = Duration::from_millis(100);

/// The handles of all three keyspaces, for work that concerns the clients of each.
pub(crate) struct Keyspaces {
    pub etcd: Arc<Etcd>,
    pub zookeeper: Arc<ZooKeeper>,
    pub consul: Arc<Consul>,
}

impl Deref for Keyspaces {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.etcd
    }
}

/// Ends ZooKeeper's connections and wakes Consul's blocking queries while this member refuses requests, so that their
/// clients move to another member. Other streams follow [`Common::refusing`] themselves.
pub(crate) async fn end_waits_when_refusing(keyspaces: Arc<Keyspaces>) {
    let follow = async {
        loop {
            keyspaces.gate.refusing().await;
            if let Some(tree) = keyspaces.zookeeper.state.observer.get() {
                tree.store_replaced();
            }
            keyspaces.gate.waiters.wake_all();
            tokio::time::sleep(REFUSAL_POLL).await;
        }
    };
    quorate_env::select! {
        () = follow => {}
        () = keyspaces.stopping() => {}
    }
}
