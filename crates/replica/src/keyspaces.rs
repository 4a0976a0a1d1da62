//! The requests of etcd's, ZooKeeper's and Consul's clients. The three keyspaces do not know each other.

pub(crate) mod consul;
pub(crate) mod etcd;
pub(crate) mod lag;
pub(crate) mod zookeeper;

use std::sync::Arc;
use std::time::Duration;

use crate::Replica;

/// How often a member that refuses requests checks whether it still does.
const REFUSAL_POLL: Duration = Duration::from_millis(100);

/// etcd's default for `--max-request-bytes`.
const DEFAULT_REQUEST_BYTES: usize = 3 << 19;
/// What a command may add to a request: the client's identities, or a restored node's stat and ACL.
const HEADROOM: usize = 20 << 10;

impl Replica {
    /// The limit on requests, if the operator has raised it. It then replaces ZooKeeper's and Consul's lower defaults.
    pub fn raised_request_limit(&self) -> Option<usize> {
        (self.max_request_bytes() > DEFAULT_REQUEST_BYTES).then(|| self.max_request_bytes() - HEADROOM)
    }
}

/// Ends ZooKeeper's connections and wakes Consul's blocking queries while this member refuses requests, so that their
/// clients move to another member. Other streams follow [`Replica::refusing`] themselves.
pub(crate) async fn end_waits_when_refusing(replica: Arc<Replica>) {
    let follow = async {
        loop {
            replica.refusing().await;
            if let Some(tree) = replica.zookeeper.observer.get() {
                tree.store_replaced();
            }
            replica.consul.waiters.wake_all();
            tokio::time::sleep(REFUSAL_POLL).await;
        }
    };
    quorate_env::select! {
        () = follow => {}
        () = replica.stopping() => {}
    }
}
