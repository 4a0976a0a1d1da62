//! The requests of etcd's, ZooKeeper's and Consul's clients. The three keyspaces do not know each other.

pub(crate) mod consul;
pub(crate) mod etcd;
pub(crate) mod lag;
pub(crate) mod zookeeper;

use std::sync::Arc;
use std::time::Duration;

use crate::Handles;

/// How often a member that refuses requests checks whether it still does.
const REFUSAL_POLL: Duration = Duration::from_millis(100);

/// Ends ZooKeeper's connections and wakes Consul's blocking queries while this member refuses requests, so that their
/// clients move to another member. Other streams follow [`Common::refusing`](crate::Common::refusing) themselves.
pub(crate) async fn end_waits_when_refusing(handles: Arc<Handles>) {
    let follow = async {
        loop {
            handles.gate().refusing().await;
            if let Some(tree) = handles.zookeeper.state.observer.get() {
                tree.store_replaced();
            }
            handles.gate().waiters.wake_all();
            tokio::time::sleep(REFUSAL_POLL).await;
        }
    };
    quorate_env::select! {
        () = follow => {}
        () = handles.stopping() => {}
    }
}
