//! Finds out which peers respond. An open connection does not tell: the peer's process may hang.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate::Status;
use quorate_base::NodeId;
use tokio::time::{sleep, timeout};

use crate::Common;
use crate::store::peer_requests::{Request, send};

impl Common {
    /// The peers that respond within an election timeout.
    pub(crate) async fn responsive_peers(&self) -> BTreeSet<NodeId> {
        let peers = Vec::from_iter(self.member.status.borrow().peers.keys().copied());
        let ping = |id| async move {
            // Every version answers this from memory.
            let request = send::<Bytes>(self.own_store(), id, &Request::BackupPosition);
            let response = timeout(self.member.config.election, request).await;
            matches!(response, Ok(Ok(_))).then_some(id)
        };
        join_all(peers.into_iter().map(ping))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// On the leader, the peers that respond and have stored all that is committed now. This waits at most an election
    /// timeout for them.
    pub async fn synced_peers(&self) -> BTreeSet<NodeId> {
        let (status, config) = (&self.member.status, &self.member.config);
        let commit = status.borrow().commit;
        let has_stored = |status: &Status, id: &NodeId| {
            status
                .peers
                .get(id)
                .is_some_and(|peer| peer.matched >= Some(commit))
        };
        let is_awaited = |status: &Status| {
            status
                .peers
                .iter()
                .any(|(id, peer)| peer.connected && !has_stored(status, id))
        };
        let replication = async {
            while is_awaited(&status.borrow()) {
                sleep(config.heartbeat / 4).await;
            }
        };
        let (mut peers, _) = tokio::join!(self.responsive_peers(), timeout(config.election, replication));
        peers.retain(|id| has_stored(&status.borrow(), id));
        peers
    }
}
