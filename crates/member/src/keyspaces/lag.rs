//! Lets the leader batch its messages to this member, while the member is busy and no client here watches for
//! changes. See [`quorate::Handle::allow_lag`]. The permission expires by itself, so nothing lags because a
//! message or a member was lost.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::Keyspaces;
use crate::store::peer_requests::{self, Request};

/// How often the member decides whether it may lag, and renews the permission.
const INTERVAL: Duration = Duration::from_millis(500);
/// How long the leader keeps a permission.
pub(crate) const PERMISSION: Duration = Duration::from_secs(2);
/// With fewer entries per interval, batches would rarely form.
const BUSY: u64 = 40;
/// The member does not lag for this many intervals after it has had a watcher. Those of locks come and go.
const AFTER_WATCHERS: u32 = 60;

pub(crate) async fn run(keyspaces: Arc<Keyspaces>) {
    let (mut commit, mut allowed, mut watched) = (keyspaces.member.status.borrow().commit, false, 0_u32);
    loop {
        tokio::time::sleep(INTERVAL).await;
        let before = std::mem::replace(&mut commit, keyspaces.member.status.borrow().commit);
        let has_tree_clients = keyspaces
            .zookeeper
            .state
            .observer
            .get()
            .is_some_and(|tree| tree.has_clients());
        watched = if keyspaces.etcd.state.hub.streams() > 0
            || has_tree_clients
            || keyspaces.consul.blocked_queries() > 0
        {
            AFTER_WATCHERS
        } else {
            watched.saturating_sub(1)
        };
        let allow = watched == 0 && commit.0.saturating_sub(before.0) >= BUSY;
        let was_allowed = std::mem::replace(&mut allowed, allow);
        let leader = keyspaces.leader().filter(|leader| *leader != keyspaces.id());
        // This stays set for one more interval, in which the last batch arrives.
        let may_lag = leader.is_some() && (allow || was_allowed);
        keyspaces.etcd.state.may_lag.store(may_lag, SeqCst);
        if let Some(leader) = leader.filter(|_| may_lag) {
            let request = Request::AllowLag(allow);
            let sent = peer_requests::send::<bytes::Bytes>(keyspaces.own_store(), leader, &request);
            let _ = tokio::time::timeout(INTERVAL, sent).await;
        }
    }
}
